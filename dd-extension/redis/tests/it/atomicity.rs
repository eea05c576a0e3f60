//! Checks which Redis writes replicate atomically. An atomic group of writes can cover at most 256
//! distinct keys.

use crate::pair::Pair;

/// Runs `commands` on a partitioned node, and returns the number of atomic groups that they add.
/// The node retains each group until its peer has it.
fn groups_added(pair: &mut Pair, commands: &[String]) -> usize {
    let groups = |pair: &Pair| pair.nodes[0].store.status().unwrap().replica.transactions;
    let before = groups(pair);
    for command in commands {
        let reply = pair.a.ask(command);
        assert!(!reply.contains("-ERR"), "{reply}");
    }
    groups(pair) - before
}

fn with_keys(command: &str, keys: usize, value: &str) -> Vec<String> {
    let arguments: String = (0..keys).map(|n| format!(" key{n} {value}")).collect();
    vec![format!("{command}{arguments}")]
}

fn multi(commands: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut all = vec!["MULTI".to_owned()];
    all.extend(commands);
    all.push("EXEC".to_owned());
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_to_at_most_256_distinct_keys_are_atomic() {
    let mut pair = Pair::start().await;
    pair.partition();
    let pushes = (0..1000).map(|n| format!("RPUSH list{} x", n % 3));
    let reads = (0..300).map(|n| format!("GET other{n}"));
    let two_writes = || ["SET a 1".to_owned(), "SET b 1".to_owned()];
    let script = "EVAL \"redis.call('hset', 'h', 'f', 1) redis.call('hset', 'h', 'g', 1)\" 0";
    let cases = [
        ("MSET of 128", with_keys("MSET", 128, "v"), 1),
        ("MSET of 256", with_keys("MSET", 256, "v"), 1),
        ("DEL of 256", with_keys("DEL", 256, ""), 1),
        ("1000 commands on 3 keys", multi(pushes), 1),
        ("300 reads, 2 writes", multi(reads.chain(two_writes())), 1),
        ("script on one key", vec![script.to_owned()], 1),
        ("script on one key in MULTI", multi([script.to_owned()]), 1),
        ("FLUSHALL of few keys", multi(["FLUSHALL".to_owned()]), 1),
        ("MSET of 257", with_keys("MSET", 257, "v"), 0),
    ];
    let mut wrong = Vec::new();
    for (name, commands, expected) in cases {
        if groups_added(&mut pair, &commands) != expected {
            wrong.push(name);
        }
    }
    assert_eq!(wrong, [""; 0]);
    pair.heal();
    assert_eq!(pair.b.ask("DBSIZE"), ":257");
}
