//! Histories of machine faults and client commands.

use Command::{Add, Contended, Count, Delete, Expire, Open, Set};
use Node::{A, B, C, D};
use Step::{
    At, Clock, Cut, Every, FailToStart, Heal, Kill, Pass, Pause, Remove, Resume, Sleep, Start,
    StartReader, Stop, Wipe,
};

use crate::sim::machines::expiry::{KeyCommand, KeyState};

/// A machine and the node that runs on it. The first three form the initial cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the key is valid UTF-8")]
pub enum Node {
    A,
    B,
    C,
    D,
    E,
}

impl Node {
    pub(super) const ALL: [Self; 5] = [Self::A, Self::B, Self::C, Self::D, Self::E];
}

/// A client command. Durations are in seconds.
///
/// Keys with the prefix `count-` are counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a set element.
    Add(&'static str),
    /// Replaces the value, with an optional TTL.
    Set(&'static str, Option<u64>),
    /// Creates a new key with this TTL.
    Open(u64),
    /// Sets a TTL.
    Expire(&'static str, u64),
    /// Removes the TTL.
    Persist(&'static str),
    /// Increments a counter.
    Count(&'static str),
    /// Deletes a key.
    Delete(&'static str),
    /// Requests one ticket each for this many buyers.
    Buy(u64),
    /// Recounts the unsold tickets and refills the budget with them. Also opens the sale.
    CountTickets,
    /// Uses the key whose expiry is checked in detail.
    Contended(KeyCommand),
}

/// One step of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Advances time by this many seconds.
    Pass(u64),
    /// Sends a command to a node.
    At(Node, Command),
    /// Repeats a command from now on, at this interval in seconds.
    Every(u64, Node, Command),
    /// Starts a process with the node's data directory.
    Start(Node),
    /// Starts a read replica under the node's name.
    StartReader(Node),
    /// Starts a process that joins, never opens a store, and exits after this many milliseconds.
    FailToStart(Node, u64),
    /// Stops a process gracefully: it flushes to disk and closes its connections.
    Stop(Node),
    /// Kills a process. The other nodes only notice later.
    Kill(Node),
    /// Kills a process and deletes its data directory.
    Wipe(Node),
    /// Pauses a process.
    Pause(Node),
    /// Suspends a machine, which also stops its monotonic clock.
    Sleep(Node),
    /// Resumes after `Pause` or `Sleep`.
    Resume(Node),
    /// Sets a machine's clock this many seconds ahead of true time.
    Clock(Node, i64),
    /// Moves a node to the far side of a partition, where it can only reach other nodes that were
    /// cut off.
    Cut(Node),
    /// Breaks the link between two nodes.
    Part(Node, Node),
    /// Heals all partitions.
    Heal,
    /// Has the first node remove the second from the cluster.
    Remove(Node, Node),
}

/// A named sequence of steps.
#[derive(Clone, Copy, Debug)]
pub struct History {
    /// The history's name, which describes what would go wrong if the store acted too early.
    pub name: &'static str,
    /// The configured cluster size, if any.
    pub nodes: Option<usize>,
    /// The steps to run.
    pub steps: &'static [Step],
    /// Whether the store is known to fail this history.
    pub goes_wrong: bool,
}

/// Gives the cart a TTL that is shorter than most faults.
pub(super) const EXTEND_CART: Command = Expire("cart-1", 15);

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Histories in which a node could decide too early that a key has expired, a member is gone or a
/// record is no longer needed.
pub const HISTORIES: &[History] = &[
    History {
        name: "rolling restart while clients write",
        nodes: None,
        steps: &[
            At(A, Set("session", Some(90))),
            At(A, Add("set")),
            At(B, Count("count-1")),
            Pass(10),
            Stop(A),
            Start(A),
            Pass(20),
            At(A, Expire("session", 300)),
            Kill(B),
            Pass(5),
            Start(B),
            Pass(20),
            At(B, Count("count-1")),
            At(C, Add("set")),
            Stop(C),
            Start(C),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node is partitioned for hours and returns with its writes",
        nodes: None,
        steps: &[
            At(A, Add("set")),
            At(C, Count("count-1")),
            Pass(10),
            Cut(C),
            At(C, Add("set")),
            At(C, Count("count-1")),
            At(A, Delete("count-1")),
            Pass(2 * HOUR),
            At(A, Add("set")),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node restarts with its clock two days ahead, and sessions with a one-day TTL \
               are deleted",
        nodes: None,
        steps: &[
            At(A, Open(DAY)),
            At(B, Open(DAY)),
            Pass(60),
            Stop(A),
            Clock(A, 2 * DAY as i64),
            Start(A),
            Pass(30),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node starts with its clock behind, and the sessions that it opens expire \
               immediately",
        nodes: None,
        steps: &[
            Stop(A),
            Clock(A, -3_000),
            Start(A),
            Pass(1),
            Every(1, A, Open(1_800)),
            Pass(60),
        ],
        goes_wrong: false,
    },
    History {
        name: "a paused node resumes and deletes a cart that other nodes are filling",
        nodes: None,
        steps: &[
            Every(3, B, Add("cart-1")),
            Every(3, B, EXTEND_CART),
            Pass(60),
            Pause(A),
            Pass(18),
            Resume(A),
            Pass(2),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node is paused after asking about an expired cart, then uses the stale \
               responses to delete another",
        nodes: None,
        steps: &[
            At(B, Set("cart-2", Some(10))),
            Every(3, B, Add("cart-1")),
            Every(3, B, EXTEND_CART),
            Pass(16),
            Pause(A),
            Pass(18),
            Resume(A),
            Pass(2),
        ],
        goes_wrong: false,
    },
    History {
        name: "a suspended machine's clock is changed, and its node acts before it notices the \
               suspension",
        nodes: None,
        steps: &[Sleep(B), Pass(60), Clock(B, 3_000), Pass(5)],
        goes_wrong: false,
    },
    History {
        name: "a cart is filled on the minority side of a partition, and the majority deletes it",
        nodes: None,
        steps: &[
            Every(3, C, Add("cart-1")),
            Every(3, C, EXTEND_CART),
            Pass(30),
            Cut(C),
            Pass(60),
        ],
        goes_wrong: false,
    },
    History {
        name: "an isolated node writes with its clock behind, and the keys expire once it has \
               reconnected and its clock is corrected",
        nodes: None,
        steps: &[
            Stop(A),
            Clock(A, -300),
            Cut(A),
            Start(A),
            Pass(5),
            At(A, Set("session", Some(200))),
            Pass(10),
        ],
        goes_wrong: false,
    },
    History {
        name: "an isolated node writes with its clock behind, and the keys expire once its clock \
               is corrected",
        nodes: None,
        steps: &[
            Stop(A),
            Clock(A, -300),
            Cut(A),
            Start(A),
            Pass(5),
            At(A, Set("session", Some(200))),
            Pass(10),
            Clock(A, 0),
            Pass(10),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node restarts in isolation, and an EXPIRE on it resurrects an expired session",
        nodes: None,
        steps: &[
            At(B, Set("session", Some(30))),
            Pass(2),
            Cut(A),
            Stop(A),
            Start(A),
            Pass(300),
            At(A, Expire("session", 2 * HOUR)),
        ],
        goes_wrong: false,
    },
    History {
        name: "a partitioned node is removed, the others restart, and it returns in time",
        nodes: None,
        steps: &[
            At(C, Add("set")),
            Pass(5),
            Cut(C),
            Pass(15),
            At(C, Add("set")),
            Remove(A, C),
            Pass(5),
            Stop(A),
            Stop(B),
            Start(A),
            Start(B),
            Pass(200),
        ],
        goes_wrong: false,
    },
    History {
        name: "a removed node returns too late, is reset before it has rejoined, and loses its \
               owned keys",
        nodes: None,
        steps: &[Cut(C), Remove(B, C), Pass(380)],
        goes_wrong: false,
    },
    History {
        name: "a partitioned and removed node extends a session, and returns in time",
        nodes: None,
        steps: &[
            At(A, Set("session", Some(40))),
            Pass(5),
            Cut(C),
            Pass(10),
            At(C, Expire("session", 2 * HOUR)),
            Remove(A, C),
            Pass(60),
        ],
        goes_wrong: false,
    },
    History {
        name: "a partitioned and removed node adds to a session, and the addition never expires",
        nodes: None,
        steps: &[
            At(A, Set("session", Some(40))),
            Pass(5),
            Cut(C),
            Pass(10),
            At(C, Add("session")),
            Remove(A, C),
            Pass(60),
        ],
        goes_wrong: false,
    },
    History {
        name: "a partitioned and removed node sets a TTL, which expires a later value",
        nodes: None,
        steps: &[
            At(A, Set("session", Some(1_000))),
            Pass(5),
            Cut(C),
            Pass(10),
            At(C, Expire("session", 60)),
            Remove(A, C),
            Pass(20),
            At(A, Delete("session")),
            Pass(5),
            At(A, Add("session")),
            Pass(60),
        ],
        goes_wrong: false,
    },
    History {
        name: "a partitioned node deletes a counter whose runs a restarted node has inherited",
        nodes: None,
        steps: &[
            At(A, Count("count-1")),
            At(C, Count("count-1")),
            Pass(5),
            Stop(C),
            Start(C),
            Pass(300),
            Cut(B),
            Pass(20),
            At(C, Count("count-1")),
            Pass(5),
            At(B, Delete("count-1")),
            Pass(3 * HOUR),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node starts without its data directory and with its clock behind, and its \
               previous incarnation stays in contexts",
        nodes: None,
        steps: &[Wipe(C), Clock(C, -3_000), Start(C), Pass(10)],
        goes_wrong: true,
    },
    History {
        name: "the previous incarnation is sealed once the node starts with a correct clock",
        nodes: None,
        steps: &[
            Wipe(C),
            Clock(C, -3_000),
            Start(C),
            Pass(10),
            Clock(C, 0),
            Stop(C),
            Start(C),
        ],
        goes_wrong: false,
    },
    History {
        name: "a node joins, fails to start, and replaces a node that is down",
        nodes: Some(3),
        steps: &[Kill(C), Pass(30), FailToStart(D, 35), Pass(10)],
        goes_wrong: false,
    },
    History {
        name: "a member is restarted as a read replica, and counts as down forever",
        nodes: None,
        steps: &[Stop(C), StartReader(C), Pass(60)],
        goes_wrong: false,
    },
    History {
        name: "a value expires during a partition, and a concurrent write arrives without a TTL",
        nodes: None,
        steps: &[
            At(A, Contended(KeyCommand::Add)),
            Pass(30),
            Cut(C),
            // The first expiry records which values the absent member may have.
            At(A, Open(20)),
            Pass(60),
            At(C, Contended(KeyCommand::Add)),
            At(A, Contended(KeyCommand::Set(Some(25)))),
            Pass(80),
            Heal,
            Pass(20),
            At(A, Contended(KeyCommand::Expect(KeyState::Gone))),
        ],
        goes_wrong: false,
    },
    History {
        name: "a new value expires by a TTL that a partitioned node gave to the old one",
        nodes: None,
        steps: &[
            At(A, Open(1)),
            At(A, Contended(KeyCommand::Add)),
            Pass(30),
            Cut(C),
            At(C, Contended(KeyCommand::Expire(101))),
            Pass(20),
            At(A, Contended(KeyCommand::Del)),
            At(A, Contended(KeyCommand::Add)),
        ],
        goes_wrong: false,
    },
];
