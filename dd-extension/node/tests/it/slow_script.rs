//! Checks that no operator's request keeps a node from serving reads while a slow script runs.

mod slow {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixStream;
    use std::path::Path;
    use std::thread::sleep;
    use std::time::Duration;

    use dd_testkit::redis::{Client, request};

    use crate::program::wait_until;
    use crate::{fast, get, page_address};

    /// One request of each kind. Those that stop the node come last.
    const REQUESTS: &[&str] = &[
        r#"{"expire-all":{"prefix":"none/","ttl":{"secs":60,"nanos":0}}}"#,
        r#""members""#,
        r#""status""#,
        r#""backup""#,
        r#""export""#,
        r#"{"remove":"b"}"#,
        r#""renew""#,
        r#"{"get":"motto"}"#,
        r#"{"who":"motto"}"#,
        r#"{"keys":{"prefix":"","after":null}}"#,
        r#"{"names":{"database":0,"prefix":"","after":null}}"#,
        r#"{"identify-backup":"missing"}"#,
        r#"{"restore-keys":{"former":{"backup":"missing"},"prefix":"","is_exact":false,"only_look":true}}"#,
        r#"{"merge-aside":{"only_look":false}}"#,
        r#"{"revert":{"node":"a","since":{"secs_since_epoch":1,"nanos_since_epoch":0},"only_look":true}}"#,
        r#""leave""#,
        r#""force-leave""#,
    ];

    fn send(data: &Path, request: &str) -> BufReader<UnixStream> {
        let mut socket = UnixStream::connect(data.join("dd-node.sock")).unwrap();
        writeln!(socket, "{request}").unwrap();
        BufReader::new(socket)
    }

    fn reply(mut socket: impl BufRead) -> String {
        let mut line = String::new();
        socket.read_line(&mut line).unwrap();
        line
    }

    /// Calls `probe` while a script runs. If that blocks the node, the script reaches its time
    /// limit before it can be killed.
    fn beside_script<T>(address: &str, name: &str, probe: impl FnOnce() -> T) -> T {
        let [mut looping, mut other] = [0; 2].map(|_| Client::connect(address).unwrap());
        let script = request(&[b"EVAL", b"redis.call('del', 'x') while true do end", b"0"]);
        looping.send(&script).unwrap();
        sleep(Duration::from_millis(50));
        let outcome = probe();
        sleep(Duration::from_millis(50));
        // A node that is leaving closes its connections, and kills the script itself.
        if other.ask("EXISTS x").is_ok() {
            wait_until(name, || {
                other
                    .ask("SCRIPT KILL")
                    .map_or(true, |it| !it.starts_with("-NOTBUSY"))
            });
        }
        let ended = looping.reply().unwrap_or_default();
        assert!(!ended.contains("took too long"), "{name}: {ended}");
        outcome
    }

    fn start(data: &Path) -> (crate::program::Program, String) {
        let options = ["--nodes=1", "--redis", "127.0.0.1:0", "--data"];
        let mut node = fast("a", &[&options[..], &[data.to_str().unwrap()]].concat());
        let address = node.line().strip_prefix("redis ").unwrap().to_owned();
        node.answers(&[("set motto hello", "ok written")]);
        (node, address)
    }

    #[test]
    fn no_control_request_blocks_reads_beside_a_slow_script() {
        for request in REQUESTS {
            let data = tempfile::tempdir().unwrap();
            let (_node, address) = start(data.path());
            let socket = beside_script(&address, request, || send(data.path(), request));
            let reply = reply(socket);
            assert!(
                reply.starts_with('{') && !reply.contains("understand"),
                "{request}: {reply}"
            );
        }
    }

    #[test]
    fn the_probes_do_not_wait_for_a_slow_script() {
        let options = [
            "--nodes=1",
            "--status",
            "127.0.0.1:0",
            "--redis",
            "127.0.0.1:0",
        ];
        let mut node = fast("a", &options);
        let page = page_address(&mut node);
        let address = node.line().strip_prefix("redis ").unwrap().to_owned();
        node.answers(&[("ready", "ok ready")]);
        for path in [
            "/healthz",
            "/readyz",
            "/readyz?peers=1",
            "/readyz?primary=1",
        ] {
            beside_script(&address, path, || get(&page, path));
        }
    }

    #[test]
    fn every_control_request_is_tried() {
        let data = tempfile::tempdir().unwrap();
        let _node = start(data.path());
        let refusal = reply(send(data.path(), r#""unknown""#));
        let (_, known) = refusal.split_once("expected one of").unwrap();
        assert_eq!(known.matches('`').count(), 2 * REQUESTS.len(), "{known}");
    }

    #[test]
    fn no_line_command_blocks_reads_beside_a_slow_script() {
        let data = tempfile::tempdir().unwrap();
        let (mut node, address) = start(data.path());
        for line in [
            "status",
            "get motto",
            "add hits 1",
            "keys",
            "confirm",
            "persist",
            "watch other",
        ] {
            beside_script(&address, line, || node.send(line));
            assert!(node.line().starts_with("ok"), "{line}");
        }
    }
}
