//! Compares our replies with replies recorded from Redis.
//!
//! The files in `replies` contain commands, each followed by the reply from Redis 7. They use these
//! markers:
//!
//! * `~` before a command: the elements of the reply are unordered.
//! * `!` before a command: the reply is specific to the server.
//! * `=` below a reply: this server gives the following reply instead. It adds decimals exactly,
//!   and otherwise follows newer servers.
//!
//! If `redis-server` is installed, a test checks the files against it. After adding commands,
//! record their replies with:
//!
//! ```text
//! RECORD=1 cargo suite redis recordings_match_real_redis
//! ```

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::served::Served;

/// Commands that send one reply per channel or pattern.
const SUBSCRIBE_COMMANDS: [&str; 4] = ["subscribe", "unsubscribe", "psubscribe", "punsubscribe"];

/// Marks a reply where this server differs from Redis.
const OVERRIDE: &str = "    = ";

fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/replies");
    let mut files: Vec<PathBuf> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    files
}

/// Runs the commands in `text`, and returns a transcript with the actual replies.
fn transcript(address: SocketAddr, text: &str) -> String {
    let mut client = Client::connect(address);
    client.ask("FLUSHALL");
    let mut actual = String::new();
    let begun = Instant::now();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.starts_with("    ") && !line.starts_with(OVERRIDE) {
            continue;
        }
        actual += &format!("{line}\n");
        if line.starts_with(OVERRIDE) {
            continue;
        }
        let command = line.trim_start_matches(['~', '!']);
        let mut words = command.split(' ');
        let is_subscription = words
            .next()
            .is_some_and(|word| SUBSCRIBE_COMMANDS.contains(&&*word.to_ascii_lowercase()));
        let mut reply = client.ask(command);
        if command.starts_with("TTL ")
            && let Some(recorded) = lines.peek().map(|line| line.trim())
            && is_same_time(recorded, &reply, begun.elapsed())
        {
            recorded.clone_into(&mut reply);
        }
        if line.starts_with('~') {
            reply = sorted_reply(&reply);
        }
        if line.starts_with('!') {
            continue;
        }
        actual += &format!("    {reply}\n");
        for _ in 1..if is_subscription { words.count() } else { 1 } {
            actual += &format!("    {}\n", client.reply());
        }
    }
    actual
}

/// Returns true if the replies `a` and `b` are times in seconds that differ by no more than the
/// `elapsed` time explains.
pub(crate) fn is_same_time(a: &str, b: &str, elapsed: Duration) -> bool {
    let seconds = |reply: &str| reply.strip_prefix(':')?.parse::<u64>().ok();
    // `TTL` rounds to the nearest second, on a clock that counts whole milliseconds.
    let tolerance = (elapsed + Duration::from_millis(501)).as_secs();
    seconds(a)
        .zip(seconds(b))
        .is_some_and(|(a, b)| a.abs_diff(b) <= tolerance)
}

/// Sorts the elements of an aggregate reply.
pub(crate) fn sorted_reply(reply: &str) -> String {
    let Some((kind, parts)) = reply.split_once('[') else {
        return reply.to_owned();
    };
    let mut parts: Vec<&str> = parts.strip_suffix(']').unwrap().split(", ").collect();
    parts.sort_unstable();
    format!("{kind}[{}]", parts.join(", "))
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_match_the_recordings() {
    let served = Served::alone().await;
    let mut differences = String::new();
    for file in files() {
        let text = std::fs::read_to_string(&file).unwrap();
        let actual = transcript(served.address(), &text);
        let mut command = "";
        let mut lines = text.lines().zip(actual.lines()).peekable();
        while let Some((expected, actual)) = lines.next() {
            let overridden = lines.next_if(|(next, _)| next.starts_with(OVERRIDE));
            let expected = overridden.map_or(expected.to_owned(), |(overridden, _)| {
                overridden.replacen(OVERRIDE, "    ", 1)
            });
            if expected != actual {
                differences += &format!("{command}\n{expected}\n{actual}\n");
            }
            if !actual.starts_with(' ') {
                command = actual;
            }
        }
        if text.lines().count() != actual.lines().count() {
            differences += "the number of replies differs\n";
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_reference_lists_all_commands() {
    let served = Served::alone().await;
    let names = served.connect().ask("COMMAND LIST");
    let names: BTreeSet<String> = names
        .split('"')
        .skip(1)
        .step_by(2)
        .filter(|name| !name.contains('|'))
        .map(str::to_uppercase)
        .collect();
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/redis-commands.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, tables) = page.split_once("## Commands").unwrap();
    let rows = tables.lines().filter(|line| line.starts_with("| `"));
    let cells = rows.filter_map(|row| row.split('|').nth(1));
    let listed = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    assert_eq!(listed.map(str::to_owned).collect::<BTreeSet<_>>(), names);
}

#[test]
fn recordings_match_real_redis() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    for file in files() {
        let text = std::fs::read_to_string(&file).unwrap();
        let actual = transcript(redis.address(), &text);
        if std::env::var_os("RECORD").is_some() {
            std::fs::write(&file, actual).unwrap();
        } else {
            assert_eq!(text, actual, "{}", file.display());
        }
    }
}
