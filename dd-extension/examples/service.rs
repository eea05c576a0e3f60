//! The production service of `docs/embedding.md`, which lists its environment variables. It needs
//! Unix.
//!
//! `cargo xtask service` checks this program through rolling restarts and with a cut-off pod.

use axum::{Router, extract::State, http::StatusCode, routing::get};
use dd_extension::status_page::StatusPage;
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, ClusterConfig, DistributedData, Error, Key};
use dd_extension::{MaxMemory, Store, StoreConfig};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

static DD: DistributedData = DistributedData::new();
const HITS: Key<PnCounter> = Key::new("hits");

#[tokio::main]
async fn main() -> Result<(), Error> {
    tracing_subscriber::fmt().init();
    let cluster = Cluster::join_or_bootstrap(ClusterConfig::from_env()?).await?;
    let mut settings = StoreConfig::default();
    settings.max_memory = Some(MaxMemory::new(500_000_000).without_ceiling());
    let store = DD.start(&cluster, settings).await?;
    let _metrics = StatusPage::serve_metrics(store.clone(), "0.0.0.0:7480".parse()?).await?;
    store.ready().await?;
    let mut terminate = signal(SignalKind::terminate())?;
    axum::serve(TcpListener::bind("0.0.0.0:8080").await?, router(store))
        .with_graceful_shutdown(async move { _ = terminate.recv().await })
        .await?;
    Ok(DD.stop().await?)
}

fn router(store: Store) -> Router {
    let read = async |store: State<Store>| {
        let hits = store.read(&HITS, |hits| hits.value().to_string());
        hits.or(Err(StatusCode::SERVICE_UNAVAILABLE))
    };
    let add = async |store: State<Store>| {
        let added = store.update(&HITS, |hits| hits.add(1));
        added.or(Err(StatusCode::SERVICE_UNAVAILABLE))
    };
    let routes = Router::new().route("/hits", get(read).post(add));
    routes.with_state(store)
}
