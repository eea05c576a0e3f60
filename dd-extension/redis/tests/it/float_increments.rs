//! Float increments with more decimals than a counter has, on the ordinary port. The fault test has
//! the scenarios for the primary port.

use crate::client::Client;
use crate::pair::Pair;
use crate::served::Served;

/// The commands that add `{}` to a number, set it to `{}`, and read it.
const KINDS: [(&str, &str, &str); 4] = [
    ("INCRBYFLOAT s {}", "SET s {}", "GET s"),
    ("HINCRBYFLOAT h f {}", "HSET h f {}", "HGET h f"),
    ("ZINCRBY z {} m", "ZADD z {} m", "ZSCORE z m"),
    ("ZADD y INCR {} m", "ZADD y {} m", "ZSCORE y m"),
];
const THIRD: &str = "0.3333333333333333";

/// Sends `command` with `argument` in place of `{}`, and returns the reply without its quotes.
fn ask(client: &mut Client, command: &str, argument: &str) -> String {
    let reply = client.ask(&command.replace("{}", argument));
    reply.trim_matches('"').to_owned()
}

fn number(client: &mut Client, command: &str, argument: &str) -> f64 {
    let reply = ask(client, command, argument);
    reply.parse().expect(&reply)
}

/// Sets a number of each kind to `start`, and lets both nodes add to it during a partition. Asserts
/// that both end up with `expected`, up to the precision of a float.
fn assert_merges(pair: &mut Pair, start: &str, on_a: &[&str], on_b: &[&str], expected: f64) {
    for (_, set, _) in KINDS {
        ask(&mut pair.a, set, start);
    }
    pair.partition();
    for (add, ..) in KINDS {
        for (client, increments) in [(&mut pair.a, on_a), (&mut pair.b, on_b)] {
            for by in increments {
                number(client, add, by);
            }
        }
    }
    pair.heal();
    for (add, _, read) in KINDS {
        for client in [&mut pair.a, &mut pair.b] {
            let total = number(client, read, "");
            let is_close = (total - expected).abs() <= expected.abs() * 1e-15;
            assert!(is_close, "{add}: {start}, {on_a:?}, {on_b:?}: {total}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_are_rounded_and_summed() {
    let mut pair = Pair::start().await;
    let long = format!("0.1{}1", "0".repeat(80));
    for (by, rounded) in [
        (THIRD, 0.333333333),
        ("-0.6666666666666666", -0.666666667),
        ("2.5000000000000002e-6", 0.0000025),
        ("6e-10", 0.000000001),
        ("0.9999999999", 1.0),
        ("0x10", 16.0),
        (&long, 0.1),
    ] {
        assert_merges(&mut pair, "0", &[by, by], &[by], 3.0 * rounded);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_of_a_total_that_no_counter_can_hold_are_summed() {
    let mut pair = Pair::start().await;
    let start = "0.30000000000000004";
    assert_merges(&mut pair, start, &["1", "1"], &["1", THIRD], 3.633333333);
    assert_merges(&mut pair, "1e20", &["1e18"], &["1e18"], 1.02e20);
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_zero_overwrites_nothing() {
    let mut pair = Pair::start().await;
    for zero in ["0", "-0.0", "0e-50"] {
        let start = "0.1234567891234";
        assert_merges(&mut pair, start, &["1", zero], &[zero], 1.1234567891234);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_increment_and_its_negation_cancel_out() {
    let mut pair = Pair::start().await;
    for by in [THIRD, "0.0000000015", "0.0000000025", "0.0009765625"] {
        assert_merges(&mut pair, "0", &[by], &[&format!("-{by}")], 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reply_is_not_rounded() {
    let mut pair = Pair::start().await;
    for (add, _, read) in KINDS {
        assert_eq!(ask(&mut pair.a, add, THIRD), THIRD, "{add}");
        assert_eq!(ask(&mut pair.a, read, ""), "0.333333333", "{add}");
        let sum = number(&mut pair.a, add, "0.1000000001");
        assert!((sum - 0.4333333331).abs() < 1e-15, "{add}: {sum}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_transactions_and_pipelines_round_too() {
    let mut pair = Pair::start().await;
    pair.partition();
    for (add, ..) in KINDS {
        let add = add.replace("{}", THIRD);
        let script = format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {add}");
        let commands = [&add, &add, "MULTI", &add, &script, "EXEC", &script, ""];
        for client in [&mut pair.a, &mut pair.b] {
            client.send(commands.join("\r\n").as_bytes());
            for _ in 1..commands.len() {
                let reply = client.reply();
                assert!(!reply.starts_with('-'), "{add}: {reply}");
            }
        }
    }
    pair.heal();
    for (add, _, read) in KINDS {
        assert_eq!(ask(&mut pair.a, read, ""), "3.33333333", "{add}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_does_not_round() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (add, _, read) in KINDS {
        ask(&mut client, add, THIRD);
        assert_eq!(ask(&mut client, read, ""), THIRD, "{add}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_that_cannot_be_counted_have_the_results_of_a_single_node() {
    let (mut pair, alone) = (Pair::start().await, Served::alone().await);
    let mut alone = alone.connect();
    for (start, by) in [
        ("0", "4e-10"),
        ("1", "-1e-12"),
        ("1", "1e20"),
        ("1", "inf"),
        ("inf", THIRD),
        ("inf", "0"),
        ("inf", "-inf"),
        ("1", "nan"),
        ("text", THIRD),
        ("text", "0"),
    ] {
        // A score is always a number.
        let kinds = if start == "text" { &KINDS[..2] } else { &KINDS };
        for (add, set, read) in kinds {
            let [ours, expected] = [&mut pair.a, &mut alone].map(|client| {
                ask(client, set, start);
                [ask(client, add, by), ask(client, read, "")]
            });
            assert_eq!(ours, expected, "{add}: {start} + {by}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_increments_do_not_saturate_the_counter() {
    let (mut pair, alone) = (Pair::start().await, Served::alone().await);
    for client in [&mut pair.a, &mut alone.connect()] {
        for (add, _, read) in KINDS {
            for _ in 0..20 {
                ask(client, add, "1e19");
            }
            assert_eq!(number(client, read, ""), 2e20, "{add}");
        }
    }
}
