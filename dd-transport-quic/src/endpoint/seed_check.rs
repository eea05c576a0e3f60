//! Finds out which node answers at each address of the seeds.
//!
//! A node only bootstraps a cluster once all have answered. [Ordinary seed dials](super::seed) stop at a
//! few addresses, and pause once one has answered, so this check dials the others itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dd_gossip_types::{MAX_MEMBERS, NodeId, SeedCheck};
use tokio::runtime::Handle;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;
use tracing::debug;

use crate::connection::hello::Confirmation;
use crate::endpoint::address::Address;
use crate::endpoint::dial::{dial_and_identify, targets};
use crate::endpoint::seed::is_own;
use crate::endpoint::shared::Shared;

/// Maximum number of dials at a time. One that nobody answers lasts for the handshake timeout.
const MAX_DIALS: usize = 64;
/// How long an answer counts that led to no connection at that address, because the node is this one
/// or is connected at another. Each check dials that address again.
const ANSWER_VALIDITY: Duration = Duration::from_secs(3);
/// The number of addresses after which the resolver of musl drops the rest, without an error.
const MUSL_MAX_ADDRESSES: usize = 48;

/// The addresses of one seed, or `None` if it can't be resolved.
struct Lookup {
    seed: String,
    is_link_group: bool,
    addresses: Option<Vec<SocketAddr>>,
}

/// The checks of one transport. Dropping this cancels their tasks.
#[derive(Default)]
pub(crate) struct SeedChecker {
    /// The lookup of the check that is under way, if any.
    lookup: JoinSet<Vec<Lookup>>,
    /// Each dial returns the node that answered, and when.
    dials: JoinSet<Option<(NodeId, Instant)>>,
    targets: BTreeMap<SocketAddr, Target>,
}

/// An address that is not connected.
#[derive(Clone, Default)]
struct Target {
    dial: Option<Id>,
    dialled_at: Option<Instant>,
    answer: Option<(NodeId, Instant)>,
}

impl SeedChecker {
    /// Implements `Transport::poll_seed_check`.
    pub(crate) fn poll<'a>(
        &mut self,
        cx: &mut Context<'_>,
        shared: &Arc<Shared>,
        runtime: &Handle,
        seeds: impl Iterator<Item = (&'a String, &'a Address)>,
    ) -> Poll<Vec<SeedCheck>> {
        if self.lookup.is_empty() {
            let seeds = seeds.map(|(seed, address)| (seed.clone(), address.clone()));
            let lookup = resolve(Arc::clone(shared), seeds.collect());
            self.lookup.spawn_on(lookup, runtime);
        }
        // The task only fails if the runtime shuts down, and then there is no result.
        let Some(Ok(lookups)) = ready!(self.lookup.poll_join_next(cx)) else {
            return Poll::Pending;
        };
        self.collect_answers();
        let earlier = std::mem::take(&mut self.targets);
        let checks = lookups.into_iter();
        let checks = checks.map(|it| self.check(shared, &earlier, it)).collect();
        self.dial_targets(shared, runtime);
        Poll::Ready(checks)
    }

    /// Reports who answers at the addresses of one seed, and makes targets of those that are not
    /// connected.
    fn check(
        &mut self,
        shared: &Shared,
        earlier: &BTreeMap<SocketAddr, Target>,
        lookup: Lookup,
    ) -> SeedCheck {
        let Lookup { seed, .. } = &lookup;
        let local = &shared.name.node;
        // Nodes don't answer their own lookup of a link's group.
        let mut nodes = Vec::from_iter(lookup.is_link_group.then(|| local.clone()));
        let mut silent = Vec::new();
        match &lookup.addresses {
            None => silent.push(format!("{seed} (not resolved)")),
            Some(all) if cfg!(target_env = "musl") && all.len() == MUSL_MAX_ADDRESSES => {
                silent.push(format!("{seed} (musl drops all further addresses)"));
            }
            Some(_) => {}
        }
        for address in lookup.addresses.into_iter().flatten() {
            let known = match is_own(shared.local, address) {
                true => Some(local.clone()),
                false => shared.with(|registry| registry.peer_at(address).cloned()),
            };
            let node = known.or_else(|| {
                let target = earlier.get(&address).cloned().unwrap_or_default();
                self.targets.insert(address, target.clone());
                let (node, at) = target.answer?;
                (at.elapsed() < ANSWER_VALIDITY).then_some(node)
            });
            match node {
                Some(node) => nodes.push(node),
                None => silent.push(shared.config.show(address)),
            }
        }
        SeedCheck {
            seed: lookup.seed,
            nodes,
            silent,
        }
    }

    fn collect_answers(&mut self) {
        while let Some(result) = self.dials.try_join_next_with_id() {
            let (id, answer) = result.unwrap_or_else(|error| (error.id(), None));
            if let Some(target) = self.targets.values_mut().find(|it| it.dial == Some(id)) {
                (target.dial, target.answer) = (None, answer);
            }
        }
    }

    /// Dials the targets that have waited longest, so that dead ones can't crowd out the others.
    fn dial_targets(&mut self, shared: &Arc<Shared>, runtime: &Handle) {
        let idle = self.targets.iter_mut().filter(|(_, it)| it.dial.is_none());
        let mut idle: Vec<_> = idle.collect();
        idle.sort_by_key(|(_, target)| target.dialled_at);
        for (&address, target) in idle.into_iter().take(MAX_DIALS - self.dials.len()) {
            let shared = Arc::clone(shared);
            let attempt = async move {
                let known = Confirmation::default();
                let mut answered = None;
                let result = dial_and_identify(&shared, address, None, known, &mut answered).await;
                debug!(%address, ?result, "dialled an address of a seed");
                answered.map(|node| (node, Instant::now()))
            };
            target.dial = Some(self.dials.spawn_on(attempt, runtime).id());
            target.dialled_at = Some(Instant::now());
        }
    }
}

async fn resolve(shared: Arc<Shared>, seeds: Vec<(String, Address)>) -> Vec<Lookup> {
    let mut lookups = Vec::new();
    for (seed, address) in seeds {
        // The ordinary dial of the seed reports why a lookup fails.
        let addresses = targets(&shared, &address, MAX_MEMBERS).await.ok();
        lookups.push(Lookup {
            is_link_group: matches!(&address, Address::Link(link, name) if link.is_group(name)),
            seed,
            addresses,
        });
    }
    lookups
}
