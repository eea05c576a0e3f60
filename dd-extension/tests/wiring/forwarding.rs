//! How the primary port forwards a connection. The tests play the client and the primary.

use std::future::{pending, ready};
use std::sync::Arc;

use dd_extension::StoreConfig;
use dd_primary::{Dial, Primary, Upstream};
use dd_store::types::ReplicaId;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::sleep;

use crate::machine::{MILLISECOND, SECOND, simulate, timed};
use crate::node::{Node, id, soon};
use crate::primary::{claim, open_port_with};
use crate::values::MB;

const ALL: [&str; 3] = ["a", "b", "c"];
/// Length of the header that a forwarder with a one-letter name sends.
const HEADER_LEN: usize = ReplicaId::LEN + 3;

/// Lets `node` forward the `client` connection. Returns the primary's end, after the header.
async fn forward(node: &Node, client: DuplexStream) -> DuplexStream {
    let latest = Arc::new(Mutex::new(None));
    let accepted = Arc::clone(&latest);
    let dial: Dial = Box::new(move |_, _| {
        let (near, far) = duplex(MB as usize);
        *accepted.lock() = Some(far);
        Box::pin(ready(Ok(Box::new(near) as Box<dyn Upstream>)))
    });
    let port = open_port_with(node, 3, dial);
    // The port's first connection is its link.
    sleep(SECOND).await;
    tokio::spawn(async move { port.accept(Box::new(client), b'*', None, || ()).await });
    sleep(MILLISECOND).await;
    let mut upstream = latest.lock().take().unwrap();
    soon(upstream.read_exact(&mut [0; HEADER_LEN]))
        .await
        .unwrap();
    upstream
}

async fn rest(stream: &mut DuplexStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    soon(stream.read_to_end(&mut bytes)).await.unwrap();
    bytes
}

#[test]
fn a_forwarder_reads_64_kib_ahead_to_discard_abandoned_commands() {
    for (sent, forwarded) in [(65_535, 0), (65_536, 65_536)] {
        simulate(async |machine| {
            let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
            claim(&c).await;
            let (mut client, accepted) = duplex(MB as usize);
            client.write_all(&vec![b'*'; sent]).await.unwrap();
            drop(client);
            let mut primary = forward(&a, accepted).await;
            assert_eq!(rest(&mut primary).await.len(), forwarded);
        });
    }
}

#[test]
fn after_a_resignation_a_forwarder_only_copies_replies_for_a_second() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        let mut term = claim(&a).await;
        let (mut client, accepted) = duplex(MB as usize);
        let mut primary = forward(&c, accepted).await;
        term.is_resigned = true;
        a.store.raise_term(&term).await.unwrap();
        // The forwarder does not wait for a successor, which takes half a second here.
        let (_, took) = timed(rest(&mut primary)).await;
        assert!(took < 200 * MILLISECOND, "{took:?}");
        primary.write_all(b"last").await.unwrap();
        assert_eq!(timed(rest(&mut client)).await, (b"last".to_vec(), SECOND));
    });
}

#[test]
fn a_primary_that_has_never_echoed_is_not_timed_out() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        claim(&c).await;
        let (mut client, accepted) = duplex(MB as usize);
        let mut primary = forward(&a, accepted).await;
        sleep(20 * SECOND).await;
        client.write_all(b"*").await.unwrap();
        assert_eq!(soon(primary.read_u8()).await.unwrap(), b'*');
    });
}

#[test]
fn only_a_process_that_has_said_so_forwards_in_plain_text() {
    simulate(async |machine| {
        let [a, _b, mut c] = machine.listed(ALL, StoreConfig::default()).await;
        let mut last = None;
        for is_old in [true, false] {
            c.dd.stop().await.unwrap();
            drop(c);
            sleep(10 * SECOND).await;
            let stopped = last.map(|(process, _)| (process, false));
            assert_eq!(a.store.plain_forwarder(&id("c")).await, stopped);
            machine.tap("a").lock().hides_secure_forwarding = is_old;
            c = machine.start("c", &ALL, StoreConfig::default()).await;
            sleep(SECOND).await;
            last = is_old.then(|| (c.store.replica_id(), true));
            assert_eq!(a.store.plain_forwarder(&id("c")).await, last);
            assert_eq!(a.store.plain_forwarder(&id("b")).await, None);
        }
    });
}

/// Returns a dialer whose concurrent dials share a CPU, and need 10 ms of it each. The primary
/// sends back what it receives.
fn overloaded_dialer() -> Dial {
    let cpu = Arc::new(tokio::sync::Mutex::new(()));
    Box::new(move |_, _| {
        let cpu = Arc::clone(&cpu);
        Box::pin(async move {
            for _ in 0..5 {
                let _running = cpu.lock().await;
                sleep(2 * MILLISECOND).await;
            }
            let (near, far) = duplex(1000);
            let (mut input, mut output) = tokio::io::split(far);
            tokio::spawn(async move {
                input.read_exact(&mut [0; HEADER_LEN]).await?;
                tokio::io::copy(&mut input, &mut output).await
            });
            Ok(Box::new(near) as Box<dyn Upstream>)
        })
    })
}

/// Sends a byte to `port` on a new connection, and returns whether it comes back.
async fn is_served(port: &Arc<Primary>) -> bool {
    let (mut client, accepted) = duplex(1000);
    client.write_all(b"*").await.unwrap();
    let port = Arc::clone(port);
    tokio::spawn(async move { port.accept(Box::new(accepted), b'*', None, || ()).await });
    client.read_u8().await.is_ok_and(|byte| byte == b'*')
}

#[test]
fn a_burst_of_clients_is_served_in_turn_except_for_those_that_have_left() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        claim(&c).await;
        let port = open_port_with(&a, 3, overloaded_dialer());
        sleep(SECOND).await;
        let burst = || join_all((0..1000).map(|_| is_served(&port)));
        assert!(burst().await.into_iter().all(|is_served| is_served));

        tokio::time::timeout(SECOND, burst()).await.unwrap_err();
        let (is_served, took) = timed(is_served(&port)).await;
        assert!(is_served && took < SECOND, "{took:?}");
    });
}

#[test]
fn clients_do_not_pile_up_behind_dials_that_get_no_answer() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        claim(&c).await;
        let port = open_port_with(&a, 3, Box::new(|_, _| Box::pin(pending())));
        sleep(SECOND).await;
        let (_, took) = timed(join_all((0..1000).map(|_| is_served(&port)))).await;
        assert!(took < 5 * SECOND, "{took:?}");
    });
}
