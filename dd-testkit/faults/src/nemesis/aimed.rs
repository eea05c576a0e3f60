//! Crashes and cuts that are aimed at a write on the primary port.
//!
//! A write is in flight for a few milliseconds, so a fault at a random time hardly ever meets one.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{CONVERGENCE_TIMEOUT, Nemesis, REST_TIME};
use crate::journal::CLUSTER;

/// Number of aimed faults in a run.
const FAULTS_PER_RUN: usize = 2;
/// Share of the faults that strike at the first reply which reveals the write. The others strike
/// at some point after it was sent.
const AT_REPLY_PERCENT: usize = 65;
/// Time that a forwarded write spends on a healthy network.
const TRAVEL_TIME: Duration = Duration::from_millis(10);
/// Time in which a successor takes over and answers some calls.
const SUCCESSION_TIME: Duration = Duration::from_secs(12);

const NO_WRITE: &str = "the primary port of a healed cluster took no write";

/// What happens while a write is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AimedFault {
    /// All nodes crash and restart.
    PowerLoss,
    /// The primary crashes.
    CrashPrimary,
    /// The primary is cut off.
    CutPrimary,
    /// All other nodes crash, and restart cut off from the primary.
    CrashWitnesses,
}

impl AimedFault {
    /// All aimed faults.
    pub const ALL: [Self; 4] = [
        Self::PowerLoss,
        Self::CrashPrimary,
        Self::CutPrimary,
        Self::CrashWitnesses,
    ];
}

impl Nemesis {
    /// Aims different faults at writes.
    pub(crate) async fn aim_at_writes(&mut self) {
        let mut faults = AimedFault::ALL;
        self.rng.shuffle(&mut faults);
        for fault in &faults[..FAULTS_PER_RUN] {
            self.aim(*fault).await;
        }
    }

    /// Injects `fault` during the next write, and lets the cluster recover.
    pub(crate) async fn aim(&mut self, fault: AimedFault) {
        let world = Rc::clone(&self.world);
        sleep(REST_TIME).await;
        let moment = timeout(CONVERGENCE_TIMEOUT, self.await_write()).await;
        world.declare(CLUSTER, &[NO_WRITE]);
        world.expect(moment.is_ok(), NO_WRITE, fault);
        let (Ok(moment), Some((primary, _))) = (moment, world.primary()) else {
            return;
        };
        self.announce(
            format_args!("Aimed {fault:?}"),
            format!("n{primary} is the primary, {moment}"),
        );
        let mut nodes = world.running_nodes();
        match fault {
            AimedFault::PowerLoss => {
                self.kill(&nodes, world.now());
                nodes.into_iter().for_each(|node| world.start(node, 0));
            }
            AimedFault::CrashPrimary => {
                self.kill(&[primary], world.now());
                self.hold(SUCCESSION_TIME).await;
                world.start(primary, 0);
            }
            AimedFault::CutPrimary => {
                self.isolate(&[primary]);
                self.hold(SUCCESSION_TIME).await;
            }
            AimedFault::CrashWitnesses => {
                nodes.retain(|node| *node != primary);
                self.kill(&nodes, world.now());
                self.isolate(&[primary]);
                nodes.into_iter().for_each(|node| world.start(node, 0));
                self.hold(SUCCESSION_TIME).await;
            }
        }
        self.end_episode().await;
    }

    /// Waits for the moment to strike, and describes it.
    async fn await_write(&mut self) -> String {
        // In either case, this shows that there is a primary.
        self.world.write_revealed.notified().await;
        if self.rng.chance(AT_REPLY_PERCENT) {
            return "at a reply".to_owned();
        }
        self.world.write_sent.notified().await;
        let flight = TRAVEL_TIME + self.world.settings.fsync_time;
        let delay = Duration::from_millis(self.rng.range(1, flight.as_millis() as usize) as u64);
        sleep(delay).await;
        format!("{delay:?} into a write")
    }
}
