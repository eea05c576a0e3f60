//! Mistakes with data directories that are cloned, or return after the cluster has gone on.

use std::rc::Rc;

use dd_store::ProblemKind;
use tokio::time::sleep;

use super::{CATCH_UP_TIME, Nemesis, POLL_INTERVAL};
use crate::canaries::Canaries;
use crate::monitor::{RESET, is_harmless};
use crate::process::Process;
use crate::resp::Connection;
use crate::strays::{Launch, SEAL_TIME};

const CLONE_JOINED: &str = "a clone did not report that it stays apart";
const SURVIVOR_REFUSED: &str = "returning nodes refused the one that had remained";

pub(crate) const CHECKS: &[&str] = &[CLONE_JOINED, SURVIVOR_REFUSED];

fn reports(process: &Process, kind: ProblemKind) -> bool {
    let problems = process.store().and_then(|store| store.problems().ok());
    problems.iter().flatten().any(|it| it.kind == kind)
}

impl Nemesis {
    /// Runs a clone of `node` twice, and deletes all its keys. The simulated network has one
    /// process per name, so the clone takes the place of the original, which then starts without
    /// data.
    pub(crate) async fn flush_a_clone(&mut self, node: usize) {
        let world = Rc::clone(&self.world);
        let copy = world.copy_directory(node);
        self.wipe(node);
        world.put_back(node, &copy);
        for _ in 0..2 {
            let clone = world.start_stray(node, Launch::Clone);
            self.hold(CATCH_UP_TIME).await;
            let mut client = Connection::new(clone.connect().expect("the clone is listening"));
            let flushed = client.pipeline("FLUSHALL").await;
            let is_apart = flushed.is_ok() && reports(&clone, ProblemKind::NoSeed);
            world.expect(is_apart, CLONE_JOINED, node);
            self.stop(node).await;
        }
        world.wipe(node);
        world.network.plug_in(world.name(node));
        world.start(node, 0);
    }

    /// Lets all members leave, with `survivor` as the last. It bootstraps, and runs alone for long
    /// enough to seal. Then the others return with their old directories, and must follow it.
    pub(crate) async fn shrink_for_a_weekend(&mut self, survivor: usize, canaries: &mut Canaries) {
        let world = Rc::clone(&self.world);
        let others: Vec<usize> = (0..world.size).filter(|it| *it != survivor).collect();
        for &node in others.iter().chain([&survivor]) {
            let process = world.process(node).expect("all members are running");
            if !process.try_leave().await {
                world.log(format!("n{node} is forced to leave"));
                process.force_leave().await;
            }
            self.stop(node).await;
            sleep(POLL_INTERVAL).await;
        }
        for _ in 0..2 {
            let process = world.start_stray(survivor, Launch::AloneForDays);
            self.hold(SEAL_TIME).await;
            canaries.add(&process, self.rng.next_u64()).await;
            self.stop(survivor).await;
        }
        world.start(survivor, 0);
        others.iter().for_each(|node| world.start(*node, 0));
        self.converge().await;
        // The survivor has sealed their last processes, so they may have to load everything again.
        for node in others {
            let process = world.process(node).expect("all members are running");
            let status = process.store().and_then(|store| store.status().ok());
            let repairs = status.map(|status| status.repairs).unwrap_or_default();
            world.expect(repairs.iter().all(is_harmless), RESET, (node, &repairs));
            process.forget_resets();
        }
        let process = world.process(survivor).expect("the survivor is running");
        let is_refused = reports(&process, ProblemKind::ForeignData);
        world.expect(!is_refused, SURVIVOR_REFUSED, survivor);
    }
}
