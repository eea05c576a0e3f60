//! The event loop that advances time and executes the steps of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dd_gossip::{Supply, Time, Timing};
use dd_testkit::Rng;

use crate::sim::Tally;
use crate::sim::machines::clients::{Clients, PeriodicCommand};
use crate::sim::machines::expiry::ExpiryModel;
use crate::sim::machines::history::{Node, Step};
use crate::sim::machines::machine::{Machine, PauseState, StartRole};
use crate::sim::machines::sales::Sales;
use crate::sim::machines::wires::{Connection, Frame};
use crate::trace::Trace;

/// The length of a simulated day: how long a removed member has to return, and how long tombstones
/// are kept for an absent member. A real cluster waits 24 hours.
pub(super) const DAY: Duration = Duration::from_secs(5 * 60);
/// Factor by which days, faults and quiet periods are shortened when simulating a ticket sale. A
/// request for tickets can only go wrong during the few milliseconds that it takes, so longer
/// periods would find no more bugs.
pub(super) const SALE_SPEEDUP: u32 = 8;
/// Interval between reachability checks.
const REACHABILITY_INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for the initial cluster to form.
const FORMATION_TIME: Duration = Duration::from_secs(20);

/// The configuration of one simulation run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunConfig {
    /// The configured cluster size, if any.
    pub(super) nodes: Option<usize>,
    /// Whether the cluster starts with two nodes instead of three.
    pub(super) is_pair: bool,
    /// Whether machines alternate between two regions.
    pub(super) are_in_regions: bool,
    /// Whether a resumed process reads some frames before its timers fire. Usually the timers come
    /// first.
    pub(super) reads_first: bool,
    /// Whether a store starts before its node has joined, as after `Cluster::with_membership`.
    /// Otherwise it waits, as after `Cluster::join`.
    pub(super) starts_early: bool,
    /// The ticket supply, if this run is a ticket sale.
    pub(super) tickets: Option<Supply>,
    /// Whether the history is randomly generated. Such a history may run into a documented
    /// limitation by chance.
    pub(super) is_random: bool,
}

impl RunConfig {
    pub(super) fn initial_nodes(&self) -> usize {
        if self.is_pair { 2 } else { 3 }
    }

    /// Returns `time`, divided by `SALE_SPEEDUP` if this run simulates a ticket sale.
    pub(super) fn shorten(&self, time: Duration) -> Duration {
        time / self.tickets.map_or(1, |_| SALE_SPEEDUP)
    }

    /// Returns the timing configuration of the stores.
    pub(super) fn timing(&self) -> Timing {
        let usual = Timing {
            away: self.shorten(DAY),
            ..Timing::default()
        };
        if self.tickets.is_none() {
            return usual;
        }
        // Compare states less often in a ticket sale. With the usual intervals, half of all frames
        // would compare states that are already equal.
        Timing {
            exchange: usual.exchange * 4,
            relay: usual.relay * 2,
            seal: self.shorten(usual.seal),
            ..usual
        }
    }
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now: Time,
    pub(super) machines: Vec<Machine>,
    pub(super) setting: RunConfig,
    /// Frames in flight, keyed by arrival time and send order.
    pub(super) frames: BTreeMap<(Time, u64), Frame>,
    pub(super) order: u64,
    pub(super) carried: u64,
    /// Open connections, keyed by their pair of machines.
    pub(super) wires: BTreeMap<(usize, usize), Connection>,
    next_reachability_check: Time,
    /// Machines that are partitioned from the rest.
    pub(super) partitioned: BTreeSet<usize>,
    /// Pairs of machines whose link is broken.
    pub(super) broken_links: BTreeSet<(usize, usize)>,
    pub(super) clients: Clients,
    pub(super) sales: Sales,
    pub(super) expiry: ExpiryModel,
    /// Whether all nodes lost their data directories at once, so that a new cluster would have to
    /// be bootstrapped.
    pub(super) is_lost: bool,
    /// Whether a node restarted with a lower incarnation number than before, because it had run
    /// with a fast clock and had no record of that on disk. The higher incarnation then stays in
    /// the replicas' causal contexts.
    pub(super) has_gone_back: bool,
    /// Removal times, keyed by node and generation.
    pub(super) removed: BTreeMap<(usize, u64), Time>,
    pub(super) tally: Tally,
    /// A hash of all delivered frames.
    pub(super) trace: Trace,
    log_lines: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64, setting: RunConfig) -> Self {
        Self {
            rng: Rng::new(seed),
            now: Time::ZERO,
            machines: Node::ALL.into_iter().map(Machine::new).collect(),
            setting,
            frames: BTreeMap::new(),
            order: 0,
            carried: 0,
            wires: BTreeMap::new(),
            next_reachability_check: Time::ZERO,
            partitioned: BTreeSet::new(),
            broken_links: BTreeSet::new(),
            clients: Clients::default(),
            sales: Sales::default(),
            expiry: ExpiryModel::default(),
            is_lost: false,
            has_gone_back: false,
            removed: BTreeMap::new(),
            tally: Tally::default(),
            trace: Trace::default(),
            log_lines: Vec::new(),
        }
    }

    /// Appends a line to the log that is shown on failure.
    pub(super) fn log_line(&mut self, what: String) {
        let seconds = self.now.since_start().as_secs_f32();
        self.log_lines.push(format!("{seconds:9.1}  {what}"));
    }

    /// Runs `steps` and checks the final state.
    pub(super) fn play(mut self, steps: &[Step]) -> Result<Tally, String> {
        let done = self.play_on(steps);
        done.map_err(|what| format!("{}\n=> {what}", self.log_lines.join("\n")))?;
        Ok(Tally {
            runs: 1,
            frames: self.carried,
            simulated_seconds: self.now.since_start().as_secs(),
            trace: self.trace.hash(),
            ..self.tally
        })
    }

    fn play_on(&mut self, steps: &[Step]) -> Result<(), String> {
        for at in 0..self.setting.initial_nodes() {
            let begin = if at == 0 {
                StartRole::Founder
            } else {
                StartRole::Member
            };
            self.machines[at].belongs = true;
            self.start(at, begin)?;
        }
        self.pass(self.setting.shorten(FORMATION_TIME))?;
        for step in steps {
            if !matches!(step, Step::Pass(_)) {
                self.log_line(format!("{step:?}"));
            }
            self.step(*step)?;
        }
        self.finish()
    }

    pub(super) fn step(&mut self, step: Step) -> Result<(), String> {
        let now = self.now;
        match step {
            Step::Pass(seconds) => self.pass(Duration::from_secs(seconds)),
            Step::At(node, command) => self.command(node as usize, command),
            Step::Every(seconds, node, command) => {
                let every = Duration::from_secs(seconds);
                let (next, at) = (now + every, node as usize);
                self.clients.regular.push(PeriodicCommand {
                    every,
                    next,
                    at,
                    command,
                });
                Ok(())
            }
            Step::Start(node) => {
                self.machines[node as usize].belongs = true;
                self.start(node as usize, StartRole::Member)
            }
            Step::StartReader(node) => self.start(node as usize, StartRole::Reader),
            Step::FailToStart(node, millis) => {
                self.start(node as usize, StartRole::Joiner)?;
                self.pass(Duration::from_millis(millis))?;
                self.end(node as usize)
            }
            Step::Stop(node) => self.end(node as usize),
            Step::Kill(node) | Step::Wipe(node) => {
                let (at, is_wiped) = (node as usize, matches!(step, Step::Wipe(_)));
                self.tally.crashes += 1;
                // Work out which writes may be lost. A kill loses the last second of writes, which
                // are not on disk yet. A wipe also loses those made during a partition, or while
                // all other members were down or paused.
                let is_alone = !self.partitioned.is_empty() || !self.broken_links.is_empty();
                let since = if is_wiped && is_alone {
                    Time::ZERO
                } else if is_wiped && let Some(lone) = self.clients.first_lone_command.remove(&at) {
                    lone.min(self.written_until(at))
                } else {
                    self.written_until(at)
                };
                if is_wiped || self.machines[at].process.is_some() {
                    self.exempt_keys(at, since);
                }
                self.exempt_deadlines(at);
                self.machines[at].kill(now, is_wiped);
                let mut machines = self.machines.iter();
                self.is_lost |= machines.all(Machine::has_nothing);
                Ok(())
            }
            Step::Pause(node) | Step::Sleep(node) => {
                let sleeps = matches!(step, Step::Sleep(_));
                let machine = &mut self.machines[node as usize];
                let runs = machine.is_awake();
                machine.pause = machine
                    .pause
                    .or(runs.then_some(PauseState { since: now, sleeps }));
                Ok(())
            }
            Step::Resume(node) => self.resume(node as usize),
            Step::Clock(node, seconds) => {
                self.tally.clock_jumps += 1;
                self.machines[node as usize].ahead = seconds * 1000;
                self.tick(node as usize)
            }
            Step::Cut(node) => {
                self.partitioned.insert(node as usize);
                self.update_connections()
            }
            Step::Part(a, b) => {
                let pair = (a.min(b) as usize, a.max(b) as usize);
                self.broken_links.insert(pair);
                self.update_connections()
            }
            Step::Heal => self.heal(),
            Step::Remove(node, whom) => self.remove(node as usize, whom as usize),
        }
    }

    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.partitioned.clear();
        self.broken_links.clear();
        self.update_connections()
    }

    pub(super) fn resume(&mut self, at: usize) -> Result<(), String> {
        let machine = &mut self.machines[at];
        let Some(pause) = machine.pause.take() else {
            return Ok(());
        };
        if let Some(process) = machine.process.as_mut().filter(|_| pause.sleeps) {
            process.uncounted += self.now.since(pause.since);
        }
        self.resume_process(at)
    }

    /// Has node `at` remove `whom` from the cluster.
    pub(super) fn remove(&mut self, at: usize, whom: usize) -> Result<(), String> {
        let (now, name) = (self.now, self.machines[whom].name.clone());
        let machine = &mut self.machines[at];
        let is_awake = machine.is_awake();
        let Some(process) = machine.process.as_mut().filter(|_| is_awake) else {
            return Ok(());
        };
        let time = process.time(now);
        if process.membership.remove(time, &name) {
            self.tally.removals += 1;
            let members = process.membership.members();
            let lives = members.into_iter().filter(|member| member.node == name);
            let lives = lives.map(|member| ((whom, member.generation), now));
            self.removed.extend(lives);
            self.record_removal(at);
        }
        self.tick(at)
    }

    /// Advances time by `duration`, processing events in order.
    pub(super) fn pass(&mut self, duration: Duration) -> Result<(), String> {
        let until = self.now + duration;
        loop {
            let frame = self.frames.first_key_value().map(|((at, _), _)| *at);
            let awake = self.machines.iter().enumerate();
            let awake = awake.filter(|(_, machine)| machine.is_awake());
            let machine = awake.map(|(at, machine)| (machine.due, at)).min();
            let client = self.clients.regular.iter().map(|regular| regular.next);
            let client = client.min();
            let dues = [
                frame,
                machine.map(|(due, _)| due),
                client,
                Some(self.next_reachability_check),
            ];
            let next = dues.into_iter().flatten().min().unwrap_or(until);
            if next > until {
                self.now = until;
                return Ok(());
            }
            self.now = self.now.max(next);
            if frame == Some(next) {
                if let Some((_, frame)) = self.frames.pop_first() {
                    self.arrive(frame)?;
                }
            } else if client == Some(next) {
                self.send_periodic_commands()?;
            } else if self.next_reachability_check == next {
                self.next_reachability_check = self.now + REACHABILITY_INTERVAL;
                self.update_connections()?;
                self.check_readers()?;
            } else if let Some((_, at)) = machine {
                self.tick_after_input(at, false)?;
            }
        }
    }

    fn send_periodic_commands(&mut self) -> Result<(), String> {
        let now = self.now;
        let mut due = Vec::new();
        for regular in &mut self.clients.regular {
            if regular.next <= now {
                regular.next = now + regular.every;
                due.push((regular.at, regular.command));
            }
        }
        due.into_iter()
            .try_for_each(|(at, command)| self.command(at, command))
    }
}
