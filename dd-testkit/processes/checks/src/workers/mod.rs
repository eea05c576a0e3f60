//! `cargo xtask workers`: runs the `workers` example on three hosts, through a crash, a partition
//! and a rolling restart. It only reads what the example prints.

mod history;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{NODES, Network};
use dd_testkit::process::{Process, signal};
use tempfile::TempDir;

use self::history::{History, PERIOD};

/// The cluster secret. Nothing outside the network namespaces can reach the workers.
const SECRET: &str = "66ec7d045bd2eb6a2d97a951931b21083947da331ed1e617a704b3bbb9703908";
/// Time after which a wait fails. The longest takes about 10 s.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time in which every node tries to run the job.
const JOB_ATTEMPT_TIME: Duration = Duration::from_millis(1500);
/// How long to keep watching after a heal, while stale deletes and failure reports can spread.
const AFTERMATH: Duration = Duration::from_secs(6);

/// Check the `workers` example through a crash, a partition and a rolling restart. Needs root
#[derive(Debug, Args)]
pub(crate) struct Workers {
    /// The compiled example [default: build it]
    #[arg(long)]
    program: Option<PathBuf>,
}

impl Workers {
    pub(crate) fn run(self) -> Result<()> {
        let mut fleet = Fleet {
            processes: Default::default(),
            program: match self.program {
                Some(program) => program,
                None => build("workers", Profile::current())?,
            },
            network: Network::new(NODES.len())?,
            directory: tempfile::tempdir()?,
            lines: channel(),
            history: History::default(),
        };
        // Start with a period, so that the job has most of it.
        sleep(PERIOD - Duration::from_secs(now().as_secs() % PERIOD.as_secs()));
        (0..NODES.len()).try_for_each(|at| fleet.start(at))?;
        fleet.await_agreement()?;
        fleet.wait_until("the first job", |it| it.jobs() > 0)?;

        let at = fleet.history.leader().context("no node leads")?;
        fleet.begin_fault(at, "is killed");
        fleet.take(at)?.kill()?;
        fleet.await_takeover()?;
        fleet.start(at)?;
        fleet.await_agreement()?;

        let at = fleet.history.leader().context("no node leads")?;
        fleet.begin_fault(at, "is cut off");
        fleet.network.cut(at, true)?;
        let cut_at = now();
        fleet.await_takeover()?;
        fleet.wait_until("the cut-off node to notice", |it| it.is_alone(at))?;
        fleet.wait_until("a job in a new period", |it| it.has_job_after(cut_at))?;
        sleep(JOB_ATTEMPT_TIME);
        println!("== the partition heals");
        fleet.network.cut(at, false)?;
        fleet.await_agreement()?;
        sleep(AFTERMATH);
        fleet.await_agreement()?;

        for at in 0..NODES.len() {
            fleet.begin_fault(at, "restarts");
            let mut process = fleet.take(at)?;
            signal(process.child.id(), "TERM")?;
            let status = process.end()?;
            ensure!(status.success(), "the worker stopped with {status}");
            fleet.await_takeover()?;
            fleet.start(at)?;
            fleet.await_agreement()?;
        }
        let jobs = fleet.history.jobs();
        fleet.wait_until("a job after the restarts", |it| it.jobs() > jobs)?;
        fleet.history.verdict()
    }
}

/// Returns the time since the Unix epoch, from which the job's periods count.
fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A line of output, after its node and its time.
type Line = (usize, Duration, String);

struct Fleet {
    /// Declared first, so that they end before their network and directory.
    processes: [Option<Process>; 3],
    program: PathBuf,
    network: Network,
    directory: TempDir,
    lines: (Sender<Line>, Receiver<Line>),
    history: History,
}

impl Fleet {
    fn start(&mut self, at: usize) -> Result<()> {
        let [wrapper, arguments @ ..] = self.network.wrapper(at);
        let hosts = (0..NODES.len()).map(|offset| (at + offset) % NODES.len());
        let mut command = Command::new(wrapper);
        command
            .args(arguments)
            .arg(&self.program)
            .arg(NODES[at])
            .arg(self.directory.path())
            .args(hosts.map(|host| format!("{}:7400", self.network.address(host))))
            .env("CLUSTER_SECRET", SECRET)
            .stdout(Stdio::piped());
        let lines = self.lines.0.clone();
        // Sending only fails once the check has ended.
        let forward = move |line| lines.send((at, now(), line)).ok().and(None);
        self.history.forget(at);
        self.processes[at] = Some(Process::start(&mut command, forward)?);
        Ok(())
    }

    fn take(&mut self, at: usize) -> Result<Process> {
        self.processes[at]
            .take()
            .context("the worker is not running")
    }

    fn begin_fault(&mut self, at: usize, fault: &str) {
        println!("== {} {fault}", NODES[at]);
        self.history.victim = Some(at);
    }

    fn await_agreement(&mut self) -> Result<()> {
        self.wait_until("all nodes to agree", |it| it.agree_without(None))
    }

    fn await_takeover(&mut self) -> Result<()> {
        self.wait_until("the others to take over", |it| it.agree_without(it.victim))
    }

    /// Records the output until `is_done` holds. Fails if a worker exits by itself.
    fn wait_until(&mut self, goal: &str, is_done: impl Fn(&History) -> bool) -> Result<()> {
        let start = Instant::now();
        loop {
            for (at, time, line) in self.lines.1.try_iter() {
                println!("{:7.3} {}: {line}", time.as_secs_f64() % 1000.0, NODES[at]);
                self.history.record(at, time, &line)?;
            }
            for process in self.processes.iter_mut().flatten() {
                if let Some(status) = process.child.try_wait()? {
                    bail!("a worker exited with {status}");
                }
            }
            if is_done(&self.history) {
                println!("== waited {:.1?} for {goal}", start.elapsed());
                return Ok(());
            }
            ensure!(start.elapsed() < TIMEOUT, "timed out waiting for {goal}");
            sleep(POLL_INTERVAL);
        }
    }
}
