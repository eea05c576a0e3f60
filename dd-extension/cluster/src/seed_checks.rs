//! Runs the checks of the seeds that the membership service asks for, and tells the operator what
//! they have found.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dd_gossip::{Membership, NodeId, Time, Transport};
use tokio::time::{Instant, Sleep, sleep_until};

const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long an obstacle must last before it is logged, and how often that is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long after its start a node expects its seeds to list it. DNS caches answers for up to 30 s.
const LISTING_DELAY: Duration = Duration::from_secs(40);

/// The checks of one transport's seeds.
pub(crate) struct SeedChecks {
    /// The membership service's time zero.
    started: Instant,
    checked_at: Instant,
    /// The shortest pause before the next check, so that no service can make us spin.
    min_interval: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    /// Whether the next check is due now, whatever the interval is.
    pub(crate) is_urgent: bool,
    logged_at: Instant,
    /// What the latest check has found to prevent a bootstrap, with the remedy.
    pub(crate) obstacle: Option<String>,
    /// Whether the seeds have long been missing this node, which has no disk.
    pub(crate) is_missing_from_seeds: bool,
}

impl SeedChecks {
    pub(crate) fn new(started: Instant) -> Self {
        Self {
            started,
            checked_at: started,
            min_interval: Duration::ZERO,
            timer: None,
            is_urgent: false,
            logged_at: started,
            obstacle: None,
            is_missing_from_seeds: false,
        }
    }

    /// Returns `Ready` each time that it has passed a check to `membership`.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        node: &NodeId,
        transport: &mut dyn Transport,
        membership: &mut dyn Membership,
    ) -> Poll<()> {
        let Some(interval) = membership.state().seed_check_interval else {
            return Poll::Pending;
        };
        let due = self.checked_at + interval.max(self.min_interval);
        if Instant::now() < due && !self.is_urgent {
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
            if timer.deadline() != due {
                timer.as_mut().reset(due);
            }
            ready!(timer.as_mut().poll(cx));
        }
        let seeds = ready!(transport.poll_seed_check(cx));
        self.checked_at = Instant::now();
        self.is_urgent = false;
        self.min_interval = MIN_INTERVAL;
        let now = Time::from_start(self.checked_at - self.started);
        self.obstacle = membership.handle_seed_check(now, seeds.as_deref());
        let is_missing = membership.state().is_missing_from_seeds;
        // The listed nodes may all be restarting, and bootstrap unless we reach them within a second.
        if is_missing && seeds.iter().flatten().all(|seed| seed.nodes.is_empty()) {
            transport.redial();
        }
        self.report(node, is_missing && now.since_start() >= LISTING_DELAY);
        Poll::Ready(())
    }

    fn report(&mut self, node: &NodeId, is_missing_from_seeds: bool) {
        match &self.obstacle {
            Some(_) if self.checked_at < self.logged_at + LOG_INTERVAL => {}
            Some(obstacle) => {
                self.logged_at = self.checked_at;
                log!(warn, %node, "not bootstrapping a cluster, because {obstacle}");
            }
            None => self.logged_at = self.checked_at,
        }
        if is_missing_from_seeds && !self.is_missing_from_seeds {
            log!(warn, %node, "the seeds don't list this node, so the listed ones could start a second cluster after a restart. List every node in the seeds, or use a headless service with `publishNotReadyAddresses`");
        }
        self.is_missing_from_seeds = is_missing_from_seeds;
    }
}
