//! Detects that a data directory is a copy, which may lack writes that the node has acknowledged.
//!
//! The file `stamp` contains its own inode number and creation time, which a copy does not inherit.
//! Every start replaces the file, so an older stamp that is written over it does not match either.
//! Block-level snapshots preserve both values and are not detected.

use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use dd_gossip::{DiskError, NodeId, Opened, Restored, Storage};

use crate::data_dir::file_system::{explain_io, open_private, sync_renamed};

const STAMP: &str = "stamp";

/// If `folder` is a copy, keeps the node from counting in majority reads until it has caught up,
/// because a copy may lack acknowledged writes. This clears the vote marker in `opened` and in its
/// data file. In either case, writes a new stamp that marks `folder` as the original.
///
/// Returns whether `folder` was a copy.
pub(crate) fn withhold_vote_of_copy(
    folder: &Path,
    node: &NodeId,
    opened: &mut Opened<impl Storage>,
) -> Result<bool, DiskError> {
    let was_copy = is_copy(folder).map_err(DiskError::of("reading the stamp"))?;
    if was_copy {
        log!(warn, %node, "the data directory is a copy; this node votes again after catching up");
        opened.log.forget_vote()?;
        opened.restored = opened.restored.take().map(Restored::without_vote);
    }
    // Only log a failure, because a node must be able to start on a full disk. The previous stamp
    // stays in place.
    if let Err(error) = renew(folder) {
        log!(warn, %node, %error, "failed to stamp the data directory; a copy may go undetected");
    }
    Ok(was_copy)
}

/// Returns true if the stamp file in `folder` does not contain its own inode number and creation
/// time. A directory without a stamp is assumed to be the original.
fn is_copy(folder: &Path) -> io::Result<bool> {
    let path = folder.join(STAMP);
    let compared = fs::read(&path).and_then(|stamp| {
        let actual = identity(&fs::metadata(&path)?);
        Ok(stamp != actual.as_bytes())
    });
    match compared {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        compared => compared.map_err(explain_io(&path)),
    }
}

/// Writes a new stamp that marks `folder` as the original. A copy is undetectable afterwards, so
/// first clear the marker in its data file that lets the node count in majority reads.
fn renew(folder: &Path) -> io::Result<()> {
    let new = folder.join(format!("{STAMP}.new"));
    let mut file = open_private(&new, OpenOptions::new().write(true).truncate(true))?;
    file.write_all(identity(&file.metadata()?).as_bytes())?;
    file.sync_all()?;
    let path = folder.join(STAMP);
    fs::rename(new, &path)?;
    sync_renamed(&path)
}

/// Formats the properties of a file that survive a rename or a change of owner, but not a copy.
fn identity(metadata: &Metadata) -> String {
    #[cfg(unix)]
    let inode = std::os::unix::fs::MetadataExt::ino(metadata);
    #[cfg(not(unix))]
    let inode = 0;
    // Not every file system records a creation time.
    let created = metadata.created().unwrap_or(UNIX_EPOCH);
    let created = created.duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{inode} {}\n", created.as_nanos())
}
