//! A reference model that computes a replica's expected state from the events it has seen.
//!
//! An [`Oracle`] records every event of an execution: its path, its action and its author's
//! context. From these it derives the state that a replica with a given context must have. It knows
//! nothing about messages, tombstones or delivery order, so it can detect bugs in all of them. It
//! shares the id, path and context types with the code under test, but none of the logic.
//!
//! # Rules
//!
//! * A write is live unless the context contains a removal or overwrite, at its path or an
//!   ancestor, whose author had seen it.
//! * One replica's increments at one path form a *run*. Seeing an increment implies seeing all
//!   earlier increments of its run.
//! * An increment is void if the context contains a removal or overwrite, at its path or an
//!   ancestor, that had seen either the increment or an event for which it was already void.
//! * *Seen* means contained in the author's context. It is not transitive, except for increments as
//!   described above.
//! * A node's next incarnation may *inherit* runs. The inheriting increment implies all of their
//!   increments, as if they came earlier in its own run.
//!
//! The void increments of a run are always a prefix, so one sequence number per run and removal
//! describes them. The effect of a removal is computed once, when it is recorded.
//! [`Oracle::expected`] therefore needs only one or two context lookups per event, which is cheap
//! enough to call after every step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::{Dot, Node, ValueRef};
use crdt_core::{Context, Name, Path, ReplicaId};

/// The action that an event performs at its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Adds a dot, replacing everything the author had seen at or below the path.
    Write,
    /// Removes everything the author had seen at or below the path.
    Remove,
    /// Adds `n` to the author's counter run (series of increments) that began at `start`.
    Count {
        /// The amount to add.
        n: i128,
        /// Sequence number of the run's first event.
        start: u64,
    },
}

impl Kind {
    /// Returns true if this action voids events that its author had seen.
    pub fn removes(self) -> bool {
        matches!(self, Self::Write | Self::Remove)
    }
}

/// An event of the execution.
#[derive(Clone, Debug)]
pub struct Event {
    /// The path at which the event acts.
    pub path: Path,
    /// The event's action.
    pub kind: Kind,
    /// The author's context just before the event.
    pub seen: Context,
}

impl Event {
    /// Creates a removal at `path`.
    pub fn removal(path: Path, seen: Context) -> Self {
        let kind = Kind::Remove;
        Self { path, kind, seen }
    }

    /// Creates a write at `path`, which replaces the events in `seen` there.
    pub fn write(path: Path, seen: Context) -> Self {
        let kind = Kind::Write;
        Self { path, kind, seen }
    }
}

/// The observable state of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visible {
    /// Live dots by path, excluding counters.
    pub live: BTreeMap<Path, BTreeSet<Dot>>,
    /// The start and value of each counter run (one replica's increments), by path and replica.
    pub runs: BTreeMap<(Path, ReplicaId), (u64, i128)>,
}

impl Visible {
    /// Returns a human-readable description of the differences from `expected`.
    pub fn difference(&self, expected: &Self) -> String {
        let mut out = String::new();
        for path in self.live.keys().chain(expected.live.keys()) {
            let (a, e) = (self.live.get(path), expected.live.get(path));
            if a != e {
                out += &format!("  {path:?}: found {a:?}, expected {e:?}\n");
            }
        }
        for run in self.runs.keys().chain(expected.runs.keys()) {
            let (a, e) = (self.runs.get(run), expected.runs.get(run));
            if a != e {
                out += &format!("  run {run:?}: found {a:?}, expected {e:?}\n");
            }
        }
        out
    }
}

/// Records the events of an execution and computes expected states. See the module docs for the
/// rules.
///
/// # Examples
///
/// ```
/// use crdt_core::kernel::Dot;
/// use crdt_core::{Context, Name, Path, ReplicaId};
/// use dd_sim::oracle::{Event, Oracle};
///
/// let [a, b] = [1, 2].map(|node| Dot::new(ReplicaId::new(node, 1), 1));
/// let path: Path = ["cart", "apple"].map(Name::from)[..].into();
/// let mut oracle = Oracle::default();
/// oracle.record(a, Event::write(path.clone(), Context::new()));
/// let seen = Context::from_iter([a]);
/// oracle.record(b, Event::removal(path.clone(), seen.clone()));
///
/// assert!(oracle.expected(&seen).live[&path].contains(&a));
/// assert!(oracle.expected(&Context::from_iter([a, b])).live.is_empty());
/// ```
#[derive(Clone, Debug, Default)]
pub struct Oracle {
    events: BTreeMap<Dot, (Path, Kind)>,
    leaves: BTreeMap<Path, Vec<Leaf>>,
    runs: BTreeMap<Path, Runs>,
}

/// A recorded write.
#[derive(Clone, Debug)]
struct Leaf {
    dot: Dot,
    /// The events that remove or overwrite this write.
    removers: Vec<Dot>,
}

/// Identifies a counter run (one replica's series of increments) at a path by its replica and first
/// sequence number.
type RunId = (ReplicaId, u64);

/// The increments of one counter run, which are all by the same replica at the same path.
#[derive(Clone, Debug, Default)]
struct Run {
    /// Each event's sequence number, with the running total including that event.
    totals: Vec<(u64, i128)>,
    /// Each removal, with the sequence number up to which it cancels the run's increments. Sorted
    /// in descending order.
    cuts: Vec<(u64, Dot)>,
    /// The counter runs that this run's first event took over.
    inherited: Vec<RunId>,
    /// The counter run that took over this run's total, and the last sequence number included in
    /// that total. Any later increments of this run were lost.
    heir: Option<(RunId, u64)>,
}

/// All counter runs (per-replica series of increments) at one path.
#[derive(Clone, Debug, Default)]
struct Runs(BTreeMap<RunId, Run>);

impl Oracle {
    /// Records `event`. Events that its author had seen must be recorded first, or they are treated
    /// as having no effect.
    ///
    /// # Panics
    ///
    /// Panics if `dot` is already recorded, or if a run's events are recorded out of order.
    pub fn record(&mut self, dot: Dot, event: Event) {
        self.record_heir(dot, event, &[]);
    }

    /// Records an increment that starts a counter run and takes over other runs at its path.
    ///
    /// `inherited` lists these by replica and first sequence number. They are runs of the node's
    /// earlier incarnations, on which all replicas agree, and the author's own previous run.
    ///
    /// # Panics
    ///
    /// Same as [`record`](Self::record).
    pub fn record_heir(&mut self, dot: Dot, event: Event, inherited: &[(ReplicaId, u64)]) {
        let Event { path, kind, seen } = event;
        if kind.removes() {
            self.record_removal(dot, &path, &seen);
        }
        match kind {
            Kind::Write => {
                let removers = Vec::new();
                let leaves = self.leaves.entry(path.clone()).or_default();
                leaves.push(Leaf { dot, removers });
            }
            Kind::Count { n, start } => {
                let runs = self.runs.entry(path.clone()).or_default();
                for id in inherited {
                    let heir = ((dot.replica, start), runs.newest(*id, &seen));
                    runs.0.entry(*id).or_default().heir = Some(heir);
                }
                let run = runs.0.entry((dot.replica, start)).or_default();
                run.inherited.extend(inherited);
                run.push(dot.seq, n);
            }
            Kind::Remove => {}
        }
        let known = self.events.insert(dot, (path, kind));
        assert!(known.is_none(), "{dot:?} was recorded twice");
    }

    /// Returns the dots of all recorded events, in order.
    pub fn dots(&self) -> impl Iterator<Item = Dot> {
        self.events.keys().copied()
    }

    /// Returns the number of recorded events.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns true if no events have been recorded.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Returns the state that a replica with `context` must have.
    ///
    /// If two runs of one replica remain at a path, the later one is returned, because a replica
    /// only starts a run when its previous run is entirely void.
    pub fn expected(&self, context: &Context) -> Visible {
        let mut expected = Visible::default();
        for (path, leaves) in &self.leaves {
            let live = leaves.iter().filter(|leaf| leaf.is_live(context));
            let live: BTreeSet<Dot> = live.map(|leaf| leaf.dot).collect();
            if !live.is_empty() {
                expected.live.insert(path.clone(), live);
            }
        }
        for (path, runs) in &self.runs {
            for id in runs.0.keys().filter(|id| runs.is_run_live(**id, context)) {
                let shown = (id.1, runs.left(*id, context));
                expected.runs.insert((path.clone(), id.0), shown);
            }
        }
        expected
    }

    /// Returns true if a replica with `context` reflects the event `dot`, or events that superseded
    /// it.
    ///
    /// This is the atomicity guarantee: a replica that has one event of a transaction reflects all
    /// of them. Unrecorded events count as reflected.
    pub fn reflects(&self, dot: Dot, context: &Context) -> bool {
        let Some((path, kind)) = self.events.get(&dot) else {
            return true;
        };
        if context.contains(dot) {
            return true;
        }
        if kind.removes() && !self.is_removal_reflected(dot, path, context) {
            return false;
        }
        match *kind {
            Kind::Remove => true,
            Kind::Write => {
                let at_path = self.leaves.get(path).into_iter().flatten();
                at_path
                    .filter(|leaf| leaf.dot == dot)
                    .all(|leaf| leaf.is_removed(context))
            }
            Kind::Count { start, .. } => {
                let (runs, id) = (self.runs.get(path), (dot.replica, start));
                runs.is_none_or(|runs| {
                    runs.is_inherited(id, context)
                        || runs.newest(id, context) > dot.seq
                        || runs.cut(id, context) >= dot.seq
                })
            }
        }
    }

    /// Returns true if the event `dot` is observable in `context`, either directly or as part of a
    /// later counter total.
    pub fn shows(&self, dot: Dot, context: &Context) -> bool {
        let run = self.events.get(&dot).and_then(|(path, kind)| match *kind {
            Kind::Count { start, .. } => Some((self.runs.get(path)?, (dot.replica, start))),
            _ => None,
        });
        let goes_on = |(runs, id): (&Runs, RunId)| {
            let newest = runs.newest(id, context);
            (newest > dot.seq || runs.is_inherited(id, context)) && runs.cut(id, context) < dot.seq
        };
        context.contains(dot) || run.is_some_and(goes_on)
    }

    /// Extracts the observable state from a replica's tree.
    pub fn actual(root: &Node) -> Visible {
        let mut visible = Visible::default();
        root.visit(
            &mut Vec::new(),
            &mut |path: &[Name], entry| match entry.value {
                ValueRef::Run(run) => {
                    let shown = (run.start, run.amount());
                    visible.runs.insert((path.into(), entry.dot.replica), shown);
                }
                ValueRef::Unit | ValueRef::Bytes(_) => {
                    visible
                        .live
                        .entry(path.into())
                        .or_default()
                        .insert(entry.dot);
                }
            },
        );
        visible
    }

    /// Marks everything at or below `path` that is in `seen` as voided by `dot`.
    fn record_removal(&mut self, dot: Dot, path: &Path, seen: &Context) {
        let below = |at: &Path| at.starts_with(path);
        let leaves = self.leaves.range_mut(path.clone()..);
        for (_, leaves) in leaves.take_while(|(at, _)| below(at)) {
            for leaf in leaves.iter_mut().filter(|leaf| seen.contains(leaf.dot)) {
                leaf.removers.push(dot);
            }
        }
        let runs = self.runs.range_mut(path.clone()..);
        for (_, runs) in runs.take_while(|(at, _)| below(at)) {
            let up_to = |id: &RunId| runs.newest(*id, seen).max(runs.cut(*id, seen));
            let up_to: Vec<u64> = runs.0.keys().map(up_to).collect();
            let runs = runs.0.values_mut().zip(up_to);
            for (run, up_to) in runs.filter(|(_, up_to)| *up_to > 0) {
                let at = run
                    .cuts
                    .partition_point(|cut| Reverse(cut.0) < Reverse(up_to));
                run.cuts.insert(at, (up_to, dot));
            }
        }
    }

    /// Returns true if the removal `dot` would change nothing on a replica with `context`, because
    /// everything that it removes is either unknown there or already removed.
    fn is_removal_reflected(&self, dot: Dot, path: &Path, context: &Context) -> bool {
        let below = |at: &Path| at.starts_with(path);
        let leaves = self.leaves.range(path.clone()..);
        let mut leaves = leaves.take_while(|(at, _)| below(at));
        let is_of_dot = |leaf: &Leaf| leaf.removers.contains(&dot) && leaf.is_live(context);
        if leaves.any(|(_, leaves)| leaves.iter().any(is_of_dot)) {
            return false;
        }
        let runs = self.runs.range(path.clone()..);
        let runs = runs.take_while(|(at, _)| below(at));
        let mut runs = runs.flat_map(|(_, runs)| runs.0.iter().map(move |run| (runs, run)));
        runs.all(|(runs, (id, run))| {
            let up_to = run.cuts.iter().find(|cut| cut.1 == dot);
            let up_to = up_to.map_or(0, |cut| cut.0);
            up_to.min(runs.newest(*id, context)) <= runs.cut(*id, context)
        })
    }
}

impl Leaf {
    fn is_live(&self, context: &Context) -> bool {
        context.contains(self.dot) && !self.is_removed(context)
    }

    fn is_removed(&self, context: &Context) -> bool {
        self.removers.iter().any(|e| context.contains(*e))
    }
}

impl Run {
    fn push(&mut self, seq: u64, n: i128) {
        let (last, total) = self.totals.last().copied().unwrap_or_default();
        assert!(
            last < seq,
            "increment {seq} was recorded after increment {last}"
        );
        self.totals.push((seq, total + n));
    }

    fn total_at(&self, seq: u64) -> i128 {
        let at = self.totals.partition_point(|total| total.0 <= seq);
        at.checked_sub(1).map_or(0, |last| self.totals[last].1)
    }
}

impl Runs {
    /// Returns true if `context` contains an event of the counter run that took over run `id`.
    fn is_inherited(&self, id: RunId, context: &Context) -> bool {
        let heir = self.0.get(&id).and_then(|run| run.heir);
        heir.is_some_and(|(heir, _)| self.newest(heir, context) > 0)
    }

    /// Returns the newest sequence number of the counter run `id` in `context`, or 0 if there is
    /// none.
    fn newest(&self, id: RunId, context: &Context) -> u64 {
        let Some(run) = self.0.get(&id) else { return 0 };
        if let Some((heir, newest)) = run.heir
            && self.newest(heir, context) > 0
        {
            return newest;
        }
        let mut newest_first = run.totals.iter().rev().map(|total| total.0);
        newest_first
            .find(|seq| context.contains(Dot::new(id.0, *seq)))
            .unwrap_or(0)
    }

    /// Returns the sequence number up to which the increments of the counter run `id` are removed
    /// in `context`, or 0 if none are.
    fn cut(&self, id: RunId, context: &Context) -> u64 {
        let cuts = self.0.get(&id).map_or(&[][..], |run| &run.cuts);
        let cut = cuts.iter().find(|cut| context.contains(cut.1));
        cut.map_or(0, |cut| cut.0)
    }

    /// Returns true if part of the counter run `id` is live in `context` and has not been taken
    /// over by another run.
    fn is_run_live(&self, id: RunId, context: &Context) -> bool {
        self.newest(id, context) > self.cut(id, context) && !self.is_inherited(id, context)
    }

    /// Returns the sum of the counter run's live increments, including inherited ones.
    fn left(&self, id: RunId, context: &Context) -> i128 {
        let Some(run) = self.0.get(&id) else { return 0 };
        let newest = self.newest(id, context);
        let own = run.total_at(newest) - run.total_at(self.cut(id, context));
        let inherited = run.inherited.iter();
        let inherited = inherited.map(|id| self.left(*id, context));
        own + inherited.sum::<i128>()
    }
}
