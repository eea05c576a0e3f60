//! `Debug` of a handle, layer, configuration or identity must show no stored data and no secret,
//! because `#[tracing::instrument]` logs the arguments of a function that way.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use dd_extension::certificates::{
    Authority, Enrolment, EnrolmentOptions, SharedSecret, TokenOptions,
};
use dd_extension::metrics::StoreMetrics;
use dd_extension::redis::{RedisConfig, RedisServer};
use dd_extension::status_page::StatusPage;
use dd_extension::tower::{RateLimitLayer, Sessions, WithoutMajority};
use dd_extension::types::{LwwRegister, PnCounter, ReplicaId};
use dd_extension::{
    Budgets, Cluster, ClusterConfig, Identity, Key, Keys, Presence, Role, StoreConfig,
};
use dd_gossip::{Config, Replica, Time};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use tower::Layer;

use crate::node::{Node, cluster_id, id, soon};

const SECRET: &str = "hunter2-0123456789abcdef-hunter2";
const SESSIONS: Keys<LwwRegister<String>> = Keys::with_prefix("session/");
const MOTTO: Key<LwwRegister<String>> = Key::new("motto");
const HITS: Key<PnCounter> = Key::new("hits");

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

/// Returns whether `value` prints `secret` as text, as a list of bytes or in hexadecimal.
fn shows(value: &dyn Debug, secret: &[u8]) -> bool {
    let printed = format!("{value:?}");
    let list = format!("{secret:?}");
    let hex: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    printed.contains(&*String::from_utf8_lossy(secret))
        || printed.contains(list.trim_matches(['[', ']']))
        || printed.contains(&hex)
}

#[track_caller]
fn assert_hidden(values: &[&dyn Debug], secret: &[u8]) {
    for value in values {
        assert!(!shows(value, secret), "{value:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_and_layers_hide_the_stored_data() {
    let node = Node::alone().await;
    let store = &node.store;
    let mut subscription = store.subscribe(&MOTTO).unwrap();
    let all = store.subscribe_all(&SESSIONS).unwrap();
    let changes = store.by_bytes().changes(b"");
    store.update(&MOTTO, |motto| motto.set(SECRET)).unwrap();
    store
        .update(&SESSIONS.key(SECRET), |session| session.set(SECRET))
        .unwrap();
    assert!(soon(changes.wait()).await);
    let change = soon(subscription.next()).await.unwrap();
    assert!(shows(&change, SECRET.as_bytes()), "values still print");

    let mut cached = store.cached(&MOTTO, |motto| motto.get()).unwrap();
    cached.get().unwrap();
    let shared = store.cached_shared(&MOTTO, |motto| motto.get()).unwrap();
    shared.get().unwrap();
    let calls = Budgets::every(Duration::from_secs(60), 10, "calls/");
    let budgets = store.budgets(&calls).unwrap();
    let permit = soon(budgets.reserve("ann", 1)).await.unwrap();
    let layer =
        RateLimitLayer::new(store, calls, WithoutMajority::Refuse, |_| String::new()).unwrap();
    let presence = Presence::with_prefix("rooms/");
    let leader = soon(
        Role::new("cron")
            .nodes(1)
            .allow_token_reset()
            .campaign(store),
    )
    .await;
    let redis = RedisConfig::default().password(SECRET);
    let redis = RedisServer::serve(store.clone(), any_port(), redis).await;
    let feed = StatusPage::serve_changes(store.clone(), any_port(), SECRET, [""]).await;
    assert_hidden(
        &[
            store,
            &node.dd,
            &node.cluster,
            &store.by_bytes(),
            &changes,
            &subscription,
            &all,
            &cached,
            &shared,
            &store.counter(&HITS).unwrap(),
            &budgets,
            &permit,
            &layer,
            &layer.layer(()),
            &Sessions::new(store),
            &presence.track(store, "lobby", "ann").unwrap(),
            &presence.subscribe(store, "lobby").unwrap(),
            &leader.unwrap(),
            &redis.unwrap(),
            &feed.unwrap(),
            &StoreMetrics::new(store.clone()),
        ],
        SECRET.as_bytes(),
    );
    store
        .update_together(|transaction| {
            transaction.edit(&SESSIONS.key(SECRET)).set(SECRET);
            assert_hidden(&[transaction], SECRET.as_bytes());
        })
        .unwrap();
}

#[test]
fn a_replica_hides_the_stored_data() {
    let config = Config::new(cluster_id(), id("a"), ReplicaId::new(1, 1), 7);
    let mut replica = Replica::new(config, Time::ZERO);
    replica
        .transaction::<_, dd_gossip::UpdateError>(Time::ZERO, 0, |transaction| {
            let mut motto = transaction.edit::<LwwRegister<String>>(SECRET.as_bytes());
            motto.set(SECRET);
            assert_hidden(&[transaction], SECRET.as_bytes());
            Ok(())
        })
        .unwrap();
    assert_hidden(&[&replica, &replica.disk_snapshot()], SECRET.as_bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn configurations_and_identities_hide_their_secrets() {
    let shared = SharedSecret::new(&cluster_id(), &[SECRET]).unwrap();
    let dev = Identity::dev(&cluster_id(), &id("a"), SECRET).unwrap();
    let config = ClusterConfig::new(any_port()).secret(shared.clone(), id("a"));
    assert_hidden(
        &[
            &shared,
            &dev,
            &config,
            &Cluster::bootstrap(config.clone()).await.unwrap(),
            &RedisConfig::default().password(SECRET),
            &StoreConfig::default(),
        ],
        SECRET.as_bytes(),
    );

    let authority = Authority::new(&cluster_id()).unwrap();
    let issued = authority.issue(&id("a")).unwrap();
    let (certificate, key) = (issued.certificate_pem(), issued.key_pem());
    let identity = Identity::from_pem(authority.certificate_pem(), certificate, key).unwrap();
    let token = authority
        .token(TokenOptions::new("b".parse().unwrap()))
        .unwrap();
    let redis = RedisConfig::default().tls(certificate.as_bytes(), key.as_bytes());
    let options = EnrolmentOptions::default();
    let (authority_certificate, authority_key) = authority.to_pem();
    let copy = Authority::from_pem(&authority_certificate, &authority_key).unwrap();
    let enrolment = Enrolment::serve(copy, any_port(), options.clone());
    let holders: [&dyn Debug; 8] = [
        &authority,
        &issued,
        &identity,
        &token,
        &ClusterConfig::new(any_port()).identity(identity.clone()),
        &redis.unwrap(),
        &options,
        &enrolment.unwrap(),
    ];
    assert_hidden(&holders, token.as_str().as_bytes());
    for key in [key, &authority_key] {
        let der = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        assert_hidden(&holders, der.secret_der());
        assert_hidden(&holders, key.lines().nth(1).unwrap().as_bytes());
    }
}
