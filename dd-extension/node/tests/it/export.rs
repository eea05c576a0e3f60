//! Tests of `dd-node export`. The round trip of every type is in `import.rs`.

use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use dd_testkit::redis::{Client, Redis};

use crate::import::{run, start_node, start_redis};
use crate::program::command;

/// Runs `dd-node export`. Returns its exit code, and all that it printed.
fn export(file: &Path, source: &[&str]) -> (Option<i32>, String) {
    let arguments = [&["export", file.to_str().unwrap()], source].concat();
    let output = command(&arguments).output().unwrap();
    let printed = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code(), printed)
}

/// Starts a server that loads the `dump.rdb` in `directory`, and waits until it has.
fn load(directory: &Path) -> Option<(Redis, Client)> {
    let checked = dd_extension::redis::import::check(
        std::fs::File::open(directory.join("dump.rdb")).unwrap(),
    );
    assert!(checked.unwrap().has_checksum);
    let redis = start_redis(directory)?;
    let mut client = Client::connect(redis.address()).unwrap();
    while client.ask("PING").unwrap().starts_with("-LOADING") {}
    Some((redis, client))
}

/// Exports the node with the data directory `data`, and a backup of it. Loads each into a server.
pub(crate) fn load_exports(data: &str, scratch: &Path) -> [(Redis, Client); 2] {
    let backup = scratch.join("backup");
    let backup = backup.to_str().unwrap();
    assert!(crate::program::run(&["backup", backup, "--data", data]).0);
    [["--data", data], ["--from", backup]].map(|source| {
        let directory = tempfile::tempdir().unwrap();
        let (code, printed) = export(&directory.path().join("dump.rdb"), &source);
        assert_eq!(code, Some(0), "{printed}");
        load(directory.path()).unwrap()
    })
}

#[test]
fn an_export_names_what_it_leaves_out_and_replaces_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let (data, file) = (
        directory.path().join("data"),
        directory.path().join("dump.rdb"),
    );
    let source = ["--data", data.to_str().unwrap()];
    let (mut node, address) = start_node(&source);
    let mut here = Client::connect(&address).unwrap();
    assert!(node.ask("add rust 1").starts_with("ok"));
    for command in [
        "SETBIT sparse 2000000 1",
        "INCRBYFLOAT sum 1.5",
        "CL.THROTTLE limit 9 9 3600",
        "SELECT 2",
        &format!("XADD stream 1-1 f {}", "x".repeat(16_378)),
        "XADD stream 2-1 f v",
    ] {
        run(&mut here, command);
    }

    let (code, printed) = export(&file, &["--from", "missing.dd"]);
    assert!(
        code == Some(1) && printed.contains("missing.dd"),
        "{printed}"
    );
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);

    let (code, printed) = export(&file, &source);
    assert_eq!(code, Some(1), "{printed}");
    for message in [
        "skipped \"rust\" in database 0: Redis has no values of the type",
        "exported \"stream\" in database 2 without one entry",
        "exported: 3, of which incomplete: 1, skipped: 1",
        "of rate limits",
    ] {
        assert!(printed.contains(message), "{printed}");
    }
    let (code, printed) = export(&file, &source);
    assert!(
        code == Some(1) && printed.contains("already exists"),
        "{printed}"
    );

    let Some((_redis, mut there)) = load(directory.path()) else {
        return;
    };
    for (command, reply) in [
        ("BITPOS sparse 1", ":2000000"),
        ("STRLEN sparse", ":250001"),
        ("GET sum", "\"1.5\""),
        ("SELECT 2", "+OK"),
        ("XRANGE stream - +", r#"*[*["2-1", *["f", "v"]]]"#),
    ] {
        assert_eq!(there.ask(command).unwrap(), reply, "{command}");
    }
}

#[test]
fn the_guide_back_to_redis_survives_a_restart_with_the_append_only_file() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let source = ["--data", data.to_str().unwrap()];
    let (_node, address) = start_node(&source);
    run(&mut Client::connect(&address).unwrap(), "SET k v");
    let (_, printed) = export(&directory.path().join("dump.rdb"), &source);
    assert!(printed.contains("CONFIG SET appendonly yes"), "{printed}");

    let Some((redis, mut client)) = load(directory.path()) else {
        return;
    };
    let guide = crate::packages::read("docs/migrating.md");
    let (_, guide) = guide.split_once("## Moving back to Redis").unwrap();
    let commands = guide
        .lines()
        .filter_map(|it| it.trim().strip_prefix("redis-cli "));
    commands.for_each(|command| run(&mut client, command));
    crate::program::wait_until("the append-only file is written", || {
        let info = client.ask("INFO persistence").unwrap();
        info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
    });
    drop(redis);
    let directory = directory.path().to_str().unwrap();
    let redis = Redis::start(&["--dir", directory, "--appendonly", "yes"]).unwrap();
    let mut client = Client::connect(redis.address()).unwrap();
    while client.ask("PING").unwrap().starts_with("-LOADING") {}
    assert_eq!(client.ask("GET k").unwrap(), "\"v\"");
}

mod slow {
    use super::*;

    #[test]
    fn writes_during_an_export_are_not_in_it() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let source = ["--data", data.to_str().unwrap()];
        let (_node, address) = start_node(&source);
        let mut here = Client::connect(&address).unwrap();
        // The middle key is larger than all buffers, so the export stalls before the last one.
        run(
            &mut here,
            &format!("MSET a old m {} z old", "x".repeat(8 << 20)),
        );
        let mut export = command(&[&["export", "-"], &source[..]].concat());
        let mut export = export.stdout(Stdio::piped()).spawn().unwrap();
        let (mut out, mut bytes) = (export.stdout.take().unwrap(), vec![0; 9]);
        out.read_exact(&mut bytes).unwrap();
        run(&mut here, "MSET a new z new zz new");
        out.read_to_end(&mut bytes).unwrap();
        assert!(export.wait().unwrap().success());
        std::fs::write(directory.path().join("dump.rdb"), bytes).unwrap();
        if let Some((_redis, mut there)) = load(directory.path()) {
            assert_eq!(
                there.ask("MGET a z zz").unwrap(),
                r#"*["old", "old", $nothing]"#
            );
        }
    }
}
