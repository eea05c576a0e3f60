//! The interface through which the test cluster of `dd-testkit` runs stores.
//!
//! `dd-store` implements it, and `dd-testkit` calls it. It is defined here because both depend on
//! this crate. If `dd-testkit` depended on `dd-store`, so would the simulator and the tests of this
//! crate, and every change to the store would rebuild them.

use std::error::Error;
use std::path::Path;
use std::pin::Pin;

use crate::{ClusterId, NodeId, Status, SwimTiming, Transport};

/// How a node of a test cluster runs. This is internal and has no stable API.
#[derive(Clone, Copy, Debug)]
pub enum LaunchMode {
    /// The node's peers are a static member list.
    Static,
    /// The node's peers are seeds. It detects failures, and runs on a simulated host, so that it
    /// can be killed.
    Realistic {
        /// The timing of failure detection.
        timing: SwimTiming,
        /// The minimum size of the cluster.
        nodes: usize,
    },
}

/// Starts and stops the nodes of a test cluster. Implemented by `StoreConfig`.
///
/// This trait is internal and has no stable API.
pub trait NodeLauncher {
    /// A handle to a node's store.
    type Store: Clone;
    /// A node's handle to its cluster.
    type Cluster;
    /// Keeps a store running until it is dropped.
    type Process;

    /// Starts `node` in a cluster with the initial members `peers`, and with the data directory
    /// `data` if there is one.
    fn launch(
        &self,
        cluster: ClusterId,
        node: NodeId,
        peers: Vec<(NodeId, String)>,
        transport: Box<dyn Transport>,
        data: Option<&Path>,
        mode: LaunchMode,
    ) -> impl Future<Output = Result<(Self::Process, Self::Store), Box<dyn Error>>>;

    /// Stops a node gracefully.
    fn stop(process: Self::Process) -> impl Future<Output = Result<(), Box<dyn Error>>>;

    /// Ends a node without a graceful shutdown. The future completes once the node has released its
    /// data directory.
    fn abort(process: Self::Process) -> Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

    /// Returns the status of a store's replica, or `None` if the store has stopped.
    fn status(store: &Self::Store) -> Option<Status>;

    /// Returns the cluster handle of a node.
    fn cluster(process: &Self::Process) -> Self::Cluster;
}
