//! Frames, including event logs, as a replica receives them.
//!
//! The first byte selects the state of the receiver. Each piece after it is one byte of delay and a
//! frame.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::limits::MIN_CHUNK;
use dd_gossip::{Config, Consistency, FrameError, NodeId, Replica, Time, membership_message};
use dd_testkit::net::{WALL, config, node};

use crate::history::{self, WRITES};
use crate::pieces;

/// The unit of a delay.
const TICK: Duration = Duration::from_millis(50);
/// The delay between two rounds of a conversation, in ticks.
const ROUND: u8 = 20;
/// The number of frames after which a replica without input is considered never to stop sending.
const MAX_REPLIES: usize = 10_000;

/// One end of a connection.
struct End {
    replica: Replica,
    peer: NodeId,
    now: Time,
}

impl End {
    fn new(name: &str, peer: &str, chunk: Option<usize>) -> Self {
        let config = config(name, &["a", "b"]);
        let chunk = chunk.unwrap_or(config.chunk);
        let (now, peer) = (Time::ZERO, node(peer));
        let mut replica = Replica::new(Config { chunk, ..config }, now);
        replica.set_wall(now, WALL);
        replica.handle_connected(now, &peer);
        Self { replica, peer, now }
    }

    fn fork(&self) -> Self {
        Self {
            replica: self.replica.fork(),
            peer: self.peer.clone(),
            now: self.now,
        }
    }

    /// Waits for `ticks`, handles `frame` unless it is empty, and returns the frames to send.
    fn step(&mut self, ticks: u8, frame: &[u8]) -> Result<Vec<Bytes>, FrameError> {
        self.now = self.now + TICK * ticks.into();
        if self.replica.poll_timeout() <= self.now {
            self.replica.handle_timeout(self.now);
        }
        let frame = Bytes::copy_from_slice(frame);
        if let Some(message) = membership_message(&frame) {
            message?;
        } else if !frame.is_empty() {
            self.replica.handle_frame(self.now, &self.peer, &frame)?;
        }
        while self.replica.poll_event().is_some() {}
        let replies = std::iter::from_fn(|| self.replica.poll_transmit(self.now, &self.peer));
        let replies: Vec<_> = replies.take(MAX_REPLIES).collect();
        assert!(replies.len() < MAX_REPLIES, "the replica keeps sending");
        Ok(replies)
    }
}

/// Lets `a` and `b` talk for `rounds`, and returns the pieces that `a` received.
fn converse(a: &mut End, b: &mut End, rounds: usize) -> Vec<Vec<u8>> {
    let valid = "a replica accepts the frames of its peer";
    let mut received = Vec::new();
    for _ in 0..rounds {
        received.push(vec![ROUND]);
        let mut for_b = a.step(ROUND, &[]).expect(valid);
        let mut for_a = b.step(ROUND, &[]).expect(valid);
        while !for_a.is_empty() || !for_b.is_empty() {
            for frame in for_a.drain(..) {
                received.push([&[0], &frame[..]].concat());
                for_b.extend(a.step(0, &frame).expect(valid));
            }
            for frame in for_b.drain(..) {
                for_a.extend(b.step(0, &frame).expect(valid));
            }
        }
    }
    received
}

/// Pairs of a receiver and its peer: new or in sync, with large or small chunks, and with or
/// without event logs.
static STARTS: LazyLock<Vec<(End, End)>> = LazyLock::new(|| {
    let mut starts = Vec::new();
    for (chunk, has_logs) in [(None, true), (Some(MIN_CHUNK), true), (None, false)] {
        let (mut a, mut b) = (End::new("a", "b", chunk), End::new("b", "a", chunk));
        if !has_logs {
            b.replica.disable_event_logs();
        }
        starts.push((a.fork(), b.fork()));
        for write in &WRITES[..4] {
            history::apply(&mut a.replica, a.now, *write);
        }
        converse(&mut a, &mut b, 2);
        starts.push((a, b));
    }
    starts
});

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (start, (a, b)) in (0..).zip(&*STARTS) {
        for writes in WRITES.chunks(1).chain([WRITES]) {
            let (mut a, mut b) = (a.fork(), b.fork());
            for write in writes {
                history::apply(&mut b.replica, b.now, *write);
            }
            let mut rounds = 1;
            if writes.len() > 1 {
                // Add the frames of quorums, expiry and tombstone collection.
                let room = "there is no other barrier";
                b.replica.begin_confirm_at(Consistency::All).expect(room);
                b.replica.begin_refresh().expect(room);
                rounds = 10;
            }
            let received = converse(&mut a, &mut b, rounds);
            seeds.push([vec![start], pieces::join(&received)].concat());
        }
    }
    seeds
}

pub(crate) fn run(input: &[u8]) {
    let Some((start, input)) = input.split_first() else {
        return;
    };
    let start = &STARTS[usize::from(*start) % STARTS.len()].0;
    let mut end = start.fork();
    for piece in pieces::split(input) {
        let (ticks, frame) = piece.split_first().unwrap_or((&0, &[]));
        if end.step(*ticks, frame).is_err() {
            end.replica.handle_disconnected(end.now, &end.peer);
            break;
        }
    }
    if end.replica.context() != start.replica.context() {
        history::check(&mut end.replica);
    }
}
