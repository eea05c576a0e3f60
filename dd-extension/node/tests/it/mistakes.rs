//! Mistakes of an operator, which the node must name.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use dd_testkit::free_address;
use dd_testkit::process::Process;
use dd_testkit::redis::{Client, request};

use crate::commands::{as_json, text};
use crate::fast;
use crate::import::{FIXTURE, start_node};
use crate::program::{ALONE, Program, command, dev, run, wait_until};

fn path(folder: &Path, name: &str) -> String {
    folder.join(name).to_str().unwrap().to_owned()
}

/// Writes `monday.dd` to `folder`, with the counter `hits` at 3, and returns its path.
fn backup(folder: &Path) -> String {
    let (data, file) = (path(folder, "original"), path(folder, "monday.dd"));
    let mut node = fast("a", &["--nodes=1", "--data", &data]);
    node.answers(&[("ready", "ok ready"), ("add hits 3", "ok 3")]);
    let mut backup = command(&["backup", "-", "--data", &data]);
    backup.stdout(File::create(&file).unwrap());
    assert!(backup.status().unwrap().success());
    file
}

fn problems(data: &str) -> String {
    as_json(Path::new(data), &["status"])["problems"].to_string()
}

#[test]
fn a_restored_node_with_join_only_says_how_to_start_with_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, data) = (backup(folder.path()), path(folder.path(), "b"));
    let restored = command(&["restore", &backup, &data, "--node", "b"]).output();
    let printed = String::from_utf8(restored.unwrap().stdout).unwrap();
    assert!(printed.contains("leave out --join-only"), "{printed}");

    let [first, second] = [(); 2].map(|()| free_address().unwrap().to_string());
    let seeds = format!("{first},{second}");
    let both = ["--nodes", "2", "--seed", &seeds];
    let b = dev(
        "b",
        &[&both[..], &["--listen", &second, "--data", &data]].concat(),
    );
    let mut waiting = Process::start(command(&b).arg("--join-only"), Some).unwrap();
    wait_until("the advice mentions the backup", || {
        let (_, errors) = run(&["status", "--data", &data]);
        errors.contains("restoring a backup, start all nodes once without --join-only")
    });
    waiting.kill().unwrap();

    // The empty node bootstraps the cluster, because its name comes first.
    let _b = Process::start(&mut command(&b), Some).unwrap();
    let mut a = fast("a", &[&both[..], &["--listen", &first]].concat());
    a.ask_until("get hits", |hits| hits == "ok pn_counter 3");
}

#[test]
fn other_file_types_are_named_and_a_backup_can_be_piped() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name| path(folder.path(), name);
    backup(folder.path());
    let mut pack = Command::new("sh");
    pack.args(["-c", "tar cf monday.tar monday.dd && gzip monday.dd"]);
    assert!(pack.current_dir(folder.path()).status().unwrap().success());
    let (compressed, restored, exported) = (at("monday.dd.gz"), at("restored"), at("out.rdb"));
    for (file, kind) in [
        (&*compressed, "compressed with gzip: decompress it"),
        (&at("monday.tar"), "a tar archive"),
        (FIXTURE, "a Redis snapshot"),
    ] {
        for arguments in [
            &["verify", file][..],
            &["restore", file, &restored, "--node", "a"],
            &["export", &exported, "--from", file],
        ] {
            let (success, errors) = run(arguments);
            assert!(!success && errors.contains(kind), "{errors}");
            assert!(!errors.contains("damaged"), "{errors}");
        }
    }
    let piped = |arguments: &[&str]| {
        let mut gunzip = Command::new("gunzip");
        gunzip.args(["-c", &compressed]).stdout(Stdio::piped());
        let mut gunzip = gunzip.spawn().unwrap();
        let output = command(arguments)
            .stdin(gunzip.stdout.take().unwrap())
            .output();
        gunzip.wait().unwrap();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let report = piped(&["verify", "-"]);
    assert!(
        report.contains("file: standard input") && report.contains("keys: 1"),
        "{report}"
    );
    assert!(piped(&["export", &exported, "--from", "-"]).starts_with("exported: "));
    assert!(piped(&["restore", "-", &restored, "--node", "a"]).starts_with("Restored"));
    let mut node = fast("a", &["--nodes=1", "--data", &restored]);
    assert_eq!(node.ask("get hits"), "ok pn_counter 3");
    assert!(run(&["verify", "-"]).1.contains("standard input is empty"));
}

#[test]
fn members_report_different_eviction_rules_and_users() {
    let folder = tempfile::tempdir().unwrap();
    let start = |name: &str, rules: &str, more: &[&str]| {
        let (data, users) = (
            path(folder.path(), name),
            path(folder.path(), &format!("{name}.acl")),
        );
        fs::write(&users, rules).unwrap();
        let options = [
            "--data",
            &data,
            "--redis=127.0.0.1:0",
            "--redis-users",
            &users,
        ];
        let mut node = command(&dev(name, &[&options, more].concat()));
        (Program::spawn_any(&mut node), data, users)
    };
    let (a, data, _) = start(
        "a",
        "user ann on >one +get",
        &["--nodes=1", "--cache=1", "--cache=2", "--max-memory=100MB"],
    );
    let _b = start(
        "b",
        "user ann on >two +get",
        &[&a.invite(), "--cache=2", "--cache=1", "--max-memory=200MB"],
    );
    let (_c, other_data, users) = start(
        "c",
        "user ann on >one +set",
        &[&a.invite(), "--cache=0", "--max-memory=100MB"],
    );
    wait_until("all profiles have arrived", || {
        text(Path::new(&data), &["status"]).contains("limits   a 100 MB, b 200 MB, c 100 MB\n")
    });
    let found = problems(&data);
    for what in ["--cache and --evict options", "Redis users"] {
        let expected = format!("\"the {what} of a differ from those of c\"");
        assert!(found.contains(&expected), "{found}");
    }
    fs::write(users, "user ann on >one +get").unwrap();
    text(Path::new(&other_data), &["renew"]);
    wait_until("the users agree", || {
        !problems(&data).contains("users_differ")
    });
}

#[test]
fn a_pasted_password_keeps_its_bytes_and_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let (data, file) = (path(folder.path(), "a"), path(folder.path(), "password"));
    fs::write(&file, "hunter2").unwrap();
    let (mut node, address) = start_node(&["--data", &data, "--redis-password-file", &file]);
    for (contents, remark) in [
        ("\"hunter2\"", "line 1 is in quotes"),
        ("  hunter2", "line 1 starts with whitespace"),
        ("hunter2\u{a0}", "line 1 has a no-break space"),
        ("requirepass hunter2", "line 1 starts with requirepass"),
        ("REDIS_PASSWORD=hunter2", "line 1 starts with the name"),
        (
            "hunter2\nEOF",
            "line 2 looks like the end of a here-document",
        ),
        ("hunter2\nEOF", "guessable_secret"),
        ("hunter2's \"pass\"=", ""),
    ] {
        fs::write(&file, contents).unwrap();
        assert!(node.ask("renew").starts_with("ok "));
        let found = problems(&data);
        assert!(
            found.contains(remark) && !found.contains("hunter2"),
            "{found}"
        );
        assert_eq!(found.contains("secret_file"), !remark.is_empty(), "{found}");
        let mut client = Client::connect(&address).unwrap();
        let password = contents.lines().next().unwrap().as_bytes();
        client.send(&request(&[b"AUTH", password])).unwrap();
        assert_eq!(client.reply().unwrap(), "+OK");
    }
}

#[test]
fn the_short_help_fits_a_terminal_and_names_every_command() {
    let help = |flag| String::from_utf8(command(&[flag]).output().unwrap().stdout).unwrap();
    let (short, long) = (help("-h"), help("--help"));
    assert!(
        short.lines().count() < 45 && short.contains("Examples:"),
        "{short}"
    );
    assert!(short.lines().all(|line| line.len() <= 80), "{short}");
    let words: Vec<&str> = short.split([' ', ',', '\n']).collect();
    let (_, commands) = long.split_once("Commands:\n").unwrap();
    for line in commands.lines().take_while(|line| !line.is_empty()) {
        let name = line.split_whitespace().next().unwrap();
        assert!(name == "help" || words.contains(&name), "{name}");
    }
    for option in words.iter().filter(|word| word.starts_with("--")) {
        assert!(long.contains(option.trim_end_matches('`')), "{option}");
    }
}

#[test]
fn a_directory_named_tilde_is_used_but_not_created() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("node.toml"), "data = '~/dd'").unwrap();
    let start = || {
        let mut node =
            command(&[&ALONE[..], &["--config=node.toml", "--until-input-ends"]].concat());
        node.current_dir(folder.path()).stdin(Stdio::null());
        node.output().unwrap()
    };
    let errors = String::from_utf8(start().stderr).unwrap();
    assert!(errors.contains("write the full path"), "{errors}");
    assert!(!folder.path().join("~").exists());
    fs::create_dir_all(folder.path().join("~/dd")).unwrap();
    assert!(start().status.success());
}

#[test]
fn a_crashed_member_is_not_also_reported_as_lagging() {
    let folder = tempfile::tempdir().unwrap();
    let data = path(folder.path(), "a");
    // With the default probe interval, the lag passes its threshold before the member is down.
    let mut a = Program::first(&[&ALONE[..], &["--data", &data]].concat());
    let mut b = Program::start(&["--dev=secret", "--node=b", &a.invite()]);
    assert_eq!(b.ask("ready"), "ok ready");
    b.kill();
    wait_until("b is down", || {
        assert!(a.ask("add hits 1").starts_with("ok "));
        let found = problems(&data);
        let is_down = found.contains("member_down");
        assert!(!(is_down && found.contains("lagging")), "{found}");
        is_down
    });
}
