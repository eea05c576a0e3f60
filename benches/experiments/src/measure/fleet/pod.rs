//! One process of the fleet. Each line of its input orders a measurement, and it replies with a line.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use dd_extension::{Cluster, ClusterConfig, DistributedData, Store, StoreConfig};
use dd_testkit::Rng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tower_sessions::session::Id;

use super::load::{Load, Service, USERS, VALUES};
use crate::measure::threads;
use crate::measure::times::Times;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Pod {
    index: usize,
    /// The push interval, in milliseconds
    interval: u64,
    /// The addresses of all pods
    addresses: Vec<SocketAddr>,
}

/// What one pod did in a measurement.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) requests: u64,
    pub(super) frames: u64,
    pub(super) bytes: u64,
    pub(super) p99_ms: f64,
    /// The median and the 99th percentile of the time until a write was seen, if this pod watched.
    pub(super) delay_ms: Option<(f64, f64)>,
}

impl Pod {
    pub(crate) fn run(&self) -> Result<()> {
        let runtime = tokio::runtime::Runtime::new()?;
        let data = DistributedData::new();
        let store = runtime.block_on(self.start(&data))?;
        let service = Service::new(&store)?;
        let sessions = runtime.block_on(self.create_sessions(&service))?;
        println!("ready");
        let mut rng = Rng::new(self.index as u64);
        for line in std::io::stdin().lines() {
            let (load, rate, time): (Load, u32, Duration) = serde_json::from_str(&line?)?;
            let is_watching = self.index == 0 && load == Load::Writes && rate > 0;
            let watcher = is_watching.then(|| runtime.spawn(watch(store.clone(), time)));
            let before = store.status()?.transport;
            let requests = serve(&service, &sessions, load, (rate, time), &mut rng);
            let times = runtime.block_on(requests)?;
            let after = store.status()?.transport;
            let delays = watcher.map(|it| runtime.block_on(it)?).transpose()?;
            let outcome = Outcome {
                requests: times.count() as u64,
                frames: after.frames_sent - before.frames_sent,
                bytes: after.wire_bytes_sent - before.wire_bytes_sent,
                p99_ms: times.micros(99.0) / 1e3,
                delay_ms: delays.map(|it| (it.micros(50.0) / 1e3, it.micros(99.0) / 1e3)),
            };
            println!("{}", serde_json::to_string(&outcome)?);
        }
        Ok(runtime.block_on(data.stop())?)
    }

    /// Starts the store, and waits until all pods are connected.
    async fn start(&self, data: &DistributedData) -> Result<Store> {
        let listen = self
            .addresses
            .get(self.index)
            .context("the pod has no address")?;
        let config = ClusterConfig::new(*listen).identity(threads::identity(self.index)?);
        let cluster = match self.index {
            0 => Cluster::bootstrap(config).await?,
            _ => Cluster::join(config.seed(self.addresses[0].to_string())).await?,
        };
        let mut settings = StoreConfig::default();
        settings.timing.flush = Duration::from_millis(self.interval);
        let store = data.start(&cluster, settings).await?;
        while !threads::is_connected(&store, self.addresses.len())? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(store)
    }

    /// Makes the first pod create all sessions, and returns them once they have arrived.
    async fn create_sessions(&self, service: &Service) -> Result<Arc<[Id]>> {
        loop {
            let sessions = service.session_ids()?;
            match self.index {
                _ if sessions.len() >= USERS => return Ok(sessions.into()),
                0 => drop(service.log_in().await?),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Serves about `rate` requests per second for `time`, each in a task, and returns their latencies.
async fn serve(
    service: &Service,
    sessions: &Arc<[Id]>,
    load: Load,
    (rate, time): (u32, Duration),
    rng: &mut Rng,
) -> Result<Times> {
    let (began, mut requests) = (Instant::now(), JoinSet::new());
    let count = (f64::from(rate) * time.as_secs_f64()) as usize;
    let mut arrivals = Vec::from_iter((0..count).map(|_| rng.below(time.as_micros() as usize)));
    arrivals.sort_unstable();
    for arrival in arrivals {
        sleep_until((began + Duration::from_micros(arrival as u64)).into()).await;
        let (service, sessions, rng) = (
            service.clone(),
            Arc::clone(sessions),
            Rng::new(rng.next_u64()),
        );
        requests.spawn(async move {
            let began = Instant::now();
            service.serve(load, &sessions, rng).await?;
            anyhow::Ok(began.elapsed())
        });
    }
    sleep_until((began + time).into()).await;
    let latencies = requests
        .join_all()
        .await
        .into_iter()
        .collect::<Result<_>>()?;
    Ok(Times::of(latencies, time))
}

/// Returns the ages of the writes that a subscriber sees within `time`.
async fn watch(store: Store, time: Duration) -> Result<Times> {
    let (began, mut ages) = (Instant::now(), Vec::new());
    let mut changes = store.subscribe_all(&VALUES)?;
    while let Ok(next) = timeout(time.saturating_sub(began.elapsed()), changes.next()).await {
        let (_, change) = next.context("the store was stopped")?;
        let age = change
            .after()
            .get()?
            .map(|(written_at, _)| written_at.elapsed());
        // Skip the initial values.
        ages.extend(age.transpose()?.filter(|age| *age < began.elapsed()));
    }
    Ok(Times::of(ages, time))
}
