//! A few scaling seeds. `cargo xtask faults --swarm scaling` runs many.

use dd_fault_test::{Swarm, SwarmKind};

/// In this seed, four pods finish loading at the same moment, and briefly begin another sync.
#[test]
fn a_scaling_seed_passes_and_replays() {
    let run = || Swarm::new(SwarmKind::Scaling).run(1336);
    let report = run().unwrap_or_else(|report| panic!("{report}"));
    assert_eq!(run(), Ok(report));
}
