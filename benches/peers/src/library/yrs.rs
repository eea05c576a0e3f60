//! yrs. Deltas use its v1 encoding, and files the column-based v2, which suits whole documents.

use anyhow::{Context, Result};
use yrs::updates::decoder::Decode;
use yrs::{
    Any, Array, Doc, Map, MapPrelim, MapRef, Out, ReadTxn, StateVector, Transact, TransactionMut,
    Update, WriteTxn,
};

use super::{Document, Replica};
use crate::model::{Board, Card, CardChange, Entry, Log, Playlist, PlaylistEdit};

/// The name of the root type. It is short, because some deltas repeat it.
const ROOT: &str = "r";
/// The size of the client IDs that yrs generates.
const ID_BITS: u32 = 53;

pub(crate) struct Yrs(Doc);

impl Yrs {
    fn update(
        &self,
        update: impl FnOnce(&mut TransactionMut<'_>) -> Result<()>,
    ) -> Result<Vec<u8>> {
        let mut txn = self.0.transact_mut();
        update(&mut txn)?;
        Ok(txn.encode_update_v1())
    }

    fn list<T: TryFrom<Out>>(&self) -> Result<Vec<T>> {
        let list = self.0.get_or_insert_array(ROOT);
        list.iter(&self.0.transact()).map(cast).collect()
    }
}

impl Replica for Yrs {
    fn new(id: u128) -> Result<Self> {
        Ok(Self(Doc::with_client_id(id as u64 % (1 << ID_BITS))))
    }

    fn load(file: &[u8], id: u128) -> Result<Self> {
        let Self(doc) = Self::new(id)?;
        doc.transact_mut().apply_update(Update::decode_v2(file)?)?;
        Ok(Self(doc))
    }

    fn save(&mut self) -> Result<Vec<u8>> {
        Ok(self
            .0
            .transact()
            .encode_state_as_update_v2(&StateVector::default()))
    }

    fn restart(&mut self, id: u128) -> Result<()> {
        *self = Self::load(&self.save()?, id)?;
        Ok(())
    }

    fn apply(&mut self, deltas: &[Vec<u8>]) -> Result<()> {
        let mut txn = self.0.transact_mut();
        for delta in deltas {
            txn.apply_update(Update::decode_v1(delta)?)?;
        }
        Ok(())
    }
}

impl<T> Document<Log<T>> for Yrs
where
    T: Into<Any> + TryFrom<Out> + Clone + Default + PartialEq + 'static,
{
    fn edit(&mut self, element: &T) -> Result<Vec<u8>> {
        self.update(|txn| {
            txn.get_or_insert_array(ROOT)
                .push_back(txn, element.clone());
            Ok(())
        })
    }

    fn read(&self) -> Result<Log<T>> {
        self.list().map(Log)
    }
}

impl Document<Playlist> for Yrs {
    fn edit(&mut self, edit: &PlaylistEdit) -> Result<Vec<u8>> {
        self.update(|txn| {
            let songs = txn.get_or_insert_array(ROOT);
            match edit {
                PlaylistEdit::Insert { index, song } => {
                    songs.insert(txn, *index as u32, song.as_str());
                }
                PlaylistEdit::Remove { index } => songs.remove(txn, *index as u32),
                PlaylistEdit::Move { from, to, song } => {
                    songs.remove(txn, *from as u32);
                    songs.insert(txn, *to as u32, song.as_str());
                }
            }
            Ok(())
        })
    }

    fn read(&self) -> Result<Playlist> {
        self.list().map(Playlist)
    }
}

impl Document<Board> for Yrs {
    fn edit(&mut self, (id, change): &(String, CardChange)) -> Result<Vec<u8>> {
        self.update(|txn| {
            let cards = txn.get_or_insert_map(ROOT);
            match change {
                CardChange::Add(new) => {
                    let card = cards.insert(txn, id.as_str(), MapPrelim::default());
                    card.insert(txn, "title", new.title.as_str());
                    card.insert(txn, "column", new.column.as_str());
                    card.insert(txn, "done", new.done);
                }
                CardChange::Title(title) => {
                    get::<MapRef>(&cards, txn, id)?.insert(txn, "title", title.as_str());
                }
                CardChange::Column(column) => {
                    get::<MapRef>(&cards, txn, id)?.insert(txn, "column", column.as_str());
                }
                CardChange::Done(done) => {
                    get::<MapRef>(&cards, txn, id)?.insert(txn, "done", *done);
                }
                CardChange::Delete => {
                    cards.remove(txn, id);
                }
            }
            Ok(())
        })
    }

    fn read(&self) -> Result<Board> {
        let cards = self.0.get_or_insert_map(ROOT);
        let txn = self.0.transact();
        let mut board = Board::default();
        for (id, fields) in cards.iter(&txn) {
            let fields = cast(fields)?;
            let card = Card {
                title: get(&fields, &txn, "title")?,
                column: get(&fields, &txn, "column")?,
                done: get(&fields, &txn, "done")?,
            };
            board.0.insert(id.to_owned(), card);
        }
        Ok(board)
    }
}

impl Document<Entry> for Yrs {
    fn edit(&mut self, number: &u32) -> Result<Vec<u8>> {
        self.update(|txn| {
            txn.get_or_insert_map(ROOT).insert(txn, Entry::KEY, *number);
            Ok(())
        })
    }

    fn read(&self) -> Result<Entry> {
        let map = self.0.get_or_insert_map(ROOT);
        get(&map, &self.0.transact(), Entry::KEY).map(Entry)
    }
}

fn get<T: TryFrom<Out>>(map: &MapRef, txn: &impl ReadTxn, key: &str) -> Result<T> {
    cast(map.get(txn, key).context("missing key")?)
}

fn cast<T: TryFrom<Out>>(value: Out) -> Result<T> {
    T::try_from(value).ok().context("unexpected type")
}
