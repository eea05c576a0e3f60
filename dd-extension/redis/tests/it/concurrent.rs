//! Outcomes of commands that two nodes run concurrently, as described in `docs/redis-merging.md`
//! and `docs/redis-commands.md`.

use crate::pair::Pair;

/// Runs `before` while the nodes are connected, then `on_a` and `on_b` on the respective node
/// during a partition. Returns the nodes after the partition has healed.
async fn merged(before: &[&str], on_a: &[&str], on_b: &[&str]) -> Pair {
    let mut pair = Pair::start().await;
    for command in before {
        pair.a.ask(command);
    }
    pair.partition();
    for command in on_a {
        pair.a.ask(command);
    }
    for command in on_b {
        pair.b.ask(command);
    }
    pair.heal();
    pair
}

#[track_caller]
fn assert_on_both(pair: &mut Pair, command: &str, reply: &str) {
    assert_eq!(pair.a.ask(command), reply, "{command} on a");
    assert_eq!(pair.b.ask(command), reply, "{command} on b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_that_two_nodes_rename_copy_or_sort_has_each_element_once() {
    for command in [
        "RENAME from to",
        "RENAMENX from to",
        "COPY from to",
        "SORT from ALPHA STORE to",
    ] {
        let mut pair = merged(&["RPUSH from x y y"], &[command], &[command]).await;
        assert_on_both(&mut pair, "LRANGE to 0 -1", r#"*["x", "y", "y"]"#);
        for edit in ["LPUSH to a", "RPUSH to z", "LINSERT to AFTER x m"] {
            pair.a.ask(edit);
        }
        assert_eq!(
            pair.a.ask("LRANGE to 0 -1"),
            r#"*["a", "x", "m", "y", "y", "z"]"#
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renames_of_lists_that_differ_keep_the_common_elements_once() {
    let on_a = ["RPUSH from z", "RENAME from to"];
    let on_b = ["LPUSH from w", "RENAME from to"];
    let mut pair = merged(&["RPUSH from x y"], &on_a, &on_b).await;
    assert_on_both(&mut pair, "LRANGE to 0 -1", r#"*["w", "x", "y", "z"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_that_two_nodes_restore_has_each_element_once() {
    let mut pair = Pair::start().await;
    pair.a.ask("RPUSH from x y y");
    let restore = format!("RESTORE to 0 {}", pair.a.ask("DUMP from"));
    pair.partition();
    assert_on_both(&mut pair, &restore, "+OK");
    pair.heal();
    assert_on_both(&mut pair, "LRANGE to 0 -1", r#"*["x", "y", "y"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_a_set_bit_wins_over_clearing_it() {
    for set in ["SETBIT k 7 1", "BITFIELD k SET u1 7 1"] {
        for clear in ["SETBIT k 7 0", "DEL k"] {
            let mut pair = merged(&["SETBIT k 7 1"], &[set], &[clear]).await;
            assert_on_both(&mut pair, "GETBIT k 7", ":1");
            assert_on_both(&mut pair, "GET k", r#""\x01""#);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bits_that_survive_a_delete_count_towards_the_length() {
    for write in ["SETBIT k 15 1", "BITFIELD k INCRBY u8 8 1"] {
        let mut pair = merged(&["SETBIT k 100 1"], &[write], &["DEL k"]).await;
        assert_on_both(&mut pair, "GET k", r#""\x00\x01""#);
        pair.a.ask("SETBIT k 15 0");
        assert_eq!(pair.a.ask("STRLEN k"), ":2");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn re_adding_to_a_hyperloglog_survives_a_concurrent_delete() {
    for add in ["PFADD k ann", "PFMERGE k other"] {
        let before = ["PFADD k ann bob", "PFADD other ann"];
        let mut pair = merged(&before, &[add], &["DEL k"]).await;
        assert_on_both(&mut pair, "PFCOUNT k", ":1");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bitfield_writes_to_one_field_merge_as_documented() {
    let on_a = [
        "BITFIELD k SET u8 0 5",
        "BITFIELD k OVERFLOW SAT INCRBY u8 8 4",
    ];
    let on_b = ["BITFIELD k SET u8 0 10", on_a[1]];
    let mut pair = merged(&["BITFIELD k SET u8 8 250"], &on_a, &on_b).await;
    assert_on_both(&mut pair, "BITFIELD_RO k GET u8 0 GET u8 8", "*[:15, :2]");
}

/// Checks that a plain `SET` does not inherit the TTL of a concurrent `SET`. The nodes stay
/// connected, so neither has a reason to expect a concurrent write.
#[tokio::test(flavor = "multi_thread")]
async fn a_plain_set_does_not_inherit_the_ttl_of_a_concurrent_set() {
    let mut pair = Pair::start().await;
    pair.a.ask("SET unrelated 1 EX 1000");
    assert_eq!(pair.a.ask("WAIT 1 50000"), ":1");
    // Take the exclusive permit to pause `a`'s replication task, so that `a`'s write does not reach
    // `b` yet.
    let store = pair.nodes[0].store.by_bytes();
    let permit = store.exclusive_permit().await;
    let wall = dd_extension::by_bytes::wall();
    let set_with_ttl = |w: dd_extension::by_bytes::Writing<'_, '_>| {
        let tx = w.transaction;
        tx.edit::<dd_extension::redis::RedisString>(b"k")
            .set(&b"brief"[..]);
        tx.begin_life(b"k", Some(wall + 1_000_000));
        Ok::<_, dd_extension::UpdateError>(())
    };
    store
        .write(Default::default(), set_with_ttl, |_| {})
        .unwrap();
    // The plain `SET` has to carry the later timestamp.
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    assert_eq!(pair.b.ask("SET k lasting"), "+OK");
    drop(permit);
    pair.heal();
    assert_on_both(&mut pair, "GET k", "\"lasting\"");
    assert_on_both(&mut pair, "TTL k", ":-1");
}
