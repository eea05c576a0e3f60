//! Automerge. Strings are scalars and not collaborative text, as with the other libraries.

use anyhow::{Context, Result, bail};
use automerge::sync::{Message, State, SyncDoc};
use automerge::transaction::Transactable;
use automerge::{ActorId, AutoCommit, ObjId, ObjType, ROOT, ReadDoc, Value};

use super::{Document, Replica};
use crate::model::{Board, Card, CardChange, Entry, Log, Playlist, PlaylistEdit};

/// The key of the list in the root map.
const LIST: &str = "r";

/// More round trips than a sync needs.
const MAX_ROUNDS: usize = 8;

/// A document, and what it knows of its sync peer.
pub(crate) struct Automerge(AutoCommit, State);

impl Automerge {
    fn commit(&mut self) -> Result<Vec<u8>> {
        let change = self.0.get_last_local_change().context("nothing changed")?;
        Ok(change.raw_bytes().to_vec())
    }

    /// Delivers the next sync message, if there is one, and returns its size.
    fn send(&mut self, to: &mut Self) -> Result<usize> {
        let Some(message) = self.0.sync().generate_sync_message(&mut self.1) else {
            return Ok(0);
        };
        let bytes = message.encode();
        to.0.sync()
            .receive_sync_message(&mut to.1, Message::decode(&bytes)?)?;
        Ok(bytes.len())
    }

    fn child(&self, key: &str) -> Result<ObjId> {
        Ok(self.0.get(ROOT, key)?.context("missing object")?.1)
    }

    fn get(&self, map: &ObjId, key: &str) -> Result<Value<'_>> {
        Ok(self.0.get(map, key)?.context("missing key")?.0)
    }

    fn get_or_create_list(&mut self) -> Result<ObjId> {
        match self.0.get(ROOT, LIST)? {
            Some((_, list)) => Ok(list),
            None => Ok(self.0.put_object(ROOT, LIST, ObjType::List)?),
        }
    }

    fn list<T>(&self, element: fn(Value<'_>) -> Result<T>) -> Result<Vec<T>> {
        self.0
            .list_range(self.child(LIST)?, ..)
            .map(|item| element(item.value.into()))
            .collect()
    }
}

impl Replica for Automerge {
    fn new(id: u128) -> Result<Self> {
        Ok(Self(AutoCommit::new().with_actor(actor(id)), State::new()))
    }

    fn load(file: &[u8], id: u128) -> Result<Self> {
        Ok(Self(
            AutoCommit::load(file)?.with_actor(actor(id)),
            State::new(),
        ))
    }

    fn save(&mut self) -> Result<Vec<u8>> {
        Ok(self.0.save())
    }

    fn restart(&mut self, id: u128) -> Result<()> {
        self.0.set_actor(actor(id));
        Ok(())
    }

    fn sync(&mut self, server: &mut Self) -> Result<Option<usize>> {
        let mut bytes = 0;
        for _ in 0..MAX_ROUNDS {
            match self.send(server)? + server.send(self)? {
                0 => return Ok(Some(bytes)),
                sent => bytes += sent,
            }
        }
        bail!("the sync does not end")
    }

    fn apply(&mut self, deltas: &[Vec<u8>]) -> Result<()> {
        self.0.load_incremental(&deltas.concat())?;
        Ok(())
    }
}

impl Document<Log<String>> for Automerge {
    fn edit(&mut self, message: &String) -> Result<Vec<u8>> {
        let log = self.get_or_create_list()?;
        self.0.insert(&log, self.0.length(&log), message)?;
        self.commit()
    }

    fn read(&self) -> Result<Log<String>> {
        self.list(string).map(Log)
    }
}

impl Document<Log<u32>> for Automerge {
    fn edit(&mut self, number: &u32) -> Result<Vec<u8>> {
        let log = self.get_or_create_list()?;
        self.0.insert(&log, self.0.length(&log), *number)?;
        self.commit()
    }

    fn read(&self) -> Result<Log<u32>> {
        self.list(number).map(Log)
    }
}

impl Document<Playlist> for Automerge {
    fn edit(&mut self, edit: &PlaylistEdit) -> Result<Vec<u8>> {
        let songs = self.get_or_create_list()?;
        match edit {
            PlaylistEdit::Insert { index, song } => self.0.insert(&songs, *index, song)?,
            PlaylistEdit::Remove { index } => self.0.delete(&songs, *index)?,
            PlaylistEdit::Move { from, to, song } => {
                self.0.delete(&songs, *from)?;
                self.0.insert(&songs, *to, song)?;
            }
        }
        self.commit()
    }

    fn read(&self) -> Result<Playlist> {
        self.list(string).map(Playlist)
    }
}

impl Document<Board> for Automerge {
    fn edit(&mut self, (id, change): &(String, CardChange)) -> Result<Vec<u8>> {
        match change {
            CardChange::Add(new) => {
                let card = self.0.put_object(ROOT, id, ObjType::Map)?;
                self.0.put(&card, "title", &new.title)?;
                self.0.put(&card, "column", &new.column)?;
                self.0.put(&card, "done", new.done)?;
            }
            CardChange::Title(title) => self.0.put(self.child(id)?, "title", title)?,
            CardChange::Column(column) => self.0.put(self.child(id)?, "column", column)?,
            CardChange::Done(done) => self.0.put(self.child(id)?, "done", *done)?,
            CardChange::Delete => self.0.delete(ROOT, id)?,
        }
        self.commit()
    }

    fn read(&self) -> Result<Board> {
        let mut board = Board::default();
        for item in self.0.map_range(ROOT, ..) {
            let fields = item.id();
            let card = Card {
                title: string(self.get(&fields, "title")?)?,
                column: string(self.get(&fields, "column")?)?,
                done: self
                    .get(&fields, "done")?
                    .as_bool()
                    .context("expected a boolean")?,
            };
            board.0.insert(item.key.into_owned(), card);
        }
        Ok(board)
    }
}

impl Document<Entry> for Automerge {
    fn edit(&mut self, number: &u32) -> Result<Vec<u8>> {
        self.0.put(ROOT, Entry::KEY, *number)?;
        self.commit()
    }

    fn read(&self) -> Result<Entry> {
        number(self.get(&ROOT, Entry::KEY)?).map(Entry)
    }
}

fn actor(id: u128) -> ActorId {
    ActorId::from(id.to_le_bytes())
}

fn string(value: Value<'_>) -> Result<String> {
    value.into_string().ok().context("expected a string")
}

fn number(value: Value<'_>) -> Result<u32> {
    Ok(value.as_u64().context("expected a number")?.try_into()?)
}
