//! The interface through which a workload drives a library. Each submodule implements it for one.

#[cfg(feature = "peers")]
pub(crate) mod automerge;
pub(crate) mod crdt_core;
#[cfg(feature = "peers")]
pub(crate) mod loro;
#[cfg(feature = "peers")]
pub(crate) mod yrs;

use anyhow::{Result, ensure};
use fastrand::Rng;

use crate::model::Model;
use crate::workload::{Workload, Writers};

/// Number of edits that are synced one by one. All of them would take Automerge minutes.
const SYNCED_EDITS: usize = 120;
/// The name of the Loro whose file has no history, and which refuses older edits after loading it.
pub(crate) const SHALLOW: &str = "Loro, shallow";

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

    /// Continues under the new `id`, as after a start of the application.
    fn restart(&mut self, id: u128) -> Result<()>;

    /// Runs the library's sync protocol until both sides are silent, and returns the bytes that they
    /// have sent. Returns `None` if it has no such protocol.
    fn sync(&mut self, _server: &mut Self) -> Result<Option<usize>>
    where
        Self: Sized,
    {
        Ok(None)
    }

    /// Applies `deltas`, with the library's call for batches where that helps.
    fn apply(&mut self, deltas: &[Vec<u8>]) -> Result<()>;

    /// Returns what this replica writes if it stores each of the `deltas` as it arrives. Returns
    /// `None` if the library leaves it to the application to keep and to compact its deltas.
    fn store_each(&mut self, _deltas: &[Vec<u8>]) -> Result<Option<Stored>> {
        Ok(None)
    }
}

#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) appended_bytes: usize,
    pub(crate) rewritten_bytes: usize,
    pub(crate) file: Vec<u8>,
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
pub(crate) struct Library<M: Model> {
    pub(crate) name: &'static str,
    pub(crate) new: fn(u128) -> Result<Device<M>>,
    pub(crate) load: fn(&[u8], u128) -> Result<Device<M>>,
    pub(crate) synced_bytes: fn(&Workload<M>) -> Result<Option<f64>>,
}

impl<M: Model> Library<M> {
    pub(crate) fn of<D: Document<M> + 'static>(name: &'static str) -> Self {
        Self {
            name,
            new: |id| Ok(Box::new(D::new(id)?)),
            load: |file, id| Ok(Box::new(D::load(file, id)?)),
            synced_bytes: synced_bytes::<M, D>,
        }
    }
}

/// Lets one device make all edits of `workload`, and sync each of the last ones with a server.
/// Returns the average bytes of such a sync.
fn synced_bytes<M: Model, D: Document<M>>(workload: &Workload<M>) -> Result<Option<f64>> {
    let mut ids = Rng::with_seed(3);
    let (mut device, mut server) = (D::new(ids.u128(..))?, D::new(ids.u128(..))?);
    if workload.writers == Writers::Concurrent || device.sync(&mut server)?.is_none() {
        return Ok(None);
    }
    let (first_synced, mut bytes) = (workload.edits.len() - SYNCED_EDITS, 0);
    for (number, edit) in workload.edits.iter().enumerate() {
        if number == first_synced {
            device.sync(&mut server)?;
        }
        if workload.restarts_before(number) {
            device.restart(ids.u128(..))?;
        }
        device.edit(edit)?;
        if number >= first_synced {
            bytes += device.sync(&mut server)?.unwrap_or(0);
        }
    }
    ensure!(
        workload.outcomes.contains(&server.read()?),
        "the server lacks edits"
    );
    Ok(Some(bytes as f64 / SYNCED_EDITS as f64))
}

/// Lists the libraries, with ours first. A function would need bounds that depend on the feature.
macro_rules! libraries {
    () => {
        vec![
            Library::of::<$crate::library::crdt_core::CrdtCore<_>>("crdt-core"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::loro::Loro<false>>("Loro"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::loro::Loro<true>>($crate::library::SHALLOW),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::yrs::Yrs>("yrs"),
            #[cfg(feature = "peers")]
            Library::of::<$crate::library::automerge::Automerge>("Automerge"),
        ]
    };
}
pub(crate) use libraries;
