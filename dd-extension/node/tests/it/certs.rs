//! Creating and loading certificates with `dd-node`, and storing an enrolled identity.

use std::path::Path;

use crate::program::{Program, command, run};

fn run_strings(arguments: &[String]) -> (bool, String) {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run(&arguments)
}

fn file(folder: &Path, name: &str) -> String {
    folder.join(name).to_str().unwrap().to_owned()
}

/// Runs `dd-node certs` with `folder` as the output directory.
fn certs(folder: &Path, more: &[&str]) -> (bool, String) {
    let folder = folder.to_str().unwrap();
    let arguments = ["certs", "--cluster", "shop", "--out", folder];
    run(&[&arguments[..], more].concat())
}

#[test]
fn nodes_run_with_certificates_from_the_certs_command() {
    let place = tempfile::tempdir().unwrap();
    let folder = place.path().join("certs");
    let (success, stderr) = certs(&folder, &["a", "b"]);
    assert!(success && stderr.contains("Keep ca.key secret"), "{stderr}");
    let own = |node: &str| {
        let [ca, cert, key] = ["ca.pem", &format!("{node}.pem"), &format!("{node}.key")]
            .map(|name| file(&folder, name));
        ["--in-memory", "--ca", &ca, "--cert", &cert, "--key", &key].map(str::to_owned)
    };
    let node = |node: &str, more: &[&str]| {
        let own = own(node);
        let own: Vec<&str> = own.iter().map(String::as_str).collect();
        command(&[&own[..], more].concat())
    };
    let mut a = Program::spawn_first(&mut node("a", &["--nodes=1"]), Program::spawn);
    assert!(
        a.first.starts_with("ok a of shop listens at "),
        "{}",
        a.first
    );
    // A key that has lost its line breaks is accepted. A damaged key must not be leaked, either on
    // standard error or in the response to `renew`.
    let path = folder.join("a.key");
    let key = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, key.replace('\n', " ")).unwrap();
    assert!(a.ask("renew").starts_with("ok valid for "));
    std::fs::write(&path, key.replace('\n', " ").replace("END", "EN")).unwrap();
    let answer = a.ask("renew");
    let (success, stderr) = run_strings(&[&own("a")[..], &["--nodes=1".to_owned()]].concat());
    assert!(!success);
    let secret = &key.lines().nth(1).unwrap()[48..];
    let numbers = format!("{:?}", secret.as_bytes());
    for printed in [&answer, &stderr] {
        assert!(
            printed.starts_with("error") && printed.contains("a.key"),
            "{printed}"
        );
        assert!(!printed.contains(secret), "{printed}");
        assert!(
            !printed.contains(numbers.trim_matches(['[', ']'])),
            "{printed}"
        );
    }
    // Existing files are never overwritten silently.
    for (arguments, why) in [
        (&["c", "ca"][..], "can't be called ca"),
        (&["c", "No Name"], "is not a valid node"),
        (&["c", "a"], "--replace"),
    ] {
        let (success, stderr) = certs(&folder, arguments);
        assert!(!success && stderr.contains(why), "{stderr}");
        assert!(!folder.join("c.pem").exists(), "{why}");
    }
    assert!(certs(&folder, &["--replace", "a"]).0);
    assert!(a.ask("renew").starts_with("ok valid for "));
    let mut b = Program::spawn(&mut node("b", &[&a.invite()]));
    assert!(b.first.starts_with("ok b of shop "));
    assert_eq!(b.ask("ready"), "ok ready");
}

#[test]
fn a_missing_certificate_error_explains_how_to_reissue_it() {
    let place = tempfile::tempdir().unwrap();
    let (success, stderr) = certs(place.path(), &["a"]);
    assert!(success, "{stderr}");
    let [ca, cert, key] = ["ca.pem", "a.pem", "a.key"].map(|name| file(place.path(), name));
    std::fs::remove_file(&cert).unwrap();
    let (success, stderr) = run(&["--ca", &ca, "--cert", &cert, "--key", &key, "--nodes=1"]);
    assert!(!success && stderr.contains(&cert), "{stderr}");
    assert!(stderr.contains("--replace NAME"), "{stderr}");
}

mod slow {
    use super::*;

    #[test]
    fn invalid_arguments_consume_no_token_and_the_identity_is_stored() {
        let place = tempfile::tempdir().unwrap();
        let certs_folder = place.path().join("certs");
        let made = Program::start(&[
            "certs",
            "--cluster",
            "shop",
            "--out",
            certs_folder.to_str().unwrap(),
            "--token",
            "b",
        ]);
        // Add blank lines and a byte-order mark, as an editor might.
        let token = file(place.path(), "token");
        std::fs::write(&token, format!("\u{feff}{}\r\n\r\n", made.first)).unwrap();
        let [ca, key] = ["ca.pem", "ca.key"].map(|name| file(&certs_folder, name));
        let own = ["--authority", &ca, &key, "--node", "a", "--in-memory"];
        let mut a =
            Program::first(&[&own[..], &["--nodes=1", "--enrolment", "127.0.0.1:0"]].concat());
        let seed = a.address().to_owned();
        let service = a.line().strip_prefix("enrolment ").unwrap().to_owned();

        let kept = file(place.path(), "identity");
        let enrol = [
            "--in-memory",
            "--enrol",
            &service,
            "--token-file",
            &token,
            "--identity",
            &kept,
        ];
        let held = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let taken = held.local_addr().unwrap().to_string();
        let page = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let served = page.local_addr().unwrap().to_string();
        for (mistake, why) in [
            (&["--seed", "127.0.0.1"][..], "it has no port"),
            (&["--seed", &seed, "--advertise", "b"], "it has no port"),
            (&["--seed", &seed, "--listen", &taken], "can't be bound"),
            (
                &["--seed", &seed, "--file", "/no/such/file"],
                "/no/such/file",
            ),
            (
                &["--seed", &seed, "--status", &served],
                "the status page at",
            ),
            (&["--seed", &seed, "--node", "B!"], "is not a valid node"),
            (&["--peer", "C!=127.0.0.1:1"], "is not a valid node"),
        ] {
            // A failed start must not use up the enrolment token. Leave out `--identity`, or the node
            // could store a certificate and later start without the token, hiding the bug.
            // `--until-input-ends` makes the node exit if it starts despite the mistake.
            let ends = ["--until-input-ends"];
            let (success, stderr) = run(&[&enrol[..5], mistake, &ends].concat());
            assert!(!success && stderr.contains(why), "{why}: {stderr}");
        }
        let invitation = a.invite();
        let mut b = Program::start(&[&enrol[..], &[&invitation]].concat());
        assert!(b.first.starts_with("ok b of shop "), "{}", b.first);
        assert_eq!(b.ask("leave"), "ok left");
        assert!(b.end().success());

        // The node restarts although its token is consumed and deleted, even without the enrolment
        // service.
        std::fs::remove_file(&token).unwrap();
        for arguments in [&enrol[..], &["--in-memory", "--identity", &kept]] {
            let mut b = Program::start(&[arguments, &[&invitation]].concat());
            assert!(b.first.starts_with("ok b of shop "), "{}", b.first);
            assert_eq!(b.ask("leave"), "ok left");
            assert!(b.end().success());
        }
        let empty = file(place.path(), "empty");
        let (success, stderr) = run(&["--identity", &empty, "--seed", &seed]);
        assert!(!success && stderr.contains("pass --enrol"), "{stderr}");
    }
}
