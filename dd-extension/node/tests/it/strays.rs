//! What operators and clients see of a node whose data the cluster refuses.

mod slow {
    use dd_testkit::redis::Client;

    use crate::commands::text;
    use crate::program::{command, run, wait_until};
    use crate::{fast, first, get, get_until, page_address};

    #[test]
    fn a_restored_directory_that_expired_a_key_only_serves_admin_commands() {
        let folder = tempfile::tempdir().unwrap();
        let paths = ["a", "c", "monday", "rescued"].map(|name| folder.path().join(name));
        let [original, copy, monday, rescued] = paths.each_ref().map(|it| it.to_str().unwrap());
        let mut a = first("a", &["--data", original]);
        let mut b = fast("b", &[&a.invite()]);
        assert_eq!(b.ask("ready"), "ok ready");
        a.answers(&[("set session ann", "ok written")]);
        text(original.as_ref(), &["backup", monday]);
        a.answers(&[("set session bob", "ok written")]);
        b.ask_until("get session", |it| it.ends_with("bob"));

        assert!(run(&["restore", monday, copy, "--node", "c"]).0);
        let options = ["--data", copy, "--status", "127.0.0.1:0"];
        let mut c = fast("c", &["--data", copy, "--nodes=1"]);
        c.answers(&[("set note unique", "ok written")]);
        let printed = text(copy.as_ref(), &["expire-all", "session", "1"]);
        assert_eq!(printed, "keys that got a TTL: 1\n");
        // Unlike a listing, the status counts an expired key until it is deleted.
        wait_until("the session is deleted", || {
            text(copy.as_ref(), &["status"]).contains("\nkeys     1\n")
        });
        c.close();
        assert!(c.end().success());

        let invitation = a.invite();
        let joining = [&invitation, "--redis", "127.0.0.1:0"];
        let mut c = fast("c", &[&options[..], &joining, &["--nodes", "2"]].concat());
        let page = page_address(&mut c);
        let mut client = Client::connect(c.line().strip_prefix("redis ").unwrap()).unwrap();
        wait_until("c is outvoted", || {
            let reply = get(&page, "/readyz");
            reply.starts_with("HTTP/1.1 503 ") && reply.contains("most members refuse")
        });
        get_until(&page, |status| {
            status["problems"][0]["kind"] == "foreign_data"
        });
        let status = text(copy.as_ref(), &["status"]);
        assert!(status.contains("may have the newest data"), "{status}");
        assert!(!status.contains("--nodes"), "{status}");
        let metrics = get(&page, "/metrics");
        let ready = metrics.lines().find(|line| line.starts_with("dd_ready"));
        assert!(ready.unwrap().ends_with(" 0"), "{ready:?}");
        for line in ["GET note", "SET note other"] {
            let reply = client.ask(line).unwrap();
            assert!(reply.starts_with("-LOADING most members"), "{reply}");
        }

        assert!(text(copy.as_ref(), &["get", "note"]).contains("unique"));
        text(copy.as_ref(), &["backup", rescued]);
        let keys = command(&["keys", "--from", rescued]).output().unwrap();
        assert_eq!(keys.stdout, b"note\n");
        for node in [&mut a, &mut b] {
            node.answers(&[("keys", "ok 1 keys: session"), ("ready", "ok ready")]);
        }
    }
}
