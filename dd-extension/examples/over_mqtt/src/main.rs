//! A node that replicates through an MQTT broker, which can neither read nor forge its traffic.
//!
//! With a broker on port 1883, run this in three terminals, with the names `a`, `b` and `c` and the
//! same `CLUSTER_SECRET`, such as the output of `openssl rand -hex 32`:
//!
//! ```sh
//! cargo run -p over-mqtt --example over_mqtt -- a /tmp/shop 127.0.0.1:1883 3 {a,b,c}@$(hostname)
//! ```
//!
//! The number is the minimum size of the cluster, and the addresses after it are seeds. Without the
//! number, they must be those of the other nodes. Only the first start needs them, to rule out a
//! stopped node with data on its disk. Later nodes find the cluster at a group address, so their
//! names may change.
//!
//! Then type `set BYTES` to write a value of that size, `get` to read it, `problems` or `leave`.
//! `cargo xtask broker` checks this program through restarts and a rollout under new names.

mod pump;

use std::io::stdin;
use std::path::Path;
use std::process::Command;

use dd_extension::certificates::SharedSecret;
use dd_extension::types::LwwRegister;
use dd_extension::{
    Cluster, ClusterConfig, Consistency, DistributedData, Error, Key, Stopping, Store, StoreConfig,
};
use tokio::signal::ctrl_c;
use tokio::sync::mpsc;

use crate::pump::{CLUSTER, GROUP, is_topic_level, mqtt_link};

static DD: DistributedData = DistributedData::new();

const TEXT: Key<LwwRegister<String>> = Key::new("text");
/// Large packets save CPU time, because the client and the broker work per message.
const PACKET_SIZE: u16 = 16_384;
const USAGE: &str = "usage: over_mqtt NAME DIRECTORY BROKER_HOST:PORT NODES [NAME@HOST]...";

#[tokio::main]
async fn main() -> Result<(), Error> {
    let shutdown = async { ctrl_c().await.expect("failed to listen for Ctrl-C") };
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, directory, broker, first, rest @ ..] = &args[..] else {
        return Err(Error::other(USAGE));
    };
    let (nodes, seeds) = match first.parse() {
        Ok(nodes) => (nodes, rest),
        Err(_) => (1 + rest.len(), &args[3..]),
    };
    let (host, port) = broker.rsplit_once(':').ok_or(Error::other(USAGE))?;
    let port = port.parse().map_err(|_| Error::other(USAGE))?;
    let secret = std::env::var("CLUSTER_SECRET")
        .map_err(|_| Error::other("set CLUSTER_SECRET to the output of `openssl rand -hex 32`"))?;
    let secret = SharedSecret::new(&CLUSTER.parse()?, &[secret])?;
    // With the host name in it, a clone of this machine gets another address, and is detected.
    let address = format!("{name}@{}", host_name()?);
    if let Some(bad) = seeds
        .iter()
        .chain([&address])
        .find(|it| !is_topic_level(it))
    {
        return Err(Error::other(format!(
            "{bad:?} may only have letters, digits and -_.@"
        )));
    }

    let mut config = ClusterConfig::new("0.0.0.0:0".parse()?)
        .over(mqtt_link(&address, PACKET_SIZE, host, port).await)
        .secret(secret, name.parse()?)
        .nodes(nodes)
        .data(Path::new(directory).join(name));
    for seed in seeds {
        config = config.seed(seed);
    }
    // The group only leads to other nodes.
    if nodes > 1 {
        config = config.seed(GROUP);
    }
    // This prints what the node is waiting for, such as a peer that refuses its secret.
    let (progress, mut waiting) = tokio::sync::watch::channel(String::new());
    tokio::spawn(async move {
        while waiting.changed().await.is_ok() {
            println!("{}", *waiting.borrow());
        }
    });
    let config = config.tell_waiting(progress);
    DD.run_until(shutdown, config, StoreConfig::default(), serve)
        .await
}

/// Answers each line of the standard input, until the input ends or the node is told to stop.
async fn serve(cluster: Cluster, store: Store, mut stopping: Stopping) -> Result<(), Error> {
    store.ready().await?;
    println!("ready");

    // Read on a thread of its own, because the runtime would wait for a blocking task at the end.
    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || stdin().lines().try_for_each(|it| sender.blocking_send(it)));
    loop {
        let line = tokio::select! {
            () = &mut stopping => None,
            line = lines.recv() => line,
        };
        let Some(line) = line else { return Ok(()) };
        match run(&cluster, &store, &line?).await {
            Ok(reply) => println!("{reply}"),
            Err(error) => println!("error: {error}"),
        }
    }
}

async fn run(cluster: &Cluster, store: &Store, command: &str) -> Result<String, Error> {
    match command.split_whitespace().collect::<Vec<_>>()[..] {
        ["set", bytes] => {
            let bytes: u32 = bytes.parse().map_err(Error::other)?;
            let text = "x".repeat(bytes as usize);
            store.update(&TEXT, |register| register.set(&text))?;
            store.confirmed(Consistency::majority()).await?;
            Ok("confirmed".to_owned())
        }
        ["get"] => {
            store.refreshed(Consistency::majority()).await?;
            let text = store.read(&TEXT, |register| register.get())??;
            Ok(format!("{} bytes", text.unwrap_or_default().len()))
        }
        ["problems"] => {
            let problems: Vec<_> = store.problems()?.iter().map(ToString::to_string).collect();
            Ok(format!("problems: {problems:?}"))
        }
        ["leave"] => {
            cluster.try_leave(store).await?;
            Ok("left".to_owned())
        }
        _ => Err(Error::other(
            "type `set BYTES`, `get`, `problems` or `leave`",
        )),
    }
}

fn host_name() -> Result<String, Error> {
    if let Ok(name) = std::env::var("HOSTNAME") {
        return Ok(name);
    }
    let output = Command::new("hostname").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
