//! What the clients and the faults did, in the order in which it was reported.

use std::fmt::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dd_processes::cluster::{NODES, PollTimeout};

use super::frameworks::Framework;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Nothing has failed yet.
    Calm,
    Faults,
    /// The clients send no more requests, but the workers still run jobs.
    Stopped,
}

/// One line of a client's output, such as `acked a-17`.
#[derive(Clone, Debug)]
pub(super) struct Event {
    time: Duration,
    workload: &'static str,
    pub(super) host: usize,
    pub(super) kind: String,
    pub(super) value: String,
}

impl Event {
    pub(super) fn new(time: Duration, workload: &'static str, host: usize, line: &str) -> Self {
        let (kind, value) = line.split_once(' ').unwrap_or((line, ""));
        Self {
            time,
            workload,
            host,
            kind: kind.to_owned(),
            value: value.to_owned(),
        }
    }
}

/// The events and the current phase of a run. Clones share them.
#[derive(Clone)]
pub(super) struct History {
    began: Instant,
    state: Arc<Mutex<HistoryState>>,
}

struct HistoryState {
    phase: Phase,
    events: Vec<Event>,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            state: Arc::new(Mutex::new(HistoryState {
                phase: Phase::Calm,
                events: Vec::new(),
            })),
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.lock().phase
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.lock().phase = phase;
    }

    pub(super) fn record(&self, workload: &'static str, host: usize, line: &str) {
        let mut state = self.lock();
        let event = Event::new(self.began.elapsed(), workload, host, line);
        state.events.push(event);
    }

    /// Returns the events of `workload`.
    pub(super) fn of(&self, workload: &str) -> Vec<Event> {
        let mut events = self.lock().events.clone();
        events.retain(|event| event.workload == workload);
        events
    }

    /// Waits until every client has had another request acknowledged, and every worker has run
    /// another job. Without this, a client that hangs after a failover would pass all checks.
    pub(super) fn await_progress(&self, frameworks: &[Framework]) -> Result<()> {
        let start = self.lock().events.len();
        let mut expected = vec![("incr", "acked")];
        for &framework in frameworks {
            expected.push((framework.name(), "acked"));
            if framework != Framework::Php {
                expected.push((framework.name(), "ran"));
            }
        }
        let timeout = PollTimeout::begin();
        for (workload, kind) in expected {
            for (host, name) in NODES.iter().enumerate() {
                let is_it = |event: &Event| {
                    event.workload == workload && event.host == host && event.kind == kind
                };
                while !self.lock().events[start..].iter().any(is_it) {
                    timeout.wait(format_args!("{workload} on {name} has {kind} nothing"))?;
                }
            }
        }
        Ok(())
    }

    /// Writes one line per event to `path`.
    pub(super) fn save(&self, path: &Path) -> Result<()> {
        let mut text = String::new();
        for event in &self.lock().events {
            let (seconds, host) = (event.time.as_secs_f64(), NODES[event.host]);
            write!(text, "{seconds:.3} {host} {} ", event.workload)?;
            writeln!(text, "{} {}", event.kind, event.value)?;
        }
        std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
    }

    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
