//! `get` and `keys` on a backup.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use dd_testkit::process::node_command;
use dd_testkit::redis::Client;

use crate::packages::code_block;
use crate::program::{ALONE, Program, command, wait_until};

/// Returns the `dd-node` command with the arguments in `line`, to run in `folder`.
fn dd_node(folder: &Path, line: &str) -> Command {
    let mut command = command(&line.split(' ').collect::<Vec<_>>());
    command.current_dir(folder);
    command
}

/// Runs `command`, which must succeed, and returns its standard output and standard error.
fn printed(command: &mut Command) -> [String; 2] {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap())
}

fn start(folder: &Path) -> (Program, Client) {
    let mut node = Program::spawn(dd_node(folder, "--data data --redis 127.0.0.1:0").args(ALONE));
    let client = Client::connect(node.line().strip_prefix("redis ").unwrap()).unwrap();
    assert_eq!(node.ask("ready"), "ok ready");
    (node, client)
}

fn write(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = client.ask(line).unwrap();
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

fn back_up(folder: &Path) {
    let file = File::create(folder.join("monday.dd")).unwrap();
    printed(dd_node(folder, "backup - --data data").stdout(file));
}

#[test]
fn the_documented_commands_read_a_backup_and_change_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (mut node, mut client) = start(folder);
    write(
        &mut client,
        &[
            "MSET cart/ann tea cart/bob jam other 1",
            "SELECT 1",
            "SET cart/ann figs",
        ],
    );
    back_up(folder);
    node.kill();
    fs::remove_dir_all(folder.join("data")).unwrap();
    let before = fs::read(folder.join("monday.dd")).unwrap();

    let recipe = code_block("docs/backups.md", "sh\ndd-node keys");
    let programs = Path::new(env!("CARGO_BIN_EXE_dd-node")).parent().unwrap();
    let mut shell = node_command("/bin/sh");
    shell.args(["-ec", &recipe]).env("PATH", programs);
    // The image sets this variable, and `--from` takes precedence.
    shell.env("DD_NODE_DATA", "data").current_dir(folder);
    let [output, errors] = printed(&mut shell);
    let lines: Vec<_> = output.lines().collect();
    assert_eq!((lines.len(), &*errors), (4, ""), "{output}");
    assert_eq!(lines[..2], ["cart/ann", "cart/bob"]);
    assert!(lines[2].ends_with(" tea"), "{output}");
    assert!(lines[3].ends_with(" figs\"]}"), "{output}");
    assert_eq!(folder.read_dir().unwrap().count(), 1);
    assert_eq!(fs::read(folder.join("monday.dd")).unwrap(), before);

    fs::write(folder.join("cut.dd"), &before[..before.len() / 2]).unwrap();
    for line in ["keys --json --from cut.dd", "get other --from cut.dd"] {
        let output = dd_node(folder, line).output().unwrap();
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains("use another backup"), "{error}");
    }
}

#[test]
fn expired_keys_are_shown_with_a_note() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (_node, mut client) = start(folder);
    write(&mut client, &["SET session/bob out EX 9999"]);
    wait_until("a backup has the session", || {
        write(&mut client, &["SET session/ann in EX 1"]);
        back_up(folder);
        client.ask("EXISTS session/ann").unwrap() == ":1"
    });
    wait_until("it expires", || {
        client.ask("EXISTS session/ann").unwrap() == ":0"
    });
    let [keys, note] = printed(&mut dd_node(folder, "keys --from monday.dd"));
    assert_eq!(keys, "session/ann\nsession/bob\n");
    assert!(note.contains("includes 1 expired key,"), "{note}");
    let [value, note] = printed(&mut dd_node(folder, "get session/ann --from monday.dd"));
    assert!(value.ends_with(" in\n"), "{value}");
    assert!(note.contains("has expired"), "{note}");
}

#[test]
fn large_values_are_printed_whole() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (_node, mut client) = start(folder);
    let (text, items) = ("z".repeat(5000), " z".repeat(2500));
    write(
        &mut client,
        &[&format!("SET text {text}"), &format!("RPUSH list{items}")],
    );
    back_up(folder);
    for (key, count) in [("text", 5000), ("list", 2500)] {
        let [value, _] = printed(&mut dd_node(folder, &format!("get {key} --from monday.dd")));
        assert_eq!(value.matches('z').count(), count, "{key}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_backup_answers_like_its_node() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let (mut node, mut client) = start(folder);
        let long = "k".repeat(2000);
        let set_long = format!("MSET {long}a 1 {long}b 2");
        for line in ["add hits 3", "set hits many"] {
            assert!(node.ask(line).starts_with("ok"));
        }
        for select in ["SELECT 0", "SELECT 2"] {
            write(
                &mut client,
                &[select, &set_long, "HSET hash f v", r"SET id\xff 1"],
            );
            write(&mut client, &["SET gone 1 EX 9999", "DEL gone"]);
        }
        back_up(folder);
        printed(&mut dd_node(folder, "backup copy --data data"));
        for line in [
            "keys",
            "keys h --json",
            "keys --db 0",
            "keys --db 2",
            &format!("keys {long}a --db 2"),
            &format!("get {long}b"),
            "get hits",
            "get hash --db 2 --json",
            r"get id\xff",
            "get gone",
        ] {
            let expected = printed(dd_node(folder, line).args(["--data", "data"]));
            assert_eq!(expected[0].is_empty(), line == "get gone", "{line}");
            for backup in ["copy", "-"] {
                let input = File::open(folder.join("monday.dd")).unwrap();
                let read = printed(dd_node(folder, line).args(["--from", backup]).stdin(input));
                assert_eq!(read, expected, "{line} --from {backup}");
            }
        }
    }

    #[test]
    fn a_backup_of_several_slices_lists_each_key_once() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let (mut node, _) = start(folder);
        let fill = format!("repeat 10000 set k/{{i}} {}", "v".repeat(4000));
        assert_eq!(node.ask(&fill), "ok 10000 times");
        back_up(folder);
        let slices = dd_store::BackupSlices::open(&folder.join("monday.dd")).unwrap();
        assert!(slices.ranges().len() > 1);
        for line in ["keys", "keys k/9 --db 0", "get k/9999"] {
            let expected = printed(dd_node(folder, line).args(["--data", "data"]));
            let read = printed(dd_node(folder, line).args(["--from", "monday.dd"]));
            assert!(read == expected && !read[0].is_empty(), "{line}");
        }
    }
}
