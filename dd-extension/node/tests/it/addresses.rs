//! Listening on IPv4 and IPv6.

use std::net::{SocketAddr, TcpListener};

use dd_testkit::redis::Client;

use crate::get;
use crate::packages::{read, variables};
use crate::program::{ALONE, Program};

#[test]
fn localhost_includes_both_loopback_addresses() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "0123456789abcdef").unwrap();
    let servers = ["--status", "--metrics", "--changes", "--redis"];
    let servers = servers.map(|option| [option, "localhost:0"]).concat();
    let token = [
        "--changes-prefix=",
        "--changes-token",
        token.path().to_str().unwrap(),
    ];
    let mut node = Program::start(&[&ALONE[..], &servers, &token].concat());
    let [pages @ .., redis] = [(); 4].map(|()| {
        let line = node.line();
        let (_, port) = line.split_once("127.0.0.1:").unwrap();
        port.split('/').next().unwrap().to_owned()
    });
    assert_eq!(node.ask("ready"), "ok ready");
    for (visits, host) in [(":1", "127.0.0.1"), (":2", "[::1]")] {
        for port in &pages {
            let answer = get(&format!("{host}:{port}"), "/healthz");
            assert!(answer.starts_with("HTTP/1.1 200 "), "{host}: {answer}");
        }
        let mut client = Client::connect(format!("{host}:{redis}")).unwrap();
        assert_eq!(client.ask("INCR visits").unwrap(), visits);
    }
}

#[test]
fn localhost_works_if_another_program_has_the_ipv6_port() {
    let other = TcpListener::bind("[::1]:0").unwrap();
    let port = other.local_addr().unwrap().port();
    let address = format!("localhost:{port}");
    let mut node = Program::start(&[&ALONE[..], &["--redis", &address]].concat());
    assert_eq!(node.line(), format!("redis 127.0.0.1:{port}"));
}

/// Checks that the packaged listen addresses include IPv6, because a node that listens on `0.0.0.0`
/// cannot reach its peers on an IPv6-only host.
#[test]
fn packaged_addresses_include_ipv6() {
    let image = read("dd-extension/packaging/Dockerfile");
    let config = read("dd-extension/packaging/dd-node.toml");
    for (variable, key) in [
        ("DD_NODE_LISTEN", "listen = "),
        ("DD_NODE_METRICS", "metrics = "),
    ] {
        let configured = config.lines().find_map(|line| line.strip_prefix(key));
        let configured = configured.unwrap().trim_matches('"');
        for address in [variables(&image)[variable], configured] {
            let address: SocketAddr = address.parse().unwrap();
            assert!(address.is_ipv6() && address.ip().is_unspecified(), "{key}");
        }
    }
}
