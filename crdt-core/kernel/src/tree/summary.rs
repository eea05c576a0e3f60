//! B+tree summaries, which let walks skip the parts of the tree that are irrelevant to them.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::tree::block::Cell;
use crate::tree::event::{EventHeaders, UnitEvents};
use crate::tree::packed::summarize;
use crate::tree::tables::Tables;

/// A summary of the subtrees in a B+tree node, including all their descendants.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    /// Number of top-level subtrees that contain anything live.
    pub(crate) live: u32,
    /// Number of live dots.
    pub(crate) dots: u32,
    /// Number of tombstones, apart from those of overwrites.
    pub(crate) tombstones: u32,
    /// Number of overwrites, whether or not they have been collected.
    pub(crate) overwrites: u32,
    /// Number of tombstones from events that inherited the counter runs of earlier incarnations.
    pub(crate) heirs: u32,
    /// Whether there may be a counter run. Stays set after the run is removed.
    pub(crate) has_runs: bool,
    /// An upper bound on the sequence numbers from each origin, including since-removed events.
    newest: Newest,
    /// Number of origins in `newest` when the summary was last recomputed.
    origins: u16,
}

/// `(origin index, sequence number)` pairs, optimized for the common case of a single writer.
#[derive(Clone, Debug, Default)]
enum Newest {
    #[default]
    None,
    One((u32, u64)),
    Many(Arc<[(u32, u64)]>),
}

/// A summary is recomputed once it lists more than twice its initial number of origins, plus this
/// slack. As nodes restart, most of their old incarnations no longer have any events here.
const STALE_ORIGIN_SLACK: usize = 16;

/// Number of origins in a summary above which new ones are added together. Adding a single one
/// copies all the others.
const FEW_ORIGINS: usize = 32;

impl Summary {
    /// Returns an upper bound on the sequence numbers from each origin, as sorted `(origin index,
    /// seq)` pairs. The bound may stem from an event that has since been removed.
    pub(crate) fn newest(&self) -> &[(u32, u64)] {
        match &self.newest {
            Newest::None => &[],
            Newest::One(one) => core::slice::from_ref(one),
            Newest::Many(many) => many,
        }
    }

    /// Returns `true` if there are no counter runs, and no tombstones but those of overwrites. The
    /// effect of a removal then depends only on which dots it has seen.
    pub(crate) fn has_only_dots(&self) -> bool {
        self.tombstones == 0 && !self.has_runs
    }

    /// Marks the summary as freshly recomputed.
    pub(crate) fn into_exact(mut self) -> Self {
        self.origins = u16::try_from(self.newest().len()).unwrap_or(u16::MAX);
        self
    }

    /// Returns `true` if many of the listed origins may no longer have any events here.
    pub(crate) fn is_stale(&self) -> bool {
        self.newest().len() > 2 * usize::from(self.origins) + STALE_ORIGIN_SLACK
    }

    #[inline]
    pub(crate) fn raise(&mut self, origin: u64, seq: u64) {
        match &mut self.newest {
            // Fast path: usually there is a single writer.
            Newest::One((index, newest)) if u64::from(*index) == origin => {
                *newest = seq.max(*newest)
            }
            _ => self.raise_slow(origin, seq),
        }
    }

    /// Like [`raise`](Self::raise), for each of the `(origin index, seq)` pairs `dots`.
    #[inline]
    pub(crate) fn raise_all(&mut self, dots: impl Iterator<Item = (u64, u64)>) {
        let mut new = Vec::new();
        for (origin, seq) in dots {
            self.raise_or_defer(origin, seq, &mut new);
        }
        self.add_origins(new);
    }

    /// Like [`raise`](Self::raise), but may leave an origin in `new` for
    /// [`add_origins`](Self::add_origins).
    #[inline]
    fn raise_or_defer(&mut self, origin: u64, seq: u64, new: &mut Vec<(u32, u64)>) {
        match &self.newest {
            Newest::Many(many)
                if many.len() > FEW_ORIGINS
                    && many
                        .binary_search_by_key(&origin, |(index, _)| (*index).into())
                        .is_err() =>
            {
                new.push((origin as u32, seq));
            }
            _ => self.raise(origin, seq),
        }
    }

    #[inline]
    fn add_origins(&mut self, new: Vec<(u32, u64)>) {
        if !new.is_empty() {
            self.add_origins_slow(new);
        }
    }

    #[cold]
    fn add_origins_slow(&mut self, mut new: Vec<(u32, u64)>) {
        new.extend_from_slice(self.newest());
        new.sort_by_key(|(origin, seq)| (*origin, core::cmp::Reverse(*seq)));
        new.dedup_by_key(|(origin, _)| *origin);
        self.newest = Newest::Many(new.into());
    }

    fn raise_slow(&mut self, origin: u64, seq: u64) {
        let origin = origin as u32;
        let known = self.newest();
        let at = known.binary_search_by_key(&origin, |(index, _)| *index);
        match (&mut self.newest, at) {
            (Newest::None, _) => self.newest = Newest::One((origin, seq)),
            (Newest::One(one), Ok(_)) => one.1 = one.1.max(seq),
            (Newest::Many(many), Ok(at)) if many[at].1 < seq => Arc::make_mut(many)[at].1 = seq,
            (Newest::Many(_), Ok(_)) => {}
            (_, Err(at)) => {
                let (before, after) = self.newest().split_at(at);
                let all = [before, &[(origin, seq)], after].concat();
                self.newest = Newest::Many(all.into());
            }
        }
    }

    /// Adds a top-level subtree, including its descendants.
    pub(crate) fn add_cell(&mut self, cell: Cell<'_>, tables: &Tables) {
        self.live += u32::from(cell.is_live());
        match cell {
            Cell::Packed(subtree) => summarize(self, tables, subtree),
            Cell::OutOfLine(subtree) => {
                self.add_events(&subtree.events);
                self.add(&subtree.below.summary);
            }
        }
    }

    /// Adds a top-level subtree that consists of a single live event with no payload.
    pub(crate) fn add_unit(&mut self, origin: u64, seq: u64) {
        self.live += 1;
        self.dots += 1;
        self.raise(origin, seq);
    }

    /// Adds the packed events of one path.
    pub(crate) fn add_events(&mut self, events: &[u8]) {
        let mut units = UnitEvents(events);
        for (origin, seq) in &mut units {
            self.dots += 1;
            self.raise(origin, seq);
        }
        let mut new = Vec::new();
        for event in EventHeaders(units.0) {
            self.dots += u32::from(event.is_live());
            self.tombstones += u32::from(event.has_counted_tombstone());
            self.overwrites += u32::from(event.is_overwrite());
            self.heirs += u32::from(event.starts_heir_run());
            self.has_runs |= event.has_run();
            self.raise_or_defer(event.origin, event.seq, &mut new);
        }
        self.add_origins(new);
    }

    /// Subtracts the counts of `other`. Leaves `newest` unchanged, since it is only an upper bound.
    pub(crate) fn subtract(&mut self, other: &Self) {
        self.live -= other.live;
        self.dots -= other.dots;
        self.tombstones -= other.tombstones;
        self.overwrites -= other.overwrites;
        self.heirs -= other.heirs;
    }

    /// Adds everything in `other` except `live`, because `other` may describe a different level of
    /// the tree.
    pub(crate) fn add(&mut self, other: &Self) {
        self.dots += other.dots;
        self.tombstones += other.tombstones;
        self.overwrites += other.overwrites;
        self.heirs += other.heirs;
        self.has_runs |= other.has_runs;
        let newest = other.newest().iter();
        self.raise_all(newest.map(|(origin, seq)| (u64::from(*origin), *seq)));
    }
}
