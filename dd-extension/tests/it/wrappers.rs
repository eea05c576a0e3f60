//! An application can wrap a membership service or a transport without changing its behaviour.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dd_extension::transport::{
    AddressError, FrameError, Medium, MemberNotes, Membership, Message, NodeState, SeedCheck,
    SendError, StoreReport, Swim, SwimTiming, Time, Transport, TransportEvent, TransportStats,
};
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, FedReader, Key, Member, MemberState, NodeId, StoreConfig};
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::members::state;
use crate::node::{Node, cluster_id, id, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");

#[derive(Debug)]
struct Wrapper<T>(T);

/// Implements each method by calling that of the wrapped value.
macro_rules! forward {
    ($(fn $name:ident(&self $(, $argument:ident: $type:ty)*) $(-> $output:ty)?;)*) => {
        $(fn $name(&self $(, $argument: $type)*) $(-> $output)? {
            self.0.$name($($argument),*)
        })*
    };
    ($(fn $name:ident(&mut self $(, $argument:ident: $type:ty)*) $(-> $output:ty)?;)*) => {
        $(fn $name(&mut self $(, $argument: $type)*) $(-> $output)? {
            self.0.$name($($argument),*)
        })*
    };
}

#[deny(clippy::missing_trait_methods)]
impl<T: Membership> Membership for Wrapper<T> {
    forward! {
        fn state(&self) -> NodeState;
        fn members(&self) -> Vec<Member>;
        fn readers(&self) -> Vec<FedReader>;
        fn reachable_indirectly(&self) -> Vec<NodeId>;
        fn version(&self) -> u64;
        fn notes(&self, now: Time) -> Option<MemberNotes>;
        fn poll_timeout(&self) -> Option<Time>;
        fn needs_seeds(&self) -> bool;
        fn is_reader(&self) -> bool;
        fn awaited(&self, now: Time) -> Vec<(NodeId, Duration)>;
    }
    forward! {
        fn handle_seed_check(&mut self, now: Time, seeds: Option<&[SeedCheck]>) -> Option<String>;
        fn handle_connected(&mut self, now: Time, node: &NodeId);
        fn handle_disconnected(&mut self, now: Time, node: &NodeId);
        fn handle_message(&mut self, now: Time, from: &NodeId, message: &[u8])
            -> Result<(), FrameError>;
        fn handle_timeout(&mut self, now: Time);
        fn poll_message(&mut self) -> Option<Message>;
        fn poll_unwanted(&mut self) -> Option<NodeId>;
        fn set_current(&mut self, is_current: bool);
        fn handle_store_report(&mut self, now: Time, report: StoreReport);
        fn leave(&mut self, now: Time);
        fn leave_as_removed(&mut self, now: Time);
        fn remove(&mut self, now: Time, node: &NodeId) -> bool;
    }
}

#[deny(clippy::missing_trait_methods)]
impl<T: Transport> Transport for Wrapper<T> {
    forward! {
        fn stats(&self) -> TransportStats;
        fn round_trip(&self, peer: &NodeId) -> Option<Duration>;
        fn medium(&self) -> Medium;
        fn has_delivered(&self, peer: &NodeId) -> bool;
    }
    forward! {
        fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError>;
        fn seed(&mut self, address: &str) -> Result<(), AddressError>;
        fn forget_seeds(&mut self);
        fn forget(&mut self, node: &NodeId);
        fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError>;
        fn send_lossy(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError>;
        fn disconnect(&mut self, peer: &NodeId, reason: &str);
        fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent>;
        fn close(&mut self);
        fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()>;
        fn redial(&mut self);
        fn poll_seed_check(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<SeedCheck>>>;
    }
}

/// Starts a node with a minimum size of two, and the seeds `a`, `b` and `c`.
async fn start(network: &MemoryNetwork, name: &str) -> Node {
    let mut transport = Box::new(Wrapper(network.transport(id(name))));
    for seed in ["a", "b", "c"] {
        transport.seed(seed).unwrap();
    }
    let (timing, random) = (SwimTiming::default(), name.as_bytes()[0].into());
    let swim = Swim::new(id(name), name.to_owned(), 1, false, timing, random);
    let swim = Box::new(Wrapper(swim.of_nodes(2).in_memory()));
    let cluster = Cluster::with_membership(cluster_id(), id(name), transport, swim);
    Node::start(cluster, StoreConfig::default()).await
}

#[tokio::test(start_paused = true)]
async fn wrapped_nodes_bootstrap_join_and_leave_by_the_same_rules() {
    let network = MemoryNetwork::new();
    let (a, b) = (start(&network, "a").await, start(&network, "b").await);
    sleep(Duration::from_secs(60)).await;
    assert!(!a.store.is_ready(), "a seed is silent");
    let _c = start(&network, "c").await;
    soon(b.store.ready()).await.unwrap();

    let d = start(&network, "d").await;
    soon(d.store.ready()).await.unwrap();
    d.store.update(&HITS, |it| it.add(1)).unwrap();
    d.dd.stop().await.unwrap();
    until(|| state(&a, "d") == Some(MemberState::Left)).await;
    until(|| a.store.read(&HITS, |it| it.value()) == Ok(1)).await;
}

#[test]
fn neither_trait_has_a_hidden_method() {
    let membership = include_str!("../../../dd-gossip/membership/src/lib.rs");
    let transport = include_str!("../../../dd-gossip/types/src/transport.rs");
    for (source, name) in [(membership, "Membership"), (transport, "Transport")] {
        let (_, rest) = source.split_once(&format!("pub trait {name}:")).unwrap();
        let mut body = rest.lines().take_while(|line| *line != "}");
        assert!(!body.any(|line| line.contains("doc(hidden)")), "{name}");
    }
}
