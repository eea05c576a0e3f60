//! The `/metrics` endpoint, which responds in the format that the scraper requests.

use hyper::header::HeaderValue;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

use super::probes::check;
use super::routes::{Reply, RequestError};
use dd_store::Store;
use dd_store::metrics::StoreMetrics;

/// The OpenMetrics media type. Scrapers that don't request it get the older Prometheus text format,
/// which all of them support.
const OPEN_METRICS: &str = "application/openmetrics-text";

pub(super) fn metrics(store: &Store, accept: Option<&HeaderValue>) -> Result<Reply, RequestError> {
    check(store)?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(StoreMetrics::new(store.clone())));
    let mut body = String::new();
    let accept = accept.and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(|accept| accept.contains(OPEN_METRICS)) {
        text::encode(&mut body, &registry)?;
        let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        return Ok(Reply::ok(content_type, body));
    }
    prometheus_text::encode(&mut body, &registry)?;
    Ok(Reply::ok(prometheus_text::CONTENT_TYPE, body))
}
