//! Runs a `chitchat` cluster in one process, over its UDP transport on loopback, and measures
//! traffic and latency.
//!
//! Invoked by `cargo xtask experiment chitchat`, and prints one row of its results.

use std::fs::{DirEntry, read_dir, read_to_string};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use async_trait::async_trait;
use benches::spread;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpTransport};
use chitchat::{
    ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, FailureDetectorConfig,
    ProtocolVersion, spawn_chitchat,
};
use serde_json::{Value, json};
use tokio::time::{Instant, interval, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(300);

fn main() -> Result<()> {
    let numbers = std::env::args().skip(1).map(|number| number.parse());
    let numbers: Vec<u64> = numbers.collect::<Result<_, _>>()?;
    let [version, nodes, keys, seconds, settle, changes] = numbers[..] else {
        bail!("run this through `cargo xtask experiment chitchat`");
    };
    let version = match version {
        0 => ProtocolVersion::V0,
        1 => ProtocolVersion::V1,
        _ => bail!("unknown chitchat protocol version {version}"),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let [seconds, settle] = [seconds, settle].map(Duration::from_secs);
    let row = runtime.block_on(measure(version, nodes, keys, seconds, settle, changes))?;
    println!("{row}");
    Ok(())
}

async fn measure(
    version: ProtocolVersion,
    count: u64,
    keys: u64,
    seconds: Duration,
    settle: Duration,
    changes: u64,
) -> Result<Value> {
    let began = Instant::now();
    let nodes = Nodes::start(count, version).await?;
    let set_up = began.elapsed().as_secs_f64();
    let receivers = (count - 1) as f64;

    let (before, began) = (nodes.sent(), Instant::now());
    for at in 0..keys {
        nodes.set(at, at + keys).await;
    }
    nodes.equal().await?;
    let filled = began.elapsed().as_secs_f64();
    let fill = (nodes.sent() - before) as f64 / receivers / keys as f64;

    sleep(settle).await;
    let (before, began) = (nodes.sent(), Instant::now());
    sleep(seconds).await;
    let idle = (nodes.sent() - before) as f64 / began.elapsed().as_secs_f64();

    let (mut times, mut bytes) = (Vec::new(), Vec::new());
    for change in 0..changes {
        // Vary the timing of the write within the gossip interval.
        sleep(INTERVAL * (change * 7 % 10) as u32 / 10).await;
        let (before, began) = (nodes.sent(), Instant::now());
        nodes.set(change * 7919 % keys, change).await;
        nodes.equal().await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        sleep(settle).await;
        let beside = idle * began.elapsed().as_secs_f64();
        bytes.push(((nodes.sent() - before) as f64 - beside) / receivers);
    }
    let busy = async {
        sleep(settle).await;
        let (before, cpu_before) = (nodes.sent(), cpu_time());
        sleep(seconds).await;
        let per_node = |total: f64| total / seconds.as_secs_f64() / count as f64;
        let udp = per_node((nodes.sent() - before) as f64);
        let cpu = cpu_time().zip(cpu_before);
        let cpu = cpu.map(|(after, before)| per_node((after - before) * 100.0));
        let mut times = Vec::new();
        for change in 0..changes {
            sleep(INTERVAL * (change * 7 % 10) as u32 / 10).await;
            let began = Instant::now();
            nodes.set(change * 7919 % keys, change + changes).await;
            nodes.equal().await?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
        anyhow::Ok((udp, cpu, median(times)))
    };
    let (busy_udp, busy_cpu, busy_time) = tokio::select! {
        measured = busy => measured?,
        never = nodes.write_own_keys() => never,
    };
    // The frame columns are null, because chitchat has no framing layer apart from UDP datagrams.
    Ok(json!([
        format!("chitchat {version:?}"),
        count,
        set_up,
        Value::Null,
        idle / count as f64,
        median(times),
        Value::Null,
        median(bytes),
        filled,
        Value::Null,
        fill,
        busy_udp,
        busy_cpu,
        busy_time,
    ]))
}

/// Returns the CPU time of this process's threads in seconds, if the system reports it.
fn cpu_time() -> Option<f64> {
    let seconds = |thread: DirEntry| {
        let text = read_to_string(thread.path().join("schedstat")).ok()?;
        Some(text.split(' ').next()?.parse::<f64>().ok()? / 1e9)
    };
    read_dir("/proc/self/task")
        .ok()?
        .flatten()
        .map(seconds)
        .sum()
}

fn median(mut of: Vec<f64>) -> f64 {
    of.sort_by(f64::total_cmp);
    of.get(of.len() / 2).copied().unwrap_or_default()
}

struct Nodes {
    handles: Vec<ChitchatHandle>,
    sent: Arc<AtomicU64>,
}

impl Nodes {
    /// Starts `count` nodes with the first as their seed, and waits until they all see each other
    /// as live.
    async fn start(count: u64, protocol_version: ProtocolVersion) -> Result<Self> {
        let sent = Arc::new(AtomicU64::new(0));
        let transport = Counting(sent.clone());
        let mut handles: Vec<ChitchatHandle> = Vec::new();
        for at in 0..count {
            // A node must know its address before it binds, so find a port that is currently free.
            let listen_addr = std::net::UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
            let seed = handles.first().map(|first| first.chitchat_id());
            let config = ChitchatConfig {
                chitchat_id: ChitchatId::new(format!("n{at}"), 1, listen_addr),
                cluster_id: "bench".to_owned(),
                gossip_interval: INTERVAL,
                listen_addr,
                seed_nodes: Vec::from_iter(seed.map(|id| id.gossip_advertise_addr.to_string())),
                failure_detector_config: FailureDetectorConfig::default(),
                marked_for_deletion_grace_period: Duration::from_secs(3600),
                catchup_callback: None,
                extra_liveness_predicate: None,
                protocol_version,
            };
            handles.push(spawn_chitchat(config, Vec::new(), &transport).await?);
        }
        let nodes = Self { handles, sent };
        let deadline = Instant::now() + TIMEOUT;
        for node in &nodes.handles {
            while node
                .with_chitchat(|chitchat| chitchat.live_nodes().count() as u64)
                .await
                < count
            {
                if Instant::now() > deadline {
                    bail!("the nodes did not discover each other within {TIMEOUT:?}");
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(nodes)
    }

    /// Writes a key on the first node.
    async fn set(&self, key: u64, value: u64) {
        let (key, value) = (spread(key), spread(value));
        let (key, value) = (format!("value/{key:016x}"), format!("{value:016x}"));
        let first = &self.handles[0];
        first
            .with_chitchat(|chitchat| chitchat.self_node_state().set(&key, &value))
            .await;
    }

    /// Makes each node overwrite its own key with 100 hex digits once a second.
    async fn write_own_keys(&self) -> ! {
        let (count, mut at) = (self.handles.len(), 0);
        let mut turns = interval(Duration::from_secs(1) / count as u32);
        loop {
            turns.tick().await;
            let digits = (0..7).map(|part| format!("{:016x}", spread(at as u64 * 7 + part)));
            let (key, digits) = (
                format!("value/own{}", at % count),
                String::from_iter(digits),
            );
            self.handles[at % count]
                .with_chitchat(|chitchat| chitchat.self_node_state().set(&key, &digits[..100]))
                .await;
            at += 1;
        }
    }

    /// Waits until all nodes have received the first node's writes so far.
    async fn equal(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let first = self.handles[0].chitchat_id();
        let mut newest = None;
        for node in &self.handles {
            loop {
                let state = |chitchat: &mut chitchat::Chitchat| {
                    let state = chitchat.node_state(first);
                    state.map(|state| (state.max_version(), state.num_key_values()))
                };
                let state = node.with_chitchat(state).await;
                if state.is_some() && state >= *newest.get_or_insert(state) {
                    break;
                }
                if Instant::now() > deadline {
                    bail!("the nodes did not converge within {TIMEOUT:?}");
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the total number of bytes sent in datagrams.
    fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

/// Wraps chitchat's UDP transport to count the bytes passed to the sockets.
struct Counting(Arc<AtomicU64>);

struct CountingSocket {
    socket: Box<dyn Socket>,
    sent: Arc<AtomicU64>,
}

#[async_trait]
impl Transport for Counting {
    async fn open(&self, address: SocketAddr) -> Result<Box<dyn Socket>> {
        let socket = UdpTransport.open(address).await?;
        let sent = self.0.clone();
        Ok(Box::new(CountingSocket { socket, sent }))
    }
}

#[async_trait]
impl Socket for CountingSocket {
    fn local_addr(&self) -> Result<SocketAddr> {
        self.socket.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> Result<SendOutcome> {
        let outcome = self.socket.send(to, envelope).await?;
        let sent = outcome.num_bytes_sent as u64;
        self.sent.fetch_add(sent, Ordering::Relaxed);
        Ok(outcome)
    }

    async fn recv(&mut self) -> Result<RecvOutcome> {
        self.socket.recv().await
    }
}
