//! Checks that no command keeps a node from serving reads while a slow script runs.

use crate::client::{Client, request};
use crate::indexes::wait_until;
use crate::served::Served;

/// Calls whose handlers do more with real arguments than with placeholders.
const EXAMPLES: &[&str] = &[
    "HELLO 3",
    "AUTH default secret",
    "CLIENT TRACKING ON BCAST",
    "CLIENT NO-EVICT ON",
    "CLIENT LIST",
    "CONFIG GET *",
    "CONFIG SET notify-keyspace-events KEA",
    "CONFIG SET slowlog-max-len 10",
    "PSUBSCRIBE __key*",
    "INFO everything",
    "MEMORY USAGE a",
    "ACL DRYRUN default get a",
    "ACL GETUSER default",
    "WAITAOF 0 0 1",
    "XREAD BLOCK 1 STREAMS log $",
];

/// Returns a call of each command and subcommand, with `1` for every argument.
fn all_calls(client: &mut Client) -> Vec<String> {
    let names = client.ask("COMMAND LIST");
    let mut call_of = |name: &str| {
        let info = client.ask(&format!("COMMAND INFO {name}"));
        let arity = info.split(", :").nth(1).and_then(|it| it.split(',').next());
        let arity: i32 = arity.and_then(|it| it.parse().ok()).expect(&info);
        let mut words: Vec<&str> = name.split('|').collect();
        words.resize(words.len().max(arity.unsigned_abs() as usize), "1");
        words.join(" ")
    };
    names
        .split('"')
        .skip(1)
        .step_by(2)
        .map(&mut call_of)
        .collect()
}

/// Sends `line` beside a slow script, and checks that another client can read and kill the script.
fn check_beside_script(served: &Served, line: &str, expects_reply: bool) {
    let [mut looping, mut probe, mut other] = [0; 3].map(|_| served.connect());
    looping.send(&request(&[
        b"EVAL",
        b"redis.call('del', 'x') while true do end",
        b"0",
    ]));
    let store = served.store.by_bytes();
    wait_until("the script starts", || store.try_write_permit().is_err());
    probe.send(format!("{line}\r\n").as_bytes());
    if expects_reply {
        assert!(!probe.reply().starts_with('-'), "{line}");
    }
    for _ in 0..3 {
        other.send(b"EXISTS x\r\n");
        assert!(other.try_reply().is_ok(), "{line} has blocked the node");
    }
    wait_until("the script ends", || other.ask("SCRIPT KILL") == "+OK");
    let ended = looping.reply();
    assert!(ended.starts_with("-ERR Script killed"), "{line}: {ended}");
}

// With a single worker thread, a task that waits for the replica lock blocks all clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_can_connect_beside_a_slow_script() {
    let served = Served::alone().await;
    for line in [
        "HELLO 3",
        "ROLE",
        "SELECT 1",
        "CLIENT SETINFO lib-name shop",
        "PING",
    ] {
        check_beside_script(&served, line, true);
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn no_command_blocks_reads_beside_a_slow_script() {
        let served = Served::alone().await;
        let calls = all_calls(&mut served.connect());
        assert!(calls.len() > 300 && calls.iter().any(|it| it == "client setname 1"));
        let calls = calls
            .iter()
            .map(String::as_str)
            .chain(EXAMPLES.iter().copied());
        for line in calls.filter(|line| *line != "script kill") {
            check_beside_script(&served, line, false);
        }
    }
}
