//! The file format of a test case.

use std::fmt;

use crdt_core::{ApplyError, EditError, LoadError, PayloadError, Timestamp};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::vectors::VectorType;

/// A history and the value that each replica must read at the end.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Case {
    /// The case's 1-based line number.
    #[serde(skip)]
    pub(super) line: usize,
    pub(super) id: String,
    #[serde(rename = "type")]
    pub(super) type_name: String,
    pub(super) replicas: Vec<String>,
    pub(super) steps: Vec<Step>,
    pub(super) expect: Map<String, Value>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = r#"a step looks like {"at": "A", "do": "add", "args": [3]} or {"merge": "A", "into": "B"}"#
)]
pub(super) enum Step {
    Op {
        at: String,
        #[serde(rename = "do")]
        name: String,
        #[serde(default)]
        args: Vec<Value>,
    },
    Merge {
        #[serde(rename = "merge")]
        from: String,
        into: String,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Op { name, args, .. } => write!(f, "{name} with {}", json!(args)),
            Self::Merge { from, into } => write!(f, "merge {from} into {into}"),
        }
    }
}

impl Case {
    /// Returns the index of the replica called `name`.
    pub(super) fn replica(&self, name: &str) -> Result<usize, CaseError> {
        let at = self.replicas.iter().position(|replica| replica == name);
        at.ok_or_else(|| CaseError::Replica(name.to_owned()))
    }
}

/// An operation on a value.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    /// The operation's name.
    pub name: &'a str,
    /// The arguments, excluding the timestamp.
    pub args: &'a [Value],
    /// The timestamp, or zero if the case gives none.
    pub clock: Timestamp,
}

impl<'a> Op<'a> {
    pub(super) fn new<T: VectorType>(name: &'a str, args: &'a [Value]) -> Result<Self, CaseError> {
        let (clock, args) = match args.split_last() {
            Some((last, args)) if T::reads_clock(name) => (number(last)?, args),
            _ if T::reads_clock(name) => return Err(CaseError::Arguments),
            _ => (0, args),
        };
        let clock = Timestamp::from_bits(clock);
        Ok(Self { name, args, clock })
    }

    /// Returns the error for an unknown operation.
    pub(super) fn unknown(&self) -> CaseError {
        CaseError::Op(self.name.to_owned())
    }

    /// Splits off the first argument as a key, and returns it with the remaining operation renamed
    /// to `name`.
    pub(super) fn inner(&self, name: &'a str) -> Result<(&'a str, Self), CaseError> {
        let (key, args) = self.args.split_first().ok_or(CaseError::Arguments)?;
        let key = key.as_str().ok_or(CaseError::Arguments)?;
        Ok((
            key,
            Self {
                name,
                args,
                ..*self
            },
        ))
    }

    /// Returns the arguments, of which there must be exactly `N`.
    pub(super) fn args<const N: usize>(&self) -> Result<&'a [Value; N], CaseError> {
        self.args.try_into().map_err(|_| CaseError::Arguments)
    }

    /// Returns the only argument as a string.
    pub(super) fn text(&self) -> Result<&'a str, CaseError> {
        let [text] = self.args()?;
        text.as_str().ok_or(CaseError::Arguments)
    }

    /// Returns the only argument as a number.
    pub(super) fn number<N: TryFrom<i64>>(&self) -> Result<N, CaseError> {
        let [n] = self.args()?;
        number(n)
    }
}

fn number<N: TryFrom<i64>>(value: &Value) -> Result<N, CaseError> {
    let n = value.as_i64().and_then(|n| N::try_from(n).ok());
    n.ok_or(CaseError::Arguments)
}

/// An error that prevents a case from running to completion.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaseError {
    /// The case uses a replica that it does not declare.
    #[error("unknown replica {0}")]
    Replica(String),
    /// The type does not support the operation.
    #[error("unknown operation {0}")]
    Op(String),
    /// The operation's arguments are invalid.
    #[error("wrong arguments")]
    Arguments,
    /// An update was rejected.
    #[error("an update was rejected: {0}")]
    Edit(#[from] EditError),
    /// A delta was rejected.
    #[error("a delta was rejected: {0}")]
    Apply(#[from] ApplyError),
    /// An encoded state or delta could not be loaded.
    #[error("failed to load a state or delta: {0}")]
    Load(#[from] LoadError),
    /// A payload could not be decoded.
    #[error("failed to decode a payload: {0}")]
    Payload(#[from] PayloadError),
    /// Any other error, such as one from a custom replication method.
    #[error("{0}")]
    Other(String),
}
