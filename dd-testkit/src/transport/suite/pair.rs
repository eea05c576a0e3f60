//! A pair of transports whose events are checked for correct ordering.
//!
//! Waiting on one side polls both, because a transport may only make progress while it is polled.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use dd_gossip::{NodeId, SendError, Transport, TransportEvent};

use super::{Clause, TransportFactory, Violation};

const MARKER: &[u8] = b"marker";

/// Selects one transport of the pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

/// A transport and the observed state of its connection to the other side.
pub(super) struct End<T> {
    pub(super) transport: T,
    pub(super) node: NodeId,
    pub(super) address: String,
    other: NodeId,
    connected: bool,
    /// Whether `send` returned `Full` and no `Writable` has arrived since.
    pub(super) is_blocked: bool,
    events: VecDeque<TransportEvent>,
}

pub(super) struct Pair<T> {
    pub(super) left: End<T>,
    pub(super) right: End<T>,
}

pub(super) fn node(name: &str) -> Result<NodeId, Violation> {
    name.parse()
        .map_err(|error| Violation::new(Clause::Connects, format!("{name}: {error}")))
}

/// Awaits `future`, or returns `None` after the factory's timeout.
pub(super) async fn within<F: TransportFactory, R>(
    factory: &F,
    future: impl Future<Output = R>,
) -> Option<R> {
    let mut future = pin!(future);
    let mut limit = pin!(factory.sleep(factory.patience()));
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => limit.as_mut().poll(cx).map(|()| None),
    })
    .await
}

impl<T: Transport> End<T> {
    pub(super) fn make<F>(factory: &mut F, name: &str, other: &str) -> Result<Self, Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        let (own, other) = (node(name)?, node(other)?);
        let (transport, address) = factory.make(&own);
        Ok(Self {
            transport,
            node: own,
            address,
            other,
            connected: false,
            is_blocked: false,
            events: VecDeque::new(),
        })
    }

    /// Dials the other side at `address`.
    pub(super) fn dial(&mut self, address: &str) -> Result<(), Violation> {
        self.transport
            .connect(&self.other, address)
            .map_err(|error| Violation::new(Clause::Addresses, error.to_string()))
    }

    /// Sends `frame` to the other side.
    pub(super) fn send(&mut self, frame: impl Into<Bytes>) -> Result<(), SendError> {
        let result = self.transport.send(&self.other, frame.into());
        self.is_blocked |= result == Err(SendError::Full);
        result
    }

    /// Polls for this side's next event and checks its ordering.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<TransportEvent, Violation>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(Ok(event));
        }
        self.poll_transport(cx)
    }

    fn poll_transport(&mut self, cx: &mut Context<'_>) -> Poll<Result<TransportEvent, Violation>> {
        loop {
            let event = std::task::ready!(self.transport.poll_event(cx));
            if matches!(event, TransportEvent::Refused { .. }) {
                continue;
            }
            return Poll::Ready(self.check(&event).map(|()| event));
        }
    }

    fn check(&mut self, event: &TransportEvent) -> Result<(), Violation> {
        let wrong = |clause, what: &str| {
            let event = describe(event);
            Err(Violation::new(
                clause,
                format!("{}: {event} {what}", self.node),
            ))
        };
        let (peer, opens) = match event {
            TransportEvent::Connected { peer } => (peer, true),
            TransportEvent::Frame { peer, .. }
            | TransportEvent::Writable { peer }
            | TransportEvent::Disconnected { peer, .. } => (peer, false),
            _ => return Ok(()),
        };
        if *peer != self.other {
            return wrong(Clause::EventOrder, "from an unknown node");
        }
        match (opens, self.connected) {
            (true, true) => return wrong(Clause::EventOrder, "while connected"),
            (false, false) => return wrong(Clause::EventOrder, "while not connected"),
            _ => {}
        }
        match event {
            TransportEvent::Frame { frame, .. } => {
                if frame.is_empty() || frame.len() > dd_gossip::MAX_FRAME {
                    return wrong(Clause::FrameSizes, "with an invalid size");
                }
            }
            TransportEvent::Writable { .. } => {
                if !self.is_blocked {
                    return wrong(Clause::BackPressure, "without Full since the last one");
                }
                self.is_blocked = false;
            }
            _ => {
                self.connected = opens;
                self.is_blocked = false;
            }
        }
        Ok(())
    }
}

impl<T: Transport> Pair<T> {
    /// Creates two unconnected transports.
    pub(super) fn unconnected<F>(factory: &mut F) -> Result<Self, Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        Ok(Self {
            left: End::make(factory, "a", "b")?,
            right: End::make(factory, "b", "a")?,
        })
    }

    /// Creates two transports and connects them by dialling from the left.
    pub(super) async fn connected<F>(factory: &mut F) -> Result<Self, Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        let mut pair = Self::unconnected(factory)?;
        let address = pair.right.address.clone();
        pair.left.dial(&address)?;
        pair.await_connected(factory, Clause::Connects).await?;
        Ok(pair)
    }

    /// Waits for the next event on each side, which must be `Connected`.
    pub(super) async fn await_connected<F>(
        &mut self,
        factory: &F,
        clause: Clause,
    ) -> Result<(), Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        for side in [Side::Left, Side::Right] {
            let event = self.event(factory, side, clause, "Connected").await?;
            if !matches!(event, TransportEvent::Connected { .. }) {
                return Err(unexpected(clause, &event, "Connected"));
            }
        }
        Ok(())
    }

    pub(super) fn end(&mut self, side: Side) -> &mut End<T> {
        match side {
            Side::Left => &mut self.left,
            Side::Right => &mut self.right,
        }
    }

    /// Waits for the next event on `side`, buffering the other side's events.
    pub(super) async fn event<F>(
        &mut self,
        factory: &F,
        side: Side,
        clause: Clause,
        awaited: &str,
    ) -> Result<TransportEvent, Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        let event = within(factory, poll_fn(|cx| self.poll_side(side, cx))).await;
        event.unwrap_or_else(|| {
            let node = &self.end(side).node;
            Err(Violation::new(
                clause,
                format!("{node}: timed out waiting for {awaited}"),
            ))
        })
    }

    fn poll_side(
        &mut self,
        side: Side,
        cx: &mut Context<'_>,
    ) -> Poll<Result<TransportEvent, Violation>> {
        let (own, other) = match side {
            Side::Left => (&mut self.left, &mut self.right),
            Side::Right => (&mut self.right, &mut self.left),
        };
        while let Poll::Ready(event) = other.poll_transport(cx) {
            match event {
                Ok(event) => other.events.push_back(event),
                Err(violation) => return Poll::Ready(Err(violation)),
            }
        }
        own.poll(cx)
    }

    /// Waits for the next event on either side. Returns `None` on timeout.
    pub(super) async fn either<F>(
        &mut self,
        factory: &F,
    ) -> Result<Option<(Side, TransportEvent)>, Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        let event = poll_fn(|cx| {
            if let Poll::Ready(event) = self.left.poll(cx) {
                return Poll::Ready(event.map(|event| (Side::Left, event)));
            }
            let event = self.right.poll(cx);
            event.map(|event| event.map(|event| (Side::Right, event)))
        });
        within(factory, event).await.transpose()
    }

    /// Waits for a frame of `length` bytes on `side`. Any other event violates `clause`.
    pub(super) async fn frame<F>(
        &mut self,
        factory: &F,
        side: Side,
        clause: Clause,
        length: usize,
    ) -> Result<Bytes, Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        let awaited = format!("a frame of {length} bytes");
        match self.event(factory, side, clause, &awaited).await? {
            TransportEvent::Frame { frame, .. } => Ok(frame),
            other => Err(unexpected(clause, &other, &awaited)),
        }
    }

    /// Sends a marker frame in each direction and expects it as the next event. This exposes any
    /// spurious events queued before it.
    pub(super) async fn round_trip<F>(
        &mut self,
        factory: &F,
        clause: Clause,
    ) -> Result<(), Violation>
    where
        F: TransportFactory<Transport = T>,
    {
        for (from, to) in [(Side::Left, Side::Right), (Side::Right, Side::Left)] {
            accept(clause, MARKER.len(), self.end(from).send(MARKER))?;
            let frame = self.frame(factory, to, clause, MARKER.len()).await?;
            if frame != MARKER {
                let what = format!("an unexpected frame of {} bytes", frame.len());
                return Err(Violation::new(clause, what));
            }
        }
        Ok(())
    }
}

/// Turns the error from sending a frame of `length` bytes into a violation of `clause`.
pub(super) fn accept(
    clause: Clause,
    length: usize,
    sent: Result<(), SendError>,
) -> Result<(), Violation> {
    sent.map_err(|error| {
        let what = format!("a frame of {length} bytes was rejected: {error}");
        Violation::new(clause, what)
    })
}

pub(super) fn unexpected(clause: Clause, event: &TransportEvent, awaited: &str) -> Violation {
    let event = describe(event);
    Violation::new(clause, format!("got {event}, expected {awaited}"))
}

fn describe(event: &TransportEvent) -> String {
    match event {
        TransportEvent::Frame { peer, frame } => {
            format!("a frame of {} bytes from {peer}", frame.len())
        }
        other => format!("{other:?}"),
    }
}

/// Builds a frame of `length` bytes (at least 4) that starts with `number` and is padded with its
/// low byte.
pub(super) fn numbered(number: u32, length: usize) -> Vec<u8> {
    let mut frame = vec![number as u8; length];
    frame[..4].copy_from_slice(&number.to_be_bytes());
    frame
}

/// Returns the number of a frame built by [`numbered`], or `None` if it is corrupt.
pub(super) fn number_of(frame: &[u8], length: usize) -> Option<u32> {
    let (number, _) = frame.split_first_chunk()?;
    let number = u32::from_be_bytes(*number);
    (frame == numbered(number, length)).then_some(number)
}
