//! The connections on which nodes forward the clients of their primary ports.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::primary::{SECRET, agreed_primary, logged_in, start_cluster};
use crate::program::wait_until;

/// Returns the value of the field `name` in the reply to `CLIENT INFO`.
fn field<'a>(info: &'a str, name: &str) -> &'a str {
    let (_, rest) = info.split_once(&format!(" {name}=")).unwrap();
    rest.split(' ').next().unwrap()
}

#[test]
fn the_primary_knows_a_forwarded_client_by_its_own_address() {
    let nodes = start_cluster("[::]:0");
    let primary = &nodes[agreed_primary(&nodes)];
    let mut admin = logged_in(&primary.redis).unwrap();
    assert_eq!(
        admin.ask("CONFIG SET slowlog-log-slower-than 0").unwrap(),
        "+OK"
    );
    for node in &nodes {
        let port = node.primary.replace("[::]", "127.0.0.1");
        let mut client = logged_in(&port).unwrap();
        let own = client.local_addr().unwrap().to_string();
        let info = client.ask("CLIENT INFO").unwrap();
        assert_eq!(
            (field(&info, "addr"), field(&info, "laddr")),
            (&*own, &*port)
        );
        assert!(admin.ask("SLOWLOG GET 1").unwrap().contains(&own));
        assert_eq!(admin.ask(&format!("CLIENT KILL ADDR {own}")).unwrap(), ":1");
        assert_eq!(client.rest(), b"");
    }
}

#[test]
fn a_connection_without_a_certificate_is_no_link() {
    let nodes = start_cluster("127.0.0.1:0");
    let at = agreed_primary(&nodes);
    let info = nodes[at].ask("INFO server").unwrap();
    let id = &info.split_once("run_id:").unwrap().1[..32];
    let process = u128::from_str_radix(id, 16).unwrap().to_be_bytes();
    let name = [1, b"bca"[at]];
    let mut link = TcpStream::connect(&nodes[at].primary).unwrap();
    link.write_all(&[&[0xff; 17][..], &name, &process, &[1]].concat())
        .unwrap();
    assert!(link.read_exact(&mut [0]).is_err());

    // Versions without TLS forward their clients with this header, which grants nothing.
    let mut client = dd_testkit::redis::Client::connect(&nodes[at].primary).unwrap();
    client
        .send(&[&[0xff], &process[..], &name].concat())
        .unwrap();
    assert!(client.ask("GET key").unwrap().starts_with("-NOAUTH"));
}

#[test]
fn renew_closes_the_connections_that_it_no_longer_trusts() {
    const NEW: &str = "second-secret-0123456789abcdef0123456789abcdef";
    let mut nodes = start_cluster("127.0.0.1:0");
    let primary = agreed_primary(&nodes);
    let forwarder = (primary + 1) % 3;
    let mut client = logged_in(&nodes[forwarder].primary).unwrap();
    let mut id = 0;
    for secrets in [&format!("{SECRET}\n{NEW}"), NEW] {
        assert_eq!(client.ask("PING").unwrap(), "+PONG");
        for at in 0..3 {
            std::fs::write(nodes[at].data.path().join("secret"), secrets).unwrap();
            let answer = nodes[at].program.ask("renew");
            assert!(answer.starts_with("ok valid for "), "{answer}");
            for node in &nodes {
                id += 1;
                assert_eq!(node.ask("INCR id").unwrap(), format!(":{id}"));
            }
        }
    }
    wait_until("the old connection is closed", || {
        client.ask("PING").is_err()
    });
}

#[test]
fn a_forwarder_passes_on_the_last_replies_of_a_primary_that_it_no_longer_trusts() {
    const NEW: &str = "second-secret-0123456789abcdef0123456789abcdef";
    let mut nodes = start_cluster("127.0.0.1:0");
    let forwarder = (agreed_primary(&nodes) + 1) % 3;
    let jobs = 20_000;
    let mut admin = logged_in(&nodes[forwarder].primary).unwrap();
    for _ in 0..jobs / 2000 {
        admin
            .ask(&format!("RPUSH jobs{}", " job".repeat(2000)))
            .unwrap();
    }
    let workers = [(); 8].map(|()| logged_in(&nodes[forwarder].primary).unwrap());
    let mut renew = |at: usize, secrets: &str| {
        std::fs::write(nodes[at].data.path().join("secret"), secrets).unwrap();
        assert!(nodes[at].program.ask("renew").starts_with("ok valid for "));
    };
    (0..3).for_each(|at| renew(at, &format!("{SECRET}\n{NEW}")));
    let workers = workers.map(|mut worker| {
        let pops = std::iter::from_fn(move || worker.ask("BRPOP jobs 0").ok());
        std::thread::spawn(|| pops.count())
    });
    wait_until("the workers are busy", || {
        admin.ask("LLEN jobs").unwrap() != format!(":{jobs}")
    });
    renew(forwarder, NEW);
    let done: usize = workers.map(|it| it.join().unwrap()).iter().sum();
    assert_eq!(
        nodes[forwarder].ask("LLEN jobs").unwrap(),
        format!(":{}", jobs - done)
    );
}

#[test]
fn a_slow_script_on_a_forwarder_does_not_delay_its_new_clients() {
    let nodes = start_cluster("127.0.0.1:0");
    let forwarder = &nodes[(agreed_primary(&nodes) + 1) % 3];
    let (mut script, mut admin) = (
        logged_in(&forwarder.redis).unwrap(),
        logged_in(&forwarder.redis).unwrap(),
    );
    script.send(b"EVAL \"while true do end\" 0\r\n").unwrap();
    // The script has the lock by then. If not, this test only passes more easily.
    std::thread::sleep(std::time::Duration::from_millis(300));
    assert_eq!(forwarder.ask("INCR id").unwrap(), ":1");
    assert_eq!(admin.ask("SCRIPT KILL").unwrap(), "+OK");
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io::copy;
    use std::net::{SocketAddr, TcpListener};
    use std::sync::{Arc, Mutex};
    use std::thread::spawn;

    use super::*;

    /// Passes the connections to 127.0.0.1 on to `port`, and appends their bytes to `seen`.
    fn tap(port: SocketAddr, seen: &Arc<Mutex<Vec<u8>>>) {
        struct Tee(TcpStream, Arc<Mutex<Vec<u8>>>);
        impl Write for Tee {
            fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
                self.1.lock().unwrap().extend_from_slice(bytes);
                self.0.write_all(bytes).map(|()| bytes.len())
            }
            fn flush(&mut self) -> std::io::Result<()> {
                Ok(())
            }
        }
        let (listener, seen) = (
            TcpListener::bind(("127.0.0.1", port.port())).unwrap(),
            seen.clone(),
        );
        spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(port) else {
                    return;
                };
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let mut from = from.try_clone().unwrap();
                    let mut to = Tee(to.try_clone().unwrap(), seen.clone());
                    spawn(move || copy(&mut from, &mut to));
                }
            }
        });
    }

    #[test]
    fn passwords_and_values_are_encrypted_between_the_nodes() {
        // The nodes dial 127.0.0.1, where their cluster addresses are.
        let (nodes, seen) = (start_cluster("127.0.0.2:PORT"), Arc::default());
        (nodes.iter()).for_each(|node| tap(node.primary.parse().unwrap(), &seen));
        let forwarder = &nodes[(agreed_primary(&nodes) + 1) % 3];
        let (value, before) = ("confidential".repeat(300), seen.lock().unwrap().len());
        assert_eq!(forwarder.ask(&format!("SET key {value}")).unwrap(), "+OK");
        assert!(forwarder.ask("GET key").unwrap().contains(&value));
        let seen = seen.lock().unwrap();
        assert!(seen.len() > before + 2 * value.len());
        let text = String::from_utf8_lossy(&seen);
        assert!(!text.contains("confidential") && !text.contains("battery"));
    }

    #[test]
    fn forwarded_connections_leave_no_port_in_time_wait() {
        const TIME_WAIT: &str = "06";
        let nodes = start_cluster("127.0.0.1:0");
        let at = agreed_primary(&nodes);
        let port = nodes[at].primary.parse::<SocketAddr>().unwrap().port();
        let waiting = || {
            let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
            let rows = table.lines().map(|row| row.split_whitespace().collect());
            let to_primary = |row: &Vec<&str>| row[2].ends_with(&format!(":{port:04X}"));
            rows.filter(to_primary)
                .filter(|row| row[3] == TIME_WAIT)
                .count()
        };
        let before = waiting();
        for id in 1..=50 {
            assert_eq!(
                nodes[(at + 1) % 3].ask("INCR id").unwrap(),
                format!(":{id}")
            );
        }
        // This test's own connections to the primary may still have been closing.
        assert!(waiting() < before + 10, "{} after {before}", waiting());
    }
}
