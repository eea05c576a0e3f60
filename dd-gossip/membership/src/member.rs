//! Cluster members and their states.

use std::fmt;

use dd_gossip_types::{NodeId, Region};
use serde::ser::{Serialize, SerializeStruct, Serializer};

/// One node's view of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's name.
    pub node: NodeId,
    /// The member's address, in the transport's format.
    pub address: String,
    /// The member's incarnation. It increases whenever the node starts, or returns after being
    /// declared down.
    pub generation: u64,
    /// The member's current state.
    pub state: MemberState,
    /// Whether the member was removed recently and might still be running behind a network
    /// partition. To allow its writes to be merged if it returns, no incarnation is sealed until
    /// [`SwimTiming::remove_after`] has elapsed. Sealing an incarnation declares its events final.
    ///
    /// [`SwimTiming::remove_after`]: crate::SwimTiming::remove_after
    pub may_return: bool,
    /// The member's region, if it has announced one.
    pub region: Option<Region>,
}

impl Member {
    /// Creates a member with no region and with `may_return` set to `false`.
    pub fn new(node: NodeId, address: String, generation: u64, state: MemberState) -> Self {
        Self {
            node,
            address,
            generation,
            state,
            may_return: false,
            region: None,
        }
    }

    /// Returns the form of this member to persist for [`Swim::resume`](crate::Swim::resume).
    ///
    /// A removed member that can no longer return is stored as having left, since the cluster waits
    /// for neither. The result holds no timestamp, because the clock may be wrong at startup, so
    /// `resume` gives a member that may still return its full grace period again, until a peer
    /// reports how much of it has passed.
    #[must_use]
    pub fn kept(&self) -> Self {
        let state = match self.state {
            MemberState::Removed if !self.may_return => MemberState::Left,
            state => state,
        };
        let kept = Self::new(
            self.node.clone(),
            self.address.clone(),
            self.generation,
            state,
        );
        Self {
            may_return: state == MemberState::Removed,
            ..kept
        }
    }

    /// Sets the member's region.
    #[must_use]
    pub fn in_region(mut self, region: Option<Region>) -> Self {
        self.region = region;
        self
    }
}

/// Serializes as a struct. `generation` is a string, because it exceeds JavaScript's safe integers.
impl Serialize for Member {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Member", 6)?;
        fields.serialize_field("node", self.node.as_str())?;
        fields.serialize_field("address", &self.address)?;
        fields.serialize_field("generation", &self.generation.to_string())?;
        fields.serialize_field("state", &self.state.to_string())?;
        fields.serialize_field("may_return", &self.may_return)?;
        fields.serialize_field("region", &self.region.as_ref().map(Region::as_str))?;
        fields.end()
    }
}

/// The state of a member, as seen by one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum MemberState {
    /// The member is responding.
    Up,
    /// The member missed a probe, and has a few seconds to refute the suspicion.
    Suspect,
    /// The member is not responding, because of a crash or a network partition. It still belongs to
    /// the cluster.
    Down,
    /// The member has left the cluster.
    Left,
    /// The member was removed, either explicitly or because it stayed down.
    Removed,
}

impl MemberState {
    /// Returns whether a node in this state counts towards majorities and has tombstones kept for
    /// it.
    pub fn is_member(self) -> bool {
        !matches!(self, Self::Left | Self::Removed)
    }

    /// Returns whether a node in this state is presumed to be running.
    pub fn is_alive(self) -> bool {
        matches!(self, Self::Up | Self::Suspect)
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
            Self::Removed => "removed",
        })
    }
}
