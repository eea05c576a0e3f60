//! Waits until the pods show an expected state in their replies, metrics or logs.

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::PollTimeout;

use super::pods::Pods;

impl Pods {
    /// Waits until every ready pod has every accepted write.
    pub(super) fn await_hits(&self) -> Result<()> {
        self.await_all(|host| {
            let body = self.client.hits(host, "GET")?;
            let count = body.context("a read got no reply")?.parse()?;
            let wrong = format!("counts {count} of {:?}", self.hits);
            Ok((!self.hits.allows(count)).then_some(wrong))
        })
    }

    /// Waits until every ready pod lists exactly `up` members that are up and `down` that are down.
    pub(super) fn await_members(&self, up: u64, down: u64) -> Result<()> {
        self.await_all(|host| {
            let members = self.client.series(host, "dd_members")?;
            let count = |state| {
                let found = members.iter().find(|(labels, _)| labels.contains(state));
                found.map_or(0, |(_, count)| *count)
            };
            let is_right = ["up", "suspect", "down"].map(count) == [up, 0, down];
            Ok((!is_right).then(|| format!("lists {members:?}, not {up} up and {down} down")))
        })
    }

    /// Waits until every ready pod reports a problem of each of `kinds`, and of no other kind.
    pub(super) fn await_problems(&self, kinds: &[&str]) -> Result<()> {
        self.await_all(|host| {
            let problems = self.client.series(host, "dd_problems")?;
            let has = |kind| problems.iter().any(|(labels, _)| labels.contains(kind));
            let is_right = problems.len() == kinds.len() && kinds.iter().copied().all(has);
            Ok((!is_right).then(|| format!("reports {problems:?}, not {kinds:?}")))
        })
    }

    /// Polls each ready pod until `complaint` returns `None` for its host.
    fn await_all(&self, complaint: impl Fn(usize) -> Result<Option<String>>) -> Result<()> {
        let hosts = self.client.endpoints().clone();
        ensure!(!hosts.is_empty(), "no pod is ready");
        let timeout = PollTimeout::begin();
        for host in hosts {
            while let Some(wrong) = complaint(host)? {
                timeout.wait(format_args!("host {host} {wrong}:\n{}", self.log(host)?))?;
            }
        }
        Ok(())
    }

    /// Waits until the pod on `host` has logged `text`.
    pub(super) fn await_log(&self, host: usize, text: &str) -> Result<()> {
        let timeout = PollTimeout::begin();
        while !self.log(host)?.contains(text) {
            timeout.wait(format_args!("the log lacks {text:?}:\n{}", self.log(host)?))?;
        }
        Ok(())
    }
}
