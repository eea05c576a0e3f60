//! The interface through which the test cluster of `dd-testkit` runs stores.
//!
//! `dd-store` implements it, and `dd-testkit` calls it. It is defined here because both depend on
//! this crate. If `dd-testkit` depended on `dd-store`, so would the simulator and the tests of this
//! crate, and every change to the store would rebuild them.

use std::error::Error;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use crate::{ClusterId, NodeId, Status, Transport};

/// Starts and stops the nodes of a test cluster. Implemented by `StoreConfig`.
///
/// This trait is internal and has no stable API.
pub trait NodeLauncher {
    /// A handle to a node's store.
    type Store: Clone;
    /// Keeps a store running until it is dropped.
    type Process;

    /// Starts `node` in a cluster with the static member list `peers`, and with the data
    /// directory `data` if there is one.
    fn launch(
        &self,
        cluster: ClusterId,
        node: NodeId,
        peers: Vec<(NodeId, String)>,
        transport: Box<dyn Transport>,
        data: Option<&Path>,
    ) -> impl Future<Output = Result<(Self::Process, Self::Store), Box<dyn Error>>>;

    /// Stops a node gracefully.
    fn stop(process: Self::Process) -> impl Future<Output = Result<(), Box<dyn Error>>>;

    /// Ends a node without a graceful shutdown. The future completes once the node has released its
    /// data directory.
    fn abort(process: Self::Process) -> Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

    /// Returns the status of a store's replica, or `None` if the store has stopped.
    fn status(store: &Self::Store) -> Option<Status>;

    /// Waits for `duration` on the clock that the stores use.
    fn sleep(duration: Duration) -> impl Future<Output = ()>;
}
