//! Timing settings for failure detection, and the grace period for removed members.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use dd_gossip_types::{ConfigError, check_intervals};
use foca::PeriodicParams;

/// Maximum size of a lossy message in bytes. It must fit in one packet along with QUIC's overhead.
pub const MAX_PACKET: usize = 1100;

/// Number of peers that are asked to probe an unresponsive node indirectly.
const INDIRECT_PROBES: NonZeroUsize = NonZeroUsize::new(3).expect("3 is not 0");
/// How many times each node retransmits an update. In a 100-node cluster with 50% packet loss,
/// about one node in 20,000 then misses the update and has to detect the change itself.
const TRANSMISSIONS: NonZeroU8 = NonZeroU8::new(20).expect("20 is not 0");
const ONE: NonZeroUsize = NonZeroUsize::new(1).expect("1 is not 0");

/// Timing settings for failure detection and member removal.
///
/// [`SwimTiming::default`] suits a local network, and declares a failed node down after about 6 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SwimTiming {
    /// The interval between probes, each of which targets one member. Default: 1 s.
    pub probe: Duration,
    /// How long to wait for a probe response before asking other nodes to probe indirectly. Must be
    /// at most a third of `probe`. Default: 300 ms.
    pub answer: Duration,
    /// How long a suspected member has to refute the suspicion before it is declared down. Default:
    /// 5 s.
    pub suspect: Duration,
    /// The interval for gossiping updates, in addition to piggybacking them on probes. Default: 200
    /// ms.
    pub gossip: Duration,
    /// How long a removed member may still return and have its writes merged. Default: 24 h.
    ///
    /// No departed incarnation is sealed (has its events declared final) during this period. A
    /// member that returns later is reset and loses its unreplicated writes. After a second such
    /// period, the member is forgotten.
    ///
    /// This is not a timeout for members that are down. They are never removed for silence alone,
    /// but are logged once per period.
    pub remove_after: Duration,
}

impl Default for SwimTiming {
    fn default() -> Self {
        Self {
            probe: Duration::from_secs(1),
            answer: Duration::from_millis(300),
            suspect: Duration::from_secs(5),
            gossip: Duration::from_millis(200),
            remove_after: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl SwimTiming {
    /// Checks that the settings are consistent.
    ///
    /// Each duration must be between [`MIN_INTERVAL`](dd_gossip_types::MIN_INTERVAL) and
    /// [`MAX_INTERVAL`](dd_gossip_types::MAX_INTERVAL). `answer` must be at most a third of
    /// `probe`, and `suspect` must be at least `probe`.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] that names the invalid setting and its requirement.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check_intervals([
            ("membership.probe", self.probe),
            ("membership.answer", self.answer),
            ("membership.suspect", self.suspect),
            ("membership.gossip", self.gossip),
            ("membership.remove_after", self.remove_after),
        ])?;
        let rule = "must be at most a third of membership.probe";
        ConfigError::unless(self.answer * 3 <= self.probe, "membership.answer", rule)?;
        let rule = "must not be shorter than membership.probe";
        ConfigError::unless(self.suspect >= self.probe, "membership.suspect", rule)
    }

    pub(super) fn foca(&self) -> foca::Config {
        let every = |frequency, num_members| {
            Some(PeriodicParams {
                frequency,
                num_members,
            })
        };
        let mut config = foca::Config::simple();
        config.probe_period = self.probe;
        config.probe_rtt = self.answer;
        config.num_indirect_probes = INDIRECT_PROBES;
        config.max_transmissions = TRANSMISSIONS;
        config.suspect_to_down_after = self.suspect;
        config.remove_down_after = Some(self.remove_after);
        config.max_packet_size = NonZeroUsize::new(MAX_PACKET - 1).unwrap_or(ONE);
        config.notify_down_members = true;
        config.periodic_announce = every(self.probe * 30, ONE);
        config.periodic_announce_to_down_members = every(self.probe * 30, ONE);
        config.periodic_gossip = every(self.gossip, INDIRECT_PROBES);
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_timings_are_rejected() {
        let defaults = SwimTiming::default();
        assert_eq!(defaults.validate(), Ok(()));
        let millis = Duration::from_millis;
        type Change = fn(&mut SwimTiming);
        let wrong: [(Change, &str); 7] = [
            (|timing| timing.probe = Duration::ZERO, "membership.probe"),
            (|timing| timing.probe = Duration::MAX, "membership.probe"),
            (|timing| timing.answer = Duration::ZERO, "membership.answer"),
            (
                |timing| timing.answer = timing.probe / 3 + Duration::from_nanos(1),
                "membership.answer",
            ),
            (
                |timing| timing.suspect = timing.probe / 2,
                "membership.suspect",
            ),
            (|timing| timing.gossip = Duration::ZERO, "membership.gossip"),
            (
                |timing| timing.remove_after = Duration::MAX,
                "membership.remove_after",
            ),
        ];
        for (change, setting) in wrong {
            let mut timing = defaults;
            change(&mut timing);
            assert_eq!(timing.validate().unwrap_err().setting, setting);
        }
        let timing = SwimTiming {
            probe: millis(30),
            answer: millis(10),
            ..defaults
        };
        assert_eq!(timing.validate(), Ok(()));
    }
}
