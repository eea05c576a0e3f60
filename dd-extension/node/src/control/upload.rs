//! Streams a backup from the `restore-keys` command to a node that cannot open the file itself.
//!
//! The node's first reply accepts the request. The file follows in the chunks of a
//! [backup](super::backup), and the second reply is the result. A restore reads its source several
//! times, so the node copies the stream to a file. That file has no name, so a crash leaves nothing
//! behind.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::backup::CHUNK_TIMEOUT;
use super::client::{read_reply, request_with_stream, send_request};
use super::protocol::Request;
use super::replies::Restored;
use crate::error::Failure;
use crate::node::running::Running;

/// Maximum size of a chunk in bytes.
const MAX_CHUNK: usize = 256 * 1024;

/// Returns the store file that `backup` stands for: itself, or the newest one in a directory.
fn store_file(backup: &Path) -> io::Result<PathBuf> {
    if !backup.metadata()?.is_dir() {
        return Ok(backup.to_owned());
    }
    let mut files = Vec::new();
    for entry in backup.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".dd"));
        let number = number.and_then(|number| number.parse::<u64>().ok());
        files.extend(number.map(|number| (number, entry.path())));
    }
    let newest = files.into_iter().max().map(|(_, path)| path);
    newest.ok_or_else(|| io::Error::other("the directory has no store file"))
}

/// Opens the store file of `backup`, and returns it with its device and inode number.
pub(super) fn open(backup: &Path) -> io::Result<(File, [u64; 2])> {
    let path = store_file(backup)?;
    // Opening a pipe may block, and a confirmed restore reads its source twice.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a file: pipe it to `--from -`"));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    Ok((file, [metadata.dev(), metadata.ino()]))
}

/// Opens `backup` if it has to be streamed: this process can read it, and the node at `socket`
/// cannot, or sees another file there. In all other cases the node reads it, or reports why not.
pub(crate) fn open_for_node(socket: &Path, backup: &Path) -> Option<File> {
    let (file, id) = open(backup).ok()?;
    // A node of an older version rejects this request, and cannot receive a stream either.
    let request = Request::IdentifyBackup(backup.to_owned());
    let seen: Option<[u64; 2]> = send_request(socket, &request).ok()?;
    (seen != Some(id)).then_some(file)
}

/// Sends `request`, followed by the contents of `backup`, and returns the result.
pub(crate) fn send(
    socket: &Path,
    request: &Request,
    mut backup: impl Read,
) -> Result<Restored, Failure> {
    let ((), mut node) = request_with_stream(socket, request)?;
    let mut chunk = Vec::with_capacity(MAX_CHUNK);
    loop {
        chunk.clear();
        let read = backup
            .by_ref()
            .take(MAX_CHUNK as u64)
            .read_to_end(&mut chunk);
        let length = read.map_err(|error| format!("failed to read the backup: {error}"))?;
        let out = node.get_mut();
        let sent = out.write_all(&(length as u32).to_be_bytes());
        let sent = sent.and_then(|()| out.write_all(&chunk));
        // If the node has stopped reading, its reply says why.
        if length == 0 || sent.is_err() {
            return read_reply(&mut node, socket);
        }
    }
}

/// A backup that the node has received.
pub(super) struct Upload(File);

impl Upload {
    /// Copies the chunks from `stream` to the data directory of `node`, or else to the temporary
    /// directory. Leaves the disk space that the store needs for itself.
    pub(super) async fn receive(
        node: &Running,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Self, Failure> {
        let folder = node.data.clone().unwrap_or_else(std::env::temp_dir);
        let disk = node.store.status()?.disk;
        let room = disk.and_then(|disk| Some(disk.free?.saturating_sub(disk.needed())));
        let received = Self::copy(stream, &folder, room.unwrap_or(u64::MAX)).await;
        received.map_err(|error| {
            let folder = folder.display();
            format!("the node failed to keep a temporary copy of the backup in {folder}: {error}")
                .into()
        })
    }

    async fn copy(
        stream: &mut (impl AsyncRead + Unpin),
        folder: &Path,
        mut room: u64,
    ) -> io::Result<Self> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let path = folder.join(format!("dd-node-upload-{}-{number}", std::process::id()));
        let mut file = File::options()
            .write(true)
            .read(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        fs::remove_file(path)?;
        loop {
            let length = timeout(CHUNK_TIMEOUT, stream.read_u32()).await??;
            let mut chunk = match length as usize {
                0 => return Ok(Self(file)),
                length @ ..=MAX_CHUNK => vec![0; length],
                _ => return Err(io::ErrorKind::InvalidData.into()),
            };
            room = room
                .checked_sub(length.into())
                .ok_or(io::ErrorKind::StorageFull)?;
            timeout(CHUNK_TIMEOUT, stream.read_exact(&mut chunk)).await??;
            file = spawn_blocking(move || file.write_all(&chunk).map(|()| file)).await??;
        }
    }

    /// Returns a path at which this process can open the copy.
    pub(super) fn path(&self) -> String {
        format!("/dev/fd/{}", self.0.as_raw_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_upload_must_be_complete_and_fit() {
        let folder = tempfile::tempdir().unwrap();
        let copy = async |mut stream: &[u8], room| {
            let copied = Upload::copy(&mut stream, folder.path(), room).await;
            copied
                .map(|upload| upload.0.metadata().unwrap().len())
                .map_err(|error| error.kind())
        };
        let stream = b"\0\0\0\x02ab\0\0\0\x01c\0\0\0\0";
        assert_eq!(copy(stream, 3).await, Ok(3));
        assert_eq!(copy(stream, 2).await, Err(io::ErrorKind::StorageFull));
        assert_eq!(
            copy(&stream[..11], 3).await,
            Err(io::ErrorKind::UnexpectedEof)
        );
        let oversized = (MAX_CHUNK as u32 + 1).to_be_bytes();
        assert_eq!(
            copy(&oversized, u64::MAX).await,
            Err(io::ErrorKind::InvalidData)
        );
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }
}
