//! Traffic by kind of frame.

use crate::wire::frame::{Body, Frame, SyncKind};

/// Frames of one kind, in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// How many.
    pub frames: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Traffic {
    pub(crate) fn count(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes as u64;
    }
}

/// Frames of one direction, by their kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrafficByKind {
    /// Greetings of processes.
    pub hello: Traffic,
    /// Hashes of contexts, sent to compare.
    pub digest: Traffic,
    /// Answers that a hash is equal.
    pub same: Traffic,
    /// Contexts, sent to be given what is missing.
    pub want: Traffic,
    /// Data that was asked for.
    pub exchange: Traffic,
    /// Data that was pushed.
    pub flush: Traffic,
    /// Reconciliations: questions, answers and data.
    pub comparison: Traffic,
    /// Acknowledgements of data.
    pub ack: Traffic,
    /// Questions for contexts, of barriers.
    pub query: Traffic,
    /// Answers to those.
    pub answer: Traffic,
    /// Questions and answers about what may be sealed.
    pub seal: Traffic,
    /// Frames of kinds that this version does not know.
    pub unknown: Traffic,
}

impl TrafficByKind {
    /// All kinds with their names, in the order of the fields.
    pub fn kinds(&self) -> [(&'static str, Traffic); 12] {
        [
            ("hello", self.hello),
            ("digest", self.digest),
            ("same", self.same),
            ("want", self.want),
            ("exchange", self.exchange),
            ("flush", self.flush),
            ("comparison", self.comparison),
            ("ack", self.ack),
            ("query", self.query),
            ("answer", self.answer),
            ("seal", self.seal),
            ("unknown", self.unknown),
        ]
    }

    pub(crate) fn of(&mut self, frame: &Frame) -> &mut Traffic {
        let body = match frame {
            Frame::Hello { .. } => return &mut self.hello,
            Frame::Unknown(_) => return &mut self.unknown,
            Frame::Bound { body, .. } => body,
        };
        match body {
            Body::Features(..) | Body::Clock(_) => &mut self.hello,
            Body::Digest { .. } => &mut self.digest,
            Body::Same(_) => &mut self.same,
            Body::Want { .. } => &mut self.want,
            Body::Data(data) => match data.kind {
                SyncKind::Ordinary => &mut self.exchange,
                SyncKind::Push => &mut self.flush,
                SyncKind::Reconciliation => &mut self.comparison,
            },
            Body::Differs { .. } => &mut self.comparison,
            Body::Ack(_) | Body::Kept(_) => &mut self.ack,
            Body::Query { .. } | Body::Confirm { .. } => &mut self.query,
            Body::Answer { .. } => &mut self.answer,
            Body::SealAsk { .. } | Body::SealAnswer { .. } => &mut self.seal,
        }
    }
}
