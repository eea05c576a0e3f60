//! Runs a node from start to shutdown: joins the cluster, and then runs its servers and line
//! commands as the service of [`run_with`], which starts and stops the store as for any program.

use std::cell::RefCell;
use std::future::poll_fn;
#[cfg(unix)]
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use dd_store::{
    Cluster, ClusterConfig, DistributedData, Durability, Enrolment, EnrolmentOptions, Identity,
    JoinError, Stopping, Store, StoreConfig, run_with,
};
use tokio::sync::watch;

use crate::config::cluster::cluster_config;
use crate::config::options::{Acknowledge, Args};
use crate::config::options_file::OptionsFile;
use crate::config::reloaded::ReloadedFiles;
use crate::config::secret_file::SecretFile;
use crate::config::{check, eviction};
use crate::console::input::{self, Input};
use crate::console::session::{Session, open_commands};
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
    let has_left = !args.rejoin && args.data.as_deref().is_some_and(leave_marker::exists);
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
        never = poll_fn(|cx| ports.poll_reject(cx)) => match never {},
    };
    let settings = store_config(&args);
    let hangups = stop.hangups();
    let ports = RefCell::new(Some(ports));
    let mut session = Session::new(file, input, ignores_eof);
    // This outlives the service, so that probes and metrics are served until the store has stopped.
    let mut running = None;
    let service = async |cluster: Cluster, store: Store, stopping: Stopping| {
        if let Some(folder) = &args.data {
            leave_marker::remove(folder);
        }
        let ports = ports.take().ok_or("the node has already started")?;
        let node = start(args, files, cluster, store, ports, enrolment, credentials).await?;
        let node = running.insert(Arc::new(node));
        let _redis = CloseRedisOnDrop(node);
        #[cfg(unix)]
        let _control = control.inspect(|control| control.attach(node));
        tokio::spawn(startup::report_catch_up(node.store.clone(), starting));
        tokio::spawn(Running::watch_surroundings(Arc::downgrade(node)));
        let served = tokio::select! {
            biased;
            // Some commands wait for other nodes, possibly forever, so a signal interrupts them.
            () = stopping => Ok(()),
            served = session.run(node) => served,
            () = node.exit_requested() => Ok(()),
            never = node.renew_on_sighup(&hangups) => never,
        };
        node.stop_redis().await;
        served
    };
    let joined = async { Ok(cluster) };
    tokio::select! {
        biased;
        result = run_with(&DD, stop.requested(), joined, settings, service) => result?,
        // The service takes the ports once the data directory has been read.
        never = poll_fn(|cx| match &*ports.borrow() {
            Some(ports) => ports.poll_reject(cx),
            None => Poll::Pending,
        }) => match never {},
    }
    session.into_result()
}

/// Turns Redis clients away if the service is dropped, as it is before the store was first ready.
struct CloseRedisOnDrop<'a>(&'a Running);

impl Drop for CloseRedisOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close_redis();
    }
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

fn store_config(args: &Args) -> StoreConfig {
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
    config
}

/// Starts the servers of a node whose store has started, but may still be loading.
async fn start(
    args: Args,
    files: (ReloadedFiles, OptionsFile),
    cluster: Cluster,
    store: Store,
    ports: Ports,
    enrolment: Option<EnrolmentServer>,
    credentials: Credentials,
) -> Result<Running, Failure> {
    let address = cluster.local_addr();
    let address = address.map_or_else(String::new, |address| address.to_string());
    let (node, id) = (cluster.node(), cluster.id());
    print_line(format!("ok {node} of {id} listens at {address}")).await;
    if let Some(secret_file) = &credentials.secret_file {
        secret_file.report(&store);
    }
    let servers = ports.serve(&args, &cluster, &store).await?;
    let publisher = store.clone();
    // The task exits when the store stops.
    tokio::spawn(async move { publisher.publish_profile().await });
    if let Some(enrolment) = &enrolment {
        enrolment.attach(&cluster);
        print_line(format!("enrolment {}", enrolment.service.local_addr())).await;
    }
    let enrolment = enrolment.map(|server| server.service);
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
