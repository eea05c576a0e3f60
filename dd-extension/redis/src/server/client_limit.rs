//! Rejects connections beyond the client limit with an error reply.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Maximum number of rejections in progress at a time. Further connections are closed immediately.
pub(crate) const MAX_REFUSED: usize = 32;
/// Timeout for delivering the error to a rejected client.
const FAREWELL: Duration = Duration::from_secs(1);
pub(crate) const FULL: &[u8] = b"-ERR max number of clients reached\r\n";

/// Sends the "max number of clients" error and closes the connection.
pub(crate) async fn refuse(stream: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<()> {
    let told = async {
        match tls {
            None => tell(stream).await,
            Some(tls) => tell(tls.accept(stream).await?).await,
        }
    };
    timeout(FAREWELL, told).await?
}

async fn tell(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.write_all(FULL).await?;
    stream.shutdown().await?;
    // Drain the input. Closing a socket with unread data resets the connection, and the client
    // might then miss the error.
    let mut sent = [0; 1024];
    while stream.read(&mut sent).await? > 0 {}
    Ok(())
}
