//! Reaches a Unix socket whose path is longer than the roughly 100 bytes that a socket address
//! holds.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::SocketAddr;
use std::path::Path;

/// The directory in which Linux lists the open files of a process.
const OPEN_FILES: &str = "/proc/self/fd";

/// Calls `open` with a path to the socket at `path` that fits into a socket address.
///
/// If `path` is too long, this opens its directory and refers to that by its file descriptor.
pub(super) fn with_short_path<T>(
    path: &Path,
    open: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let fits = |path: &Path| SocketAddr::from_pathname(path).is_ok();
    if fits(path) {
        return open(path);
    }
    let folder = path.parent().filter(|folder| *folder != Path::new(""));
    if let (Some(folder), Some(name)) = (folder, path.file_name())
        && Path::new(OPEN_FILES).is_dir()
    {
        let folder = File::open(folder)?;
        let short = Path::new(OPEN_FILES).join(folder.as_raw_fd().to_string());
        let short = short.join(name);
        if fits(&short) {
            return open(&short);
        }
    }
    let why = "the path is too long for a socket; give the node a shorter one with --control";
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}
