//! Lets a server refuse large allocations for a client.

use std::fmt::Debug;
use std::sync::Arc;

/// Size in bytes up to which a request, reply or write needs no reservation.
pub const SMALL: usize = 256 * 1024;
/// Bytes that a growing allocation may add between two reservations.
pub const STEP: usize = 1024 * 1024;

/// The error returned when the process has too little memory left for an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom;

/// A limit on the memory of the process. Reservations are never released, so it has to check them
/// against the measured memory use.
pub trait Ceiling: Debug + Send + Sync {
    /// Checks that there is room for an allocation of `bytes`.
    fn reserve(&self, bytes: usize) -> Result<(), NoRoom>;

    /// Returns the size of the largest reservation that would succeed.
    fn reservable(&self) -> usize;
}

/// A handle for reserving memory below a [`Ceiling`]. The default handle grants everything.
#[derive(Clone, Debug, Default)]
pub struct Reserver(Option<Arc<dyn Ceiling>>);

impl Reserver {
    /// Creates a handle that asks `ceiling` before each allocation of more than [`SMALL`] bytes.
    pub fn below(ceiling: impl Ceiling + 'static) -> Self {
        Self(Some(Arc::new(ceiling)))
    }

    /// Checks that there is room for an allocation of `bytes`.
    #[inline]
    pub fn reserve(&self, bytes: usize) -> Result<(), NoRoom> {
        match &self.0 {
            Some(ceiling) if bytes > SMALL => ceiling.reserve(bytes),
            _ => Ok(()),
        }
    }

    /// Returns the size of the largest reservation that would succeed.
    #[inline]
    pub fn reservable(&self) -> usize {
        self.0.as_deref().map_or(usize::MAX, Ceiling::reservable)
    }
}
