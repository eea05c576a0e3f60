//! Checks exactly that the primary port of strict nodes is linearizable.
//!
//! Each write appends its ID to a list, increments a counter, and swaps the ID into a string, in one
//! transaction. The final list is the only possible order of the writes, so each reply has one right
//! value, and each call one place in that order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Workload;
use super::primary::{FAILOVER_TIME, TIMEOUT, risk};
use crate::client::{Client, Interrupted, Step};
use crate::resp::{Connection, Value};
use crate::world::World;

/// Number of writes after which the clients turn to the next list. A loss only excuses the lists that
/// were in use around it.
const WRITES_PER_LIST: u64 = 64;
const WRITE_PERCENT: usize = 70;

const TORN: &str = "the keys of a transaction disagree";
const LOST: &str = "a write that a reply acknowledged or showed is lost";
const WRONG_REPLY: &str = "a reply does not fit the final order of the writes";
const OUT_OF_ORDER: &str = "a call took effect before one that had ended before it began";

/// A call that was sent. IDs start at 1, and 0 stands for a missing value.
#[derive(Debug)]
struct Call {
    /// The ID of a write.
    id: Option<u64>,
    /// Without a reply, this lasts for ever.
    during: RangeInclusive<Duration>,
    reply: Option<Reply>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reply {
    length: u64,
    counter: u64,
    /// The ID in the string, before the call.
    latest: u64,
}

#[derive(Default)]
pub(super) struct Linearizable {
    lists: RefCell<BTreeMap<u64, Vec<Call>>>,
    last_id: Cell<u64>,
}

impl Linearizable {
    pub(super) fn open(world: &World) -> Self {
        world.open_primary_ports();
        Self::default()
    }

    /// Runs `commands` as a transaction on the primary port of the client's node.
    async fn transact(
        client: &Client,
        session: &mut Option<Connection>,
        commands: &str,
    ) -> Step<Value> {
        let world = client.world();
        let connect = || world.process(client.node)?.connect_to_primary_port();
        let connection = session.take().or_else(|| connect().map(Connection::new));
        let mut connection = connection.ok_or(Interrupted::Disconnected)?;
        let commands = format!("MULTI\n{commands}\nEXEC");
        let outcome = timeout(TIMEOUT, connection.pipeline(&commands)).await;
        let reply = outcome.ok().and_then(|replies| replies.ok()?.pop());
        world.trace((client.node, &reply));
        let reply = reply.ok_or(Interrupted::Disconnected)?;
        *session = Some(connection);
        match reply {
            Value::Error(error) => Err(Interrupted::Refused(error)),
            reply => Ok(reply),
        }
    }
}

/// Checks the `calls` of one list against its final `order`, which the reply `last` has shown.
fn check_list(client: &Client, calls: &[Call], order: &[u64], last: Reply) {
    let world = client.world();
    let starts = || calls.iter().map(|call| *call.during.start());
    let (first, latest) = (starts().min(), starts().max());
    // Late writes last until the nodes converge, and are merged if a majority has lost its data.
    let converged = world.converged_at.borrow();
    let end = converged.iter().find(|at| Some(**at) > latest).copied();
    let begin = world.convergence_before(first.unwrap_or_default());
    let excuse = risk(world, &(begin..=end.unwrap_or(Duration::MAX)));

    let read_after = |count: usize| Reply {
        length: count as u64,
        counter: count as u64,
        latest: count.checked_sub(1).map_or(0, |at| order[at]),
    };
    client.expect_unless(excuse, last == read_after(order.len()), TORN, (last, order));
    // The number of writes up to and including each call, with the reads after their write.
    let mut places = Vec::new();
    for call in calls {
        let id = call.id.or(call.reply.map(|it| it.latest));
        let count = id.and_then(|id| match id {
            0 => Some(0),
            id => Some(order.iter().position(|it| *it == id)? + 1),
        });
        places.extend(count.map(|count| (count, call.id.is_none(), call)));
        let Some(reply) = call.reply else { continue };
        client.expect_unless(excuse, count.is_some(), LOST, (call, order));
        let Some(count) = count else { continue };
        let expected = Reply {
            latest: read_after(count - usize::from(call.id.is_some())).latest,
            ..read_after(count)
        };
        client.expect_unless(excuse, reply == expected, WRONG_REPLY, (call, expected));
    }
    places.sort_by_key(|(count, is_read, call)| (*count, *is_read, *call.during.start()));
    let mut latest_start = Duration::ZERO;
    for (.., call) in places {
        let is_in_order = *call.during.end() >= latest_start;
        client.expect_unless(excuse, is_in_order, OUT_OF_ORDER, (call, latest_start));
        latest_start = latest_start.max(*call.during.start());
    }
}

fn parse(reply: &Value) -> Reply {
    let [length, counter, latest] = [0, 1, 2].map(|at| reply.array()[at].item());
    Reply {
        length,
        counter,
        latest,
    }
}

fn read_commands(list: u64) -> String {
    format!("LLEN log:{list}\nGET count:{list}\nGET latest:{list}")
}

impl Workload for Linearizable {
    type Session = Option<Connection>;

    const CHECKS: &[&str] = &[TORN, LOST, WRONG_REPLY, OUT_OF_ORDER];

    async fn step(&self, client: &mut Client, session: &mut Self::Session) -> Step {
        let list = self.last_id.get() / WRITES_PER_LIST;
        let id = (client.rng.chance(WRITE_PERCENT)).then(|| self.last_id.get() + 1);
        let commands = match id {
            Some(id) => {
                self.last_id.set(id);
                client.world().write_sent.notify_waiters();
                format!("RPUSH log:{list} {id}\nINCR count:{list}\nSET latest:{list} {id} GET")
            }
            None => read_commands(list),
        };
        let start = client.world().now();
        let outcome = Self::transact(client, session, &commands).await;
        let reply = outcome.as_ref().ok().map(parse);
        if id.and(reply).is_some() {
            client.world().write_revealed.notify_waiters();
        }
        let end = reply.map_or(Duration::MAX, |_| client.world().now());
        let during = start..=end;
        let call = Call { id, during, reply };
        self.lists.borrow_mut().entry(list).or_default().push(call);
        outcome.map(drop)
    }

    async fn check(&self, client: &mut Client, session: &mut Self::Session) -> Step {
        if client.node != 0 {
            return Ok(());
        }
        sleep(FAILOVER_TIME).await;
        *session = None;
        for (list, calls) in self.lists.take() {
            let commands = format!("{}\nLRANGE log:{list} 0 -1", read_commands(list));
            let reply = Self::transact(client, session, &commands).await?;
            let order = Vec::from_iter(reply.array()[3].array().iter().map(Value::item));
            check_list(client, &calls, &order, parse(&reply));
        }
        Ok(())
    }
}
