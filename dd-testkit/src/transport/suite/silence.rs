//! The check for a peer that falls silent without closing its connection.

use std::future::poll_fn;

use dd_gossip::TransportEvent;

use super::pair::{Pair, unexpected, within};
use super::{Clause, TransportFactory, Violation};

/// Checks that a silent peer is reported as `Disconnected` within the factory's
/// [`patience`](TransportFactory::patience). [`check_all`](super::check_all) does not include this,
/// because only you can silence your transport.
///
/// The check connects the nodes `a` and `b`, calls `silence`, and from then on polls only `a`.
/// `silence` must stop everything that `b` sends without closing a connection, as a pulled cable
/// would. It can be empty if the transport only sends while it is polled.
///
/// # Errors
///
/// Returns a [`Violation`] if the transport fails the check.
pub async fn silent_peer<F: TransportFactory>(
    factory: &mut F,
    silence: impl FnOnce(&mut F),
) -> Result<(), Violation> {
    let clause = Clause::SilentPeer;
    let mut pair = Pair::connected(factory).await?;
    pair.round_trip(factory, Clause::FramesArrive).await?;
    silence(factory);
    let event = within(factory, poll_fn(|cx| pair.left.poll(cx))).await;
    match event.transpose()? {
        Some(TransportEvent::Disconnected { .. }) => Ok(()),
        Some(other) => Err(unexpected(clause, &other, "Disconnected")),
        None => {
            let patience = factory.patience();
            let what = format!("b is still connected after {patience:?}; add heartbeats");
            Err(Violation::new(clause, what))
        }
    }
}
