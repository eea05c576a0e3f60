//! A test client that renders each wire reply as one line, and panics on connection errors.

use std::net::SocketAddr;

use dd_testkit::redis;
pub(crate) use dd_testkit::redis::request;

pub(crate) struct Client(redis::Client);

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        Self(redis::Client::connect(address).unwrap())
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.send(bytes).unwrap();
    }

    /// Sends `bytes`. Returns false if the connection is closed.
    pub(crate) fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.0.send(bytes).is_ok()
    }

    /// Sends a command written as a line of text, and returns the reply.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.0.ask(line).unwrap()
    }

    /// Sends a command with binary arguments, and returns the reply.
    pub(crate) fn ask_bytes(&mut self, words: &[&[u8]]) -> String {
        self.send(&request(words));
        self.reply()
    }

    /// Reads the next reply, rendered as its RESP type marker and content.
    pub(crate) fn reply(&mut self) -> String {
        self.0.reply().unwrap()
    }

    /// Like [`reply`](Self::reply), but returns a connection error.
    pub(crate) fn try_reply(&mut self) -> std::io::Result<String> {
        self.0.reply()
    }

    /// Reads until the server closes the connection.
    pub(crate) fn rest(&mut self) -> String {
        String::from_utf8(self.0.rest()).unwrap()
    }
}
