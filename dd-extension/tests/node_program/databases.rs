//! Admin commands on the keys of Redis databases, and on long keys.

use dd_testkit::redis::Client;

use crate::program::{ALONE, Program, command};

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
