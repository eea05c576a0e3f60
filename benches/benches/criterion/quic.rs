//! The round trip of a frame between two QUIC endpoints on loopback.

use std::error::Error;
use std::future::poll_fn;

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion};
use dd_gossip::{NodeId, Transport, TransportEvent};
use dd_transport_quic::{Identity, QuicConfig, QuicTransport};
use tokio::runtime::Builder;

struct Endpoint {
    transport: QuicTransport,
    peer: NodeId,
}

impl Endpoint {
    fn bind(name: &str, peer: &str) -> Result<Self, Box<dyn Error>> {
        let identity = Identity::dev(&"bench".parse()?, &name.parse()?, "secret")?;
        let config = QuicConfig::new("127.0.0.1:0".parse()?);
        Ok(Self {
            transport: QuicTransport::bind(identity, config)?,
            peer: peer.parse()?,
        })
    }

    async fn next_event(&mut self) -> TransportEvent {
        poll_fn(|cx| self.transport.poll_event(cx)).await
    }

    /// Sends `frame` to `other` and waits until it has arrived.
    async fn send_to(&mut self, other: &mut Self, frame: &Bytes) {
        let sent = self.transport.send(&self.peer, frame.clone());
        sent.expect("the peer is connected");
        let event = other.next_event().await;
        assert!(matches!(event, TransportEvent::Frame { .. }), "{event:?}");
    }
}

async fn connect() -> Result<[Endpoint; 2], Box<dyn Error>> {
    let mut a = Endpoint::bind("a", "b")?;
    let mut b = Endpoint::bind("b", "a")?;
    a.transport
        .connect(&a.peer, &b.transport.local_addr().to_string())?;
    for endpoint in [&mut a, &mut b] {
        let event = endpoint.next_event().await;
        assert!(
            matches!(event, TransportEvent::Connected { .. }),
            "{event:?}"
        );
    }
    Ok([a, b])
}

pub(crate) fn bench(c: &mut Criterion) {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("failed to create a runtime");
    let mut group = c.benchmark_group("quic");
    for size in [100, 4096] {
        let frame = Bytes::from(vec![1; size]);
        let [mut a, mut b] = runtime.block_on(connect()).expect("failed to connect");
        group.bench_function(BenchmarkId::new("round trip", size), |bencher| {
            bencher.iter(|| {
                runtime.block_on(async {
                    a.send_to(&mut b, &frame).await;
                    b.send_to(&mut a, &frame).await;
                });
            });
        });
    }
    group.finish();
}
