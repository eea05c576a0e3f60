//! A minimal RESP connection.

use std::borrow::Cow;
use std::io;

use dd_testkit::redis::request;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

/// A reply. The accessors panic on a reply of another type, which fails the run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Value {
    /// A missing value.
    Null,
    /// A number.
    Integer(i64),
    /// A simple or bulk string.
    Text(String),
    /// A list of replies.
    Array(Vec<Value>),
    /// A RESP3 message that is not a reply.
    Push(Vec<Value>),
    /// An error message.
    Error(String),
}

impl Value {
    /// Returns the reply as a number. A missing key counts as 0.
    pub fn integer(&self) -> i64 {
        match self {
            Self::Null => 0,
            Self::Integer(number) => *number,
            other => other.text().parse().expect("expected a number"),
        }
    }

    /// Returns the reply as an item number.
    pub fn item(&self) -> u64 {
        self.integer().unsigned_abs()
    }

    /// Returns the reply as a string. A missing key counts as empty.
    pub fn text(&self) -> &str {
        match self {
            Self::Null => "",
            Self::Text(text) => text,
            other => panic!("expected a string, got {other:?}"),
        }
    }

    /// Returns the elements of an array. A null reply has none.
    pub fn array(&self) -> &[Value] {
        match self {
            Self::Null => &[],
            Self::Array(elements) => elements,
            other => panic!("expected an array, got {other:?}"),
        }
    }
}

/// Returns the bytes of the argument `word`. One that starts with `hex:` is written in hexadecimal.
fn argument(word: &str) -> Cow<'_, [u8]> {
    let Some(digits) = word.strip_prefix("hex:") else {
        return word.as_bytes().into();
    };
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("expected hexadecimal");
    (0..digits.len()).step_by(2).map(byte).collect()
}

/// A client's connection.
pub struct Connection(BufReader<DuplexStream>);

impl Connection {
    /// Wraps a stream that leads to a Redis server.
    pub fn new(stream: DuplexStream) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends each line of `commands` as one command, in one pipeline, and reads the replies.
    pub async fn pipeline(&mut self, commands: &str) -> io::Result<Vec<Value>> {
        self.send(commands).await?;
        let mut replies = Vec::new();
        for _ in commands.lines() {
            replies.push(self.read().await?);
        }
        Ok(replies)
    }

    /// Sends each line of `commands` as one command, without waiting for the replies.
    pub async fn send(&mut self, commands: &str) -> io::Result<()> {
        let mut bytes = Vec::new();
        for line in commands.lines() {
            let words: Vec<_> = line.split(' ').map(argument).collect();
            let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
            bytes.extend(request(&words));
        }
        self.send_bytes(&bytes).await
    }

    /// Sends `bytes` as they are.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await
    }

    /// Waits until a reply or the end of the stream has arrived. Cancel-safe.
    pub(crate) async fn readable(&mut self) -> io::Result<()> {
        self.0.fill_buf().await.map(drop)
    }

    /// Reads one reply or message. Fails if the connection is closed.
    pub async fn read(&mut self) -> io::Result<Value> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let (kind, rest) = line
            .strip_suffix("\r\n")
            .and_then(|line| line.split_at_checked(1))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let length = || rest.parse::<usize>().map_err(io::Error::other);
        Ok(match kind {
            "+" => Value::Text(rest.to_owned()),
            "-" => Value::Error(rest.to_owned()),
            ":" => Value::Integer(rest.parse().map_err(io::Error::other)?),
            "$" | "*" if rest == "-1" => Value::Null,
            "$" => {
                let mut bytes = vec![0; length()? + 2];
                self.0.read_exact(&mut bytes).await?;
                Value::Text(String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into_owned())
            }
            "_" => Value::Null,
            "*" | "%" | ">" => {
                let mut elements = Vec::new();
                for _ in 0..length()? * if kind == "%" { 2 } else { 1 } {
                    elements.push(Box::pin(self.read()).await?);
                }
                match kind {
                    ">" => Value::Push(elements),
                    _ => Value::Array(elements),
                }
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        })
    }
}
