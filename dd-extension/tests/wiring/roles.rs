//! Leader election through the public API, on custom transports and on the test cluster.

use dd_extension::disk::Durability;
use dd_extension::limits::{MAX_ROLE_NAME, MAX_ROLES};
use dd_extension::transport::ReaderMembership;
use dd_extension::{
    CampaignError, Cluster, FencingToken, LeaderGuard, Role, Store, StoreConfig, StoreError,
};
use dd_host::inherit;
use dd_testkit::TestCluster;
use futures::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::machine::{MILLISECOND, SECOND, simulate, timed};
use crate::node::{Node, cluster_id, id, soon, until};

const ALL: [&str; 3] = ["a", "b", "c"];
const ROLE: Role = Role::new("scheduler").allow_token_reset();

fn campaign(role: Role, store: &Store) -> JoinHandle<Result<LeaderGuard, CampaignError>> {
    let store = store.clone();
    tokio::spawn(inherit(async move { role.campaign(&store).await }))
}

async fn lead(role: Role, store: &Store) -> LeaderGuard {
    soon(campaign(role, store)).await.unwrap().unwrap()
}

async fn refusal(role: Role, store: &Store) -> CampaignError {
    soon(campaign(role, store)).await.unwrap().unwrap_err()
}

fn is_lost(guard: &LeaderGuard) -> bool {
    guard.lost().now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_leader_steps_down_before_its_successor_starts() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let [a, b, c] = ALL.map(|node| cluster.store(node));
    assert_eq!(ROLE.leader(&c).await, Ok(None));
    let old = lead(ROLE, &a).await;
    let next = campaign(ROLE, &b);
    sleep(10 * SECOND).await;
    assert_eq!(old.confirm().await, Ok(()));
    assert_eq!(ROLE.leader(&c).await, Ok(Some(id("a"))));

    cluster.isolate("a");
    assert!(timeout(4 * SECOND, old.confirm()).await.is_err());
    soon(old.lost()).await;
    sleep(SECOND / 2).await;
    assert!(!next.is_finished());
    assert!(old.confirm().await.is_err());
    assert_eq!(ROLE.leader(&a).await, Ok(None));
    let new = timeout(SECOND * 3 / 2, next)
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(new.token() > old.token());

    drop(old);
    let again = campaign(ROLE, &a);
    sleep(10 * SECOND).await;
    cluster.heal();
    sleep(10 * SECOND).await;
    assert!(!again.is_finished() && !is_lost(&new));
    for store in [&a, &b, &c] {
        assert_eq!(ROLE.leader(store).await, Ok(Some(id("b"))));
    }
}

#[tokio::test(start_paused = true)]
async fn one_broken_link_does_not_depose_the_leader() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let leader = lead(ROLE, &cluster.store("a")).await;
    let rival = campaign(ROLE, &cluster.store("b"));
    cluster.cut("a", "b");
    sleep(30 * SECOND).await;
    assert_eq!(leader.confirm().await, Ok(()));
    assert!(!rival.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_crashed_leader_is_replaced_by_the_only_other_candidate() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let old = lead(ROLE, &cluster.store("a")).await;
    cluster.crash("a");
    sleep(7 * SECOND).await;
    assert_eq!(ROLE.leader(&cluster.store("b")).await, Ok(None));
    assert!(lead(ROLE, &cluster.store("c")).await.token() > old.token());
}

#[test]
fn dropping_stopping_and_leaving_hand_over_within_a_second() {
    const SIZED: Role = ROLE.nodes(3);
    for how in ["drop", "stop", "drop and stop", "leave"] {
        simulate(async |machine| {
            let [a, b, c] = machine.seeded(ALL, StoreConfig::default()).await;
            let mut old = Some(lead(SIZED, &a.store).await);
            let token = old.as_ref().unwrap().token();
            // For this role, c comes after a.
            let [next, last] = [&c, &b].map(|node| campaign(SIZED, &node.store));
            sleep(2 * SECOND).await;
            let (new, took) = timed(async {
                old.take_if(|_| how.starts_with("drop"));
                match how {
                    "drop" => drop(campaign(SIZED, &a.store)),
                    "leave" => a.cluster.leave().await,
                    _ => a.dd.stop().await.unwrap(),
                }
                assert!(old.as_ref().is_none_or(is_lost), "{how}");
                next.await.unwrap().unwrap()
            })
            .await;
            assert!(took < SECOND / 2, "{how}: {took:?}");
            assert!(new.token() > token);
            sleep(3 * SECOND).await;
            assert!(!last.is_finished() && !is_lost(&new), "{how}");
        });
    }
}

#[test]
fn a_waiting_campaign_ends_when_its_node_stops_or_leaves() {
    simulate(async |machine| {
        let [a, b, c] = machine.seeded(ALL, StoreConfig::default()).await;
        let _leader = lead(ROLE.nodes(3), &a.store).await;
        let [of_b, of_c] = [&b, &c].map(|node| campaign(ROLE.nodes(3), &node.store));
        b.cluster.leave().await;
        assert_eq!(
            soon(of_b).await.unwrap().unwrap_err(),
            CampaignError::NotMember
        );
        c.dd.stop().await.unwrap();
        assert_eq!(
            soon(of_c).await.unwrap().unwrap_err(),
            StoreError::Stopped.into()
        );
        assert_eq!(ROLE.leader(&c.store).await, Err(StoreError::Stopped));
    });
}

#[test]
fn a_process_has_one_campaign_per_role() {
    simulate(async |machine| {
        let [a, b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let first = lead(ROLE, &a.store).await;
        let waiting = campaign(ROLE, &b.store);
        for store in [&a.store, &b.store] {
            assert_eq!(
                refusal(ROLE, store).await,
                CampaignError::AlreadyCampaigning
            );
        }
        let other = lead(Role::new("other").allow_token_reset(), &b.store).await;
        assert_eq!(first.confirm().await, Ok(()));
        waiting.abort();
        let token = first.token();
        drop(first);
        assert!(soon(ROLE.campaign(&a.store)).await.unwrap().token() > token);
        assert_eq!(lead(ROLE, &b.store).await.confirm().await, Ok(()));
        assert_eq!(other.confirm().await, Ok(()));
    });
}

#[test]
fn a_campaign_that_is_cancelled_after_its_claim_resigns() {
    simulate(async |machine| {
        let [a, b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        machine.tap("a").lock().frame_time = 10 * MILLISECOND;
        let cancelled = campaign(ROLE, &a.store);
        soon(async {
            while ROLE.leader(&a.store).await == Ok(None) {
                sleep(MILLISECOND).await;
            }
        })
        .await;
        cancelled.abort();
        assert!(cancelled.await.unwrap_err().is_cancelled());
        let (_guard, took) = timed(lead(ROLE, &b.store)).await;
        assert!(took < SECOND, "{took:?}");
    });
}

#[test]
fn a_campaign_needs_the_cluster_size_and_more_than_half_of_it() {
    simulate(async |machine| {
        let [a, _b] = machine.seeded(["a", "b"], StoreConfig::default()).await;
        assert_eq!(
            refusal(ROLE, &a.store).await,
            CampaignError::UnknownClusterSize
        );
        assert!(
            timeout(10 * SECOND, ROLE.nodes(4).campaign(&a.store))
                .await
                .is_err()
        );
        assert_eq!(lead(ROLE.nodes(3), &a.store).await.confirm().await, Ok(()));
    });
}

#[test]
fn a_campaign_needs_acknowledged_durability_by_default() {
    const STRICT: Role = Role::new("scheduler");
    simulate(async |machine| {
        let mut config = StoreConfig::default();
        let a = machine.start("a", &["a"], config).await;
        let b = machine.start_on_disk("b", &["b"], config).await;
        for store in [&a.store, &b.store] {
            assert_eq!(refusal(STRICT, store).await, CampaignError::NotDurable);
        }
        config.durability = Durability::Acknowledged;
        let c = machine.start_on_disk("c", &["c"], config).await;
        assert_eq!(lead(STRICT, &c.store).await.confirm().await, Ok(()));
    });
}

#[test]
fn the_status_says_why_a_campaign_was_refused() {
    const STRICT: Role = Role::new("scheduler");
    simulate(async |machine| {
        let a = machine.start("a", &["a"], StoreConfig::default()).await;
        let reports = || {
            let problems = a.store.problems().unwrap().into_iter();
            let refused = problems.filter(|it| it.kind.to_string() == "cannot_campaign");
            Vec::from_iter(refused.map(|it| it.to_string()))
        };
        refusal(STRICT, &a.store).await;
        let report = reports().concat();
        assert!(
            report.contains("role scheduler") && report.contains("allow_token_reset"),
            "{report}"
        );
        let _leader = lead(ROLE, &a.store).await;
        assert_eq!(reports(), [""; 0]);
        for number in 0..100 {
            refusal(Role::of(format!("job-{number}")), &a.store).await;
        }
        assert_eq!(reports().len(), 16);
    });
}

#[test]
fn a_read_replica_knows_the_leader_but_cannot_campaign() {
    simulate(async |machine| {
        let nodes = machine.seeded(ALL, StoreConfig::default()).await;
        let mut transport = machine.transport("r");
        transport.seed("a").unwrap();
        let membership = Box::new(ReaderMembership::new(id("r"), "r".to_owned(), 1));
        let cluster = Cluster::with_membership(cluster_id(), id("r"), transport, membership);
        let reader = Node::start(cluster, StoreConfig::default()).await;
        for node in &nodes {
            let _guard = lead(ROLE.nodes(3), &node.store).await;
            sleep(7 * SECOND).await;
            let leader = ROLE.leader(&reader.store).await.unwrap();
            assert_eq!(leader.as_ref(), Some(node.store.node()));
        }
        assert_eq!(refusal(ROLE, &reader.store).await, CampaignError::NotMember);
    });
}

#[tokio::test(start_paused = true)]
async fn role_names_and_their_number_are_limited() {
    let a = Node::alone().await;
    let named = |name: String| Role::of(name).allow_token_reset();
    for length in [0, MAX_ROLE_NAME + 1] {
        assert_eq!(
            refusal(named("x".repeat(length)), &a.store).await,
            CampaignError::Name(length)
        );
    }
    for number in 1..MAX_ROLES {
        drop(lead(named(number.to_string()), &a.store).await);
    }
    // A campaign that has no term yet takes the last place.
    let longest = named("x".repeat(MAX_ROLE_NAME));
    let waiting = campaign(longest.clone().nodes(3), &a.store);
    assert_eq!(refusal(ROLE, &a.store).await, CampaignError::TooManyRoles);
    waiting.abort();
    assert!(waiting.await.is_err());
    drop(lead(longest.clone(), &a.store).await);
    assert_eq!(refusal(ROLE, &a.store).await, CampaignError::TooManyRoles);
    drop(lead(longest, &a.store).await);
}

#[tokio::test(start_paused = true)]
async fn tokens_keep_their_order_in_every_encoding() {
    let a = Node::alone().await;
    let mut last = FencingToken::from_bytes([0; 24]);
    // The number outgrows one byte.
    for _ in 0..260 {
        let token = lead(ROLE, &a.store).await.token();
        assert!(last < token && last.to_bytes() < token.to_bytes());
        assert!(last.to_string() < token.to_string());
        assert_eq!(token.to_string().parse(), Ok(token));
        last = token;
    }
    assert!(last.to_string().starts_with("0000000000000104"));
    assert_eq!(last.to_bytes()[8..], a.store.replica_id().to_bytes());
    let json = serde_json::to_string(&last).unwrap();
    assert_eq!(json, format!("\"{last}\""));
    assert_eq!(serde_json::from_str::<FencingToken>(&json).unwrap(), last);
    for text in [
        "0".repeat(47),
        "0".repeat(49),
        "+1".repeat(24),
        "é".repeat(24),
    ] {
        assert!(text.parse::<FencingToken>().is_err(), "{text}");
    }
}

#[tokio::test]
async fn a_campaign_runs_on_another_executor() {
    let a = Node::alone().await;
    let store = a.store.clone();
    let thread = std::thread::spawn(move || {
        futures::executor::block_on(async { ROLE.campaign(&store).await.unwrap().confirm().await })
    });
    until(|| thread.is_finished()).await;
    assert_eq!(thread.join().unwrap(), Ok(()));
}
