//! The interface through which a workload drives a library. Each submodule implements it for one.

#[cfg(feature = "peers")]
pub(crate) mod automerge;
pub(crate) mod crdt_core;
#[cfg(feature = "peers")]
pub(crate) mod loro;
#[cfg(feature = "peers")]
pub(crate) mod yrs;

use anyhow::Result;

use crate::model::Model;

/// The operations that are the same for every document.
pub(crate) trait Replica {
    /// Creates an empty replica, using as many bits of `id` as the library's random IDs have.
    fn new(id: u128) -> Result<Self>
    where
        Self: Sized;

    fn load(file: &[u8], id: u128) -> Result<Self>
    where
        Self: Sized;

    fn save(&mut self) -> Result<Vec<u8>>;

    /// Applies `deltas`, with the library's call for batches where that helps.
    fn apply(&mut self, deltas: &[Vec<u8>]) -> Result<()>;

    /// Returns what this replica writes if it stores each of the `deltas` as it arrives.
    ///
    /// By default, the application keeps the deltas themselves, and we charge nothing for framing
    /// or compaction.
    fn store_each(&mut self, deltas: &[Vec<u8>]) -> Result<Stored> {
        Ok(Stored {
            written_bytes: deltas.iter().map(Vec::len).sum(),
            file: None,
        })
    }
}

pub(crate) struct Stored {
    pub(crate) written_bytes: usize,
    /// The resulting file, if the library writes something other than its deltas.
    pub(crate) file: Option<Vec<u8>>,
}

/// A replica of the document that `M` models.
pub(crate) trait Document<M: Model>: Replica {
    /// Makes `edit` in one transaction, and returns the encoded delta.
    fn edit(&mut self, edit: &M::Edit) -> Result<Vec<u8>>;

    fn read(&self) -> Result<M>;
}

/// A replica of any library.
pub(crate) type Device<M> = Box<dyn Document<M>>;

/// A library's constructors for the document that `M` models.
pub(crate) struct Library<M> {
    pub(crate) name: &'static str,
    pub(crate) new: fn(u128) -> Result<Device<M>>,
    pub(crate) load: fn(&[u8], u128) -> Result<Device<M>>,
}

impl<M: Model> Library<M> {
    pub(crate) fn of<D: Document<M> + 'static>(name: &'static str) -> Self {
        Self {
            name,
            new: |id| Ok(Box::new(D::new(id)?)),
            load: |file, id| Ok(Box::new(D::load(file, id)?)),
        }
    }
}

/// Lists the libraries, with ours first. A function would need bounds that depend on the feature.
macro_rules! libraries {
    () => {
        vec![
            Library::of::<$crate::library::crdt_core::CrdtCore<_>>("crdt-core"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::loro::Loro<false>>("Loro"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::loro::Loro<true>>("Loro, shallow"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::yrs::Yrs>("yrs"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::automerge::Automerge>("Automerge"),
        ]
    };
}
pub(crate) use libraries;
