//! The exported metrics and their values.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_extension::metrics::StoreMetrics;
use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{Cluster, ClusterConfig, Consistency, Identity, Key};
use dd_testkit::MemoryNetwork;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::time::timeout;

use crate::{LOOPBACK, Served, TIMEOUT};

const HITS: Key<PnCounter> = Key::new("hits");

impl Served {
    /// Fetches the metrics as a scraper that prefers OpenMetrics.
    pub(crate) async fn metrics(&self) -> String {
        self.metrics_as("application/openmetrics-text;version=1.0.0,text/plain;q=0.5")
            .await
            .1
    }

    /// Fetches the metrics with the given `Accept` header. Returns the content type and the body.
    async fn metrics_as(&self, accept: &str) -> (String, String) {
        let request =
            format!("GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: {accept}\r\n\r\n");
        let answer = crate::Response::parse(&self.send(request.as_bytes()).await);
        assert_eq!(answer.status, 200, "{}", answer.body);
        let mut headers = answer.headers.lines();
        let kind = headers.find_map(|line| line.strip_prefix("content-type: "));
        (kind.unwrap().to_owned(), answer.body)
    }

    /// Returns the value of `sample`, given as a metric name with its labels.
    pub(crate) async fn metric(&self, sample: &str) -> String {
        let metrics = self.metrics().await;
        let mut lines = metrics.lines().filter_map(|line| line.rsplit_once(' '));
        let found = lines.find(|(name, _)| *name == sample);
        let (_, value) = found.unwrap_or_else(|| panic!("no {sample}: {metrics}"));
        value.to_owned()
    }

    /// Polls until the metrics contain each of `parts` verbatim, and returns them.
    pub(crate) async fn until_metrics_have(&self, parts: &[&str]) -> String {
        let has_all = async {
            loop {
                let metrics = self.metrics().await;
                if parts.iter().all(|part| metrics.contains(part)) {
                    return metrics;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = timeout(TIMEOUT, has_all).await;
        waited.unwrap_or_else(|_| panic!("the metrics do not come to have {parts:?}"))
    }

    async fn number(&self, sample: &str) -> f64 {
        self.metric(sample).await.parse().unwrap()
    }
}

#[tokio::test]
async fn writes_are_counted() {
    let served = Served::start().await;
    assert_eq!(served.metric("dd_events_written_total").await, "0");
    for _ in 0..3 {
        served.store.update(&HITS, |hits| hits.add(1)).unwrap();
    }
    served
        .store
        .update(&Key::<PnCounter>::of("other"), |hits| hits.add(1))
        .unwrap();
    assert_eq!(served.metric("dd_events_written_total").await, "4");
    assert_eq!(served.metric("dd_keys").await, "2");
    let fruit = Key::<OrSet<String>>::of("fruit");
    for name in ["apple", "pear", "plum"] {
        let inserted = served.store.update(&fruit, |set| set.insert(name));
        assert!(inserted.unwrap());
    }
    let removed = served.store.update(&fruit, |set| set.remove("plum"));
    assert!(removed.unwrap());
    // Tombstones don't count as values.
    assert_eq!(served.metric("dd_values").await, "4");
    let node = concat!(
        "dd_node_info{node=\"a\",version=\"",
        env!("CARGO_PKG_VERSION"),
        "\"}"
    );
    assert_eq!(served.metric(node).await, "1");
    let limit = served.metric("dd_memory_limit_bytes").await;
    assert_eq!(limit, (1_u64 << 40).to_string());
    let ceiling = served.metric("dd_memory_ceiling_bytes").await;
    assert_eq!(ceiling, (2_u64 << 40).to_string());
    let data = served.number("dd_memory_bytes").await;
    assert!(data > 0.0 && data < 1e5, "{data}");
    if cfg!(target_os = "linux") {
        // The test process uses at least a few megabytes.
        assert!(served.number("dd_memory_resident_bytes").await > 1e6);
    }
}

#[tokio::test]
async fn a_scraper_gets_the_format_that_it_requests() {
    let served = Served::start().await;
    let (kind, text) = served
        .metrics_as(
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4",
        )
        .await;
    assert_eq!(
        kind,
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    );
    assert!(
        text.contains("# TYPE dd_events_written counter\n"),
        "{text}"
    );
    assert!(text.ends_with("# EOF\n"), "{text}");
    for accept in ["*/*", "text/plain", "\u{e9}"] {
        let (kind, text) = served.metrics_as(accept).await;
        assert_eq!(kind, "text/plain; version=0.0.4; charset=utf-8", "{accept}");
        assert!(
            text.contains("# TYPE dd_events_written_total counter\n"),
            "{text}"
        );
        assert!(!text.contains("# EOF"), "{text}");
    }
}

#[tokio::test]
async fn an_unreachable_member_and_its_backlog_are_reported() {
    let network = MemoryNetwork::new();
    let a = Served::of_two(&network, "a", "b").await;
    let b = Served::of_two(&network, "b", "a").await;
    timeout(TIMEOUT, a.store.ready()).await.unwrap().unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let confirmed = a.store.confirmed(Consistency::All);
    timeout(TIMEOUT, confirmed).await.unwrap().unwrap();
    assert_eq!(a.metric("dd_barriers_total{result=\"reached\"}").await, "1");
    assert_eq!(a.metric("dd_peer_connected{peer=\"b\"}").await, "1");
    assert_eq!(a.metric("dd_peer_behind_events{peer=\"b\"}").await, "0");
    let pushed = "dd_frames_total{direction=\"sent\",kind=\"flush\"}";
    assert!(a.number(pushed).await >= 1.0);
    // Nodes exchange clock readings periodically.
    a.until_metrics_have(&["dd_peer_clock_skew_seconds{"]).await;
    let skew = a.number("dd_peer_clock_skew_seconds{peer=\"b\"}").await;
    assert!(skew.abs() < 10.0, "one machine has one clock: {skew}");

    b.dd.stop().await.unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    a.store.delete(&HITS).unwrap();
    a.until_metrics_have(&["dd_peer_connected{peer=\"b\"} 0\n"])
        .await;
    assert_eq!(a.metric("dd_peer_behind_events{peer=\"b\"}").await, "2");
    assert_eq!(a.metric("dd_tombstones").await, "1");
    assert_eq!(
        a.metric("dd_peer_awaited_tombstones{peer=\"b\"}").await,
        "1"
    );
    // A `confirmed` call that is cancelled is also counted under `result="missed"`.
    let hopeless = a.store.confirmed(Consistency::All);
    let short = Duration::from_millis(50);
    assert!(timeout(short, hopeless).await.is_err());
    assert_eq!(a.metric("dd_barriers_total{result=\"missed\"}").await, "1");
    assert!(a.number("dd_barrier_wait_seconds_total").await > 0.0);
}

#[tokio::test]
async fn an_idle_subscriber_is_reported_as_behind() {
    let served = Served::start().await;
    let mut hits = served.store.subscribe(&HITS).unwrap();
    hits.next().await.unwrap();
    assert_eq!(served.metric("dd_subscriptions").await, "1");
    assert_eq!(served.metric("dd_subscriptions_behind").await, "0");
    served.store.update(&HITS, |hits| hits.add(1)).unwrap();
    served
        .until_metrics_have(&["\ndd_subscriptions_behind 1\n"])
        .await;
    hits.next().await.unwrap();
    assert_eq!(served.metric("dd_subscriptions_behind").await, "0");
}

#[tokio::test]
async fn disk_and_certificate_metrics_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let identity = Identity::dev(&"shop".parse().unwrap(), &"a".parse().unwrap(), "secret");
    let config = ClusterConfig::new(LOOPBACK)
        .identity(identity.unwrap())
        .data(folder.path());
    let served = Served::over(&Cluster::bootstrap(config).await.unwrap()).await;
    served.store.update(&HITS, |hits| hits.add(1)).unwrap();
    served.store.persisted().await.unwrap();
    assert_eq!(served.metric("dd_disk_behind_events").await, "0");
    assert_eq!(served.metric("dd_disk_failing").await, "0");
    assert!(served.number("dd_disk_bytes").await > 0.0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now = now.as_secs_f64();
    let written = served.number("dd_disk_written_timestamp_seconds").await;
    assert!((now - written).abs() < 600.0, "{written}");
    let ends = served
        .number("dd_certificate_expiry_timestamp_seconds")
        .await;
    assert!(ends > now, "{ends}");
    // A node without a data directory exports no disk metrics.
    let other = Served::start().await.metrics().await;
    assert!(!other.contains("dd_disk"), "{other}");
}

#[tokio::test]
async fn an_application_adds_the_metrics_to_its_own_registry() {
    let served = Served::start().await;
    served.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let mut registry = Registry::with_prefix("shop");
    registry.register_collector(Box::new(StoreMetrics::new(served.store.clone())));
    let text = |registry| {
        let mut text = String::new();
        encode(&mut text, registry).unwrap();
        text
    };
    assert!(text(&registry).contains("\nshop_dd_keys 1\n"));
    // The application's registry keeps working after the store stops.
    served.dd.stop().await.unwrap();
    assert_eq!(text(&registry), "# EOF\n");
}

#[tokio::test]
async fn several_stores_share_each_metric() {
    let identity = Identity::dev(&"shop".parse().unwrap(), &"b".parse().unwrap(), "secret");
    let (one, other) = (
        Served::start().await,
        Served::start_as(identity.unwrap()).await,
    );
    one.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let stores = [one.store.clone(), other.store.clone()];
    let mut registry = Registry::default();
    registry.register_collector(Box::new(StoreMetrics::of_all(stores)));
    let mut text = String::new();
    encode(&mut text, &registry).unwrap();
    let count = |begin: &str| text.lines().filter(|line| line.starts_with(begin)).count();
    assert_eq!((count("# TYPE dd_keys "), count("# HELP dd_keys ")), (1, 1));
    assert_eq!(count("dd_keys{store="), 2, "{text}");
    assert!(text.contains("dd_keys{store=\"shop/a\"} 1\n"), "{text}");
}

#[tokio::test]
async fn every_problem_kind_is_documented() {
    let severities = include_str!("../../../../docs/metrics.md");
    let remedies = include_str!("../../../../docs/troubleshooting.md");
    let metrics = Served::start().await.metrics().await;
    let kinds: Vec<&str> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("dd_problems{kind=\"")?.split('"').next())
        .collect();
    assert!(kinds.contains(&"not_in_seeds"), "{metrics}");
    for kind in kinds {
        let name = format!("`{kind}`");
        assert!(severities.contains(&name), "metrics.md lacks {name}");
        assert!(remedies.contains(&name), "troubleshooting.md lacks {name}");
    }
}
