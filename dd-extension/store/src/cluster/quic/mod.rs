//! How a node joins a cluster over QUIC, or begins one.

mod advertise;
pub(crate) mod config;
mod simulated;
mod validate;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::{
    ConfigError, Member, NodeId, ReaderMembership, Region, Swim, SwimTiming, Transport,
};
use dd_transport_quic::{Identity, QuicConfig, QuicTransport, Renewal};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::cluster::certificate::Validity;
use crate::cluster::incarnation;
use crate::cluster::network::Parts;
use crate::cluster::quic::config::ClusterConfig;
use crate::error::{JoinError, RenewError};
use crate::folder::DataFolder;
use crate::host;

/// How long [`Cluster::bootstrap`] listens whether a cluster answers at its seeds.
const LISTEN: Duration = Duration::from_secs(2);
/// The reason why a seed does not answer, if it leads here.
const OWN_ADDRESS: &str = "it is this node's own address";
/// How long the name of a seed may take to be looked up once it is clear that nobody answers there.
const LOOKUP: Duration = Duration::from_millis(200);
/// How long a cluster's only node listens whether there is one already.
const ALONE: Duration = Duration::from_secs(1);
/// How often [`Cluster::join_or_bootstrap`] says for whom it waits.
const SAY: Duration = Duration::from_secs(10);

/// The settings and the identity to join again with after a stop.
pub(crate) struct Rejoin {
    quic: QuicConfig,
    identity: Mutex<Identity>,
    members: Members,
    /// Renews the transport that runs.
    renewal: Mutex<Renewal>,
}

/// How the members of a cluster over QUIC are known.
#[derive(Clone)]
enum Members {
    Listed(Vec<(NodeId, String)>),
    /// This node only reads.
    Read {
        seeds: Vec<String>,
        advertise: String,
        region: Option<Region>,
    },
    Found {
        seeds: Vec<String>,
        advertise: String,
        timing: SwimTiming,
        /// How many nodes the cluster has, if that was said.
        nodes: Option<usize>,
        /// Whether those that look for it may begin it.
        together: bool,
        region: Option<Region>,
    },
}

impl Rejoin {
    /// Binds the same address as the same node, which was a member of a cluster with these.
    pub(crate) fn again(&self, node: &NodeId, before: &[Member]) -> Result<Parts, JoinError> {
        // Held, so that it is not renewed in between.
        let identity = self.identity.lock();
        let transport = QuicTransport::bind(identity.clone(), self.quic.clone())?;
        *self.renewal.lock() = transport.renewal();
        drop(identity);
        let begins = Begins::Again(before);
        self.members.over(Box::new(transport), node, begins)
    }

    /// How many nodes the cluster should have, if that was said.
    pub(crate) fn nodes(&self) -> Option<usize> {
        match &self.members {
            Members::Found { nodes, .. } => *nodes,
            _ => None,
        }
    }
}

impl Cluster {
    /// Joins the cluster, or begins it together with the other nodes: one call that is right for every start of every
    /// node, the first one and any later one, also when all start together. It takes the number of
    /// [nodes](ClusterConfig::nodes) that the cluster has, and seeds that lead to some of them; both may be the same for
    /// all nodes, and the own address may be among the seeds.
    ///
    /// If a member answers, the node joins. Otherwise those that wait begin the cluster: when all are there after 1 s, and
    /// when most of them are after 10 s. It waits for that as long as it takes, and logs for whom; put a timeout around
    /// it, or drop it, to give up.
    ///
    /// ```no_run
    /// use dd_extension::{Cluster, ClusterConfig, Identity};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let identity = Identity::dev(&"shop".parse()?, &"b".parse()?, "a secret")?;
    /// let config = ClusterConfig::new("127.0.0.1:7401".parse()?)
    ///     .identity(identity)
    ///     .nodes(3)
    ///     .seed("127.0.0.1:7400")
    ///     .seed("127.0.0.1:7401")
    ///     .seed("127.0.0.1:7402");
    /// let cluster = Cluster::join_or_bootstrap(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`JoinError`] says what is wrong with the configuration, or why the address can't be bound.
    pub async fn join_or_bootstrap(mut config: ClusterConfig) -> Result<Self, JoinError> {
        config.together = true;
        let nodes = config.nodes.ok_or(JoinError::Nodes)?;
        let (seeds, told) = (config.seeds.clone(), config.waiting.clone());
        if nodes == 1 && seeds.is_empty() {
            return Self::begin(config, true).await;
        }
        let cluster = Self::begin(config, false).await?;
        let mut joined = cluster.shared().joined.subscribe();
        // Somebody who asks is told soon, and the log only if it lasts.
        let (mut wait, mut said) = (ALONE, Instant::now());
        while !is_joined(&mut joined, wait).await {
            if nodes == 1 && is_among(cluster.local_addr(), &seeds).await {
                // Whether it began one is seen below, as where others did.
                let _ = cluster.shared().found().await;
                continue;
            }
            if nodes > 1 {
                wait = SAY;
            }
            let (met, reasons) = (cluster.others().len() + 1, cluster.reasons(&seeds).await);
            if let Some(told) = &told {
                told.send_replace(waiting(met, nodes, &reasons));
            }
            if said.elapsed() >= SAY {
                said = Instant::now();
                log!(warn, node = %cluster.node(), met, nodes, ?reasons, "waiting for a member, or for most of the nodes");
            }
        }
        if cluster.shared().begun.load(Ordering::Relaxed) {
            return Ok(cluster.begun_here());
        }
        Ok(cluster)
    }

    /// Joins a cluster over QUIC: waits until a node that belongs to it has answered and told who the members are; one
    /// that looks for a cluster itself is none. It never begins one of its own. If [peers](ClusterConfig::peer) are given
    /// instead of seeds there is nothing to wait for. Must be called inside of a tokio runtime.
    ///
    /// A name is that of one process at a time. Of two the later one takes the place of the former at each peer, and that
    /// the other's: what the node owns comes and goes, and the peers' [`refusals`](crate::StoreStatus::refusals) say that
    /// two processes are that node.
    ///
    /// # Errors
    ///
    /// [`JoinError`] says what is wrong with the configuration, why the address can't be bound, or what the
    /// seeds answered.
    pub async fn join(config: ClusterConfig) -> Result<Self, JoinError> {
        let limit = config.join_timeout;
        let seeds = config.seeds.clone();
        let cluster = Self::begin(config, false).await?;
        if is_joined(&mut cluster.shared().joined.subscribe(), limit).await {
            return Ok(cluster);
        }
        let error = JoinError::NoAnswer {
            reasons: cluster.reasons(&seeds).await,
            seeds,
            waited: limit,
            newcomers: cluster.others(),
        };
        if !cluster.others().is_empty() {
            // They would count it until somebody removes it, once one of them has joined.
            cluster.leave().await;
        }
        cluster.end().await;
        Err(error)
    }

    /// Takes part as a reader: the node holds the whole store, serves reads and subscriptions, and writes nothing. It is no
    /// member, so there may be thousands, and no member ever waits for one. It takes everything from one node, a member or
    /// another reader, and finds another one by itself when that is gone. Any node may be a seed.
    ///
    /// Writes are refused with [`UpdateError::ReadOnly`](crate::UpdateError::ReadOnly).
    /// [`Store::caught_up_to`](crate::Store::caught_up_to) waits for what a member has written.
    ///
    /// ```no_run
    /// use dd_extension::{Cluster, ClusterConfig, Identity};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let identity = Identity::dev(&"shop".parse()?, &"dashboard".parse()?, "a secret")?;
    /// let config = ClusterConfig::new("127.0.0.1:7500".parse()?)
    ///     .identity(identity)
    ///     .seed("127.0.0.1:7400");
    /// let cluster = Cluster::read(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`JoinError`], as of [`join`](Self::join), and [`JoinError::NoSource`] if no node feeds this one.
    pub async fn read(mut config: ClusterConfig) -> Result<Self, JoinError> {
        if !config.peers.is_empty() {
            return Err(JoinError::ReaderWithPeers);
        }
        config.reads = true;
        let read = Self::join(config).await;
        read.map_err(|error| match error {
            JoinError::NoAnswer {
                seeds,
                waited,
                reasons,
                ..
            } => JoinError::NoSource {
                seeds,
                waited,
                reasons,
            },
            error => error,
        })
    }

    /// Begins a new cluster over QUIC, with this node as its first member: to be called once, by one node,
    /// when there is no cluster yet. Everybody else joins it, and so does this node when it is started again.
    /// (Of a cluster whose members are a [list](ClusterConfig::peer), every node begins it at its first start.)
    ///
    /// If seeds are given they are listened to for 2 s first, so that a second cluster is not begun by
    /// mistake. Nodes that wait at the seeds for a cluster to join are none, and join this one.
    ///
    /// # Errors
    ///
    /// [`JoinError`]: as [`join`](Self::join), and if a cluster answers.
    pub async fn bootstrap(config: ClusterConfig) -> Result<Self, JoinError> {
        if config.seeds.is_empty() {
            return Self::begin(config, true).await;
        }
        let cluster = Self::begin(config, false).await?;
        if cluster.resumes() {
            return Ok(cluster);
        }
        let met = is_joined(&mut cluster.shared().joined.subscribe(), LISTEN).await;
        // One may have answered just now.
        if met || !matches!(cluster.shared().found().await, Ok(true)) {
            let nodes = cluster.others();
            // They met this node too, and would count it until somebody removes it.
            cluster.leave().await;
            cluster.end().await;
            return Err(JoinError::Exists { nodes });
        }
        Ok(cluster.begun_here())
    }

    async fn begin(config: ClusterConfig, founds: bool) -> Result<Self, JoinError> {
        let ClusterConfig {
            mut quic,
            identity,
            seeds,
            peers,
            advertise,
            join_timeout: _,
            membership: timing,
            nodes,
            together,
            reads,
            region,
            data,
            waiting: _,
        } = config;
        timing.validate()?;
        let keeps = nodes.is_none_or(|nodes| nodes > 0);
        ConfigError::unless(keeps, "nodes", "must be at least 1")?;
        let identity = identity.ok_or(JoinError::NoIdentity)?;
        if !founds && seeds.is_empty() && peers.is_empty() {
            return Err(JoinError::NoSeeds);
        }
        if !seeds.is_empty() && !peers.is_empty() {
            return Err(JoinError::SeedsAndPeers);
        }
        if let Some(address) = &advertise {
            advertise::check(address).map_err(JoinError::Advertised)?;
        }
        let node = identity.node().clone();
        let folder = data.map(|path| DataFolder::open(&path)).transpose()?;
        let former = match &folder {
            Some(folder) if reads => folder.keep_for_reader()?,
            Some(folder) => folder.members()?,
            None => Vec::new(),
        };
        // Also of one that has left: with what a reader leaves there it could not come back.
        if reads && !former.is_empty() {
            return Err(JoinError::WasMember { node });
        }
        // One that left, or was removed, joins anew.
        let was_member = |member: &Member| member.node == node && member.state.is_member();
        let former = Some(former).filter(|former| former.iter().any(was_member));
        let transport = QuicTransport::bind(identity.clone(), quic.clone())?;
        let local = transport.local_addr();
        let renewal = Mutex::new(transport.renewal());
        quic.listen = local;
        let members = if peers.is_empty() {
            let advertise = match advertise {
                Some(address) => address,
                None => advertise::find(&transport, &seeds).await?,
            };
            if reads {
                Members::Read {
                    seeds,
                    advertise,
                    region,
                }
            } else {
                Members::Found {
                    seeds,
                    advertise,
                    timing,
                    nodes,
                    // A single node does so only where it is a seed of its own: it is asked for that as long as it waits.
                    together: together && nodes != Some(1),
                    region,
                }
            }
        } else {
            let peer = |(node, address): (String, String)| Ok((node.parse::<NodeId>()?, address));
            let peers = peers.into_iter().map(peer);
            Members::Listed(peers.collect::<Result<_, JoinError>>()?)
        };
        let id = identity.cluster().clone();
        let own = identity.clone();
        let begins = match &former {
            Some(former) => Begins::Again(former),
            None if founds => Begins::Cluster,
            None => Begins::Looking,
        };
        let founds = founds && former.is_none();
        let parts = members.over(Box::new(transport), &node, begins)?;
        let listed = matches!(members, Members::Listed(_));
        let rejoin = Rejoin {
            quic,
            identity: Mutex::new(identity),
            members,
            renewal,
        };
        let cluster = Self::over(
            id,
            node,
            Some(local),
            listed,
            Some(rejoin),
            parts.membership.as_ref(),
        );
        cluster.certify(&own);
        cluster.keep_in(folder, former.is_some());
        cluster.drive(parts);
        Ok(if founds {
            cluster.begun_here()
        } else {
            cluster
        })
    }

    /// Replaces the certificate of this node, before it expires: new connections are made with this one. Over QUIC; nothing
    /// has to be stopped. An authority can be replaced so too: by identities that trust both, then by those that the new one
    /// has issued, then by those that trust it alone. Connections go on, except with nodes whose certificate is of an
    /// authority that is not trusted any more. While nothing runs, the identity is kept for the next start and checked
    /// there.
    ///
    /// # Errors
    ///
    /// [`RenewError`]: it goes on with the identity that it has.
    pub fn renew(&self, identity: Identity) -> Result<(), RenewError> {
        let rejoin = self.rejoin().ok_or(RenewError::OwnTransport)?;
        // Held, so that a store that starts meanwhile takes the new one.
        let mut present = rejoin.identity.lock();
        rejoin.renewal.lock().renew(&identity)?;
        self.certify(&identity);
        *present = identity;
        Ok(())
    }

    /// A certificate is taken into use.
    fn certify(&self, identity: &Identity) {
        let (ends_soon, until) = (identity.renew_from(), identity.valid_until());
        let validity = Validity::new(self.node().clone(), ends_soon, until);
        *self.shared().certificate.lock() = Some(validity);
    }

    /// The last refusals and failures, each with its reason; also for seeds of which the transport had nothing to say
    /// by now.
    async fn reasons(&self, seeds: &[String]) -> Vec<(String, String)> {
        let refusals = self.shared().refusals.lock().clone();
        let mut reasons: Vec<_> = refusals.into();
        let newcomers = !self.others().is_empty();
        for seed in seeds {
            let whom = format!("seed {seed}");
            if reasons.iter().any(|(known, _)| *known == whom) {
                continue;
            }
            let own = match self.local_addr() {
                Some(local) => timeout(LOOKUP, QuicTransport::is_own(local, seed)).await,
                None => Ok(false),
            };
            if own == Ok(true) {
                reasons.push((whom, OWN_ADDRESS.to_owned()));
            } else if !newcomers {
                reasons.push((whom, "no answer".to_owned()));
            }
        }
        reasons
    }
}

/// The state of a node that waits for a cluster, for people.
fn waiting(met: usize, nodes: usize, reasons: &[(String, String)]) -> String {
    let mut text = format!(
        "this node waits: {met} of {nodes} nodes have met, this one included, and most of them begin the cluster"
    );
    for (whom, reason) in reasons.iter().filter(|(_, reason)| reason != OWN_ADDRESS) {
        text.push_str(&format!(". {whom}: {reason}"));
    }
    text
}

/// How a membership begins.
enum Begins<'m> {
    /// It looks for a cluster.
    Looking,
    /// It begins one.
    Cluster,
    /// It was a member of one with these.
    Again(&'m [Member]),
}

impl Members {
    /// Sets a transport to work, and makes the membership that goes with it.
    fn over(
        &self,
        mut transport: Box<dyn Transport>,
        own: &NodeId,
        begins: Begins<'_>,
    ) -> Result<Parts, JoinError> {
        match self {
            Self::Listed(peers) => Parts::listed(own, peers, transport),
            Self::Read {
                seeds,
                advertise,
                region,
            } => {
                for seed in seeds {
                    transport.seed(seed).map_err(JoinError::Seed)?;
                }
                let random =
                    host::random().map_err(|error| JoinError::Random(error.to_string()))?;
                let address = advertise.clone();
                let dialled = [(own.clone(), address.clone())].into_iter().collect();
                let reader = ReaderMembership::new(own.clone(), address, random);
                Ok(Parts {
                    transport,
                    membership: Box::new(reader.in_region(region.clone())),
                    dialled,
                    seeds: seeds.clone(),
                })
            }
            Self::Found {
                seeds,
                advertise,
                timing,
                nodes,
                together,
                region,
            } => {
                for seed in seeds {
                    transport.seed(seed).map_err(JoinError::Seed)?;
                }
                let random =
                    host::random().map_err(|error| JoinError::Random(error.to_string()))?;
                let generation = incarnation::now(random);
                let address = advertise.clone();
                // The own address is among what is dialled already, so that it never is.
                let dialled = [(own.clone(), address.clone())].into_iter().collect();
                let founds = matches!(begins, Begins::Cluster);
                let own = own.clone();
                let mut swim = Swim::new(own, address, generation, founds, *timing, random);
                swim = swim.in_region(region.clone());
                if let Some(nodes) = *nodes {
                    swim = swim.of_nodes(nodes);
                }
                if !together {
                    swim = swim.only_joining();
                }
                if let Begins::Again(members) = begins {
                    let members = if holds!("diskmembers") { members } else { &[] };
                    swim = swim.resume(members);
                }
                let membership = Box::new(swim);
                Ok(Parts {
                    transport,
                    membership,
                    dialled,
                    seeds: Vec::new(),
                })
            }
        }
    }
}

/// Whether a member answers within the time. What it waits for comes with a guard, which must not be held at the next
/// await: futures with one can't be spawned.
async fn is_joined(joined: &mut watch::Receiver<bool>, limit: Duration) -> bool {
    matches!(
        timeout(limit, joined.wait_for(|joined| *joined)).await,
        Ok(Ok(_))
    )
}

/// Whether an own address is among these.
async fn is_among(local: Option<SocketAddr>, seeds: &[String]) -> bool {
    let Some(local) = local else { return false };
    for seed in seeds {
        if timeout(LOOKUP, QuicTransport::is_own(local, seed)).await == Ok(true) {
            return true;
        }
    }
    false
}
