//! Tracks whether all members support the application's feature, which is one opaque bit to us.
//!
//! Every version stores and replicates any value, but an older application may misread a new
//! format. A writer therefore checks
//! [`Transaction::app_feature_support`](crate::Transaction::app_feature_support) before it uses
//! one.

use dd_gossip_types::NodeId;

use crate::core::peer::{APP_FEATURE, FORWARDS_SECURELY, KNOWS_TERM};
use crate::core::peers::Peers;

/// Whether the other members support the application's feature. For a member that is down, we
/// use what it reported when it was last connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FeatureSupport {
    /// All members support the feature.
    #[default]
    Supported,
    /// No member is known to lack support, but this process has not heard from all of them.
    Unknown,
    /// At least one member does not support the feature.
    Unsupported,
}

impl Peers {
    /// Records whether the process of `node`, which has advertised `features`, supports the
    /// feature, knows the term and forwards securely.
    pub(crate) fn record_app_features(&mut self, node: &NodeId, features: u64) {
        let Some(peer) = self.get_mut(node) else {
            return;
        };
        peer.lacks_term = features & KNOWS_TERM == 0;
        let process = peer.process.as_ref().map(|it| it.replica);
        peer.plain_forwarder = process.filter(|_| features & FORWARDS_SECURELY == 0);
        let support = match features & APP_FEATURE {
            0 => FeatureSupport::Unsupported,
            _ => FeatureSupport::Supported,
        };
        if std::mem::replace(&mut peer.app_feature_support, support) != support {
            self.update_app_feature_support();
        }
    }

    /// Recomputes whether all members support the application's feature. The result is cached
    /// because every write looks it up.
    pub(crate) fn update_app_feature_support(&mut self) {
        let members = self.values().filter(|peer| peer.must_answer());
        let worst = members.map(|peer| peer.app_feature_support).max();
        self.app_feature_support = worst.unwrap_or_default();
    }
}
