//! Running `dd-node` as a service: what stops it, and how it shuts down.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use crate::first;
use crate::program::{ALONE, Program, command, dev, run, terminal};

#[test]
fn a_node_without_input_runs_until_a_signal() {
    let arguments = dev("a", &["--nodes=1"]);
    let mut closed = Command::new("sh");
    closed.args(["-c", "exec \"$0\" \"$@\" <&-"]);
    closed.arg(command(&[]).get_program()).args(&arguments);
    closed.stdout(Stdio::piped());
    let mut null = command(&arguments);
    null.stdin(Stdio::null());
    let serve = dev("a", &["--nodes=1", "--serve"]);
    let mut ended = command(&serve);
    for (command, signal) in [
        (&mut null, "TERM"),
        (&mut closed, "INT"),
        (&mut ended, "TERM"),
    ] {
        let mut a = Program::spawn_first(command, Program::spawn);
        a.close();
        // The node still responds and replicates.
        let mut b = Program::start(&dev("b", &[&a.invite()]));
        assert_eq!(b.ask("ready"), "ok ready");
        b.ask_until("status", |status| status.contains(" peers=a:up:equal "));
        a.signal(signal);
        assert!(a.end().success());
    }
}

#[test]
fn until_input_ends_stops_the_node_at_eof() {
    let (success, errors) = run(&dev("a", &["--nodes=1", "--until-input-ends"]));
    assert!(success, "{errors}");
    let (success, errors) = run(&dev("a", &["--serve", "--until-input-ends"]));
    assert!(!success && errors.contains("--serve"), "{errors}");
}

#[test]
fn a_signal_hands_over_writes_and_a_node_that_no_seed_names_leaves() {
    let mut a = first("a", &[]);
    for (name, more, state) in [("b", &[][..], "down"), ("c", &["--nodes=1"], "left")] {
        let mut one = Program::start(&dev(name, &[&[a.invite().as_str()], more].concat()));
        assert_eq!(one.ask("ready"), "ok ready");
        assert_eq!(one.ask("add hits 5"), "ok 5");
        // A long-running command does not delay the shutdown.
        one.send("repeat 100000000 get hits");
        one.signal("TERM");
        assert!(one.end().success());
        a.ask_until("get hits", |hits| hits == "ok pn_counter 5");
        a.ask_until("members", |members| {
            members.contains(&format!("; {name} {state} "))
        });
        assert_eq!(a.ask("reset hits"), "ok done");
    }
}

#[test]
fn a_node_waiting_to_join_can_be_stopped() {
    let dead = dd_testkit::free_address().unwrap().to_string();
    let start = || {
        let mut command = command(&dev("a", &["--nodes", "3", "--seed", &dead]));
        command.spawn().unwrap()
    };
    let (mut quits, mut ends) = (start(), start());
    quits.stdin.as_mut().unwrap().write_all(b"quit\n").unwrap();
    drop(ends.stdin.take());
    for node in [quits, ends] {
        let output = node.wait_with_output().unwrap();
        assert!(output.status.success());
        assert_eq!(output.stdout, b"ok bye\n");
    }
}

#[test]
fn closing_the_terminal_stops_the_node_gracefully() {
    let (mut keys, input) = terminal();
    let mut a = first("a", &[]);
    let invitation = a.invite();
    let arguments = dev("b", &["--serve", &invitation]);
    let mut b = Program::spawn(command(&arguments).stdin(input));
    // A node only hands its writes to the peers that it has reached.
    a.ask_until("status", |status| status.contains(" peers=b:up:equal "));
    writeln!(keys, "add hits 5").unwrap();
    assert_eq!(b.line(), "ok 5");
    // Closing a terminal sends two SIGHUPs: one from the shell and one from the kernel.
    b.signal("HUP");
    b.signal("HUP");
    assert!(b.end().success());
    a.ask_until("get hits", |hits| hits == "ok pn_counter 5");
}

#[test]
fn a_node_keeps_running_when_its_output_is_closed() {
    let mut a = command(&dev("a", &["--nodes=1"]));
    a.env("RUST_LOG", "debug").stderr(Stdio::piped());
    let mut a = Program::spawn_first(&mut a, |command| {
        let mut child = command.spawn().unwrap();
        let mut first = String::new();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        output.read_line(&mut first).unwrap();
        drop((output, child.stderr.take()));
        Program::of(child, &first)
    });
    let mut b = Program::start(&dev("b", &[&a.invite()]));
    for _ in 0..3 {
        a.send("add hits 1");
    }
    b.ask_until("get hits", |hits| hits == "ok pn_counter 3");
    a.close();
    assert!(a.end().success());
}

#[test]
fn a_node_runs_and_stops_while_its_output_is_blocked() {
    let mut a = Program::spawn_first(&mut command(&dev("a", &["--nodes=1"])), |command| {
        let mut child = command.spawn().unwrap();
        let mut first = String::new();
        let mut output = BufReader::with_capacity(1, child.stdout.as_mut().unwrap());
        output.read_line(&mut first).unwrap();
        Program::of(child, &first)
    });
    // Produce more output than fits in the pipe buffer.
    a.send(&format!("add hits 1\n{}", "help\n".repeat(200)));
    let mut b = Program::start(&dev("b", &[&a.invite()]));
    b.ask_until("get hits", |hits| hits == "ok pn_counter 1");
    assert_eq!(b.ask("add hits 1"), "ok 2");
    assert_eq!(b.ask("confirm"), "ok confirmed");
    a.signal("TERM");
    assert!(a.end().success());
}

#[test]
fn options_come_from_the_environment_and_a_file_too() {
    let mut config = tempfile::NamedTempFile::new().unwrap();
    writeln!(config, "dev = \"secret\"\nnode = \"from-file\"\nnodes = 1").unwrap();
    let path = config.path().to_str().unwrap().to_owned();
    let mut node = Program::spawn(
        command(&["--config", &path])
            .env("DD_NODE_NODE", "from-environment")
            .env("DD_NODE_LISTEN", "localhost:0"),
    );
    let first = "ok from-environment of dev listens at 127.0.0.1:";
    assert!(node.first.starts_with(first), "{}", node.first);
    assert_eq!(node.ask("quit"), "ok bye");
    // Quotes are kept if they are part of an existing file's name.
    let place = tempfile::tempdir().unwrap();
    std::fs::write(place.path().join("'lines'"), "add hits 3").unwrap();
    let mut node = Program::spawn(
        command(&ALONE)
            .env("DD_NODE_FILE", "'lines'")
            .current_dir(place.path()),
    );
    assert_eq!(node.line(), "ok 3");
    writeln!(config, "lisen = \"localhost:0\"").unwrap();
    let (success, errors) = run(&["--config", &path]);
    assert!(
        !success
            && errors.contains(&format!(
                "{path}: `lisen` is not a valid config file option"
            )),
        "{errors}"
    );
}

mod slow {
    use super::*;

    #[test]
    fn a_second_signal_exits_immediately() {
        let slow = ["--probe", "60000"];
        let a = Program::first(&[&ALONE[..], &slow].concat());
        let invitation = a.invite();
        let arguments = [&dev("b", &[])[..4], &[&invitation], &slow].concat();
        let mut b = Program::spawn(command(&arguments).stderr(Stdio::piped()));
        let errors = b.process.child.stderr.take().unwrap();
        let mut errors = BufReader::new(errors).lines();
        assert_eq!(b.ask("ready"), "ok ready");
        b.ask_until("status", |status| status.contains(" peers=a:up:equal "));
        // Pause the only peer, so that the handover can't complete.
        a.signal("STOP");
        assert_eq!(
            b.ask(&format!("set blob {}", "x".repeat(20_000_000))),
            "ok written"
        );
        b.signal("TERM");
        // A busy machine can make the node log a warning first.
        assert!(errors.any(|line| line.unwrap().starts_with("stopping; send a second signal")));
        b.signal("TERM");
        assert_eq!(b.end().code(), Some(128 + 15));
        a.signal("CONT");
    }
}
