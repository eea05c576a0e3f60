//! Options of `dd-node`. Times are only ever lower bounds, which a slow machine can't violate.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

use dd_extension::JoinToken;
use dd_testkit::free_address;
use dd_testkit::redis::Client;
use serde_json::Value;

use crate::commands::ask;
use crate::program::{ALONE, Program, command, dev, wait_until};
use crate::{fast, first};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const MB: u64 = 1_000_000;

fn start(name: &str, options: &[&str]) -> Program {
    Program::start(&[&["--dev", "secret", "--node", name], options].concat())
}

/// Like [`start`], for a single node that others can be invited to join.
fn start_first(options: &[&str]) -> Program {
    Program::first(&[&ALONE[..], options].concat())
}

/// Starts two nodes with `options`. Also returns the address of the first one's status page.
fn pair(options: &[&str]) -> (Program, Program, String) {
    let mut a = start_first(&[options, &["--status", "127.0.0.1:0"]].concat());
    let page = a.line().split('/').nth(2).unwrap().to_owned();
    let mut b = start("b", &[options, &[&a.invite()]].concat());
    assert_eq!(b.ask("ready"), "ok ready");
    a.ask_until("status", |status| status.contains("b:up:equal"));
    (a, b, page)
}

fn status(page: &str) -> Value {
    let mut stream = TcpStream::connect(page).unwrap();
    write!(stream, "GET /status.json HTTP/1.1\r\nHost: {page}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

mod slow {
    use super::*;

    #[test]
    fn sustained_pushes_are_the_push_interval_apart() {
        for (options, interval) in [(&["--push-interval", "100"][..], 100), (&["--wan"], 20)] {
            let (mut a, _b, page) = pair(options);
            let pushes = || status(&page)["sessions"]["flushes_sent"].as_u64().unwrap();
            let start = Instant::now();
            let before = pushes();
            for n in 1..=100 {
                assert_eq!(a.ask("add hits 1"), format!("ok {n}"));
                std::thread::sleep(5 * MILLISECOND);
            }
            let sent = pushes() - before;
            // The first eight pushes skip the interval, and so do the few confirmations that a new
            // member may ask for.
            let allowed = start.elapsed().as_millis() as u64 / interval + 7 + 5;
            assert!(sent <= allowed, "{options:?}: {sent} > {allowed}");
        }
    }

    #[test]
    fn distant_nodes_wait_longer_before_they_repeat_a_query() {
        for options in [&["--wan"][..], &["--region", "eu"]] {
            let (mut a, mut b, page) = pair(options);
            let queries = || {
                let status = status(&page);
                let mut kinds = status["traffic"].as_array().unwrap().iter();
                kinds.find(|kind| kind["kind"] == "query").unwrap()["frames_sent"]
                    .as_u64()
                    .unwrap()
            };
            b.kill();
            let start = Instant::now();
            let before = queries();
            assert!(a.ask("refresh").starts_with("error 2 of 2 nodes"));
            let sent = queries() - before;
            // One per second, instead of four.
            assert!(sent <= start.elapsed().as_secs() + 3, "{options:?}: {sent}");
        }
    }

    #[test]
    fn a_node_publishes_its_profile() {
        let (_a, _b, page) = pair(&[]);
        let start = Instant::now();
        while status(&page)["members"][1]["version"] != env!("CARGO_PKG_VERSION") {
            assert!(start.elapsed() < 60 * SECOND, "no profile arrived");
            std::thread::sleep(SECOND / 5);
        }
    }

    #[test]
    fn probes_at_a_long_interval_notice_a_failure_later() {
        let (mut patient, mut first, _) = pair(&["--probe", "600000"]);
        let (mut usual, mut second, _) = pair(&[]);
        first.kill();
        // Give the first failure a head start of more than the jitter of the default interval.
        std::thread::sleep(3 * SECOND);
        second.kill();
        usual.ask_until("members", |members| {
            std::thread::sleep(SECOND / 10);
            members.contains("b down")
        });
        let members = patient.ask("members");
        assert!(
            members.contains("; b ") && !members.contains("b down"),
            "{members}"
        );
    }

    #[test]
    fn acknowledging_from_disk_lets_clients_wait_for_the_disks_of_peers() {
        let data = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let durable = |n: usize| {
            [
                "--acknowledge",
                "disk",
                "--data",
                data[n].path().to_str().unwrap(),
            ]
        };
        let mut a = start_first(&[&durable(0)[..], &["--redis", "127.0.0.1:0"]].concat());
        let mut client = Client::connect(a.line().strip_prefix("redis ").unwrap()).unwrap();
        let mut b = start("b", &[&durable(1)[..], &[&a.invite()]].concat());
        assert_eq!(b.ask("ready"), "ok ready");
        assert_eq!(client.ask("SET key value").unwrap(), "+OK");
        assert_eq!(client.ask("WAITAOF 1 1 0").unwrap(), "*[:1, :1]");
    }

    #[test]
    fn a_static_list_forms_the_named_cluster() {
        let [at_a, at_b] = [(); 2].map(|()| free_address().unwrap().to_string());
        let mut a = start(
            "a",
            &[
                "--cluster",
                "shop",
                "--listen",
                &at_a,
                "--peer",
                &format!("b={at_b}"),
            ],
        );
        let mut b = start(
            "b",
            &[
                "--cluster",
                "shop",
                "--listen",
                &at_b,
                "--peer",
                &format!("a={at_a}"),
            ],
        );
        assert_eq!(a.first, format!("ok a of shop listens at {at_a}"));
        assert_eq!(a.ask("add hits 3"), "ok 3");
        b.ask_until("get hits", |hits| hits == "ok pn_counter 3");
    }

    #[test]
    fn peers_learn_the_advertised_address() {
        let listen = free_address().unwrap();
        let advertised = format!("localhost:{}", listen.port());
        let a = start_first(&["--listen", &listen.to_string(), "--advertise", &advertised]);
        let members = start("b", &[&a.invite()]).ask("members");
        assert!(members.contains(&advertised), "{members}");
    }

    #[test]
    fn certs_renews_the_authority_and_limits_the_life_of_a_token() {
        let out = tempfile::tempdir().unwrap();
        let certs = |options: &[&str]| {
            let output = command(&["certs", "--cluster", "shop", "--out"])
                .arg(out.path())
                .args(options)
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let start = SystemTime::now();
        let token: JoinToken = certs(&["--token", "a", "--valid-for", "180"])
            .trim()
            .parse()
            .unwrap();
        let issued = token.valid_until() - 3 * HOUR;
        assert!((start - SECOND..SystemTime::now() + SECOND).contains(&issued));

        let files = || ["ca.pem", "ca.key"].map(|name| fs::read(out.path().join(name)).unwrap());
        let [certificate, key] = files();
        certs(&["--renew-authority"]);
        let [renewed, kept] = files();
        assert!(renewed != certificate && kept == key);
    }

    #[test]
    fn an_export_has_every_slice_of_a_large_backup() {
        const KEYS: u64 = 40;
        let scratch = tempfile::tempdir().unwrap();
        let [socket, backup, dump] = ["socket", "backup", "dump.rdb"]
            .map(|name| scratch.path().join(name).to_str().unwrap().to_owned());
        let mut a = start(
            "a",
            &["--nodes=1", "--control", &socket, "--redis", "127.0.0.1:0"],
        );
        let mut client = Client::connect(a.line().strip_prefix("redis ").unwrap()).unwrap();
        let value = vec![b'x'; MB as usize];
        for n in 0..KEYS {
            client
                .send(&dd_testkit::redis::request(&[
                    b"SET",
                    n.to_string().as_bytes(),
                    &value,
                ]))
                .unwrap();
            assert_eq!(client.reply().unwrap(), "+OK");
        }
        assert!(
            command(&["backup", &backup, "--control", &socket])
                .output()
                .unwrap()
                .status
                .success()
        );
        assert!(
            dd_store::BackupSlices::open(backup.as_ref())
                .unwrap()
                .ranges()
                .len()
                > 1
        );

        let output = command(&["export", &dump, "--from", &backup, "--json"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let counts: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(counts["exported"], KEYS);
        assert_eq!(fs::metadata(dump).unwrap().len() / MB, KEYS);
    }
}

#[test]
fn a_removed_member_is_awaited_for_the_removal_grace() {
    let folder = tempfile::tempdir().unwrap();
    let data = ["--data", folder.path().to_str().unwrap()];
    let options = ["--removal-grace", "10h"];
    let mut a = first("a", &[&data[..], &options].concat());
    let mut b = fast("b", &[&a.invite()]);
    assert_eq!(b.ask("ready"), "ok ready");
    a.ask_until("status", |status| status.contains("b:up:equal"));
    b.kill();
    wait_until("b is removed", || {
        ask(folder.path(), &["remove", "b"]).status.success()
    });
    wait_until("the status names the member", || {
        let status = ask(folder.path(), &["status"]).stdout;
        String::from_utf8_lossy(&status).contains("b was removed, and is awaited for another 10 h")
    });
}

#[test]
fn an_empty_node_waits_for_all_others_to_bootstrap() {
    let folder = tempfile::tempdir().unwrap();
    let (data, address) = (
        folder.path().to_str().unwrap(),
        free_address().unwrap().to_string(),
    );
    let options = ["--nodes", "3", "--listen", &address, "--seed", &address];
    let more = ["--data", data, "--serve"];
    let mut node = command(&dev("a", &[&options[..], &more].concat()));
    let _node = dd_testkit::process::Process::start(&mut node, Some).unwrap();
    wait_until("the node says whom it waits for", || {
        let output = ask(folder.path(), &["status"]);
        let printed = [output.stdout, output.stderr].concat();
        String::from_utf8_lossy(&printed).contains("only 1 of 3 nodes have met")
    });
}
