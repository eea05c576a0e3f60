//! Creates the membership service that a node's configuration asks for.

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crdt_core::holds;
use dd_gossip::{
    Member, MemberNotes, Membership, NodeId, ReaderMembership, Region, StoreReport, Swim,
    SwimTiming, Time, Transport,
};
use dd_transport_quic::QuicTransport;

use super::config::ClusterConfig;
use super::{Mode, advertise};
use crate::error::JoinError;
use crate::incarnation;
use crate::network::NetworkParts;

/// For how long before its time [`ClusterConfig::bootstrap_until`] applies. A time that is far off by
/// mistake, or a clock that starts at 1970, would otherwise leave it in effect for years.
const BOOTSTRAP_PERIOD: Duration = Duration::from_secs(60 * 60);

/// How a cluster discovers its members.
#[derive(Clone)]
pub(super) enum Members {
    Listed(Vec<(NodeId, String)>),
    /// This node is a read replica.
    Read {
        seeds: Vec<String>,
        advertise: String,
        region: Option<Region>,
    },
    Found {
        seeds: Vec<String>,
        advertise: String,
        region: Option<Region>,
        settings: SwimSettings,
    },
}

/// The settings of a [`Swim`], as in [`ClusterConfig`].
#[derive(Clone, Copy, Default)]
pub(super) struct SwimSettings {
    pub(super) timing: SwimTiming,
    pub(super) removal_grace: Duration,
    pub(super) nodes: Option<usize>,
    pub(super) has_disk: bool,
    pub(super) may_bootstrap: bool,
    pub(super) bootstrap_until: Option<SystemTime>,
}

/// The members that the membership protocol starts with.
#[derive(Clone, Copy)]
pub(super) enum InitialMembers<'m> {
    /// The node is looking for a cluster.
    Unknown,
    /// The node bootstraps a new cluster.
    OnlyThisNode,
    /// The node resumes with the members that it knew before.
    Saved(&'m [Member], Option<&'m MemberNotes>),
}

impl Members {
    /// Chooses how to discover the members, and finds the address to advertise if there is none.
    pub(super) async fn of(
        config: &ClusterConfig,
        mode: Mode,
        transport: &QuicTransport,
    ) -> Result<Self, JoinError> {
        if !config.peers.is_empty() {
            let peers = config
                .peers
                .iter()
                .map(|(node, address)| Ok((node.parse::<NodeId>()?, address.clone())));
            return Ok(Self::Listed(peers.collect::<Result<_, JoinError>>()?));
        }
        let seeds = config.seeds.clone();
        let region = config.region.clone();
        let advertise = match (&config.quic.link, &config.advertise) {
            (Some(link), _) => link.address().to_owned(),
            (None, Some(address)) => address.clone(),
            (None, None) => advertise::find(transport, &seeds).await?,
        };
        Ok(match mode {
            Mode::ReadReplica => Self::Read {
                seeds,
                advertise,
                region,
            },
            Mode::Bootstrap | Mode::Join | Mode::JoinOrBootstrap => Self::Found {
                seeds,
                advertise,
                region,
                settings: SwimSettings {
                    timing: config.membership,
                    removal_grace: config.removal_grace,
                    nodes: config.nodes,
                    has_disk: config.data.is_some(),
                    may_bootstrap: mode == Mode::JoinOrBootstrap,
                    bootstrap_until: config.bootstrap_until,
                },
            },
        })
    }

    /// Returns whether this node bootstraps a cluster with others if it finds none.
    pub(super) fn can_bootstrap(&self) -> bool {
        matches!(self, Self::Found { settings, .. } if settings.may_bootstrap)
    }

    /// Returns whether this node can search for a cluster as a candidate.
    pub(super) fn has_seeds(&self) -> bool {
        matches!(self, Self::Found { seeds, .. } if !seeds.is_empty())
    }

    /// Starts dialling on `transport`, and creates the matching membership protocol.
    pub(super) fn start(
        &self,
        mut transport: Box<dyn Transport>,
        own: &NodeId,
        initial: InitialMembers<'_>,
    ) -> Result<NetworkParts, JoinError> {
        let (seeds, address, region, settings) = match self {
            Self::Listed(peers) => return NetworkParts::listed(own, peers, transport),
            Self::Read {
                seeds,
                advertise,
                region,
            } => (seeds, advertise, region, None),
            Self::Found {
                seeds,
                advertise,
                region,
                settings,
            } => (seeds, advertise, region, Some(settings)),
        };
        for seed in seeds {
            transport.seed(seed).map_err(JoinError::Seed)?;
        }
        let random = dd_host::random().map_err(|error| JoinError::Random(error.to_string()))?;
        let membership: Box<dyn Membership> = match settings {
            Some(settings) => {
                let swim = settings.create(own, address, random, initial);
                Box::new(swim.in_region(region.clone()))
            }
            None => {
                let reader = ReaderMembership::new(own.clone(), address.clone(), random);
                Box::new(reader.in_region(region.clone()))
            }
        };
        Ok(NetworkParts {
            transport,
            membership,
            // Record our own address as already dialled, so that we never dial it.
            dialled: [(own.clone(), address.clone())].into(),
            seeds: seeds.clone(),
        })
    }
}

impl SwimSettings {
    fn create(&self, own: &NodeId, address: &str, seed: u64, initial: InitialMembers<'_>) -> Swim {
        let (address, generation) = (address.to_owned(), incarnation::now(seed));
        let bootstraps = matches!(initial, InitialMembers::OnlyThisNode);
        let mut swim = Swim::new(
            own.clone(),
            address,
            generation,
            bootstraps,
            self.timing,
            seed,
        )
        .removal_grace(self.removal_grace);
        if let Some(nodes) = self.nodes {
            swim = swim.of_nodes(nodes);
        }
        if !self.has_disk {
            swim = swim.in_memory();
        }
        if !self.may_bootstrap {
            swim = swim.only_joining();
        }
        if let Some(until) = self.bootstrap_until {
            swim = swim.bootstrap_with_majority(bootstrap_period(until));
        }
        if let InitialMembers::Saved(members, notes) = initial {
            let members = match holds!("members-are-persisted") {
                true => members,
                false => &[],
            };
            swim = swim.resume_with(members, notes);
            // Admit no other cluster until the store has loaded its data, and can compare.
            swim.handle_store_report(Time::ZERO, StoreReport::default());
        }
        swim
    }
}

/// Returns the hour before `until`, on the clock of a membership service that starts now.
fn bootstrap_period(until: SystemTime) -> Range<Time> {
    let now = UNIX_EPOCH + Duration::from_millis(dd_host::wall());
    let end = until.duration_since(now).unwrap_or_default();
    let start = end.saturating_sub(BOOTSTRAP_PERIOD);
    if !start.is_zero() {
        log!(warn, starts_in = ?start, "--bootstrap-until only applies in the hour before its time: check that time, which is in UTC, and this machine's clock");
    }
    Time::from_start(start)..Time::from_start(end)
}
