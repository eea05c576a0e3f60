//! Random histories, and a model of a single Redis server to compare replies with.

use dd_testkit::Rng;

use crate::deadlines::world::{Command, Step, World};

/// Selects the steps to generate and the property to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Commands replicate immediately. Replies must match a single Redis server.
    Redis,
    /// A rate limiter: `INCR`, then `EXPIRE` if it returned 1. Every counter must eventually
    /// expire.
    Limiter,
    /// All commands, with partitions. The latest expiry decision must win.
    Any,
    /// Like `Any`, but one node is partitioned most of the time.
    Apart,
}

/// A sequence of client and network steps.
#[derive(Clone, Debug)]
pub(super) struct History {
    kind: Kind,
    nodes: usize,
    /// Clock skew of the first node, in steps.
    skew: i64,
    pub(super) steps: Vec<Step>,
}

/// One day, in ten-second steps.
const DAY: u64 = 8_640;

impl History {
    /// Generates the history for `seed`.
    pub(super) fn random(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let kinds = [
            Kind::Redis,
            Kind::Limiter,
            Kind::Any,
            Kind::Apart,
            Kind::Apart,
        ];
        let (kind, nodes) = (kinds[rng.below(5)], rng.range(2, 3));
        let skew = if nodes == 3 && kind == Kind::Redis {
            [0, -15, 15][rng.below(3)]
        } else {
            0
        };
        // Use only a few kinds of step per history, so that rare combinations are covered too.
        let chosen: Vec<usize> = (0..rng.range(4, 12)).map(|_| rng.below(16)).collect();
        let mut steps: Vec<Step> = (0..rng.range(4, 24))
            .map(|_| step(kind, chosen[rng.below(chosen.len())], nodes, &mut rng))
            .collect();
        if kind == Kind::Limiter && rng.chance(50) {
            let cut = Step::Cut(rng.below(nodes));
            steps.splice(..0, [Step::At(0, Command::Incr), Step::Pull(1, 0), cut]);
        }
        if kind == Kind::Apart {
            steps.truncate(8);
            let begin = [Step::At(0, Command::Add), Step::At(0, Command::Expire(60))];
            let begin = &begin[..rng.below(3)];
            let cut = [Step::Pull(1, 0), Step::Cut(rng.below(nodes))];
            steps.splice(..0, [begin, &cut].concat());
        }
        Self {
            kind,
            nodes,
            skew,
            steps,
        }
    }

    /// Runs the history. An error includes the trace of steps.
    pub(super) fn play(&self) -> Result<(), String> {
        let mut world = World::new(self.nodes, self.skew);
        let mut redis = Redis::default();
        let fails = |world: &World, what: &str| {
            let Self { kind, skew, .. } = self;
            Err(format!(
                "{kind:?}, clock of node 0 off by {skew}\n{world}\n=> {what}"
            ))
        };
        for step in &self.steps {
            let reply = world.step(*step);
            if self.kind != Kind::Redis {
                continue;
            }
            world.sync();
            if let Step::At(_, command) = step {
                let expected = redis.command(*command, world.now());
                if reply != expected {
                    return fails(&world, &format!("Redis would reply {expected}"));
                }
            }
        }
        if self.kind == Kind::Redis {
            return Ok(());
        }
        world.finish();
        let stays = self.kind == Kind::Limiter && !world.state(0).values.is_empty();
        let fault = stays.then_some("a counter never expires");
        match world.fault().or(fault) {
            Some(fault) => fails(&world, fault),
            None => Ok(()),
        }
    }
}

fn step(kind: Kind, chosen: usize, nodes: usize, rng: &mut Rng) -> Step {
    use Command::{Add, Del, Expire, Incr, Persist, Rem, Set, SetFor};
    let (at, time) = (rng.below(nodes), rng.range(3, 12) as u64);
    let other = rng.below(nodes);
    let do_it = |command| Step::At(at, command);
    let (wait, pull, heal) = (Step::Sleep(1), Step::Pull(at, other), Step::Heal);
    // Occasionally sleep for several days.
    let sleep = Step::Sleep(if rng.chance(1) { DAY * 3 } else { 2 * time });
    match kind {
        Kind::Redis => match chosen {
            0..=2 => do_it(Add),
            3 => do_it(Set),
            4..=5 => do_it(SetFor(time)),
            6..=8 => do_it(Expire(time)),
            9 => do_it(Persist),
            10 => do_it(Del),
            11..=12 => do_it(Rem),
            13 => wait,
            _ => sleep,
        },
        Kind::Limiter => match chosen {
            0..=4 => do_it(Incr),
            5 => do_it(Del),
            6..=8 => pull,
            9..=11 => wait,
            12..=13 => sleep,
            14 => Step::Cut(at),
            _ => heal,
        },
        Kind::Any | Kind::Apart => match chosen {
            0..=1 => do_it(Add),
            2 => do_it(Set),
            3 => do_it(SetFor(time)),
            4..=5 => do_it(Expire(time)),
            6 => do_it(Persist),
            7 => do_it(Del),
            8 => do_it(Rem),
            9 => wait,
            10 => sleep,
            _ if kind == Kind::Apart => [do_it(Persist), wait, sleep][chosen % 3],
            11..=12 => pull,
            13 => wait,
            14 => Step::Cut(at),
            _ => heal,
        },
    }
}

/// A model of one key on a single Redis server.
#[derive(Default)]
struct Redis {
    size: usize,
    ends: Option<u64>,
}

impl Redis {
    fn command(&mut self, command: Command, now: u64) -> usize {
        if self.ends.is_some_and(|at| at <= now) {
            *self = Self::default();
        }
        let mut reply = usize::from(self.size > 0);
        match command {
            Command::Add | Command::Incr => {
                self.size += 1;
                reply = self.size;
            }
            Command::Set => (self.size, self.ends) = (1, None),
            Command::SetFor(time) => (self.size, self.ends) = (1, Some(now + time)),
            Command::Expire(time) if self.size > 0 => self.ends = Some(now + time),
            Command::Expire(_) => {}
            Command::Persist => reply = usize::from(self.ends.take().is_some()),
            Command::Del => self.size = 0,
            Command::Rem => self.size = self.size.saturating_sub(1),
        }
        if self.size == 0 {
            self.ends = None;
        }
        reply
    }
}
