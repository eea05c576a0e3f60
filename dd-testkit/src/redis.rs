//! A real Redis server for comparison tests, and a client that shows replies in their wire format.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::process::Process;

/// Timeout for replies and for startup, far longer than either should take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The version from which the expected replies were recorded. Later versions differ in details.
const RECORDED_VERSION: &str = "7.0";

/// A Redis server that is killed on drop. Persistence is off unless the options enable it.
#[derive(Debug)]
pub struct Redis {
    /// The server process.
    pub process: Process,
    address: SocketAddr,
}

impl Redis {
    /// Starts `redis-server` with `options` and waits until it responds.
    ///
    /// # Errors
    ///
    /// Fails if `redis-server` is not installed or does not respond.
    pub fn start(options: &[&str]) -> io::Result<Self> {
        Self::start_program("redis-server".as_ref(), options)
    }

    /// Like [`start`](Self::start), but runs `program`, which may be another version or Valkey.
    ///
    /// # Errors
    ///
    /// Fails if `program` does not exist or does not respond.
    pub fn start_program(program: &OsStr, options: &[&str]) -> io::Result<Self> {
        loop {
            let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
            let mut command = Command::new(program);
            command.args(["--bind", "127.0.0.1", "--save", ""]);
            command.args(["--port", &address.port().to_string()]);
            command.args(options).stdout(Stdio::null());
            let process = Process::start(&mut command, Some)?;
            let mut redis = Self { process, address };
            if redis.is_up()? {
                return Ok(redis);
            }
        }
    }

    /// Starts Redis for a comparison test. Returns `None` unless version 7.0 is installed, after
    /// printing a notice that the test runner does not capture.
    ///
    /// # Errors
    ///
    /// Fails if Redis does not start, or if that version is missing while the `CI` variable is set.
    pub fn start_if_installed() -> io::Result<Option<Self>> {
        let version = match Command::new("redis-server").arg("--version").output() {
            Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        if version.starts_with(&format!("Redis server v={RECORDED_VERSION}.")) {
            return Self::start(&[]).map(Some);
        }
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("a test");
        let notice =
            format!("{test} needs redis-server {RECORDED_VERSION}, which is not installed");
        if std::env::var_os("CI").is_some() {
            return Err(io::Error::new(ErrorKind::NotFound, notice));
        }
        writeln!(io::stderr(), "SKIPPED: {notice}")?;
        Ok(None)
    }

    /// Waits until the server responds. Returns false if another process took the port first.
    fn is_up(&mut self) -> io::Result<bool> {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            if self.process.child.try_wait()?.is_some() {
                return Ok(false);
            }
            if let Ok(mut client) = Client::connect(self.address) {
                // A different server may own the port, so send it nothing but `INFO`.
                let own = format!("process_id:{}\\r", self.process.child.id());
                return Ok(client.ask("INFO server")?.contains(&own));
            }
            sleep(Duration::from_millis(10));
        }
        Err(ErrorKind::TimedOut.into())
    }

    /// Returns the server's listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// A blocking Redis client.
#[derive(Debug)]
pub struct Client(BufReader<TcpStream>);

impl Client {
    /// Returns the address of this end of the connection.
    ///
    /// # Errors
    ///
    /// Fails if the operating system does.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().local_addr()
    }

    /// Connects to the server at `address`.
    ///
    /// # Errors
    ///
    /// Fails if nothing is listening there.
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends raw bytes without waiting for a reply.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Sends `line` as an inline command and waits for the reply.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed or no reply arrives within a minute.
    pub fn ask(&mut self, line: &str) -> io::Result<String> {
        self.send(format!("{line}\r\n").as_bytes())?;
        self.reply()
    }

    /// Reads the next reply and formats it as a string that shows its RESP type and contents.
    ///
    /// # Errors
    ///
    /// Same as [`ask`](Self::ask).
    pub fn reply(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let line = line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?;
        let (kind, text) = line.split_at_checked(1).ok_or(ErrorKind::InvalidData)?;
        let length = || text.parse::<usize>().map_err(io::Error::other);
        Ok(match kind {
            "$" | "*" if text == "-1" => format!("{kind}nothing"),
            "$" | "=" => {
                let mut bytes = vec![0; length()? + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                format!("\"{}\"", bytes.escape_ascii())
            }
            "*" | "~" | ">" | "%" => {
                let parts = length()? * if kind == "%" { 2 } else { 1 };
                let parts = (0..parts).map(|_| self.reply());
                let parts: Vec<String> = parts.collect::<io::Result<_>>()?;
                format!("{kind}[{}]", parts.join(", "))
            }
            _ => line.to_owned(),
        })
    }

    /// Reads until the server closes the connection.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        // The connection may be reset if the server left input unread.
        let _ = self.0.read_to_end(&mut rest);
        rest
    }
}

/// Encodes a command as a RESP array of binary-safe bulk strings.
pub fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    request
}
