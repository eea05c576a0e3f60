//! Admin commands on the keys of Redis databases, and on long keys.

use std::io::{BufRead, BufReader};

use dd_testkit::redis::Client;

use crate::program::{ALONE, Program, command, terminal};
use crate::{get, page_address};

#[test]
fn keys_are_shown_by_name_with_their_database() {
    let folder = tempfile::tempdir().unwrap();
    let data = ["--data", folder.path().to_str().unwrap()];
    let serve = ["--status", "127.0.0.1:0", "--redis", "127.0.0.1:0"];
    let mut node = Program::start(&[&ALONE[..], &data, &serve].concat());
    let page = page_address(&mut node);
    let mut client = Client::connect(node.line().strip_prefix("redis ").unwrap()).unwrap();
    assert_eq!(node.ask("ready"), "ok ready");
    for line in ["SET cart 0", "SELECT 1", "SET cart 1", "SELECT 2"] {
        assert_eq!(client.ask(line).unwrap(), "+OK");
    }
    let long = "c".repeat(2000);
    for name in (0..60).map(|n| format!("k{n}")).chain([long.clone()]) {
        assert_eq!(client.ask(&format!("SET {name} 2")).unwrap(), "+OK");
    }
    let admin = |words: &[&str]| command(&[words, &data].concat());
    let text = |bytes| String::from_utf8(bytes).unwrap();

    let (screen, output) = terminal();
    assert!(admin(&["keys"]).stdout(output).status().unwrap().success());
    let first = BufReader::new(screen).lines().next().unwrap().unwrap();
    assert_eq!(first, "cart in database 1");
    // A program still gets one word for each key, which it can pass back.
    let piped = admin(&["keys"]).output().unwrap();
    assert!(text(piped.stdout).starts_with("'\\x01db01:cart'\n"));
    assert!(text(piped.stderr).contains(" is cart in database 1;"));
    assert!(text(admin(&["get", r"\x01db01:cart"]).output().unwrap().stdout).contains('1'));
    let missing = admin(&["get", "cart", "--db", "3"]).output().unwrap();
    assert_eq!(text(missing.stderr), "key cart in database 3 not found\n");
    assert_eq!(
        node.ask("add \u{1}db01:cart 1").split(' ').next(),
        Some("ok")
    );
    let status = text(admin(&["status"]).output().unwrap().stdout);
    assert!(
        status.contains("the key \"cart\" in database 1 has"),
        "{status}"
    );

    let keys = |query: &str| {
        let answer = get(&page, &format!("/keys.json?{query}"));
        let json: serde_json::Value =
            serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        let name = |key: &serde_json::Value| {
            key.get("name")
                .unwrap_or(&key["key"])
                .as_str()
                .unwrap()
                .to_owned()
        };
        let names: Vec<String> = json["keys"].as_array().unwrap().iter().map(name).collect();
        (
            names,
            json["next"]
                .as_str()
                .map(|next| next.replace('\u{1}', "%01")),
        )
    };
    for query in ["db=0", "db=1", "db=1&prefix=ca"] {
        assert_eq!(keys(query), (vec!["cart".to_owned()], None), "{query}");
    }
    let (names, next) = keys("db=2");
    assert_eq!(
        (names.len(), &names[0]),
        (50, &format!("{}…", &long[..256]))
    );
    assert_eq!(keys(&format!("db=2&after={}", next.unwrap())).0.len(), 11);
    // Without a database, the prefix applies to the names in all of them.
    assert_eq!(keys("prefix=ca").0, ["cart", "cart"]);
    let (names, next) = keys("prefix=k");
    assert_eq!(names.len(), 50);
    assert_eq!(
        keys(&format!("prefix=k&after={}", next.unwrap())).0.len(),
        10
    );
    assert!(get(&page, "/keys.json?db=16").starts_with("HTTP/1.1 400 "));
}

mod slow {
    use super::*;

    #[test]
    fn admin_commands_address_databases_and_long_keys() {
        let folder = tempfile::tempdir().unwrap();
        let [data, backup] = ["data", "backup"].map(|name| folder.path().join(name));
        let [data, backup] = [&data, &backup].map(|path| path.to_str().unwrap());
        let serve = ["--data", data, "--redis", "127.0.0.1:0"];
        let mut node = Program::start(&[&ALONE[..], &serve].concat());
        let address = node.line().strip_prefix("redis ").unwrap().to_owned();
        let mut client = Client::connect(address.as_str()).unwrap();
        let mut ask = |line: &str| client.ask(line).unwrap();
        let run = |words: &[&str]| command(&[words, &["--data", data]].concat()).output();
        let admin = |words: &[&str]| {
            let output = run(words).unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        // Use key names so long that listing them takes two pages.
        let longs = ["a", "b", "c"].map(|end| format!("c:{}{end}", "x".repeat(40_000)));
        let long = &longs[0];
        for (database, value) in [(0, "zero"), (1, "one")] {
            ask(&format!("SELECT {database}"));
            assert_eq!(ask(&format!("MSET c:k {value} other {value}")), "+OK");
            for name in &longs {
                assert_eq!(ask(&format!("SET {name} {value}")), "+OK");
            }
        }
        assert!(admin(&["get", "c:k"]).contains("zero"));
        assert!(admin(&["get", "c:k", "--db", "1"]).contains("one"));
        assert_eq!(admin(&["get", "c:k", "--db", "2"]), "");
        assert!(!admin(&["get", long]).is_empty());
        assert!(admin(&["who", long, "--db", "1"]).contains(": a, at "));
        assert!(!run(&["keys", "--db", "16"]).unwrap().status.success());
        for database in ["0", "1"] {
            let listed = admin(&["keys", "c:", "--db", database]);
            let mut listed: Vec<&str> = listed.lines().collect();
            listed.sort_unstable();
            assert!(listed[0] == "c:k" && listed[1..] == longs);
        }

        admin(&["backup", backup]);
        let cases: [(&[&str], [usize; 2]); 7] = [
            (&["c:"], [4, 0]),
            (&["c:", "--db", "1"], [0, 4]),
            (&["", "--db", "0"], [5, 0]),
            (&[long], [1, 0]),
            (&[long, "--exact", "--db", "1"], [0, 1]),
            (&["c:", "--db", "1", "--dry-run"], [0, 0]),
            (&[""], [5, 5]),
        ];
        for (index, (words, sizes)) in cases.into_iter().enumerate() {
            ask("FLUSHALL");
            admin(&[&["restore-keys", "--from", backup][..], words].concat());
            for (database, size) in sizes.into_iter().enumerate() {
                ask(&format!("SELECT {database}"));
                assert_eq!(ask("DBSIZE"), format!(":{size}"), "case {index}");
            }
        }
        assert_eq!(ask(&format!("GET {long}")), "\"one\"");
    }
}
