//! This node's time as the primary, from its claim until it is deposed or resigns.

use std::sync::Arc;
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::{Term, TermView};
use dd_store::{BarrierError, Cluster, NodeId, PrimaryOutage};
use tokio::time::{Instant, sleep, timeout};

use crate::gate::Fences;
use crate::{POLL_INTERVAL, Primary, Route};

/// How long a stopping primary waits for its clients to take their last replies.
const DRAIN_TIME: Duration = Duration::from_millis(250);

/// The reason why a tenure ends.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("this node is stopping")]
    Stopping,
    #[error("another process has claimed a later term")]
    Deposed,
    #[error("this node has reset its replica")]
    Reset,
    #[error("{0} runs a version that does not know the term")]
    Outdated(NodeId),
    #[error("the cluster has no more than half of its nodes")]
    TooFewMembers,
    #[error("a majority did not answer: {0}")]
    NoQuorum(#[from] BarrierError),
}

/// Serves clients as the primary of `term`, until the term ends.
pub(crate) async fn serve(primary: &Primary, cluster: &Cluster, term: Term) {
    let tenure = Tenure {
        primary,
        fences: Arc::new(Fences::new(term.process, primary.config.detection_time())),
        term,
    };
    // Gates stay shut until the first fence has passed.
    primary.route_to(Route::Local(Arc::clone(&tenure.fences)), &tenure.term);
    let end = tokio::select! {
        biased;
        end = tenure.run_fences() => end,
        end = tenure.watch_cluster(cluster) => end,
        () = tenure.drain_on_stop() => End::Stopping,
    };
    let term = tenure.term.number;
    // When all nodes stop together, the last fence finds no majority. Nothing is wrong then.
    match *primary.is_stopping.borrow() {
        true => log!(info, term, reason = %end, "this node is no longer the primary"),
        false => log!(warn, term, reason = %end, "this node is no longer the primary"),
    }
    primary.route_nowhere(PrimaryOutage::Electing);
    tenure.fences.end().await;
    tenure.resign(&end).await;
}

struct Tenure<'a> {
    primary: &'a Primary,
    term: Term,
    fences: Arc<Fences>,
}

impl Tenure<'_> {
    /// Runs one fence at a time, for all connections that are waiting. Without any, it runs one per
    /// probe interval, so that an idle primary also notices that it is cut off.
    async fn run_fences(&self) -> End {
        loop {
            if let Err(end) = self.fence_with_retries().await {
                return end;
            }
            // A timeout also starts a fence.
            let _ = timeout(self.primary.config.probe, self.fences.wanted()).await;
        }
    }

    /// Repeats a fence until it passes. Gives up once the other nodes may have elected a successor.
    async fn fence_with_retries(&self) -> Result<(), End> {
        let first = Instant::now();
        loop {
            let fence = self.fences.begin();
            match self.fence().await {
                Ok(()) => {
                    self.primary.status.lock().fence_time = Some(first.elapsed());
                    self.fences.pass(fence);
                    return Ok(());
                }
                Err(End::NoQuorum(_)) if self.may_retry(first) => sleep(POLL_INTERVAL).await,
                Err(end) => return Err(end),
            }
        }
    }

    fn may_retry(&self, first_attempt: Instant) -> bool {
        let is_overdue = first_attempt.elapsed() >= self.primary.config.detection_time()
            && holds!("failing-primary-resigns");
        !is_overdue && !*self.primary.is_stopping.borrow() && holds!("failed-fence-is-retried")
    }

    /// Waits until a majority has everything that this node has seen, and then checks with a
    /// majority that the term is still ours.
    ///
    /// The rounds must not overlap. Otherwise a successor could write its term after our read and
    /// read before our write, and neither would see the other.
    async fn fence(&self) -> Result<(), End> {
        let Primary { store, config, .. } = self.primary;
        // Check around each round, because its quorum depends on the members at that time.
        self.check(&store.term().await)?;
        if holds!("fence-confirms-writes") {
            store.confirmed_seen(config.quorum()).await?;
        }
        self.check(&store.term().await)?;
        if holds!("fence-reads-the-term") {
            store.refreshed(config.quorum()).await?;
        }
        self.check(&store.term().await)
    }

    /// Fails unless `view` shows that this process may act as the primary.
    fn check(&self, view: &TermView) -> Result<(), End> {
        if view.term.as_ref() != Some(&self.term) {
            Err(End::Deposed)
        } else if view.running != Some(self.term.process) {
            Err(End::Reset)
        } else if let Some(node) = &view.outdated {
            Err(End::Outdated(node.clone()))
        } else if !self.primary.config.has_members(view) {
            Err(End::TooFewMembers)
        } else {
            Ok(())
        }
    }

    /// Notices members that go down, and the end of the term between two fences or during one that
    /// gets no answer.
    async fn watch_cluster(&self, cluster: &Cluster) -> End {
        loop {
            sleep(POLL_INTERVAL).await;
            let members = cluster.members().into_iter();
            let down = members.filter(|member| !member.state.is_alive());
            self.fences.set_down(down.map(|it| it.node).collect());
            if let Err(end) = self.check(&self.primary.store.term().await) {
                return end;
            }
        }
    }

    /// Waits until the node is stopping. Then lets no more commands run, and releases the replies.
    async fn drain_on_stop(&self) {
        let mut is_stopping = self.primary.is_stopping.subscribe();
        // The sender outlives this call, so waiting can't fail.
        let _ = is_stopping.wait_for(|is_stopping| *is_stopping).await;
        self.primary.route.send_replace(Route::Stopped);
        if holds!("stopping-primary-releases-replies") {
            self.fences.drain(DRAIN_TIME).await;
        }
    }

    /// Marks the term as resigned, so that a successor need not wait for the failure detector. This
    /// has no effect if there is a later term.
    async fn resign(self, end: &End) {
        let Primary { store, config, .. } = self.primary;
        // Some writes have had no fence, such as blocking pops. The successor must start with them.
        if matches!(end, End::Stopping)
            && let Err(error) = store.confirmed_seen(config.quorum()).await
        {
            log!(warn, %error, "failed to hand over the primary's last writes; they merge later");
        }
        let term = Term {
            is_resigned: holds!("primary-announces-resignation"),
            ..self.term
        };
        if let Err(error) = store.raise_term(&term).await {
            log!(warn, %error, "failed to resign; the other nodes take over once this one is down");
        }
    }
}
