//! A log that nobody reads, as when a container's log collector stalls.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use crate::program::{ALONE, Program, command};

/// Returns the reading end of a stream whose buffer is full, and the writing end.
fn full_stream() -> (UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(b"\n").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (reader, writer.into())
}

#[test]
fn a_node_serves_and_stops_although_its_log_is_full() {
    let (_reader, writer) = full_stream();
    let variables = [("RUST_LOG", "debug"), ("DD_NODE_UNKNOWN", "1")];
    let mut node = Program::spawn(command(&ALONE).envs(variables).stderr(writer));
    assert_eq!(node.ask("add hits 1"), "ok 1");
    node.signal("TERM");
    assert!(node.end().success());
}

#[test]
fn a_subcommand_waits_for_its_log() {
    let (mut reader, writer) = full_stream();
    let options = ["verify", "/no/such/directory"];
    let mut verify = command(&options).stderr(writer).spawn().unwrap();
    // Longer than a node waits for its log.
    std::thread::sleep(std::time::Duration::from_millis(1500));
    let mut errors = String::new();
    reader.read_to_string(&mut errors).unwrap();
    assert!(!verify.wait().unwrap().success());
    assert!(errors.contains("/no/such/directory"), "{}", errors.trim());
}
