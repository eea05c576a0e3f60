//! Admin commands accept what they print, and report input that they cannot use.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::commands::{ask, text};
use crate::fast;
use crate::program::{ALONE, command, run};

#[test]
fn the_history_start_in_the_status_can_be_restored() {
    let folder = tempfile::tempdir().unwrap();
    let (path, data) = (folder.path(), folder.path().to_str().unwrap());
    let mut a = fast("a", &["--nodes=1", "--data", data, "--history", "1h"]);
    a.answers(&[
        ("set motd hello", "ok written"),
        ("persist", "ok persisted"),
    ]);
    let begin = Instant::now();
    // `status` rounds up the time at which the history starts, so that time may still be in the
    // future. Retry until it has passed.
    loop {
        let status = text(path, &["status"]);
        let at = format!("{} UTC", status.trim_end().rsplit("  ").next().unwrap());
        let output = ask(path, &["restore-keys", "", "--dry-run", "--at", &at]);
        if output.status.success() {
            break;
        }
        assert!(begin.elapsed().as_secs() < 60, "{at}: {output:?}");
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
fn a_failed_line_of_a_file_fails_the_run() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("lines");
    let options = ["--until-input-ends", "--file", file.to_str().unwrap()];
    let cases: [(&[u8], &str); 3] = [
        (b"add hits 1\nadd hits x\nquit\n", "line 2 of --file failed"),
        (b"\n# no disk\npersist\n", "line 3 of --file failed"),
        (
            b"\xe9\nadd\n",
            "2 lines of --file failed, starting with line 1",
        ),
    ];
    for (lines, message) in cases {
        std::fs::write(&file, lines).unwrap();
        let (success, errors) = run(&[&ALONE[..], &options].concat());
        assert!(!success && errors.contains(message), "{message}: {errors}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn admin_commands_reach_a_node_with_a_long_data_path() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("d".repeat(200));
    // The second start finds the socket that the killed process left behind.
    for _ in 0..2 {
        let mut a = fast("a", &["--nodes=1", "--data", data.to_str().unwrap()]);
        assert_eq!(a.ask("ready"), "ok ready");
        assert!(text(&data, &["members"]).starts_with("a  up"));
        a.kill();
    }
    assert_eq!(ask(&data, &["members"]).status.code(), Some(3));
    let socket = data.to_str().unwrap();
    let (_, errors) = run(&["members", "--control", socket]);
    assert!(errors.contains("too long for a socket"), "{errors}");
}

mod slow {
    use super::*;

    #[test]
    fn printed_keys_are_visible_and_survive_a_shell() {
        let folder = tempfile::tempdir().unwrap();
        let (path, data) = (folder.path(), folder.path().to_str().unwrap());
        let mut a = fast("a", &["--nodes=1", "--data", data]);
        let mut keys = [
            "$HOME `id`",
            "*",
            "-x",
            "a\n",
            r"a\x0a",
            "a\u{200b}",
            "a\u{a0}",
            "it's",
            "{a,b}",
            "~",
        ];
        keys.sort_unstable();
        for (n, key) in keys.iter().enumerate() {
            a.answers(&[(&format!("set {} v{n}", Value::from(*key)), "ok written")]);
        }
        let listed = text(path, &["keys"]);
        assert_eq!(listed.lines().count(), keys.len());
        for (n, word) in listed.lines().enumerate() {
            assert!(word.bytes().all(|b| (b' '..=b'~').contains(&b)), "{word:?}");
            let value = format!("lww_register v{n}\n");
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("\"$0\" get {word} --data \"$1\"")]);
            let pasted = shell.arg(command(&[]).get_program()).arg(path).output();
            assert_eq!(pasted.unwrap().stdout, value.as_bytes(), "{word}");
            // A shell `read` loop passes the printed key back with its quotes, which must work.
            assert_eq!(text(path, &["get", word]), value, "{word}");
        }
        assert!(text(path, &["who", r"a\xc2\xa0"]).starts_with("lww_register: a"));

        let backup = path.join("backup");
        let backup = backup.to_str().unwrap();
        text(path, &["backup", backup]);
        a.answers(&[("delete *", "ok done"), ("delete -x", "ok done")]);
        for key in [r"\x2a", r"\x2dx"] {
            let restored = text(path, &["restore-keys", key, "--exact", "--from", backup]);
            assert_eq!(restored, format!("'{key}'\n"));
        }
    }
}
