//! Password authentication and TLS.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dd_extension::Authority;
use dd_extension::redis::RedisConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ALL_VERSIONS, ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned,
    SupportedProtocolVersion,
};

use crate::client::request;
use crate::served::Served;

#[tokio::test(flavor = "multi_thread")]
async fn password_is_required() {
    let served = Served::alone_with(RedisConfig::default().password("secret")).await;
    let mut client = served.connect();
    for command in ["GET a", "PING", "SUBSCRIBE a", "FLUSHALL", "INFO"] {
        assert_eq!(client.ask(command), "-NOAUTH Authentication required.");
    }
    for command in ["AUTH wrong", "AUTH nobody secret", "HELLO 3 AUTH default x"] {
        assert!(client.ask(command).starts_with("-WRONGPASS"), "{command}");
    }
    assert!(client.ask("HELLO 3").starts_with("-NOAUTH"));
    assert_eq!(client.ask("AUTH secret"), "+OK");
    assert_eq!(client.ask("PING"), "+PONG");
    let mut other = served.connect();
    assert!(other.ask("HELLO 3 AUTH default secret").starts_with('%'));
    assert_eq!(other.ask("GET a"), "_");
    assert_eq!(other.ask("RESET"), "+RESET");
    assert_eq!(other.ask("PING"), "-NOAUTH Authentication required.");
    // Unauthenticated clients can only send short commands.
    let mut stranger = served.connect();
    stranger.send(&request(&[b"AUTH", &[b'x'; 20_000]])[..30]);
    assert!(stranger.rest().starts_with("-ERR Protocol error"));
}

/// An authority that issues server certificates, and the matching trust roots for clients.
struct Issued {
    authority: Authority,
    roots: Arc<RootCertStore>,
}

impl Issued {
    fn new() -> Self {
        let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes());
        roots.add(root.unwrap()).unwrap();
        let roots = Arc::new(roots);
        Self { authority, roots }
    }

    /// Connects a client that supports the given TLS `versions`.
    fn connect(&self, address: SocketAddr, versions: &[&'static SupportedProtocolVersion]) -> Tls {
        self.connect_with(address, versions, dd_identity::tls::provider())
    }

    fn connect_with(
        &self,
        address: SocketAddr,
        versions: &[&'static SupportedProtocolVersion],
        provider: Arc<CryptoProvider>,
    ) -> Tls {
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(Arc::clone(&self.roots))
            .with_no_client_auth();
        let name = "a.shop.dd".try_into().unwrap();
        let client = ClientConnection::new(Arc::new(client), name).unwrap();
        StreamOwned::new(client, TcpStream::connect(address).unwrap())
    }
}

type Tls = StreamOwned<ClientConnection, TcpStream>;

fn ask(client: &mut Tls, command: &str) -> String {
    client.write_all(command.as_bytes()).unwrap();
    let mut line = Vec::new();
    let mut byte = [0];
    while line.last() != Some(&b'\n') {
        client.read_exact(&mut byte).unwrap();
        line.extend(byte);
    }
    String::from_utf8(line).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_encrypted() {
    let issued = Issued::new();
    let own = issued.authority.issue(&"a".parse().unwrap()).unwrap();
    let (certificate, key) = (own.certificate_pem(), own.key_pem());
    let config = RedisConfig::default();
    assert!(config.clone().tls(b"", key.as_bytes()).is_err());
    let config = config.tls(certificate.as_bytes(), key.as_bytes()).unwrap();
    let served = Served::alone_with(config.clients(2)).await;
    let mut clients = Vec::new();
    for version in [&TLS12, &TLS13] {
        let mut client = issued.connect(served.address(), &[version]);
        assert_eq!(ask(&mut client, "PING\r\n"), "+PONG\r\n");
        clients.push(client);
    }
    // A client over the connection limit gets an error message.
    let mut client = issued.connect(served.address(), ALL_VERSIONS);
    let refusal = "-ERR max number of clients reached\r\n";
    assert_eq!(ask(&mut client, "PING\r\n"), refusal);
    drop((client, clients));
    // A plaintext client is not served.
    assert!(!served.connect().rest().contains("PONG"));
}

/// Any other choice costs a second round trip in TLS 1.3, and P-384 also costs much more CPU time.
#[tokio::test(flavor = "multi_thread")]
async fn the_client_chooses_the_key_exchange_group() {
    let issued = Issued::new();
    let own = issued.authority.issue(&"a".parse().unwrap()).unwrap();
    let (certificate, key) = (own.certificate_pem(), own.key_pem());
    let config = RedisConfig::default().tls(certificate.as_bytes(), key.as_bytes());
    let config = config.unwrap();
    let open = Served::alone_with(config.clone()).await;
    let full = Served::alone_with(config.clients(1)).await;
    let mut occupant = issued.connect(full.address(), ALL_VERSIONS);
    assert_eq!(ask(&mut occupant, "PING\r\n"), "+PONG\r\n");

    let offers = [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1, X25519],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
    ];
    let refusal = "-ERR max number of clients reached\r\n";
    for (served, reply) in [(&open, "+PONG\r\n"), (&full, refusal)] {
        for version in [&TLS12, &TLS13] {
            for groups in &offers {
                let provider = CryptoProvider {
                    kx_groups: groups.clone(),
                    ..Arc::unwrap_or_clone(dd_identity::tls::provider())
                };
                let mut client = issued.connect_with(served.address(), &[version], provider.into());
                assert_eq!(ask(&mut client, "PING\r\n"), reply);
                let group = client.conn.negotiated_key_exchange_group().unwrap();
                assert_eq!(group.name(), groups[0].name(), "{version:?}, {groups:?}");
                assert_eq!(client.conn.handshake_kind(), Some(HandshakeKind::Full));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_is_reloaded_at_runtime() {
    let (issued, folder) = (Issued::new(), tempfile::tempdir().unwrap());
    let files = ["a.pem", "a.key"].map(|name| folder.path().join(name));
    let issue = || {
        let own = issued.authority.issue(&"a".parse().unwrap()).unwrap();
        std::fs::write(&files[0], own.certificate_pem()).unwrap();
        std::fs::write(&files[1], own.key_pem()).unwrap();
        CertificateDer::from_pem_slice(own.certificate_pem().as_bytes()).unwrap()
    };
    let first = issue();
    let config = RedisConfig::default().tls_files(&files[0], &files[1]);
    let served = Served::alone_with(config.unwrap()).await;
    let shown = || {
        let mut client = issued.connect(served.address(), ALL_VERSIONS);
        assert_eq!(ask(&mut client, "PING\r\n"), "+PONG\r\n");
        client.conn.peer_certificates().unwrap()[0].clone()
    };
    assert_eq!(shown(), first);
    let second = issue();
    served.redis.renew().unwrap();
    assert_eq!(shown(), second);
    // If the key is missing, the reload fails and the old certificate stays in use.
    std::fs::write(&files[1], "").unwrap();
    assert!(served.redis.renew().is_err());
    assert_eq!(shown(), second);
    // A changed certificate is also picked up automatically.
    let third = issue();
    let begin = Instant::now();
    while shown() != third {
        assert!(begin.elapsed() < Duration::from_secs(60));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
