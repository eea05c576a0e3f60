//! The message in which a node announces its region to connected nodes.
//!
//! ```text
//! region = 8 name
//! ```

use bytes::Bytes;
use crdt_core::kernel::codec::DecodeError;
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Region};

use crate::Message;
use crate::roster::text;

pub(super) const REGION: u8 = 8;

pub(super) fn message(to: &NodeId, region: &Region) -> Message {
    Message {
        to: to.clone(),
        bytes: Bytes::from([&[REGION], region.as_str().as_bytes()].concat()),
        lossy: false,
    }
}

/// Decodes the message body that follows the type byte.
pub(super) fn read(name: &[u8]) -> Result<Region, FrameError> {
    let region = text(name, MAX_NAME)?.parse();
    region.map_err(|_| DecodeError::Invalid("region name").into())
}
