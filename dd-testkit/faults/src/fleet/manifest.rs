//! How the pods of a fleet are deployed.

use dd_gossip::NodeId;
use dd_testkit::Rng;

use super::NODES;
use super::dns::SERVICE;

/// The seeds of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seeds {
    /// One name for all running pods.
    Group,
    /// The names of the three lowest ordinals.
    Named,
    /// Both, as in the Helm chart.
    NamedAndGroup,
}

/// What all pods of a fleet are started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Whether the pods are numbered and reuse their names. They then also elect a Redis primary.
    pub has_ordinals: bool,
    /// Whether each ordinal has a volume, from which writes are acknowledged.
    pub has_volumes: bool,
    /// The seeds of every pod.
    pub seeds: Seeds,
    /// The number of regions over which the ordinals are dealt out, or zero.
    pub regions: usize,
}

impl Manifest {
    /// Pods with random names and no volumes.
    pub const DEPLOYMENT: Self = Self {
        has_ordinals: false,
        has_volumes: false,
        seeds: Seeds::Group,
        regions: 0,
    };
    /// Pods with ordinals and volumes.
    pub const STATEFUL_SET: Self = Self {
        has_ordinals: true,
        has_volumes: true,
        seeds: Seeds::NamedAndGroup,
        regions: 0,
    };

    /// Returns the manifest of a scaling seed.
    pub(crate) fn of_seed(seed: u64) -> Self {
        let mut rng = Rng::new(seed.rotate_left(16));
        let mut manifest = Self::STATEFUL_SET;
        match rng.below(10) {
            0..4 => return Self::DEPLOYMENT,
            4 => manifest.has_volumes = false,
            5 => manifest.seeds = Seeds::Named,
            6 => manifest.regions = rng.range(2, 3),
            _ => {}
        }
        manifest
    }

    pub(super) fn seed_addresses(self) -> Vec<String> {
        let named = (0..NODES).filter(|_| self.seeds != Seeds::Group);
        let group = (self.seeds != Seeds::Named).then(|| SERVICE.to_owned());
        let named = named.map(|ordinal| name_of(ordinal).to_string());
        named.chain(group).collect()
    }
}

/// Returns the name of the pod with `ordinal`.
pub(super) fn name_of(ordinal: usize) -> NodeId {
    format!("p-{ordinal}").parse().expect("the name is valid")
}
