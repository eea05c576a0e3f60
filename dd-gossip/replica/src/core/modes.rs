//! Tells peers the settings in which members differ while a rolling restart changes them.
//!
//! A node that acknowledges from disk keeps its vote through a crash, and so promises that its disk
//! has every write for which it was counted. Its peers follow two rules, whatever their own mode:
//!
//! * They count that node only for the events that it reports on its disk. Otherwise it could crash
//!   and then outvote a write that was confirmed with a copy in its memory.
//! * While it is connected, they commit at once and report their disks to it. Otherwise it could
//!   confirm nothing until a majority had changed its mode.

use dd_gossip_sync::wire::node_state::Modes;
use dd_gossip_types::{FrameError, NodeId};

use crate::core::Core;
use crate::core::peer::control_queue::ControlFrame;

impl Core {
    /// Returns the modes to announce, or `None` if the driver has set none.
    pub(crate) fn modes(&self) -> Option<Modes> {
        let modes = Modes {
            acknowledges_from_disk: self.disk.acknowledges(),
            elects_primary: self.settings.elects_primary == Some(true),
        };
        (modes.acknowledges_from_disk || self.settings.elects_primary.is_some()).then_some(modes)
    }

    /// Implements [`Replica::announce_elections`](crate::Replica::announce_elections).
    pub(crate) fn announce_elections(&mut self, elects_primary: bool) {
        self.settings.elects_primary = Some(elects_primary);
        self.peers.queue_for_all(&ControlFrame::Features);
    }

    /// Records the `modes` that `node` has announced.
    pub(super) fn handle_modes(
        &mut self,
        node: &NodeId,
        modes: Option<Modes>,
    ) -> Result<(), FrameError> {
        let (is_reader, has_disk) = (self.is_reader(), self.disk.kept().is_some());
        let reports_to_all = self.disk.acknowledges();
        let process = self.peers.process_mut(node)?;
        process.modes = modes.filter(|_| !is_reader && !process.is_reader());
        let reports = has_disk && !reports_to_all && process.acknowledges_from_disk();
        process.control.add_if(reports, ControlFrame::Kept);
        Ok(())
    }

    /// Takes the features frame that is queued for `node`, if it announces that we acknowledge from
    /// disk. That has to precede any frame by which `node` could count us.
    pub(crate) fn take_urgent_features(&mut self, node: &NodeId) -> Option<ControlFrame> {
        let frame = ControlFrame::Features;
        if !self.disk.acknowledges() || !self.peers.process(node)?.control.contains(&frame) {
            return None;
        }
        self.peers.process_mut(node).ok()?.control.remove(&frame);
        Some(frame)
    }
}
