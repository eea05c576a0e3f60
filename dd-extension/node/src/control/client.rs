//! The client side of the control socket: sends one request and reads the reply.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::protocol::{Reply, Request};
use crate::error::Failure;

/// Exit status of an admin command when the node is not running.
pub(crate) const NO_ANSWER: u8 = 3;
/// Timeout for status and member requests. A node that takes longer has hung or is too busy to
/// serve.
const PATIENCE: Duration = Duration::from_secs(5);

/// Why the node could not be reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoAnswer {
    #[error(
        "permission denied for {path}: run this command as the node's user or as root, for \
         example with `sudo`"
    )]
    NotAllowed { path: String },
    #[error(
        "cannot reach a node at {path}: {error}. Check that the node is running, and that it was \
         started with the same --data or --control"
    )]
    Silent { path: String, error: io::Error },
}

impl NoAnswer {
    pub(crate) fn at(path: &Path, error: io::Error) -> Self {
        let path = path.display().to_string();
        match error.kind() {
            io::ErrorKind::PermissionDenied => Self::NotAllowed { path },
            _ => Self::Silent { path, error },
        }
    }
}

/// Sends `request` to the node at `socket` and returns its reply.
pub(crate) fn ask(socket: &Path, request: &Request) -> Result<Value, Failure> {
    Ok(converse(socket, request)?.0)
}

/// Like `ask`, but also returns the connection, for data that follows the reply.
pub(super) fn converse(
    socket: &Path,
    request: &Request,
) -> Result<(Value, BufReader<UnixStream>), Failure> {
    let lost = |error| NoAnswer::at(socket, error);
    let mut stream = UnixStream::connect(socket).map_err(lost)?;
    if matches!(request, Request::Status | Request::Members) {
        stream.set_read_timeout(Some(PATIENCE)).map_err(lost)?;
    }
    let mut line = serde_json::to_string(request)?;
    line.push('\n');
    stream.write_all(line.as_bytes()).map_err(lost)?;
    let (mut stream, mut said) = (BufReader::new(stream), String::new());
    stream.read_line(&mut said).map_err(lost)?;
    if said.is_empty() {
        return Err(
            "the node closed the connection without replying; it accepts commands only from its \
             own user and root"
                .into(),
        );
    }
    Ok((serde_json::from_str::<Reply>(&said)??, stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_sudo_is_named() {
        let said = |kind: io::ErrorKind| NoAnswer::at(Path::new("a.sock"), kind.into()).to_string();
        assert!(said(io::ErrorKind::PermissionDenied).contains("with `sudo`"));
        assert!(said(io::ErrorKind::NotFound).starts_with("cannot reach a node at a.sock"));
    }
}
