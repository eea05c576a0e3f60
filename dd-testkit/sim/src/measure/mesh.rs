//! Replicas in virtual time on a network with instant delivery.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_gossip::{NodeId, Replica, Time};

/// A set of replicas and the links between them.
#[derive(Debug, Default)]
pub(crate) struct Mesh {
    pub(crate) now: Time,
    pub(crate) replicas: Vec<Replica>,
    links: BTreeSet<(NodeId, NodeId)>,
}

impl Mesh {
    /// Adds a replica with no connections.
    pub(crate) fn add(&mut self, replica: Replica) {
        self.replicas.push(replica);
    }

    /// Connects the replicas at indexes `a` and `b`.
    pub(crate) fn connect(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            let to = self.replicas[to].node().clone();
            let link = (self.replicas[from].node().clone(), to);
            self.replicas[from].handle_connected(self.now, &link.1);
            self.links.insert(link);
        }
    }

    pub(crate) fn disconnect(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            let to = self.replicas[to].node().clone();
            let link = (self.replicas[from].node().clone(), to);
            if self.links.remove(&link) {
                self.replicas[from].handle_disconnected(self.now, &link.1);
            }
        }
    }

    /// Delivers frames until no replica has any left to send.
    pub(crate) fn settle(&mut self) -> Result<(), String> {
        let place = |node: &NodeId| self.replicas.iter().position(|r| r.node() == node);
        let links = self.links.iter();
        let links = links.filter_map(|(from, to)| Some((place(from)?, place(to)?, from, to)));
        let links: Vec<_> = links
            .map(|(a, b, from, to)| (a, b, from.clone(), to.clone()))
            .collect();
        loop {
            let mut carried = false;
            for (from, to, sender, receiver) in &links {
                if let Some(frame) = self.replicas[*from].poll_transmit(self.now, receiver) {
                    carried = true;
                    self.replicas[*to]
                        .handle_frame(self.now, sender, &frame)
                        .map_err(|error| error.to_string())?;
                }
            }
            for replica in &mut self.replicas {
                while replica.poll_event().is_some() {}
            }
            if !carried {
                return Ok(());
            }
        }
    }

    /// Advances time by `span`, firing timers as they fall due.
    pub(crate) fn run(&mut self, span: Duration) -> Result<(), String> {
        self.run_until(self.now + span)
    }

    /// Like [`run`](Self::run), but runs until `end`.
    pub(crate) fn run_until(&mut self, end: Time) -> Result<(), String> {
        self.settle()?;
        while let Some(next) = self.replicas.iter().map(Replica::poll_timeout).min() {
            if next > end {
                break;
            }
            // Always advance the clock a little, because a replica does not send a frame that is
            // due until time has advanced.
            self.now = self.now.max(next) + Duration::from_micros(1);
            for replica in &mut self.replicas {
                if replica.poll_timeout() <= self.now {
                    replica.handle_timeout(self.now);
                }
            }
            self.settle()?;
        }
        self.now = self.now.max(end);
        Ok(())
    }

    /// Returns true if all replicas have the same context.
    pub(crate) fn is_equal(&mut self) -> bool {
        let mut hashes = self
            .replicas
            .iter_mut()
            .map(|replica| replica.status().context_hash);
        let first = hashes.next();
        hashes.all(|hash| Some(hash) == first)
    }

    /// Runs until all contexts are equal, or fails after `max`.
    pub(crate) fn converge(&mut self, max: Duration) -> Result<(), String> {
        let end = self.now + max;
        while !self.is_equal() {
            if self.now >= end {
                return Err(format!("the replicas did not converge within {max:?}"));
            }
            self.run(Duration::from_millis(50))?;
        }
        Ok(())
    }
}

/// Returns the configuration of replica `at` in a cluster of `count` members.
pub(crate) fn config(at: usize, count: usize) -> Result<dd_gossip::Config, String> {
    let name = |at: usize| -> Result<NodeId, String> {
        let name = format!("n{at:03}").parse();
        name.map_err(|error: dd_gossip::NameError| error.to_string())
    };
    let (number, node) = (at as u64 + 1, name(at)?);
    Ok(dd_gossip::Config {
        peers: (0..count).map(name).collect::<Result<_, _>>()?,
        timing: dd_gossip::Timing::default(),
        limits: crdt_core::Limits::default(),
        ..dd_gossip::Config::new(
            "experiment"
                .parse()
                .map_err(|error: dd_gossip::NameError| error.to_string())?,
            node.clone(),
            node.incarnation(1, 0),
            number,
        )
    })
}
