//! Startups that fail or wait for other nodes.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use dd_extension::{Authority, TokenOptions};
use dd_testkit::free_address;

use crate::program::{Program, command, dev, run};

#[test]
fn a_start_that_fails_leaves_no_member_behind() {
    let place = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = place.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (token, short) = (file("token", "0123456789abcdef"), file("short", "secret"));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let (free, missing) = ("127.0.0.1:0", "/no/such/file");

    let mut a = crate::first("a", &[]);
    let seed = a.address().to_owned();
    for wrong in [
        &["--status", &taken][..],
        &["--metrics", &taken],
        &["--redis", &taken],
        &[
            "--changes",
            &taken,
            "--changes-prefix=",
            "--changes-token",
            &token,
        ],
        &[
            "--changes",
            free,
            "--changes-prefix=",
            "--changes-token",
            &short,
        ],
        &[
            "--changes",
            free,
            "--changes-prefix=",
            "--changes-token",
            missing,
        ],
        &["--changes", free, "--changes-token", &token],
        &["--redis", free, "--redis-password-file", missing],
        &[
            "--redis",
            free,
            "--redis-cert",
            &token,
            "--redis-key",
            &token,
        ],
        &["--control", missing],
        &["--data", &token],
    ] {
        let (success, errors) = run(&dev("b", &[&["--seed", &seed], wrong].concat()));
        assert!(
            !success && errors.contains("error: "),
            "{wrong:?}: {errors}"
        );
    }
    let data = place.path().join("x");
    let data = data.to_str().unwrap();
    let mut x = Program::start(&dev("x", &["--nodes=1", "--data", data]));
    assert_eq!(x.ask("persist"), "ok persisted");
    x.kill();
    let (success, errors) = run(&dev("b", &["--seed", &seed, "--data", data]));
    assert!(!success && errors.contains("belongs to node x"), "{errors}");
    assert_eq!(a.ask("members"), format!("ok 1 members: a up {seed}"));

    // A node only opens its history after joining, but it is no member until it has loaded.
    let data = place.path().join("b");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("history"), "").unwrap();
    let with_history = ["--data", data.to_str().unwrap(), "--history", "1h"];
    let (success, errors) = run(&dev(
        "b",
        &[&[a.invite().as_str()], &with_history[..]].concat(),
    ));
    assert!(!success && errors.contains("not a directory"), "{errors}");
    assert_eq!(a.ask("members"), format!("ok 1 members: a up {seed}"));
    assert_eq!(a.ask("confirm"), "ok confirmed");
}

#[test]
fn a_failed_start_consumes_no_token() {
    let place = tempfile::tempdir().unwrap();
    let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
    let (certificate, key) = authority.to_pem();
    let files = [("ca.pem", certificate), ("ca.key", key)].map(|(name, text)| {
        let path = place.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    });
    let token = authority.token(TokenOptions::new("b".parse().unwrap()));
    let token = token.unwrap().as_str().to_owned();
    let own = ["--authority", &files[0], &files[1], "--node", "a"];
    let serves = ["--nodes=1", "--in-memory", "--enrolment", "127.0.0.1:0"];
    let mut a = Program::first(&[&own[..], &serves].concat());
    let (invitation, printed) = (a.invite(), a.line());
    let service = printed.strip_prefix("enrolment ").unwrap();

    let enrols = [
        "--enrol",
        service,
        "--token",
        &token,
        "--in-memory",
        &invitation,
    ];
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let (success, errors) = run(&[&enrols[..], &["--redis", &taken]].concat());
    assert!(!success && errors.contains("in use"), "{errors}");
    let b = Program::start(&enrols);
    assert!(b.first.starts_with("ok b of shop "), "{}", b.first);
}

#[test]
fn clients_do_not_hang_on_a_node_that_is_waiting_to_join() {
    use std::net::TcpStream;

    use dd_testkit::process::Process;

    let place = tempfile::tempdir().unwrap();
    let socket = place.path().join("socket");
    let socket = socket.to_str().unwrap();
    let [nobody, redis] = [(); 2].map(|()| free_address().unwrap().to_string());
    let waits = ["--nodes", "3", "--seed", &nobody, "--redis", &redis];
    let waits = dev("a", &[&waits[..], &["--control", socket]].concat());
    let _node = Process::start(&mut command(&waits), Some).unwrap();
    crate::program::wait_until("the control socket says that the node is starting", || {
        let asked = command(&["members", "--control", socket]).output().unwrap();
        asked.status.code() == Some(1)
            && String::from_utf8_lossy(&asked.stderr).contains("is starting")
    });
    let refused = TcpStream::connect(&redis).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    let (success, errors) = run(&dev("b", &["--nodes", "1", "--redis", &redis]));
    assert!(!success && errors.contains("another port"), "{errors}");
}

#[test]
fn a_waiting_node_reports_the_reason() {
    let place = tempfile::tempdir().unwrap();
    let data = place.path().join("a");
    let data = data.to_str().unwrap();
    let [own, other] = [free_address(), free_address()].map(|address| address.unwrap().to_string());
    let seeds = format!("{own},{other}");
    let options = [
        "--nodes", "2", "--listen", &own, "--seed", &seeds, "--data", data, "--serve",
    ];
    let mut a = command(&dev("a", &options)).spawn().unwrap();
    let begin = Instant::now();
    let check = loop {
        let asked = command(&["status", "--check", "--data", data])
            .output()
            .unwrap();
        let printed = String::from_utf8(asked.stdout).unwrap();
        if printed.contains("don't answer") || begin.elapsed().as_secs() > 60 {
            break (printed, asked.status.code());
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    a.kill().unwrap();
    a.wait().unwrap();
    let (printed, code) = check;
    assert!(
        printed.starts_with("WARNING: this node is waiting for a member"),
        "{printed}"
    );
    assert!(
        printed.contains(&format!("don't answer: {other}.")) && !printed.contains(&own),
        "{printed}"
    );
    assert_eq!(code, Some(1));
    let asked = command(&["status", "--check", "--data", data])
        .output()
        .unwrap();
    assert!(
        asked.stdout.starts_with(b"UNKNOWN: cannot reach a node"),
        "{asked:?}"
    );
    assert_eq!(asked.status.code(), Some(3));
}
