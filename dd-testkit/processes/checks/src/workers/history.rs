//! Parses the output of the workers, and checks it against the promises of the guides.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dd_extension::FencingToken;
use dd_processes::cluster::NODES;

/// The period of the example's job.
pub(super) const PERIOD: Duration = Duration::from_secs(10);
/// The example's number of shards.
const SHARDS: u64 = 12;
/// The part of a period that must remain when the nodes are ready, for it to count as their first.
const FIRST_JOB_TIME: Duration = Duration::from_secs(5);

/// What a process has last reported.
#[derive(Default)]
struct View {
    workers: Vec<String>,
    shards: Vec<u64>,
    leads: bool,
}

#[derive(Default)]
pub(super) struct History {
    /// The node of the latest fault. The other two have been connected since it began.
    pub(super) victim: Option<usize>,
    views: [View; 3],
    /// When a node last became ready.
    ready_at: Duration,
    /// The period of each run of the job.
    jobs: Vec<u64>,
    tokens: Vec<FencingToken>,
    violations: Vec<String>,
}

fn period(time: Duration) -> u64 {
    time.as_secs() / PERIOD.as_secs()
}

impl History {
    /// Records that node `at` printed `line` at `time`.
    pub(super) fn record(&mut self, at: usize, time: Duration, line: &str) -> Result<()> {
        if let Some(rest) = line.strip_prefix("workers ") {
            let (workers, shards) = rest.split_once(", my shards ").context("no shards")?;
            self.record_workers(at, serde_json::from_str(workers)?);
            self.views[at].shards = serde_json::from_str(shards)?;
        } else if let Some(token) = line.strip_prefix("leading with token ") {
            let token = token.parse()?;
            if self.tokens.last() >= Some(&token) {
                self.violations.push(format!("token {token} did not grow"));
            }
            self.tokens.push(token);
            self.views[at].leads = true;
        } else if let Some(place) = line.strip_prefix("the planner runs ") {
            self.views[at].leads &= place.strip_prefix("on ") == Some(NODES[at]);
        } else if let Some(times) = line.strip_prefix("sending the report, claimed at ") {
            let (start, end) = times.split_once("..=").context("no times")?;
            self.record_job(
                Duration::from_secs(start.parse()?),
                Duration::from_secs(end.parse()?),
            );
        } else if line == "ready" {
            self.ready_at = time;
        } else {
            bail!("unexpected output: {line}");
        }
        Ok(())
    }

    fn record_workers(&mut self, at: usize, workers: Vec<String>) {
        let victim = self.victim.map(|victim| NODES[victim]);
        for known in &self.views[at].workers {
            let may_vanish =
                known != NODES[at] && (victim == Some(known) || self.victim == Some(at));
            if !workers.contains(known) && !may_vanish {
                self.violations
                    .push(format!("{} lost the service of {known}", NODES[at]));
            }
        }
        self.views[at].workers = workers;
    }

    /// Records a job whose claim lasted from `start` to `end`. If that spans two periods, it counts
    /// for the first one without a job.
    fn record_job(&mut self, start: Duration, end: Duration) {
        if self.jobs.is_empty() && period(end) > period(self.ready_at + FIRST_JOB_TIME) {
            self.violations
                .push("the job did not run in the first period".to_owned());
        }
        match (period(start)..=period(end)).find(|it| !self.jobs.contains(it)) {
            Some(unused) => self.jobs.push(unused),
            None => self
                .violations
                .push("the job ran twice in one period".to_owned()),
        }
    }

    /// Returns `true` if the job has run in a period that began after `time`.
    pub(super) fn has_job_after(&self, time: Duration) -> bool {
        self.jobs.iter().any(|job| *job > period(time))
    }

    /// Discards the view of node `at`, whose process has ended.
    pub(super) fn forget(&mut self, at: usize) {
        self.views[at] = View::default();
    }

    pub(super) fn jobs(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.views.iter().position(|view| view.leads)
    }

    /// Returns `true` if node `at` lists only itself, and does not lead.
    pub(super) fn is_alone(&self, at: usize) -> bool {
        self.views[at].workers == [NODES[at]] && !self.views[at].leads
    }

    /// Returns `true` if the nodes other than `absent` list exactly each other, have one leader, and
    /// have one owner for each shard.
    pub(super) fn agree_without(&self, absent: Option<usize>) -> bool {
        let nodes = (0..NODES.len()).filter(|at| Some(*at) != absent);
        let (names, views): (Vec<_>, Vec<_>) = nodes.map(|at| (NODES[at], &self.views[at])).unzip();
        let mut shards: Vec<_> = views.iter().flat_map(|view| view.shards.clone()).collect();
        shards.sort_unstable();
        views.iter().all(|view| view.workers == names)
            && views.iter().filter(|view| view.leads).count() == 1
            && shards.into_iter().eq(0..SHARDS)
    }

    /// Fails if a promise was violated.
    pub(super) fn verdict(&self) -> Result<()> {
        ensure!(self.violations.is_empty(), "{}", self.violations.join("; "));
        println!(
            "passed, with {} jobs and {} leaders",
            self.jobs.len(),
            self.tokens.len()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the violations if node `a` prints `lines` at those seconds, while `c` is cut off.
    fn violations(lines: &[(u64, &str)]) -> String {
        let mut history = History {
            victim: Some(2),
            ..History::default()
        };
        for (second, line) in lines {
            history
                .record(0, Duration::from_secs(*second), line)
                .unwrap();
        }
        history.violations.concat()
    }

    #[test]
    fn each_broken_promise_is_reported() {
        let [first, either, third] = ["2..=2", "19..=20", "20..=20"]
            .map(|times| format!("sending the report, claimed at {times}"));
        assert_eq!(violations(&[(2, &first), (20, &either), (20, &third)]), "");
        assert!(violations(&[(11, "ready"), (20, &third)]).contains("first period"));
        assert!(violations(&[(2, &first), (20, &third), (20, &third)]).contains("twice"));

        let [low, high] = [1, 2].map(|token| format!("leading with token {token:048}"));
        assert_eq!(violations(&[(1, &low), (2, &high)]), "");
        assert!(violations(&[(1, &high), (2, &low)]).contains("did not grow"));

        let list = |names: &[&str]| format!("workers {names:?}, my shards []");
        assert_eq!(
            violations(&[(1, &list(&NODES)), (2, &list(&["a", "b"]))]),
            ""
        );
        assert_eq!(
            violations(&[(1, &list(&NODES)), (2, &list(&["a"]))]),
            "a lost the service of b"
        );
    }
}
