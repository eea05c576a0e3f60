//! Two clusters behind nutcracker, with the configuration and the limits in `docs/sharding.md`.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dd_testkit::process::Process;
use dd_testkit::redis::{Client, request};

use crate::packages::code_block;
use crate::program::{Program, command, dev};

/// Where Debian installs the proxy. The directory is not in the `PATH` of ordinary users.
const NUTCRACKER: &str = "/usr/sbin/nutcracker";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends `line` as an array, because nutcracker has no inline commands.
fn ask(client: &mut Client, line: &str) -> io::Result<String> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    client.send(&request(&words))?;
    client.reply()
}

/// Connects to `address` as soon as it listens, and authenticates.
fn connect(address: &str) -> Client {
    let begin = Instant::now();
    loop {
        match Client::connect(address) {
            Ok(mut client) => {
                assert_eq!(ask(&mut client, "AUTH PASSWORD").unwrap(), "+OK");
                return client;
            }
            Err(error) => assert!(begin.elapsed() < TIMEOUT, "{address}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Starts a cluster of two nodes. Returns each node with its Redis address.
fn start_cluster(name: &str, password: &Path) -> [(Program, String); 2] {
    let start = |node: &str, join: &[&str]| {
        let redis = ["--cluster", name, "--redis", "127.0.0.1:0"];
        let password = ["--redis-password-file", password.to_str().unwrap()];
        let options = dev(node, &[join, &redis, &password].concat());
        let mut node = Program::spawn_any(&mut command(&options));
        let address = node.line().strip_prefix("redis ").unwrap().to_owned();
        assert_eq!(node.ask("ready"), "ok ready");
        (node, address)
    };
    let first = start("n1", &["--nodes=1"]);
    let second = start("n2", &[&first.0.invite()]);
    [first, second]
}

/// Starts the proxy in front of the nodes at `a` and `b`. Returns it with its address.
fn start_proxy(folder: &Path, a: &str, b: &str) -> (Process, String) {
    let [listen, statistics] = [(); 2].map(|()| dd_testkit::free_address().unwrap());
    let mut config = code_block("docs/sharding.md", "yaml");
    let address = listen.to_string();
    for (documented, actual) in [
        ("127.0.0.1:22121", &*address),
        ("a1:6378", a),
        ("b1:6378", b),
    ] {
        assert!(config.contains(documented), "{documented}");
        config = config.replace(documented, actual);
    }
    fs::write(folder.join("proxy.yml"), config).unwrap();
    let mut proxy = Command::new(NUTCRACKER);
    proxy.current_dir(folder);
    proxy.args(["-c", "proxy.yml", "-o", "proxy.log", "-p", "proxy.pid"]);
    proxy.args(["-a", "127.0.0.1", "-s", &statistics.port().to_string()]);
    (Process::start(&mut proxy, Some).unwrap(), address)
}

#[test]
fn two_clusters_share_the_keys_behind_nutcracker() {
    if !Path::new(NUTCRACKER).exists() {
        let notice = "the sharding test needs nutcracker, which is not installed";
        assert!(std::env::var_os("CI").is_none(), "{notice}");
        // Write to stderr directly, because the test runner would hide the output of `eprintln!`.
        writeln!(io::stderr(), "SKIPPED: {notice}").unwrap();
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    fs::write(&password, "PASSWORD").unwrap();
    let [mut a, b] = ["a", "b"].map(|name| start_cluster(name, &password));
    let (proxy, address) = start_proxy(folder.path(), &a[0].1, &b[0].1);
    let mut client = connect(&address);

    let keys: Vec<String> = (0..100).map(|n| format!("{n}:session")).collect();
    let pairs: Vec<String> = keys.iter().map(|key| format!("{key} {key}")).collect();
    let reply = ask(&mut client, &format!("MSET {}", pairs.join(" ")));
    assert_eq!(reply.unwrap(), "+OK");
    let (get_all, values) = (format!("MGET {}", keys.join(" ")), format!("*{keys:?}"));
    assert_eq!(ask(&mut client, &get_all).unwrap(), values);

    // Each key is in exactly one cluster.
    let [in_a, in_b] = [&a, &b].map(|cluster| {
        let mut direct = connect(&cluster[0].1);
        assert_eq!(direct.ask("WAIT 1 60000").unwrap(), ":1");
        let has = |key: &&String| direct.ask(&format!("EXISTS {key}")).unwrap() == ":1";
        keys.iter().filter(has).collect::<Vec<_>>()
    });
    assert!(in_a.len() >= 20 && in_b.len() >= 20, "{in_a:?}");
    assert!(
        keys.iter()
            .all(|key| in_a.contains(&key) != in_b.contains(&key))
    );

    // The proxy sends other multi-key commands to a single cluster, so they only see all their keys
    // if those have the same hash tag.
    let (of_a, of_b) = (in_a[0], in_b[0]);
    for (line, reply) in [
        (format!("EXISTS {of_a} {of_b}"), ":1"),
        (format!("MSET {{t}}{of_a} 1 {{t}}{of_b} 1"), "+OK"),
        (format!("EXISTS {{t}}{of_a} {{t}}{of_b}"), ":2"),
    ] {
        assert_eq!(ask(&mut client, &line).unwrap(), reply, "{line}");
    }
    for line in [
        "MULTI",
        "SELECT 1",
        "HELLO 3",
        "SCAN 0",
        "BLPOP q 1",
        "SUBSCRIBE c",
        "XADD s * f v",
        "EXPIRE k 9 NX",
    ] {
        assert!(ask(&mut connect(&address), line).is_err(), "{line}");
    }

    // A failed node only affects its cluster's keys, until the proxy is pointed at another node.
    a[0].0.kill();
    let reply = ask(&mut client, &format!("GET {of_a}")).unwrap();
    assert!(reply.starts_with("-ERR "), "{reply}");
    let reply = ask(&mut client, &format!("GET {of_b}")).unwrap();
    assert_eq!(reply, format!("{of_b:?}"));
    drop(proxy);
    let (_proxy, address) = start_proxy(folder.path(), &a[1].1, &b[0].1);
    assert_eq!(ask(&mut connect(&address), &get_all).unwrap(), values);
}
