//! Checks for connection setup, deduplication and reconnection.

use dd_gossip::{SendError, Transport, TransportEvent};

use super::pair::{End, Pair, Side, accept, node, unexpected};
use super::{Clause, TransportFactory, Violation};

/// Number of simultaneous dial attempts, enough to expose a race.
const DIALS: usize = 10;
/// Number of round trips that gives a duplicate connection time to appear.
const ROUND_TRIPS: usize = 20;

/// Checks that, without a connection, frames are rejected and `disconnect` is a no-op.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn not_connected<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let mut pair = Pair::unconnected(factory)?;
    let stranger = node("c")?;
    refused(&mut pair.left, "before any connect")?;
    pair.left.transport.disconnect(&stranger, "no reason");
    let address = pair.right.address.clone();
    pair.left.dial(&address)?;
    pair.await_connected(factory, Clause::Connects).await?;
    let answer = pair.left.transport.send(&stranger, vec![1].into());
    if answer != Err(SendError::NotConnected) {
        let what = format!("sending to an unknown node returned {answer:?}");
        return Err(Violation::new(Clause::NotConnected, what));
    }
    pair.left.transport.disconnect(&stranger, "no reason");
    pair.round_trip(factory, Clause::NotConnected).await
}

fn refused<T: Transport>(end: &mut End<T>, when: &str) -> Result<(), Violation> {
    match end.send(&b"x"[..]) {
        Err(SendError::NotConnected) => Ok(()),
        answer => {
            let what = format!("sending {when} returned {answer:?}");
            Err(Violation::new(Clause::NotConnected, what))
        }
    }
}

/// Checks that a malformed address is rejected immediately, and that a new address replaces the
/// previous one.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn addresses<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let mut pair = Pair::unconnected(factory)?;
    let bad = factory.bad_address();
    let other = pair.right.node.clone();
    if pair.left.transport.connect(&other, &bad).is_ok() {
        let what = format!("the address {bad:?} was accepted");
        return Err(Violation::new(Clause::Addresses, what));
    }
    // Restart the right side, then dial its old address followed by its new one.
    let previous = std::mem::take(&mut pair.right.address);
    let End { transport, .. } = pair.right;
    drop(transport);
    pair.right = End::make(factory, "b", "a")?;
    pair.left.dial(&previous)?;
    let address = pair.right.address.clone();
    pair.left.dial(&address)?;
    pair.await_connected(factory, Clause::Addresses).await?;
    pair.left.dial(&address)?;
    pair.round_trip(factory, Clause::Addresses).await
}

/// Checks that after a simultaneous dial each side gets one `Connected`, and the connection stays
/// up.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn both_dial<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    for _ in 0..DIALS {
        let mut pair = Pair::unconnected(factory)?;
        let (left, right) = (pair.left.address.clone(), pair.right.address.clone());
        pair.left.dial(&right)?;
        pair.right.dial(&left)?;
        once(factory, &mut pair)
            .await
            .map_err(|violation| match violation.clause {
                Clause::EventOrder => Violation::new(Clause::OneConnection, violation.what),
                _ => violation,
            })?;
    }
    Ok(())
}

async fn once<F: TransportFactory>(
    factory: &F,
    pair: &mut Pair<F::Transport>,
) -> Result<(), Violation> {
    pair.await_connected(factory, Clause::OneConnection).await?;
    for _ in 0..ROUND_TRIPS {
        pair.round_trip(factory, Clause::OneConnection).await?;
    }
    Ok(())
}

/// Checks that a connection closed by either side is re-established, that the peer learns the
/// reason, and that no old frames arrive after `Disconnected`.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn reconnects<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    const REASON: &str = "a frame that must be rejected";

    let mut pair = Pair::connected(factory).await?;
    for side in [Side::Left, Side::Right] {
        let previous = &b"of the former connection"[..];
        accept(Clause::Reconnects, previous.len(), pair.left.send(previous))?;
        accept(
            Clause::Reconnects,
            previous.len(),
            pair.right.send(previous),
        )?;
        let end = pair.end(side);
        let peer = match side {
            Side::Left => node("b")?,
            Side::Right => node("a")?,
        };
        end.transport.disconnect(&peer, REASON);
        for (at, expects_reason) in [
            (Side::Left, side != Side::Left),
            (Side::Right, side != Side::Right),
        ] {
            let reason = await_disconnect(factory, &mut pair, at).await?;
            if expects_reason && !reason.contains(REASON) {
                let what = format!("the peer got the reason {reason:?}, expected {REASON:?}");
                return Err(Violation::new(Clause::Reconnects, what));
            }
        }
        pair.await_connected(factory, Clause::Reconnects).await?;
        // This fails if a frame from the old connection arrives.
        pair.round_trip(factory, Clause::EventOrder).await?;
    }
    Ok(())
}

/// Waits for the next `Disconnected`, skipping frames, and returns its reason.
async fn await_disconnect<F: TransportFactory>(
    factory: &F,
    pair: &mut Pair<F::Transport>,
    side: Side,
) -> Result<String, Violation> {
    let clause = Clause::Reconnects;
    loop {
        match pair.event(factory, side, clause, "Disconnected").await? {
            TransportEvent::Disconnected { reason, .. } => return Ok(reason),
            TransportEvent::Frame { .. } => {}
            other => return Err(unexpected(clause, &other, "Disconnected")),
        }
    }
}
