//! Checks for backpressure from a receiver that does not read.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use dd_gossip::{SendError, TransportEvent};

use super::pair::{Pair, Side, number_of, numbered};
use super::{Clause, TransportFactory, Violation};

const CLAUSE: Clause = Clause::BackPressure;
const LENGTH: usize = 4096;
/// Number of frames to send once the receiver reads, several times the capacity of a 1 MiB queue.
const EXTRA_FRAMES: u32 = 1000;
/// Number of `send` attempts against a full queue. Together they must produce only one `Writable`.
const TRIES: usize = 3;

/// Checks that `send` eventually returns `Full` if the peer does not read. Once it reads, each
/// stall must end with one `Writable`, and all accepted frames must arrive in order.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn back_pressure<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let mut pair = Pair::connected(factory).await?;
    let held = fill(factory, &mut pair).await?;
    read(factory, &mut pair, held).await?;
    pair.round_trip(factory, CLAUSE).await
}

/// Sends until all buffers are full, and returns the number of accepted frames.
async fn fill<F: TransportFactory>(
    factory: &F,
    pair: &mut Pair<F::Transport>,
) -> Result<u32, Violation> {
    let mut sent = 0;
    loop {
        while !pair.left.is_blocked {
            if sent as usize * LENGTH > factory.in_flight() {
                let what =
                    format!("{sent} frames of {LENGTH} bytes were accepted although none was read");
                return Err(Violation::new(CLAUSE, what));
            }
            sent += send_or_wait(pair, sent)?;
        }
        for _ in 1..TRIES {
            sent += send_or_wait(pair, sent)?;
        }
        if !becomes_writable(factory, pair).await? {
            return Ok(sent);
        }
    }
}

/// Sends frame `number`. Returns 1 if it was accepted, or 0 if the queue is full.
fn send_or_wait<T: dd_gossip::Transport>(
    pair: &mut Pair<T>,
    number: u32,
) -> Result<u32, Violation> {
    match pair.left.send(numbered(number, LENGTH)) {
        Ok(()) => Ok(1),
        Err(SendError::Full) => Ok(0),
        Err(error) => {
            let what = format!("frame {number} of {LENGTH} bytes was rejected: {error}");
            Err(Violation::new(CLAUSE, what))
        }
    }
}

/// Returns true if the left side becomes writable without the peer reading, because lower-level
/// buffers still had room. Polls only the left side.
async fn becomes_writable<F: TransportFactory>(
    factory: &F,
    pair: &mut Pair<F::Transport>,
) -> Result<bool, Violation> {
    let mut quiet = pin!(factory.sleep(factory.quiet()));
    let event = poll_fn(|cx| match pair.left.poll(cx) {
        Poll::Ready(event) => Poll::Ready(event.map(Some)),
        Poll::Pending => quiet.as_mut().poll(cx).map(|()| Ok(None)),
    });
    match event.await? {
        None => Ok(false),
        Some(TransportEvent::Writable { .. }) => Ok(true),
        Some(other) => Err(super::pair::unexpected(CLAUSE, &other, "Writable")),
    }
}

/// Receives the `held` buffered frames, and further frames that are sent in the meantime.
async fn read<F: TransportFactory>(
    factory: &F,
    pair: &mut Pair<F::Transport>,
    held: u32,
) -> Result<(), Violation> {
    let (mut sent, mut received) = (held, 0);
    while received < held + EXTRA_FRAMES || pair.left.is_blocked {
        while sent < held + EXTRA_FRAMES && !pair.left.is_blocked {
            sent += send_or_wait(pair, sent)?;
        }
        match pair.either(factory).await? {
            Some((Side::Right, TransportEvent::Frame { frame, .. })) => {
                if number_of(&frame, LENGTH) != Some(received) {
                    let what = format!("expected frame {received} of {LENGTH} bytes, got another");
                    return Err(Violation::new(CLAUSE, what));
                }
                received += 1;
            }
            Some((Side::Left, TransportEvent::Writable { .. })) => {}
            Some((_, other)) => return Err(super::pair::unexpected(CLAUSE, &other, "a frame")),
            None if pair.left.is_blocked => {
                let what = format!("no Writable after Full, although {received} frames were read");
                return Err(Violation::new(CLAUSE, what));
            }
            None => {
                let what = format!(
                    "{sent} frames of {LENGTH} bytes were accepted, but {received} arrived"
                );
                return Err(Violation::new(CLAUSE, what));
            }
        }
    }
    Ok(())
}
