//! Shows the documents that this node can't read in full among the store's problems.

use std::collections::BTreeMap;

use dd_store::by_bytes::Reporter;
use dd_store::{NodeId, Problem, ProblemKind};
use parking_lot::Mutex;

use crate::error::REMEDY;

/// Maximum number of documents that are reported. Further ones appear as these recover.
const MAX_REPORTED: usize = 16;

/// The keys of the affected documents, each with a description of its unreadable records.
#[derive(Default)]
pub(crate) struct Reports(Mutex<BTreeMap<String, String>>);

impl Reports {
    /// Reports the `finding` about `key`, or ends its report.
    pub(crate) fn set(&self, key: &str, finding: Option<String>) {
        let mut reports = self.0.lock();
        reports.remove(key);
        if let Some(finding) = finding.filter(|_| reports.len() < MAX_REPORTED) {
            reports.insert(key.to_owned(), finding);
        }
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.lock().contains_key(key)
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }
}

impl Reporter for Reports {
    fn problems(&self, local: &NodeId, problems: &mut Vec<Problem>) {
        for (key, finding) in &*self.0.lock() {
            let text = format!("the document {key:?} has {finding}");
            let remedy = format!("It may be missing edits, so {REMEDY}.");
            let kind = ProblemKind::UnmergedRecords;
            problems.push(Problem::of_node(local, kind, text, &remedy));
        }
    }
}
