//! Lets a server refuse a message or a file before it builds a tree from it.

use dd_crdt_encoding::codec::{DecodeError, Reader};
use dd_crdt_kernel::{Expansion, Unit};

use crate::{Context, VersionVector};

/// Sees all events before they enter a tree. An error refuses them.
///
/// This is a trait so that a program without a server does not link the code that counts.
pub(crate) trait Guard {
    fn check_unit(&mut self, unit: &Unit) -> Result<(), DecodeError>;

    /// Checks a whole value. `contents` starts at its floor.
    fn check_whole(&mut self, contents: Reader<'_>) -> Result<(), DecodeError>;
}

/// Refuses nothing.
impl Guard for () {
    fn check_unit(&mut self, _: &Unit) -> Result<(), DecodeError> {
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
    known: Context,
}

impl Allowance {
    /// Creates an allowance for a receiver with the context `known`.
    pub fn new(max: Expansion, known: &Context) -> Self {
        Self {
            max,
            used: Expansion::default(),
            known: known.clone(),
        }
    }

    /// Returns `true` if the events were refused.
    pub fn is_exceeded(&self) -> bool {
        self.used.names > self.max.names || self.used.new_paths > self.max.new_paths
    }

    fn check(&self) -> Result<(), DecodeError> {
        match self.is_exceeded() {
            true => Err(DecodeError::Limit("size of the decoded value")),
            false => Ok(()),
        }
    }
}

impl Guard for Allowance {
    fn check_unit(&mut self, unit: &Unit) -> Result<(), DecodeError> {
        self.used.add(unit, &self.known);
        self.check()
    }

    fn check_whole(&mut self, mut contents: Reader<'_>) -> Result<(), DecodeError> {
        // Otherwise the decoder fails before it builds anything, and reports why.
        if VersionVector::decode(&mut contents).is_ok() {
            self.used.add_encoded(contents, &self.known);
        }
        self.check()
    }
}
