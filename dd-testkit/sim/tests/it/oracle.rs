//! Tests the oracle against a literal implementation of its rules, and with examples.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::Dot;
use crdt_core::{Context, Name, Path, ReplicaId};
use dd_sim::oracle::{Event, Kind, Oracle, Visible};
use dd_testkit::Rng;

type Dots = BTreeSet<Dot>;

fn dot(replica: u64, seq: u64) -> Dot {
    Dot::new(ReplicaId::new(replica, 1), seq)
}

fn path<const N: usize>(names: [&str; N]) -> Path {
    names.map(Name::from)[..].into()
}

fn context(dots: &Dots) -> Context {
    dots.iter().copied().collect()
}

/// A literal implementation of the oracle's rules, using sets of dots and no optimizations.
#[derive(Default)]
struct Literal {
    events: BTreeMap<Dot, (Path, Kind, Dots)>,
}

impl Literal {
    /// Returns the increments of a run, up to and including `dot`.
    fn run_up_to(&self, dot: Dot) -> Dots {
        let (path, kind, _) = &self.events[&dot];
        let Kind::Count { start: run, .. } = *kind else {
            return Dots::new();
        };
        let of_origin = self.events.range(Dot::new(dot.replica, 0)..=dot);
        let of_run = of_origin.filter(|(_, event)| {
            event.0 == *path && matches!(event.1, Kind::Count { start, .. } if start == run)
        });
        of_run.map(|(dot, _)| *dot).collect()
    }

    /// Returns the dots that the event `dot` removes, provided that they are at or below its path.
    fn covered(&self, dot: Dot) -> Dots {
        let seen = &self.events[&dot].2;
        let mut covered: Dots = seen.iter().flat_map(|d| self.run_up_to(*d)).collect();
        covered.extend(seen);
        for other in seen.iter().filter(|d| self.events[d].1.removes()) {
            let path = &self.events[other].0;
            covered.extend(self.covered(*other).into_iter().filter(|d| {
                let (below, kind, _) = &self.events[d];
                below.starts_with(path) && matches!(kind, Kind::Count { .. })
            }));
        }
        covered
    }

    fn is_void(&self, dot: Dot, context: &Dots) -> bool {
        let path = &self.events[&dot].0;
        let removers = context.iter().filter(|d| self.events[d].1.removes());
        let mut above = removers.filter(|d| path.starts_with(&self.events[d].0));
        above.any(|d| self.covered(*d).contains(&dot))
    }

    fn expected(&self, context: &Dots) -> Visible {
        let mut expected = Visible::default();
        for dot in context {
            let (path, kind, _) = &self.events[dot];
            match *kind {
                Kind::Write if !self.is_void(*dot, context) => {
                    expected.live.entry(path.clone()).or_default().insert(*dot);
                }
                Kind::Count { start, .. } => {
                    let run = self.run_up_to(*dot);
                    let left = run.iter().filter(|d| !self.is_void(**d, context));
                    let left = left.map(|d| match self.events[d].1 {
                        Kind::Count { n, .. } => n,
                        _ => 0,
                    });
                    let left: Vec<i128> = left.collect();
                    if !left.is_empty() {
                        let shown = (start, left.iter().sum());
                        expected.runs.insert((path.clone(), dot.replica), shown);
                    }
                }
                _ => {}
            }
        }
        expected
    }

    fn reflects(&self, dot: Dot, context: &Dots) -> bool {
        let (path, kind, _) = &self.events[&dot];
        if context.contains(&dot) {
            return true;
        }
        if kind.removes() {
            let mut have: Dots = context.iter().flat_map(|d| self.run_up_to(*d)).collect();
            have.extend(context);
            let covered = self.covered(dot);
            let mut voided = covered.intersection(&have).filter(|d| {
                let (below, kind, _) = &self.events[d];
                below.starts_with(path) && *kind != Kind::Remove
            });
            if !voided.all(|d| self.is_void(*d, context)) {
                return false;
            }
        }
        match kind {
            Kind::Remove => true,
            Kind::Write => self.is_void(dot, context),
            Kind::Count { .. } => {
                self.is_void(dot, context)
                    || context.iter().any(|d| self.run_up_to(*d).contains(&dot))
            }
        }
    }
}

/// Returns a random path of up to three names. Counters use different paths from other values.
fn random_path(rng: &mut Rng, counter: bool) -> Path {
    let last = if counter { "c" } else { "e" };
    match rng.below(3) {
        0 => path(["k", last]),
        1 => path(["k", "m", last]),
        _ => path(["l", last]),
    }
}

/// Generates events whose contexts are not transitively closed, as after interrupted syncs. Each
/// replica has seen its own events, and only starts a run when its previous run is entirely void.
fn random_history(rng: &mut Rng) -> (Oracle, Literal) {
    let (mut oracle, mut literal) = (Oracle::default(), Literal::default());
    let mut contexts = [const { Dots::new() }; 3];
    for _ in 0..rng.range(1, 25) {
        let (at, from) = (rng.below(3), rng.below(3));
        let heard = contexts[from].iter().copied().filter(|_| rng.chance(60));
        let heard: Dots = heard.collect();
        contexts[at].extend(heard);
        let own = contexts[at].range(dot(at as u64, 0)..=dot(at as u64, u64::MAX));
        let dot = dot(at as u64, 1 + own.count() as u64);
        let seen = context(&contexts[at]);
        let (path, kind) = match rng.below(7) {
            0 => (random_path(rng, false), Kind::Write),
            1 => (random_path(rng, true), Kind::Remove),
            2 => (path([["k", "l"][rng.below(2)]]), Kind::Remove),
            3 => (path(["k", "m"]), Kind::Write),
            _ => {
                let path = random_path(rng, true);
                let shown = oracle.expected(&seen).runs;
                let run = shown.get(&(path.clone(), dot.replica));
                let start = run.map_or(dot.seq, |run| run.0);
                let n = rng.range(0, 20) as i128 - 8;
                (path, Kind::Count { n, start })
            }
        };
        let event = Event {
            path: path.clone(),
            kind,
            seen,
        };
        oracle.record(dot, event);
        let seen = contexts[at].clone();
        literal.events.insert(dot, (path, kind, seen));
        contexts[at].insert(dot);
    }
    (oracle, literal)
}

#[test]
fn oracle_matches_a_literal_implementation_of_its_rules() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let (oracle, literal) = random_history(&mut rng);
        for _ in 0..10 {
            let share = rng.range(20, 100);
            let seen: Dots = oracle.dots().filter(|_| rng.chance(share)).collect();
            let context = context(&seen);
            let (got, wanted) = (oracle.expected(&context), literal.expected(&seen));
            assert_eq!(got, wanted, "seed {seed}");
            for dot in oracle.dots() {
                let (got, wanted) = (oracle.reflects(dot, &context), literal.reflects(dot, &seen));
                assert_eq!(got, wanted, "seed {seed}: {dot:?} in {context:?}");
            }
        }
    }
}

/// Builds an oracle from (dot, path, action, seen dots) tuples.
fn of<const N: usize>(events: [(Dot, Path, Kind, &[Dot]); N]) -> Oracle {
    let mut oracle = Oracle::default();
    for (dot, path, kind, seen) in events {
        let seen = seen.iter().copied().collect();
        oracle.record(dot, Event { path, kind, seen });
    }
    oracle
}

fn count(n: i128) -> Kind {
    Kind::Count { n, start: 1 }
}

#[test]
fn increment_survives_a_concurrent_removal() {
    let (a, removal, later) = (dot(0, 1), dot(1, 1), dot(0, 2));
    let hits = path(["k", "c"]);
    let oracle = of([
        (a, hits.clone(), count(5), &[]),
        (removal, path(["k"]), Kind::Remove, &[a]),
        (later, hits.clone(), count(2), &[a]),
    ]);
    let shown = oracle.expected(&Context::from_iter([a, later, removal]));
    assert_eq!(shown.runs[&(hits, a.replica)], (1, 2));
    let nothing = oracle.expected(&Context::from_iter([a, removal]));
    assert_eq!(nothing, Visible::default());
}

#[test]
fn an_increment_stays_void_after_a_removal_that_saw_another_removal() {
    let (a, first, second) = (dot(0, 1), dot(1, 1), dot(2, 1));
    let oracle = of([
        (a, path(["c"]), count(5), &[]),
        (first, path(["c"]), Kind::Remove, &[a]),
        (second, path(["c"]), Kind::Remove, &[first]),
    ]);
    let shown = oracle.expected(&Context::from_iter([a, second]));
    assert_eq!(shown, Visible::default());
}

/// Contexts need not be transitively closed: seeing an event does not imply seeing what it had
/// seen.
#[test]
fn write_is_removed_only_by_events_that_saw_it() {
    let (a, first, second) = (dot(0, 1), dot(1, 1), dot(2, 1));
    let element = path(["k", "e"]);
    let oracle = of([
        (a, element.clone(), Kind::Write, &[]),
        (first, element.clone(), Kind::Remove, &[a]),
        (second, path(["k"]), Kind::Remove, &[first]),
    ]);
    let shown = oracle.expected(&Context::from_iter([a, second]));
    assert_eq!(shown.live[&element], Dots::from([a]));
}

#[test]
fn half_a_transaction_is_not_reflected() {
    let (a, b, later) = (dot(0, 1), dot(0, 2), dot(1, 1));
    let oracle = of([
        (a, path(["a"]), Kind::Write, &[]),
        (b, path(["b"]), Kind::Write, &[a]),
        (later, path(["a"]), Kind::Write, &[a]),
    ]);
    assert!(!oracle.reflects(a, &Context::from_iter([b])));
    assert!(oracle.reflects(a, &Context::from_iter([b, later])));
}

#[test]
#[should_panic(expected = "recorded twice")]
fn recording_a_dot_twice_panics() {
    of([
        (dot(0, 1), path(["a"]), Kind::Write, &[]),
        (dot(0, 1), path(["b"]), Kind::Write, &[]),
    ]);
}
