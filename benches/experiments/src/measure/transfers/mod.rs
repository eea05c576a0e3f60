//! Times large transfers between two node processes, beside the kernel's TCP on the same path.

mod path;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use dd_processes::cluster::{Cluster, Settings};
use dd_testkit::Rng;
use dd_testkit::redis::request;
use socket2::SockRef;

use self::path::{Conditions, HOSTS, Path};
use super::redis_client::Programs;
use super::report::{About, Column, Output, Report, cells, number, text};

const VALUE_SIZE: usize = 50_000;
const CLUSTER_PORT: u16 = 7400;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const COLUMNS: [Column; 6] = [
    text("path", 10),
    number("data", "MB", 0),
    number("TCP", "s", 2),
    number("nodes", "s", 2),
    number("slowest run", "s", 2),
    number("--before", "s", 2),
];

#[derive(Clone, Copy, Debug)]
struct Case {
    name: &'static str,
    megabytes: usize,
    path: Conditions,
    /// The MTU to which the path shrinks once the nodes have connected.
    later_mtu: Option<usize>,
}

fn cases() -> [Case; 8] {
    let case = |name, megabytes, path| Case {
        name,
        megabytes,
        path,
        later_mtu: None,
    };
    let wan = Conditions {
        megabits: 100,
        round_trip_ms: 40,
        queue_ms: 40,
        loss_percent: 0,
        late_ms: 0,
    };
    let fast = |round_trip_ms, queue_ms| Conditions {
        megabits: 400,
        round_trip_ms,
        queue_ms,
        ..wan
    };
    [
        case("wan", 20, wan),
        case("late-2", 20, Conditions { late_ms: 2, ..wan }),
        case("late-10", 20, Conditions { late_ms: 10, ..wan }),
        case("shallow", 20, Conditions { queue_ms: 5, ..wan }),
        Case {
            later_mtu: Some(1300),
            ..case("mtu", 20, wan)
        },
        case(
            "lossy",
            2,
            Conditions {
                loss_percent: 1,
                ..wan
            },
        ),
        case("fast", 100, fast(80, 40)),
        case("lan", 100, fast(1, 5)),
    ]
}

/// Time large transfers between two nodes on wide-area paths, beside TCP
///
/// Requires root, /dev/net/tun and the `ip` command.
#[derive(Debug, Args)]
pub(crate) struct Transfers {
    #[command(flatten)]
    programs: Programs,
    /// The paths to measure [default: all]
    #[arg(long, value_delimiter = ',', value_parser = cases().map(|case| case.name))]
    paths: Vec<String>,
    /// Number of runs on each path
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
}

impl Transfers {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let programs = self.programs.paths()?;
        let mut report = output.begin(About {
            title: "Large transfers, beside TCP".to_owned(),
            counted: format!(
                "Time until one dd-node process has all values of 50 kB that a client writes to \
                 another, and for as many bytes over a new TCP connection with Cubic. Medians of \
                 {} runs, each with new processes.",
                self.runs
            ),
            columns: &COLUMNS,
        });
        let is_chosen = |case: &Case| self.paths.iter().any(|name| name == case.name);
        for case in cases() {
            if !self.paths.is_empty() && !is_chosen(&case) {
                continue;
            }
            let (mut tcp, mut nodes) = (Vec::new(), vec![Vec::new(); programs.len()]);
            for run in 0..self.runs {
                for (program, times) in programs.iter().zip(&mut nodes) {
                    let path = Path::new(case.path, run.into())?;
                    let mut cluster = start_nodes(&path, program.clone())?;
                    if let Some(mtu) = case.later_mtu {
                        path.shrink_mtu(mtu);
                    }
                    // This comes first, so that the idle nodes may lose packets in its queue.
                    tcp.push(over_tcp(&path, case.megabytes)?);
                    times.push(between_nodes(&path, &mut cluster, case.megabytes)?);
                }
            }
            report.row(cells![
                case.name,
                case.megabytes,
                median(&tcp),
                median(&nodes[0]),
                nodes[0].iter().max().map(Duration::as_secs_f64),
                nodes.get(1).map(|times| median(times)),
            ])?;
        }
        Ok(report)
    }
}

fn median(times: &[Duration]) -> f64 {
    let mut times = times.to_vec();
    times.sort();
    times[times.len() / 2].as_secs_f64()
}

fn start_nodes(path: &Path, program: PathBuf) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(Settings {
        program: Some(program),
        nodes: HOSTS.len(),
        redis: true,
        relays: false,
        fast_probes: false,
        options: vec!["--wan".to_owned()],
        ..Settings::default()
    })?;
    cluster.listen = Vec::from(HOSTS.map(|host| SocketAddr::from((host, CLUSTER_PORT))));
    for host in cluster.all() {
        cluster.settings.wrapper = path.network.wrapper(host).map(OsString::from).into();
        cluster.begin(host)?;
    }
    for host in cluster.all() {
        let node = cluster.node(host)?;
        node.await_serving()?;
        node.ask("ready")?;
    }
    cluster.await_connected()?;
    // QUIC discovers the MTU meanwhile.
    sleep(Duration::from_secs(1));
    Ok(cluster)
}

fn over_tcp(path: &Path, megabytes: usize) -> Result<Duration> {
    let listener = path
        .network
        .run_on(1, || Ok(TcpListener::bind((HOSTS[1], 0))?))?;
    let mut sender = path
        .network
        .run_on(0, || Ok(TcpStream::connect(listener.local_addr()?)?))?;
    SockRef::from(&sender).set_tcp_congestion(b"cubic")?;
    sender.set_write_timeout(Some(TIMEOUT))?;
    let (mut receiver, _) = listener.accept()?;
    receiver.set_read_timeout(Some(TIMEOUT))?;
    let (megabyte, start) = (vec![0; 1_000_000], Instant::now());
    scope(|scope| {
        let sending = scope.spawn(|| {
            (0..megabytes).try_for_each(|_| sender.write_all(&megabyte))?;
            sender.shutdown(Shutdown::Write)
        });
        let mut buffer = vec![0; megabyte.len()];
        while receiver.read(&mut buffer)? > 0 {}
        let sent: io::Result<()> = sending
            .join()
            .map_err(|_| anyhow!("the sender has panicked"))?;
        sent?;
        Ok(start.elapsed())
    })
}

fn between_nodes(path: &Path, cluster: &mut Cluster, megabytes: usize) -> Result<Duration> {
    let mut writer = path.network.run_on(0, || cluster.ready_client(0))?;
    let mut reader = path.network.run_on(1, || cluster.ready_client(1))?;
    let mut rng = Rng::new(1);
    let value = Vec::from_iter((0..VALUE_SIZE).map(|_| rng.below(256) as u8));
    let (count, start) = (megabytes * 1_000_000 / VALUE_SIZE, Instant::now());
    for key in 0..count {
        writer.send(&request(&[b"SET", key.to_string().as_bytes(), &value]))?;
    }
    for _ in 0..count {
        let reply = writer.reply()?;
        ensure!(reply == "+OK", "a write has failed: {reply}");
    }
    while reader.ask("DBSIZE")? != format!(":{count}") {
        ensure!(start.elapsed() < TIMEOUT, "the transfer has timed out");
        sleep(POLL_INTERVAL);
    }
    Ok(start.elapsed())
}
