//! Recognises long and interrupted syncs in the frames that a link delivers.
//!
//! Their receiver keeps its read replicas waiting, and may report `syncing`. The load on the link
//! does not reveal them, because a fault can fall between two frames of any sync.

use std::time::Duration;

use dd_gossip::carries_data;

/// A sync counts as long once it has been open for this time.
const LONG_SYNC: Duration = Duration::from_millis(50);
/// The flag of a data frame that belongs to a push.
const PUSH: u8 = 1;
/// The flag of the last data frame of a sync.
const ENDS_SYNC: u8 = 0b1000;

/// The syncs and reconciliations in one direction of a link.
#[derive(Default)]
pub(crate) struct Syncs {
    /// When the first and the latest frame of the unfinished sync arrived.
    open: Option<(Duration, Duration)>,
    /// When the last frame of the latest long sync before it arrived.
    long_until: Option<Duration>,
}

impl Syncs {
    /// Records that `frame` has arrived.
    pub(crate) fn observe(&mut self, now: Duration, frame: &[u8]) {
        let Some((is_first, flags)) = header(frame).filter(|(_, flags)| flags & PUSH == 0) else {
            return;
        };
        if is_first {
            self.close(now);
        }
        self.open.get_or_insert((now, now)).1 = now;
        if flags & ENDS_SYNC != 0 {
            self.close(now);
        }
    }

    /// Returns when the latest frame of a long or interrupted sync arrived.
    pub(crate) fn long_until(&self, now: Duration) -> Option<Duration> {
        let long = self.open.filter(|(first, _)| *first + LONG_SYNC <= now);
        long.map(|(_, latest)| latest).or(self.long_until)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    fn close(&mut self, now: Duration) {
        self.long_until = self.long_until(now);
        self.open = None;
    }
}

/// Returns whether a data frame is the first of its sync, and its flags. The layout is described in
/// `wire/frame.rs` of `dd-gossip`.
fn header(frame: &[u8]) -> Option<(bool, u8)> {
    let length = frame.get(2..).filter(|_| carries_data(frame))?;
    let sync = skip_varint(length)?.get(size_of::<u64>()..)?;
    let number = skip_varint(sync)?;
    Some((*number.first()? == 0, *skip_varint(number)?.first()?))
}

fn skip_varint(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(bytes.iter().position(|byte| *byte < 0x80)? + 1..)
}
