//! A registry in which each process has one service. Connected nodes never lose each other's
//! services, and that of a silent node disappears in the documented time.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dd_store::types::LwwRegister;
use dd_store::{Keys, OwnedKeys, Store, StoreError};
use tokio::task::spawn_local;

use crate::checks::{Check, Excuse};
use crate::client::Client;
use crate::health::DELIVERY_TIME;
use crate::nemesis::unlisting_time;
use crate::process::Process;
use crate::settings::Deployment;
use crate::world::World;

/// The services, each under the number of its node.
const SERVICES: OwnedKeys<LwwRegister<bool>> = Keys::owned("presence-service/");
/// Time in which the failure detector and the grace period act on an interruption.
const ORPHAN_TIME: Duration = Duration::from_secs(15);
/// Time in which a silent node leaves the registry of a static list. The idle timeout of its
/// connections starts with the next keep-alive, and the grace period follows.
const STATIC_UNLISTING_TIME: Duration = Duration::from_secs(16);
/// Extra time that a deletion takes if a member has objected to it, and then waits for its turn. A
/// member that has rejoined can suspect the owner seconds after the others do.
const OBJECTION_TIME: Duration = Duration::from_secs(1);
/// Number of frames in a row that a deletion takes: a query, its answer, and the push.
const DELETION_FRAMES: u32 = 3;
/// The longest gap that `docs/failures.md` allows after a partition that has [leaked](crate::leaks).
const MAX_GAP: Duration = Duration::from_secs(2);

pub(super) const LOST: &str = "a connected node's service disappeared";
pub(super) const STILL_LISTED: &str = "a silent node's service stayed for too long";

/// What the subscriber in one process has seen.
pub(super) struct Services {
    /// When the process registered its own service, and subscribed.
    started_at: Duration,
    listed: RefCell<BTreeSet<usize>>,
    /// The disappearances that have not been checked yet.
    gaps: RefCell<Vec<Gap>>,
}

#[derive(Debug)]
struct Gap {
    owner: usize,
    start: Duration,
    end: Option<Duration>,
    excuse: Option<Excuse>,
    /// Whether it follows a partition that has [leaked](crate::leaks).
    follows_leak: bool,
}

impl Services {
    /// Registers the service of `process`, and watches all services in a task, to notice short gaps.
    pub(super) fn watch(
        client: &Client,
        process: &Rc<Process>,
        store: &Store,
    ) -> Result<Rc<Self>, StoreError> {
        store.update(&store.own(&SERVICES, client.node)?, |it| it.set(&true))?;
        let mut changes = store.subscribe_all(SERVICES.all())?;
        let services = Rc::new(Self {
            started_at: client.world().now(),
            listed: RefCell::default(),
            gaps: RefCell::default(),
        });
        let (this, node) = (Rc::clone(&services), client.node);
        let world = Rc::clone(&client.history.world);
        let watch = async move {
            while let Some((key, change)) = changes.next().await {
                let (_, name) = SERVICES.owner_of(&key).expect("the key is owned");
                let owner = name.parse().expect("a service has its node's number");
                match change.is_gone() {
                    true => this.handle_loss(&world, node, owner),
                    false => this.handle_listing(&world, owner),
                }
            }
        };
        let process = Rc::clone(process);
        spawn_local(async move { process.run(watch).await });
        Ok(services)
    }

    fn handle_listing(&self, world: &World, owner: usize) {
        self.listed.borrow_mut().insert(owner);
        let mut gaps = self.gaps.borrow_mut();
        for gap in gaps.iter_mut().filter(|gap| gap.owner == owner) {
            gap.end.get_or_insert(world.now());
        }
    }

    fn handle_loss(&self, world: &World, node: usize, owner: usize) {
        // The service was listed until now.
        self.check_unlisting(world, node, owner);
        self.listed.borrow_mut().remove(&owner);
        let start = world.now();
        self.gaps.borrow_mut().push(Gap {
            owner,
            start,
            end: None,
            excuse: world.separation(node, owner, start.saturating_sub(ORPHAN_TIME)),
            follows_leak: world.has_leaked(owner),
        });
    }

    /// Checks the services of the other regular members. `others` returns the subscriber in a
    /// node's current process, if it has started.
    pub(super) fn check<'a>(&self, client: &Client, others: impl Fn(usize) -> Option<&'a Self>) {
        let (world, node) = (client.world(), client.node);
        let since = world.now().saturating_sub(ORPHAN_TIME);
        let is_settled = |services: &Self| services.started_at + DELIVERY_TIME < world.now();
        let is_over = |gap: &mut Gap| gap.end.is_some() || gap.start + MAX_GAP < world.now();
        let gaps = Vec::from_iter(self.gaps.borrow_mut().extract_if(.., is_over));
        for owner in (0..world.size).filter(|owner| *owner != node) {
            self.check_unlisting(world, node, owner);
            let mut own_gaps = gaps.iter().filter(|gap| gap.owner == owner).peekable();
            if own_gaps.peek().is_none()
                && is_settled(self)
                && others(owner).is_some_and(is_settled)
            {
                // A new gap is checked when it has ended, or lasted too long.
                let has_new_gap = self.gaps.borrow().iter().any(|gap| gap.owner == owner);
                let is_listed = self.listed.borrow().contains(&owner);
                let excuse = world.separation(node, owner, since);
                client.expect_unless(excuse, is_listed || has_new_gap, LOST, owner);
            }
            for gap in own_gaps {
                let is_brief = gap.end.is_some_and(|end| end <= gap.start + MAX_GAP);
                let leak = (gap.follows_leak && is_brief).then_some("the partition has leaked");
                let excuse = (gap.excuse)
                    .or_else(|| world.separation(node, owner, gap.start))
                    .or(leak);
                client.expect_unless(excuse, false, LOST, gap);
            }
        }
    }

    /// Checks that `node` does not list `owner`, if that has been silent for the documented time.
    fn check_unlisting(&self, world: &World, node: usize, owner: usize) {
        let limit = match world.settings.deployment {
            Deployment::StaticList => STATIC_UNLISTING_TIME,
            _ => unlisting_time(world, world.running_nodes().len().max(world.size)),
        };
        let others = Vec::from_iter(world.running_nodes().into_iter().filter(|it| *it != owner));
        let delay = max_delay(world, &others, world.now().saturating_sub(limit));
        let Some(since) = world.now().checked_sub(limit + delay * DELETION_FRAMES) else {
            return;
        };
        let is_down = world.process(owner).or(world.stray(owner)).is_none()
            && world.machines[owner].killed_at.get() <= since;
        let is_mute_for =
            |to: &usize| (world.network).stayed_mute(world.name(owner), world.name(*to), since);
        if node == owner || !is_down && !others.iter().all(is_mute_for) {
            return;
        }
        let members = || (0..world.size).filter(|it| *it != owner);
        // The owner's silence may change a gateway, for which the limit allows.
        let is_connected = |a| members().all(|b| world.direct_separation(a, b, since).is_none());
        let has_trouble = !members().chain(others.clone()).all(is_connected);
        let has_rejoined =
            |other: usize| world.machines[other].generation.get().1 + OBJECTION_TIME > since;
        let excuse = (world.network.loss(since))
            .or(has_trouble.then_some("the other members are not all connected"))
            .or(members()
                .any(has_rejoined)
                .then_some("a member has rejoined, and probes anew"));
        let check = Check {
            scope: "presence",
            failure: STILL_LISTED,
        };
        let is_listed = self.listed.borrow().contains(&owner);
        world.check(check, excuse, !is_listed, format_args!("n{node}: n{owner}"));
    }
}

/// Returns the longest delay between any of `nodes`, at `since` or later.
fn max_delay(world: &World, nodes: &[usize], since: Duration) -> Duration {
    let names = || nodes.iter().map(|node| world.name(*node));
    let links = names().flat_map(|from| names().map(move |to| (from, to)));
    let delays = links.map(|(from, to)| world.network.max_delay(from, to, since));
    delays.max().unwrap_or_default()
}
