//! What the store and its servers report when something needs attention.

mod kind;

use std::fmt;
use std::time::SystemTime;

use dd_gossip::NodeId;

pub use self::kind::{ProblemKind, Severity};

/// A problem and its remedy. See [`StoreStatus::problems`](crate::StoreStatus::problems).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// The affected node, if the problem concerns a single node.
    pub node: Option<NodeId>,
    /// When the problem began, if known.
    pub since: Option<SystemTime>,
    /// A short description, without a trailing period.
    pub text: String,
    /// How to fix the problem, in full sentences.
    pub remedy: String,
    /// A command that applies the remedy, if there is one. In an application, it is a Rust call.
    pub command: Option<String>,
}

impl Problem {
    /// Creates a problem of `node`, for a [`Reporter`](crate::by_bytes::Reporter).
    #[doc(hidden)]
    pub fn of_node(node: &NodeId, kind: ProblemKind, text: String, remedy: &str) -> Self {
        Self {
            kind,
            node: Some(node.clone()),
            since: None,
            text,
            remedy: remedy.to_owned(),
            command: None,
        }
    }

    /// Returns the problem's severity.
    pub fn severity(&self) -> Severity {
        self.kind.severity()
    }
}

/// Formats the description, remedy and command on one line.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.text, self.remedy)?;
        match &self.command {
            Some(command) => write!(f, ": {command}"),
            None => Ok(()),
        }
    }
}
