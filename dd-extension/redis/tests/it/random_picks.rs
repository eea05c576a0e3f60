//! The order of the members that `SPOP`, `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER` pick.

use std::collections::BTreeSet;

use crate::growth::add_pairs;
use crate::served::Served;

fn members(reply: &str) -> Vec<&str> {
    reply.split('"').skip(1).step_by(2).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn picks_are_distinct_and_shuffled() {
    let served = Served::alone().await;
    let mut client = served.connect();
    add_pairs(&mut client, "HSET h", 300);
    add_pairs(&mut client, "ZADD z", 300);
    let all: String = (0..300).map(|n| format!(" m{n}")).collect();
    for command in ["SPOP s", "SRANDMEMBER s", "HRANDFIELD h", "ZRANDMEMBER z"] {
        for count in [30, 100, 300, 1000] {
            client.ask(&format!("SADD s{all}"));
            let reply = client.ask(&format!("{command} {count}"));
            let picks = members(&reply);
            assert!(!picks.is_sorted(), "{command} {count}: {reply}");
            assert_eq!(picks.len(), count.min(300), "{command}");
            assert_eq!(BTreeSet::from_iter(&picks).len(), picks.len(), "{command}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_of_pops_return_each_member_once() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let mut all = Vec::from_iter((0..1000).map(|n| format!("m{n}")));
    client.ask(&format!("SADD s {}", all.join(" ")));
    let replies: String = (0..16).map(|_| client.ask("SPOP s 64")).collect();
    let mut popped = members(&replies);
    popped.sort_unstable();
    all.sort_unstable();
    assert_eq!(popped, all);
    assert_eq!(client.ask("EXISTS s"), ":0");
}
