//! Node profiles: a few facts about each node, for other nodes to display.
//!
//! Profiles are kept in the store under a reserved key. A node therefore knows them right after
//! startup, even for members that are down, and they spread through nodes whose application does
//! not read them.

use crdt_core::{LwwMap, Payload};
use dd_gossip_keyspace::key_names::PROFILES;
use dd_gossip_types::{NodeId, Time};

use crate::Replica;
use crate::core::update_error::UpdateError;

type Profiles<V> = LwwMap<String, V>;

/// # Node profiles
impl Replica {
    /// Publishes this node's profile. Each call adds an event on every node, so use it only for
    /// data that rarely changes.
    ///
    /// # Errors
    ///
    /// Returns [`UpdateError::Edit`] if `profile` exceeds the payload size limit.
    pub fn set_profile<V: Payload>(
        &mut self,
        now: Time,
        wall: u64,
        profile: &V,
    ) -> Result<(), UpdateError> {
        let own = self.core.config.node.clone();
        let clock = self.expiry.timestamp(&mut self.core, wall);
        self.write_at::<Profiles<V>, _, _>(now, clock, PROFILES, |profiles| {
            profiles.insert(own.as_str(), profile);
            Ok(())
        })
    }

    /// Returns the profiles that decode as `V`, ordered by node.
    pub fn profiles<V: Payload>(&self) -> impl Iterator<Item = (NodeId, V)> {
        let all = self.view::<Profiles<V>>(PROFILES).iter();
        all.filter_map(|(node, profile)| Some((node.parse().ok()?, profile.ok()?)))
    }

    /// Deletes the profiles of nodes that are no longer members.
    ///
    /// Only the live member with the lowest name does this, so that it costs one event per
    /// cluster. A member whose profile is deleted because it was not known yet publishes it again.
    ///
    /// # Errors
    ///
    /// See [`set_profile`](Self::set_profile).
    pub fn forget_profiles<V: Payload>(&mut self, now: Time) -> Result<(), UpdateError> {
        let is_member = |node: &String| {
            let peer = self
                .core
                .peers
                .iter()
                .find(|(name, _)| name.as_str() == node);
            self.core.config.node.as_str() == node || peer.is_some_and(|(_, peer)| peer.member)
        };
        let names = self.view::<Profiles<V>>(PROFILES).keys();
        let gone: Vec<String> = names.filter(|node| !is_member(node)).collect();
        if gone.is_empty() || !self.core.peers.deletion_delay(&self.core.config).is_zero() {
            return Ok(());
        }
        let clock = crdt_core::Timestamp::ZERO;
        self.write_at::<Profiles<V>, _, _>(now, clock, PROFILES, |profiles| {
            for node in &gone {
                profiles.remove(node.as_str());
            }
            Ok(())
        })
    }
}
