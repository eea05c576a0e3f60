//! Barriers: waiting for other nodes, after writes and before reads.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::Context;
use crdt_core::codec::{DecodeError, Reader, Writer};
use dd_gossip::{Confirm, Consistency, NodeId, Refresh, Replica, Time, TooManyBarriers};

use crate::error::{StoreError, listed};
use crate::store::Store;
use crate::store::deadlines::Deadline;
use crate::store::shared::Inner;

/// The reason why a barrier was not reached. Earlier writes are kept and still spread; reads return the state of this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BarrierError {
    /// The deadline passed.
    #[error(
        "{needed} of {nodes} nodes are needed, and only {}{} answered in time. Writes are kept and still spread",
        .answered.len(),
        in_brackets(.answered)
    )]
    TimedOut {
        /// How many nodes it takes.
        needed: usize,
        /// How many there are.
        nodes: usize,
        /// Those that were reached.
        answered: Vec<NodeId>,
    },
    /// It takes more nodes than there are.
    #[error("{needed} nodes are asked for, and the cluster has {nodes}: ask for fewer")]
    TooFewNodes {
        /// How many nodes it takes.
        needed: usize,
        /// How many there are.
        nodes: usize,
    },
    /// This node is a [reader](crate::Cluster::read).
    #[error(
        "a reader has no part in majorities: take a `token` from a member after the read or write there, and wait for it here \
         with `caught_up_to`"
    )]
    Reader,
    /// Too many wait at once.
    #[error(transparent)]
    TooMany(#[from] TooManyBarriers),
    /// The store was stopped, or called from inside of a closure.
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn in_brackets(nodes: &[NodeId]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    format!(" ({})", listed(nodes))
}

/// A node's context, to be shown to another node: see [`Store::caught_up_to`].
///
/// As text it is fit for a header or a cookie:
///
/// ```
/// use dd_extension::{BarrierError, Store, StoreError, Token};
///
/// /// Behind each answer, for the header of the client's next request.
/// fn seen(store: &Store) -> Result<String, StoreError> {
///     Ok(store.token()?.to_string())
/// }
///
/// /// Before a request, which may have gone to another node. What is no token is passed over.
/// async fn catch_up(store: &Store, seen: &str) -> Result<(), BarrierError> {
///     match seen.parse::<Token>() {
///         Ok(token) => store.caught_up_to(&token).await,
///         Err(_) => Ok(()),
///     }
/// }
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token(Context);

impl Token {
    /// As bytes, some 20 for each process that ever wrote.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut w = Writer::new();
        self.0.encode(&mut w);
        w.finish()
    }

    /// The inverse of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the bytes are no token.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let context = Context::decode(&mut r)?;
        r.finish()?;
        Ok(Self(context))
    }
}

/// Two hexadecimal digits for each byte.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.to_bytes().into_iter();
        bytes.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Token {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let byte = |pair: &[u8]| {
            let is_byte = pair.len() == 2 && pair.iter().all(u8::is_ascii_hexdigit);
            let text = std::str::from_utf8(pair).ok().filter(|_| is_byte)?;
            u8::from_str_radix(text, 16).ok()
        };
        let bytes = text.as_bytes().chunks(2).map(byte);
        let bytes = bytes.collect::<Option<Vec<u8>>>();
        Self::from_bytes(&bytes.ok_or(DecodeError::Invalid("hexadecimal digits"))?)
    }
}

impl From<Context> for Token {
    fn from(context: Context) -> Self {
        Self(context)
    }
}

impl From<Token> for Context {
    fn from(token: Token) -> Self {
        token.0
    }
}

/// The barriers that have ended since the start: calls that waited for other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierCounts {
    /// Those that were reached.
    pub reached: u64,
    /// Those that were not: the deadline passed, the caller gave up, or the store was stopped.
    pub missed: u64,
    /// How long all of them waited, together.
    pub waited: Duration,
}

/// A barrier of the replica.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Barrier {
    Confirm(Confirm),
    Refresh(Refresh),
}

impl Barrier {
    fn answered(self, replica: &Replica) -> Vec<NodeId> {
        match self {
            Self::Confirm(barrier) => replica.confirmed_by(barrier),
            Self::Refresh(barrier) => replica.refreshed_by(barrier),
        }
    }

    pub(crate) fn end(self, replica: &mut Replica) {
        match self {
            Self::Confirm(barrier) => replica.end_confirm(barrier),
            Self::Refresh(barrier) => replica.end_refresh(barrier),
        }
    }
}

/// A barrier that ends when nobody waits for it any more.
struct Waiting<'s> {
    store: &'s Inner,
    barrier: Barrier,
    deadline: Deadline,
    since: Time,
    is_reached: AtomicBool,
}

impl<'s> Waiting<'s> {
    async fn begin(
        store: &'s Inner,
        begin: impl FnOnce(&mut Replica) -> Result<Barrier, TooManyBarriers>,
        within: Duration,
    ) -> Result<Self, TooManyBarriers> {
        let turn = store.pause.read().await;
        let barrier = begin(&mut store.replica.write())?;
        drop(turn);
        let since = store.now();
        let deadline = since + within.min(MAX_DEADLINE);
        let deadline = store.deadlines.add(deadline);
        store.work.notify_one();
        Ok(Self {
            store,
            barrier,
            deadline,
            since,
            is_reached: AtomicBool::new(false),
        })
    }

    async fn refresh(store: &'s Inner) -> Result<Self, TooManyBarriers> {
        let begin = |replica: &mut Replica| replica.begin_refresh().map(Barrier::Refresh);
        Self::begin(store, begin, store.deadline).await
    }

    /// Waits until enough nodes have answered: see [`reached`](Self::reached).
    async fn answered(&self, needed: impl Fn(usize) -> usize) -> Result<(), BarrierError> {
        let answered = |replica: &Replica| self.barrier.answered(replica);
        self.reached(needed, answered).await
    }

    /// Waits until `counted` finds enough nodes. `needed` computes how many that is from the number
    /// of members, which can change during the wait.
    async fn reached(
        &self,
        needed: impl Fn(usize) -> usize,
        counted: impl Fn(&Replica) -> Vec<NodeId>,
    ) -> Result<(), BarrierError> {
        loop {
            let mut progress = std::pin::pin!(self.store.progress.notified());
            progress.as_mut().enable();
            let turn = self.store.pause.read().await;
            let is_late = self.store.deadlines.has_passed(self.deadline);
            let (answered, nodes) = {
                let replica = self.store.replica.read();
                (counted(&replica), replica.nodes())
            };
            drop(turn);
            let needed = needed(nodes);
            if answered.len() >= needed {
                self.is_reached.store(true, Ordering::Relaxed);
                return Ok(());
            }
            if self.store.is_stopped() {
                return Err(StoreError::Stopped.into());
            }
            if is_late {
                return Err(BarrierError::TimedOut {
                    needed,
                    nodes,
                    answered,
                });
            }
            progress.await;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.store.deadlines.remove(self.deadline);
        if let Ok(_turn) = self.store.pause.try_read() {
            self.barrier.end(&mut self.store.replica.write());
        } else {
            // The caller gave up while somebody keeps the replica for long: the driver does it afterwards.
            self.store.given_up.lock().push(self.barrier);
            self.store.work.notify_one();
        }
        let mut counts = self.store.barriers.lock();
        if *self.is_reached.get_mut() {
            counts.reached += 1;
        } else {
            counts.missed += 1;
        }
        counts.waited += self.store.now().since(self.since);
    }
}

impl Store {
    /// Waits until everything that was written here before the call is on as many nodes as
    /// `consistency` says, this one included: one barrier for any number of writes.
    ///
    /// With one other node its acknowledgement is enough, which may have come already. Where it takes
    /// more, those that acknowledged are asked a second time, because there has to be one moment at
    /// which all of them have it.
    ///
    /// A majority is one of the current members, even if they change during the wait. Nodes that
    /// have joined on the minority side of a partition have no vote, and do not make it a majority:
    /// the holders that have had a vote must be at least as many as the members without the writes.
    ///
    /// A node counts while the process runs that said so. In memory, a write that a majority has is
    /// lost if all of that majority's processes end before others have it. With
    /// [`Durability::Acknowledged`](crate::Durability::Acknowledged) a node counts when the write is on its disk.
    ///
    /// Waits for [`StoreConfig::deadline`](crate::StoreConfig::deadline) at most; put a time-out of your
    /// own around it for less. Cancel-safe.
    ///
    /// # Errors
    ///
    /// [`BarrierError`]. The writes stand all the same.
    pub async fn confirmed(&self, consistency: Consistency) -> Result<(), BarrierError> {
        self.check()?;
        self.check_level(consistency).await?;
        let begin =
            |replica: &mut Replica| replica.begin_confirm_at(consistency).map(Barrier::Confirm);
        let waiting = Waiting::begin(&self.0, begin, self.0.deadline).await?;
        waiting.answered(|nodes| consistency.needed(nodes)).await
    }

    /// As [`confirmed`](Self::confirmed), for a number of nodes and a time of the caller's own.
    ///
    /// # Errors
    ///
    /// [`BarrierError`].
    pub async fn confirmed_by(&self, needed: usize, within: Duration) -> Result<(), BarrierError> {
        let begin = |replica: &mut Replica| replica.begin_confirm(needed).map(Barrier::Confirm);
        let waiting = Waiting::begin(&self.0, begin, within).await?;
        waiting.answered(|_| needed).await
    }

    /// Waits until this node has what as many nodes as `consistency` says had when they were asked,
    /// this one included: reads afterwards see at least that. A majority [`confirmed`](Self::confirmed)
    /// anywhere and then a majority refreshed anywhere: the reads see the writes.
    ///
    /// Nodes whose process was started anew count only when it has caught up with a majority of the
    /// others that do count, or with all others. The first processes of a new cluster count when each
    /// has met all others, and that of a node that [began it](crate::Cluster::bootstrap) at once.
    ///
    /// Costs a question and an answer of some 30 bytes for each other node that is up, shared by all
    /// who ask at the same time. Deadline as of [`confirmed`](Self::confirmed). Cancel-safe.
    ///
    /// # Errors
    ///
    /// [`BarrierError`].
    pub async fn refreshed(&self, consistency: Consistency) -> Result<(), BarrierError> {
        self.check()?;
        if consistency == Consistency::Local {
            return Ok(());
        }
        self.check_level(consistency).await?;
        let waiting = Waiting::refresh(&self.0).await?;
        waiting.answered(|nodes| consistency.needed(nodes)).await
    }

    /// Waits until another member has confirmed everything that this node has now, including
    /// writes from before its last restart. Call this before [`Cluster::leave`](crate::Cluster::leave)
    /// to learn whether leaving would lose data, or use [`Cluster::try_leave`](crate::Cluster::try_leave).
    ///
    /// Returns at once on a reader, on an empty node, and on the only member of a cluster. Waits
    /// for [`StoreConfig::deadline`](crate::StoreConfig::deadline) at most. Cancel-safe.
    ///
    /// # Errors
    ///
    /// [`BarrierError::TimedOut`] if no member confirmed in time, [`BarrierError::Store`] if the
    /// store has stopped, and [`BarrierError::TooMany`] if too many barriers are waiting.
    pub async fn handed_over(&self) -> Result<(), BarrierError> {
        let turn = self.0.pause.read().await;
        let events = self.token()?.0;
        drop(turn);
        let holders = |replica: &Replica| {
            let is_safe = replica.is_reader()
                || replica.nodes() == 1
                || events.is_empty()
                || replica.is_held_by_member(&events);
            is_safe
                .then(|| replica.node().clone())
                .into_iter()
                .collect()
        };
        let end = self.0.now() + self.0.deadline.min(MAX_DEADLINE);
        loop {
            // Peers do not acknowledge what they get from third nodes, so keep asking them.
            let begin = |replica: &mut Replica| replica.begin_refresh().map(Barrier::Refresh);
            let waiting = Waiting::begin(&self.0, begin, HAND_OVER_POLL).await?;
            match waiting.reached(|_| 1, &holders).await {
                Err(BarrierError::TimedOut { .. }) if self.0.now() < end => {}
                outcome => return outcome,
            }
        }
    }

    /// The context of this node, for [`caught_up_to`](Self::caught_up_to) on another.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn token(&self) -> Result<Token, StoreError> {
        self.check()?;
        Ok(Token(self.0.replica.read().context().clone()))
    }

    /// Waits until this node has everything that another had when it made the token: a client that
    /// goes from one node to the other, with the token, reads its own writes. Deadline as of
    /// [`confirmed`](Self::confirmed). Cancel-safe.
    ///
    /// # Errors
    ///
    /// [`BarrierError`].
    pub async fn caught_up_to(&self, token: &Token) -> Result<(), BarrierError> {
        self.check()?;
        let here = |replica: &Replica| {
            let seen = replica.has_seen(&token.0);
            seen.then(|| replica.node().clone()).into_iter().collect()
        };
        let turn = self.0.pause.read().await;
        let has_seen = self.0.replica.read().has_seen(&token.0);
        drop(turn);
        if !has_seen {
            // Others are asked what they have, and then for what is lacking.
            return Waiting::refresh(&self.0).await?.reached(|_| 1, here).await;
        }
        Ok(())
    }

    /// Fails if this node cannot reach `consistency` with the current members.
    async fn check_level(&self, consistency: Consistency) -> Result<(), BarrierError> {
        let turn = self.0.pause.read().await;
        let (nodes, is_reader) = {
            let replica = self.0.replica.read();
            (replica.nodes(), replica.is_reader())
        };
        drop(turn);
        if is_reader && consistency != Consistency::Local {
            return Err(BarrierError::Reader);
        }
        let needed = consistency.needed(nodes);
        if needed > nodes {
            return Err(BarrierError::TooFewNodes { needed, nodes });
        }
        Ok(())
    }
}

/// The longest that a barrier waits: 30 s.
pub const MAX_DEADLINE: Duration = Duration::from_secs(30);

/// How often [`Store::handed_over`] asks the other members what they have.
const HAND_OVER_POLL: Duration = Duration::from_millis(500);
