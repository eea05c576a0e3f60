//! The cluster's shared secret, and the files that hold passwords, tokens and keys.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dd_extension::Authority;
use dd_testkit::free_address;
use dd_testkit::redis::Client;
use tempfile::TempDir;

use crate::get;
use crate::program::{ALONE, Program, command, run};

const OLD: &str = "old-secret-0123456789abcdefghijk";
const NEW: &str = "new-secret-0123456789abcdefghijk";

/// A node with its own secret file, data directory and verbose log.
struct Node {
    name: &'static str,
    folder: TempDir,
    address: String,
    program: Option<Program>,
}

impl Node {
    fn new(name: &'static str, secrets: &str) -> Self {
        let node = Self {
            name,
            folder: tempfile::tempdir().unwrap(),
            address: free_address().unwrap().to_string(),
            program: None,
        };
        node.write(secrets);
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, secrets: &str) {
        fs::write(self.path("secret"), secrets).unwrap();
    }

    fn start(&mut self, join: &[&str]) {
        let mut node = command(join);
        node.args(["--cluster", "shop", "--node", self.name]);
        node.args(["--listen", &self.address]);
        node.arg("--secret-file").arg(self.path("secret"));
        node.arg("--data").arg(self.path("data"));
        let log = File::create(self.path("log")).unwrap();
        self.program = Some(Program::spawn_any(
            node.env("RUST_LOG", "debug").stderr(log),
        ));
    }

    /// Starts the first of `nodes` alone, and then the others, which join it.
    fn start_all(nodes: &mut [Self; 3]) {
        let [first, others @ ..] = nodes;
        first.start(&["--nodes=1"]);
        for node in others {
            first.program().admit(&node.address);
            node.start(&["--seed", &first.address]);
        }
    }

    fn program(&mut self) -> &mut Program {
        self.program.as_mut().unwrap()
    }

    fn renew(&mut self, secrets: &str) {
        self.write(secrets);
        let answer = self.program().ask("renew");
        assert!(answer.starts_with("ok valid for "), "{answer}");
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    fn status(&self) -> String {
        let mut status = command(&["status", "--json", "--data"]);
        let output = status.arg(self.path("data")).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Writes `key` on every node, and waits until every node has all of these writes.
fn assert_connected(nodes: &mut [Node], key: &str) {
    let total = format!("ok pn_counter {}", nodes.len());
    for node in &mut *nodes {
        let answer = node.program().ask(&format!("add {key} 1"));
        assert!(answer.starts_with("ok "), "{answer}");
    }
    for node in nodes {
        let get = format!("get {key}");
        node.program().ask_until(&get, |value| value == total);
    }
}

#[test]
fn an_unusable_secret_file_is_named_but_not_quoted() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let options = ["--secret-file", path, "--node", "a", "--nodes=1"];
    for (text, why) in [
        (OLD[..31].to_owned(), "at least 32 characters"),
        (format!("{OLD}\n{}", &NEW[..31]), "at least 32 characters"),
        (format!("{OLD}\n{NEW}\n{OLD}"), "found 3 shared secrets"),
        (format!("# {OLD}"), "has no secret"),
    ] {
        fs::write(path, text).unwrap();
        let (success, errors) = run(&options);
        assert!(!success && errors.contains(why), "{errors}");
        assert!(errors.contains(path) && !errors.contains("secret-0123"));
    }
    let (success, errors) = run(&[&options[..], &["--dev", "secret"]].concat());
    assert!(
        !success && errors.contains("cannot be used with"),
        "{errors}"
    );
}

#[test]
fn comments_and_wrapped_lines_are_ignored_and_reported() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["password", "token"].map(|name| folder.path().join(name));
    let [password, token] = files.each_ref().map(|path| path.to_str().unwrap());
    let full = "Qk".repeat(32);
    fs::write(password, format!("# staging\n{full}\nIeA=\n")).unwrap();
    fs::write(token, "#the-token-of-the-feed\n0123456789abcdef\n").unwrap();
    let servers = ["--status", "--changes", "--redis"].map(|option| [option, "127.0.0.1:0"]);
    let files = [
        "--redis-password-file",
        password,
        "--changes-prefix=",
        "--changes-token",
        token,
    ];
    let mut node = Program::start(&[&ALONE[..], &servers.concat(), &files].concat());
    let [page, changes, redis] = [(); 3].map(|()| {
        let line = node.line();
        let (_, port) = line.split_once("127.0.0.1:").unwrap();
        format!("127.0.0.1:{}", port.split('/').next().unwrap())
    });
    assert_eq!(node.ask("ready"), "ok ready");

    let mut client = Client::connect(redis).unwrap();
    for line in ["\"# staging\"", "IeA="] {
        let reply = client.ask(&format!("AUTH {line}")).unwrap();
        assert!(reply.starts_with("-WRONGPASS"), "{line}: {reply}");
    }
    assert_eq!(client.ask(&format!("AUTH {full}")).unwrap(), "+OK");
    let answer = get(&changes, "/changes?token=%23the-token-of-the-feed");
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");

    let status = get(&page, "/status.json");
    for path in [password, token] {
        assert!(
            status.contains(&format!("{path}, line 1 is ignored")),
            "{status}"
        );
    }
    assert!(status.contains("line 3 is ignored") && !status.contains("staging"));
    fs::write(password, full).unwrap();
    fs::write(token, "0123456789abcdef").unwrap();
    assert!(node.ask("renew").starts_with("ok "));
    assert!(!get(&page, "/status.json").contains("secret_file"));
}

#[test]
fn an_error_in_the_redis_key_names_the_key_file() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["redis.pem", "redis.key"].map(|name| folder.path().join(name));
    let [certificate, key] = files.each_ref().map(|path| path.to_str().unwrap());
    let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
    let issued = authority.issue(&"a".parse().unwrap()).unwrap();
    let plain = issued.key_pem();
    fs::write(certificate, issued.certificate_pem()).unwrap();
    fs::write(key, plain).unwrap();
    let tls = ["--redis-cert", certificate, "--redis-key", key];
    let options = [&ALONE[..], &["--redis", "127.0.0.1:0"], &tls].concat();
    let mut node = Program::start(&options);
    assert!(node.line().starts_with("redis "));
    let headers = "\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    let pkcs8 = plain.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    for (text, why) in [
        (pkcs8, "openssl pkey"),
        (plain.replacen('\n', headers, 1), "openssl pkey"),
        (String::new(), "failed to parse the private key"),
    ] {
        fs::write(key, text).unwrap();
        for error in [run(&options).1, node.ask("renew")] {
            assert!(error.contains(key) && error.contains(why), "{error}");
            assert!(!error.contains(certificate), "{error}");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_shared_secret_is_rotated_one_node_at_a_time() {
        let mut nodes = [
            Node::new("a", OLD),
            Node::new("b", &format!("{OLD}\n")),
            Node::new("c", &format!("\u{feff}{OLD}\r\n")),
        ];
        let seed = nodes[0].address.clone();
        let join = ["--seed", seed.as_str()];
        Node::start_all(&mut nodes);
        assert_connected(&mut nodes, "start");

        // A node refuses to switch straight to the new secret, without first having both secrets.
        nodes[0].write(NEW);
        let answer = nodes[0].program().ask("renew");
        assert!(answer.contains("would cut the node off"), "{answer}");

        // A node that lists the new secret before the old one is still accepted by nodes that only have
        // the old one.
        nodes[1].program().kill();
        nodes[1].write(&format!("{NEW}\n{OLD}\n"));
        nodes[1].start(&join);
        assert_connected(&mut nodes, "one-has-both");
        nodes[0].renew(&format!("{OLD}\n{NEW}\n"));
        nodes[2].renew(&format!("{OLD}\r\n{NEW}"));
        for at in 0..3 {
            nodes[at].renew(NEW);
            assert_connected(&mut nodes, &format!("dropped-{at}"));
        }
        for node in &nodes {
            let (status, log) = (node.status(), node.log());
            let json: serde_json::Value = serde_json::from_str(&status).unwrap();
            assert_eq!(json["refusal_count"], 0, "{status}");
            assert!(log.contains("identity renewed"), "{log}");
            assert!(!(status + &log).contains("secret-0123"));
        }

        // A node that missed the rotation is refused until it has the new secret.
        // It needs its member list on disk, or it could not start without joining first.
        assert!(nodes[2].program().ask("persist").starts_with("ok"));
        nodes[2].program().kill();
        nodes[2].write(OLD);
        nodes[2].start(&join);
        let begin = Instant::now();
        while !nodes[2].status().contains("the same secret") {
            assert!(begin.elapsed() < Duration::from_secs(60));
        }
        nodes[2].renew(&format!("{OLD}\n{NEW}\n"));
        assert_connected(&mut nodes, "returned");
    }

    #[test]
    fn a_node_with_the_wrong_secret_is_not_ready_while_its_peers_run() {
        let mut nodes = ["a", "b", "c"].map(|name| Node::new(name, OLD));
        let seed = nodes[0].address.clone();
        Node::start_all(&mut nodes);
        assert_connected(&mut nodes, "start");
        let [a, b, mut c] = nodes;
        assert!(c.program().ask("persist").starts_with("ok"));
        c.program().kill();
        c.write(NEW);
        let probes = free_address().unwrap().to_string();
        c.start(&["--seed", &seed, "--metrics", &probes]);

        // A node whose peers are down starts alone after 10 s.
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_secs(14) {
            let status = serde_json::from_str::<serde_json::Value>(&c.status());
            assert!(!status.is_ok_and(|status| status["caught_up"] == true));
            std::thread::sleep(Duration::from_millis(500));
        }
        assert!(c.status().contains("the other members refuse it"));
        let answer = get(&probes, "/readyz");
        assert!(answer.contains(" 503 ") && answer.contains("refuse this node"));

        drop((a, b));
        while !get(&probes, "/readyz").contains(" 200 ") {
            assert!(begin.elapsed() < Duration::from_secs(120), "{}", c.log());
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    #[test]
    fn a_second_secret_is_reported_and_renew_names_the_changed_file() {
        let mut node = Node::new("a", OLD);
        node.start(&["--nodes=1"]);
        assert_eq!(node.program().ask("ready"), "ok ready");
        let admin = |words: &[&str]| {
            let output = command(words).arg("--data").arg(node.path("data")).output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        // Two secrets are a note, because they are normal during a rotation.
        let (healthy, prose) = ("OK: ", "CRITICAL: line 2 of ");
        for (second, report) in [
            (NEW, healthy),
            ("//Qk+Rz/aBcD/efGhIJklMNopQRstUVwxYZabCDefGh=", healthy),
            ("This is the secret of the shop cluster", prose),
            ("//TODO:replace-this-with-the-real-secret", prose),
            ("", healthy),
        ] {
            node.write(&format!("{OLD}\n{second}\n"));
            for changed in [node.path("secret").to_str().unwrap(), "none"] {
                let renewed = admin(&["renew"]);
                assert!(
                    renewed.contains(&format!("changed files: {changed}\n")),
                    "{renewed}"
                );
            }
            let check = admin(&["status", "--check"]);
            assert!(check.contains(report), "{second}: {check}");
            if report == healthy {
                let status = node.status();
                let is_noted = status.contains("has two secrets");
                assert_eq!(is_noted, !second.is_empty(), "{status}");
            }
            assert!(second.is_empty() || !(node.status() + &node.log()).contains(second));
        }
        // A passphrase is accepted, and not reported while it is the only secret.
        node.write("This is the secret of the shop cluster");
        admin(&["renew"]);
        assert!(admin(&["status", "--check"]).starts_with("OK: "));
    }
}

#[test]
fn a_secret_in_the_wrong_variable_is_not_printed() {
    let secret = OLD.repeat(2);
    for name in ["CLUSTER", "NODES", "SEED", "SERVE", "REDIS_PASSWORD_FILE"] {
        let mut node = command(&["--dev", "secret", "--node", "a", "--redis", "127.0.0.1:0"]);
        node.env("DD_NODE_SEED", "127.0.0.1:9");
        let output = node
            .env(format!("DD_NODE_{name}"), &secret)
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("may be a secret"), "{name}: {errors}");
        assert!(!errors.contains(OLD), "{name}: {errors}");
        assert_eq!(
            errors.contains("correct --seed"),
            name == "SEED",
            "{errors}"
        );
    }
}
