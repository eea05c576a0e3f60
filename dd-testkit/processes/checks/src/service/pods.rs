//! Runs pods as Kubernetes would: each on a host of its own, as process 1 of a PID namespace, and
//! listed under the seed's name until it has exited.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

use anyhow::{Context, Result, anyhow, ensure};
use dd_processes::cluster::{Network, PollTimeout, clipped};
use dd_testkit::process::{Process, node_command, signal};
use tempfile::TempDir;

use super::Programs;
use super::client::{Client, Hits};
use super::manifest::{self, POD_NAME, Variables};
use super::seed_name::{self, SeedName};

const SECRET: &str = "66ec7d045bd2eb6a2d97a951931b21083947da331ed1e617a704b3bbb9703908";
/// [`Pods::fill`] writes 8 MB, which take over three minutes at [`SLOW_LINK`].
const FILL_KEYS: usize = 800;
const FILL_VALUE_SIZE: usize = 10_000;
/// Bytes per second that reach a pod which is kept loading.
const SLOW_LINK: u32 = 40_000;

struct Pod {
    name: String,
    /// The `unshare` whose child is the program. It exits like the program, and takes it along if
    /// it is killed.
    process: Process,
}

pub(super) struct Pods {
    running: BTreeMap<usize, Pod>,
    pub(super) client: Arc<Client>,
    pub(super) seed_name: SeedName,
    /// The binaries and variables of the pods that start from now on.
    pub(super) programs: Programs,
    pub(super) variables: Variables,
    pub(super) hits: Hits,
    directory: TempDir,
    starts: usize,
}

impl Pods {
    /// Prepares the hosts `0..hosts` for pods, and a further one for a `dd-node`.
    pub(super) fn new(programs: &Programs, variables: Variables, hosts: usize) -> Result<Self> {
        let (network, directory) = (Network::new(hosts + 1)?, tempfile::tempdir()?);
        fs::write(directory.path().join("secret"), SECRET)?;
        Ok(Self {
            running: BTreeMap::new(),
            seed_name: SeedName::new(directory.path(), &network)?,
            client: Client::new(network).into(),
            programs: programs.clone(),
            variables,
            hits: Hits::default(),
            directory,
            starts: 0,
        })
    }

    pub(super) fn network(&self) -> &Network {
        &self.client.network
    }

    /// Returns the host that no pod uses.
    pub(super) fn spare_host(&self) -> usize {
        self.network().hosts() - 1
    }

    /// Returns the hosts on which a pod is running.
    pub(super) fn hosts(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    pub(super) fn names(&self) -> Vec<&str> {
        self.running.values().map(|pod| &*pod.name).collect()
    }

    /// Returns the directory that stands for the volume of the pod `name`.
    pub(super) fn volume(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the path that stands for the control socket of the admin pod.
    pub(super) fn control_socket(&self) -> PathBuf {
        self.directory.path().join("control")
    }

    fn log_file(&self, host: usize) -> PathBuf {
        self.directory.path().join(format!("{host}.log"))
    }

    /// Returns the output of the latest process on `host`.
    pub(super) fn log(&self, host: usize) -> Result<String> {
        Ok(fs::read_to_string(self.log_file(host))?)
    }

    /// Returns the command that runs `program` as the pod `name`, with its errors in the log of
    /// `host`. Only the `variables` that name files differ from the manifest's.
    fn command(
        &self,
        host: usize,
        name: &str,
        program: &Path,
        variables: &Variables,
    ) -> Result<Command> {
        let [ip, arguments @ ..] = self.network().wrapper(host);
        let mut command = node_command(ip);
        command.args(arguments).env("NO_COLOR", "1");
        command.args([
            "unshare",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-ec",
        ]);
        command.arg(format!("{}\nexec \"$@\"", seed_name::MOUNT));
        command.arg(self.directory.path()).arg(program);
        for (variable, value) in variables {
            match &**value {
                "/secrets/cluster" => command.env(variable, self.directory.path().join("secret")),
                "/data" => command.env(variable, self.volume(name)),
                "/data/control" => command.env(variable, self.control_socket()),
                value => command.env(variable, value.replace(POD_NAME, name)),
            };
        }
        File::create(self.log_file(host))?;
        command.stderr(File::options().append(true).open(self.log_file(host))?);
        Ok(command)
    }

    /// Starts a `dd-node` as the pod `name` on the spare host. It runs until its input ends.
    pub(super) fn start_server(&self, name: &str, variables: &Variables) -> Result<Process> {
        let mut command = self.command(self.spare_host(), name, &self.programs.node, variables)?;
        Ok(Process::start(&mut command, Some)?)
    }

    /// Starts a pod on each of `hosts`, without waiting for them.
    pub(super) fn spawn(&mut self, hosts: impl IntoIterator<Item = usize>) -> Result<()> {
        for host in hosts {
            self.seed_name.list(host, true)?;
            self.spawn_unlisted(host)?;
        }
        Ok(())
    }

    /// Starts a pod on `host`, without adding it to the seed's name.
    pub(super) fn spawn_unlisted(&mut self, host: usize) -> Result<()> {
        self.starts += 1;
        let name = match self.variables.contains_key("DD_NODE_DATA") {
            true => format!("shop-{host}"),
            // Like random suffixes, these don't sort by age.
            false => format!("shop-{:02}", self.starts * 37 % 100),
        };
        let mut command = self.command(host, &name, &self.programs.service, &self.variables)?;
        command.stdout(File::options().append(true).open(self.log_file(host))?);
        let process = Process::start(&mut command, Some)?;
        self.running.insert(host, Pod { name, process });
        Ok(())
    }

    /// Waits until the pods on `hosts` are ready. From then on, they must answer every request.
    pub(super) fn await_ready(&self, hosts: impl IntoIterator<Item = usize>) -> Result<()> {
        for host in hosts {
            let timeout = PollTimeout::begin();
            while !self.client.probe(host, "/readyz") || self.client.hits(host, "GET").is_err() {
                timeout.wait(format_args!("a pod is not ready:\n{}", self.log(host)?))?;
            }
            self.client.endpoints().insert(host);
        }
        Ok(())
    }

    /// Starts a pod on each of `hosts`, and waits until they are ready.
    pub(super) fn start(&mut self, hosts: impl IntoIterator<Item = usize> + Clone) -> Result<()> {
        self.spawn(hosts.clone())?;
        self.await_ready(hosts)
    }

    /// Gives the cluster enough data to keep a pod with a slow link loading, through a `dd-node`.
    pub(super) fn fill(&self) -> Result<()> {
        let value = "x".repeat(FILL_VALUE_SIZE);
        self.run_on_server(|server| {
            ask(
                server,
                &format!("repeat {FILL_KEYS} set fill-{{i}} {value}"),
            )?;
            // On a busy machine, the transfer takes longer than one call waits.
            let timeout = PollTimeout::begin();
            while let Err(error) = ask(server, "confirm") {
                timeout.wait(format_args!("{error}"))?;
            }
            Ok(())
        })
    }

    /// Checks that majority calls succeed. The program makes none, so a `dd-node` joins to make
    /// them.
    pub(super) fn ensure_majority(&self) -> Result<()> {
        let commands = ["add checks 1", "confirm", "refresh"];
        self.run_on_server(|server| commands.iter().try_for_each(|line| ask(server, line)))
    }

    /// Runs `work` on a `dd-node` that joins for it, and leaves again.
    fn run_on_server(&self, work: impl FnOnce(&mut Process) -> Result<()>) -> Result<()> {
        let mut server = self.start_server("shop-admin", &manifest::admin_pod()?)?;
        let session = || {
            server.say("ready")?;
            // Its addresses come first.
            while server.line()? != "ok ready" {}
            work(&mut server)?;
            ask(&mut server, "quit")?;
            ensure!(server.end()?.success(), "dd-node did not exit cleanly");
            Ok(())
        };
        session().context(self.log(self.spare_host())?)
    }

    /// Starts a pod with a slow link on each of `hosts`, and waits until they are loading the data
    /// of [`Self::fill`].
    pub(super) fn start_loading(
        &mut self,
        hosts: impl IntoIterator<Item = usize> + Clone,
    ) -> Result<()> {
        for host in hosts.clone() {
            self.network().limit(host, Some(SLOW_LINK))?;
        }
        self.spawn(hosts.clone())?;
        let timeout = PollTimeout::begin();
        for host in hosts {
            while !self.client.probe(host, "/healthz")
                || self.client.series(host, "dd_peer_connected")?.is_empty()
            {
                timeout.wait(format_args!("a pod has no peer:\n{}", self.log(host)?))?;
            }
            self.ensure_unready(host)?;
        }
        Ok(())
    }

    /// Lifts the limit of [`Self::start_loading`], and waits until the pod on `host` is ready.
    pub(super) fn finish_loading(&self, host: usize) -> Result<()> {
        self.ensure_unready(host)?;
        self.network().limit(host, None)?;
        self.await_ready([host])
    }

    pub(super) fn ensure_unready(&self, host: usize) -> Result<()> {
        let serves = self.client.probe(host, "/readyz") || self.client.hits(host, "GET").is_ok();
        ensure!(!serves, "a pod is ready too early:\n{}", self.log(host)?);
        Ok(())
    }

    /// Withdraws the pod on `host` from the endpoints, and sends it the signal `name`.
    pub(super) fn signal(&self, host: usize, name: &str) -> Result<()> {
        self.client.endpoints().remove(&host);
        let pod = self.running.get(&host).context("no pod runs there")?;
        let log = self.log(host)?;
        signal_program(&pod.process, name).context(log)
    }

    /// Waits until the pod on `host` has exited.
    pub(super) fn await_exit(&mut self, host: usize) -> Result<ExitStatus> {
        let mut pod = self.running.remove(&host).context("no pod runs there")?;
        let status = pod.process.end();
        let log = self.log(host)?;
        self.seed_name.list(host, false)?;
        status.with_context(|| format!("a pod does not exit:\n{log}"))
    }

    /// Stops the pods on `hosts` at once. Each must exit with 0. Returns what they logged
    /// meanwhile.
    pub(super) fn stop(&mut self, hosts: impl IntoIterator<Item = usize>) -> Result<String> {
        let mut log_lengths = Vec::new();
        for host in hosts {
            log_lengths.push((host, self.log(host)?.len()));
            self.signal(host, "TERM")?;
        }
        let mut logs = String::new();
        for (host, earlier) in log_lengths {
            let status = self.await_exit(host)?;
            let log = self.log(host)?;
            ensure!(status.success(), "a pod ended with {status}:\n{log}");
            logs += &log[earlier..];
        }
        Ok(logs)
    }

    /// Like [`Self::stop`], but a warning is a failure too.
    pub(super) fn stop_cleanly(&mut self, hosts: impl IntoIterator<Item = usize>) -> Result<()> {
        let logs = self.stop(hosts)?;
        ensure!(!logs.contains("WARN"), "{logs}");
        Ok(())
    }

    pub(super) fn kill(&mut self, hosts: impl IntoIterator<Item = usize> + Clone) -> Result<()> {
        for host in hosts.clone() {
            self.signal(host, "KILL")?;
        }
        for host in hosts {
            self.await_exit(host)?;
        }
        Ok(())
    }

    /// Runs `steps` while a client writes. Then waits until every ready pod has every write.
    pub(super) fn under_load(&mut self, steps: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.write_during(steps)?;
        self.await_hits()
    }

    /// Runs `steps` while a client writes, and adds its writes to `hits`.
    pub(super) fn write_during(
        &mut self,
        steps: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let (client, is_over) = (self.client.clone(), AtomicBool::new(false));
        let (result, hits) = scope(|scope| {
            let writer = scope.spawn(|| client.write_until(&is_over));
            let result = steps(self);
            is_over.store(true, Ordering::Relaxed);
            (result, writer.join())
        });
        result?;
        let hits = hits.map_err(|_| anyhow!("the client has panicked"))??;
        self.hits.accepted += hits.accepted;
        self.hits.unanswered += hits.unanswered;
        Ok(())
    }
}

/// Types `command` into a `dd-node`, and fails unless it succeeds.
fn ask(server: &mut Process, command: &str) -> Result<()> {
    server.say(command)?;
    let reply = server.line()?;
    ensure!(reply.starts_with("ok"), "{}: {reply}", clipped(command));
    Ok(())
}

/// Sends the signal `name` to the program of a pod, which is the only child of `unshare`.
pub(super) fn signal_program(unshare: &Process, name: &str) -> Result<()> {
    let id = unshare.child.id();
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
    let program = children.trim().parse().context("the pod has exited")?;
    Ok(signal(program, name)?)
}
