//! What an operator sees of the Redis server and its values.

use dd_testkit::redis::Client;
use serde_json::{Value, json};

use crate::commands::{as_json, ask, text};
use crate::{fast, get, page_address};

#[test]
fn streams_and_hyperloglogs_are_shown_as_clients_read_them() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let servers = ["--status", "127.0.0.1:0", "--redis", "127.0.0.1:0"];
    let mut a = fast(
        "a",
        &[&["--nodes=1", "--data", data], &servers[..]].concat(),
    );
    let page = page_address(&mut a);
    let mut client = Client::connect(a.line().strip_prefix("redis ").unwrap()).unwrap();
    let mut send = |line: &str| assert!(!client.ask(line).unwrap().starts_with('-'), "{line}");
    send("XADD orders 1-1 item apple count 2");
    send("XADD orders 2-0 item pear");
    send("XGROUP CREATE orders packers 0");
    send("XREADGROUP GROUP packers ann COUNT 1 STREAMS orders >");
    let visitors: Vec<String> = (0..1000).map(|n| n.to_string()).collect();
    send(&format!("PFADD visitors {}", visitors.join(" ")));
    let json = |path| -> Value {
        serde_json::from_str(get(&page, path).split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    let plain = json!({
        "length": 2,
        "last_id": "2-0",
        "entries": [
            { "id": "1-1", "fields": { "item": "apple", "count": "2" } },
            { "id": "2-0", "fields": { "item": "pear" } },
        ],
        "groups": [
            { "name": "packers", "consumers": 1, "pending": 1, "last_delivered_id": "1-1", "lag": 1 },
        ],
    });
    assert_eq!(json("/value.json?key=orders")["values"][0]["plain"], plain);
    let printed = text(folder.path(), &["get", "orders"]);
    assert!(
        printed.contains("{fields={item=pear}, id=2-0}"),
        "{printed}"
    );

    // Add more entries than a value preview shows. The preview must keep the newest ones.
    (3..20).for_each(|n| send(&format!("XADD orders {n}-0 item plum")));
    let preview = &json("/keys.json?prefix=orders")["keys"][0]["values"][0];
    let entries = preview["plain"]["entries"].as_array().unwrap();
    assert_eq!(entries.last().unwrap()["id"], "19-0");
    assert!(entries.len() < 19 && preview["plain_whole"] == false);

    let count = client
        .ask("PFCOUNT visitors")
        .unwrap()
        .replace(':', "count=");
    let printed = text(folder.path(), &["get", "visitors"]);
    assert!(printed.ends_with(&format!(" {{{count}}}\n")), "{printed}");
}

#[test]
fn redis_without_a_password_is_a_problem_beyond_loopback() {
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    std::fs::write(&password, "correct-horse-battery-staple").unwrap();
    let protected = ["--redis-password-file", password.to_str().unwrap()];
    let users = folder.path().join("users");
    std::fs::write(&users, "user health on nopass +ping").unwrap();
    let health_check = ["--redis-users", users.to_str().unwrap()];
    let cases: [(_, &[&str], _); 4] = [
        ("0.0.0.0:0", &health_check, 0),
        ("0.0.0.0:0", &[], 1),
        ("0.0.0.0:0", &protected, 0),
        ("127.0.0.1:0", &[], 0),
    ];
    for (address, more, expected) in cases {
        let data = tempfile::tempdir().unwrap();
        let options = ["--data", data.path().to_str().unwrap(), "--redis", address];
        let mut a = fast("a", &[&["--nodes=1"], &options[..], more].concat());
        a.line();
        assert_eq!(a.ask("ready"), "ok ready");
        let problems = as_json(data.path(), &["status"])["problems"].to_string();
        let count = problems.matches("redis_unprotected").count();
        assert_eq!(count, expected, "{address}: {problems}");
        let is_healthy = ask(data.path(), &["status", "--check"]).status.success();
        assert!(expected == 0 || !is_healthy);
    }
}
