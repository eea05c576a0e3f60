//! Records the frames that one replica received in a deterministic run, so that they can be
//! replayed to a replica with the same initial state.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::DotStore;
use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{Config, NodeId, Replica, Time};

use super::net::{Net, Sent};
use super::{config, node, restarted, write};

pub(crate) struct Recording {
    config: Config,
    state: DotStore,
    peer: NodeId,
    pub(crate) frames: Vec<(Time, Bytes)>,
}

impl Recording {
    /// Returns the receiver in its state before the first frame.
    pub(crate) fn receiver(&self) -> Replica {
        let mut replica = Replica::restore(self.config.clone(), self.state.clone(), Time::ZERO);
        let start = self.frames.first().map_or(Time::ZERO, |(at, _)| *at);
        if self.state.context().is_empty() {
            write::<OrSet<String>>(&mut replica, Time::ZERO, "b", |set| {
                set.insert("of-b");
            });
        }
        replica.handle_connected(start, &self.peer);
        replica
    }

    /// Returns the receiver in its state after the first `n` frames.
    pub(crate) fn played(&self, n: usize) -> Replica {
        let mut replica = self.receiver();
        for (at, frame) in &self.frames[..n] {
            let result = replica.handle_frame(*at, &self.peer, frame);
            assert_eq!(result, Ok(()));
        }
        replica
    }

    /// Delivers `frame` to `to` in place of the `n`-th recorded frame.
    pub(crate) fn deliver(
        &self,
        to: &mut Replica,
        n: usize,
        frame: &Bytes,
    ) -> Result<(), dd_gossip::FrameError> {
        to.handle_frame(self.frames[n].0, &self.peer, frame)
    }
}

fn received(sent: &[Sent], from: &str, to: &str) -> Vec<(Time, Bytes)> {
    let (from, to) = (node(from), node(to));
    let frames = sent.iter().filter(|s| s.from == from && s.to == to);
    frames.map(|s| (s.at, s.frame.clone())).collect()
}

fn changes(replica: &mut Replica, now: Time) {
    write::<OrSet<String>>(replica, now, "fruit", |set| {
        set.insert("apple");
        set.insert("pear");
    });
    write::<OrSet<String>>(replica, now, "fruit", |set| {
        set.remove("pear");
    });
    write::<PnCounter>(replica, now, "hits", |hits| hits.add(3));
    write::<PnCounter>(replica, now, "hits", |hits| {
        hits.reset();
        hits.add(-4);
    });
    write::<LwwRegister<u64>>(replica, now, "port", |port| port.set(&80));
    write::<LwwRegister<u64>>(replica, now, "port", |port| port.set(&443));
}

/// Configures a receiver that sends no queries of its own, because a response can't be replayed to
/// a replica that didn't send the request.
fn receiving(config: Config) -> Config {
    Config {
        bootstrap: true,
        ..config
    }
}

/// Records the frames from a to b. Both write, then connect and sync. After that, a writes again
/// and both go idle.
pub(crate) fn sync_and_push() -> Recording {
    let config = receiving(config("b", &["a", "b"]));
    let mut net = Net::with(vec![super::config("a", &["a", "b"]), config.clone()]);
    changes(&mut net["a"], Time::ZERO);
    // A replica that starts empty would also announce that.
    let (sender, state) = (super::config("a", &["a", "b"]), net["a"].state());
    net.put(Replica::restore(sender, state, Time::ZERO));
    net.write::<OrSet<String>>("b", "b", |set| {
        set.insert("of-b");
    });
    net.connect_all();
    net.write::<OrSet<String>>("a", "fruit", |set| {
        set.insert("plum");
        set.remove("apple");
    });
    net.run(Duration::from_secs(6));
    net.assert_equal();
    Recording {
        config,
        state: DotStore::new(),
        peer: node("a"),
        frames: received(&net.sent, "a", "b"),
    }
}

/// Records the frames from a to c in a reconciliation, after tombstones were collected while c was
/// absent.
pub(crate) fn comparison() -> Recording {
    let mut net = Net::mesh(&["a", "c"]);
    net.write::<OrSet<String>>("a", "all-along", |set| {
        set.insert("here");
    });
    changes(&mut net["a"], Time::ZERO);
    net.run(Duration::from_secs(1));
    let state = net["c"].state();
    net.take("c");
    let away = net["a"].state();
    let now = net.now;
    // Shorten the time that a waits for absent peers, so that it collects all tombstones except
    // those of counters while c is away.
    let mut former = restarted("a", 2, &["b", "c"]);
    former.timing.away = Duration::from_secs(5);
    net.put(Replica::restore(former, away, now));
    net.put(Replica::new(config("b", &["a"]), now));
    net.connect("a", "b");
    net.settle();
    changes(&mut net["a"], now);
    net.delete("a", "fruit");
    net.write::<OrSet<String>>("a", "fruit", |set| {
        set.insert("fig");
    });
    net.run(Duration::from_secs(20));
    let floor = net["a"].state().floor().clone();
    assert!(
        !floor.is_empty(),
        "a collected tombstones that c is missing"
    );
    net.take("b");
    let again = receiving(restarted("c", 2, &["a"]));
    let now = net.now;
    net.put(Replica::restore(again.clone(), state.clone(), now));
    let since = net.sent.len();
    net.connect("a", "c");
    net.settle();
    assert_eq!(net["c"].counts().comparisons_received, 1);
    net.assert_equal();
    Recording {
        config: again,
        state,
        peer: node("a"),
        frames: received(&net.sent[since..], "a", "c"),
    }
}
