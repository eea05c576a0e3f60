//! Compares the fields of `INFO`, `CLIENT INFO` and `CONFIG GET` with those of Redis.
//!
//! Each list of omitted fields has names, in which `*` stands for any text.

use std::collections::BTreeMap;

use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::served::{Served, patient};

type Fields = BTreeMap<String, String>;

/// The version whose fields the lists below account for. Newer ones have more.
const COMPARED_VERSION: &str = "redis_version:7.0.";

const OMITTED_INFO: [&str; 6] = [
    // The build and the event loop of Redis.
    "redis_git_* redis_build_id monotonic_clock multiplexing_api atomicvar_api gcc_version hz \
     configured_hz lru_clock io_thread* process_supervised executable config_file",
    // Its allocator and data structures.
    "allocator_* rss_overhead_* mem_* used_memory_overhead used_memory_startup \
     used_memory_dataset* used_memory_lua* used_memory_vm_* used_memory_scripts_eval \
     used_memory_functions lazyfree* active_defrag_* total_active_defrag_time reply_buffer_* \
     clients_in_timeout_table",
    // Forks, RDB files and AOF rewrites.
    "current_* rdb_* aof_* module_fork_* async_loading latest_fork_usec total_forks \
     used_cpu_sys_* used_cpu_user_*",
    // Its replication protocol.
    "master_* second_repl_offset repl_backlog_* sync_* total_net_repl_* \
     instantaneous_input_repl_kbps instantaneous_output_repl_kbps slave_expires_tracked_keys \
     migrate_cached_sockets unexpected_error_replies",
    // Its cycles of expiry and eviction.
    "expired_stale_perc expired_time_cap_reached_count expire_cycle_cpu_milliseconds \
     total_eviction_exceeded_time",
    // What we don't count.
    "client_recent_max_* total_reads_processed total_writes_processed tracking_total_items \
     tracking_total_prefixes dump_payload_sanitizations",
];
/// Fields that we only report on Linux.
const LINUX_INFO: &str = "total_system_memory* used_memory_rss* used_cpu_*";
/// Fields that Redis 7.0 lacks.
const OWN_INFO: &str = "node pubsub_clients used_memory_indexes* maxmemory_rss* uncoordinated_* \
    syncing syncs_started pubsub_unrelayed_messages";

const OMITTED_CONFIG: [&str; 5] = [
    // The process, its files and its sockets.
    "always-show-logo daemonize supervised pidfile dir dbfilename aclfile logfile loglevel \
     syslog-* crash-* disable-thp *hz io-threads* *_cpulist ignore-warnings oom-score-* \
     proc-title-template set-proc-title shutdown-* enable-* bind* unixsocket* socket-mark-id \
     tcp-backlog tls-*",
    // Memory management and encodings.
    "active* jemalloc-* lazyfree-* lfu-* maxmemory-* hash-max-* list-* set-max-* zset-max-* hll-* \
     stream-node-max-bytes sanitize-dump-payload",
    // Persistence.
    "aof* append* auto-aof-* no-appendfsync-on-rewrite rdb* stop-writes-on-bgsave-error",
    // Replication and Redis Cluster.
    "cluster-* master* min-* repl* slave* propagation-error-behavior",
    // Secrets, and limits that work differently here.
    "requirepass client-output-buffer-limit tracking-table-max-keys latency-tracking*",
];

fn split<'a>(pairs: impl Iterator<Item = &'a str>, separator: char) -> Fields {
    let pairs = pairs.filter_map(|pair| pair.split_once(separator));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn info(client: &mut Client) -> Fields {
    split(client.ask("INFO").split("\\r\\n"), ':')
}

fn client_info(client: &mut Client) -> Fields {
    let reply = client.ask("CLIENT INFO");
    split(
        reply.trim_matches('"').trim_end_matches("\\n").split(' '),
        '=',
    )
}

fn config(client: &mut Client) -> Fields {
    let reply = client.ask("CONFIG GET *");
    let words: Vec<_> = reply.split('"').skip(1).step_by(2).collect();
    let pairs = words.chunks(2);
    pairs
        .map(|it| (it[0].to_owned(), it[1].to_owned()))
        .collect()
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| match entry.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == entry,
    })
}

/// Returns how a client would parse `value`.
fn form(value: &str) -> &'static str {
    match value {
        "yes" | "no" => "flag",
        _ if value.parse::<i64>().is_ok() => "integer",
        _ if value.contains('.') && value.parse::<f64>().is_ok() => "decimal",
        _ if value.ends_with('%') => "percentage",
        _ => "text",
    }
}

/// Checks that the fields that `read` returns have the form of those of Redis, and that only the
/// `omitted` ones are missing and only the `own` ones added.
async fn compare(read: fn(&mut Client) -> Fields, omitted: &str, own: &str) {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let served = Served::alone().await;
    let mut real = Client::connect(redis.address());
    let (ours, theirs) = (read(&mut served.connect()), read(&mut real));
    assert!(theirs.len() > 20, "{theirs:?}");
    for (name, value) in &ours {
        match theirs.get(name) {
            Some(real) => assert_eq!(form(value), form(real), "{name}: {value} and {real}"),
            None => assert!(is_listed(own, name), "Redis has no {name}"),
        }
    }
    if real.ask("INFO server").contains(COMPARED_VERSION) {
        let is_missing = |name: &&String| !ours.contains_key(*name) && !is_listed(omitted, name);
        let missing: Vec<_> = theirs.keys().filter(is_missing).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn info_has_the_fields_of_redis() {
    let mut omitted = OMITTED_INFO.to_vec();
    if !cfg!(target_os = "linux") {
        omitted.push(LINUX_INFO);
    }
    compare(info, &omitted.join(" "), OWN_INFO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_info_has_the_fields_of_redis() {
    compare(client_info, "rbs rbp events", "lib-name lib-ver").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn config_has_the_parameters_of_redis() {
    compare(config, &OMITTED_CONFIG.join(" "), "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_describe_this_server() {
    let served = Served::alone_with(patient().clients(7)).await;
    let (mut client, mut subscriber) = (served.connect(), served.connect());
    let port = served.address().port().to_string();
    let config = config(&mut client);
    assert_eq!([&config["port"], &config["tls-port"]], [&port, "0"]);
    assert_eq!(config["maxclients"], "7");
    assert_eq!(config["busy-reply-threshold"], "60000");

    subscriber.ask("SSUBSCRIBE news");
    let listed = client.ask("CLIENT LIST TYPE pubsub");
    assert!(
        listed.contains(" flags=P db=0 sub=0 psub=0 ssub=1 "),
        "{listed}"
    );
    client.ask("SCRIPT LOAD return");
    client.ask(&format!("SET large {}", "x".repeat(50_000)));
    info(&mut client);
    client.ask("SET large small");
    let info = info(&mut client);
    for (name, value) in [
        ("tcp_port", &*port),
        ("pubsub_channels", "0"),
        ("pubsubshard_channels", "1"),
        ("pubsub_clients", "1"),
        ("number_of_cached_scripts", "1"),
        ("used_memory_scripts", "6"),
    ] {
        assert_eq!(info[name], value, "{name}");
    }
    let number = |name: &str| info[name].parse::<f64>().unwrap();
    let percent = number("used_memory") * 100.0 / number("used_memory_peak");
    assert_eq!(info["used_memory_peak_perc"], format!("{percent:.2}%"));
    if cfg!(target_os = "linux") {
        assert!(number("total_system_memory") > number("used_memory_rss"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relayed_messages_do_not_count_as_keys_that_expire() {
    let [a, b, _c] = Served::three().await;
    let (mut client, mut subscriber) = (a.connect(), b.connect());
    subscriber.ask("SUBSCRIBE news");
    for command in ["MSET a 1 b 2 c 3", "EXPIRE a 1000", "PUBLISH news text"] {
        client.ask(command);
    }
    assert!(subscriber.reply().contains("text"));
    assert_eq!(info(&mut client)["db0"], "keys=3,expires=1");
}
