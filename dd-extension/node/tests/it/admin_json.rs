//! Pins the JSON of admin replies. Scripts read what `--json` prints, and a command of one release
//! reads the control socket of another.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::{Value, json};

use crate::commands::{as_json, text};
use crate::fast;
use crate::program::wait_until;

/// Sends `request` to the node with the data directory `data`, and returns its first reply.
fn on_socket(data: &Path, request: Value) -> Value {
    let mut socket = UnixStream::connect(data.join("dd-node.sock")).unwrap();
    writeln!(socket, "{request}").unwrap();
    let mut reply = String::new();
    BufReader::new(socket).read_line(&mut reply).unwrap();
    serde_json::from_str(&reply).unwrap()
}

/// Checks that `command` prints exactly `expected` with `--json`, with the fields sorted by name,
/// and that the node sends the same in reply to `request`.
#[track_caller]
fn check(data: &Path, command: &[&str], request: Value, expected: Value) {
    let printed = text(data, &[command, &["--json"]].concat());
    assert_eq!(printed, format!("{expected}\n"), "{command:?}");
    assert_eq!(on_socket(data, request), json!({ "Ok": expected }));
}

#[test]
fn replies_about_data_keep_their_json() {
    let folder = tempfile::tempdir().unwrap();
    let [data, backup] = ["a", "monday"].map(|name| folder.path().join(name));
    let [path, backup] = [&data, &backup].map(|path| path.to_str().unwrap());
    let mut a = fast("a", &["--nodes=1", "--data", path, "--history", "1h"]);
    a.answers(&[("ready", "ok ready"), ("add hits 3", "ok 3")]);

    let values = json!({ "key": "hits", "values": ["pn_counter 3"] });
    check(&data, &["get", "hits"], json!({ "get": "hits" }), values);
    let writes = as_json(&data, &["who", "hits"]);
    let started = writes["writes"][0]["process_started_ms"].as_u64().unwrap();
    let writes = json!({ "more": 0, "writes": [{
        "node": "a", "place": [], "shape": "pn_counter",
        "process_started_ms": started, "written_ms": null,
    }] });
    check(&data, &["who", "hits"], json!({ "who": "hits" }), writes);
    let keys = json!({ "keys": { "prefix": "", "after": null } });
    check(&data, &["keys"], keys, json!(["hits"]));
    let merge = json!({ "merge-aside": { "only_look": true } });
    let merged = json!({ "incomplete": [], "keys": [] });
    check(&data, &["merge-aside", "--dry-run"], merge, merged);

    assert_eq!(
        as_json(&data, &["backup", backup]),
        json!({ "folder": backup })
    );
    let members = std::fs::read_to_string(Path::new(backup).join("members")).unwrap();
    for (request, reply) in [
        (json!("backup"), json!({ "members": members })),
        (json!("export"), json!(null)),
        (
            json!({ "identify-backup": folder.path().join("none") }),
            json!(null),
        ),
        (
            json!({ "names": { "database": 0, "prefix": "", "after": null } }),
            json!({ "names": ["hits"], "after": null }),
        ),
    ] {
        assert_eq!(on_socket(&data, request), json!({ "Ok": reply }));
    }
    let id = on_socket(&data, json!({ "identify-backup": backup }));
    serde_json::from_value::<[u64; 2]>(id["Ok"].clone()).unwrap();

    a.ask("delete hits");
    let restore = json!({ "restore-keys": {
        "former": { "backup": backup }, "prefix": "h", "is_exact": false, "only_look": true,
    } });
    let command = ["restore-keys", "h", "--from", backup, "--dry-run"];
    check(&data, &command, restore, json!(["hits"]));

    // The history consists of commits, so the delete counts as recent until the next one.
    wait_until("there is nothing to revert", || {
        let command = ["revert", "a", "--since", "0s", "--dry-run", "--json"];
        let output = crate::commands::ask(&data, &command);
        output.status.success() && output.stdout == b"{\"keys\":[],\"shared\":[]}\n"
    });
}

#[test]
fn replies_about_nodes_keep_their_json() {
    let folder = tempfile::tempdir().unwrap();
    let (data, path) = (folder.path(), folder.path().to_str().unwrap());
    let a = fast("a", &["--nodes=1", "--data", path, "--region", "eu"]);
    let r = fast("r", &["--reader", "--seed", a.address()]);
    let members = json!([
        { "node": "a", "state": "up", "address": a.address(), "region": "eu" },
        { "node": "r", "state": "reader", "address": r.address(), "source": "a" },
    ]);
    wait_until("r is listed", || as_json(data, &["members"])[1].is_object());
    check(data, &["members"], json!("members"), members);

    let renewal = as_json(data, &["renew"]);
    let expected = json!({
        "valid_seconds": renewal["valid_seconds"].as_u64().unwrap(),
        "changed_files": [], "applied_options": [], "restart_needed_for": [],
    });
    assert_eq!(renewal, expected);
    let lines =
        "applied options: none\nchanged files: none\nrestart needed for: none\nvalid seconds: ";
    assert!(text(data, &["renew"]).starts_with(lines));

    let refusal = json!({ "Err": "b is not a member: use `members` to list the members" });
    assert_eq!(on_socket(data, json!({ "remove": "b" })), refusal);
    assert_eq!(as_json(data, &["leave"]), json!({ "left": "a" }));
}

#[test]
fn the_status_names_commands_wherever_it_is_shown() {
    let folder = tempfile::tempdir().unwrap();
    let (data, path) = (folder.path(), folder.path().to_str().unwrap());
    let mut a = crate::first("a", &["--data", path, "--status", "127.0.0.1:0"]);
    let page = a.line();
    let page = page
        .trim_start_matches("page http://")
        .trim_end_matches('/');
    let mut others = ["b", "c"].map(|name| fast(name, &[&a.invite()]));
    for other in &mut others {
        assert_eq!(other.ask("ready"), "ok ready");
    }
    others[0].kill();

    let suggests_removal = |status: &Value| {
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.any(|problem| problem["command"] == "dd-node remove b")
    };
    wait_until("b is down", || {
        suggests_removal(&as_json(data, &["status"]))
    });
    let mut http = TcpStream::connect(page).unwrap();
    write!(http, "GET /status.json HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut response = String::new();
    http.read_to_string(&mut response).unwrap();
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(
        suggests_removal(&serde_json::from_str(body).unwrap()),
        "{body}"
    );

    assert_eq!(as_json(data, &["remove", "b"]), json!({ "removed": "b" }));
}
