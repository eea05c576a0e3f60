//! Statistics on commands, errors and traffic, for `INFO`.
//!
//! Each connection counts on its own, so connections never contend. `INFO` adds up the open
//! connections and the totals of the closed ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

/// Maximum number of distinct error codes to count, because scripts can invent any number of them.
const MAX_ERROR_CODES: usize = 128;
/// Maximum length of an error code in bytes. Longer ones count as `ERR`.
const MAX_CODE_LEN: usize = 32;
/// The codes of the server's own error replies. Scripts can add others.
const SERVER_ERROR_CODES: [&str; 18] = [
    "BUSY",
    "BUSYGROUP",
    "BUSYKEY",
    "ERR",
    "EXECABORT",
    "INVALIDOBJ",
    "LOADING",
    "NOAUTH",
    "NOGROUP",
    "NOPERM",
    "NOPROTO",
    "NOSCRIPT",
    "NOTBUSY",
    "OOM",
    "READONLY",
    "UNBLOCKED",
    "WRONGPASS",
    "WRONGTYPE",
];
/// Minimum time over which the traffic rates are averaged.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// The statistics of one command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommandStats {
    pub(crate) calls: u64,
    pub(crate) time: Duration,
    /// Calls that were refused before they ran. They are not included in `calls`.
    pub(crate) rejected: u64,
    /// Calls that ran and replied with an error.
    pub(crate) failed: u64,
}

impl CommandStats {
    pub(crate) fn add(&mut self, other: Self) {
        self.calls += other.calls;
        self.time += other.time;
        self.rejected += other.rejected;
        self.failed += other.failed;
    }
}

/// The statistics of any number of connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) commands: FxHashMap<&'static str, CommandStats>,
    /// Number of error replies by code.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Number of error replies, including those whose code was not recorded.
    pub(crate) error_replies: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl Totals {
    /// Adds a count of zero for each of `commands`, and each of the server's error codes, that has
    /// no count yet. Prometheus sees no increase in the first sample of a series, so a series that
    /// only appeared with its first events would hide them.
    pub(crate) fn add_zeros(&mut self, commands: &[&'static str]) {
        for name in commands {
            self.commands.entry(name).or_default();
        }
        for code in SERVER_ERROR_CODES {
            self.errors.entry(code.to_owned()).or_default();
        }
    }

    fn add_errors(&mut self, code: &str, count: u64) {
        if let Some(total) = self.errors.get_mut(code) {
            *total += count;
        } else if self.errors.len() < MAX_ERROR_CODES {
            self.errors.insert(code.to_owned(), count);
        }
    }
}

/// The statistics of one connection.
#[derive(Debug, Default)]
pub(crate) struct ClientStats {
    calls: Mutex<Calls>,
    pub(crate) input_bytes: AtomicU64,
    pub(crate) output_bytes: AtomicU64,
}

/// The statistics of one connection's commands and errors.
#[derive(Debug, Default)]
struct Calls {
    /// The latest calls, which all had one command. Counting the next such call needs no lookup.
    latest: Option<(&'static str, CommandStats)>,
    /// Everything else. The traffic fields are unused.
    totals: Totals,
}

impl ClientStats {
    pub(crate) fn add_command(&self, name: &'static str, stats: CommandStats) {
        let Calls { latest, totals } = &mut *self.calls.lock();
        if let Some((previous, sum)) = latest
            && std::ptr::eq(*previous, name)
        {
            sum.add(stats);
        } else if let Some((previous, sum)) = latest.replace((name, stats)) {
            totals.commands.entry(previous).or_default().add(sum);
        }
    }

    /// Counts the encoded `reply` if it is an error. Returns the statistics for one call with this
    /// reply and the duration `took`.
    #[inline]
    pub(crate) fn count_reply(&self, reply: &[u8], took: Duration) -> CommandStats {
        let error = reply.strip_prefix(b"-");
        if let Some(error) = error {
            self.count_error(error);
        }
        CommandStats {
            calls: 1,
            time: took,
            rejected: 0,
            failed: error.is_some().into(),
        }
    }

    /// Counts a call of the command `name` that was refused before it ran.
    pub(crate) fn count_rejected(&self, name: &'static str) {
        let totals = &mut self.calls.lock().totals;
        totals.commands.entry(name).or_default().rejected += 1;
    }

    #[cold]
    fn count_error(&self, text: &[u8]) {
        let is_in_code = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-".contains(byte);
        let code = text.split(u8::is_ascii_whitespace).next();
        let code = code.filter(|code| (1..=MAX_CODE_LEN).contains(&code.len()));
        let code = code.filter(|code| code.iter().all(is_in_code));
        let totals = &mut self.calls.lock().totals;
        totals.error_replies += 1;
        totals.add_errors(&String::from_utf8_lossy(code.unwrap_or(b"ERR")), 1);
    }

    /// Adds these statistics to `sum`.
    pub(crate) fn add_to(&self, sum: &mut Totals) {
        let Calls {
            latest,
            totals: own,
        } = &*self.calls.lock();
        let latest = latest.as_ref().map(|(name, stats)| (name, stats));
        for (name, stats) in own.commands.iter().chain(latest) {
            sum.commands.entry(name).or_default().add(*stats);
        }
        for (code, count) in &own.errors {
            sum.add_errors(code, *count);
        }
        sum.error_replies += own.error_replies;
        sum.input_bytes += self.input_bytes.load(Ordering::Relaxed);
        sum.output_bytes += self.output_bytes.load(Ordering::Relaxed);
    }

    pub(crate) fn reset(&self) {
        *self.calls.lock() = Calls::default();
        self.input_bytes.store(0, Ordering::Relaxed);
        self.output_bytes.store(0, Ordering::Relaxed);
    }
}

/// Derives the input and output rates from the totals that successive `INFO` calls see.
#[derive(Debug)]
pub(crate) struct TrafficRates {
    sampled: Instant,
    bytes: [u64; 2],
    rates: [f64; 2],
}

impl Default for TrafficRates {
    fn default() -> Self {
        Self {
            sampled: Instant::now(),
            bytes: [0; 2],
            rates: [0.0; 2],
        }
    }
}

impl TrafficRates {
    /// Returns the input and output rates since the previous sample, in KiB per second.
    pub(crate) fn sample(&mut self, totals: &Totals) -> [f64; 2] {
        let elapsed = self.sampled.elapsed();
        if elapsed >= RATE_INTERVAL {
            let bytes = [totals.input_bytes, totals.output_bytes];
            let added = [0, 1].map(|at| bytes[at].saturating_sub(self.bytes[at]));
            self.rates = added.map(|added| added as f64 / 1024.0 / elapsed.as_secs_f64());
            (self.sampled, self.bytes) = (Instant::now(), bytes);
        }
        self.rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_command_until_a_reset() {
        let stats = ClientStats::default();
        let counts = || {
            let mut sum = Totals::default();
            stats.add_to(&mut sum);
            ["get", "set"].map(|name| sum.commands.get(name).map_or(0, |it| it.calls))
        };
        for name in ["get", "get", "set", "get", "get"] {
            stats.add_command(name, stats.count_reply(b"+OK\r\n", Duration::ZERO));
        }
        assert_eq!(counts(), [4, 1]);
        stats.reset();
        assert_eq!(counts(), [0, 0]);
    }

    #[test]
    fn error_codes_are_bounded_in_number_and_form() {
        let (stats, mut sum) = (ClientStats::default(), Totals::default());
        let long = format!("-{} text\r\n", "X".repeat(MAX_CODE_LEN + 1));
        let odd = ["-a:b,c text\r\n", "- text\r\n", &long, "+OK\r\n"].map(str::to_owned);
        let codes = (0..MAX_ERROR_CODES).map(|n| format!("-CODE{n}\r\n"));
        for reply in odd.into_iter().chain(codes) {
            stats.count_reply(reply.as_bytes(), Duration::ZERO);
        }
        stats.add_to(&mut sum);
        assert_eq!((sum.errors["ERR"], sum.errors["CODE0"]), (3, 1));
        assert_eq!(sum.errors.len(), MAX_ERROR_CODES);
        assert_eq!(sum.error_replies, MAX_ERROR_CODES as u64 + 3);
    }

    #[tokio::test(start_paused = true)]
    async fn traffic_rates_are_averaged_between_samples() {
        let (mut rates, mut totals) = (TrafficRates::default(), Totals::default());
        (totals.input_bytes, totals.output_bytes) = (4096, 1024);
        tokio::time::advance(2 * RATE_INTERVAL).await;
        assert_eq!(rates.sample(&totals), [2.0, 0.5]);
        assert_eq!(rates.sample(&totals), [2.0, 0.5]);
        tokio::time::advance(RATE_INTERVAL).await;
        assert_eq!(rates.sample(&totals), [0.0, 0.0]);
    }
}
