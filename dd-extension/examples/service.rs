//! The production service of `docs/embedding.md`, which has its variables and manifests. It needs
//! Unix.
//!
//! `cargo xtask service` checks this program on real processes, and
//! `cargo xtask deployments service stateful-set` on Kubernetes.

use axum::{Router, extract::State, http::StatusCode, routing::get};
use dd_extension::status_page::StatusPage;
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, ClusterConfig, DistributedData, Error, ErrorKind, Key};
use dd_extension::{Stopping, Store, StoreConfig};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

static DD: DistributedData = DistributedData::new();
const HITS: Key<PnCounter> = Key::new("hits");

#[tokio::main]
async fn main() -> Result<(), Error> {
    // Install the handler first: until then, process 1 of a container ignores the signal.
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async move { _ = terminate.recv().await };
    tracing_subscriber::fmt().init();
    let cluster = ClusterConfig::from_env()?;
    let settings = StoreConfig::default();
    DD.run_until(shutdown, cluster, settings, serve).await
}

async fn serve(_cluster: Cluster, store: Store, stopping: Stopping) -> Result<(), Error> {
    let _metrics = StatusPage::serve_metrics(store.clone(), "0.0.0.0:7480".parse()?).await?;
    store.ready().await?;
    let server = axum::serve(TcpListener::bind("0.0.0.0:8080").await?, router(store));
    Ok(server.with_graceful_shutdown(stopping).await?)
}

fn router(store: Store) -> Router {
    let read = async |store: State<Store>| {
        let hits = store.read(&HITS, |hits| hits.value().to_string());
        hits.map_err(status)
    };
    let add = async |store: State<Store>| {
        let added = store.update(&HITS, |hits| hits.add(1));
        added.map_err(status)
    };
    let routes = Router::new().route("/hits", get(read).post(add));
    routes.with_state(store)
}

fn status(error: impl Into<Error>) -> StatusCode {
    match error.into().kind() {
        ErrorKind::Unavailable | ErrorKind::Stopped => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::Full => StatusCode::INSUFFICIENT_STORAGE,
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
