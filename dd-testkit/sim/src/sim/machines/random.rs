//! Generates random histories from a few client commands and faults. Many end with a node
//! returning.

use dd_testkit::Rng;

use crate::sim::machines::expiry::KeyCommand;
use crate::sim::machines::history::{Command, EXTEND_CART, Node, Step};
use crate::sim::machines::world::{DAY, SALE_SPEEDUP};

/// Fault durations in seconds. The longest exceeds the time within which a removed member may
/// return.
const FAULT_DURATIONS: [u64; 7] = [2, 5, 15, 60, 120, 250, 400];

/// Generates the steps of a random history.
pub(super) fn steps(rng: &mut Rng, clients: Workload) -> Vec<Step> {
    let first = [Workload::Sessions, Workload::Carts, Workload::Counters][rng.below(3)];
    let haste = match clients {
        Workload::Tickets => SALE_SPEEDUP as usize,
        _ => 1,
    };
    let mut plan = Plan {
        length: [60, 200, 400][rng.below(3)] / haste,
        duration: FAULT_DURATIONS.map(|duration| duration.div_ceil(haste as u64)),
        nodes: if rng.chance(25) { 4 } else { 3 },
        uses: match clients {
            Workload::Tickets => vec![Workload::Tickets],
            _ => vec![first, Workload::Sessions][..1 + rng.below(2)].to_vec(),
        },
        loses_data_directories: rng.chance(30),
        has_wrong_clock: false,
        rng,
        steps: Vec::new(),
    };
    if plan.nodes > 3 {
        let at = plan.rng.below(30) as u64;
        plan.add(at, Step::Start(Node::D));
    }
    if plan.rng.chance(15) {
        plan.add(0, Step::StartReader(Node::E));
    }
    for kind in plan.uses.clone() {
        plan.add_clients(kind);
    }
    for _ in 0..plan.rng.below(6) {
        plan.add_fault();
    }
    plan.finish()
}

/// Generates commands on the [contended key](super::expiry) for `nodes` nodes. They run at even
/// seconds and TTLs are odd, so that no command races with a deadline.
pub(super) fn expiry_steps(rng: &mut Rng, nodes: usize, has_partitions: bool) -> Vec<Step> {
    use KeyCommand::{Add, Del, Expire, Incr, Persist, Rem, Set};
    let is_limiter = rng.chance(25);
    // Use only a few kinds of step per history, so that rare combinations are covered too.
    let kinds: Vec<usize> = (0..rng.range(4, 12)).map(|_| rng.below(15)).collect();
    let mut steps = Vec::new();
    for _ in 0..rng.range(4, 24) {
        let node = Node::ALL[rng.below(nodes)];
        let ttl = 2 * rng.range(3, 30) as u64 + 1;
        let send = |command| Step::At(node, Command::Contended(command));
        steps.push(match kinds[rng.below(kinds.len())] {
            0 => send(Del),
            1..=8 if is_limiter => send(Incr),
            1..=2 => send(Add),
            3 => send(Set(None)),
            4 => send(Set(Some(ttl))),
            5..=6 => send(Expire(ttl)),
            7 => send(Persist),
            8 => send(Rem),
            9 if has_partitions => Step::Cut(node),
            10 if has_partitions => Step::Heal,
            _ if rng.chance(1) => Step::Pass(2 * DAY.as_secs()),
            _ => Step::Pass(ttl + 1),
        });
    }
    if has_partitions {
        steps.insert(rng.below(4), Step::Cut(Node::ALL[rng.below(nodes)]));
        if rng.chance(60) {
            steps.truncate(10);
        }
    }
    steps
}

/// A client workload.
#[derive(Clone, Copy)]
pub(super) enum Workload {
    Sessions,
    Carts,
    Counters,
    Tickets,
}

/// A history under construction, with each step's time in seconds.
struct Plan<'r> {
    rng: &'r mut Rng,
    length: usize,
    duration: [u64; FAULT_DURATIONS.len()],
    nodes: usize,
    uses: Vec<Workload>,
    /// Whether nodes may lose their data directories. If so, all clocks stay correct, because a
    /// node with no data directory and a wrong clock could restart with a lower incarnation number.
    loses_data_directories: bool,
    has_wrong_clock: bool,
    steps: Vec<(u64, Step)>,
}

impl Plan<'_> {
    fn add(&mut self, at: u64, step: Step) {
        self.steps.push((at, step));
    }

    fn random_time(&mut self) -> u64 {
        self.rng.below(self.length) as u64
    }

    fn random_node(&mut self) -> Node {
        Node::ALL[self.rng.below(self.nodes)]
    }

    fn command(&mut self, kind: Workload) -> Command {
        let duration = [30, 120, 900, 7_200][self.rng.below(4)];
        match (kind, self.rng.below(8)) {
            (Workload::Tickets, 0) => Command::CountTickets,
            (Workload::Tickets, n) => Command::Buy(n as u64),
            (Workload::Carts, _) => Command::Add("cart-1"),
            (Workload::Counters, 0) => Command::Delete("count-1"),
            (Workload::Counters, _) => Command::Count("count-1"),
            (Workload::Sessions, 0..=2) => Command::Expire("session", duration),
            (Workload::Sessions, 3) => Command::Persist("session"),
            (Workload::Sessions, 4..=5) => Command::Add("session"),
            (Workload::Sessions, 6) => Command::Set("session", Some(duration)),
            (Workload::Sessions, _) => Command::Delete("session"),
        }
    }

    fn add_clients(&mut self, kind: Workload) {
        let (mut at, node) = (self.rng.below(20) as u64, self.random_node());
        match kind {
            Workload::Sessions => {
                let duration = [None, Some(60), Some(900), Some(7_200)][self.rng.below(4)];
                self.add(at, Step::At(node, Command::Set("session", duration)));
            }
            Workload::Carts => {
                let every = 3 + self.rng.below(4) as u64;
                let command = self.command(kind);
                self.add(at, Step::Every(every, node, command));
                return self.add(at, Step::Every(every, node, EXTEND_CART));
            }
            Workload::Tickets => {
                self.add(0, Step::At(node, Command::CountTickets));
                let command = Command::Buy(1 + self.rng.below(3) as u64);
                let every = 1 + self.rng.below(6) as u64;
                self.add(1, Step::Every(every, node, command));
            }
            Workload::Counters => {}
        }
        for _ in 0..self.rng.below(7) {
            at += self.rng.below(self.length / 4) as u64;
            let (node, command) = (self.random_node(), self.command(kind));
            self.add(at, Step::At(node, command));
        }
    }

    /// Partitions `node` for a while. Its clients may keep sending commands.
    fn add_absence(&mut self, at: u64, node: Node, cut: Step) {
        let duration = self.duration[self.rng.below(FAULT_DURATIONS.len())];
        self.add(at, cut);
        self.add(at + duration, Step::Heal);
        for kind in self.uses.clone() {
            let (later, command) = (self.rng.below(duration as usize) as u64, self.command(kind));
            self.add(at + later, Step::At(node, command));
        }
    }

    fn add_fault(&mut self) {
        let (at, node) = (self.random_time(), self.random_node());
        let end = at + self.duration[self.rng.below(FAULT_DURATIONS.len())];
        let other = Node::ALL[(node as usize + 1 + self.rng.below(2)) % 3];
        let kinds = if self.loses_data_directories { 3 } else { 2 };
        let ends = [Step::Stop(node), Step::Kill(node), Step::Wipe(node)][self.rng.below(kinds)];
        match self.rng.below(11) {
            0..=1 => {
                self.add(at, ends);
                self.add(end, Step::Start(node));
            }
            2 => {
                let others = Node::ALL.into_iter().take(3);
                for other in others.filter(|other| *other != node) {
                    let later = self.rng.below(4) as u64;
                    self.add(at + later, Step::Stop(other));
                    self.add(at + 4 + later, Step::Start(other));
                }
            }
            3..=4 => {
                let pause = [Step::Pause(node), Step::Sleep(node)][self.rng.below(2)];
                self.add(at, pause);
                self.add(end, Step::Resume(node));
            }
            5 => {
                let cut = [Step::Cut(node), Step::Part(node, other)][self.rng.below(2)];
                self.add_absence(at, node, cut);
            }
            6..=7 => {
                self.add_absence(at, node, Step::Cut(node));
                let later = self.rng.below(20) as u64;
                self.add(at + later, Step::Remove(other, node));
            }
            8..=9
                if !self.loses_data_directories
                    && !std::mem::replace(&mut self.has_wrong_clock, true) =>
            {
                let ahead = [-100_000, -3_000, 3_000, 200_000][self.rng.below(4)];
                self.add(at, Step::Clock(node, ahead));
                if self.rng.chance(70) {
                    self.steps.insert(0, (at, ends));
                    self.add(at + 1, Step::Start(node));
                }
                if self.rng.chance(50) {
                    self.add(end, Step::Clock(node, 0));
                }
            }
            _ if self.nodes == 3 => {
                for n in 0..1 + self.rng.below(4) as u64 {
                    let lives = [5, 35, 900, 5_000][self.rng.below(4)];
                    self.add(at + 20 * n, Step::FailToStart(Node::D, lives));
                }
            }
            _ => {}
        }
    }

    fn finish(mut self) -> Vec<Step> {
        self.steps.sort_by_key(|(at, _)| *at);
        let (mut now, mut steps) = (0, Vec::new());
        for (at, step) in self.steps {
            if at > now {
                steps.push(Step::Pass(at - now));
                now = at;
            }
            steps.push(step);
        }
        steps
    }
}
