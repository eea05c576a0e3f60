//! When a majority read may run while the disks are busy with a confirmation.
#![expect(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the calling test"
)]

use crdt_core::PnCounter;
use dd_gossip::{Confirm, Consistency, Replica};

use crate::disk::{commit, named_with_disks};
use crate::support::net::Net;
use crate::support::restarted;

const THREE: [&str; 3] = ["a", "b", "c"];

/// Writes on a, and begins to confirm that.
fn begin(net: &mut Net) -> Confirm {
    net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
    let majority = Consistency::Majority { plus: 0, least: 0 };
    let confirm = net["a"].begin_confirm_seen(majority).unwrap();
    net.run_millis(100);
    confirm
}

#[test]
fn only_a_peer_that_already_had_the_writes_is_a_witness() {
    let (mut net, mut disks) = named_with_disks(THREE);
    net.pause_link("a", "b");
    net.pause_link("a", "c");
    let confirm = begin(&mut net);
    assert!(net["a"].witnesses_of(confirm).is_none());
    net.release("a", "b");
    net.run_millis(100);
    let witnesses = net["a"].witnesses_of(confirm).unwrap();

    net.release("a", "c");
    net.run_millis(100);
    commit(&mut net, &mut disks[0]);
    commit(&mut net, &mut disks[2]);
    assert_eq!(net["a"].confirmed_by(confirm).len(), 2);
    assert!(!net["a"].is_witnessed(confirm, &witnesses));
    commit(&mut net, &mut disks[1]);
    assert!(net["a"].is_witnessed(confirm, &witnesses));
}

#[test]
fn the_disk_of_a_witness_is_no_quorum() {
    let (mut net, mut disks) = named_with_disks(THREE);
    let confirm = begin(&mut net);
    let witnesses = net["a"].witnesses_of(confirm).unwrap();
    commit(&mut net, &mut disks[1]);
    assert!(!net["a"].is_witnessed(confirm, &witnesses));
    commit(&mut net, &mut disks[0]);
    assert!(net["a"].is_witnessed(confirm, &witnesses));
}

#[test]
fn the_next_process_of_a_witness_is_none() {
    let (mut net, mut disks) = named_with_disks(THREE);
    net.pause_link("a", "c");
    let confirm = begin(&mut net);
    let witnesses = net["a"].witnesses_of(confirm).unwrap();
    net.put(Replica::new(restarted("b", 2, &THREE), net.now));
    net["b"].acknowledge_from_disk();
    net.release("a", "c");
    net.connect_all();
    net.run_millis(5_000);
    disks.iter_mut().for_each(|disk| commit(&mut net, disk));
    assert_eq!(net["a"].confirmed_by(confirm).len(), 3);
    assert!(!net["a"].is_witnessed(confirm, &witnesses));
}

#[test]
fn a_quorum_of_three_has_no_witnesses() {
    let (mut net, mut disks) = named_with_disks(["a", "b", "c", "d", "e"]);
    let confirm = begin(&mut net);
    let witnesses = net["a"].witnesses_of(confirm).unwrap();
    disks.iter_mut().for_each(|disk| commit(&mut net, disk));
    assert!(net["a"].confirmed_by(confirm).len() >= 3);
    assert!(!net["a"].is_witnessed(confirm, &witnesses));
}
