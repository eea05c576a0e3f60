//! Every process campaigns for one role. Its leader writes, confirms, and sometimes hands over or
//! fails. The clients check the guarantees of `docs/leadership.md`, and that a majority has a
//! leader.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dd_primary::{CampaignError, FencingToken, LeaderGuard, Role};
use dd_store::types::LwwMap;
use dd_store::{Key, Store, StoreError};
use dd_testkit::Rng;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::Workload;
use super::primary::risk;
use crate::client::{Client, Interrupted, Step};
use crate::process::Process;
use crate::world::{Phase, World};

/// Most seeds acknowledge from memory, and [`risk`] says when their tokens may restart.
const ROLE: Role = Role::new("scheduler").allow_token_reset();
const DECISIONS: Key<LwwMap<u64, String>> = Key::new("leader:decisions");
/// Time in which a connected majority gets a leader.
const FAILOVER_TIME: Duration = Duration::from_secs(15);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// Share of the confirmations after which the work fails on a healthy node.
const HANDOVER_PERCENT: usize = 5;

/// The timeouts of the campaigns that are retried. The shortest still allows an election.
const PATIENCES: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(5)];
/// Share of the seeds in which the work fails at once on all nodes but one.
const BROKEN_PERCENT: usize = 35;
const TIME_TO_FAIL: Duration = Duration::from_millis(100);

const TOKEN_FELL: &str = "a token was confirmed after a greater one";
const TOKEN_SHARED: &str = "two guards had the same token";
const WRITE_MISSED: &str = "a leader missed a confirmed write";
const NO_LEADER: &str = "a healthy candidate with a majority did not get a leader";
const REFUSED: &str = "a running member could not campaign";
const WRONG_LEADER: &str = "a node names the wrong leader";

#[derive(Default)]
pub(super) struct Leadership {
    /// The latest process of each node that has begun to campaign.
    candidates: RefCell<BTreeMap<usize, Rc<Process>>>,
    /// When the first campaign began.
    began: Cell<Option<Duration>>,
    record: Rc<Record>,
}

#[derive(Default)]
struct Record {
    tokens: RefCell<BTreeSet<FencingToken>>,
    confirmations: RefCell<Vec<Confirmation>>,
}

#[derive(Debug)]
struct Confirmation {
    node: usize,
    token: FencingToken,
    /// The decision that the leader wrote before it, if any.
    decision: Option<u64>,
    during: RangeInclusive<Duration>,
}

/// Returns true if the work of `node` always fails while there are faults.
fn is_broken(world: &World, node: usize) -> bool {
    let mut rng = Rng::new(world.seed().rotate_left(8));
    rng.chance(BROKEN_PERCENT) && rng.below(world.size) != node
}

impl Record {
    /// Campaigns and leads until the node stops or leaves.
    async fn campaign(&self, client: &mut Client, store: &Store) {
        // A node that an operator has started alone does not know the size.
        let role = ROLE.nodes(client.world().size);
        let (history, node) = (Rc::clone(&client.history), client.node);
        let patience = PATIENCES.get(client.rng.below(2 * PATIENCES.len()));
        let mut work = |guard: Arc<LeaderGuard>| {
            let client = Client::new(Rc::clone(&history), node, Rng::new(client.rng.next_u64()));
            self.work(client, store, guard)
        };
        let Err(error) = match patience {
            None => role.run(store, work).await,
            // Unlike `run`, this loop cancels its campaigns, and does not pause after a failure.
            Some(patience) => loop {
                match timeout(*patience, role.campaign(store)).await {
                    Ok(Ok(guard)) => _ = work(Arc::new(guard)).await,
                    Ok(Err(error)) => break Err(error),
                    Err(_) => history.world.count("campaigns cancelled", 1),
                }
            },
        };
        let world = client.world();
        let is_leaving = world.disturbance(node, world.now()).is_some();
        let is_expected = error == CampaignError::Store(StoreError::Stopped)
            || error == CampaignError::NotMember && is_leaving;
        client.expect(is_expected, REFUSED, error);
    }

    /// Makes decisions until the term is over, or the work fails.
    async fn work(
        &self,
        mut client: Client,
        store: &Store,
        guard: Arc<LeaderGuard>,
    ) -> Result<Infallible, &'static str> {
        let world = Rc::clone(&client.history.world);
        let is_new = self.tokens.borrow_mut().insert(guard.token());
        client.expect(is_new, TOKEN_SHARED, &guard);
        world.count("leaders elected", 1);
        let has_faults = || world.phase.get() == Phase::Running;
        if has_faults() && is_broken(&world, client.node) {
            sleep(TIME_TO_FAIL).await;
        } else {
            loop {
                let decided = self.decide(&mut client, store, &guard).await;
                decided.ok_or("the term is over")?;
                if has_faults() && client.rng.chance(HANDOVER_PERCENT) {
                    break;
                }
                if timeout(CONFIRM_INTERVAL, guard.lost()).await.is_ok() {
                    return Err("the role was lost");
                }
            }
        }
        world.count("leader tasks failed", 1);
        Err("the work has failed")
    }

    /// Reads the decisions, adds one and confirms it. Returns `None` if the term is over.
    async fn decide(&self, client: &mut Client, store: &Store, guard: &LeaderGuard) -> Option<()> {
        let decision = client.rng.next_u64();
        let world = client.world();
        let start = world.now();
        let seen = store
            .read(&DECISIONS, |all| BTreeSet::from_iter(all.keys()))
            .ok()?;
        let text = format!("{decision:0100}");
        // A node that is short of memory refuses the write, but must keep leading.
        let is_written = world.phase.get() == Phase::Running
            && store
                .update(&DECISIONS, |all| all.insert(&decision, &text))
                .is_ok();
        guard.confirm().await.ok()?;

        let mut confirmations = self.confirmations.borrow_mut();
        let earlier = confirmations.iter().filter(|it| *it.during.end() < start);
        let check = |failure, contradicts: &dyn Fn(&Confirmation) -> bool| {
            let offenders = earlier.clone().filter(|it| contradicts(it));
            let worst = offenders.min_by_key(|it| risk(world, &it.during));
            let excuse = worst.and_then(|it| risk(world, &it.during));
            client.expect_unless(excuse, worst.is_none(), failure, (guard, worst));
        };
        check(TOKEN_FELL, &|it| it.token > guard.token());
        let is_missed = |it: &Confirmation| it.decision.is_some_and(|it| !seen.contains(&it));
        check(WRITE_MISSED, &is_missed);
        // Count a lost write once.
        for missed in confirmations
            .iter_mut()
            .filter(|it| *it.during.end() < start && is_missed(it))
        {
            missed.decision = None;
        }
        confirmations.push(Confirmation {
            node: client.node,
            token: guard.token(),
            decision: is_written.then_some(decision),
            during: start..=world.now(),
        });
        world.count("leader confirmations", 1);
        Some(())
    }

    /// Returns the nodes whose leadership was confirmed at `since` or later.
    fn leaders_since(&self, since: Duration) -> BTreeSet<usize> {
        let confirmations = self.confirmations.borrow();
        let recent = confirmations
            .iter()
            .rev()
            .take_while(|it| *it.during.end() >= since);
        recent.map(|it| it.node).collect()
    }
}

impl Workload for Leadership {
    type Session = ();

    const CHECKS: &[&str] = &[
        TOKEN_FELL,
        TOKEN_SHARED,
        WRITE_MISSED,
        NO_LEADER,
        REFUSED,
        WRONG_LEADER,
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let node = client.node;
        let process = client
            .world()
            .process(node)
            .ok_or(Interrupted::Disconnected)?;
        let store = process.store().ok_or(Interrupted::Disconnected)?.clone();
        let known = self
            .candidates
            .borrow_mut()
            .insert(node, Rc::clone(&process));
        if !known.is_some_and(|known| Rc::ptr_eq(&known, &process)) {
            let rng = Rng::new(client.rng.next_u64());
            let mut client = Client::new(Rc::clone(&client.history), node, rng);
            let record = Rc::clone(&self.record);
            spawn_local(async move { process.run(record.campaign(&mut client, &store)).await });
        }
        let world = client.world();
        self.began.update(|began| began.or(Some(world.now())));
        if let Some(since) = world.now().checked_sub(FAILOVER_TIME)
            && Some(since) >= self.began.get()
            && !is_broken(world, node)
        {
            let excuse = world
                .lack_of_voters(node, since)
                .or(world.network.loss(since));
            let has_leader = !self.record.leaders_since(since).is_empty();
            client.expect_unless(excuse, has_leader, NO_LEADER, since);
        }
        Ok(())
    }

    /// A step only starts the campaign, and looks for a leader.
    async fn observe(&self, client: &mut Client, session: &mut ()) -> Step {
        self.step(client, session).await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let world = client.world();
        let since = world.now();
        sleep(4 * CONFIRM_INTERVAL).await;
        let named = client
            .with_store(async |store| ROLE.leader(store).await)
            .await?;
        let leaders = Vec::from_iter(self.record.leaders_since(since));
        let is_right =
            matches!((&named, &leaders[..]), (Ok(Some(it)), [only]) if it == world.name(*only));
        client.expect(is_right, WRONG_LEADER, (named, leaders));
        Ok(())
    }
}
