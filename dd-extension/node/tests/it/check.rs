//! `dd-node check` predicts how a start ends.

use std::fs;

use dd_testkit::free_address;

use crate::program::{Program, run};

const NODE: [&str; 4] = [
    "--dev=secret",
    "--node=a",
    "--nodes=1",
    "--until-input-ends",
];

/// Returns the outcomes of `check` and of a start, with `changes` in place of the same options.
fn check_and_start(changes: &[&str]) -> [(bool, String); 2] {
    let name = |option: &str| option.split('=').next().map(str::to_owned);
    let is_kept = |option: &&str| changes.iter().all(|it| name(it) != name(option));
    let options = NODE.into_iter().filter(is_kept);
    let options: Vec<&str> = options.chain(changes.iter().copied()).collect();
    [run(&[&["check"], &options[..]].concat()), run(&options)]
}

#[test]
fn check_fails_like_a_start_on_options_that_contradict_each_other_or_the_data() {
    let folder = tempfile::tempdir().unwrap();
    let data = |name| format!("--data={}/{name}", folder.path().display());
    let mut node = Program::start(&[&NODE[..], &[data("a").as_str()]].concat());
    assert_eq!(node.ask("persist"), "ok persisted");
    node.close();
    assert!(node.end().success());
    fs::write(folder.path().join("file"), "").unwrap();
    for (name, members) in [("damaged", "nonsense"), ("reader", "reader 1\n")] {
        fs::create_dir(folder.path().join(name)).unwrap();
        fs::write(folder.path().join(name).join("members"), members).unwrap();
    }
    let port = free_address().unwrap().port();
    let redis = format!("--redis=127.0.0.1:{port}");
    let primary = format!("--redis-primary=localhost:{port}");
    let cases: [(&[&str], &str); 8] = [
        (
            &[&redis, &primary],
            "--redis and --redis-primary both use port",
        ),
        (&["--listen=0.0.0.0:0"], "must not listen on 0.0.0.0:0"),
        (&["--join-only"], "needs a --seed"),
        (
            &[&data("a"), "--node=b"],
            "belongs to node a of cluster dev",
        ),
        (
            &[&data("a"), "--cluster=shop"],
            "belongs to node a of cluster dev",
        ),
        (&[&data("file/data")], "ot a directory"),
        (&[&data("damaged")], "members is damaged"),
        (&[&data("reader")], "of a read replica"),
    ];
    for (changes, why) in cases {
        for (success, errors) in check_and_start(changes) {
            assert!(!success && errors.contains(why), "{changes:?}: {errors}");
        }
    }
    let [checked, started] = check_and_start(&[&data("a")]);
    assert_eq!(checked, (true, String::new()));
    assert!(started.0, "{}", started.1);
}

#[test]
fn check_only_warns_of_what_depends_on_the_machine() {
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path().display();
    std::os::unix::fs::symlink(folder.path().join("disk"), folder.path().join("link")).unwrap();
    for (option, why) in [
        (format!("--control={at}/missing/socket"), "can't be created"),
        (format!("--control={at}/link"), "is not a socket"),
        (format!("--data={at}/link/data"), "mount that disk"),
    ] {
        let [(is_valid, warnings), (has_started, _)] = check_and_start(&[&option]);
        assert!(is_valid && warnings.contains(why), "{option}: {warnings}");
        assert!(!has_started, "{option}");
    }
    let inside = [
        format!("--data={at}/new"),
        format!("--control={at}/new/socket"),
    ];
    let [checked, started] = check_and_start(&[&inside[0], &inside[1]]);
    assert_eq!(checked, (true, String::new()));
    assert!(started.0, "{}", started.1);
}

#[test]
fn a_start_and_check_warn_of_risky_options() {
    let folder = tempfile::tempdir().unwrap();
    let data = format!("--data={}", folder.path().display());
    let ports = ["--redis=127.0.0.1:0", "--redis-primary=127.0.0.1:0", &data];
    let in_memory = "--redis-primary runs without --acknowledge disk";
    for (option, warning, warns) in [
        ("--acknowledge=memory", in_memory, true),
        ("--acknowledge=disk", in_memory, false),
        (
            "--max-memory=900TB",
            "more than half",
            cfg!(target_os = "linux"),
        ),
    ] {
        for (success, log) in check_and_start(&[&ports[..], &[option]].concat()) {
            assert!(success, "{log}");
            assert_eq!(log.matches(warning).count(), usize::from(warns), "{log}");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_advice_for_a_directory_that_cannot_be_created_spares_its_parent() {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;

    const NOBODY: u32 = 65534;
    let parent = tempfile::tempdir().unwrap();
    fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o555)).unwrap();
    let data = format!("{}/my data", parent.path().display());
    let own = rustix::process::geteuid();
    let user = if own.is_root() { NOBODY } else { own.as_raw() };
    // Another user may be unable to reach the build directory.
    let program = fs::File::open(env!("CARGO_BIN_EXE_dd-node")).unwrap();
    let program_path = format!("/proc/self/fd/{}", program.as_raw_fd());
    for (subcommand, succeeds) in [(Some("check"), true), (None, false)] {
        let mut node = dd_testkit::process::node_command(&program_path);
        node.args(subcommand).args(NODE).args(["--data", &data]);
        let output = node
            .uid(user)
            .stdin(std::process::Stdio::null())
            .output()
            .unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        let advice = format!("`install -d -m 700 -o {user} '{data}'`");
        assert!(log.contains(&advice) && !log.contains("chown"), "{log}");
        assert_eq!(output.status.success(), succeeds, "{log}");
    }
}

#[test]
fn a_removal_grace_beyond_the_maximum_gets_a_warning() {
    for (grace, warns) in [("10m", false), ("1d", false), ("10M", true)] {
        for (succeeds, log) in check_and_start(&[&format!("--removal-grace={grace}")]) {
            assert!(
                succeeds && log.contains("M means months") == warns,
                "{grace}: {log}"
            );
        }
    }
}
