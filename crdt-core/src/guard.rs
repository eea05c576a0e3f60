//! Lets a server refuse a message or a file before it decodes it.

use dd_crdt_encoding::codec::{DecodeError, Reader};
use dd_crdt_kernel::Expansion;

use crate::{Context, VersionVector};

/// The error with which a [`Guard`] refuses events.
pub(crate) const REFUSED: DecodeError = DecodeError::Limit("size of the decoded value");

/// Sees all events before they are decoded.
///
/// This is a trait so that a program without a server does not link the code that counts.
pub(crate) trait Guard {
    /// Checks an encoded unit. Fails with [`REFUSED`].
    fn check_unit(&mut self, unit: Reader<'_>) -> Result<(), DecodeError>;

    /// Checks a whole value. `contents` starts at its floor.
    fn check_whole(&mut self, contents: Reader<'_>) -> Result<(), DecodeError>;

    /// Receives the context of a message's sender, without which no events are merged or answered.
    fn note_sender(&mut self, _context: &Context) {}
}

/// Refuses nothing.
impl Guard for () {
    fn check_unit(&mut self, _: Reader<'_>) -> Result<(), DecodeError> {
        Ok(())
    }

    fn check_whole(&mut self, _: Reader<'_>) -> Result<(), DecodeError> {
        Ok(())
    }
}

/// Limits the [`Expansion`] of one message or file.
#[derive(Debug)]
pub struct Allowance {
    /// The limits.
    pub max: Expansion,
    /// What has been counted so far.
    pub used: Expansion,
    /// The context of the message's sender, if the receiver could work it out.
    pub sender: Option<Context>,
    known: Context,
}

impl Allowance {
    /// Creates an allowance for a receiver with the context `known`.
    pub fn new(max: Expansion, known: &Context) -> Self {
        Self {
            max,
            used: Expansion::default(),
            sender: None,
            known: known.clone(),
        }
    }

    /// Returns `true` if the events were refused.
    pub fn is_exceeded(&self) -> bool {
        let (used, max) = (self.used, self.max);
        used.names > max.names || used.new_paths > max.new_paths || used.new_size > max.new_size
    }
}

impl Guard for Allowance {
    fn note_sender(&mut self, context: &Context) {
        self.sender = Some(context.clone());
    }

    fn check_unit(&mut self, unit: Reader<'_>) -> Result<(), DecodeError> {
        self.used.add(unit, &self.known);
        match self.is_exceeded() {
            true => Err(REFUSED),
            false => Ok(()),
        }
    }

    fn check_whole(&mut self, mut contents: Reader<'_>) -> Result<(), DecodeError> {
        match VersionVector::decode(&mut contents) {
            Ok(_) => self.check_unit(contents),
            // The decoder fails before it builds anything, and reports why.
            Err(_) => Ok(()),
        }
    }
}
