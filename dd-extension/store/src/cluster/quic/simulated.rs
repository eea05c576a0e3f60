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
    /// node names. `seeds` are the initial members. Without any, this is like
    /// [`bootstrap`](Self::bootstrap). This is internal and has no stable API.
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
        data: Option<&Path>,
        timing: SwimTiming,
    ) -> Result<Self, JoinError> {
        let folder = data.map(DataDir::open).transpose()?;
        let saved = folder.as_ref().map_or(Ok(Vec::new()), DataDir::members)?;
        let has_seeds = !seeds.is_empty();
        let is_self = |member: &Member| member.node == node && member.state.is_member();
        let resumes = saved.iter().any(is_self);
        let members = Members::Found {
            nodes: has_seeds.then_some(seeds.len()),
            seeds,
            advertise: node.to_string(),
            timing,
            together: has_seeds,
            region: None,
        };
        let notes = folder.as_ref().and_then(DataDir::notes);
        let initial = match resumes {
            true => InitialMembers::Saved(&saved, notes.as_ref()),
            false if has_seeds => InitialMembers::Unknown,
            false => InitialMembers::OnlyThisNode,
        };
        let parts = members.start(transport, &node, initial)?;
        let cluster = Self::new(id, node, None, false, None, parts.membership.as_ref());
        cluster.set_data_dir(folder, resumes);
        cluster.drive(parts);
        let mut joined = cluster.shared().joined.subscribe();
        while !joins_within(&mut joined, PROGRESS_INTERVAL).await {}
        if matches!(initial, InitialMembers::OnlyThisNode)
            || cluster.shared().begun.load(Ordering::Relaxed)
        {
            return Ok(cluster.begun_here());
        }
        Ok(cluster)
    }
}
