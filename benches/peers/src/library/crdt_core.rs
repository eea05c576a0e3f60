//! `crdt-core`, with wall-clock timestamps. The playlist is a movable list.

use anyhow::{Context, Result, bail};
use crdt_core::{
    Causal, Crdt, Delta, EwFlag, FileWrite, List, LwwMap, LwwRegister, MovableList, OrMap, Payload,
    ReplicaId, Timestamp, record,
};
use fastrand::Rng;

use super::{Document, Replica, Stored};
use crate::model::{Board, Card, CardChange, Entry, Log, Playlist, PlaylistEdit};

/// The simulated clock's start, in milliseconds since the Unix epoch.
const START_MILLIS: u64 = 1_800_000_000_000;
/// The longest simulated pause between two edits. Regular pauses would compress too well.
const MAX_PAUSE_MILLIS: u64 = 2500;
/// More round trips than a sync needs.
const MAX_ROUNDS: usize = 8;

pub(crate) struct CrdtCore<T: Crdt> {
    value: Causal<T>,
    now_millis: u64,
}

impl<T: Crdt> CrdtCore<T> {
    /// Advances the clock to the next edit. All devices get the same times.
    fn tick(&mut self) {
        self.now_millis += Rng::with_seed(self.now_millis).u64(1..MAX_PAUSE_MILLIS);
    }

    fn update(&mut self, update: impl FnOnce(&mut T::Edit<'_>)) -> Result<Vec<u8>> {
        self.tick();
        let now = Timestamp::from_millis(self.now_millis);
        Ok(self.value.update_at(now, update)?.delta.encode())
    }
}

impl<T: Crdt> Replica for CrdtCore<T> {
    fn new(id: u128) -> Result<Self> {
        Ok(Self {
            value: Causal::new(ReplicaId::from_bytes(id.to_le_bytes())),
            now_millis: START_MILLIS,
        })
    }

    fn load(file: &[u8], id: u128) -> Result<Self> {
        Ok(Self {
            value: Causal::load(file, ReplicaId::from_bytes(id.to_le_bytes()))?,
            now_millis: START_MILLIS,
        })
    }

    fn save(&mut self) -> Result<Vec<u8>> {
        Ok(self.value.save())
    }

    fn restart(&mut self, id: u128) -> Result<()> {
        self.value = Self::load(&self.value.save(), id)?.value;
        Ok(())
    }

    fn sync(&mut self, server: &mut Self) -> Result<Option<usize>> {
        let mut bytes = 0;
        for _ in 0..MAX_ROUNDS {
            if !self.value.needs_sync("server") {
                return Ok(Some(bytes));
            }
            let request = self.value.sync_message("server");
            server.value.receive("device", &request)?;
            let response = server.value.sync_response("device");
            self.value.receive("server", &response)?;
            bytes += request.len() + response.len();
        }
        bail!("the sync does not end")
    }

    fn apply(&mut self, deltas: &[Vec<u8>]) -> Result<()> {
        for delta in deltas {
            self.tick();
            self.value.apply(&Delta::load(delta)?)?;
        }
        Ok(())
    }

    fn store_each(&mut self, deltas: &[Vec<u8>]) -> Result<Option<Stored>> {
        let mut stored = Stored::default();
        for delta in deltas {
            self.value.apply(&Delta::load(delta)?)?;
            let write = self.value.save_changes().context("nothing to save")?;
            match &write {
                FileWrite::Append { bytes, .. } => {
                    stored.file.extend(bytes);
                    stored.appended_bytes += bytes.len();
                }
                FileWrite::Replace(bytes) => {
                    stored.file.clone_from(bytes);
                    stored.rewritten_bytes += bytes.len();
                }
            }
            self.value.mark_saved(&write);
        }
        Ok(Some(stored))
    }
}

impl<T: Payload + Clone + Default + PartialEq + 'static> Document<Log<T>> for CrdtCore<List<T>> {
    fn edit(&mut self, element: &T) -> Result<Vec<u8>> {
        self.update(|log| log.push_back(element))
    }

    fn read(&self) -> Result<Log<T>> {
        Ok(Log(self.value.view().iter().collect::<Result<_, _>>()?))
    }
}

impl Document<Playlist> for CrdtCore<MovableList<LwwRegister<String>>> {
    fn edit(&mut self, edit: &PlaylistEdit) -> Result<Vec<u8>> {
        self.update(|songs| match edit {
            PlaylistEdit::Insert { index, song } => songs.insert(*index).1.set(song),
            PlaylistEdit::Remove { index } => _ = songs.id_at(*index).map(|id| songs.remove(id)),
            PlaylistEdit::Move { from, to, .. } => {
                _ = songs.id_at(*from).map(|id| songs.move_to(id, *to));
            }
        })
    }

    fn read(&self) -> Result<Playlist> {
        let songs = self.value.view().iter();
        let songs = songs.map(|(_, song)| song.get()?.context("missing song"));
        Ok(Playlist(songs.collect::<Result<_>>()?))
    }
}

record! {
    pub(crate) struct CardRecord: "card", CardView, CardEdit {
        title: LwwRegister<String>,
        column: LwwRegister<String>,
        done: EwFlag,
    }
}

impl Document<Board> for CrdtCore<OrMap<String, CardRecord>> {
    fn edit(&mut self, (id, change): &(String, CardChange)) -> Result<Vec<u8>> {
        self.update(|cards| match change {
            CardChange::Add(new) => {
                let mut card = cards.entry(id);
                card.title().set(&new.title);
                card.column().set(&new.column);
                card.done().set(new.done);
            }
            CardChange::Title(title) => cards.entry(id).title().set(title),
            CardChange::Column(column) => cards.entry(id).column().set(column),
            CardChange::Done(done) => cards.entry(id).done().set(*done),
            CardChange::Delete => {
                cards.remove(id);
            }
        })
    }

    fn read(&self) -> Result<Board> {
        let mut board = Board::default();
        for (id, fields) in self.value.view() {
            let card = Card {
                title: fields.title().get()?.context("missing title")?,
                column: fields.column().get()?.context("missing column")?,
                done: fields.done().is_on(),
            };
            board.0.insert(id, card);
        }
        Ok(board)
    }
}

impl Document<Entry> for CrdtCore<LwwMap<String, u32>> {
    fn edit(&mut self, number: &u32) -> Result<Vec<u8>> {
        self.update(|map| map.insert(Entry::KEY, number))
    }

    fn read(&self) -> Result<Entry> {
        self.value
            .view()
            .get(Entry::KEY)?
            .map(Entry)
            .context("missing entry")
    }
}
