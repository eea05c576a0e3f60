//! Rejects connections beyond the client limit with an error reply.

use std::io;
use std::time::Duration;

use dd_primary::Upstream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::config::acceptor::{TlsAcceptor, read_hello};

/// Maximum number of rejections in progress at a time. Further connections are closed immediately.
pub(crate) const MAX_REFUSED: usize = 32;
/// Timeout for delivering the error to a rejected client.
pub(crate) const REJECT_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const MAX_CLIENTS_ERROR: &[u8] = b"-ERR max number of clients reached\r\n";

/// Sends the "max number of clients" error and closes the connection.
pub(crate) async fn refuse(stream: Box<dyn Upstream>, tls: Option<TlsAcceptor>) -> io::Result<()> {
    let send = async {
        match tls {
            None => send_error(stream).await,
            Some(tls) => send_error(tls.answer(read_hello(stream).await?).await?).await,
        }
    };
    timeout(REJECT_TIMEOUT, send).await?
}

async fn send_error(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.write_all(MAX_CLIENTS_ERROR).await?;
    stream.shutdown().await?;
    // Drain the input. Closing a socket with unread data resets the connection, and the client
    // might then miss the error.
    let mut discarded = [0; 1024];
    while stream.read(&mut discarded).await? > 0 {}
    Ok(())
}
