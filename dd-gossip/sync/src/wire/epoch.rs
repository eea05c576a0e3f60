//! The body of an epoch frame, which tells a peer whose history the sender's data continues.
//!
//! ```text
//! epoch = flags (number process)? basis?    later versions may append fields
//! ```

use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use crdt_core::{Context, ReplicaId};
use dd_gossip_types::rng::mix;

const WANTS_REPLY: u8 = 1;
const HAS_EPOCH: u8 = 2;
const HAS_BASIS: u8 = 4;
const IS_CONFIRMED: u8 = 8;

/// A term whose primary has begun to serve. Epochs are ordered like their terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch {
    /// The number of the term.
    pub number: u64,
    /// The process that holds the term.
    pub primary: ReplicaId,
}

/// The greatest epoch in a replica's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochReport {
    /// `None` if the data has no epoch.
    pub epoch: Option<Epoch>,
    /// The events with which the epoch began, without seals. `None` unless the replica has them all.
    pub basis: Option<Context>,
    /// Whether the epoch's primary has recorded that a majority has the epoch.
    pub is_confirmed: bool,
}

/// An [`EpochReport`] without the events of its basis. That of a process never decreases.
pub type EpochRank = (Option<Epoch>, bool, bool);

impl EpochReport {
    /// Returns what orders the reports of one process.
    pub fn rank(&self) -> EpochRank {
        (self.epoch, self.basis.is_some(), self.is_confirmed)
    }

    /// Returns the epoch with its basis, if the replica has all of that.
    pub fn whole(&self) -> Option<(Epoch, &Context)> {
        self.epoch.zip(self.basis.as_ref())
    }

    /// Returns the number that is added to the `bind` of the data frames that follow this report.
    pub fn tag(&self) -> u64 {
        self.epoch.map_or(0, |Epoch { number, primary }| {
            let is_whole = self.basis.is_some().into();
            let parts = [number, primary.node(), primary.incarnation(), is_whole];
            parts.into_iter().fold(0, |tag, part| mix(tag ^ part))
        })
    }

    pub(super) fn encode(&self, wants_reply: bool, w: &mut Writer) {
        w.byte(
            u8::from(wants_reply) * WANTS_REPLY
                + u8::from(self.epoch.is_some()) * HAS_EPOCH
                + u8::from(self.basis.is_some()) * HAS_BASIS
                + u8::from(self.is_confirmed) * IS_CONFIRMED,
        );
        if let Some(epoch) = self.epoch {
            w.varint(epoch.number);
            w.raw(&epoch.primary.to_bytes());
        }
        if let Some(basis) = &self.basis {
            basis.encode(w);
        }
    }

    /// Returns the report, and whether its sender wants a reply.
    pub(super) fn decode(r: &mut Reader<'_>) -> Result<(Self, bool), DecodeError> {
        let flags = r.byte()?;
        let mut report = Self {
            is_confirmed: flags & IS_CONFIRMED != 0,
            ..Self::default()
        };
        if flags & HAS_EPOCH != 0 {
            let (number, primary) = (r.varint()?, ReplicaId::from_bytes(r.array()?));
            report.epoch = Some(Epoch { number, primary });
        }
        if flags & HAS_BASIS != 0 {
            report.basis = Some(Context::decode(r)?);
        }
        Ok((report, flags & WANTS_REPLY != 0))
    }
}
