//! How the primary port forwards a connection. The tests play the client and the primary.

use std::future::ready;
use std::sync::Arc;

use dd_extension::StoreConfig;
use dd_primary::{Dial, Upstream};
use dd_store::types::ReplicaId;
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
