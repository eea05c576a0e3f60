//! `restore-keys` with a backup that the node cannot open itself.

use std::fs::{self, File};
use std::process::Stdio;

use crate::program::{ALONE, Program, command, terminal};

mod slow {
    use super::*;

    #[test]
    fn keys_are_restored_from_standard_input() {
        let folder = tempfile::tempdir().unwrap();
        let [data, backup, cut] =
            ["data", "monday.dd", "cut.dd"].map(|name| folder.path().join(name));
        let select = ["--data", data.to_str().unwrap()];
        let mut node = Program::start(&[&ALONE[..], &select].concat());
        // More than two chunks of the stream.
        let fill = format!("repeat 150 set k/{{i}} {}", "v".repeat(4000));
        node.answers(&[("ready", "ok ready"), (&fill, "ok 150 times")]);
        let bytes = command(&["backup", "-"])
            .args(select)
            .output()
            .unwrap()
            .stdout;
        fs::write(&backup, &bytes).unwrap();
        fs::write(&cut, &bytes[..192 * 1024]).unwrap();
        let restore = |words: &[&str], input: File| {
            let mut restore = command(&["restore-keys"]);
            let output = restore.args(words).args(select).stdin(Stdio::from(input));
            let output = output.output().unwrap();
            let [keys, errors] =
                [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
            (output.status.code().unwrap(), keys, errors)
        };
        let whole = || File::open(&backup).unwrap();
        node.answers(&[("delete k/7", "ok done"), ("delete k/99", "ok done")]);

        let (code, _, errors) = restore(&["", "--from", "-"], File::open(&cut).unwrap());
        assert!(code == 1 && errors.contains("the backup "), "{errors}");
        let (_keyboard, input) = terminal();
        let (code, _, errors) = restore(&["", "--from", "-"], input);
        assert!(code == 1 && errors.contains("from a terminal"), "{errors}");
        // The node sees another file at this path.
        let (code, keys, errors) = restore(&["k/", "--from", "/dev/stdin", "--dry-run"], whole());
        assert_eq!((code, &*keys), (0, "k/7\nk/99\n"), "{errors}");
        assert_eq!(node.ask("get k/7"), "ok nothing");
        for changed in ["k/7\nk/99\n", ""] {
            let (code, keys, errors) = restore(&["", "--from", "-"], whole());
            assert_eq!((code, &*keys), (0, changed), "{errors}");
        }
        assert!(node.ask("get k/99").ends_with("vvv"));

        for words in [&["x/"][..], &["k/", "--exact"], &["k/", "--db", "1"]] {
            let words = [words, &["--from", backup.to_str().unwrap()]].concat();
            let (code, _, errors) = restore(&words, whole());
            assert!(
                code == 1 && errors.contains("no key in that backup"),
                "{errors}"
            );
        }
    }
}
