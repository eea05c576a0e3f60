//! Checks that the docs, the alert rules and the dashboard match the exported metric names.

use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

use dd_extension::{Cluster, ClusterConfig, Identity, MaxMemory, StoreConfig};
use tokio::time::timeout;

use crate::{LOOPBACK, Served, TIMEOUT};

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the metric names mentioned in `text`.
fn names(text: &str) -> BTreeSet<&str> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = text.split(|c| !is_part(c));
    let names = words.filter(|word| word.starts_with("dd_") && *word != "dd_extension");
    // A name that ends in `_` is a prefix followed by an ellipsis, not a metric.
    let names = names.filter(|word| !word.ends_with('_'));
    names.map(without_histogram_suffix).collect()
}

fn without_histogram_suffix(name: &str) -> &str {
    match name.rsplit_once('_') {
        Some((stem, "bucket" | "sum" | "count")) if stem.ends_with("_duration_seconds") => stem,
        _ => name,
    }
}

/// Returns the metrics of a cache that has a peer in another region, a data directory and a
/// certificate.
async fn served() -> String {
    let folder = tempfile::tempdir().unwrap();
    let config = |name: &str| {
        let identity = Identity::dev(&"shop".parse().unwrap(), &name.parse().unwrap(), "secret");
        ClusterConfig::new(LOOPBACK).identity(identity.unwrap())
    };
    let within = |name: &str, region: &str| config(name).region(region.parse().unwrap());
    let first = Cluster::bootstrap(within("a", "east")).await.unwrap();
    let seed = first.local_addr().unwrap().to_string();
    let _a = Served::over(&first).await;
    let second = within("b", "west").seed(&seed).data(folder.path());
    let mut cache = StoreConfig::default();
    cache.max_memory = Some(MaxMemory::new(1 << 40));
    cache.evict = &["page:"];
    let b = Served::with_config(&Cluster::join(second).await.unwrap(), cache).await;
    timeout(TIMEOUT, b.store.ready()).await.unwrap().unwrap();
    b.store.persisted().await.unwrap();
    b.store.backup_to(std::io::sink()).await.unwrap();
    let _redis = serve_redis(&b.store).await;
    let role = dd_extension::Role::new("planner")
        .nodes(2)
        .allow_token_reset();
    let _leader = timeout(TIMEOUT, role.campaign(&b.store))
        .await
        .unwrap()
        .unwrap();
    let late = [
        "dd_role_leader{role=\"planner\",node=\"b\"} 1\n",
        "dd_role_term{role=\"planner\"} 1\n",
        "dd_peer_round_trip_seconds{",
        "dd_peer_clock_skew_seconds{",
        "dd_region_lag_seconds{region=\"east\"}",
        "dd_redis_commands_total{command=\"get\"} 3\n",
        "dd_redis_errors_total{code=\"WRONGTYPE\"} 1\n",
        "dd_redis_lookups_total{result=\"miss\"} 2\n",
        // `rate` misses the first events of a series that does not start at 0.
        "dd_redis_errors_total{code=\"OOM\"} 0\n",
        "dd_redis_commands_total{command=\"flushall\"} 0\n",
    ];
    let reader = config("r").seed(&seed);
    let reader = Served::over(&Cluster::read(reader).await.unwrap()).await;
    b.until_metrics_have(&late).await + &reader.metrics().await
}

/// Starts a Redis server with TLS, and one without that has run some commands.
async fn serve_redis(store: &dd_extension::Store) -> [dd_extension::redis::RedisServer; 2] {
    use dd_extension::redis::{RedisConfig, RedisServer};

    let authority = dd_extension::Authority::new(&"shop".parse().unwrap()).unwrap();
    let own = authority.issue(&"b".parse().unwrap()).unwrap();
    let (certificate, key) = (own.certificate_pem(), own.key_pem());
    let config = RedisConfig::default().tls(certificate.as_bytes(), key.as_bytes());
    let server = RedisServer::serve(store.clone(), LOOPBACK, config.unwrap());
    let with_tls = server.await.unwrap();
    let plain = RedisServer::serve(store.clone(), LOOPBACK, RedisConfig::default());
    let plain = plain.await.unwrap();
    let mut client = dd_testkit::redis::Client::connect(plain.local_addr()).unwrap();
    let commands = ["GET none", "GET none", "SADD set a", "GET set"];
    let run = move || commands.map(|command| client.ask(command).unwrap());
    tokio::task::spawn_blocking(run).await.unwrap();
    [with_tls, plain]
}

#[tokio::test]
async fn documented_metrics_match_the_served_ones() {
    let metrics = served().await;
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    let served: BTreeSet<&str> = samples
        .filter_map(|line| line.split(['{', ' ']).next())
        .map(without_histogram_suffix)
        .collect();
    let page = read("docs/metrics.md");
    let documented = names(&page);
    let mut written = documented.clone();
    // These need a primary port, so the tests of `dd-node` check them.
    written.retain(|name| !name.contains("_primary"));
    assert_eq!(written, served, "in the docs, and served");
    let alerts = read("dd-extension/packaging/prometheus/alerts.yml");
    let dashboard = read("dd-extension/packaging/grafana/dashboard.json");
    for (file, text) in [("alerts", &alerts), ("dashboard", &dashboard)] {
        let named = names(text);
        assert!(named.len() > 5, "{file}: {named:?}");
        let unknown: Vec<_> = named.difference(&documented).collect();
        assert!(unknown.is_empty(), "{file}: {unknown:?}");
    }
    serde_json::from_str::<serde_json::Value>(&dashboard).unwrap();
}

/// Each alert must have a row in the docs with the same name, expression and duration.
#[test]
fn the_docs_and_the_rules_have_the_same_alerts() {
    let rules = read("dd-extension/packaging/prometheus/alerts.yml");
    let field = |name: &str| -> Vec<String> {
        let lines = rules
            .lines()
            .map(|line| line.trim_start_matches([' ', '-']));
        let values = lines.filter_map(|line| line.strip_prefix(name));
        values.map(|value| value.trim().to_owned()).collect()
    };
    let (alerts, expressions, times) = (field("alert:"), field("expr:"), field("for:"));
    assert!(alerts.len() == expressions.len() && alerts.len() == times.len());
    let rows = alerts.iter().zip(expressions).zip(times);
    let rows = rows.map(|((alert, is), time)| format!("| `{alert}` | `{is}` | {time} |"));
    let page = read("docs/metrics.md");
    let written = page.lines().filter(|line| line.starts_with("| `Dd"));
    let written = written.map(|line| line.rsplit_once(" | ").unwrap().0.to_owned() + " |");
    assert_eq!(rows.collect::<Vec<_>>(), written.collect::<Vec<_>>());
}
