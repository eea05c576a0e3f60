//! Details that applications and dashboards written for Redis rely on.

use std::collections::BTreeMap;
use std::path::Path;

use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, Durability, StoreConfig};
use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::served::{Served, dev};

/// Sends `INFO` for `sections`, and returns the fields.
fn info(client: &mut Client, sections: &str) -> BTreeMap<String, String> {
    let text = client.ask(&format!("INFO {sections}"));
    let fields = text.split("\\r\\n").filter_map(|line| line.split_once(':'));
    fields
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Starts a node that stores its data in `directory`.
async fn with_disk(
    name: &str,
    directory: &Path,
    seed: Option<&Served>,
    durability: Durability,
) -> Served {
    let config = dev(name).data(directory.join(name));
    let cluster = match seed {
        None => Cluster::bootstrap(config).await,
        Some(seed) => Cluster::join(config.seed(seed.cluster_address())).await,
    };
    let mut store = StoreConfig::default();
    store.durability = durability;
    let served = Served::of(cluster.unwrap(), RedisConfig::default(), store).await;
    served.store.ready().await.unwrap();
    served
}

#[tokio::test(flavor = "multi_thread")]
async fn bits_on_top_of_a_string_are_not_a_type_conflict() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for key in ["seen", &"long".repeat(1000)] {
        assert_eq!(client.ask(&format!("SET {key} a")), "+OK");
        assert_eq!(client.ask(&format!("SETBIT {key} 0 1")), ":0");
    }
    assert_eq!(served.store.shapes("seen").unwrap().len(), 2);
    assert_eq!(served.store.status().unwrap().conflicts, [""; 0]);
    let key = dd_extension::Key::<dd_extension::redis::RedisSet>::new("seen");
    let added = served.store.update(&key, |set| set.insert(&b"x"[..]));
    assert!(added.unwrap());
    assert_eq!(served.store.status().unwrap().conflicts, ["seen"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writing_script_on_a_read_replica_gets_readonly() {
    let served = Served::alone().await;
    let reader = served.reader().await;
    let mut client = reader.connect();
    for (command, reply) in [
        ("EVAL \"return redis.call('SET', 'k', 1)\" 0", "-READONLY "),
        ("EVAL \"return redis.pcall('LPOP', 'k')\" 0", "-READONLY "),
        ("EVAL_RO \"return redis.call('DEL', 'k')\" 0", "-ERR Write "),
        ("WAITAOF 0 0 0", "-ERR WAITAOF cannot be used with replica"),
    ] {
        let actual = client.ask(command);
        assert!(actual.starts_with(reply), "{command}: {actual}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waitaof_needs_a_data_directory() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (command, reply) in [
        ("WAITAOF 0 0 0", "*[:0, :0]"),
        ("WAITAOF 1 0 0", "-ERR WAITAOF cannot be used when numlocal"),
        ("WAITAOF 2 0 0", "-ERR value is out of range"),
        ("WAITAOF 0 -1 0", "-ERR value is out of range"),
        ("WAITAOF 0 0 -1", "-ERR timeout is negative"),
    ] {
        let actual = client.ask(command);
        assert!(actual.starts_with(reply), "{command}: {actual}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn config_and_info_report_an_aof_if_waitaof_can_use_it() {
    let directory = tempfile::tempdir().unwrap();
    let on_disk = with_disk("a", directory.path(), None, Durability::Acknowledged).await;
    for (served, is_on, setting) in [(on_disk, true, "yes"), (Served::alone().await, false, "no")] {
        let mut client = served.connect();
        assert_eq!(client.ask("WAITAOF 1 0 0") == "*[:1, :0]", is_on);
        let config = client.ask("CONFIG GET appendonly");
        assert_eq!(config, format!(r#"*["appendonly", "{setting}"]"#));
        let info = client.ask("INFO persistence");
        for field in [
            "aof_enabled:1",
            "aof_last_write_status:ok",
            "aof_current_size:",
        ] {
            assert_eq!(info.contains(field), is_on, "{field}: {info}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waitaof_counts_only_the_disks_that_are_known_to_have_the_writes() {
    let interval = std::time::Duration::from_secs(3600);
    for (durability, reply) in [
        (Durability::Behind { interval }, "*[:1, :0]"),
        (Durability::Acknowledged, "*[:1, :1]"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let a = with_disk("a", directory.path(), None, durability).await;
        let b = with_disk("b", directory.path(), Some(&a), durability).await;
        let mut client = b.connect();
        client.ask("SET k 1");
        assert_eq!(client.ask("WAITAOF 1 1 0"), reply);
        client.send(b"MULTI\r\nSET k 2\r\nWAITAOF 1 1 0\r\nEXEC\r\n");
        let replies: Vec<String> = (0..4).map(|_| client.reply()).collect();
        if durability != Durability::Acknowledged {
            assert_eq!(replies[3], "*[+OK, *[:0, :0]]");
        }
        a.dd.stop().await.unwrap();
        client.ask("SET k 3");
        assert!(client.ask("WAITAOF 0 1 20").ends_with(", :0]"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn approximate_trimming_removes_large_entries() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (size, lengths) in [(10, 30..=30), (1000, 5..=8), (5000, 5..=5)] {
        let command = format!("XADD s{size} MAXLEN ~ 5 * f {}", "x".repeat(size));
        (0..30).for_each(|_| drop(client.ask(&command)));
        let len = client.ask(&format!("XLEN s{size}"));
        assert!(lengths.contains(&len[1..].parse().unwrap()), "{len}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn info_counts_commands_errors_and_traffic_of_all_connections() {
    let served = Served::alone().await;
    let (mut gone, mut client) = (served.connect(), served.connect());
    // Cover commands that are pipelined, run in a transaction, rejected and unknown.
    let commands = "GET a\r\nGET a\r\nSTRLEN a\r\nGET a\r\nSET a x\r\nINCR a\r\nINCR a\r\n\
                    MULTI\r\nGET a\r\nLPOP a\r\nCLIENT ID\r\nEXEC\r\nGET\r\nNONSENSE\r\nQUIT\r\n";
    gone.send(commands.as_bytes());
    let replies = gone.rest();
    let fields = info(&mut client, "all");
    for (command, calls, rejected, failed) in [
        ("get", 4, 1, 0),
        ("strlen", 1, 0, 0),
        ("incr", 2, 0, 2),
        ("lpop", 1, 0, 1),
        ("client|id", 1, 0, 0),
        ("exec", 1, 0, 0),
    ] {
        let stats = &fields[&format!("cmdstat_{command}")];
        let end = format!(",rejected_calls={rejected},failed_calls={failed}");
        let is_right = stats.starts_with(&format!("calls={calls},usec=")) && stats.ends_with(&end);
        assert!(is_right, "{command}: {stats}");
    }
    assert_eq!(fields["errorstat_ERR"], "count=4");
    assert_eq!(fields["errorstat_WRONGTYPE"], "count=1");
    assert_eq!(fields["total_error_replies"], "5");
    let input = commands.len() + "INFO all\r\n".len();
    assert_eq!(fields["total_net_input_bytes"], input.to_string());
    assert_eq!(fields["total_net_output_bytes"], replies.len().to_string());

    let fields = info(&mut client, "default");
    assert!(!fields.contains_key("cmdstat_get"));
    assert!(fields.contains_key("errorstat_ERR"));
    assert!(fields.contains_key("used_cpu_user") || !cfg!(target_os = "linux"));
    client.ask("CONFIG RESETSTAT");
    let fields = info(&mut client, "commandstats errorstats");
    assert!(fields.keys().eq(["cmdstat_config|resetstat"]), "{fields:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_limit_or_the_alternative() {
    let served = Served::alone().await;
    let mut client = served.connect();
    assert_eq!(client.ask("SETBIT b 536870399 1"), ":0");
    for (command, hint) in [
        ("SETBIT b 536870400 1", "the last bit is 536870399"),
        ("BITFIELD b GET u8 536870393", "the last bit is 536870399"),
        ("BITFIELD b GET u8 #9223372036854775807", "the last bit is"),
        ("HEXPIRE h 10 FIELDS 1 f", "use EXPIRE on separate keys"),
    ] {
        let reply = client.ask(command);
        assert!(reply.contains(hint), "{command}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_reference_lists_every_missing_command() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let served = Served::alone().await;
    let own = served.connect().ask("COMMAND LIST");
    let real = Client::connect(redis.address()).ask("COMMAND LIST");
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/redis-commands.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (unsupported, _) = page.split_once("## Commands").unwrap();
    let is_listed = |name: &str| {
        let name = name.to_uppercase().replace('|', " ");
        // In the documented list of unsupported commands, an ellipsis stands for all commands that
        // start with the same letters.
        let mut listed = unsupported.split('`').skip(1).step_by(2);
        listed.any(|listed| match listed.strip_suffix('…') {
            Some(prefix) => name.starts_with(prefix),
            None => name == listed || name.starts_with(&format!("{listed} ")),
        })
    };
    let names = real.split('"').skip(1).step_by(2).chain(["hexpire"]);
    let missing = names.filter(|name| !own.contains(&format!("\"{name}\"")) && !is_listed(name));
    assert_eq!(missing.collect::<Vec<_>>(), [""; 0]);
}

/// A live migration forwards the commands that Redis sends to its replicas.
#[tokio::test(flavor = "multi_thread")]
async fn commands_are_accepted_as_redis_replicates_them() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (command, start) in [
        ("HSETEX h KEEPTTL FIELDS 1 price 1.25", ":1"),
        ("HSETEX h FNX FIELDS 2 new 1 price 2", ":0"),
        ("HSETEX h FXX FIELDS 2 new 1 price 2", ":0"),
        ("HSETEX h FNX FIELDS 1 new 1", ":1"),
        ("HSETEX h FXX KEEPTTL FIELDS 1 new 2", ":1"),
        (
            "HSETEX h PXAT 9 FIELDS 1 a 1",
            "-ERR hash fields have no TTL",
        ),
        ("HSETEX h FNX FXX FIELDS 1 a 1", "-ERR syntax error"),
        ("HSETEX h FIELDS 2 a 1", "-ERR numfields"),
        ("HSETEX h FIELDS 1 a 1 b", "-ERR numfields"),
        ("HGETALL h", r#"*["new", "2", "price", "1.25"]"#),
        ("HSETEX missing FXX FIELDS 1 a 1", ":0"),
        ("EXISTS missing", ":0"),
        ("XADD s 1-0 a 1", r#""1-0""#),
        ("XADD s 2-0 a 1", r#""2-0""#),
        ("XADD s 5-0 a 1", r#""5-0""#),
        ("XADD s MINID = 5-0 LIMIT 1 7-0 a 1", r#""7-0""#),
        ("XLEN s", ":2"),
        ("XTRIM s MAXLEN = 0 LIMIT 1", ":2"),
        ("HSETEX s FIELDS 1 a 1", "-WRONGTYPE"),
    ] {
        let reply = client.ask(command);
        assert!(reply.starts_with(start), "{command}: {reply}");
    }
}
