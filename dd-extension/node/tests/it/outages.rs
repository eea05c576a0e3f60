//! Redis clients of a node that is paused, loses its peers, or runs a long script.

use std::thread::sleep;
use std::time::{Duration, Instant};

use dd_testkit::redis::Client;

use crate::program::{Program, command, dev};

/// Longer than the gap that a node treats as a stall.
const STALL_DURATION: Duration = Duration::from_secs(4);

/// Starts a node, and returns it with its Redis address.
fn start(name: &str, more: &[&str]) -> (Program, String) {
    let mut arguments = vec!["--dev", "secret", "--node", name, "--redis", "127.0.0.1:0"];
    arguments.extend(more);
    let mut node = Program::spawn_any(&mut command(&arguments));
    let address = node.line().strip_prefix("redis ").unwrap().to_owned();
    assert_eq!(node.ask("ready"), "ok ready");
    (node, address)
}

fn blocked_worker(address: &str) -> Client {
    let [mut worker, mut other] = [(); 2].map(|()| Client::connect(address).unwrap());
    worker.send(b"BLPOP jobs 0\r\n").unwrap();
    let begin = Instant::now();
    while !other
        .ask("INFO clients")
        .unwrap()
        .contains("blocked_clients:1")
    {
        assert!(begin.elapsed() < Duration::from_secs(60));
    }
    worker
}

#[test]
fn a_paused_node_discards_commands_of_closed_connections() {
    let (node, address) = start("a", &["--nodes=1"]);
    let [mut gone, mut patient] = [(); 2].map(|()| Client::connect(&address).unwrap());
    assert_eq!(gone.ask("PING").unwrap(), "+PONG");
    node.signal("STOP");
    sleep(STALL_DURATION);
    let mut unaccepted = Client::connect(&address).unwrap();
    gone.send(b"SET stale 1\r\n").unwrap();
    unaccepted.send(b"SET stale 2\r\n").unwrap();
    patient.send(b"SET kept 1\r\n").unwrap();
    drop((gone, unaccepted));
    node.signal("CONT");
    assert_eq!(patient.reply().unwrap(), "+OK");
    let mut late = Client::connect(&address).unwrap();
    let begin = Instant::now();
    while !late
        .ask("INFO clients")
        .unwrap()
        .contains("connected_clients:2")
    {
        assert!(begin.elapsed() < Duration::from_secs(60));
    }
    assert_eq!(late.ask("KEYS *").unwrap(), r#"*["kept"]"#);
}

#[test]
fn a_paused_node_pops_nothing_for_clients_that_blocked_before() {
    let (node, address) = start("a", &["--nodes=1"]);
    let _worker = blocked_worker(&address);
    node.signal("STOP");
    sleep(STALL_DURATION);
    node.signal("CONT");
    let mut producer = Client::connect(&address).unwrap();
    assert_eq!(producer.ask("RPUSH jobs 1").unwrap(), ":1");
    assert_eq!(producer.ask("LLEN jobs").unwrap(), ":1");
}

#[test]
fn a_node_that_loses_the_majority_disconnects_blocked_clients() {
    let (a, address) = start("a", &["--nodes=1", "--probe", "500"]);
    let mut b = Program::start(&dev("b", &[&a.invite()]));
    assert_eq!(b.ask("ready"), "ok ready");
    let mut worker = blocked_worker(&address);
    b.signal("STOP");
    let error = worker.reply().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
}

mod slow {
    use super::*;

    #[test]
    fn a_long_script_is_atomic_and_keeps_its_node_in_the_cluster() {
        // A running script can delay probes. Use a long probe interval, so that the script's time limit
        // is well below the failure detection time, even on a busy machine.
        let (mut a, at_a) = start("a", &["--nodes=1", "--probe", "3000"]);
        let (mut b, at_b) = start("b", &[&a.invite(), "--probe", "3000"]);
        let mut writer = Client::connect(&at_a).unwrap();
        let mut readers = [&at_a, &at_b].map(|address| Client::connect(address).unwrap());
        // Use an owned key to detect a false failure report: peers delete the key if they consider its
        // owner down.
        assert_eq!(a.ask("own session/ web"), "ok session/a/web");
        assert_eq!(a.ask("insert session/a/web ann"), "ok new");
        b.ask_until("get session/a/web", |key| key == "ok or_set<str> {ann}");
        let script =
            "redis.call('set', 'first', 1) for i = 1, 1e15 do end redis.call('set', 'last', 1)";
        // The script runs until its time limit, and is then undone.
        let running = std::thread::spawn(move || writer.ask(&format!("EVAL \"{script}\" 0")));
        while !running.is_finished() {
            for reader in &mut readers {
                assert_eq!(reader.ask("EXISTS first last").unwrap(), ":0");
            }
            assert_eq!(b.ask("get session/a/web"), "ok or_set<str> {ann}");
            sleep(Duration::from_millis(20));
        }
        assert!(running.join().unwrap().unwrap().starts_with('-'));
        assert_eq!(readers[0].ask("EXISTS first last").unwrap(), ":0");
    }
}
