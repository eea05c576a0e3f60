//! Joins a cluster as a QUIC node does, but over a simulated transport.

use std::path::Path;
use std::sync::atomic::Ordering;

use dd_gossip::{ClusterId, Member, NodeId, SwimTiming, Transport};

use super::{InitialMembers, Members, PROGRESS_INTERVAL, joins_within};
use crate::cluster::Cluster;
use crate::cluster::error::JoinError;
use crate::data_dir::DataDir;

impl Cluster {
    /// Like [`join_or_bootstrap`](Self::join_or_bootstrap), over a transport whose addresses are
    /// node names. `seeds` are the initial members. This is internal and has no stable API.
    ///
    /// # Errors
    ///
    /// Fails if the data directory is unusable or the transport rejects a seed.
    #[doc(hidden)]
    pub async fn join_simulated(
        id: ClusterId,
        node: NodeId,
        transport: Box<dyn Transport>,
        seeds: Vec<String>,
        data: &Path,
        timing: SwimTiming,
    ) -> Result<Self, JoinError> {
        let folder = DataDir::open(data)?;
        let saved = folder.members()?;
        let is_self = |member: &Member| member.node == node && member.state.is_member();
        let resumes = saved.iter().any(is_self);
        let members = Members::Found {
            nodes: Some(seeds.len()),
            seeds,
            advertise: node.to_string(),
            timing,
            together: true,
            region: None,
        };
        let notes = folder.notes();
        let initial = match resumes {
            true => InitialMembers::Saved(&saved, notes.as_ref()),
            false => InitialMembers::Unknown,
        };
        let parts = members.start(transport, &node, initial)?;
        let cluster = Self::new(id, node, None, false, None, parts.membership.as_ref());
        cluster.set_data_dir(Some(folder), resumes);
        cluster.drive(parts);
        let mut joined = cluster.shared().joined.subscribe();
        while !joins_within(&mut joined, PROGRESS_INTERVAL).await {}
        if cluster.shared().begun.load(Ordering::Relaxed) {
            return Ok(cluster.begun_here());
        }
        Ok(cluster)
    }
}
