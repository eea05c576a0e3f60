//! The client side of the control socket: sends one request and reads the reply.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::protocol::{Reply, Request};
use super::socket_path::with_short_path;
use crate::error::Failure;

/// Exit status of an admin command when the node is not running.
pub(crate) const EXIT_UNREACHABLE: u8 = 3;
/// Timeout for status and member requests. A node that takes longer has hung or is too busy to
/// serve.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the node could not be reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreachable {
    #[error(
        "permission denied for {path}: run this command as the node's user or as root, for \
         example with `sudo`"
    )]
    PermissionDenied { path: String },
    #[error(
        "cannot reach a node at {path}: {error}. Check that the node is running, and that it was \
         started with the same --data or --control"
    )]
    Io { path: String, error: io::Error },
}

impl Unreachable {
    pub(crate) fn at(path: &Path, error: io::Error) -> Self {
        let path = path.display().to_string();
        match error.kind() {
            io::ErrorKind::PermissionDenied => Self::PermissionDenied { path },
            _ => Self::Io { path, error },
        }
    }
}

/// Sends `request` to the node at `socket` and returns its reply.
pub(crate) fn send_request<T: DeserializeOwned>(
    socket: &Path,
    request: &Request,
) -> Result<T, Failure> {
    Ok(request_with_stream(socket, request)?.0)
}

/// Like `send_request`, but also returns the connection, for data that follows the reply.
pub(super) fn request_with_stream<T: DeserializeOwned>(
    socket: &Path,
    request: &Request,
) -> Result<(T, BufReader<UnixStream>), Failure> {
    let unreachable = |error| Unreachable::at(socket, error);
    let mut stream =
        with_short_path(socket, |path| UnixStream::connect(path)).map_err(unreachable)?;
    if matches!(request, Request::Status | Request::Members) {
        stream
            .set_read_timeout(Some(STATUS_TIMEOUT))
            .map_err(unreachable)?;
    }
    let mut line = serde_json::to_string(request)?;
    line.push('\n');
    stream.write_all(line.as_bytes()).map_err(unreachable)?;
    let mut stream = BufReader::new(stream);
    Ok((read_reply(&mut stream, socket)?, stream))
}

/// Reads one reply from `stream`, a connection to the node at `socket`.
pub(super) fn read_reply<T: DeserializeOwned>(
    stream: &mut impl BufRead,
    socket: &Path,
) -> Result<T, Failure> {
    let mut message = String::new();
    let read = stream.read_line(&mut message);
    read.map_err(|error| Unreachable::at(socket, error))?;
    if message.is_empty() {
        return Err(
            "the node closed the connection without replying; it accepts commands only from its \
             own user and root"
                .into(),
        );
    }
    let reply: Reply<T> = serde_json::from_str(&message).map_err(|error| {
        format!("invalid reply from the node, which may run another version: {error}")
    })?;
    Ok(reply?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_errors_suggest_sudo() {
        let message =
            |kind: io::ErrorKind| Unreachable::at(Path::new("a.sock"), kind.into()).to_string();
        assert!(message(io::ErrorKind::PermissionDenied).contains("with `sudo`"));
        assert!(message(io::ErrorKind::NotFound).starts_with("cannot reach a node at a.sock"));
    }
}
