//! The options for joining a cluster, and who may join or bootstrap one.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use dd_extension::{Cluster, ClusterConfig, Identity};
use dd_testkit::free_address;
use dd_testkit::process::Process;
use dd_testkit::redis::Client;

use crate::commands::{ask, text};
use crate::program::{ALONE, Program, command, dev, run, wait_until};
use crate::{first, get, page_address};

/// Returns all that `dd-node status` prints about the node with the directory `data`.
fn status(data: &Path) -> String {
    let output = ask(data, &["status"]);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn removed_options_are_refused_with_their_remedy_in_every_source() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    for (name, remedy) in [
        ("bootstrap", "use --nodes 1 instead"),
        ("bootstrap-with-all", "set --bootstrap-until"),
        ("leave-on-stop", "always leaves when it stops"),
        ("autoscale", "always leaves when it stops"),
    ] {
        let option = format!("--{name}");
        let variable = format!("DD_NODE_{}", name.replace('-', "_").to_uppercase());
        fs::write(path, format!("{name} = false")).unwrap();
        for subcommand in [&[][..], &["check"]] {
            let node = |more: &[&str]| {
                command(&[subcommand, &ALONE, &["--until-input-ends"], more].concat())
            };
            let mut with_variable = node(&[]);
            with_variable.env(&variable, "true");
            for (mut node, named) in [
                (node(&[&option]), format!("{option}: ")),
                (with_variable, format!("{variable}: ")),
                (node(&["--config", path]), format!("{path}: `{name}`: ")),
            ] {
                let output = node.output().unwrap();
                let errors = String::from_utf8_lossy(&output.stderr);
                assert!(!output.status.success(), "{node:?}");
                assert!(errors.contains(&named), "{errors}");
                assert!(errors.contains(remedy), "{errors}");
            }
            // An environment file often has empty variables.
            let output = node(&[]).env(&variable, "").output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }
}

#[test]
fn a_node_needs_a_data_directory_or_in_memory() {
    let folder = tempfile::tempdir().unwrap();
    let [secret, data] = ["secret", "data"].map(|name| folder.path().join(name));
    fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    let node = ["--node=a", "--secret-file", secret.to_str().unwrap()];
    let alone = [&node[..], &["--nodes=1", "--until-input-ends"]].concat();
    for (more, why) in [
        (
            &[][..],
            "pass --data DIR with this node's data directory, or --in-memory",
        ),
        (
            &["--in-memory", "--acknowledge=disk"],
            "--acknowledge disk needs a data directory",
        ),
        (
            &["--in-memory", "--history=1h"],
            "--history needs a data directory",
        ),
    ] {
        for subcommand in [&[][..], &["check"]] {
            let (success, errors) = run(&[subcommand, &alone, more].concat());
            assert!(!success && errors.contains(why), "{errors}");
        }
    }
    let reader = ["--reader", "--seed=127.0.0.1:1"];
    let (success, errors) = run(&[&["check"], &node[..], &reader].concat());
    assert!(success, "{errors}");

    // The image sets the variable for the directory.
    let mut in_image = command(&alone);
    in_image.env("DD_NODE_DATA", &data);
    let output = in_image.env("DD_NODE_IN_MEMORY", "true").output().unwrap();
    assert!(output.status.success() && !data.exists(), "{output:?}");
    let output = in_image.env("DD_NODE_IN_MEMORY", "false").output().unwrap();
    assert!(output.status.success() && data.exists(), "{output:?}");
}

#[test]
fn a_bootstrap_time_must_be_absolute() {
    let (success, errors) = run(&[&ALONE[..], &["--bootstrap-until=30m"]].concat());
    assert!(!success && errors.contains("a time in UTC"), "{errors}");
}

#[test]
fn the_commands_of_a_new_node_wait_until_it_may_write() {
    let mut a = first("a", &[]);
    assert_eq!(a.ask("add hits 1"), "ok 1");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "add hits 2\nconfirm\nquit").unwrap();
    let commands = ["--file", file.path().to_str().unwrap(), &a.invite()];
    let mut b = Program::start(&dev("b", &commands));
    assert_eq!([b.line(), b.line()], ["ok 3", "ok confirmed"]);
    assert!(b.end().success());
    assert_eq!(a.ask("get hits"), "ok pn_counter 3");
}

#[tokio::test]
async fn a_loading_node_answers_probes_and_can_be_stopped() {
    // A member without a store passes on its member list, but never sends any data.
    let identity = Identity::dev(&"dev".parse().unwrap(), &"a".parse().unwrap(), "secret");
    let config = ClusterConfig::new("127.0.0.1:0".parse().unwrap()).identity(identity.unwrap());
    let member = Cluster::bootstrap(config).await.unwrap();
    let seed = member.local_addr().unwrap().to_string();
    let try_nodes = move || {
        for (name, is_signalled) in [("b", false), ("c", true)] {
            let data = tempfile::tempdir().unwrap();
            let ports = ["--status=127.0.0.1:0", "--redis=127.0.0.1:0"];
            let mut node = command(&dev(name, &[&["--seed", &seed], &ports[..]].concat()));
            let mut node = Program::spawn(node.arg("--data").arg(data.path()));
            let page = page_address(&mut node);
            let mut client = Client::connect(node.line().strip_prefix("redis ").unwrap()).unwrap();
            assert!(node.ask("status").starts_with("ok node="));
            assert!(get(&page, "/healthz").starts_with("HTTP/1.1 200 "));
            assert!(get(&page, "/readyz").starts_with("HTTP/1.1 503 "));
            assert!(client.ask("SET k v").unwrap().starts_with("-LOADING"));
            if is_signalled {
                node.send("add hits 1");
                assert!(text(data.path(), &["members"]).starts_with("a  up"));
                node.signal("TERM");
            } else {
                assert_eq!(node.ask("quit"), "ok bye");
            }
            assert!(node.end().success());
            assert!(node.process.line().is_err(), "the write has not waited");
            assert!(!data.path().join("dd-node.sock").exists());
        }
    };
    tokio::task::spawn_blocking(try_nodes).await.unwrap();
    assert_eq!(member.members().len(), 1);
}

mod slow {
    use super::*;

    #[test]
    fn a_single_node_refuses_others_until_renew_gives_it_their_seeds() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let addresses = [(); 3].map(|()| free_address().unwrap().to_string());
        let seeds = addresses.join(",");
        let node = |name: &str, address: &str, more: &[&str]| {
            let mut node = command(&dev(name, &[&["--listen", address], more].concat()));
            node.arg("--data").arg(at(name));
            node.stderr(File::create(at(&format!("{name}.log"))).unwrap());
            node
        };
        let config = at("a.toml");
        fs::write(&config, format!("nodes = 1\nseed = '{}'", addresses[0])).unwrap();
        let options = ["--config", config.to_str().unwrap()];
        let mut a = Program::spawn(&mut node("a", &addresses[0], &options));
        let mut others = [("b", 1), ("c", 2)].map(|(name, n)| {
            let mut node = node(name, &addresses[n], &["--nodes=3", "--seed", &seeds]);
            Process::start(&mut node, Some).unwrap()
        });

        let why = "only admits the nodes that its own seeds lead to";
        for name in ["a", "b", "c"] {
            wait_until(&format!("the status of {name} says why"), || {
                status(&at(name)).contains(why)
            });
            wait_until(&format!("the log of {name} says why"), || {
                let log = fs::read_to_string(at(&format!("{name}.log")));
                log.unwrap().contains(why)
            });
        }
        assert!(a.ask("members").starts_with("ok 1 members: "));
        assert!(others.iter().all(|it| it.lines.try_recv().is_err()));

        fs::write(&config, format!("nodes = 1\nseed = '{seeds}'")).unwrap();
        let renewed = text(&at("a"), &["renew"]);
        assert!(renewed.contains("applied options: seed\n"), "{renewed}");
        assert!(renewed.contains("restart needed for: none\n"), "{renewed}");
        let mut writes = 0;
        wait_until("both nodes have joined", || {
            writes += 1;
            assert_eq!(a.ask("add hits 1"), format!("ok {writes}"));
            a.ask("members").matches(" up ").count() == 3
        });
        for other in &mut others {
            assert!(other.line().unwrap().contains(" of dev listens at "));
            wait_until("the new member has all writes", || {
                other.say("get hits").unwrap();
                other.line().unwrap() == format!("ok pn_counter {writes}")
            });
        }
        assert!(!status(&at("a")).contains(why));
        assert!(text(&at("a"), &["renew"]).contains("applied options: none\n"));
    }

    #[test]
    fn a_majority_only_bootstraps_in_the_hour_before_the_given_time() {
        const MINUTE: Duration = Duration::from_secs(60);
        let folder = tempfile::tempdir().unwrap();
        // Starts two nodes of three. Returns them with the directory of the first.
        let start = |cluster: &str, until: SystemTime| {
            let addresses = [(); 3].map(|()| free_address().unwrap().to_string());
            let until = humantime::format_rfc3339_seconds(until).to_string();
            let data = folder.path().join(cluster);
            let nodes = [("a", 0), ("b", 1)].map(|(name, n)| {
                let mut node = command(&dev(name, &["--cluster", cluster, "--nodes=3"]));
                node.args(["--listen", &addresses[n], "--seed", &addresses.join(",")]);
                node.args(["--bootstrap-until", &until]);
                Process::start(node.arg("--data").arg(data.join(name)), Some).unwrap()
            });
            let data = data.join("a");
            wait_until("only the third seed is silent", || {
                status(&data).contains(&format!("don't answer: {}.", addresses[2]))
                    || cluster == "due"
            });
            (nodes, data)
        };
        let now = SystemTime::now();
        let waiting = [
            start("past", now - MINUTE),
            start("early", now + 90 * MINUTE),
        ];

        // These nodes meet last, so the others have waited for longer when they bootstrap.
        let started = Instant::now();
        let (mut nodes, _) = start("due", now + 30 * MINUTE);
        for node in &mut nodes {
            assert!(node.line().unwrap().contains(" of due listens at "));
            node.say("ready").unwrap();
            assert_eq!(node.line().unwrap(), "ok ready");
        }
        assert!(started.elapsed() >= Duration::from_secs(10));
        for (nodes, data) in waiting {
            assert!(nodes.iter().all(|it| it.lines.try_recv().is_err()));
            let status = status(&data);
            assert!(status.contains("set --bootstrap-until"), "{status}");
        }
    }
}
