//! Notices a fence of the primary that does not pass: reports the outage, and decides when to
//! resign.
//!
//! A successor would have to wait for the same transfer or the same disks. So the primary keeps its
//! term while a majority is getting on with the fence's events.

use std::time::Duration;

use crdt_core::{Context, holds};
use dd_store::{NodeId, PrimaryOutage};
use tokio::time::sleep;

use crate::POLL_INTERVAL;
use crate::candidate::Candidate;
use crate::fences::Fences;

/// Maximum time for one fence, however steadily it advances.
const MAX_FENCE_TIME: Duration = Duration::from_secs(60);
/// How long a fence may take before we examine its progress.
const SLOW_FENCE_TIME: Duration = Duration::from_millis(250);

type Delivery = Vec<(NodeId, Option<[u64; 3]>)>;

/// A fence that has not passed yet. Times are counted in polls, so that a pause of this process or
/// a slow script does not add to them.
#[derive(Default)]
struct Wait {
    fence: Option<u64>,
    time: Duration,
    idle_time: Duration,
    events: Option<Context>,
    delivery: Delivery,
}

/// Returns once the primary should resign, with the time for which its fence has waited.
pub(crate) async fn watch_fences(candidate: &Candidate, fences: &Fences) -> Duration {
    let Candidate { store, config, .. } = candidate;
    let patience = config.detection_time();
    let mut wait = Wait::default();
    loop {
        sleep(POLL_INTERVAL).await;
        if wait.time >= SLOW_FENCE_TIME {
            let delivery = store.delivery_of(&mut wait.events).await;
            let needed = config.quorum().needed(candidate.term().await.members);
            if has_advanced(&wait.delivery, &delivery, needed.saturating_sub(1)) {
                wait.idle_time = Duration::ZERO;
            }
            wait.delivery = delivery;
        }
        let fence = fences.oldest_pending();
        if fence.is_none() || fence != wait.fence {
            wait = Wait::default();
        }
        wait.fence = fence;
        wait.time += POLL_INTERVAL;
        wait.idle_time += POLL_INTERVAL;
        // A load balancer would close the connections that wait for a large write.
        if wait.idle_time > patience / 2 {
            candidate.report(Some(PrimaryOutage::Unconfirmed));
        }
        let is_overdue = wait.idle_time > patience || wait.time > MAX_FENCE_TIME.max(patience);
        if is_overdue && holds!("failing-primary-resigns") {
            return wait.time;
        }
    }
}

/// Returns true if a member has got further, and `needed` of them have either done so or are
/// finished.
fn has_advanced(before: &Delivery, now: &Delivery, needed: usize) -> bool {
    let has_moved = |(node, state): &&(NodeId, _)| {
        (before.iter()).any(|(other, earlier)| other == node && earlier != state)
    };
    let moving = now.iter().filter(has_moved).count();
    let finished = now.iter().filter(|it| it.1.is_none() && !has_moved(it));
    moving > 0 && moving + finished.count() >= needed
}
