//! A stream of membership changes.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use dd_gossip::{Member, NodeId};
use futures_core::Stream;
use tokio::sync::watch;

use crate::closer::{CloseSignal, Closer};
use crate::coop::CoopBudget;

/// A member that was added, changed or forgotten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The member as last reported, or `None` if it is new.
    pub before: Option<Member>,
    /// The member's current state, or `None` if it has been forgotten, which happens long after it
    /// leaves.
    pub after: Option<Member>,
}

/// A stream of the current members, followed by their changes. See
/// [`Cluster::member_changes`](crate::Cluster::member_changes).
///
/// There is no queue that could overflow: each item compares a member's current state with the
/// state last reported. Transient states, such as a brief suspicion, may be skipped. A restart is
/// always reported, because it changes the generation.
#[must_use = "dropping this ends the subscription"]
pub struct MemberChanges {
    now: watch::Receiver<Arc<[Member]>>,
    delivered: BTreeMap<NodeId, Member>,
    /// Waits for the next change. Resolves to false if there will be no more.
    next_update: Option<Pin<Box<dyn Future<Output = bool> + Send + Sync>>>,
    end: CloseSignal,
    coop: CoopBudget,
}

impl MemberChanges {
    pub(crate) fn new(mut now: watch::Receiver<Arc<[Member]>>) -> Self {
        now.mark_changed();
        Self {
            now,
            delivered: BTreeMap::new(),
            next_update: None,
            end: CloseSignal::default(),
            coop: CoopBudget::default(),
        }
    }

    /// Waits for the next change.
    ///
    /// Returns `None` once the cluster handle and its store are gone, or the stream is
    /// [closed](Self::closer). Cancel-safe. Also available through [`Stream`].
    pub async fn next(&mut self) -> Option<MemberChange> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    /// Returns a handle that closes the stream from another task, for example at shutdown.
    pub fn closer(&self) -> Closer {
        self.end.closer()
    }

    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<MemberChange>> {
        loop {
            if self.end.poll_closed(cx) {
                return Poll::Ready(None);
            }
            ready!(self.coop.poll_proceed(cx));
            if let Some(change) = self.difference() {
                return Poll::Ready(Some(change));
            }
            let next_update = self.next_update.get_or_insert_with(|| {
                let mut now = self.now.clone();
                Box::pin(async move { now.changed().await.is_ok() })
            });
            let more = ready!(next_update.as_mut().poll(cx));
            self.next_update = None;
            if !more {
                return Poll::Ready(None);
            }
        }
    }

    fn difference(&mut self) -> Option<MemberChange> {
        let now = self.now.borrow_and_update().clone();
        let changed = |member: &&Member| self.delivered.get(&member.node) != Some(member);
        if let Some(member) = now.iter().find(changed) {
            let before = self.delivered.insert(member.node.clone(), member.clone());
            let after = Some(member.clone());
            return Some(MemberChange { before, after });
        }
        let known = |node: &NodeId| now.iter().any(|member| member.node == *node);
        let gone = self.delivered.keys().find(|node| !known(node)).cloned()?;
        let before = self.delivered.remove(&gone);
        let after = None;
        Some(MemberChange { before, after })
    }
}

/// Yields the same items as [`next`](MemberChanges::next).
impl Stream for MemberChanges {
    type Item = MemberChange;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberChange>> {
        self.get_mut().poll_change(cx)
    }
}

impl fmt::Debug for MemberChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let delivered = self.delivered.keys();
        f.debug_set().entries(delivered).finish()
    }
}
