//! Seeds that lead back to the node itself.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread;

#[cfg(target_os = "linux")]
use dd_testkit::free_address;

use crate::program::{Program, dev};
use crate::{get_until, page_address};

/// Starts a relay that returns every datagram to its sender. For the node that dials it, this is
/// the same as a relay that forwards to the node's own port. An empty datagram stops it.
fn reflecting_relay() -> (Arc<UdpSocket>, SocketAddr) {
    let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap());
    let relay = Arc::clone(&socket);
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok((len @ 1.., from)) = relay.recv_from(&mut buffer) {
            relay.send_to(&buffer[..len], from).unwrap();
        }
    });
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Asserts that `node` started a cluster and refused no connection.
fn assert_no_refusals(mut node: Program) {
    let status = get_until(&page_address(&mut node), |status| {
        status["caught_up"] == true
    });
    assert_eq!(status["refusals"].to_string(), "[]");
}

#[test]
fn a_node_that_dials_itself_through_a_relay_is_not_a_duplicate() {
    let (relay, address) = reflecting_relay();
    let seed = address.to_string();
    let options = ["--nodes", "1", "--advertise", &seed, "--seed", &seed];
    let options = [&options[..], &["--status", "127.0.0.1:0"]].concat();
    assert_no_refusals(Program::start(&dev("a", &options)));
    relay.send_to(&[], address).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn a_seed_at_the_loopback_address_of_a_debian_host_name_is_the_node_itself() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().to_str().unwrap();
    assert!(crate::run(&["certs", "--cluster", "shop", "--out", out, "a"]).0);
    let port = free_address().unwrap().port();
    let options = format!(
        "--nodes 1 --listen 0.0.0.0:{port} --advertise 127.0.0.1:{port} --seed 127.0.1.1:{port} \
         --ca ca.pem --cert a.pem --key a.key --in-memory --status 127.0.0.1:0"
    );
    let mut command = crate::program::command(&options.split(' ').collect::<Vec<_>>());
    assert_no_refusals(Program::spawn(command.current_dir(out)));
}

#[test]
fn a_second_process_with_the_same_name_is_still_refused() {
    let mut first = Program::start(&dev("a", &["--nodes=1", "--status", "127.0.0.1:0"]));
    let page = page_address(&mut first);
    let mut second = crate::program::command(&dev("a", &["--seed", first.address()]));
    let _second = dd_testkit::process::Process::start(&mut second, Some).unwrap();
    get_until(&page, |status| {
        let refusals = status["refusals"].to_string();
        refusals.contains("two processes are running as node a")
    });
}
