//! The store status and its serialized form.

use std::collections::BTreeSet;

use dd_extension::Key;
use dd_extension::types::PnCounter;
use dd_testkit::MemoryNetwork;
use serde_json::{Value, json};

use crate::node::{agree, id, mesh, until};

fn names(value: &Value) -> BTreeSet<&str> {
    let fields = value.as_object().unwrap();
    fields.keys().map(String::as_str).collect()
}

/// External tools depend on these field names.
#[tokio::test(start_paused = true)]
async fn status_json_field_names_are_stable() {
    let network = MemoryNetwork::new();
    let nodes = mesh(&network, ["a", "b"]).await;
    let hits = Key::<PnCounter>::new("hits");
    nodes[0].store.update(&hits, |hits| hits.add(1)).unwrap();
    until(|| agree(&[&nodes[0], &nodes[1]])).await;
    let status = nodes[0].store.status().unwrap();
    let data = serde_json::to_value(&status).unwrap();
    let all = "agreement all_readers alone_since_ms barriers caught_up certificate certificate_until_ms cluster conflicts context disk \
        diverged events evicted_keys eviction expected_nodes fingerprint frames_refused idle_timeouts keys member_events members memory_bytes memory_ceiling_bytes memory_in_use_bytes memory_limit_bytes node out_of_memory \
        prefixes primary problems readers records redis redis_certificate redis_certificate_until_ms refusal_count refusals regions repairs replica \
        role roles scrubs sealed sessions source standstill stocks subscriptions subscriptions_behind syncing syncs_started traffic transport values version votes writers";
    assert_eq!(names(&data), all.split_whitespace().collect());
    let member = "address ahead ahead_ms behind behind_ms connected disk_fails generation history_since_ms memory_bytes memory_limit_bytes node redis_clients region \
        replica round_trip_ms self skew_ms started_ms state version";
    assert_eq!(
        names(&data["members"][1]),
        member.split_whitespace().collect()
    );
    let records = "awaited awaited_of_counters forgotten kept";
    assert_eq!(names(&data["records"]), records.split(' ').collect());
    let traffic = "bytes_received bytes_sent frames_received frames_sent kind";
    assert_eq!(names(&data["traffic"][0]), traffic.split(' ').collect());
    let transport =
        "bytes_received bytes_sent frames_received frames_sent wire_bytes_received wire_bytes_sent";
    assert_eq!(names(&data["transport"]), transport.split(' ').collect());
    let sessions = "broken comparisons_received comparisons_sent cut exchanges_received exchanges_renewed exchanges_sent \
        flushes_received flushes_sent";
    assert_eq!(
        names(&data["sessions"]),
        sessions.split_whitespace().collect()
    );

    assert_eq!((&data["node"], &data["keys"]), (&json!("a"), &json!(1)));
    assert_eq!(data["agreement"], status.agreement().to_string());
    assert_eq!(
        data["fingerprint"],
        format!("{:032x}", status.replica.fingerprint)
    );
    let members = data["members"].as_array().unwrap();
    let described = members.iter().map(|m| {
        (
            m["node"].as_str(),
            m["self"].as_bool(),
            m["connected"].as_bool(),
        )
    });
    let (yes, no) = (Some(true), Some(false));
    let expected = [(Some("a"), yes, yes), (Some("b"), no, yes)];
    assert_eq!(described.collect::<Vec<_>>(), expected);
}

/// Checks the key counts per prefix. The status lists at most 32 prefixes, and omits keys that
/// share their prefix with no other key.
#[tokio::test(start_paused = true)]
async fn keys_are_counted_by_prefix() {
    let nodes = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    let store = &nodes[0].store;
    let write = |name: String| {
        let key = Key::<PnCounter>::of(name);
        store.update(&key, |hits| hits.add(1)).unwrap();
    };
    for n in 0..70 {
        write(format!("cart/{n}"));
        write(format!("single{n}"));
    }
    for name in ["motd", "session:1", "session:2:x", "zone-1", "cart"] {
        write(name.to_owned());
    }
    let counted = |keys: &[(&str, usize)]| {
        let keys = keys
            .iter()
            .map(|(prefix, keys)| ((*prefix).to_owned(), *keys));
        keys.collect::<Vec<_>>()
    };
    let prefixes = store.status().unwrap().prefixes;
    assert_eq!(prefixes, counted(&[("cart/", 70), ("session:", 2)]));
    for n in 10..50 {
        write(format!("a{n}/1"));
        write(format!("a{n}/2"));
    }
    let prefixes = store.status().unwrap().prefixes;
    assert_eq!(prefixes.len(), 32);
    assert_eq!(prefixes[31], ("a41/".to_owned(), 2));
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_node_shows_the_profiles_of_the_others() {
        let network = MemoryNetwork::new();
        let nodes = mesh(&network, ["a", "b"]).await;
        let publisher = nodes[0].store.clone();
        tokio::spawn(async move { publisher.publish_profile().await });
        let profile = |at: usize| {
            let status = nodes[at].store.status().unwrap();
            status.profiles.get(&id("a")).cloned()
        };
        until(|| profile(1).is_some()).await;
        let (own, shown) = (profile(0).unwrap(), profile(1).unwrap());
        assert_eq!(shown.version, own.version);
        assert_eq!(shown.memory.is_some(), own.memory.is_some());
        assert_eq!((shown.redis_clients, shown.history_since), (None, None));
        assert_eq!(nodes[1].store.status().unwrap().replica.keys, 0);
        assert!(nodes[1].store.keys("", None, 9).unwrap().is_empty());
        // A node checks its profile 60 times per hour, but only publishes it when it has changed. The
        // profile includes this process's memory usage, which parallel tests affect, so allow a few
        // updates.
        let events = || nodes[1].store.status().unwrap().replica.context.len();
        let before = events();
        tokio::time::sleep(std::time::Duration::from_secs(3600)).await;
        assert!(
            events() <= before + 10,
            "an unchanged profile was published again"
        );
    }
}
