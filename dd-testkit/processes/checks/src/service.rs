//! `cargo xtask service`: runs the program of `docs/embedding.md` with the variables of that page,
//! each process on a host of its own. It only uses the program's HTTP port, log and exit code.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build, root};
use dd_processes::cluster::{Network, PollTimeout};
use dd_testkit::process::{Process, node_command, signal};
use tempfile::TempDir;

/// Three pods, and a further one during a rollout.
const HOSTS: usize = 4;
const SECRET: &str = "66ec7d045bd2eb6a2d97a951931b21083947da331ed1e617a704b3bbb9703908\n";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// Check the `service` example through rolling restarts and with a cut-off pod. Needs root
#[derive(Debug, Args)]
pub(crate) struct Service {
    /// The compiled example [default: build it]
    #[arg(long)]
    program: Option<PathBuf>,
    /// The dd-node that shares a cluster with it, which may be an older version [default: build it]
    #[arg(long)]
    node: Option<PathBuf>,
}

impl Service {
    pub(crate) fn run(self) -> Result<()> {
        let or_build =
            |path: Option<_>, name| path.map_or_else(|| build(name, Profile::current()), Ok);
        let (program, node) = (
            or_build(self.program, "service")?,
            or_build(self.node, "dd-node")?,
        );
        with_volumes(&mut Pods::new(&program, true)?).context("with volumes")?;
        println!("Pods with volumes keep their writes through restarts, also if cut off.");
        without_volumes(&mut Pods::new(&program, false)?).context("without volumes")?;
        println!("Pods without volumes keep their writes through a rollout, or exit with 1.");
        beside_server(&mut Pods::new(&program, false)?, &node).context("beside dd-node")?;
        println!("A pod leaves its writes with a dd-node that has the same variables.");
        Ok(())
    }
}

fn with_volumes(pods: &mut Pods) -> Result<()> {
    pods.start_all(0..3)?;
    pods.under_load(|pods| {
        (0..3).try_for_each(|host| {
            pods.stop_cleanly(host)?;
            pods.start_all([host])
        })
    })?;
    pods.await_hits()?;

    pods.cut_off_with_writes(0)?;
    ensure!(pods.stop(0)?.0, "a cut-off pod has failed to stop");
    pods.network.cut(0, false)?;
    pods.start_all([0])?;
    pods.await_hits()?;

    (0..3).try_for_each(|host| pods.stop_cleanly(host))?;
    pods.start_all(0..3)?;
    pods.await_hits()
}

fn without_volumes(pods: &mut Pods) -> Result<()> {
    pods.start_all(0..3)?;
    pods.under_load(|pods| {
        (0..3).try_for_each(|old| {
            pods.start_all([(old + 3) % HOSTS])?;
            pods.stop_cleanly(old)
        })
    })?;
    pods.await_hits()?;

    // The pods now run on the hosts 3, 0 and 1.
    pods.cut_off_with_writes(0)?;
    let mut process = pods.terminate(0)?;
    sleep(Duration::from_secs(3));
    pods.network.cut(0, false)?;
    ensure!(process.end()?.success(), "{}", pods.log(0)?);
    pods.await_hits()?;

    pods.cut_off_with_writes(1)?;
    let (is_success, log) = pods.stop(1)?;
    ensure!(!is_success, "a pod that lost writes exited with 0");
    ensure!(log.contains("changes are lost"), "{log}");
    Ok(())
}

fn beside_server(pods: &mut Pods, node: &Path) -> Result<()> {
    pods.variables
        .insert("DD_NODE_NODES".to_owned(), "2".to_owned());
    let mut command = pods.command(1, node)?;
    command.args(["--node", "server", "--listen", "0.0.0.0:7400"]);
    let mut server = Process::start(&mut command, Some)?;
    pods.start_all([0])?;
    pods.under_load(|pods| {
        sleep(Duration::from_secs(1));
        pods.stop_cleanly(0)
    })?;
    server.line().context("dd-node did not start")?;
    server.say("get hits")?;
    let reply = server.line()?;
    let hits = reply.rsplit(' ').next().and_then(|it| it.parse().ok());
    let is_whole = hits.is_some_and(|hits| pods.hits.allows(hits));
    ensure!(is_whole, "expected {:?}, but got {reply}", pods.hits);
    Ok(())
}

/// The writes that clients have made.
#[derive(Debug, Default)]
struct Hits {
    accepted: u64,
    /// Requests that got no reply, and may have been applied.
    unanswered: u64,
}

impl Hits {
    fn allows(&self, count: u64) -> bool {
        (self.accepted..=self.accepted + self.unanswered).contains(&count)
    }
}

struct Pods {
    running: BTreeMap<usize, Process>,
    network: Arc<Network>,
    program: PathBuf,
    variables: BTreeMap<String, String>,
    directory: TempDir,
    has_volumes: bool,
    starts: usize,
    hits: Hits,
}

impl Pods {
    fn new(program: &Path, has_volumes: bool) -> Result<Self> {
        let (network, directory) = (Network::new(HOSTS)?, tempfile::tempdir()?);
        let page = fs::read_to_string(root().join("docs/embedding.md"))?;
        let printed = page.lines().filter(|line| line.starts_with("DD_NODE_"));
        let printed = printed.filter_map(|line| line.split_once('='));
        let mut variables: BTreeMap<String, String> =
            printed.map(|(name, it)| (name.into(), it.into())).collect();
        // Only the values that name files and hosts differ from the page's.
        let secret = directory.path().join("secret");
        fs::write(&secret, SECRET)?;
        let seeds =
            Vec::from_iter((0..HOSTS).map(|host| format!("{}:7400", network.address(host))));
        for (name, value) in [
            ("DD_NODE_SECRET_FILE", secret.display().to_string()),
            ("DD_NODE_SEED", seeds.join(",")),
        ] {
            *variables.get_mut(name).context(name)? = value;
        }
        variables.remove("DD_NODE_DATA").context("DD_NODE_DATA")?;
        Ok(Self {
            running: BTreeMap::new(),
            network: network.into(),
            program: program.to_owned(),
            variables,
            directory,
            has_volumes,
            starts: 0,
            hits: Hits::default(),
        })
    }

    fn log_file(&self, host: usize) -> PathBuf {
        self.directory.path().join(format!("{host}.log"))
    }

    fn log(&self, host: usize) -> Result<String> {
        Ok(fs::read_to_string(self.log_file(host))?)
    }

    /// Returns the command that runs `program` on `host`, with its errors in that host's log.
    fn command(&self, host: usize, program: &Path) -> Result<Command> {
        let [ip, arguments @ ..] = self.network.wrapper(host);
        let mut command = node_command(ip);
        command.args(arguments).arg(program).envs(&self.variables);
        File::create(self.log_file(host))?;
        command.stderr(File::options().append(true).open(self.log_file(host))?);
        Ok(command)
    }

    /// Starts a pod on each of `hosts`, and waits until they serve requests.
    fn start_all(&mut self, hosts: impl IntoIterator<Item = usize> + Clone) -> Result<()> {
        for host in hosts.clone() {
            let mut command = self.command(host, &self.program)?;
            command.stdout(File::options().append(true).open(self.log_file(host))?);
            self.starts += 1;
            if self.has_volumes {
                command.env("HOSTNAME", format!("shop-{host}"));
                command.env("DD_NODE_DATA", self.directory.path().join(host.to_string()));
            } else {
                command.env("HOSTNAME", format!("Shop-{}.example", self.starts));
                command.env("DD_NODE_LEAVE_ON_STOP", "true");
            }
            self.running
                .insert(host, Process::start(&mut command, Some)?);
        }
        let timeout = PollTimeout::begin();
        for host in hosts {
            while !matches!(request(&self.network, host, "GET"), Ok(Some(_))) {
                timeout.wait(format_args!("no pod serves:\n{}", self.log(host)?))?;
            }
        }
        Ok(())
    }

    fn terminate(&mut self, host: usize) -> Result<Process> {
        let process = self.running.remove(&host).context("no pod runs there")?;
        signal(process.child.id(), "TERM")?;
        Ok(process)
    }

    /// Stops the pod on `host`, and returns whether it exited with 0, and what it logged meanwhile.
    fn stop(&mut self, host: usize) -> Result<(bool, String)> {
        let earlier = self.log(host)?.len();
        let status = self.terminate(host)?.end()?;
        Ok((status.success(), self.log(host)?.split_off(earlier)))
    }

    fn stop_cleanly(&mut self, host: usize) -> Result<()> {
        let (is_success, log) = self.stop(host)?;
        ensure!(is_success && !log.contains("WARN"), "{log}");
        Ok(())
    }

    fn cut_off_with_writes(&mut self, host: usize) -> Result<()> {
        self.network.cut(host, true)?;
        for _ in 0..20 {
            request(&self.network, host, "POST")?.context("a write got no reply")?;
            self.hits.accepted += 1;
        }
        Ok(())
    }

    /// Runs `steps` while a client writes to all hosts in turn.
    fn under_load(&mut self, steps: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let (network, is_over) = (self.network.clone(), AtomicBool::new(false));
        let write = || {
            let mut hits = Hits::default();
            for host in (0..HOSTS)
                .cycle()
                .take_while(|_| !is_over.load(Ordering::Relaxed))
            {
                match request(&network, host, "POST") {
                    Ok(Some(_)) => hits.accepted += 1,
                    Ok(None) => hits.unanswered += 1,
                    // No pod listens on this host.
                    Err(_) => {}
                }
                sleep(WRITE_INTERVAL);
            }
            hits
        };
        scope(|scope| {
            let client = scope.spawn(write);
            let result = steps(self);
            is_over.store(true, Ordering::Relaxed);
            let hits = client
                .join()
                .map_err(|_| anyhow!("the client has panicked"))?;
            result?;
            ensure!(hits.accepted > 0, "no write was accepted");
            self.hits.accepted += hits.accepted;
            self.hits.unanswered += hits.unanswered;
            Ok(())
        })
    }

    /// Waits until every running pod has every accepted write.
    fn await_hits(&self) -> Result<()> {
        let timeout = PollTimeout::begin();
        for host in self.running.keys() {
            loop {
                let body = request(&self.network, *host, "GET")?;
                let count = body.context("a read got no reply")?.parse()?;
                if self.hits.allows(count) {
                    break;
                }
                timeout.wait(format_args!(
                    "host {host} counts {count} of {:?}",
                    self.hits
                ))?;
            }
        }
        Ok(())
    }
}

/// Sends a request for `/hits` to the pod on `host`. Returns the body, or `None` unless the reply is
/// 200. Fails if it can't connect.
fn request(network: &Network, host: usize, method: &str) -> Result<Option<String>> {
    let mut stream = network.run_on(host, || Ok(TcpStream::connect("127.0.0.1:8080")?))?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let head = format!("{method} /hits HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
    let mut reply = String::new();
    let exchange =
        (stream.write_all(head.as_bytes())).and_then(|()| stream.read_to_string(&mut reply));
    let is_ok = exchange.is_ok() && reply.starts_with("HTTP/1.1 200");
    let body = reply.split_once("\r\n\r\n").filter(|_| is_ok);
    Ok(body.map(|(_, body)| body.to_owned()))
}
