//! The documents as plain Rust values, which define what each edit must do.

use std::collections::BTreeMap;

pub(crate) trait Model: Default + PartialEq + 'static {
    type Edit;

    fn apply(&mut self, edit: &Self::Edit);
}

/// A list to which each edit appends an element.
#[derive(Default, PartialEq)]
pub(crate) struct Log<T>(pub(crate) Vec<T>);

impl<T: Clone + Default + PartialEq + 'static> Model for Log<T> {
    type Edit = T;

    fn apply(&mut self, element: &T) {
        self.0.push(element.clone());
    }
}

/// A list of song IDs.
#[derive(Default, PartialEq)]
pub(crate) struct Playlist(pub(crate) Vec<String>);

pub(crate) enum PlaylistEdit {
    Insert {
        index: usize,
        song: String,
    },
    Remove {
        index: usize,
    },
    /// Moves `song` so that its index becomes `to`.
    Move {
        from: usize,
        to: usize,
        #[cfg_attr(
            not(feature = "peers"),
            expect(dead_code, reason = "only others reinsert it")
        )]
        song: String,
    },
}

impl Model for Playlist {
    type Edit = PlaylistEdit;

    fn apply(&mut self, edit: &PlaylistEdit) {
        match edit {
            PlaylistEdit::Insert { index, song } => self.0.insert(*index, song.clone()),
            PlaylistEdit::Remove { index } => {
                self.0.remove(*index);
            }
            PlaylistEdit::Move { from, to, .. } => {
                let song = self.0.remove(*from);
                self.0.insert(*to, song);
            }
        }
    }
}

/// Cards by ID. The fields of a card change independently.
#[derive(Default, PartialEq)]
pub(crate) struct Board(pub(crate) BTreeMap<String, Card>);

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Card {
    pub(crate) title: String,
    pub(crate) column: String,
    pub(crate) done: bool,
}

pub(crate) enum CardChange {
    Add(Card),
    Title(String),
    Column(String),
    Done(bool),
    Delete,
}

impl Model for Board {
    type Edit = (String, CardChange);

    fn apply(&mut self, (id, change): &Self::Edit) {
        let card = self.0.entry(id.clone()).or_default();
        match change {
            CardChange::Add(new) => card.clone_from(new),
            CardChange::Title(title) => card.title.clone_from(title),
            CardChange::Column(column) => card.column.clone_from(column),
            CardChange::Done(done) => card.done = *done,
            CardChange::Delete => {
                self.0.remove(id);
            }
        }
    }
}

/// A number in a map, which each edit overwrites.
#[derive(Default, PartialEq)]
pub(crate) struct Entry(pub(crate) u32);

impl Entry {
    pub(crate) const KEY: &str = "v";
}

impl Model for Entry {
    type Edit = u32;

    fn apply(&mut self, number: &u32) {
        self.0 = *number;
    }
}
