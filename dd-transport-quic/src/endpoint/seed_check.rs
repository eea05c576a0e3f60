//! Checks whether every address of the seeds has answered.
//!
//! An autoscaled node bootstraps a cluster only then. [Ordinary seed dials](super::seed) stop at a
//! few addresses, and pause once one has answered, so this check dials the others itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dd_gossip_types::{MAX_MEMBERS, SeedCheck};
use tokio::runtime::Handle;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;
use tracing::debug;

use crate::connection::hello::Confirmation;
use crate::endpoint::address::Address;
use crate::endpoint::dial::{dial, targets};
use crate::endpoint::dial_errors::DialError;
use crate::endpoint::seed::is_own;
use crate::endpoint::shared::Shared;
use crate::pace::Pace;

/// Maximum number of dials at a time. One that nobody answers lasts for the handshake timeout.
const MAX_DIALS: usize = 64;
/// How long an answer counts that led to no connection, because the node is connected at another of
/// its addresses. Each check dials that address again.
const ANSWER_VALIDITY: Duration = Duration::from_secs(3);

/// The addresses of each seed. `Err` has the name of a seed that can't be resolved.
type Lookups = Vec<Result<Vec<SocketAddr>, String>>;

/// The checks of one transport. Dropping this cancels their tasks.
#[derive(Default)]
pub(crate) struct SeedChecker {
    /// The lookup of the check that is under way, if any.
    lookup: JoinSet<Lookups>,
    /// Each dial returns when its node answered, if that is already connected.
    dials: JoinSet<Option<Instant>>,
    targets: BTreeMap<SocketAddr, Target>,
}

/// An address that is not connected.
#[derive(Clone, Copy, Default)]
struct Target {
    dial: Option<Id>,
    dialled_at: Option<Instant>,
    answered_at: Option<Instant>,
}

impl SeedChecker {
    /// Implements `Transport::poll_seed_check`.
    pub(crate) fn poll<'a>(
        &mut self,
        cx: &mut Context<'_>,
        shared: &Arc<Shared>,
        runtime: &Handle,
        seeds: impl Iterator<Item = &'a Address>,
    ) -> Poll<SeedCheck> {
        if self.lookup.is_empty() {
            let lookup = resolve(Arc::clone(shared), seeds.cloned().collect());
            self.lookup.spawn_on(lookup, runtime);
        }
        // The task only fails if the runtime shuts down. No addresses make an incomplete check.
        let lookups = ready!(self.lookup.poll_join_next(cx)).and_then(Result::ok);
        Poll::Ready(self.check(shared, runtime, lookups.unwrap_or_default()))
    }

    /// Reports which of the addresses in `lookups` are silent, and dials those.
    fn check(&mut self, shared: &Arc<Shared>, runtime: &Handle, lookups: Lookups) -> SeedCheck {
        self.collect_answers();
        let mut check = SeedCheck::default();
        let earlier = std::mem::take(&mut self.targets);
        for lookup in lookups {
            let addresses = lookup.unwrap_or_else(|seed| {
                check.silent.push(format!("{seed} (not resolved)"));
                check.has_failed_lookup = true;
                Vec::new()
            });
            for address in addresses {
                if is_own(shared.local, address) {
                    check.lists_this_node = true;
                } else if !shared.with(|registry| registry.is_connected_to(address)) {
                    let target = earlier.get(&address).copied().unwrap_or_default();
                    self.targets.insert(address, target);
                }
            }
        }
        let is_silent =
            |target: &Target| (target.answered_at).is_none_or(|at| at.elapsed() >= ANSWER_VALIDITY);
        let silent = self.targets.iter().filter(|(_, target)| is_silent(target));
        check
            .silent
            .extend(silent.map(|(address, _)| shared.config.show(*address)));
        self.dial_targets(shared, runtime);
        check
    }

    fn collect_answers(&mut self) {
        while let Some(result) = self.dials.try_join_next_with_id() {
            let (id, answered_at) = result.unwrap_or_else(|error| (error.id(), None));
            if let Some(target) = self.targets.values_mut().find(|it| it.dial == Some(id)) {
                (target.dial, target.answered_at) = (None, answered_at);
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
                let result = dial(&shared, address, None, known, Pace::Patient).await;
                debug!(%address, ?result, "dialled an address of a seed");
                (result == Err(DialError::NotNeeded)).then(Instant::now)
            };
            target.dial = Some(self.dials.spawn_on(attempt, runtime).id());
            target.dialled_at = Some(Instant::now());
        }
    }
}

async fn resolve(shared: Arc<Shared>, seeds: Vec<Address>) -> Lookups {
    let mut lookups = Vec::new();
    for seed in seeds {
        // The ordinary dial of the seed reports why a lookup fails.
        let found = targets(&shared, &seed, MAX_MEMBERS).await;
        lookups.push(found.map_err(|_| seed.to_string()));
    }
    lookups
}
