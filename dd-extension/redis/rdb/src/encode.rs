//! Encodes a value element by element, for a `DUMP` payload or a snapshot file.

use std::convert::Infallible;

use dd_redis_types::Blob;

use crate::output::{Output, Version, write_number, write_text};
use crate::{Object, checksum, kind};

/// Writes one value. Each method for a collection takes its length and its elements, and stops at
/// the first element that is an error.
pub struct Encoder<'a, O> {
    pub(crate) out: &'a mut O,
    /// The key, which a snapshot file has between the type and the value.
    key: Option<&'a [u8]>,
    pub(crate) version: Version,
}

impl<'a, O: Output> Encoder<'a, O> {
    /// Creates an encoder for the value of `key` in a snapshot file.
    pub fn for_key(out: &'a mut O, key: &'a [u8]) -> Self {
        Self {
            out,
            key: Some(key),
            version: Version::Redis70,
        }
    }

    pub(crate) fn begin(&mut self, type_byte: u8) {
        self.out.put(&[type_byte]);
        if let Some(key) = self.key {
            write_text(key, self.out);
        }
    }

    /// Writes a string.
    pub fn string(mut self, text: &[u8]) {
        self.begin(kind::STRING);
        write_text(text, self.out);
    }

    /// Writes a string of `len` bytes that consists of `pieces`.
    pub fn long_string(mut self, len: usize, pieces: impl Iterator<Item: AsRef<[u8]>>) {
        self.begin(kind::STRING);
        write_number(len as u64, self.out);
        pieces.for_each(|piece| self.out.put(piece.as_ref()));
    }

    /// Writes a list.
    pub fn list<T: AsRef<[u8]>, E>(
        self,
        len: usize,
        items: impl Iterator<Item = Result<T, E>>,
    ) -> Result<(), E> {
        self.collection(kind::LIST, len, items, |item, out| {
            write_text(item.as_ref(), out)
        })
    }

    /// Writes a set.
    pub fn set<T: AsRef<[u8]>, E>(
        self,
        len: usize,
        members: impl Iterator<Item = Result<T, E>>,
    ) -> Result<(), E> {
        self.collection(kind::SET, len, members, |member, out| {
            write_text(member.as_ref(), out)
        })
    }

    /// Writes a hash.
    pub fn hash<F: AsRef<[u8]>, V: AsRef<[u8]>, E>(
        self,
        len: usize,
        fields: impl Iterator<Item = Result<(F, V), E>>,
    ) -> Result<(), E> {
        self.collection(kind::HASH, len, fields, |(field, value), out| {
            write_text(field.as_ref(), out);
            write_text(value.as_ref(), out);
        })
    }

    /// Writes a sorted set.
    pub fn sorted_set<T: AsRef<[u8]>, E>(
        self,
        len: usize,
        scores: impl Iterator<Item = Result<(T, f64), E>>,
    ) -> Result<(), E> {
        self.collection(kind::SORTED_SET, len, scores, |(member, score), out| {
            write_text(member.as_ref(), out);
            out.put(&score.to_le_bytes());
        })
    }

    fn collection<T, E>(
        mut self,
        type_byte: u8,
        len: usize,
        mut elements: impl Iterator<Item = Result<T, E>>,
        write: impl Fn(T, &mut O),
    ) -> Result<(), E> {
        self.begin(type_byte);
        write_number(len as u64, self.out);
        elements.try_for_each(|element| element.map(|element| write(element, self.out)))
    }
}

/// Returns the payload of the value that `write` encodes.
pub fn payload<T, E>(
    version: Version,
    write: impl FnOnce(Encoder<'_, Vec<u8>>) -> Result<T, E>,
) -> Result<Vec<u8>, E> {
    let mut out = Vec::new();
    write(Encoder {
        out: &mut out,
        key: None,
        version,
    })?;
    out.extend_from_slice(&(version as u16).to_le_bytes());
    let sum = checksum(0, &out);
    out.extend_from_slice(&sum.to_le_bytes());
    Ok(out)
}

/// Returns the payload for `object`.
pub fn encode(object: &Object, version: Version) -> Vec<u8> {
    let Ok(payload) = payload::<(), Infallible>(version, |to| match object {
        Object::Text(text) => {
            to.string(text);
            Ok(())
        }
        Object::List(all) => to.list(all.len(), all.iter().map(|Blob(item)| Ok(item))),
        Object::Set(all) => to.set(all.len(), all.iter().map(Ok)),
        Object::Hash(all) => to.hash(all.len(), all.iter().map(|(name, text)| Ok((name, text)))),
        Object::Scores(all) => to.sorted_set(
            all.len(),
            all.iter().map(|(name, score)| Ok((name, *score))),
        ),
        Object::Stream(stream) => {
            let entries = stream.entries.iter();
            let entries = entries.map(|(id, all)| (*id, all.iter().map(|it| &it.0[..]).collect()));
            to.stream(
                entries,
                stream.end,
                stream.groups.len(),
                stream.groups.iter().map(Ok),
            )
        }
    });
    payload
}
