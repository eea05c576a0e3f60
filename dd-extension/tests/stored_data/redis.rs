//! A Redis client that formats replies as single lines.

use dd_testkit::redis::request;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::node::Node;

/// Stands for a key that is too long to be a key of the store.
const LONG_KEY: &str = "<long>";
/// Commands whose replies have no defined order.
const UNORDERED: [&str; 3] = ["HKEYS", "KEYS", "SMEMBERS"];

/// Sends `commands`, which `; ` separates, on a new connection. Returns the last reply.
pub(crate) async fn call(node: &Node, commands: &str) -> String {
    let long_key = "0123456789".repeat(110);
    let mut stream = BufReader::new(node.connect().await);
    let mut reply = String::new();
    for command in commands.replace(LONG_KEY, &long_key).split("; ") {
        let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        stream.write_all(&request(&words)).await.unwrap();
        let is_unordered = UNORDERED.iter().any(|name| name.as_bytes() == words[0]);
        reply = read_reply(&mut stream, is_unordered).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    reply.replace(&long_key, LONG_KEY)
}

async fn read_reply(stream: &mut (impl AsyncBufRead + Unpin), sorts: bool) -> String {
    let mut line = String::new();
    stream.read_line(&mut line).await.unwrap();
    let line = line.trim_end();
    match line.split_at(1) {
        ("$" | "*", "-1") => "nil".to_owned(),
        ("$", length) => {
            let length = length.parse().unwrap();
            let mut bytes = vec![0; length + "\r\n".len()];
            stream.read_exact(&mut bytes).await.unwrap();
            format!("\"{}\"", bytes[..length].escape_ascii())
        }
        ("*", length) => {
            let mut parts = Vec::new();
            for _ in 0..length.parse::<usize>().unwrap() {
                parts.push(Box::pin(read_reply(stream, false)).await);
            }
            if sorts {
                parts.sort();
            }
            format!("[{}]", parts.join(", "))
        }
        _ => line.to_owned(),
    }
}
