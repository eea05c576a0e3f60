//! Checks the seeds of an autoscaled node while it looks for its cluster, and tells the operator what
//! keeps it from bootstrapping one. After the join, one more check shows whether the seeds list it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dd_gossip::{NodeId, SeedCheck, Transport};
use tokio::time::{Instant, Sleep, sleep};

/// Pause between two checks. Each one queries DNS.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long an obstacle must last before it is logged, and how often that is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long after its join a node expects its seeds to list it. DNS caches answers for up to 30 s.
const LISTING_DELAY: Duration = Duration::from_secs(40);
/// Maximum number of addresses in a message.
const MAX_LISTED: usize = 16;

/// The checks of one search for a cluster.
pub(crate) struct SeedChecks {
    pause: Pin<Box<Sleep>>,
    logged_at: Instant,
    /// What the latest check has found to prevent a bootstrap, with the remedy.
    pub(crate) obstacle: Option<String>,
}

impl SeedChecks {
    pub(crate) fn new() -> Self {
        Self {
            // The ordinary dials of the seeds usually find a member before that.
            pause: Box::pin(sleep(CHECK_INTERVAL)),
            logged_at: Instant::now(),
            obstacle: None,
        }
    }

    /// Returns whether the next check of the seeds of `node` is [complete](SeedCheck::is_complete).
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        node: &NodeId,
        transport: &mut dyn Transport,
    ) -> Poll<bool> {
        ready!(self.pause.as_mut().poll(cx));
        let check = ready!(transport.poll_seed_check(cx));
        let now = Instant::now();
        self.pause.as_mut().reset(now + CHECK_INTERVAL);
        self.obstacle = describe_obstacle(&check);
        match &self.obstacle {
            Some(_) if now < self.logged_at + LOG_INTERVAL => {}
            Some(obstacle) => {
                self.logged_at = now;
                log!(warn, %node, "not bootstrapping a cluster, because {obstacle}");
            }
            None => self.logged_at = now,
        }
        Poll::Ready(check.is_complete())
    }
}

/// The check of a node that has joined. A bootstrap only looks for members among the seeds, so the
/// listed nodes would start a second cluster beside those that are not listed.
pub(crate) struct ListingCheck(Pin<Box<Sleep>>);

impl ListingCheck {
    pub(crate) fn new() -> Self {
        Self(Box::pin(sleep(LISTING_DELAY)))
    }

    /// Warns if the seeds don't list `node`. Tries again later while one can't be resolved.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        node: &NodeId,
        transport: &mut dyn Transport,
    ) -> Poll<()> {
        let check = loop {
            ready!(self.0.as_mut().poll(cx));
            let check = ready!(transport.poll_seed_check(cx));
            if check.lists_this_node || !check.has_failed_lookup {
                break check;
            }
            self.0.as_mut().reset(Instant::now() + LISTING_DELAY);
        };
        if !check.lists_this_node {
            log!(warn, %node, "the seeds don't list this node, so the listed ones could start a second cluster after a restart. List every node in the seeds, or use a headless service with `publishNotReadyAddresses`");
        }
        Poll::Ready(())
    }
}

fn describe_obstacle(check: &SeedCheck) -> Option<String> {
    if !check.silent.is_empty() {
        let (listed, rest) = check.silent.split_at(check.silent.len().min(MAX_LISTED));
        let more = match rest.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!(
            "a member may be running at these addresses of its seeds, which don't answer: {}{more}. \
             If they refuse this node, the log says why. Otherwise fix the network, or delete the \
             pods that can't start or have lost their machine. The seeds must list only running nodes",
            listed.join(", ")
        ))
    } else if !check.lists_this_node {
        let text = "its seeds don't list this node, so they may be missing members too. Use a \
                    headless service with `publishNotReadyAddresses` as the seed";
        Some(text.to_owned())
    } else {
        None
    }
}
