//! What a service manager or an orchestrator sees of a starting node.

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use dd_testkit::free_address;
use dd_testkit::process::Process;

use crate::program::{Program, command, dev, run, wait_until};
use crate::{first, get};

const TIMEOUT: Duration = Duration::from_secs(60);

mod slow {
    use super::*;

    #[test]
    fn a_node_that_may_only_join_waits_and_tells_systemd() {
        let folder = tempfile::tempdir().unwrap();
        let [socket, data] = ["notify", "data"].map(|name| folder.path().join(name));
        let data = data.to_str().unwrap();
        let systemd = UnixDatagram::bind(&socket).unwrap();
        systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
        let next_message = || {
            let mut message = [0; 200];
            let length = systemd.recv(&mut message).unwrap();
            String::from_utf8_lossy(&message[..length]).into_owned()
        };
        let next_start =
            || std::iter::repeat_with(next_message).find(|it| it.starts_with("READY=1\n"));
        let [first, second, member, probes] = [(); 4].map(|()| free_address().unwrap().to_string());
        let seeds = format!("{first},{second},{member}");
        let options = ["--nodes", "2", "--join-only", "--seed", &seeds];
        let mut a = command(&dev(
            "a",
            &["--listen", &first, "--data", data, "--metrics", &probes],
        ));
        let _a = Process::start(a.args(options).env("NOTIFY_SOCKET", &socket), Some).unwrap();
        let mut b = command(&dev("b", &["--listen", &second]));
        let _b = Process::start(b.args(options), Some).unwrap();

        // All nodes are present, so they would have bootstrapped a cluster after a second.
        assert!(next_message().starts_with("EXTEND_TIMEOUT_USEC="));
        assert!(
            next_start()
                .unwrap()
                .contains("STATUS=Waiting for other nodes")
        );
        let (success, errors) = run(&["status", "--data", data]);
        assert!(
            !success && errors.contains("without --join-only"),
            "{errors}"
        );
        for _ in 0..20 {
            let answer = get(&probes, "/readyz");
            assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        }

        let c = crate::first("c", &["--listen", &member]);
        c.admit(&first);
        c.admit(&second);
        while !next_start().unwrap().ends_with("STATUS=Serving") {}
        assert!(get(&probes, "/readyz").starts_with("HTTP/1.1 200 "));
    }

    #[test]
    fn a_node_that_cannot_get_its_vote_reports_its_start_after_ten_seconds() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("notify");
        let systemd = UnixDatagram::bind(&socket).unwrap();
        systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut a = first("a", &[]);
        let mut b = Program::start(&dev("b", &[&a.invite()]));
        a.ask_until("members", |members| members.contains("; b up "));
        b.kill();
        a.ask_until("members", |members| members.contains("; b down "));

        let started = Instant::now();
        let probes = free_address().unwrap().to_string();
        let mut c = command(&dev("c", &[&a.invite(), "--metrics", &probes]));
        let _c = Program::spawn(c.env("NOTIFY_SOCKET", &socket));
        let notified = std::thread::spawn(move || {
            let mut message = [0; 200];
            while !message.starts_with(b"READY=1\nSTATUS=Serving") {
                systemd.recv(&mut message).unwrap();
            }
            started.elapsed()
        });
        wait_until("c is ready", || {
            get(&probes, "/readyz").starts_with("HTTP/1.1 200 ")
        });
        let delays = [started.elapsed(), notified.join().unwrap()];
        assert!(delays.iter().all(|it| it.as_secs() >= 10), "{delays:?}");
    }

    #[test]
    fn a_crashed_member_fails_the_probe_for_peers_and_is_logged() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let probes = free_address().unwrap().to_string();
        let mut a = command(&dev("a", &["--nodes=1", "--metrics", &probes]));
        let mut a = Program::spawn_first(a.stderr(File::create(&log).unwrap()), Program::spawn);
        assert!(a.line().starts_with("metrics "));
        assert_eq!(a.ask("ready"), "ok ready");
        let probe = |query: &str| get(&probes, &format!("/readyz{query}"))[9..12].to_owned();
        let queries = ["", "?peers=0", "?peers=1", "?peers=2", "?peers=all"];
        let _reader = Program::start(&dev("r", &["--reader", "--seed", a.address()]));
        assert_eq!(queries.map(probe), ["200", "200", "503", "503", "400"]);

        let mut b = Program::start(&dev("b", &[&a.invite()]));
        assert_eq!(b.ask("ready"), "ok ready");
        wait_until("b connects", || probe("?peers=1") == "200");
        assert_eq!(probe("?peers=2"), "503");
        b.kill();
        a.ask_until("members", |members| members.contains("; b down "));
        wait_until("b disconnects", || probe("?peers=1") == "503");
        assert_eq!(probe(""), "200");
        // Only a member whose failure was logged is also logged when it returns.
        let _b = Program::start(&dev("b", &["--seed", a.address()]));
        let logged = |text| fs::read_to_string(&log).unwrap().contains(text);
        wait_until("the return is logged", || logged("a member is up again"));
        assert!(logged("a member is down"));
    }
}
