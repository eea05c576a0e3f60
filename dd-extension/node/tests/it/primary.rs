//! `--redis-primary` on real sockets. The fault test covers the rules of the election.

use std::io;

use dd_testkit::free_address;
use dd_testkit::redis::Client;
use tempfile::TempDir;

use crate::commands::text;
use crate::program::{Program, dev, run, wait_until};
use crate::{get, get_until, page_address};

const PASSWORD: &str = "correct-horse-battery-staple";

pub(crate) const SECRET: &str = "first-secret-0123456789abcdef0123456789abcdef";

pub(crate) struct Node {
    pub(crate) program: Program,
    pub(crate) data: TempDir,
    pub(crate) page: String,
    pub(crate) redis: String,
    pub(crate) primary: String,
}

impl Node {
    /// Reads the addresses that a node prints when it starts.
    fn of(mut program: Program, data: TempDir) -> Self {
        let page = page_address(&mut program);
        let mut address = |prefix| program.line().strip_prefix(prefix).unwrap().to_owned();
        let (redis, primary) = (address("redis "), address("redis-primary "));
        Self {
            program,
            data,
            page,
            redis,
            primary,
        }
    }

    /// Sends `command` to the primary port, on a new connection.
    pub(crate) fn ask(&self, command: &str) -> io::Result<String> {
        logged_in(&self.primary)?.ask(command)
    }

    /// Waits until the primary port answers, and returns the primary's name.
    fn primary_name(&self) -> String {
        let mut name = None;
        wait_until("a primary serves", || {
            let info = self.ask("INFO replication").unwrap_or_default();
            let rest = info.split_once("primary_node:").map(|(_, rest)| rest);
            name = rest.map(|rest| rest[..1].to_owned());
            name.is_some()
        });
        name.unwrap()
    }
}

pub(crate) fn logged_in(address: &str) -> io::Result<Client> {
    let mut client = Client::connect(address)?;
    let reply = client.ask(&format!("AUTH {PASSWORD}"))?;
    // A busy node may still count the connections of a polling caller's earlier attempts.
    if reply == "-ERR max number of clients reached" {
        return Err(io::Error::other(reply));
    }
    assert_eq!(reply, "+OK");
    Ok(client)
}

/// Starts the nodes a, b and c, whose primary ports listen on `address`. In that, `PORT` stands
/// for a port that is free on 127.0.0.1 too.
pub(crate) fn start_cluster(address: &str) -> Vec<Node> {
    start_cluster_with(address, &[])
}

pub(crate) fn start_cluster_with(address: &str, more: &[&str]) -> Vec<Node> {
    let listen = [(); 3].map(|()| free_address().unwrap().to_string());
    let start = |(name, own): (&str, &str)| {
        let data = tempfile::tempdir().unwrap();
        let password = data.path().join("password");
        std::fs::write(&password, PASSWORD).unwrap();
        let secret = data.path().join("secret");
        std::fs::write(&secret, SECRET).unwrap();
        let address = address.replace("PORT", own.rsplit(':').next().unwrap());
        let options = [
            ["--node", name],
            ["--cluster", "shop"],
            ["--secret-file", secret.to_str().unwrap()],
            ["--nodes", "3"],
            ["--listen", own],
            ["--seed", &listen.join(",")],
            ["--data", data.path().to_str().unwrap()],
            ["--status", "127.0.0.1:0"],
            ["--redis", "127.0.0.1:0"],
            ["--redis-primary", &address],
            ["--redis-password-file", password.to_str().unwrap()],
            // Only a resignation can cause a failover before a test times out.
            ["--probe", "20000"],
        ];
        Node::of(
            Program::start(&[options.as_flattened(), more].concat()),
            data,
        )
    };
    // A node prints nothing until it has met the others.
    std::thread::scope(|scope| {
        let nodes = ["a", "b", "c"].into_iter().zip(&listen);
        let spawn = |(name, own): (_, &'_ String)| {
            let own = own.clone();
            scope.spawn(move || start((name, &own)))
        };
        let threads: Vec<_> = nodes.map(spawn).collect();
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    })
}

/// Waits until all `nodes` lead to the same primary, and returns its index.
pub(crate) fn agreed_primary(nodes: &[Node]) -> usize {
    let mut index = None;
    wait_until("the nodes agree on a primary", || {
        let statuses = nodes.iter().map(|node| get_until(&node.page, |_| true));
        let statuses: Vec<_> = statuses.collect();
        let name = nodes[0].primary_name();
        let is_settled = statuses.iter().all(|status| {
            status["primary"]["node"] == *name
                && status["caught_up"] == true
                && status["votes"] == true
        });
        index = statuses
            .iter()
            .position(|it| it["node"] == *name && is_settled);
        index.is_some()
    });
    index.unwrap()
}

mod slow {
    use super::*;

    #[test]
    fn a_new_client_of_any_node_can_kill_a_slow_script() {
        let nodes = start_cluster("127.0.0.1:0");
        let primary = agreed_primary(&nodes);
        let is_killed_through = |node: &Node| {
            let mut runner = logged_in(&nodes[primary].primary).unwrap();
            let script: [&[u8]; _] = [b"EVAL", b"while true do end", b"0"];
            runner.send(&dd_testkit::redis::request(&script)).unwrap();
            let mut writer = logged_in(&nodes[primary].redis).unwrap();
            let is_busy = (0..100).any(|_| writer.ask("INCR n").unwrap().starts_with("-BUSY"));
            let mut killer = logged_in(&node.primary).unwrap();
            for step in ["SELECT 1", "CLIENT SETNAME killer"] {
                assert_eq!(killer.ask(step).unwrap(), "+OK");
            }
            let has_killed = killer.ask("SCRIPT KILL").unwrap() == "+OK";
            assert!(runner.reply().unwrap().starts_with("-ERR"));
            is_busy && has_killed
        };
        for node in [primary, (primary + 1) % 3] {
            // On a busy machine, the script can reach its time limit first.
            wait_until("the script is killed", || is_killed_through(&nodes[node]));
        }
        assert_eq!(nodes[0].ask("INCR id").unwrap(), ":1");
    }
}

#[test]
fn every_node_leads_to_the_primary_and_reports_it() {
    let nodes = start_cluster("127.0.0.1:0");
    let primary = agreed_primary(&nodes);
    let name = nodes[0].primary_name();
    for (id, node) in (1..).zip(&nodes) {
        assert_eq!(node.ask("INCR id").unwrap(), format!(":{id}"));
        let mut stranger = Client::connect(&node.primary).unwrap();
        assert!(stranger.ask("GET id").unwrap().starts_with("-NOAUTH"));
    }
    for (index, node) in nodes.iter().enumerate() {
        let is_primary = index == primary;
        let status = get_until(&node.page, |_| true);
        let term = &status["primary"]["term"];
        assert_eq!(status["primary"]["fence_ms"].is_number(), is_primary);

        let info = logged_in(&node.redis)
            .unwrap()
            .ask("INFO replication")
            .unwrap();
        assert!(info.contains(&format!("primary_node:{name}")), "{info}");
        assert!(info.contains(&format!("primary_term:{term}")), "{info}");
        assert_eq!(info.contains("primary_fence_usec:"), is_primary);
        assert!(info.contains("primary_port:0"), "{info}");
        let info = node.ask("INFO replication").unwrap();
        assert!(info.contains("primary_port:1"), "{info}");

        let metrics = get(&node.page, "/metrics");
        let flag = u8::from(is_primary);
        assert!(metrics.contains(&format!("\ndd_is_primary {flag}\n")));
        assert!(metrics.contains(&format!("\ndd_primary_term {term}\n")));
        assert_eq!(metrics.contains("\ndd_primary_fence_seconds "), is_primary);

        let fences = "\ndd_primary_fence_duration_seconds_count 0\n";
        let buckets = metrics.matches("\ndd_primary_fence_duration_seconds_bucket{le=");
        assert_eq!(buckets.count(), 15);
        assert!(!is_primary || !metrics.contains(fences), "{metrics}");

        let printed = text(node.data.path(), &["status"]);
        let line = format!("\nprimary  {name}, term {term}\n");
        assert!(printed.contains(&line), "{printed}");
    }
}

#[test]
fn the_links_of_other_nodes_do_not_count_as_clients() {
    let nodes = start_cluster("127.0.0.1:0");
    let mut client = logged_in(&nodes[agreed_primary(&nodes)].redis).unwrap();
    wait_until("the primary has one client", || {
        let info = client.ask("INFO clients").unwrap();
        let count = info.split_once("connected_clients:").unwrap().1;
        count.split(|it: char| !it.is_ascii_digit()).next() == Some("1")
    });
}

#[test]
fn a_primary_at_its_client_limit_accepts_links() {
    let mut nodes = start_cluster_with("127.0.0.1:0", &["--redis-max-clients", "2"]);
    let mut old = nodes.remove(agreed_primary(&nodes));
    // The first name is next.
    let (new, forwarder) = (&nodes[0], &nodes[1]);
    let mut clients = Vec::new();
    wait_until("the successor is at its limit", || {
        let mut client = Client::connect(&new.redis).unwrap();
        let reply = client.ask("PING").unwrap();
        clients.extend(reply.starts_with("-NOAUTH").then_some(client));
        clients.len() == 2
    });
    let term = get_until(&new.page, |_| true)["primary"]["term"].clone();
    old.program.signal("TERM");
    assert!(old.program.end().success());
    // A forwarder only names a primary that has answered on its link.
    get_until(&forwarder.page, |status| {
        status["primary"]["term"].as_u64() > term.as_u64()
            && !status["problems"].to_string().contains("primary")
    });
    let refusal = Client::connect(&forwarder.primary).unwrap().ask("PING");
    assert_eq!(refusal.unwrap(), "-ERR max number of clients reached");
}

#[test]
fn the_probe_for_a_primary_only_passes_while_the_port_leads_to_one() {
    let mut nodes = start_cluster("127.0.0.1:0");
    let mut old = nodes.remove(agreed_primary(&nodes));
    let is_up = |node: &Node| get(&node.page, "/readyz?primary=1").starts_with("HTTP/1.1 200");
    assert!(is_up(&old) && nodes.iter().all(is_up));
    // A client makes the primary take its time.
    let _client = logged_in(&old.primary).unwrap();
    old.program.signal("TERM");
    wait_until("the stopping node fails the probe", || !is_up(&old));
    assert!(old.program.end().success());
    let mut last = nodes.remove(agreed_primary(&nodes));
    assert!(is_up(&last) && is_up(&nodes[0]));

    last.program.signal("TERM");
    assert!(last.program.end().success());
    wait_until("the last node fails the probe", || !is_up(&nodes[0]));
    assert!(get(&nodes[0].page, "/readyz").starts_with("HTTP/1.1 200"));

    let options = ["--nodes", "1", "--status", "127.0.0.1:0"];
    let mut alone = Program::start(&dev("a", &options));
    let page = page_address(&mut alone);
    wait_until("a node without the port says so", || {
        get(&page, "/readyz?primary=1").contains("has no --redis-primary")
    });
}

#[test]
fn a_primary_that_stops_or_leaves_resigns() {
    for leaves in [false, true] {
        let mut nodes = start_cluster("127.0.0.1:0");
        let mut old = nodes.remove(agreed_primary(&nodes));
        assert_eq!(old.ask("RPUSH jobs one").unwrap(), ":1");
        let mut worker = logged_in(&nodes[0].primary).unwrap();
        worker.send(b"BRPOP no-jobs 0\r\n").unwrap();
        let mut local = logged_in(&old.primary).unwrap();
        match leaves {
            true => drop(text(old.data.path(), &["leave"])),
            false => old.program.signal("TERM"),
        }
        // A load balancer only tries another node if the connection is refused.
        assert_eq!(local.rest(), b"");
        assert!(Client::connect(&old.primary).is_err());
        assert!(old.program.end().success());
        assert_eq!(worker.rest(), b"");
        agreed_primary(&nodes);
        assert_eq!(nodes[0].ask("RPUSH jobs two").unwrap(), ":2");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_primary_port_on_another_address_is_reported_as_unreachable() {
    let nodes = start_cluster("127.0.0.2:0");
    wait_until("a node reports that it can't forward", || {
        nodes.iter().any(|node| {
            let problems = get_until(&node.page, |_| true)["problems"].to_string();
            problems.contains("primary_unreachable") && problems.contains("refused")
        })
    });
}

#[test]
fn an_open_primary_port_without_a_password_is_a_problem() {
    let ports = ["--redis", "127.0.0.1:0", "--redis-primary", "0.0.0.0:0"];
    let options = ["--nodes", "1", "--status", "127.0.0.1:0"];
    let mut a = Program::start(&dev("a", &[ports, options].concat()));
    get_until(&page_address(&mut a), |status| {
        status["problems"].to_string().contains("redis_unprotected")
    });
}

#[test]
fn options_that_can_not_work_are_refused() {
    let (free, one) = ("127.0.0.1:0", ["--nodes", "1"]);
    for (more, cause) in [
        (&["--redis", free, "--seed", "127.0.0.1:1"][..], "--nodes"),
        (&one, "--redis <ADDRESS>"),
        (
            &["--redis", free, "--reader", "--seed", "127.0.0.1:1"],
            "--reader",
        ),
        (
            &["--redis", free, "--nodes", "1", "--listen", "0.0.0.0:0"],
            "is a loopback address",
        ),
    ] {
        let (success, errors) = run(&dev("a", &[&["--redis-primary", free], more].concat()));
        assert!(!success && errors.contains(cause), "{more:?}: {errors}");
    }
}
