//! Records the calls of concurrent readers and writers on the primary port, and checks the first
//! two guarantees of `docs/primary.md` over the whole history.
//!
//! Each write adds a unique value to a set, stores it in a string, and returns what both held. So
//! every reply names the writes that it has seen, and we need not search for an order. There may be
//! none, because a write without a reply can take effect at any time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Workload;
use super::primary::{FAILOVER_TIME, TIMEOUT, risk};
use crate::client::{Client, Interrupted, Step};
use crate::resp::{Connection, Value};
use crate::world::World;

/// Number of acknowledged writes after which the clients turn to the next key. It bounds the size
/// of the replies, and the pairs of calls to compare.
const WRITES_PER_KEY: usize = 16;
/// Share of the steps that make calls. Their fences take much of a run's CPU time.
const BUSY_PERCENT: usize = 25;
/// Maximum delay of a call within its step, in milliseconds. A write takes about as long.
const MAX_STAGGER_MILLIS: usize = 10;

const MISSED: &str = "a call missed a value of an earlier reply";
const STALE: &str = "a call saw a value that an earlier reply had replaced";
const UNORDERED: &str = "of two acknowledged writes, not exactly one saw the other";
const INVENTED: &str = "a call saw a value that nobody had sent";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Write(u64),
    ReadSet,
    ReadString,
}

/// A call that got its reply.
#[derive(Debug)]
struct Call {
    operation: Operation,
    during: RangeInclusive<Duration>,
    /// The members of the set, if the call read it. A write includes its own value.
    set: Option<BTreeSet<u64>>,
    /// The string before the call, if the call read it. A missing one is 0.
    string: Option<u64>,
}

impl Call {
    /// Returns the values that the reply acknowledges or shows.
    fn values(&self) -> impl Iterator<Item = u64> {
        let string = self.string.filter(|value| *value != 0);
        self.set.iter().flatten().copied().chain(string)
    }

    fn shows(&self, value: u64) -> bool {
        self.values().any(|it| it == value)
    }
}

/// The history of one set and its string.
#[derive(Default)]
struct KeyHistory {
    sent: BTreeSet<u64>,
    /// In the order of their replies.
    calls: Vec<Call>,
}

impl KeyHistory {
    /// Returns `true` if the write of `new` is known to have replaced `old`.
    fn has_replaced(&self, new: u64, old: u64) -> bool {
        let saw_old = |it: &Call| it.operation == Operation::Write(new) && it.shows(old);
        old == 0 || new != old && self.calls.iter().any(saw_old)
    }

    /// Compares each call with all that got their replies before it.
    fn check(&self, client: &Client) {
        for (index, call) in self.calls.iter().enumerate() {
            for earlier in &self.calls[..index] {
                let excuse = risk(client.world(), &earlier.during);
                let expect = |holds, failure| {
                    client.expect_unless(excuse, holds, failure, (earlier, call));
                };
                if let (Operation::Write(a), Operation::Write(b)) =
                    (earlier.operation, call.operation)
                {
                    expect(call.shows(a) != earlier.shows(b), UNORDERED);
                }
                if earlier.during.end() >= call.during.start() {
                    continue;
                }
                if let Some(set) = &call.set {
                    expect(earlier.values().all(|it| set.contains(&it)), MISSED);
                }
                if let Some(old) = call.string {
                    expect(
                        !earlier.values().any(|new| self.has_replaced(new, old)),
                        STALE,
                    );
                }
            }
        }
    }
}

#[derive(Default)]
pub(super) struct PrimaryHistory {
    keys: RefCell<BTreeMap<usize, KeyHistory>>,
    last_value: Cell<u64>,
    acknowledged_writes: Cell<usize>,
}

impl PrimaryHistory {
    pub(super) fn open(world: &World) -> Self {
        world.open_primary_ports();
        Self::default()
    }

    fn current_key(&self) -> usize {
        self.acknowledged_writes.get() / WRITES_PER_KEY
    }

    fn new_write(&self) -> Operation {
        self.last_value.update(|it| it + 1);
        Operation::Write(self.last_value.get())
    }

    /// Runs `operation` on `key` through the primary port of the client's node, and records it.
    async fn call(
        &self,
        client: &Client,
        session: &mut Option<Connection>,
        key: usize,
        operation: Operation,
    ) -> Step {
        let world = client.world();
        let connect = || world.process(client.node)?.connect_to_primary_port();
        let connection = session.take().or_else(|| connect().map(Connection::new));
        let mut connection = connection.ok_or(Interrupted::Disconnected)?;
        let commands = match operation {
            Operation::ReadSet => format!("SMEMBERS seen:{key}"),
            Operation::ReadString => format!("GET latest:{key}"),
            Operation::Write(value) => {
                world.write_sent.notify_waiters();
                self.keys
                    .borrow_mut()
                    .entry(key)
                    .or_default()
                    .sent
                    .insert(value);
                format!(
                    "MULTI\nSADD seen:{key} {value}\nSMEMBERS seen:{key}\n\
                     SET latest:{key} {value} GET\nEXEC"
                )
            }
        };
        let start = world.now();
        let outcome = timeout(TIMEOUT, connection.pipeline(&commands)).await;
        let reply = outcome.ok().and_then(|replies| replies.ok()?.pop());
        world.trace((client.node, &reply));
        let reply = reply.ok_or(Interrupted::Disconnected)?;
        *session = Some(connection);
        let (set, string) = match (operation, &reply) {
            (_, Value::Error(error)) => return Err(Interrupted::Refused(error.clone())),
            (Operation::ReadSet, set) => (Some(set), None),
            (Operation::ReadString, string) => (None, Some(string)),
            (Operation::Write(_), all) => (Some(&all.array()[1]), Some(&all.array()[2])),
        };
        let call = Call {
            operation,
            during: start..=world.now(),
            set: set.map(|set| set.array().iter().map(Value::item).collect()),
            string: string.map(Value::item),
        };
        self.record(client, key, call);
        Ok(())
    }

    fn record(&self, client: &Client, key: usize, call: Call) {
        let mut keys = self.keys.borrow_mut();
        let history = keys.entry(key).or_default();
        client.expect(
            call.values().all(|it| history.sent.contains(&it)),
            INVENTED,
            &call,
        );
        client.world().count("recorded primary calls", 1);
        if let Operation::Write(_) = call.operation {
            self.acknowledged_writes.update(|it| it + 1);
        }
        let is_known = |value| history.calls.iter().any(|it| it.shows(value));
        if !call.values().all(is_known) {
            client.world().write_revealed.notify_waiters();
        }
        history.calls.push(call);
    }
}

impl Workload for PrimaryHistory {
    type Session = [Option<Connection>; 3];

    const CHECKS: &[&str] = &[MISSED, STALE, UNORDERED, INVENTED];

    /// Makes three calls that overlap, each on its own connection.
    async fn step(&self, client: &mut Client, [a, b, c]: &mut Self::Session) -> Step {
        if !client.rng.chance(BUSY_PERCENT) {
            return Ok(());
        }
        // The last writes to a key also need later calls that could miss them.
        let key = self
            .current_key()
            .saturating_sub(client.rng.chance(20).into());
        let third = match client.rng.chance(30) {
            true => self.new_write(),
            false => Operation::ReadString,
        };
        let delays = [(); 2].map(|()| client.rng.range(0, MAX_STAGGER_MILLIS));
        let call = async |millis: usize, session: &mut _, operation| {
            sleep(Duration::from_millis(millis as u64)).await;
            self.call(client, session, key, operation).await
        };
        let (a, b, c) = tokio::join!(
            biased;
            call(0, a, self.new_write()),
            call(delays[0], b, Operation::ReadSet),
            call(delays[1], c, third),
        );
        a.and(b).and(c)
    }

    async fn check(&self, client: &mut Client, _: &mut Self::Session) -> Step {
        if client.node != 0 {
            return Ok(());
        }
        sleep(FAILOVER_TIME).await;
        let session = &mut None;
        for key in 0..=self.current_key() {
            self.call(client, session, key, Operation::ReadSet).await?;
            self.call(client, session, key, Operation::ReadString)
                .await?;
        }
        self.keys.borrow().values().for_each(|it| it.check(client));
        Ok(())
    }
}
