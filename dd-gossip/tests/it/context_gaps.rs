//! Interrupted syncs of overwritten keys, which leave gaps in the receiver's context.

use crdt_core::kernel::{Dot, DotStore, VersionVector};
use crdt_core::{Context, LwwRegister, MAX_RANGES};
use dd_gossip::{Replica, Time};
use dd_testkit::FaultyDisk;

use crate::disk::open;
use crate::support::net::Net;
use crate::support::{config, replica_id, restarted};

fn gaps(replica: &Replica) -> usize {
    let context = replica.context();
    context.iter().map(|(_, seqs)| seqs.gaps()).sum()
}

#[test]
fn removals_during_an_interrupted_sync_stay_small_and_replicate() {
    let (keys, removed) = (20_000, 100);
    let mut net = Net::of(&["a", "b", "c"]);
    for n in 0..2 * keys {
        let key = format!("user:{:05}", n / 2);
        net.write::<LwwRegister<u64>>("b", &key, |value| value.set(&1));
    }
    net.connect("b", "c");
    net.settle();
    net.connect("a", "b");
    while gaps(&net["a"]) < 1000 {
        assert!(net.deliver_one().is_some());
    }
    net.disconnect("a", "b");

    let before = net["a"].data_bytes();
    for n in 0..removed {
        assert!(net.delete("a", &format!("user:{:05}", 2 * n)));
        let key = format!("user:{:05}", 2 * n + 1);
        net.write::<LwwRegister<u64>>("a", &key, |value| value.set(&2));
    }
    let growth = net["a"].data_bytes().saturating_sub(before);
    assert!(growth < 2 * removed * 100, "{growth} bytes");

    net.connect("a", "c");
    net.run_millis(10_000);
    assert_eq!(net["c"].status().keys as u64, keys - removed);
    net.connect("a", "b");
    net.converge();
    for name in ["a", "b", "c"] {
        assert_eq!(net[name].status().keys as u64, keys - removed);
    }
}

/// Nodes of version 0.1.0 send syncs of any length, and wrote such files when one was interrupted.
#[test]
fn data_file_with_too_many_gaps_opens_and_its_node_catches_up() {
    let last = 4 * MAX_RANGES as u64;
    let with_events = |step: usize| {
        let seqs = (1..=last).step_by(step);
        let context: Context = seqs.map(|seq| Dot::new(replica_id("z"), seq)).collect();
        let mut store = DotStore::new();
        store.merge_context(&context, &VersionVector::default());
        store
    };
    let names = ["a", "b"];
    let mut net = Net::default();
    net.put(Replica::restore(
        config("a", &names),
        with_events(2),
        Time::ZERO,
    ));
    net.put(Replica::restore(
        config("b", &names),
        with_events(1),
        Time::ZERO,
    ));
    net.write::<LwwRegister<u64>>("a", "of a", |value| value.set(&1));
    net.write::<LwwRegister<u64>>("b", "of b", |value| value.set(&2));
    assert!(gaps(&net["a"]) > MAX_RANGES);

    let disk = FaultyDisk::new();
    open(&disk).log.commit(&net["a"].disk_snapshot()).unwrap();
    let restored = open(&disk).restored.expect("the file is readable");
    net.put(Replica::resume(
        restarted("a", 2, &names),
        restored,
        net.now,
    ));
    net.connect("a", "b");
    while !net["a"].is_caught_up() {
        assert!(net.deliver_one().is_some());
    }
    assert_eq!(gaps(&net["a"]), 0);
    net.converge();
    assert_eq!(net["a"].status().keys, 2);
}

mod slow {
    use super::*;

    #[test]
    fn interrupted_syncs_of_overwritten_keys_leave_few_gaps() {
        let keys = MAX_RANGES + 5_000;
        let mut net = Net::of(&["a", "b"]);
        for n in 0..2 * keys {
            let key = format!("user:{}", n / 2);
            net.write::<LwwRegister<u64>>("b", &key, |value| value.set(&(n as u64)));
        }
        // The third attempt begins with the gaps of the first two.
        for frames in [10, 30, 10, usize::MAX] {
            net.disconnect("a", "b");
            net.connect("a", "b");
            for _ in 0..frames {
                if net.deliver_one().is_none() {
                    break;
                }
                assert!(gaps(&net["a"]) < MAX_RANGES * 3 / 4, "{}", gaps(&net["a"]));
            }
        }
        assert!(net["a"].is_caught_up());
        assert_eq!(net["a"].counts().comparisons_received, 0);
        assert_eq!(net["a"].status().keys, keys);
        assert_eq!(net["a"].status().fingerprint, net["b"].status().fingerprint);
    }
}
