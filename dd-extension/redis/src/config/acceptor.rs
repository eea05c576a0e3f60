//! The TLS settings for one client, which depend on the key exchange groups that it offers.
//!
//! A rustls server chooses P-384 whenever both sides support it. Most clients only send a key share
//! for their first choice, X25519, so that would cost them a second round trip, and us much more
//! CPU time. We therefore only support P-384 for a client that prefers it to our other groups.

use std::io;
use std::sync::Arc;

use dd_identity::tls::{provider, provider_with_p384};
use dd_primary::Upstream;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::Acceptor;
use rustls::{NamedGroup, ServerConfig};
use tokio_rustls::{Accept, LazyConfigAcceptor, StartHandshake};

/// Accepts TLS connections with one certificate. Clones share the cache of TLS sessions.
#[derive(Clone)]
pub(crate) struct TlsAcceptor {
    usual: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl TlsAcceptor {
    pub(super) fn new(
        chain: &[CertificateDer<'static>],
        key: &PrivateKeyDer<'static>,
    ) -> Result<Self, rustls::Error> {
        let config = |provider: Arc<CryptoProvider>| {
            ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(chain.to_vec(), key.clone_key())
                .map(Arc::new)
        };
        Ok(Self {
            usual: config(provider())?,
            with_p384: config(provider_with_p384())?,
        })
    }

    /// Answers a client's `hello`, which is the expensive step. The result completes the handshake.
    pub(crate) fn answer<S: Upstream>(&self, hello: StartHandshake<S>) -> Accept<S> {
        let supported = &self.with_p384.crypto_provider().kx_groups;
        let offered = hello.client_hello().named_groups().unwrap_or_default();
        let first_choice = offered
            .iter()
            .find(|name| supported.iter().any(|group| group.name() == **name));
        let config = match first_choice {
            Some(NamedGroup::secp384r1) => &self.with_p384,
            _ => &self.usual,
        };
        hello.into_stream(Arc::clone(config))
    }
}

/// Waits for the first message of a client's handshake.
pub(crate) async fn read_hello<S: Upstream>(stream: S) -> io::Result<StartHandshake<S>> {
    LazyConfigAcceptor::new(Acceptor::default(), stream).await
}
