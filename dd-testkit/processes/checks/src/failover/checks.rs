//! The checks of the frameworks' histories, and the verdict of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;

use anyhow::{Result, ensure};

use super::frameworks::CALM_SESSION;
use super::history::Event;

/// Number of examples that are shown per violation.
const EXAMPLES: usize = 10;

/// The figures and violations of a run.
#[derive(Default)]
pub(super) struct Verdict {
    notes: Vec<String>,
    violations: Vec<String>,
}

impl Verdict {
    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Records a violation unless `found` is empty.
    pub(super) fn forbid(&mut self, what: &str, found: &[impl Debug]) {
        if !found.is_empty() {
            let (count, examples) = (found.len(), &found[..found.len().min(EXAMPLES)]);
            self.violations
                .push(format!("{what}: {count}, such as {examples:.2?}"));
        }
    }

    pub(super) fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Prints the figures, and fails if there are violations.
    pub(super) fn finish(self) -> Result<()> {
        println!("{}", self.notes.join("\n"));
        ensure!(
            self.passed(),
            "checks failed:\n{}",
            self.violations.join("\n")
        );
        println!("All checks passed.");
        Ok(())
    }
}

/// Returns the values of the `events` of one `kind`.
pub(super) fn values(events: &[Event], kind: &str) -> Vec<String> {
    let events = events.iter().filter(|event| event.kind == kind);
    events.map(|event| event.value.clone()).collect()
}

/// Returns the `values` that occur more than once.
pub(super) fn repeats(values: &[String]) -> Vec<&String> {
    let mut seen = BTreeSet::new();
    let again: BTreeSet<_> = values.iter().filter(|value| !seen.insert(*value)).collect();
    again.into_iter().collect()
}

/// Checks that no two updates of the calm session stored the same count, and that none failed.
pub(super) fn sessions(events: &[Event], verdict: &mut Verdict) {
    let (calm, faults): (Vec<_>, Vec<_>) = values(events, "acked")
        .into_iter()
        .partition(|update| update.starts_with(CALM_SESSION));
    verdict.note(format!(
        "PHP: {} updates while nothing failed, {} during faults, of which {} repeated a count",
        calm.len(),
        faults.len(),
        faults.len() - faults.iter().collect::<BTreeSet<_>>().len()
    ));
    let sent = values(events, "sent");
    let sent = sent.iter().filter(|id| *id == CALM_SESSION).count();
    let mut missing: Vec<_> = (1..=sent).map(|n| format!("{CALM_SESSION}={n}")).collect();
    missing.retain(|update| !calm.contains(update));
    verdict.forbid("PHP: updates lost while nothing failed", &missing);
}

/// Checks that every acknowledged job of `framework` ran, unless a `BRPOP` lost it.
///
/// Nobody sees what a lost reply contained, so we match each missing job with its own unanswered
/// `BRPOP`. That must have been outstanding while the job could be in the queue: after it was sent,
/// and before a worker popped a job that was sent after its acknowledgement.
pub(super) fn jobs(framework: &str, events: &[Event], verdict: &mut Verdict) {
    let [sent, acked, popped, ran] = ["sent", "acked", "popped", "ran"].map(|kind| {
        let all = events.iter().enumerate().rev();
        let of_kind = all.filter(|(_, event)| event.kind == kind);
        let first = of_kind.map(|(position, event)| (event.value.as_str(), position));
        first.collect::<BTreeMap<_, _>>()
    });
    let mut missing: Vec<_> = acked.keys().filter(|id| !ran.contains_key(*id)).collect();
    missing.sort_by_key(|id| acked[*id]);

    let mut unanswered = unanswered_pops(events);
    let unanswered_count = unanswered.len();
    let (mut excused, mut dropped, mut lost) = (0, Vec::new(), Vec::new());
    for id in missing {
        if popped.contains_key(id) {
            dropped.push(id);
            continue;
        }
        let is_later = |other: &str| sent.get(other).is_some_and(|at| *at > acked[id]);
        let later = popped.iter().filter(|(other, _)| is_later(other));
        // If no later job was popped, this one may still be waiting.
        let overtaken = later.map(|(_, position)| *position).min().unwrap_or(0);
        let fits = |pop: &Range<usize>| pop.end > sent[id] && pop.start < overtaken;
        match unanswered.iter().position(fits) {
            Some(index) => {
                unanswered.remove(index);
                excused += 1;
            }
            None => lost.push(id),
        }
    }
    verdict.note(format!(
        "{framework}: {} jobs acknowledged, {} ran twice, {excused} lost by {unanswered_count} \
         unanswered BRPOPs",
        acked.len(),
        repeats(&values(events, "ran")).len()
    ));
    verdict.forbid(&format!("{framework}: acknowledged jobs lost"), &lost);
    verdict.forbid(
        &format!("{framework}: jobs that a worker popped but never ran"),
        &dropped,
    );
}

/// Returns the positions from each `BRPOP` without a reply to its worker's next one, ordered by
/// their end.
fn unanswered_pops(events: &[Event]) -> Vec<Range<usize>> {
    let mut outstanding = BTreeMap::new();
    let mut unanswered = Vec::new();
    for (position, event) in events.iter().enumerate() {
        if event.kind == "popped" {
            outstanding.remove(&event.host);
        } else if event.kind == "brpop"
            && let Some(start) = outstanding.insert(event.host, position)
        {
            unanswered.push(start..position);
        }
    }
    unanswered
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn events(lines: &str) -> Vec<Event> {
        let event = |line| Event::new(Duration::ZERO, "", 0, line);
        lines.split(", ").map(event).collect()
    }

    fn jobs_pass(lines: &str) -> bool {
        let mut verdict = Verdict::default();
        jobs("", &events(lines), &mut verdict);
        verdict.passed()
    }

    #[test]
    fn only_an_unanswered_pop_excuses_a_lost_job() {
        let (x, y) = ("sent x, acked x", "sent y, acked y");
        let z = "sent z, acked z, brpop, popped z, ran z";
        assert!(jobs_pass(&format!("sent x, failed, {z}")));
        assert!(!jobs_pass(&format!("{x}, {z}")));
        assert!(jobs_pass(&format!("brpop, {x}, {z}")));
        // One reply holds one job.
        assert!(!jobs_pass(&format!("brpop, {x}, {y}, {z}")));
        // The unanswered pop ended too early, or began too late.
        assert!(!jobs_pass(&format!("brpop, brpop, popped, {x}, {z}")));
        assert!(!jobs_pass(&format!("{x}, {z}, brpop, brpop")));
        // The worker received the job.
        assert!(!jobs_pass(&format!("brpop, {x}, brpop, popped x, {z}")));
    }

    #[test]
    fn sessions_may_only_lose_updates_during_faults() {
        let pass = |lines| {
            let mut verdict = Verdict::default();
            sessions(&events(lines), &mut verdict);
            verdict.passed()
        };
        assert!(pass("sent calm, sent calm, acked calm=2, acked calm=1"));
        assert!(!pass("sent calm, sent calm, acked calm=1, acked calm=1"));
        assert!(!pass("sent calm, failed"));
        assert!(pass(
            "sent faults, sent faults, acked faults=1, acked faults=1"
        ));
    }
}
