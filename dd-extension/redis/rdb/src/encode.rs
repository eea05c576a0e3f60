//! Encodes a value as a `DUMP` payload.

use dd_redis_types::Blob;

use crate::output::{Version, write_number, write_text};
use crate::stream::encode_stream;
use crate::{Object, checksum, kind};

/// Returns the payload for `object`.
pub fn encode(object: &Object, version: Version) -> Vec<u8> {
    let mut out = Vec::new();
    let mut begin = |kind, len: usize| {
        out.push(kind);
        write_number(len as u64, &mut out);
    };
    match object {
        Object::Text(text) => {
            out.push(kind::STRING);
            write_text(text, &mut out);
        }
        Object::List(items) => {
            begin(kind::LIST, items.len());
            for Blob(item) in items {
                write_text(item, &mut out);
            }
        }
        Object::Set(members) => {
            begin(kind::SET, members.len());
            for member in members {
                write_text(member, &mut out);
            }
        }
        Object::Hash(fields) => {
            begin(kind::HASH, fields.len());
            for (field, value) in fields {
                write_text(field, &mut out);
                write_text(value, &mut out);
            }
        }
        Object::Scores(scores) => {
            begin(kind::SORTED_SET, scores.len());
            for (member, score) in scores {
                write_text(member, &mut out);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        Object::Stream(stream) => encode_stream(stream, version, &mut out),
    }
    out.extend_from_slice(&(version as u16).to_le_bytes());
    let sum = checksum(0, &out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}
