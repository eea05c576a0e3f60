//! The workloads of `link_cost`.

use std::time::{Duration, Instant};

use dd_extension::certificates::SharedSecret;
use dd_extension::transport::PacketLink;
use dd_extension::types::LwwRegister;
use dd_extension::{
    Cluster, ClusterConfig, Consistency, DistributedData, Error, Keys, Store, StoreConfig,
};
use dd_testkit::{Hub, HubFaults, free_address};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

use crate::pump::{CLUSTER, mqtt_link};

const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
const SECRET: &str = "0f4c1d7a9be25836c07d41fa92e3b65d18a0c9e7f3425b6d8e91a07c4d2f5b38";
const RUNS: usize = 5;
const LARGE_VALUE: usize = 4_000_000;
const SMALL_WRITES: usize = 2000;

#[derive(Clone)]
enum Network {
    Udp,
    Mqtt { port: u16, packet_size: u16 },
    InMemory { hub: Hub, packet_size: u16 },
}

pub(crate) async fn run(port: u16) -> Result<(), Error> {
    let mqtt = |packet_size| Network::Mqtt { port, packet_size };
    let networks = [
        ("UDP", Network::Udp),
        ("MQTT, 16 kB", mqtt(16_384)),
        ("MQTT, 1200 B", mqtt(1200)),
    ];
    let mut times = networks.each_ref().map(|_| [const { Vec::new() }; 3]);
    for _ in 0..RUNS {
        for ((_, network), [large, burst, majority]) in networks.iter().zip(&mut times) {
            let nodes = Nodes::start(network).await?;
            large.push(cpu_time(nodes.write(1, LARGE_VALUE)).await?);
            burst.push(cpu_time(nodes.write(SMALL_WRITES * 10, 100)).await?);
            majority.push(cpu_time(nodes.write_to_majority()).await?);
            nodes.stop().await?;
        }
    }
    println!("CPU time: a 4 MB value, 20 000 writes in a burst, 2000 majority writes");
    for ((name, _), times) in networks.iter().zip(times) {
        println!("{name}: {:?} ms", times.map(median));
    }

    println!("Time for a 4 MB value at a round trip of 50 ms");
    for (packet_size, loss_percent) in [(1200, 0), (16_384, 0), (1200, 1), (16_384, 1)] {
        let hub = Hub::new(HubFaults {
            latency: Duration::from_millis(25),
            loss_percent,
            ..HubFaults::default()
        });
        let nodes = Nodes::start(&Network::InMemory { hub, packet_size }).await?;
        let start = Instant::now();
        nodes.write(1, LARGE_VALUE).await?;
        println!(
            "{packet_size} B, {loss_percent} % loss: {:.2?}",
            start.elapsed()
        );
    }
    Ok(())
}

async fn cpu_time(work: impl Future<Output = Result<(), Error>>) -> Result<Duration, Error> {
    let start = clock_gettime(ClockId::ProcessCPUTime);
    work.await?;
    let time = clock_gettime(ClockId::ProcessCPUTime) - start;
    Duration::try_from(time).map_err(Error::other)
}

fn median(mut times: Vec<Duration>) -> u128 {
    times.sort();
    times[times.len() / 2].as_millis()
}

struct Nodes(Vec<(DistributedData, Store)>);

impl Nodes {
    async fn start(network: &Network) -> Result<Self, Error> {
        // These also serve as link addresses, so that each run has its own topics.
        let sockets = [free_address()?, free_address()?, free_address()?];
        let addresses = sockets.map(|socket| match network {
            Network::Udp => socket.to_string(),
            _ => socket.port().to_string(),
        });
        let mut joins = JoinSet::new();
        for ((name, socket), address) in ["a", "b", "c"].iter().zip(sockets).zip(&addresses) {
            let secret = SharedSecret::new(&CLUSTER.parse()?, &[SECRET])?;
            let config = ClusterConfig::new(socket).secret(secret, name.parse()?);
            let config = addresses.iter().fold(config.nodes(3), ClusterConfig::seed);
            joins.spawn(Cluster::join_or_bootstrap(match network {
                Network::Udp => config,
                Network::Mqtt { port, packet_size } => {
                    config.over(mqtt_link(address, *packet_size, "127.0.0.1", *port).await)
                }
                Network::InMemory { hub, packet_size } => {
                    let (link, outgoing, incoming) =
                        PacketLink::with_packet_size(address, *packet_size);
                    hub.attach(address, outgoing, incoming);
                    config.over(link)
                }
            }));
        }
        // The founders wait for each other's stores.
        let mut starts = JoinSet::new();
        for cluster in joins.join_all().await {
            starts.spawn(async move {
                let dd = DistributedData::new();
                let store = dd.start(&cluster?, StoreConfig::default()).await?;
                Ok::<_, Error>((dd, store))
            });
        }
        let started = starts.join_all().await;
        let nodes = Self(started.into_iter().collect::<Result<_, _>>()?);
        nodes.write(1, 1).await?;
        Ok(nodes)
    }

    /// Writes `count` values of `bytes` bytes on one node, and waits until all nodes have them.
    async fn write(&self, count: usize, bytes: usize) -> Result<(), Error> {
        let (writer, text) = (&self.0[0].1, "x".repeat(bytes));
        let key = |number| VALUES.key(format!("{bytes}/{number}"));
        for number in 0..count {
            writer.update(&key(number), |value| value.set(&text))?;
        }
        for (_, store) in &self.0 {
            store
                .wait_for(&key(count - 1), |value| matches!(value.get(), Ok(Some(_))))
                .await?;
        }
        Ok(())
    }

    async fn write_to_majority(&self) -> Result<(), Error> {
        let writer = &self.0[0].1;
        for number in 0..SMALL_WRITES {
            writer.update(&VALUES.key("small"), |value| value.set(&number.to_string()))?;
            writer.confirmed(Consistency::majority()).await?;
        }
        Ok(())
    }

    async fn stop(self) -> Result<(), Error> {
        for (dd, _) in self.0 {
            dd.stop().await?;
        }
        Ok(())
    }
}
