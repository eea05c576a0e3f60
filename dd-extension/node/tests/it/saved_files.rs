//! Files and options as people really save them.
//!
//! Whatever has started a node in a release keeps its meaning, and may only gain a warning. The
//! rest is accepted if it can only mean one thing, and is otherwise refused with its cause.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use dd_testkit::redis::{Client, request};
use tempfile::TempDir;

use self::Outcome::{Accepted, Refused, Warns};
use crate::program::{ALONE, Program, command};

const SECRET: &str = "7c1f0b6e9d2a48f3b5c6d7e8091a2b3c";

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Accepted,
    /// The node starts, and logs this text.
    Warns(&'static str),
    /// The node does not start, and logs this text.
    Refused(&'static str),
}

/// Writes `SECRET` for each `$` of `template`.
fn text(template: &str) -> Vec<u8> {
    template.replace('$', SECRET).into_bytes()
}

fn utf16(template: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let text = template.replace('$', SECRET);
    text.encode_utf16().flat_map(unit).collect()
}

/// A directory with one variant of a file, and the log of the node that reads it.
struct Variant {
    folder: TempDir,
    label: String,
}

impl Variant {
    fn new(contents: &[u8]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("file"), contents).unwrap();
        let label = contents.escape_ascii().to_string();
        Self { folder, label }
    }

    /// Returns the command for a node with `options`, in which the file's name is `file`.
    fn command(&self, options: &[&[&str]]) -> Command {
        let mut node = command(&options.concat());
        let log = File::create(self.folder.path().join("log")).unwrap();
        node.current_dir(&self.folder).stderr(log);
        node
    }

    /// Starts `node`, passes it to `check` unless it must be refused, and checks its log.
    fn expect(&self, node: Command, outcome: Outcome, check: impl FnOnce(&mut Program)) {
        self.expect_with(Program::spawn, node, outcome, check);
    }

    /// Like [`expect`](Self::expect), but starts the node with `spawn`.
    fn expect_with(
        &self,
        spawn: fn(&mut Command) -> Program,
        mut node: Command,
        outcome: Outcome,
        check: impl FnOnce(&mut Program),
    ) {
        let label = &self.label;
        if let Refused(_) = outcome {
            let node = node.arg("--until-input-ends").stdin(Stdio::null());
            assert!(!node.status().unwrap().success(), "{label}");
        } else {
            println!("starting with {label}");
            let mut node = spawn(&mut node);
            check(&mut node);
            node.close();
            assert!(node.end().success(), "{label}");
        }
        let log = fs::read_to_string(self.folder.path().join("log")).unwrap();
        assert!(!log.contains(SECRET), "{label}: {log}");
        match outcome {
            Accepted => assert!(!log.contains("file"), "{label}: {log}"),
            Warns(cause) | Refused(cause) => assert!(log.contains(cause), "{label}: {log}"),
        }
    }
}

/// Asserts that `user` logs in with `password`, and with no likely variant of it.
fn assert_password(node: &mut Program, user: &str, password: &[u8]) {
    let mut client = Client::connect(node.line().strip_prefix("redis ").unwrap()).unwrap();
    for tried in [password, SECRET.as_bytes(), b"\0", b"\x1a"] {
        let auth = request(&[b"AUTH", user.as_bytes(), tried]);
        client.send(&auth).unwrap();
        let is_accepted = client.reply().unwrap() == "+OK";
        assert_eq!(is_accepted, tried == password, "{}", tried.escape_ascii());
    }
}

/// Variants of a password or secret file that 0.1.7 accepts, with the secret in each.
fn lines_with_one_secret() -> Vec<(Vec<u8>, Vec<u8>, Outcome)> {
    let marked = utf16("\u{feff}$\r\n", u16::to_le_bytes);
    let kept = |line: &str, cause| (text(&format!("{line}\n")), text(line), Warns(cause));
    vec![
        (text("\u{feff}$ \r\n\r\n"), text("$"), Accepted),
        (marked, text("$"), Accepted),
        kept("$  # shop", "ends with a comment"),
        kept("$\\n", "a backslash and an n"),
        kept("-n $", "an option of echo"),
        kept("$\u{200b}", "an invisible one"),
        kept("$\x1a", "a control character"),
    ]
}

#[test]
fn password_files() {
    let mut variants = lines_with_one_secret();
    // 0.1.7 accepts these too, but also the last byte as a password.
    variants.push((text("$\r\n\x1a"), text("$"), Warns("line 2 is ignored")));
    let unmarked = utf16("$\n", u16::to_le_bytes);
    variants.push((unmarked, utf16("$", u16::to_le_bytes), Warns("UTF-16")));
    let options = ["--redis", "127.0.0.1:0", "--redis-password-file", "file"];
    for (contents, password, outcome) in variants {
        let variant = Variant::new(&contents);
        variant.expect(variant.command(&[&ALONE, &options]), outcome, |node| {
            assert_password(node, "default", &password);
        });
    }
}

#[test]
fn secret_files() {
    let mut variants = lines_with_one_secret();
    // 0.1.7 refuses these.
    variants.push((text("$\r\n\x1a"), text("$"), Warns("line 2 is ignored")));
    variants.push((
        utf16("$\n", u16::to_le_bytes),
        vec![],
        Refused("save it as UTF-8"),
    ));
    for (contents, secret, outcome) in variants {
        let (variant, plain) = (Variant::new(&contents), Variant::new(&secret));
        let options = ["--in-memory", "--secret-file", "file", "--node"];
        let first = variant.command(&[&options, &["a", "--nodes=1"]]);
        variant.expect_with(Program::spawn_any, first, outcome, |node| {
            let mut peer = plain.command(&[&options, &["b", &node.invite()]]);
            let mut peer = Program::spawn(&mut peer);
            assert_eq!(peer.ask("quit"), "ok bye");
            peer.end();
        });
    }
}

#[test]
fn users_files() {
    const CLEAN: &str = "# Users\nuser other off\nuser app on >$ ~* +@all\n";
    let kept = |password: &str, cause| {
        let line = format!("user app on ~* +@all >{password}\n");
        (text(&line), text(password), Warns(cause))
    };
    let same = |contents| (contents, text("$"), Accepted);
    let refused = |line, cause| (text(line), vec![], Refused(cause));
    let variants = [
        // 0.1.7 accepts these.
        same(text(&CLEAN.replace('\n', " \r\n"))),
        same(utf16(&format!("\u{feff}{CLEAN}"), u16::to_be_bytes)),
        kept("$\u{a0}", "a no-break space"),
        kept("$\u{200b}", "an invisible one"),
        kept("\"$\"", "is in quotes"),
        // 0.1.7 refuses these.
        same(text(&CLEAN.replace('\n', "\r"))),
        same(utf16(CLEAN, u16::to_le_bytes)),
        same(utf16(CLEAN, u16::to_be_bytes)),
        same(text(&format!("{CLEAN}\x1a"))),
        same(text("\u{a0}user app on >$ ~* +@all\u{200b}\n")),
        refused("user app on >$ ~* +@all \0\0\0", "a control character"),
        refused("user app on\u{a0}>$ ~* +@all\n", "a no-break space"),
    ];
    let options = ["--redis", "127.0.0.1:0", "--redis-users", "file"];
    for (contents, password, outcome) in variants {
        let variant = Variant::new(&contents);
        variant.expect(variant.command(&[&ALONE, &options]), outcome, |node| {
            assert_password(node, "app", &password);
        });
    }
}

#[test]
fn options_files() {
    let variants = [
        // 0.1.7 accepts these.
        ("\u{feff}node = \"b\" \r\n", Accepted),
        (
            "node = \"b\"\ncache = [\"0: page/\"]\n",
            Warns("exactly \" page/\""),
        ),
        // 0.1.7 refuses these.
        ("node = \"b\"\u{a0}\n", Accepted),
        ("node = \"b\"\u{200b}\nprobe = 500\u{200b}\n", Accepted),
        ("\u{a0}\u{a0}node = \"b\"\n", Accepted),
        ("node = \"b\"\r\n\x1a", Accepted),
        ("node\u{a0}= \"b\"\n", Refused("a no-break space")),
    ];
    let options = ["--dev", "secret", "--nodes=1", "--config", "file"];
    for (contents, outcome) in variants {
        let variant = Variant::new(contents.as_bytes());
        variant.expect(variant.command(&[&options]), outcome, |node| {
            assert!(node.first.starts_with("ok b of "), "{}", node.first);
        });
    }
}

#[test]
fn lists_of_seeds() {
    // `$` is the address of a running node.
    let variants = [
        // 0.1.7 only accepts the first, and the second in a variable.
        ("$,$", Accepted),
        ("$, $", Accepted),
        ("$ $", Accepted),
        ("$;$", Accepted),
        ("$\n$\n", Accepted),
        ("$\r\n$", Accepted),
        (" $ ", Accepted),
        (r#"["$", "$", "$"]"#, Accepted),
        ("$ localhost", Refused("whitespace or a semicolon")),
    ];
    let seed = Program::first(&ALONE);
    let own = dd_testkit::free_address().unwrap().to_string();
    seed.admit(&own);
    let options = [
        "--dev",
        "secret",
        "--node",
        "b",
        "--nodes=1",
        "--listen",
        &own,
    ];
    for (list, outcome) in variants {
        let list = list.replace('$', seed.address());
        let variant = Variant::new(format!("seed = {list:?}").as_bytes());
        let in_file = variant.command(&[&options, &["--config", "file"]]);
        variant.expect(in_file, outcome, |_| {});
        let mut in_variable = variant.command(&[&options]);
        in_variable.env("DD_NODE_SEED", &list);
        variant.expect(in_variable, outcome, |_| {});
    }
}
