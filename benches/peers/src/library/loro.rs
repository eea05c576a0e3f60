//! Loro. The playlist is a movable list, and each card is a nested map.

use anyhow::{Context, Result, bail};
use loro::{Container, ExportMode, LoroDoc, LoroMap, LoroValue, ValueOrContainer};

use super::{Document, Replica};
use crate::model::{Board, Card, CardChange, Entry, Log, Playlist, PlaylistEdit};

/// The name of the root container. It is short, because deltas repeat it.
const ROOT: &str = "r";
/// Minimum number of deltas for `import_batch`. For the few of one turn, it is up to four times as
/// slow as single imports.
const MIN_BATCH: usize = 100;

/// With `SHALLOW`, the saved file has no history.
pub(crate) struct Loro<const SHALLOW: bool>(LoroDoc);

impl<const SHALLOW: bool> Loro<SHALLOW> {
    fn update(&self, update: impl FnOnce(&LoroDoc) -> Result<()>) -> Result<Vec<u8>> {
        let before = self.0.oplog_vv();
        update(&self.0)?;
        self.0.commit();
        Ok(self.0.export(ExportMode::updates(&before))?)
    }
}

impl<const SHALLOW: bool> Replica for Loro<SHALLOW> {
    fn new(id: u128) -> Result<Self> {
        let doc = LoroDoc::new();
        doc.set_peer_id(id as u64)?;
        Ok(Self(doc))
    }

    fn load(file: &[u8], id: u128) -> Result<Self> {
        let doc = LoroDoc::from_snapshot(file)?;
        doc.set_peer_id(id as u64)?;
        Ok(Self(doc))
    }

    fn save(&mut self) -> Result<Vec<u8>> {
        let mode = match SHALLOW {
            true => ExportMode::shallow_snapshot_owned(self.0.oplog_frontiers()),
            false => ExportMode::Snapshot,
        };
        Ok(self.0.export(mode)?)
    }

    fn restart(&mut self, id: u128) -> Result<()> {
        Ok(self.0.set_peer_id(id as u64)?)
    }

    fn apply(&mut self, deltas: &[Vec<u8>]) -> Result<()> {
        if deltas.len() >= MIN_BATCH {
            self.0.import_batch(deltas)?;
        } else {
            for delta in deltas {
                self.0.import(delta)?;
            }
        }
        Ok(())
    }
}

impl<const SHALLOW: bool> Document<Log<String>> for Loro<SHALLOW> {
    fn edit(&mut self, message: &String) -> Result<Vec<u8>> {
        self.update(|doc| Ok(doc.get_list(ROOT).push(message.as_str())?))
    }

    fn read(&self) -> Result<Log<String>> {
        list(&self.0.get_list(ROOT).get_value(), string).map(Log)
    }
}

impl<const SHALLOW: bool> Document<Log<u32>> for Loro<SHALLOW> {
    fn edit(&mut self, number: &u32) -> Result<Vec<u8>> {
        self.update(|doc| Ok(doc.get_list(ROOT).push(*number)?))
    }

    fn read(&self) -> Result<Log<u32>> {
        list(&self.0.get_list(ROOT).get_value(), number).map(Log)
    }
}

impl<const SHALLOW: bool> Document<Playlist> for Loro<SHALLOW> {
    fn edit(&mut self, edit: &PlaylistEdit) -> Result<Vec<u8>> {
        self.update(|doc| {
            let songs = doc.get_movable_list(ROOT);
            match edit {
                PlaylistEdit::Insert { index, song } => songs.insert(*index, song.as_str())?,
                PlaylistEdit::Remove { index } => songs.delete(*index, 1)?,
                PlaylistEdit::Move { from, to, .. } => songs.mov(*from, *to)?,
            }
            Ok(())
        })
    }

    fn read(&self) -> Result<Playlist> {
        list(&self.0.get_movable_list(ROOT).get_value(), string).map(Playlist)
    }
}

impl<const SHALLOW: bool> Document<Board> for Loro<SHALLOW> {
    fn edit(&mut self, (id, change): &(String, CardChange)) -> Result<Vec<u8>> {
        self.update(|doc| {
            let cards = doc.get_map(ROOT);
            match change {
                CardChange::Add(new) => {
                    let card = cards.insert_container(id, LoroMap::new())?;
                    card.insert("title", new.title.as_str())?;
                    card.insert("column", new.column.as_str())?;
                    card.insert("done", new.done)?;
                }
                CardChange::Title(title) => card(&cards, id)?.insert("title", title.as_str())?,
                CardChange::Column(name) => card(&cards, id)?.insert("column", name.as_str())?,
                CardChange::Done(done) => card(&cards, id)?.insert("done", *done)?,
                CardChange::Delete => cards.delete(id)?,
            }
            Ok(())
        })
    }

    fn read(&self) -> Result<Board> {
        let cards = self.0.get_map(ROOT).get_deep_value();
        let mut board = Board::default();
        for (id, fields) in cards.as_map().context("expected a map")?.iter() {
            let card = Card {
                title: string(&fields["title"])?,
                column: string(&fields["column"])?,
                done: *fields["done"].as_bool().context("expected a boolean")?,
            };
            board.0.insert(id.clone(), card);
        }
        Ok(board)
    }
}

impl<const SHALLOW: bool> Document<Entry> for Loro<SHALLOW> {
    fn edit(&mut self, number: &u32) -> Result<Vec<u8>> {
        self.update(|doc| Ok(doc.get_map(ROOT).insert(Entry::KEY, *number)?))
    }

    fn read(&self) -> Result<Entry> {
        number(&self.0.get_map(ROOT).get_value()[Entry::KEY]).map(Entry)
    }
}

fn card(cards: &LoroMap, id: &str) -> Result<LoroMap> {
    match cards.get(id) {
        Some(ValueOrContainer::Container(Container::Map(card))) => Ok(card),
        _ => bail!("missing card {id}"),
    }
}

fn list<T>(value: &LoroValue, element: fn(&LoroValue) -> Result<T>) -> Result<Vec<T>> {
    value
        .as_list()
        .context("expected a list")?
        .iter()
        .map(element)
        .collect()
}

fn string(value: &LoroValue) -> Result<String> {
    Ok(value.as_string().context("expected a string")?.to_string())
}

fn number(value: &LoroValue) -> Result<u32> {
    Ok(u32::try_from(
        *value.as_i64().context("expected a number")?,
    )?)
}
