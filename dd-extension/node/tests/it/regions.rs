//! Nodes in two regions.

use serde_json::Value;

use crate::program::{Program, command, dev, run, wait_until};

/// Starts a node in `region`, with its control socket at `socket`.
fn within(name: &str, region: &str, socket: &str, more: &[&str]) -> Program {
    let options = ["--region", region, "--control", socket];
    Program::spawn_any(&mut command(&dev(name, &[&options[..], more].concat())))
}

fn asked(socket: &str, words: &[&str]) -> String {
    let mut command = command(&[words, &["--control", socket]].concat());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn an_invalid_region_name_error_states_the_rule() {
    let alone = ["--dev", "secret", "--node", "a", "--nodes=1"];
    for name in ["US East", "eu_west", "-", ""] {
        let region = format!("--region={name}");
        let (success, errors) = run(&[&alone[..], &[&region]].concat());
        assert!(!success, "{name}");
        let rule = "use 1 to 63 characters of a-z, 0-9 and '-'";
        assert!(
            errors.contains("--region") && errors.contains(rule),
            "{name}: {errors}"
        );
    }
    // A cluster with a static member list can't have regions.
    let listed = ["--dev", "secret", "--node", "a", "--peer", "b=127.0.0.1:1"];
    let (success, errors) = run(&[&listed[..], &["--region", "eu"]].concat());
    assert!(!success && errors.contains("--peer"), "{errors}");
}

mod slow {
    use super::*;

    #[test]
    fn writes_replicate_between_regions_and_the_status_shows_both() {
        let folder = tempfile::tempdir().unwrap();
        let sockets = ["a", "b", "x", "y"].map(|name| folder.path().join(name));
        let [at_a, at_b, at_x, at_y] = sockets.each_ref().map(|path| path.to_str().unwrap());
        let mut a = within("a", "eu-west", at_a, &["--nodes=1"]);
        let seed = a.address().to_owned();
        let mut b = within("b", "eu-west", at_b, &[&a.invite()]);
        let mut x = within("x", "us-east", at_x, &[&a.invite()]);
        let mut y = within("y", "us-east", at_y, &[&a.invite()]);
        // Wait until each region's gateway replicates from the other region and all nodes know the lag.
        let is_measured = |status: &str, other: &str| {
            let begin = format!(" regions={other}:up-2-of-2:lag-");
            status.contains(&begin) && status.contains(" peers=")
        };
        a.ask_until("status", |status| is_measured(status, "us-east"));
        b.ask_until("status", |status| is_measured(status, "us-east"));
        x.ask_until("status", |status| is_measured(status, "eu-west"));
        y.ask_until("status", |status| is_measured(status, "eu-west"));
        a.ask("set motd hello");
        y.ask("insert cart apple");
        for node in [&mut b, &mut x, &mut y] {
            node.ask_until("get motd", |motd| motd == "ok lww_register hello");
        }
        a.ask_until("get cart", |cart| cart == "ok or_set<str> {apple}");

        let first = format!("ok 4 members: a up {seed} eu-west; b up ");
        a.ask_until("members", |members| {
            members.starts_with(&first) && members.ends_with(" us-east")
        });
        let members = asked(at_a, &["members"]);
        let regions = members.lines().map(|line| line.rsplit(' ').next().unwrap());
        assert_eq!(
            regions.collect::<Vec<_>>(),
            ["eu-west", "eu-west", "us-east", "us-east"]
        );
        let facts = "members  4 of 4 up\nregion   eu-west\nremote   us-east, 2 of 2 up, lag ";
        wait_until("the status shows both regions and no problem", || {
            let status = asked(at_a, &["status"]);
            status.contains(facts) && status.starts_with("OK ")
        });
        let sources = [at_a, at_b].map(|socket| {
            let status: Value =
                serde_json::from_str(&asked(socket, &["status", "--json"])).unwrap();
            assert_eq!(status["members"][3]["region"], "us-east");
            let other = &status["regions"][0];
            assert_eq!(
                (&other["region"], &other["up"]),
                (&"us-east".into(), &2.into())
            );
            assert!(other["lag_ms"].as_f64().is_some(), "{other}");
            other["source"].as_str().map(str::to_owned)
        });
        assert_eq!(sources.iter().flatten().count(), 1, "{sources:?}");

        // If a whole region is unreachable, the status suggests a network partition.
        x.kill();
        y.kill();
        let is_down = |members: &str| members.contains("x down") && members.contains("y down");
        a.ask_until("members", is_down);
        let status = asked(at_a, &["status"]);
        assert!(
            status.starts_with(
                "CRITICAL no member of us-east responds: that region may be partitioned"
            ) && !status.contains("dd-node remove"),
            "{status}"
        );
    }
}
