//! Keeps a single fault in place on a calm cluster, while the majority must give
//! [service](crate::service).
//!
//! The times are those of `docs/primary.md`, `docs/leadership.md`, `docs/owned-keys.md`,
//! `docs/regions.md` and `docs/operations.md`.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::{Nemesis, ProcessFault};
use crate::service::{Demand, PATIENCE, Service, Writes, detour_time};
use crate::world::World;

/// The name under which a report counts these episodes.
pub(super) const NAME: &str = "fault Lasting";

/// Time before the fault, in which the elections after earlier faults end.
const CALM_TIME: Duration = Duration::from_secs(12);
const FAULT_TIME: Duration = Duration::from_secs(30);
/// Time in which another node takes over from a silent primary or leader, among three.
const TAKEOVER_TIME: Duration = Duration::from_secs(9);
/// Time in which a silent node leaves the registry, among three.
const UNLISTING_TIME: Duration = Duration::from_secs(11);
/// How much longer both can take per further member. Each round of probes has a new random order, so
/// a node can be first in one round and last in the next.
const TIME_PER_FURTHER_MEMBER: Duration = Duration::from_secs(2);
/// Both times for a node that stops. It serves its clients for a second first.
const STOP_TIME: Duration = Duration::from_secs(2);
/// Time after which the connections of a node that hears nothing close. Only then is it silent.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// When the primary hands over because one of its links is broken.
const LINK_HANDOVER: Range<Duration> = Duration::from_secs(12)..Duration::from_secs(15);
/// Time in which other members replace a gateway and a source that have stopped delivering. It is
/// also the longest that one call may wait for that.
const GATEWAY_CHANGE_TIME: Duration = Duration::from_secs(3);
/// Share of the lasting faults with regions that are [`LastingFault::RegionLinks`].
const REGION_LINKS_PERCENT: usize = 40;

/// Returns the time in which a silent node leaves the registry, if `world` has that many `members`.
pub(crate) fn unlisting_time(world: &World, members: usize) -> Duration {
    UNLISTING_TIME + late_probe(members) + gateway_change_time(world)
}

fn gateway_change_time(world: &World) -> Duration {
    GATEWAY_CHANGE_TIME * u32::from(world.settings.regions > 0)
}

fn late_probe(members: usize) -> Duration {
    TIME_PER_FURTHER_MEMBER * members.saturating_sub(3) as u32
}

/// Returns true if `fault` cuts `node` off from `others` so that no gateway can help: inside its region,
/// or by taking the last links between two regions.
fn forces_detour(world: &World, fault: LastingFault, node: usize, others: &[usize]) -> bool {
    let region = |node| world.settings.region_of(node);
    let members = |of| (0..world.size).filter(move |it| region(*it) == region(of));
    let is_bypassed = |other: &usize| {
        region(*other) == region(node)
            || members(node).count() == 1 && members(*other).all(|it| others.contains(&it))
    };
    match fault {
        LastingFault::BrokenLink | LastingFault::RegionLinks => others.iter().any(is_bypassed),
        // It keeps feeding some regions, but the others can't ask it.
        LastingFault::Deaf => members(node).count() == 1,
        _ => false,
    }
}

/// Returns true if `node` loses all links to one region, but can get its changes through a third. If
/// it is the gateway, it keeps forwarding them with a delay, which postpones a takeover.
fn allows_detour(world: &World, node: usize, others: &[usize]) -> bool {
    let region = |node| world.settings.region_of(node);
    let is_cut = |of| (0..world.size).all(|it| region(it) != region(of) || others.contains(&it));
    let remote = || (0..world.size).filter(|it| region(*it) != region(node));
    remote().any(is_cut) && !remote().all(is_cut)
}

/// Returns the time that a call may take during `fault`, which cuts `node` off from `others`.
fn patience(world: &World, fault: LastingFault, node: usize, others: &[usize]) -> Duration {
    if forces_detour(world, fault, node, others) {
        detour_time(world)
    } else if fault == LastingFault::RegionLinks && allows_detour(world, node, others) {
        GATEWAY_CHANGE_TIME
    } else {
        PATIENCE
    }
}

/// A fault of one node that leaves a healthy majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// The node shuts down gracefully.
    Stop,
    /// The node is killed.
    Crash,
    /// The node is suspended.
    Pause,
    /// The node is cut off.
    Partition,
    /// The packets from the node are lost.
    Mute,
    /// The packets to the node are lost.
    Deaf,
    /// The node loses its link to one other node.
    BrokenLink,
    /// The node loses its links to other regions, except those to the primary and the leader.
    RegionLinks,
    /// Each commit takes seconds.
    SlowDisk,
    /// No commit ends.
    HungDisk,
    /// Each commit fails.
    FullDisk,
}

impl LastingFault {
    /// The lasting faults that need no regions.
    pub const ALL: [Self; 10] = [
        Self::Stop,
        Self::Crash,
        Self::Pause,
        Self::Partition,
        Self::Mute,
        Self::Deaf,
        Self::BrokenLink,
        Self::SlowDisk,
        Self::HungDisk,
        Self::FullDisk,
    ];

    /// Returns the times in which the node is replaced and leaves the registry, unless it keeps
    /// working.
    fn failover_times(self, world: &World) -> Option<(Duration, Duration)> {
        let takeover = TAKEOVER_TIME + late_probe(world.size);
        let unlisting = unlisting_time(world, world.size);
        match self {
            Self::Stop => Some((STOP_TIME, STOP_TIME)),
            Self::Crash | Self::Pause | Self::Partition | Self::Mute => Some((takeover, unlisting)),
            Self::Deaf => Some((takeover, IDLE_TIMEOUT + unlisting)),
            Self::BrokenLink | Self::RegionLinks => None,
            Self::SlowDisk | Self::HungDisk | Self::FullDisk => None,
        }
    }

    /// Returns true if the fault needs a node that keeps its data on a disk.
    fn needs_volume(self) -> bool {
        matches!(
            self,
            Self::Stop | Self::Crash | Self::SlowDisk | Self::HungDisk | Self::FullDisk
        )
    }
}

/// The node that suffers a [`LastingFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The primary.
    Primary,
    /// The leader of the role.
    Leader,
    /// A node that is neither.
    Follower,
}

impl Victim {
    /// All victims.
    pub const ALL: [Self; 3] = [Self::Primary, Self::Leader, Self::Follower];
}

impl Nemesis {
    pub(crate) async fn keep_any_fault(&mut self) {
        let settings = self.world.settings;
        if settings.regions > 0 && self.rng.chance(REGION_LINKS_PERCENT) {
            return self
                .keep_fault(LastingFault::RegionLinks, Victim::Follower)
                .await;
        }
        let mut faults = LastingFault::ALL.to_vec();
        faults.retain(|fault| settings.deployment.keeps_data() || !fault.needs_volume());
        let fault = faults[self.rng.below(faults.len())];
        let victim = Victim::ALL[self.rng.below(Victim::ALL.len())];
        self.keep_fault(fault, victim).await;
    }

    /// Keeps `fault` in place, checks the service meanwhile, and lets the cluster recover.
    pub(crate) async fn keep_fault(&mut self, fault: LastingFault, victim: Victim) {
        let world = Rc::clone(&self.world);
        // With regions, clients hold back their bursts until the gateways have recovered.
        let calm_time = CALM_TIME * if world.settings.regions > 0 { 2 } else { 1 };
        let service = Service::start(&world, calm_time + FAULT_TIME);
        self.hold(calm_time).await;
        let elected = (world.primary(), service.leader());
        let (Some((primary, term)), Some(leader)) = elected else {
            return world.violation(
                "a calm cluster lacks a primary or a leader",
                format_args!("{elected:?}"),
            );
        };
        let mut others: Vec<usize> = (0..world.size).collect();
        self.rng.shuffle(&mut others);
        let position = others.iter().position(|node| match victim {
            Victim::Primary => *node == primary,
            Victim::Leader => *node == leader,
            Victim::Follower => *node != primary && *node != leader,
        });
        let node = others.remove(position.expect("there are three or more members"));
        if fault == LastingFault::BrokenLink {
            others.truncate(1);
        } else if fault == LastingFault::RegionLinks {
            let region = |node| world.settings.region_of(node);
            others.retain(|it| region(*it) != region(node) && ![primary, leader].contains(it));
        }
        world.count(NAME, 1);
        world.log(format!(
            "lasting {fault:?}: n{node} and {others:?}, primary n{primary}, leader n{leader}"
        ));

        let since = world.now();
        let times = fault.failover_times(&world);
        let outage = times.map(|(takeover, _)| since..since + takeover);
        let mut demand = Demand {
            since,
            primary: (primary, term),
            failed: times.map(|(_, unlisting)| (node, since + unlisting)),
            unlinked: None,
            patience: patience(&world, fault, node, &others),
            gateway_change: since..since + gateway_change_time(&world),
            port_outage: outage.clone().filter(|_| node == primary),
            role_outage: outage.filter(|_| node == leader),
        };
        if fault == LastingFault::BrokenLink && [node, others[0]].contains(&primary) {
            // A process only hands over once in ten minutes.
            let has_handed_over = world.process(primary).is_some_and(|it| {
                it.has_recently_handed_over() && world.had_broken_link(primary, it.started_at)
            });
            let end = since + LINK_HANDOVER.end + (demand.patience - PATIENCE);
            let until = if has_handed_over { Duration::MAX } else { end };
            let far_end = [node, others[0]].into_iter().find(|end| *end != primary);
            demand.unlinked = far_end.map(|node| (node, until));
            demand.port_outage = Some(since + LINK_HANDOVER.start..end);
        }
        self.begin_lasting(fault, node, &others).await;
        if world.settings.regions > 0 {
            let writes = [Writes::Once, Writes::Steady][self.rng.below(2)];
            service.write_on_all(writes, FAULT_TIME);
        }
        self.hold((since + FAULT_TIME).saturating_sub(world.now()))
            .await;
        service.check(&demand);
        self.end_lasting(fault, node).await;
    }

    /// Injects `fault` into `node`, or into its links to `others`.
    async fn begin_lasting(&self, fault: LastingFault, node: usize, others: &[usize]) {
        let world = &self.world;
        let block = |from, to| world.network.block(world.name(from), world.name(to));
        match fault {
            LastingFault::Stop => self.stop(node).await,
            LastingFault::Crash => self.kill(&[node], world.now()),
            LastingFault::Pause => world.pause(node),
            LastingFault::Mute => others.iter().for_each(|other| block(node, *other)),
            LastingFault::Deaf => others.iter().for_each(|other| block(*other, node)),
            LastingFault::Partition | LastingFault::BrokenLink | LastingFault::RegionLinks => {
                for other in others {
                    block(node, *other);
                    block(*other, node);
                }
            }
            LastingFault::SlowDisk => self.break_disk(ProcessFault::SlowDisk, node),
            LastingFault::HungDisk => self.break_disk(ProcessFault::HungDisk, node),
            LastingFault::FullDisk => self.break_disk(ProcessFault::FullDisk, node),
        }
    }

    async fn end_lasting(&mut self, fault: LastingFault, node: usize) {
        match fault {
            LastingFault::Stop | LastingFault::Crash => self.world.start(node, 0),
            LastingFault::Pause => self.world.resume(node),
            LastingFault::SlowDisk | LastingFault::HungDisk | LastingFault::FullDisk => {
                self.repair_disk(node).await
            }
            _ => {}
        }
        self.end_episode().await;
    }
}
