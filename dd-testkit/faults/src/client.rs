//! The client of one workload on one node.

use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use dd_store::Store;
use dd_store::types::kernel::Dot;
use dd_testkit::Rng;
use tokio::time::timeout;

use crate::checks::{Check, Excuse};
use crate::health::DELIVERY_TIME;
use crate::history::{History, Write};
use crate::process::Process;
use crate::resp::{Connection, Value};
use crate::waits::{NOT_PROMPT, OVERDUE, Request, SAVE_COMMANDS, TIME_PER_COMMAND};
use crate::world::{Phase, World};

/// Time after which a client gives up on a command and closes its connection.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Number of latest writes from which [`Client::recent`] picks.
const RECENT_WRITES: usize = 100;

/// The code of the error with which a node turns clients away while it starts or stops.
pub(crate) const LOADING: &str = "LOADING";
/// The code of the error with which a node refuses writes while no disk works.
pub(crate) const MISCONF: &str = "MISCONF";
/// How long a node may still reply [`MISCONF`] after its disk has recovered.
const MISCONF_DELAY: Duration = Duration::from_secs(3);
const NOT_SERVED: &str = "a ready node did not serve a command";
const WAIT_FAILED: &str = "connected nodes did not confirm a write";
const WAIT_LIED: &str = "WAIT counted a node that lacks the write";
const SAVE_FAILED: &str = "a healthy disk did not save a write";
const WRITE_LOST: &str = "an acknowledged write was lost";
/// The checks that clients make in every workload.
pub(crate) const CHECKS: &[&str] = &[
    NOT_SERVED,
    NOT_PROMPT,
    OVERDUE,
    WAIT_FAILED,
    WAIT_LIED,
    SAVE_FAILED,
    WRITE_LOST,
];

/// The reason why a step ended early.
#[derive(Debug)]
pub(crate) enum Interrupted {
    /// The node replied with an error, so the command had no effect.
    Refused(String),
    /// The connection failed or timed out.
    Disconnected,
}

pub(crate) type Step<T = ()> = Result<T, Interrupted>;

pub(crate) struct Client {
    pub(crate) node: usize,
    pub(crate) rng: Rng,
    pub(crate) history: Rc<History>,
    connection: Option<(Rc<Process>, Connection)>,
    /// The index of each acknowledged write in the history, with its node's latest event.
    acknowledged: Vec<(usize, Dot)>,
}

impl Client {
    pub(crate) fn new(history: Rc<History>, node: usize, rng: Rng) -> Self {
        Self {
            node,
            rng,
            history,
            connection: None,
            acknowledged: Vec::new(),
        }
    }

    pub(crate) fn world(&self) -> &World {
        &self.history.world
    }

    /// Returns an item number that no earlier write has used.
    pub(crate) fn new_item(&self) -> u64 {
        self.history.writes.borrow().len() as u64 + 1
    }

    /// Picks one of the latest writes of any node, if it is of `kind`.
    pub(crate) fn recent(&mut self, kind: &str) -> Option<Write> {
        let writes = self.history.writes.borrow();
        let latest = &writes[writes.len().saturating_sub(RECENT_WRITES)..];
        let picked = self.rng.pick(latest);
        picked.filter(|write| write.kind == kind).cloned()
    }

    /// Reports `failure` unless `holds`. The workload must list `failure` in its `CHECKS`.
    pub(crate) fn expect(&self, holds: bool, failure: &'static str, example: impl Debug) {
        self.expect_unless(None, holds, failure, example);
    }

    /// Like [`expect`](Self::expect), but only counts the `excuse` if there is one. Use this
    /// instead of skipping a check, so that campaigns show how much each excuse covers.
    pub(crate) fn expect_unless(
        &self,
        excuse: Option<Excuse>,
        holds: bool,
        failure: &'static str,
        example: impl Debug,
    ) {
        let scope = self.history.name;
        let example = format_args!("n{}: {example:?}", self.node);
        self.world()
            .check(Check { scope, failure }, excuse, holds, example);
    }

    /// Reports `failure` if there are any `offenders`.
    pub(crate) fn expect_none(
        &self,
        failure: &'static str,
        offenders: impl IntoIterator<Item: Debug>,
    ) {
        let mut offenders = offenders.into_iter();
        let (first, more) = (offenders.next(), offenders.count());
        let example = format_args!("{first:?} and {more} more");
        self.expect(first.is_none(), failure, example);
    }

    /// Opens another connection to the client's node.
    pub(crate) fn connect(&self) -> Step<(Rc<Process>, Connection)> {
        let process = self.world().process(self.node);
        let process = process.ok_or(Interrupted::Disconnected)?;
        let stream = process.connect().ok_or(Interrupted::Disconnected)?;
        Ok((process, Connection::new(stream)))
    }

    /// Sends each line of `commands` in one pipeline, and returns all replies.
    pub(crate) async fn pipeline(&mut self, commands: &str) -> Step<Vec<Value>> {
        let (process, mut connection) = match self.connection.take() {
            Some(open) => open,
            None => self.connect()?,
        };
        // A spare node can become a stray after it has told this connection that it is loading.
        let stray = self.world().stray(self.node);
        if process.is_draining.get() || stray.is_some_and(|it| Rc::ptr_eq(&it, &process)) {
            return Err(Interrupted::Disconnected);
        }
        // Allow twice the timeout for `CL.THROTTLE`. It may wait for the node's current request for
        // units, and then for a request of its own.
        let waits = 1 + u32::from(commands.starts_with("CL.THROTTLE"));
        let limit = TIMEOUT * waits + TIME_PER_COMMAND * commands.lines().count() as u32;
        let start = self.world().now();
        let request = Request::new(self.world(), self.node, commands);
        let outcome = timeout(limit, connection.pipeline(commands)).await;
        let is_loading = |reply: &Value| matches!(reply, Value::Error(e) if e.starts_with(LOADING));
        let is_served = matches!(&outcome, Ok(Ok(replies)) if !replies.iter().any(is_loading));
        let example = (self.node, commands.lines().next(), &outcome);
        let needs_disk = SAVE_COMMANDS.contains(&commands);
        let sick_disk = self.sick_disk(start).filter(|_| needs_disk);
        let excuse = process.disturbance(start).or(sick_disk);
        self.world()
            .expect_unless(excuse, is_served, NOT_SERVED, example);
        let Ok(Ok(replies)) = outcome else {
            return Err(Interrupted::Disconnected);
        };
        request.record_size(self.world());
        if is_served {
            request.check_time(self.world(), excuse);
        }
        self.world().count("commands", replies.len() as u64);
        let error = replies.iter().find_map(|reply| match reply {
            Value::Error(error) => Some(error.clone()),
            _ => None,
        });
        if error.as_ref().is_some_and(|it| it.contains(MISCONF)) {
            let excuse = self.sick_disk(start.saturating_sub(MISCONF_DELAY));
            let example = (self.node, &error);
            self.world()
                .expect_unless(excuse, false, NOT_SERVED, example);
            // The commands that add no data have run, so the step has an unknown outcome.
            if replies.len() > 1 {
                return Err(Interrupted::Disconnected);
            }
        }
        self.connection = Some((process, connection));
        match error {
            Some(error) => Err(Interrupted::Refused(error)),
            None => Ok(replies),
        }
    }

    /// Sends `commands` without recording them, and returns the last reply.
    pub(crate) async fn call(&mut self, commands: &str) -> Step<Value> {
        let reply = self.pipeline(commands).await?.pop();
        self.world().trace((self.node, &reply));
        Ok(reply.unwrap_or(Value::Null))
    }

    /// Sends `commands` and records them as one write of `kind` to `item`. Some writes are then
    /// confirmed with `WAIT`, `SAVE` or `WAITAOF`, and must then survive more kinds of crashes.
    pub(crate) async fn write(
        &mut self,
        kind: &'static str,
        item: u64,
        commands: &str,
    ) -> Step<Value> {
        if self.connection.is_none() {
            self.connection = Some(self.connect()?);
        }
        let history = Rc::clone(&self.history);
        let start = history.world.now();
        let index = history.writes.borrow().len();
        history.writes.borrow_mut().push(Write {
            node: self.node,
            kind,
            item,
            during: start..=Duration::MAX,
            reply: None,
            is_replicated: false,
            is_saved: false,
        });
        let update = |change: &dyn Fn(&mut Write)| change(&mut history.writes.borrow_mut()[index]);

        let previous = history.world.latest_event(self.node);
        let reply = self.call(commands).await;
        if let Err(Interrupted::Refused(_)) = reply {
            update(&|write| write.kind = "refused");
        }
        let reply = reply?;
        update(&|write| {
            write.during = start..=history.world.now();
            write.reply = Some(reply.clone());
        });
        history.world.count("writes", 1);

        // If the write changed nothing, the latest event belongs to an earlier one.
        let event = history
            .world
            .latest_event(self.node)
            .filter(|it| Some(*it) != previous);
        self.acknowledged.extend(event.map(|event| (index, event)));

        if self.rng.chance(20) {
            let is_replicated = self.replicate(event).await?;
            update(&|write| write.is_replicated = is_replicated);
        } else if self.rng.chance(2) && self.world().settings.has_directories() {
            let is_saved = self.save(SAVE_COMMANDS[index % 2]).await?;
            update(&|write| write.is_saved = is_saved);
        }
        Ok(reply)
    }

    /// Waits until a majority has the node's writes, the last of which is `event`. Returns `false`
    /// on a timeout.
    async fn replicate(&mut self, event: Option<Dot>) -> Step<bool> {
        let (peers, start) = (self.world().size / 2, self.world().now());
        let command = format!("WAIT {peers} {}", DELIVERY_TIME.as_millis());
        let confirmed = self.call(&command).await?.item() as usize;
        let (world, example) = (self.world(), (self.node, start, confirmed));
        let excuse = world.lack_of_majority(self.node, start);
        world.expect_unless(excuse, confirmed >= peers, WAIT_FAILED, example);

        if let Some(event) = event {
            // A node may have stopped since it confirmed the write.
            let may_have = |other: &usize| {
                world.has_event(*other, event) || world.machines[*other].killed_at.get() >= start
            };
            let others = (0..world.machines.len()).filter(|other| *other != self.node);
            world.expect(
                others.filter(may_have).count() >= confirmed,
                WAIT_LIED,
                example,
            );
        }
        Ok(confirmed >= peers)
    }

    /// Waits with `command` until the node's writes are on its disk. Returns `false` if it fails.
    async fn save(&mut self, command: &str) -> Step<bool> {
        let start = self.world().now();
        let reply = match self.call(command).await {
            Err(Interrupted::Disconnected) => return Err(Interrupted::Disconnected),
            reply => reply,
        };
        let is_saved = match &reply {
            Ok(Value::Array(disks)) => disks[0].item() == 1,
            reply => reply.is_ok(),
        };
        let world = self.world();
        let excuse = world
            .disturbance(self.node, start)
            .or(self.sick_disk(start));
        world.expect_unless(excuse, is_saved, SAVE_FAILED, (self.node, reply));
        Ok(is_saved)
    }

    fn sick_disk(&self, since: Duration) -> Option<Excuse> {
        self.world().machines[self.node]
            .disk_trouble
            .get()
            .since(since)
    }

    /// Checks that the converged cluster has the events of this client's acknowledged writes. The
    /// workloads check their effects, and allow the same losses.
    pub(crate) fn check_acknowledged(&self) {
        let (world, writes) = (self.world(), self.history.writes.borrow());
        world.update_ledger();
        for (index, event) in &self.acknowledged {
            let write = &writes[*index];
            let excuse = self.history.risk(write);
            world.expect_unless(excuse, world.has_survived(*event), WRITE_LOST, write);
        }
    }

    /// Waits until the very moment at which the client's node has started, or until the faults end.
    pub(crate) async fn until_ready(&self) {
        let world = self.world();
        let is_ready = || (world.process(self.node)).is_some_and(|it| it.ready_at.get().is_some());
        while !is_ready() && world.phase.get() == Phase::Running {
            // The timeout notices the end of the faults, and a stray that has merged.
            _ = timeout(DELIVERY_TIME, world.became_ready.notified()).await;
        }
    }

    /// Calls the Rust API of the client's node, from inside its process.
    pub(crate) async fn with_store<T>(&self, call: impl AsyncFnOnce(&Store) -> T) -> Step<T> {
        let process = self.world().process(self.node);
        let process = process.ok_or(Interrupted::Disconnected)?;
        if let Some(store) = process.store() {
            let excuse = process.disturbance(self.world().now());
            self.world()
                .expect_unless(excuse, store.is_ready(), NOT_SERVED, self.node);
        }
        let is_serving = |store: &&Store| store.is_ready() && !process.is_draining.get();
        let store = process.store().filter(is_serving);
        let store = store.ok_or(Interrupted::Disconnected)?;
        let outcome = timeout(TIMEOUT, process.run(call(store))).await;
        outcome.map_err(|_| Interrupted::Disconnected)
    }
}
