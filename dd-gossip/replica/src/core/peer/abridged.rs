//! Chooses whether a context is sent with its seals, and restores those that a peer has omitted.

use crdt_core::Context;
use dd_gossip_sync::wire::frame::MAX_CONTEXT;
use dd_gossip_sync::wire::sent_context::SentContext;

use crate::core::peer::{ABRIDGES_SEALS, Process};

impl Process {
    /// Returns `context` in the shortest form that the peer accepts.
    fn abridge(&self, context: &Context) -> SentContext {
        match self.features & ABRIDGES_SEALS {
            0 => context.clone().into(),
            _ => SentContext::abridged(context),
        }
    }

    /// Returns `context` for a frame that is useless unless the peer gets all of it, or `None` if
    /// it does not fit. The seals are included if the peer may lack them, and there is room.
    pub(crate) fn whole_context(&self, context: &Context) -> Option<SentContext> {
        let with_seals = SentContext::from(context.clone());
        if self.reported.seals() != context.seals() && with_seals.fits() {
            return Some(with_seals);
        }
        Some(self.abridge(context)).filter(SentContext::fits)
    }

    /// Returns as much of `context` as fits, for a frame in which any subset is true. If the seals
    /// leave no room, the running processes matter more.
    pub(crate) fn part_of_context(&self, context: &Context) -> SentContext {
        Some(self.abridge(context))
            .filter(SentContext::fits)
            .unwrap_or_else(|| context.unsealed().truncated(MAX_CONTEXT).into())
    }

    /// Restores a context that the peer has `sent`, if we know its seals. `here` is our context.
    pub(crate) fn expand(&self, sent: &SentContext, here: &Context) -> Option<Context> {
        sent.expand([here, &self.reported, &self.kept])
    }

    /// Returns whether the peer has reported that all `events` are on its disk. `here` is our
    /// context.
    pub(crate) fn has_kept(&self, events: &Context, here: &Context) -> bool {
        events.is_subset(&self.kept)
            || self
                .unexpanded_kept
                .as_ref()
                .and_then(|sent| sent.expand([events, here]))
                .is_some_and(|kept| events.is_subset(&kept))
    }
}
