//! The election and the gates of the primary port, without a server on top.

use std::future::pending;
use std::sync::Arc;

use dd_extension::StoreConfig;
use dd_gossip::Term;
use dd_host::inherit;
use dd_primary::{Closed, Config, Dial, Gate, Primary};
use dd_store::PrimaryOutage;
use futures::FutureExt;
use tokio::io::empty;
use tokio::time::sleep;

use crate::machine::{MILLISECOND, SECOND, simulate, timed};
use crate::node::{Node, id, soon, until};
use crate::repair::{corrupt, repairs};

const ALL: [&str; 3] = ["a", "b", "c"];

/// Lets `node` take part in the elections of a cluster of `nodes`. It can't forward connections.
fn open_port(node: &Node, nodes: usize) -> Arc<Primary> {
    open_port_with(node, nodes, Box::new(|_, _| Box::pin(pending())))
}

pub(crate) fn open_port_with(node: &Node, nodes: usize, dial: Dial) -> Arc<Primary> {
    let config = Config {
        nodes,
        port: 6380,
        probe: SECOND / 2,
    };
    let port = Primary::new(node.store.clone(), config, dial, None);
    let port = Arc::new(port);
    let running = Arc::clone(&port);
    tokio::spawn(inherit(async move { running.run().await }));
    port
}

/// Waits until `port` is the primary, and returns the open gate of a new connection.
async fn connect(port: &Primary) -> Gate {
    until(|| port.status().primary.is_some()).await;
    let gate = port
        .accept(Box::new(empty()), b'*', None, || ())
        .await
        .unwrap()
        .unwrap()
        .gate;
    soon(gate.open()).await.unwrap();
    gate
}

/// Writes the first term for `node`, which runs no fences and never resigns on its own.
pub(crate) async fn claim(node: &Node) -> Term {
    let term = Term {
        number: 1,
        process: node.store.replica_id(),
        is_resigned: false,
        node: node.store.node().clone(),
        port: 6380,
    };
    node.store.raise_term(&term).await.unwrap();
    sleep(100 * MILLISECOND).await;
    term
}

/// Waits until `port` leads to `node` in the second term, and returns the whole seconds it took.
async fn seconds_until_successor(port: &Primary, node: &str) -> u64 {
    let elected = until(|| port.status().primary == Some((id(node), 2)));
    timed(elected).await.1.as_secs()
}

fn outage(port: &Primary) -> Option<PrimaryOutage> {
    port.status().outage.map(|(outage, _)| outage)
}

/// A reset may lose writes whose replies are still held. The replica catches up within one poll
/// here, so the primary never sees its term missing.
#[test]
fn a_reset_of_the_replica_ends_the_term() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        let port = open_port(&c, 3);
        let gate = connect(&port).await;
        corrupt(machine, &a.store).await;
        until(|| repairs(&c.store) == 1 && c.store.is_ready()).await;
        assert_eq!(soon(gate.wait_for(gate.request_fence())).await, Err(Closed));
        drop(gate);
        connect(&port).await;
        assert_eq!(port.status().primary, Some((id("c"), 2)));
    });
}

#[test]
fn a_member_of_an_older_version_ends_the_term() {
    simulate(async |machine| {
        let a = machine.start("a", &ALL, StoreConfig::default()).await;
        let _b = machine.start("b", &ALL, StoreConfig::default()).await;
        let c = machine.start("c", &ALL, StoreConfig::default()).await;
        let port = open_port(&a, 3);
        let mut gate = connect(&port).await;
        c.dd.stop().await.unwrap();
        machine.tap("a").lock().hides_term_support = true;
        let _c = machine.start("c", &ALL, StoreConfig::default()).await;
        soon(gate.ended()).await;
        drop(gate);
        sleep(5 * SECOND).await;
        assert!(matches!(
            outage(&port),
            Some(PrimaryOutage::OutdatedMember(_))
        ));
        assert_eq!(a.store.term().await.term.unwrap().number, 1);
    });
}

#[test]
fn an_election_needs_more_than_half_of_the_configured_nodes() {
    for (nodes, expected) in [(5, None), (6, Some(PrimaryOutage::TooFewMembers))] {
        simulate(async |machine| {
            let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
            let port = open_port(&a, nodes);
            sleep(5 * SECOND).await;
            assert_eq!(outage(&port), expected);
            assert_eq!(a.store.term().await.term.is_some(), expected.is_none());
        });
    }
}

#[test]
fn a_cut_off_node_reports_that_it_has_no_majority() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        machine.network.cut(&id("a"), &id("b"));
        machine.network.cut(&id("a"), &id("c"));
        let port = open_port(&a, 3);
        sleep(20 * SECOND).await;
        assert_eq!(outage(&port), Some(PrimaryOutage::NoMajority));
        assert_eq!(a.store.term().await.term, None);
    });
}

#[test]
fn a_candidate_waits_for_each_live_member_before_it() {
    for rank in 0..3 {
        simulate(async |machine| {
            let nodes = machine.listed(ALL, StoreConfig::default()).await;
            sleep(10 * SECOND).await;
            let (_, took) = timed(connect(&open_port(&nodes[rank], 3))).await;
            assert_eq!(took.as_millis() / 500, rank as u128, "{took:?}");
        });
    }
}

#[test]
fn a_stopping_primary_lets_its_connections_finish() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let port = open_port(&a, 3);
        let mut gate = connect(&port).await;
        assert!(gate.may_deliver());
        let stopping = Arc::clone(&port);
        tokio::spawn(inherit(async move { stopping.stop().await }));
        sleep(900 * MILLISECOND).await;
        assert!(!gate.may_deliver());
        assert_eq!(soon(gate.open()).await, Ok(()));
        let ((), took) = timed(gate.closing()).await;
        assert!(took <= 100 * MILLISECOND, "{took:?}");
        assert_eq!(gate.open().now_or_never(), Some(Err(Closed)));
        assert!(
            port.accept(Box::new(empty()), b'*', None, || ())
                .await
                .is_err()
        );
        assert_eq!(gate.wait_for(gate.request_fence()).await, Ok(()));
        assert!(port.status().fence_time.is_some());
        let ((), took) = timed(gate.ended()).await;
        assert!(
            (200 * MILLISECOND..300 * MILLISECOND).contains(&took),
            "{took:?}"
        );
        // The connection may still be running a command, which the successor has to see.
        sleep(SECOND).await;
        assert!(!a.store.term().await.term.unwrap().is_resigned);
        drop(gate);
        soon(port.stop()).await;
        assert_eq!(port.status().fence_time, None);
        assert!(matches!(
            port.accept(Box::new(empty()), b'*', None, || ())
                .now_or_never(),
            Some(Err(_))
        ));
        assert!(a.store.term().await.term.unwrap().is_resigned);
    });
}

#[test]
fn a_new_term_is_trusted_for_six_probe_intervals_unless_its_node_has_left() {
    for (leaves, expected) in [(false, 3), (true, 0)] {
        simulate(async |machine| {
            let [a, _b, c] = machine.seeded(ALL, StoreConfig::default()).await;
            claim(&c).await;
            if leaves {
                c.cluster.leave().await;
            }
            c.dd.stop().await.unwrap();
            drop(c);
            until(|| a.cluster.members().iter().any(|it| !it.state.is_alive())).await;
            sleep(2 * SECOND).await;
            assert_eq!(
                seconds_until_successor(&open_port(&a, 3), "a").await,
                expected
            );
        });
    }
}

#[test]
fn a_primary_that_restarts_without_resigning_is_replaced() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        claim(&c).await;
        let port = open_port(&a, 3);
        sleep(10 * SECOND).await;
        assert_eq!(port.status().primary, Some((id("c"), 1)));
        c.dd.stop().await.unwrap();
        drop(c);
        let _c = machine.start("c", &ALL, StoreConfig::default()).await;
        assert_eq!(seconds_until_successor(&port, "a").await, 0);
    });
}

#[test]
fn a_candidate_yields_to_a_term_that_its_majority_read_reveals() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        machine.network.cut(&id("a"), &id("c"));
        claim(&c).await;
        assert_eq!(a.store.term().await.term, None);
        let port = open_port(&a, 3);
        sleep(SECOND).await;
        assert_eq!(port.status().primary, Some((id("c"), 1)));
    });
}

#[test]
fn an_idle_primary_runs_one_fence_per_probe_interval() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        connect(&open_port(&a, 3)).await;
        let barriers = || a.store.status().unwrap().barriers.reached;
        let before = barriers();
        sleep(5250 * MILLISECOND).await;
        // A fence consists of two barriers.
        assert_eq!(barriers() - before, 20);
    });
}

#[test]
fn the_last_primary_waits_for_all_other_members() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        sleep(10 * SECOND).await;
        claim(&a).await;
        assert_eq!(seconds_until_successor(&open_port(&a, 3), "a").await, 1);
    });
}

#[test]
fn a_new_term_restarts_the_wait_of_a_candidate() {
    simulate(async |machine| {
        let [_a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        sleep(10 * SECOND).await;
        let port = open_port(&c, 3);
        sleep(700 * MILLISECOND).await;
        claim(&c).await;
        let (_, took) = timed(connect(&port)).await;
        assert!(took > 800 * MILLISECOND, "{took:?}");
    });
}

#[test]
fn each_term_gets_its_own_grace_period() {
    simulate(async |machine| {
        let [a, b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let mut term = claim(&b).await;
        let port = open_port(&a, 3);
        sleep(10 * SECOND).await;
        // To `a`, this is the term of a process of `c` that it has not met yet.
        term.number = 2;
        term.node = id("c");
        b.store.raise_term(&term).await.unwrap();
        for expected in [(id("c"), 2), (id("a"), 3)] {
            sleep(2 * SECOND).await;
            assert_eq!(port.status().primary, Some(expected));
        }
    });
}
