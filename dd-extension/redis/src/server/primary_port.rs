//! The primary port: a second listener, whose clients all reach the elected primary.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::holds;
use dd_identity::Identity;
use dd_listen::Listeners;
use dd_primary::{Config, Dialing, Primary, Upstream};
use dd_store::Store;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::server::accept::set_tcp_options;
use crate::server::node_tls::NodeTls;

/// The listener and the settings of the primary port. This is internal and has no stable API.
#[derive(Debug)]
pub struct PrimaryPort {
    /// Accepts clients, and the connections that other nodes forward.
    pub listener: Listeners,
    /// The configured cluster size.
    pub nodes: usize,
    /// The probe interval of the failure detector.
    pub probe: Duration,
    /// The node's identity, for the connections between nodes. Without one, they are plain.
    pub identities: Option<watch::Receiver<Identity>>,
}

impl PrimaryPort {
    /// Creates the router for this port's connections.
    pub(super) fn router(&self, store: &Store) -> io::Result<Arc<Primary>> {
        let config = Config {
            nodes: self.nodes,
            port: self.listener.local_addr()?.port(),
            probe: self.probe,
        };
        let dial = |address: &str, port| -> Dialing {
            let address = address.to_owned();
            Box::pin(async move { Ok(Box::new(dial(&address, port).await?) as Box<dyn Upstream>) })
        };
        let tls = self.identities.clone().map(NodeTls::new).transpose()?;
        let tls = tls.map(|tls| Box::new(tls) as _);
        let primary = Primary::new(store.clone(), config, Box::new(dial), tls);
        Ok(Arc::new(primary))
    }
}

/// Connects to `port` on the host of a member's cluster `address`.
async fn dial(address: &str, port: u16) -> io::Result<TcpStream> {
    let stream = match address.parse::<SocketAddr>() {
        Ok(mut address) => {
            address.set_port(port);
            TcpStream::connect(address).await?
        }
        Err(_) => {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            TcpStream::connect((host, port)).await?
        }
    };
    set_tcp_options(&stream);
    if holds!("forwarder-resets-its-connection") {
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_dropped_connection_to_the_primary_is_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for member in ["127.0.0.1:7400", "localhost:7400"] {
            let upstream = dial(member, port).await.unwrap();
            let (mut accepted, _) = listener.accept().await.unwrap();
            drop(upstream);
            let error = accepted.read_u8().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{member}");
        }
    }
}
