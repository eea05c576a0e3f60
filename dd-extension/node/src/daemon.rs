//! Runs a node from start to shutdown: joins the cluster, starts the store and its servers, and
//! executes commands until the node is told to stop.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dd_lines::{LineError, TextLines};
use dd_store::{
    Cluster, ClusterConfig, DistributedData, Durability, Enrolment, EnrolmentOptions, Identity,
    JoinError, StoreConfig,
};
use tokio::sync::watch;

use crate::config::cluster::cluster_config;
use crate::config::options::{Acknowledge, Args};
use crate::config::options_file::OptionsFile;
use crate::config::reloaded::ReloadedFiles;
use crate::config::secret_file::SecretFile;
use crate::config::{check, eviction};
use crate::console::input::{self, Input};
use crate::console::interpreter::Interpreter;
#[cfg(unix)]
use crate::control::{protocol::SOCKET, server::ControlServer};
use crate::error::Failure;
use crate::node::ports::Ports;
use crate::node::running::Running;
use crate::node::{leave_marker, startup};
use crate::process::output::print_line;
use crate::process::service_manager::{Starting, report_started, report_status};
use crate::process::signals::Shutdown;
use crate::process::{allocator, memory, open_files};

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node";

static DD: DistributedData = DistributedData::new();

/// The status reported before the node starts looking for its cluster.
const STARTING_MESSAGE: &str = "this node is starting and has not joined a cluster yet";
/// Interval at which a refused copy checks whether it may start now.
const COPY_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The line commands of `--file`.
type CommandFile = TextLines<BufReader<File>>;

/// Runs a node until it is told to stop.
pub(crate) async fn run_node(args: Args, options: OptionsFile) -> Result<(), Failure> {
    open_files::raise_limit();
    tokio::spawn(allocator::release_periodically());
    let mut stop = Shutdown::listen()?;
    let file = args.file.as_deref().map(open_commands).transpose()?;
    // Check everything that can fail before other nodes learn of this one, and before a single-use
    // token is consumed.
    let files = (ReloadedFiles::of(&args), options);
    let credentials = Credentials::load(&args).await?;
    let config = checked_cluster_config(&args)?;
    check::review(&args, credentials.identity()?.as_ref())?;
    let ports = Ports::open(&args)?;
    let data = args.data.clone();
    let has_left = !args.rejoin && data.as_deref().is_some_and(leave_marker::exists);
    let reason = if has_left {
        leave_marker::WAITING_MESSAGE
    } else {
        STARTING_MESSAGE
    };
    let (waiting, wait_reason) = watch::channel(reason.to_owned());
    #[cfg(unix)]
    let control = open_control(&args, &wait_reason)?;
    // Serve enrolment before joining: other nodes may need certificates before the cluster can
    // bootstrap.
    let enrolment = EnrolmentServer::start(&args, &credentials)?;
    let ignores_eof = args.serve || !args.until_input_ends && input::is_null_device();
    let mut input = Input::read()?;
    // A node that has left, is a read replica or uses `--nodes` may wait indefinitely for its
    // cluster, so let `quit` or the end of input stop it.
    let may_wait = args.nodes.is_some() || args.reader || has_left;
    let stops_on_quit = may_wait && !ignores_eof && file.is_none();
    if has_left {
        tracing::warn!(target: LOG_TARGET, "{}", leave_marker::WAITING_MESSAGE);
        report_started("Has left its cluster: see `dd-node status`");
    }
    let mut starting = Some(Starting::begin()?);
    let cluster = tokio::select! {
        biased;
        // Nothing has been written yet, so there is nothing to hand over.
        () = stop.requested() => return Ok(()),
        cluster = join(&args, config, &credentials, waiting, &mut starting), if !has_left => cluster?,
        () = input.wait_for_quit(), if stops_on_quit => {
            print_line("ok bye".to_owned()).await;
            return Ok(());
        }
        never = startup::report_join(wait_reason) => never,
        never = ports.reject_connections() => never,
    };
    let leave_on_stop = args.leave_on_stop;
    let running = match start(args, files, &cluster, ports, enrolment, credentials).await {
        Ok(running) => Arc::new(running),
        Err(error) => {
            abandon_start(&cluster).await;
            return Err(error);
        }
    };
    if let Some(folder) = &data {
        leave_marker::remove(folder);
    }
    #[cfg(unix)]
    if let Some(control) = &control {
        control.attach(&running);
    }
    tokio::spawn(startup::report_catch_up(running.store.clone(), starting));
    tokio::spawn(Running::watch_surroundings(Arc::downgrade(&running)));
    let served = run_commands(&running, file, input, ignores_eof, &mut stop).await;
    running.stop_redis().await;
    #[cfg(unix)]
    drop(control);
    if leave_on_stop {
        cluster.leave().await;
    }
    DD.stop().await?;
    served
}

fn open_commands(path: &Path) -> Result<CommandFile, Failure> {
    let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(TextLines::new(BufReader::new(file)))
}

/// What the node authenticates with. A node that has neither enrols when it joins.
struct Credentials {
    identity: Option<Identity>,
    secret_file: Option<SecretFile>,
}

impl Credentials {
    /// Loads the credentials without contacting another node.
    async fn load(args: &Args) -> Result<Self, Failure> {
        let secret_file = args.identity.secret_file()?;
        let identity = match &secret_file {
            Some(_) => None,
            None if args.identity.enrols() => None,
            None => Some(args.identity.identity().await?),
        };
        Ok(Self {
            identity,
            secret_file,
        })
    }

    /// Returns the node's identity, unless it has yet to enrol.
    fn identity(&self) -> Result<Option<Identity>, Failure> {
        match &self.secret_file {
            Some(secret_file) => secret_file.identity().map(Some),
            None => Ok(self.identity.clone()),
        }
    }
}

/// Returns the cluster configuration, after checking that its address and directory are usable.
fn checked_cluster_config(args: &Args) -> Result<ClusterConfig, Failure> {
    let mut config = cluster_config(args, args.listen)?;
    if let Some(folder) = &args.data {
        config = config.data(folder);
    }
    config.validate()?;
    Ok(config)
}

/// Undoes a start that failed after the node had joined `cluster`.
async fn abandon_start(cluster: &Cluster) {
    // Leave, or the other nodes would wait for a member that never ran. A returning member does not
    // leave, because its data directory may hold writes that the others are missing.
    if !cluster.resumes() {
        cluster.leave().await;
    }
    // The caller reports the original error, even if stopping fails too.
    let _ = DD.stop().await;
}

/// Runs the commands of `file` and then those of `input`, until the node is told to stop.
async fn run_commands(
    running: &Arc<Running>,
    file: Option<CommandFile>,
    input: Input,
    ignores_eof: bool,
    stop: &mut Shutdown,
) -> Result<(), Failure> {
    let mut interpreter = Interpreter::new(Arc::clone(running));
    let file = file.into_iter().flatten();
    let hangups = stop.hangups();
    let mut failed_lines = FailedLines::default();
    let served = tokio::select! {
        biased;
        served = async {
            if run_file(&mut interpreter, file, &mut failed_lines, stop).await? {
                serve(&mut interpreter, input, ignores_eof, stop).await?;
            }
            Ok::<_, Failure>(())
        } => served,
        () = running.exit_requested() => Ok(()),
        never = running.renew_on_sighup(&hangups) => never,
    };
    served.and(failed_lines.into_result())
}

/// Starts the store and its servers once the node has joined `cluster`.
async fn start(
    args: Args,
    files: (ReloadedFiles, OptionsFile),
    cluster: &Cluster,
    ports: Ports,
    enrolment: Option<EnrolmentServer>,
    credentials: Credentials,
) -> Result<Running, Failure> {
    let mut config = match args.wan || args.region.is_some() {
        true => StoreConfig::wan(),
        false => StoreConfig::lan(),
    };
    config.timing.flush = Duration::from_millis(args.push_interval);
    if args.acknowledge == Acknowledge::Disk {
        config.durability = Durability::Acknowledged;
    }
    config.history = args.history;
    config.max_memory = memory::max_memory(args.max_memory);
    // `check::review` has logged the warnings.
    eviction::configure(&mut config, &args.evict, &args.cache);
    let store = tokio::select! {
        biased;
        store = DD.start(cluster, config) => store?,
        never = ports.reject_connections() => never,
    };
    let address = cluster.local_addr();
    let address = address.map_or_else(String::new, |address| address.to_string());
    let (node, id) = (cluster.node(), cluster.id());
    print_line(format!("ok {node} of {id} listens at {address}")).await;
    if let Some(secret_file) = &credentials.secret_file {
        secret_file.report(&store);
    }
    let servers = ports.serve(&args, cluster, &store).await?;
    let publisher = store.clone();
    // The task exits when the store stops.
    tokio::spawn(async move { publisher.publish_profile().await });
    if let Some(enrolment) = &enrolment {
        enrolment.attach(cluster);
        print_line(format!("enrolment {}", enrolment.service.local_addr())).await;
    }
    let enrolment = enrolment.map(|server| server.service);
    let cluster = cluster.clone();
    Ok(Running::new(
        args,
        files,
        cluster,
        store,
        servers,
        enrolment,
        credentials.secret_file,
    ))
}

/// Opens the control socket for admin commands, if `--control` or `--data` provides a path.
#[cfg(unix)]
fn open_control(
    args: &Args,
    wait_reason: &watch::Receiver<String>,
) -> Result<Option<ControlServer>, Failure> {
    if let Some(path) = &args.control {
        return ControlServer::open(path, wait_reason.clone()).map(Some);
    }
    let folder = args.data.as_deref();
    let open = |folder: &Path| ControlServer::open(&folder.join(SOCKET), wait_reason.clone());
    let control = folder.map(open);
    // Failing to open the default socket is not fatal: the file system may not support sockets.
    Ok(control.and_then(|control| {
        let control = control.inspect_err(|error| {
            tracing::warn!(
                target: LOG_TARGET,
                %error,
                "failed to open the control socket, so commands such as `dd-node members` cannot \
                 reach this node; use --control to choose another path"
            );
        });
        control.ok()
    }))
}

/// Joins or bootstraps the cluster, depending on the options.
async fn join(
    args: &Args,
    config: ClusterConfig,
    credentials: &Credentials,
    waiting: watch::Sender<String>,
    starting: &mut Option<Starting>,
) -> Result<Cluster, Failure> {
    let config = match (&credentials.identity, &credentials.secret_file) {
        (Some(identity), _) => config.identity(identity.clone()),
        (None, Some(secret_file)) => secret_file.configure(config),
        (None, None) => config.identity(args.identity.identity().await?),
    };
    let config = config.tell_waiting(waiting.clone());
    loop {
        let config = config.clone();
        let joined = if args.reader {
            connect_read_replica(config, &waiting).await
        } else if args.nodes.is_some() {
            Cluster::join_or_bootstrap(config).await
        } else if args.bootstrap {
            Cluster::bootstrap(config).await
        } else {
            Cluster::join(config).await
        };
        // Keep running, because the remedy needs a shell in this node's container.
        let Err(error @ JoinError::Copied { .. }) = joined else {
            return Ok(joined?);
        };
        // A refused node has not started, so notify nobody, and let the service's start time out.
        waiting.send_if_modified(|reason| {
            *reason = error.to_string();
            false
        });
        if starting.take().is_some() {
            report_status("Its data directory is a copy: see `dd-node status`");
            tracing::error!(target: LOG_TARGET, "{error}");
        }
        tokio::time::sleep(COPY_RETRY_INTERVAL).await;
    }
}

/// Connects as a read replica, retrying until a source is found. Members that start at the same
/// time may take longer than one attempt to come up.
async fn connect_read_replica(
    config: ClusterConfig,
    waiting: &watch::Sender<String>,
) -> Result<Cluster, JoinError> {
    loop {
        match Cluster::read(config.clone()).await {
            Err(error @ JoinError::NoSource { .. }) => {
                tracing::warn!(
                    target: LOG_TARGET,
                    %error,
                    "failed to connect this read replica to the cluster; retrying"
                );
                waiting.send_replace(format!("this read replica is waiting to connect: {error}"));
            }
            done => return done,
        }
    }
}

/// The lines of `--file` that got an error response.
#[derive(Default)]
struct FailedLines {
    count: usize,
    /// The line number of the first failed line, starting at 1.
    first: Option<usize>,
}

impl FailedLines {
    fn into_result(self) -> Result<(), Failure> {
        match (self.first, self.count) {
            (None, _) => Ok(()),
            (Some(first), 1) => Err(format!("line {first} of --file failed").into()),
            (Some(first), count) => {
                Err(format!("{count} lines of --file failed, starting with line {first}").into())
            }
        }
    }
}

/// Runs the commands from `file`, and records the ones that fail in `failed`. Returns false if the
/// node should stop.
async fn run_file(
    interpreter: &mut Interpreter,
    file: impl Iterator<Item = Result<String, LineError>>,
    failed: &mut FailedLines,
    stop: &mut Shutdown,
) -> Result<bool, Failure> {
    for (number, line) in (1..).zip(file) {
        let failures = interpreter.failures();
        let keep_running = run_line(interpreter, line, stop).await?;
        if interpreter.failures() > failures {
            failed.count += 1;
            failed.first.get_or_insert(number);
        }
        if !keep_running {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Runs the commands from `input`, until a command, a signal or the end of input stops the node.
/// With `ignores_eof`, the end of input does not stop it.
async fn serve(
    interpreter: &mut Interpreter,
    mut input: Input,
    ignores_eof: bool,
    stop: &mut Shutdown,
) -> Result<(), Failure> {
    loop {
        let line = tokio::select! {
            biased;
            () = stop.requested() => return Ok(()),
            line = input.line() => line,
        };
        let keep_running = match line {
            Some(Err(error @ LineError::Io { .. })) if ignores_eof => {
                tracing::warn!(
                    target: LOG_TARGET,
                    %error,
                    "failed to read standard input; the node keeps running"
                );
                true
            }
            Some(line) => run_line(interpreter, line, stop).await?,
            None if ignores_eof => {
                tracing::info!(
                    target: LOG_TARGET, "standard input ended; the node keeps running until it receives a signal"
                );
                stop.requested().await;
                false
            }
            None => false,
        };
        if !keep_running {
            return Ok(());
        }
    }
}

/// Runs one command line and prints the response. Returns false if the node should stop.
async fn run_line(
    interpreter: &mut Interpreter,
    line: Result<String, LineError>,
    stop: &mut Shutdown,
) -> Result<bool, Failure> {
    let line = match line {
        Ok(line) => line,
        Err(error @ LineError::Io { .. }) => return Err(error.into()),
        Err(error) => {
            interpreter.reject(error.to_string()).await;
            return Ok(true);
        }
    };
    Ok(tokio::select! {
        biased;
        // Some commands wait for other nodes, possibly forever, so a signal must interrupt them.
        () = stop.requested() => false,
        keep_running = interpreter.execute(&line) => keep_running,
    })
}

/// The enrolment service. Issues certificates to joining nodes, except for names of live members.
struct EnrolmentServer {
    service: Enrolment,
    /// Set once this node has joined.
    cluster: Arc<OnceLock<Cluster>>,
}

impl EnrolmentServer {
    /// Starts the service, if the options ask for it.
    fn start(args: &Args, credentials: &Credentials) -> Result<Option<Self>, Failure> {
        let (Some(listen), Some(_)) = (args.enrolment, &credentials.identity) else {
            return Ok(None);
        };
        let authority = args.identity.authority()?;
        let authority = authority.ok_or("--enrolment requires --authority")?;
        let cluster = Arc::new(OnceLock::<Cluster>::new());
        let joined = Arc::clone(&cluster);
        let options = EnrolmentOptions::default().is_taken(move |node| {
            let members = joined.get().map(Cluster::members).unwrap_or_default();
            let member = members.iter().find(|member| member.node == *node);
            member.is_some_and(|member| member.state.is_alive())
        });
        let service = Enrolment::serve(authority, listen, options).map_err(|error| {
            format!("failed to start the enrolment service (--enrolment): {error}")
        })?;
        Ok(Some(Self { service, cluster }))
    }

    /// Checks requested names against the members of `cluster` from now on.
    fn attach(&self, cluster: &Cluster) {
        // A node joins only once, so this can't fail.
        let _ = self.cluster.set(cluster.clone());
    }
}
