//! The identity of an item in a movable list.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use dd_crdt_causality::{Dot, ReplicaId, serde_bytes};
use dd_crdt_encoding::codec::DecodeError;
use dd_crdt_encoding::payload::Payload;
use dd_crdt_encoding::{Element, Name};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Length of an encoded id in bytes: the replica's id, and the big-endian sequence number.
const LEN: usize = ReplicaId::LEN + size_of::<u64>();

/// Identifies an item of a [`MovableList`](crate::MovableList) on all replicas, and is never reused.
///
/// It can be a set element, a map key or a payload, so other data can refer to an item. In JSON, it is
/// a base64 string. The order of ids says nothing about that of their items.
///
/// Only keep an id if its update has succeeded. Otherwise the next insertion can get the same one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemId(pub(super) Dot);

impl ItemId {
    pub(super) fn name(self) -> Name {
        self.with_encoded(Name::new)
    }

    pub(super) fn of_name(name: &[u8]) -> Option<Self> {
        let (replica, seq) = name.split_first_chunk()?;
        let seq = u64::from_be_bytes(seq.try_into().ok()?);
        Some(Self(Dot::new(ReplicaId::from_bytes(*replica), seq)))
    }
}

impl Element for ItemId {
    fn shape(out: &mut String) {
        out.push_str("item_id");
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.with_encoded(|bytes| out.extend_from_slice(bytes));
    }

    fn with_encoded<R>(&self, use_them: impl FnOnce(&[u8]) -> R) -> R {
        let mut bytes = [0; LEN];
        let (replica, seq) = bytes.split_at_mut(ReplicaId::LEN);
        replica.copy_from_slice(&self.0.replica.to_bytes());
        seq.copy_from_slice(&self.0.seq.to_be_bytes());
        use_them(&bytes)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::of_name(bytes)
    }

    fn encode_part(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        Self::of_name(bytes.split_off(..LEN)?)
    }
}

impl Payload for ItemId {}

impl Serialize for ItemId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.with_encoded(|bytes| serde_bytes::serialize(bytes, serializer))
    }
}

impl<'de> Deserialize<'de> for ItemId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde_bytes::deserialize(deserializer, "item id", |bytes| {
            Self::of_name(bytes).ok_or(DecodeError::Invalid("length of an item id"))
        })
    }
}

impl fmt::Debug for ItemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ItemId({:?})", self.0)
    }
}
