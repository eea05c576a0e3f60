//! Copies a client's bytes to and from the primary, without looking at them.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::time::Duration;

use crdt_core::holds;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::task::unconstrained;
use tokio::time::timeout;

use crate::Upstream;

/// How long a forwarder still copies replies after it has stopped copying commands.
const LINGER_TIME: Duration = Duration::from_secs(1);
/// Number of bytes that a forwarder reads at a time.
const READ_SIZE: usize = 8 * 1024;
/// How far a forwarder reads ahead to see whether the client has closed its connection.
const MAX_READ_AHEAD: usize = 64 * 1024;

/// Copies bytes in both directions, until one side closes its connection or `end` completes.
///
/// The primary may have popped a job for this client already. So we first tell it that no more
/// commands follow, and pass on its last replies. Dropping `upstream` then resets the connection,
/// so that a command that is stuck in a partition does not arrive long after its client has left.
pub(super) async fn relay(
    client: impl AsyncRead + AsyncWrite,
    upstream: Box<dyn Upstream>,
    end: impl Future,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_primary, mut to_primary) = split(upstream);
    let mut replies = pin!(copy(&mut from_primary, &mut to_client));
    let commands = tokio::select! {
        biased;
        copied = &mut replies => return copied.map(drop),
        _ = end => Ok(()),
        copied = copy_commands(&mut from_client, &mut to_primary) => copied,
    };
    if holds!("forwarder-passes-on-last-replies") {
        let last = async { tokio::join!(biased; to_primary.shutdown(), replies) };
        let (closed, copied) = timeout(LINGER_TIME, last).await?;
        copied.and(closed)?;
    }
    commands
}

/// Copies the client's input until it closes its connection. Discards the input that is still
/// waiting by then: if this node was paused, the client may have moved on long ago.
async fn copy_commands(
    client: &mut (impl AsyncRead + Unpin),
    primary: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut input = Vec::with_capacity(READ_SIZE);
    while client.read_buf(&mut input).await? > 0 {
        while input.len() < MAX_READ_AHEAD && holds!("forwarder-discards-abandoned-commands") {
            tokio::select! {
                biased;
                read = unconstrained(client.read_buf(&mut input)) => {
                    if read? == 0 {
                        return Ok(());
                    }
                }
                () = ready(()) => break,
            }
        }
        primary.write_all(&input).await?;
        primary.flush().await?;
        input.clear();
        input.shrink_to(READ_SIZE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The primary only discards them itself if the end of the input reaches it within one check.
    #[tokio::test]
    async fn the_commands_of_a_closed_connection_are_not_copied() {
        let input = b"SET key value\r\n".repeat(1000);
        let mut copied = Vec::new();
        copy_commands(&mut &input[..], &mut copied).await.unwrap();
        assert_eq!(copied.len(), 0);
    }
}
