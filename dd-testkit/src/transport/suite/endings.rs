//! Checks for shutdown: clean close, behaviour after close, and drop.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use dd_gossip::{SendError, Transport, TransportEvent};

use super::pair::{End, Pair, Side, accept, number_of, numbered, unexpected, within};
use super::{Clause, TransportFactory, Violation};

const LENGTH: usize = 1000;
/// Number of frames to send before closing, unless the queue fills up first.
const FRAMES: u32 = 2000;

/// Checks that a clean close delivers all accepted frames, followed by `Disconnected`, and
/// completes.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn clean_close<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let clause = Clause::CleanClose;
    let mut pair = Pair::connected(factory).await?;
    let mut sent = 0;
    while sent < FRAMES {
        match pair.left.send(numbered(sent, LENGTH)) {
            Ok(()) => sent += 1,
            Err(SendError::Full) => break,
            Err(error) => accept(clause, LENGTH, Err(error))?,
        }
    }
    let Pair {
        mut left,
        mut right,
    } = pair;
    left.transport.close();
    let (mut closed, mut ended, mut received) = (false, false, 0);
    while !(closed && ended) {
        let step = poll_fn(|cx| {
            if !closed && left.transport.poll_closed(cx).is_ready() {
                return Poll::Ready(None);
            }
            right.poll(cx).map(Some)
        });
        match within(factory, step).await {
            Some(None) => closed = true,
            Some(Some(event)) => match event? {
                TransportEvent::Frame { frame, .. } => {
                    if number_of(&frame, LENGTH) != Some(received) {
                        let what =
                            format!("expected frame {received} of {LENGTH} bytes, got another");
                        return Err(Violation::new(clause, what));
                    }
                    received += 1;
                }
                TransportEvent::Disconnected { .. } => ended = true,
                other => return Err(unexpected(clause, &other, "frames, then Disconnected")),
            },
            None => {
                let what = format!(
                    "{received} of {sent} frames of {LENGTH} bytes arrived; close completed: \
                     {closed}; peer notified: {ended}"
                );
                return Err(Violation::new(clause, what));
            }
        }
    }
    if received != sent {
        let what = format!(
            "{sent} frames of {LENGTH} bytes were accepted, but {received} arrived before the disconnect"
        );
        return Err(Violation::new(clause, what));
    }
    Ok(())
}

/// Checks that a closed transport accepts no frames and emits no events, even if some were pending
/// or the peer keeps sending. Calling `connect` or `close` again must have no effect.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn after_close<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let clause = Clause::AfterClose;
    let mut pair = Pair::connected(factory).await?;
    // Try to leave events pending on the left side.
    for number in 0..10 {
        match pair.right.send(numbered(number, LENGTH)) {
            Err(SendError::Full) => break,
            other => accept(clause, LENGTH, other)?,
        }
    }
    let address = pair.right.address.clone();
    pair.left.transport.close();
    let answer = pair.left.send(&b"late"[..]);
    if answer != Err(SendError::NotConnected) {
        let what = format!("sending after close returned {answer:?}");
        return Err(Violation::new(clause, what));
    }
    let peer = pair.right.node.clone();
    let _ = pair.left.transport.connect(&peer, &address);
    let _ = pair.right.send(numbered(10, LENGTH));
    let mut quiet = pin!(factory.sleep(factory.quiet()));
    let mut closed = false;
    let event = poll_fn(|cx| {
        while pair.right.poll(cx).is_ready() {}
        closed = closed || pair.left.transport.poll_closed(cx).is_ready();
        match pair.left.transport.poll_event(cx) {
            Poll::Ready(event) => Poll::Ready(Some(event)),
            Poll::Pending => quiet.as_mut().poll(cx).map(|()| None),
        }
    });
    if let Some(event) = event.await {
        return Err(unexpected(clause, &event, "no more events"));
    }
    pair.left.transport.close();
    let step = poll_fn(|cx| {
        while pair.right.poll(cx).is_ready() {}
        pair.left.transport.poll_closed(cx)
    });
    match within(factory, step).await {
        Some(()) => Ok(()),
        None => Err(Violation::new(clause, "close did not complete")),
    }
}

/// Checks that the peer gets `Disconnected` when a transport is dropped, and `Connected` when the
/// node restarts and dials.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn drop_ends<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let clause = Clause::DropEnds;
    let Pair { left, mut right } = Pair::connected(factory).await?;
    drop(left);
    let event = within(factory, poll_fn(|cx| right.poll(cx))).await;
    match event.transpose()? {
        Some(TransportEvent::Disconnected { .. }) => {}
        Some(other) => return Err(unexpected(clause, &other, "Disconnected")),
        None => return Err(Violation::new(clause, "the peer was not notified")),
    }
    let answer = right.send(&b"x"[..]);
    if answer != Err(SendError::NotConnected) {
        let what = format!("sending after Disconnected returned {answer:?}");
        return Err(Violation::new(Clause::NotConnected, what));
    }
    let left = End::make(factory, "a", "b")?;
    let mut pair = Pair { left, right };
    let address = pair.right.address.clone();
    pair.left.dial(&address)?;
    pair.await_connected(factory, Clause::Reconnects).await?;
    pair.round_trip(factory, Clause::Reconnects).await?;
    accept(clause, 1, pair.end(Side::Left).send(&b"x"[..]))
}
