//! The primary's end of a link.

use std::io;

use dd_store::PrimaryOutage;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::header::Header;
use crate::beats::{Beats, STARTING, UNCONFIRMED};
use crate::candidate::Candidate;

/// Records and echoes the beats on `link`, until it fails or its node opens another.
pub(super) async fn echo(
    beats: &Beats,
    candidate: &Candidate,
    header: &Header,
    link: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<()> {
    let (store, node) = (&candidate.store, &header.forwarder);
    let is_replaced = beats.open_link(store, node)?;
    let echo = async {
        loop {
            let byte = link.read_u8().await?;
            beats.record(store, node, byte)?;
            let state = match &candidate.status.lock().outage {
                Some((PrimaryOutage::Unconfirmed, _)) if header.is_authenticated => UNCONFIRMED,
                Some(_) if header.is_authenticated => STARTING,
                _ => 0,
            };
            link.write_u8(byte | state).await?;
            link.flush().await?;
        }
    };
    tokio::select! {
        biased;
        _ = is_replaced => Ok(()),
        result = echo => result,
    }
}
