//! The steps of a storm that change the network.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Storm, millis_up_to};
use crate::nemesis::{Nemesis, NetworkFault};
use crate::network::MAX_REDIAL_TIME;
use crate::settings::Deployment;
use crate::strays::Launch;
use crate::workloads::reader_name;

/// Time for which the links keep their different latencies after a heal.
const UNEVEN_TIME: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkStep {
    /// Replaces all network faults with a partition.
    Split,
    /// Moves one node to the other side of the partition.
    ChangeSides,
    /// Like `Split`, but one node reaches both sides.
    Bridge,
    /// Like `Split`, but the smaller side still receives.
    Mute,
    /// Like `Split`, but the smaller side is still heard.
    Deaf,
    /// The partition heals for a moment.
    Flap,
    /// Like `Split`, and new nodes start on the smaller side.
    JoinMinority,
    /// New nodes start, and are cut off together while they load.
    JoinAndSplit,
    CutLink,
    CutDirection,
    /// The read replica loses some or all of its links.
    CutReader,
    Delay,
    Heal,
}

impl LinkStep {
    /// The steps from which every storm picks. Those that are listed several times are more likely.
    pub(super) const COMMON: &[Self] = &[
        Self::Split,
        Self::Split,
        Self::Split,
        Self::ChangeSides,
        Self::ChangeSides,
        Self::Bridge,
        Self::Bridge,
        Self::Mute,
        Self::Deaf,
        Self::Flap,
        Self::JoinMinority,
        Self::JoinAndSplit,
        Self::CutLink,
        Self::CutDirection,
        Self::Delay,
    ];
}

impl Nemesis {
    /// Returns the nodes to which `step` applies, or `None` if it is not possible now. `order` has
    /// the regular members in a random order.
    pub(super) fn pick_links(
        &mut self,
        step: LinkStep,
        mut order: Vec<usize>,
        storm: &Storm,
    ) -> Option<Vec<usize>> {
        use LinkStep::*;
        let world = &self.world;
        let is_paired = |node: &usize| storm.pair.is_some_and(|pair| pair.contains(node));
        if matches!(step, CutLink | CutDirection) {
            order.truncate(2);
            return (!order.iter().all(is_paired)).then_some(order);
        }
        if let Some(pair) = storm.pair {
            // The first nodes of the order form the smaller side.
            order.retain(|node| !is_paired(node));
            let place = if self.rng.chance(50) { 0 } else { order.len() };
            order.splice(place..place, pair);
        }
        let first = order[0];
        let moves = |node: &usize| *node == first || is_paired(node) && is_paired(&first);
        let spares = world.size..world.machines.len();
        let side = match step {
            Flap if !storm.side.is_empty() => return Some(storm.side.clone()),
            Split | Deaf | Flap => {
                let size = self.rng.range(1, world.size).min(world.size / 2);
                order.truncate(if is_paired(&first) { 2 } else { size });
                order
            }
            ChangeSides => {
                let nodes = 0..world.machines.len();
                Vec::from_iter(nodes.filter(|node| storm.side.contains(node) != moves(node)))
            }
            JoinMinority | JoinAndSplit => {
                let is_static = world.settings.deployment == Deployment::StaticList;
                let can_join = !self.has_spares() && !is_static && self.wiped.is_none();
                order.truncate(if step == JoinMinority {
                    world.size / 2
                } else {
                    0
                });
                order.extend(spares);
                return can_join.then_some(order);
            }
            CutReader => {
                order.truncate(self.rng.range(1, world.size + 1));
                return Some(order);
            }
            _ => return Some(order),
        };
        (step == Deaf || side != storm.side).then_some(side)
    }

    pub(super) async fn change_links(
        &mut self,
        step: LinkStep,
        nodes: Vec<usize>,
        storm: &mut Storm,
    ) {
        use LinkStep::*;
        let world = Rc::clone(&self.world);
        let network = &world.network;
        let block = |from: usize, to: usize| network.block(world.name(from), world.name(to));
        let spares = world.size..world.machines.len();
        match step {
            Split | ChangeSides => self.isolate(&nodes),
            Bridge | Mute => {
                network.heal();
                let is_bridge = step == Bridge;
                let shape = [NetworkFault::OneWay, NetworkFault::Bridge][usize::from(is_bridge)];
                self.disturb_network(shape, &nodes);
                return storm.side = nodes[..world.size / 2].to_vec();
            }
            Deaf => {
                network.heal();
                for from in (0..world.machines.len()).filter(|it| !nodes.contains(it)) {
                    nodes.iter().for_each(|to| block(from, *to));
                }
            }
            Flap => {
                network.heal();
                let max_millis = [50, 300, 1500][self.rng.below(3)];
                sleep(millis_up_to(&mut self.rng, max_millis)).await;
                world.log("the partition returns");
                self.isolate(&nodes);
            }
            JoinMinority => {
                self.isolate(&nodes);
                spares.for_each(|spare| world.start_as(spare, Launch::JoinOnly));
            }
            JoinAndSplit => {
                network.heal();
                spares.for_each(|spare| world.start_as(spare, Launch::JoinOnly));
                // Joining and loading take a few round trips of 2 ms.
                sleep(millis_up_to(&mut self.rng, 20)).await;
                self.isolate(&nodes);
            }
            CutLink | CutDirection => {
                block(nodes[0], nodes[1]);
                if step == CutLink {
                    block(nodes[1], nodes[0]);
                }
                return;
            }
            CutReader => {
                let reader = reader_name();
                for member in nodes.iter().map(|node| world.name(*node)) {
                    network.block(member, &reader);
                    network.block(&reader, member);
                }
                return;
            }
            Delay => return self.disturb_network(NetworkFault::Latency, &nodes),
            Heal => {
                network.heal();
                return storm.side.clear();
            }
        }
        storm.side = nodes;
    }

    /// Heals the network. Often the links return one by one, as real connections do after their
    /// backoffs. Each then has a different latency, so that messages can overtake each other.
    pub(super) async fn heal_unevenly(&mut self) {
        let world = Rc::clone(&self.world);
        let mut links = world.network.cut_links();
        if !links.is_empty() && !world.settings.has_quic && self.rng.chance(50) {
            self.announce(format_args!("Staggered heal"), format!("{}", links.len()));
            self.rng.shuffle(&mut links);
            let max_gap = MAX_REDIAL_TIME.as_millis() as usize / links.len();
            for (a, b) in links {
                sleep(millis_up_to(&mut self.rng, max_gap)).await;
                world.log(format!("the link between {a} and {b} returns"));
                world.network.heal_link(&a, &b);
            }
        }
        world.log("uneven heal");
        world.network.heal();
        for from in &world.machines[..world.size] {
            for to in &world.machines[..world.size] {
                let latency = Duration::from_millis(self.rng.range(1, 9) as u64);
                world.network.delay(&from.name, &to.name, latency);
            }
        }
        // Nodes that have converged are expected to have their votes, which can take all links.
        let silence = world.network.silent_until().saturating_sub(world.now());
        sleep(silence + UNEVEN_TIME).await;
    }
}
