//! A load generator that is cheap even in a debug build. It encodes the commands for one key in
//! advance, and only overwrites the key number in each copy.

use std::fmt;
use std::ops::Range;
use std::sync::mpsc::{TryRecvError, channel};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dd_processes::cluster::info;
use dd_testkit::redis::{Client, request};

use super::{LIMIT, MB, Run};

/// Maximum number of digits in a key number.
const DIGITS: usize = 8;
/// Maximum number of commands and bytes in one pipeline. Its replies must fit the socket buffers.
const MAX_PIPELINE_COMMANDS: usize = 500;
const MAX_PIPELINE_BYTES: usize = 256 * 1024;
/// How long a fill retries rejected writes. A node may reject some while it writes a snapshot.
const FILL_RETRY_TIME: Duration = Duration::from_secs(10);
/// Maximum duration of a fill. On a busy machine, keys may expire as fast as they are written.
const MAX_FILL_TIME: Duration = Duration::from_secs(300);
const FILL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum share of the intended write rate. A slower run would not put pressure on memory.
const MIN_RATE_SHARE: f64 = 0.6;
/// Multiplying key numbers by this, modulo a power of ten, shuffles them without collisions.
const SCATTER_FACTOR: u64 = 61_803_399;

/// The replies to a series of commands.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// Number of replies that were the integer 0.
    pub(super) zeros: u64,
    /// Number of error replies, and the first of them.
    pub(super) errors: u64,
    pub(super) first_error: String,
}

impl Replies {
    /// Returns the first error in parentheses, or nothing if there was none.
    pub(super) fn reason(&self) -> String {
        match self.errors {
            0 => String::new(),
            _ => format!(" ({})", self.first_error),
        }
    }
}

/// The outcome of writing at a fixed rate.
pub(super) struct Paced {
    pub(super) commands: u64,
    pub(super) replies: Replies,
    /// The share of the intended rate that the node accepted.
    share: f64,
}

impl Paced {
    /// Checks that the node rejected nothing, and roughly kept up.
    pub(super) fn check(&self, run: &Run) {
        let is_ok = self.replies.errors == 0 && self.share >= MIN_RATE_SHARE;
        run.check(is_ok, self.to_string());
    }
}

impl fmt::Display for Paced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of {} writes rejected{} at {:.0}% of the intended rate",
            self.replies.errors,
            self.commands,
            self.replies.reason(),
            self.share * 100.0,
        )
    }
}

/// A connection that sends the same commands for many key numbers.
pub(super) struct Load {
    pub(super) client: Client,
    /// The commands for one key and the offsets of its number in them, by number of digits.
    encoded: [(Vec<u8>, Vec<usize>); DIGITS],
    /// The number of digits to which key numbers are padded with zeros.
    width: usize,
    /// Number of commands per key, and of keys per pipeline.
    key_commands: usize,
    pipeline_keys: usize,
    /// If set, key numbers are shuffled and stay below this.
    scatter_range: Option<u64>,
    /// The first key number that no fill or paced write has used.
    pub(super) next: u64,
}

impl Load {
    /// Prepares `template`: commands separated by `;`, in which `#` stands for the key number.
    ///
    /// Numbers are padded with zeros, so that new keys sort last. If the template contains `:#`,
    /// they are not, as in `user:1`, `user:2` and so on.
    pub(super) fn new(client: Client, template: &str) -> Self {
        let encode = |command: &str| {
            let words: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
            request(&words)
        };
        let encoded: [_; DIGITS] = std::array::from_fn(|at| {
            let template = template.replace('#', &"#".repeat(at + 1));
            let one_key: Vec<u8> = template.split(';').flat_map(encode).collect();
            let digits = (0..one_key.len()).filter(|at| one_key[*at] == b'#');
            let offsets = digits.step_by(at + 1).collect();
            (one_key, offsets)
        });
        let key_commands = template.split(';').count();
        let keys = MAX_PIPELINE_BYTES / encoded[DIGITS - 1].0.len();
        Self {
            client,
            encoded,
            width: if template.contains(":#") { 1 } else { DIGITS },
            key_commands,
            pipeline_keys: keys.min(MAX_PIPELINE_COMMANDS / key_commands).max(1),
            scatter_range: None,
            next: 0,
        }
    }

    /// Prepares `SET` for keys under `prefix`, with values of `size` bytes followed by `options`.
    pub(super) fn set(client: Client, prefix: &str, size: usize, options: &str) -> Self {
        Self::new(
            client,
            &format!("SET {prefix}# {} {options}", "x".repeat(size)),
        )
    }

    /// Prepares a `SET` and a `DEL` for each key, which leaves only a tombstone.
    pub(super) fn set_and_delete(client: Client) -> Self {
        Self::new(client, &format!("SET job:# {};DEL job:#", "x".repeat(100)))
    }

    /// Spreads consecutive key numbers over the whole key range, like random names.
    pub(super) fn scattered(self) -> Self {
        self.scattered_below(10_u64.pow(DIGITS as u32))
    }

    /// Spreads consecutive key numbers over the first `keys`, and so overwrites those repeatedly.
    pub(super) fn scattered_below(mut self, keys: u64) -> Self {
        self.scatter_range = Some(keys);
        self
    }

    /// Sends the commands for each of `numbers`, and reads all replies.
    pub(super) fn send(&mut self, numbers: impl Iterator<Item = u64>) -> Result<Replies> {
        let mut replies = Replies::default();
        self.send_counting(numbers, &mut replies)?;
        Ok(replies)
    }

    /// Like [`send`](Self::send), but adds to existing `replies`.
    fn send_counting(
        &mut self,
        numbers: impl Iterator<Item = u64>,
        replies: &mut Replies,
    ) -> Result<()> {
        let (factor, range) = match self.scatter_range {
            Some(range) => (SCATTER_FACTOR, range),
            None => (1, 10_u64.pow(DIGITS as u32)),
        };
        let mut numbers = numbers.map(|number| number * factor % range);
        loop {
            let (mut pipeline, mut keys) = (Vec::new(), 0);
            for number in numbers.by_ref().take(self.pipeline_keys) {
                let digits = format!("{number:0width$}", width = self.width);
                let (commands, offsets) = &self.encoded[digits.len() - 1];
                let start = pipeline.len();
                pipeline.extend_from_slice(commands);
                for offset in offsets {
                    pipeline[start + offset..][..digits.len()].copy_from_slice(digits.as_bytes());
                }
                keys += 1;
            }
            if keys == 0 {
                return Ok(());
            }
            let sent = self.client.send(&pipeline);
            sent.context("sending a pipeline")?;
            for _ in 0..keys * self.key_commands {
                let reply = self.client.reply().context("reading a reply")?;
                replies.zeros += u64::from(reply == ":0");
                if reply.starts_with('-') {
                    replies.errors += 1;
                    if replies.errors == 1 {
                        replies.first_error = reply;
                    }
                }
            }
        }
    }

    /// Like [`send`](Self::send), but fails on an error reply. Returns the number of 0 replies.
    pub(super) fn send_all(&mut self, numbers: impl Iterator<Item = u64>) -> Result<u64> {
        let Replies {
            zeros,
            errors,
            first_error,
        } = self.send(numbers)?;
        ensure!(errors == 0, "{errors} commands failed: {first_error}");
        Ok(zeros)
    }

    /// Returns the next unused key numbers that fit into one pipeline.
    fn next_pipeline(&self) -> Range<u64> {
        self.next..self.next + self.pipeline_keys as u64
    }

    /// Returns the size of the node's stored data in bytes.
    pub(super) fn data(&mut self) -> Result<u64> {
        info(&mut self.client, "memory", "used_memory")
    }

    /// Writes the unused key `numbers`, and retries for a while if the node rejects any.
    fn write_retrying(&mut self, numbers: Range<u64>) -> Result<()> {
        let began = Instant::now();
        loop {
            let replies = self.send(numbers.clone())?;
            if replies.errors == 0 {
                self.next = numbers.end;
                return Ok(());
            }
            if began.elapsed() >= FILL_RETRY_TIME {
                bail!("stuck at {} MB: {}", self.data()? / MB, replies.first_error);
            }
            sleep(FILL_RETRY_INTERVAL);
        }
    }

    /// Writes `count` new keys.
    pub(super) fn write_new(&mut self, count: u64) -> Result<()> {
        let end = self.next + count;
        while self.next < end {
            self.write_retrying(self.next..end.min(self.next_pipeline().end))?;
        }
        Ok(())
    }

    /// Writes new keys until the node stores `bytes` of data.
    pub(super) fn fill_to(&mut self, bytes: u64) -> Result<()> {
        let began = Instant::now();
        while self.data()? < bytes {
            let is_in_time = began.elapsed() < MAX_FILL_TIME;
            ensure!(is_in_time, "the store did not reach {} MB", bytes / MB);
            self.write_retrying(self.next_pipeline())?;
        }
        Ok(())
    }

    /// Writes new keys until the store is full.
    pub(super) fn fill(&mut self) -> Result<()> {
        self.fill_to(LIMIT / 100 * 95)?;
        loop {
            let numbers = self.next_pipeline();
            self.next = numbers.end;
            if self.send(numbers)?.errors > 0 {
                return Ok(());
            }
            ensure!(self.data()? < LIMIT / 10 * 11, "the limit is not enforced");
        }
    }

    /// Writes as many new keys as `keys_per_second` yields in `duration`. On a busy machine that
    /// takes longer, but we give up at twice the time.
    pub(super) fn write_paced(
        &mut self,
        keys_per_second: u64,
        duration: Duration,
    ) -> Result<Paced> {
        let count = (keys_per_second as f64 * duration.as_secs_f64()) as u64;
        let deadline = Instant::now() + 2 * duration;
        self.write_paced_until(keys_per_second, |written| {
            written >= count || Instant::now() >= deadline
        })
    }

    /// Writes `keys_per_second` new keys until `is_done`, which receives the number written so far.
    pub(super) fn write_paced_until(
        &mut self,
        keys_per_second: u64,
        is_done: impl Fn(u64) -> bool,
    ) -> Result<Paced> {
        let (began, first) = (Instant::now(), self.next);
        let mut replies = Replies::default();
        while !is_done(self.next - first) {
            let numbers = self.next_pipeline();
            self.next = numbers.end;
            let sent = self.send_counting(numbers, &mut replies);
            sent.with_context(|| format!("after {:.0?}", began.elapsed()))?;
            let due = Duration::from_secs_f64((self.next - first) as f64 / keys_per_second as f64);
            sleep(due.saturating_sub(began.elapsed()));
        }
        let keys = self.next - first;
        Ok(Paced {
            commands: keys * self.key_commands as u64,
            replies,
            share: keys as f64 / began.elapsed().as_secs_f64() / keys_per_second as f64,
        })
    }
}

/// Runs `background` on another thread while `work` runs, and waits for both. `background` receives
/// a function that tells whether `work` has ended.
pub(super) fn alongside<B: Send, T>(
    background: impl FnOnce(&dyn Fn() -> bool) -> Result<B> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<(B, T)> {
    scope(|scope| {
        // Dropping the sender is the signal, so that it is also given if `work` panics.
        let (working, signal) = channel::<()>();
        let is_done = move || signal.try_recv() == Err(TryRecvError::Disconnected);
        let thread = scope.spawn(move || background(&is_done));
        let result = work();
        drop(working);
        let joined = thread.join().map_err(|_| anyhow!("a client panicked"));
        let result = result?;
        Ok((joined??, result))
    })
}

/// Returns how many of the first `count` keys under `prefix` don't exist.
pub(super) fn missing(client: Client, prefix: &str, count: u64) -> Result<u64> {
    Load::new(client, &format!("EXISTS {prefix}#")).send_all(0..count)
}
