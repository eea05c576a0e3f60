//! The edits of each workload, generated from a fixed seed.
//!
//! B1.8 and B3.1 follow the definitions in `js-lib/b1.js` and `js-lib/b3.js` of
//! <https://github.com/dmonad/crdt-benchmarks>.

use fastrand::Rng;

use crate::model::{Board, Card, CardChange, Entry, Log, Model, Playlist, PlaylistEdit};

/// Number of edits in a workload. This is the `N` of crdt-benchmarks.
const EDITS: u32 = 6000;
/// Number of songs or cards that are added before the other edits begin.
const INITIAL_ITEMS: u32 = 1000;
/// This gives 1000 IDs, as a year of three starts a day does.
const EDITS_PER_START: usize = 6;
const COLUMNS: [&str; 4] = ["backlog", "todo", "doing", "review"];

pub(crate) struct Workload<M: Model> {
    pub(crate) name: &'static str,
    pub(crate) writers: Writers,
    pub(crate) edits: Vec<M::Edit>,
    /// The correct results. There are several if the library picks the winner of a conflict.
    pub(crate) outcomes: Vec<M>,
}

impl<M: Model> Workload<M> {
    /// Returns `true` if the writer takes a new ID before the edit `number`.
    pub(crate) fn restarts_before(&self, number: usize) -> bool {
        self.writers == Writers::Restarting && number.is_multiple_of(EDITS_PER_START)
    }
}

/// Which devices make the edits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writers {
    /// One device writes, and a second one follows.
    One,
    /// Two devices take turns.
    Alternating,
    /// The same, and the writer restarts under a new ID every [`EDITS_PER_START`].
    Restarting,
    /// Each edit comes from its own device, which has seen no other edit.
    Concurrent,
}

pub(crate) fn chat() -> Workload<Log<String>> {
    sequential("chat", Writers::Alternating, |rng, _, _| {
        let words = rng.usize(2..=16);
        text(rng, words)
    })
}

pub(crate) fn playlist() -> Workload<Playlist> {
    sequential("playlist", Writers::Alternating, playlist_edit)
}

pub(crate) fn board() -> Workload<Board> {
    sequential("board", Writers::Alternating, board_edit)
}

pub(crate) fn aged_board() -> Workload<Board> {
    sequential("aged", Writers::Restarting, board_edit)
}

pub(crate) fn appended_numbers() -> Workload<Log<u32>> {
    sequential("B1.8", Writers::One, |rng, _, _| rng.u32(..1 << 31))
}

pub(crate) fn concurrent_writes() -> Workload<Entry> {
    let devices = 20 * EDITS.isqrt();
    Workload {
        name: "B3.1",
        writers: Writers::Concurrent,
        edits: (0..devices).collect(),
        outcomes: (0..devices).map(Entry).collect(),
    }
}

/// Builds a workload without conflicts. `next` gets the current state and the edit's number.
fn sequential<M: Model>(
    name: &'static str,
    writers: Writers,
    next: fn(&mut Rng, &M, u32) -> M::Edit,
) -> Workload<M> {
    let mut rng = Rng::with_seed(1);
    let mut model = M::default();
    let mut edits = Vec::new();
    for number in 0..EDITS {
        let edit = next(&mut rng, &model, number);
        model.apply(&edit);
        edits.push(edit);
    }
    Workload {
        name,
        writers,
        edits,
        outcomes: vec![model],
    }
}

fn playlist_edit(rng: &mut Rng, Playlist(songs): &Playlist, number: u32) -> PlaylistEdit {
    if number < INITIAL_ITEMS {
        return PlaylistEdit::Insert {
            index: songs.len(),
            song: id(rng),
        };
    }
    let index = rng.usize(..songs.len());
    match rng.u8(..10) {
        0..2 => PlaylistEdit::Insert {
            index,
            song: id(rng),
        },
        2..4 => PlaylistEdit::Remove { index },
        _ => PlaylistEdit::Move {
            from: index,
            to: (index + rng.usize(1..songs.len())) % songs.len(),
            song: songs[index].clone(),
        },
    }
}

/// Never writes the value that a field already has, because some libraries would skip that edit.
fn board_edit(rng: &mut Rng, Board(cards): &Board, number: u32) -> (String, CardChange) {
    if number < INITIAL_ITEMS || rng.u8(..10) == 0 {
        let card = Card {
            title: text(rng, 4),
            column: COLUMNS[0].to_owned(),
            done: false,
        };
        return (id(rng), CardChange::Add(card));
    }
    let (id, card) = rng
        .choice(cards)
        .expect("deletions are too rare to empty the board");
    let change = match rng.u8(..9) {
        0..3 => CardChange::Title(text(rng, 4)),
        3..6 => {
            let others = Vec::from_iter(COLUMNS.into_iter().filter(|name| *name != card.column));
            CardChange::Column(others[rng.usize(..others.len())].to_owned())
        }
        6..8 => CardChange::Done(!card.done),
        _ => CardChange::Delete,
    };
    (id.clone(), change)
}

fn id(rng: &mut Rng) -> String {
    (0..12).map(|_| rng.alphanumeric()).collect()
}

/// Returns compressible text: `words` words from a vocabulary of 1000.
fn text(rng: &mut Rng, words: usize) -> String {
    let words = (0..words).map(|_| {
        let mut letters = Rng::with_seed(rng.u64(..1000));
        String::from_iter((0..letters.usize(2..=8)).map(|_| letters.lowercase()))
    });
    Vec::from_iter(words).join(" ")
}
