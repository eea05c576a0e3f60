//! Checks for frame delivery on an established connection.

use dd_gossip::{MAX_FRAME, SendError, TransportEvent};

use super::pair::{Pair, Side, accept, number_of, numbered};
use super::{Clause, TransportFactory, Violation};

/// Number of frames per burst, few enough to fit in any reasonable queue.
const FRAMES: u32 = 100;
const LENGTH: usize = 200;

/// Checks that frames arrive intact, in order and exactly once, in both directions.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn in_order<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let mut pair = Pair::connected(factory).await?;
    for (from, to) in [(Side::Left, Side::Right), (Side::Right, Side::Left)] {
        let mut sent = 0;
        let mut received = Vec::new();
        while received.len() < FRAMES as usize {
            while sent < FRAMES && !pair.end(from).is_blocked {
                match pair.end(from).send(numbered(sent, LENGTH)) {
                    Ok(()) => sent += 1,
                    Err(SendError::Full) => {}
                    Err(error) => accept(Clause::FramesArrive, LENGTH, Err(error))?,
                }
            }
            match pair.either(factory).await? {
                Some((side, TransportEvent::Frame { frame, .. })) if side == to => {
                    received.push(number_of(&frame, LENGTH).ok_or_else(|| {
                        Violation::new(
                            Clause::FramesWhole,
                            format!(
                                "a frame of {} bytes matches none that was sent",
                                frame.len()
                            ),
                        )
                    })?);
                }
                Some((_, TransportEvent::Writable { .. })) => {}
                Some((_, other)) => {
                    let what = super::pair::unexpected(Clause::FramesArrive, &other, "a frame");
                    return Err(what);
                }
                None => break,
            }
        }
        check_sequence(received)?;
    }
    pair.round_trip(factory, Clause::FramesInOrder).await
}

/// Checks the received frame numbers, distinguishing loss from duplication and reordering.
fn check_sequence(received: Vec<u32>) -> Result<(), Violation> {
    if received.iter().copied().eq(0..FRAMES) {
        return Ok(());
    }
    let mut sorted = received.clone();
    sorted.sort_unstable();
    sorted.dedup();
    if sorted.len() < received.len() {
        return Err(Violation::new(
            Clause::FramesInOrder,
            format!("a frame of {LENGTH} bytes arrived twice"),
        ));
    }
    if let Some(lost) = (0..FRAMES).find(|number| sorted.binary_search(number).is_err()) {
        let what = format!("frame {lost} of {FRAMES}, with {LENGTH} bytes, did not arrive");
        return Err(Violation::new(Clause::FramesArrive, what));
    }
    let at = received.iter().zip(0..).find(|(got, at)| **got != *at);
    let what =
        at.map(|(got, at)| format!("frame {got} of {LENGTH} bytes arrived before frame {at}"));
    Err(Violation::new(
        Clause::FramesInOrder,
        what.unwrap_or_default(),
    ))
}

/// Checks that frames of 1 and `MAX_FRAME` bytes arrive, and that frames of 0 and `MAX_FRAME + 1`
/// bytes are rejected with their size without breaking the connection.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn sizes<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    let mut pair = Pair::connected(factory).await?;
    for length in [0, MAX_FRAME + 1] {
        let answer = pair.left.send(vec![7; length]);
        if answer != Err(SendError::Size(length)) {
            let what = format!("sending a frame of {length} bytes returned {answer:?}");
            return Err(Violation::new(Clause::FrameSizes, what));
        }
    }
    for length in [1, MAX_FRAME] {
        let frame = vec![length as u8 | 1; length];
        accept(Clause::FrameSizes, length, pair.left.send(frame.clone()))?;
        let arrived = pair
            .frame(factory, Side::Right, Clause::FrameSizes, length)
            .await?;
        if arrived != frame {
            let what = format!("a frame of {length} bytes arrived corrupted");
            return Err(Violation::new(Clause::FramesWhole, what));
        }
    }
    pair.round_trip(factory, Clause::FrameSizes).await
}

/// Checks that the frame and byte counts include accepted and delivered frames, but not rejected
/// ones.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn stats<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    use dd_gossip::Transport;

    let mut pair = Pair::connected(factory).await?;
    let stranger = super::pair::node("c")?;
    for number in 0..10 {
        accept(
            Clause::Stats,
            LENGTH,
            pair.left.send(numbered(number, LENGTH)),
        )?;
        let _ = pair.left.send(Vec::new());
        let _ = pair.left.transport.send(&stranger, vec![1].into());
        pair.frame(factory, Side::Right, Clause::Stats, LENGTH)
            .await?;
    }
    let (left, right) = (pair.left.transport.stats(), pair.right.transport.stats());
    let counts = [
        ("frames_sent", left.frames_sent, 10),
        ("bytes_sent", left.bytes_sent, 10 * LENGTH as u64),
        ("frames_received", right.frames_received, 10),
        ("bytes_received", right.bytes_received, 10 * LENGTH as u64),
        ("frames_sent of the receiver", right.frames_sent, 0),
        ("frames_received of the sender", left.frames_received, 0),
    ];
    for (name, counted, actual) in counts {
        if counted != actual {
            let what = format!("{name} is {counted}, expected {actual}");
            return Err(Violation::new(Clause::Stats, what));
        }
    }
    Ok(())
}
