//! Clients that send a whole pipeline before they read a reply.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{sleep, timeout};

use crate::client_memory::Node;

const LIMIT: usize = 10_000_000;
const PATIENCE: Duration = Duration::from_secs(10);

/// Returns about `bytes` of commands that all differ, and their replies.
fn pipeline(bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let (mut commands, mut replies) = (Vec::new(), Vec::new());
    for number in 0..bytes / 1000 {
        commands.extend(format!("ECHO {number:0993}\r\n").bytes());
        replies.extend(format!("$993\r\n{number:0993}\r\n").bytes());
    }
    (commands, replies)
}

/// Sends `commands` until the server stops accepting them, and returns the number of bytes.
async fn send(client: &mut DuplexStream, commands: &[u8]) -> usize {
    let mut sent = 0;
    while let Ok(Ok(len @ 1..)) = timeout(PATIENCE, client.write(&commands[sent..])).await {
        sent += len;
    }
    sent
}

#[tokio::test(start_paused = true)]
async fn unread_pipelines_share_a_tenth_of_the_memory_limit() {
    let node = Node::alone(LIMIT).await;
    // A large reply that has been read takes none of it.
    let mut idle = node
        .stalled(b"SETRANGE large 2000000 x\r\nGET large\r\n")
        .await;
    idle.read_exact(&mut vec![0; 2_000_000]).await.unwrap();
    let (commands, expected) = pipeline(LIMIT * 7 / 100);
    let (mut first, mut second) = (node.stalled(b"").await, node.stalled(b"").await);
    assert_eq!(send(&mut first, &commands).await, commands.len());
    let sent = send(&mut second, &commands).await;
    assert!((290_000..340_000).contains(&sent), "{sent}");

    let mut replies = vec![0; expected.len()];
    first.read_exact(&mut replies).await.unwrap();
    assert!(replies == expected);
    // That has made room for the rest of the second pipeline.
    assert_eq!(
        sent + send(&mut second, &commands[sent..]).await,
        commands.len()
    );
    second.read_exact(&mut replies).await.unwrap();
    assert!(replies == expected);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_reads_times_out_although_it_keeps_sending() {
    let node = Node::alone(LIMIT).await;
    let mut client = node.stalled(b"").await;
    let (commands, _) = pipeline(10_000);
    let mut rounds = 0;
    while send(&mut client, &commands).await == commands.len() {
        sleep(Duration::from_secs(70)).await;
        rounds += 1;
    }
    assert_eq!(rounds, 5);
}
