//! A minimal blocking Redis client, for commands whose replies are a single line.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::time::Duration;

use super::ImportError;
use crate::memory::SMALL;

/// Maximum length in bytes of a reply.
const MAX_REPLY_LINE: u64 = 64 * 1024;
/// The error codes that end the import, because they affect every command and not just one key.
const FATAL_CODES: [&str; 5] = ["NOAUTH", "WRONGPASS", "READONLY", "LOADING", "BUSY "];
/// Delay before retrying commands that the node rejected because it was close to its memory
/// ceiling. The usual cause is a snapshot being written to disk, which is temporary.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of consecutive retries, which amounts to a minute.
const MAX_RETRIES: u32 = 300;

/// The result of one command, with the reason if it failed.
pub(super) type Outcome = Result<(), String>;

pub(super) struct Connection<'a, S> {
    connect: &'a mut dyn FnMut() -> io::Result<S>,
    password: Option<&'a [u8]>,
    stream: BufReader<S>,
    /// The selected database.
    database: u64,
    /// The encoded commands that have not been sent.
    queued: Vec<u8>,
    /// The number of retries since the last successful command.
    retries: u32,
}

impl<'a, S: Read + Write> Connection<'a, S> {
    pub(super) fn open(
        connect: &'a mut dyn FnMut() -> io::Result<S>,
        password: Option<&'a [u8]>,
    ) -> Result<Self, ImportError> {
        let mut connection = Self {
            stream: BufReader::new(connect().map_err(ImportError::Connection)?),
            connect,
            password,
            database: 0,
            queued: Vec::new(),
            retries: 0,
        };
        connection.greet()?;
        Ok(connection)
    }

    /// Authenticates a new connection, checks that the node responds, and selects the database.
    fn greet(&mut self) -> Result<(), ImportError> {
        if let Some(password) = self.password {
            let authenticated = self.round_trip(&[b"AUTH", password])?;
            authenticated.map_err(ImportError::Refused)?;
        }
        self.round_trip(&[b"PING"])?.map_err(ImportError::Refused)?;
        self.select(self.database)?.map_err(ImportError::Refused)
    }

    /// Selects `database`. The pipeline must be empty.
    pub(super) fn select(&mut self, database: u64) -> Result<Outcome, ImportError> {
        let outcome = self.round_trip(&[b"SELECT", database.to_string().as_bytes()])?;
        if outcome.is_ok() {
            self.database = database;
        }
        Ok(outcome)
    }

    /// Runs `command` and waits for its reply. The pipeline must be empty.
    ///
    /// A node that lacks the memory to receive a large command closes the connection, possibly
    /// before we can read its reply. In that case we reconnect, and only this command fails.
    pub(super) fn call(&mut self, command: &[&[u8]]) -> Result<Outcome, ImportError> {
        let is_large = command.iter().map(|part| part.len()).sum::<usize>() > SMALL / 2;
        let reason = match self.round_trip(command) {
            Ok(Err(reply)) if !is_large && self.may_retry(&reply) => {
                self.wait_to_retry();
                return self.call(command);
            }
            Ok(Err(reply)) if is_large => reply,
            Err(ImportError::Connection(error)) if is_large => {
                format!("the node may have too little memory for the value: {error}")
            }
            result => return result,
        };
        self.stream = BufReader::new((self.connect)().map_err(ImportError::Connection)?);
        self.greet()?;
        Ok(Err(reason))
    }

    /// Returns whether a command that failed with the error `reply` should be repeated.
    pub(super) fn may_retry(&self, reply: &str) -> bool {
        reply.starts_with("OOM") && reply.contains("memory ceiling") && self.retries < MAX_RETRIES
    }

    pub(super) fn wait_to_retry(&mut self) {
        self.retries += 1;
        std::thread::sleep(RETRY_DELAY);
    }

    fn round_trip(&mut self, command: &[&[u8]]) -> Result<Outcome, ImportError> {
        self.queue(command);
        self.flush()?;
        self.reply()
    }

    /// Adds `command` to the pipeline.
    pub(super) fn queue(&mut self, command: &[impl AsRef<[u8]>]) {
        let header = |marker: u8, len: usize, out: &mut Vec<u8>| {
            out.push(marker);
            out.extend_from_slice(itoa::Buffer::new().format(len).as_bytes());
            out.extend_from_slice(b"\r\n");
        };
        header(b'*', command.len(), &mut self.queued);
        for part in command.iter().map(AsRef::as_ref) {
            header(b'$', part.len(), &mut self.queued);
            self.queued.extend_from_slice(part);
            self.queued.extend_from_slice(b"\r\n");
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued.len()
    }

    /// Sends the pipeline.
    pub(super) fn flush(&mut self) -> Result<(), ImportError> {
        let (stream, queued) = (self.stream.get_mut(), std::mem::take(&mut self.queued));
        let sent = stream.write_all(&queued).and_then(|()| stream.flush());
        sent.map_err(ImportError::Connection)
    }

    /// Reads the next reply.
    pub(super) fn reply(&mut self) -> Result<Outcome, ImportError> {
        let failure = |kind, text| Err(ImportError::Connection(io::Error::new(kind, text)));
        let mut line = Vec::new();
        let mut limited = self.stream.by_ref().take(MAX_REPLY_LINE);
        let read = limited.read_until(b'\n', &mut line);
        read.map_err(ImportError::Connection)?;
        let error = match &line[..] {
            [b'+' | b':', .., b'\r', b'\n'] => {
                self.retries = 0;
                return Ok(Ok(()));
            }
            [b'-', error @ .., b'\r', b'\n'] => String::from_utf8_lossy(error).into_owned(),
            [] => return failure(ErrorKind::UnexpectedEof, "it was closed"),
            _ => return failure(ErrorKind::InvalidData, "the reply is not a Redis reply"),
        };
        if FATAL_CODES.iter().any(|code| error.starts_with(code)) {
            return Err(ImportError::Refused(error));
        }
        Ok(Err(error))
    }
}
