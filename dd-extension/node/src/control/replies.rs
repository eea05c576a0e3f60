//! The results of the requests on the control socket.
//!
//! `--json` prints them, and a command may talk to a node of another version, so the field names
//! must not change, and a new field has to be optional.

use serde::{Deserialize, Serialize};

/// One entry in the reply to `members`: a member or a read replica.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedNode {
    pub(crate) node: String,
    /// The state of a member, or `reader`.
    pub(crate) state: String,
    pub(crate) address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<String>,
    /// The node that feeds a read replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<String>,
}

/// The first reply to `backup`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackupHeader {
    /// The contents of the backup's member list.
    pub(crate) members: String,
}

/// The reply to `remove`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Removed {
    pub(crate) removed: String,
}

/// The reply to `leave`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Left {
    pub(crate) left: String,
}

/// The reply to `renew`. Older nodes send none of the lists.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Renewal {
    /// The remaining validity of the node's certificate.
    pub(crate) valid_seconds: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) changed_files: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) applied_options: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restart_needed_for: Option<Vec<String>>,
}

/// The reply to `get`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Values {
    pub(crate) key: String,
    /// One description for each type that is stored at the key.
    pub(crate) values: Vec<String>,
}

/// The reply to `restore-keys`. `K` is the list of changed keys, which the node keeps packed.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Restored<K = Vec<String>> {
    All(K),
    /// Keys that belong to budgets (shared quotas) were skipped.
    Partly {
        keys: K,
        skipped_budget_keys: u64,
    },
}

impl<K> Restored<K> {
    pub(crate) fn new(keys: K, skipped_budget_keys: u64) -> Self {
        match skipped_budget_keys {
            0 => Self::All(keys),
            _ => Self::Partly {
                keys,
                skipped_budget_keys,
            },
        }
    }

    /// Returns the changed keys, and the number of skipped ones.
    pub(crate) fn into_parts(self) -> (K, u64) {
        match self {
            Self::All(keys) => (keys, 0),
            Self::Partly {
                keys,
                skipped_budget_keys,
            } => (keys, skipped_budget_keys),
        }
    }
}

/// The reply to `revert`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reverted {
    pub(crate) keys: Vec<String>,
    /// The keys that were skipped because other nodes also wrote them.
    pub(crate) shared: Vec<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) skipped_budget_keys: u64,
}

/// The reply to `merge-aside`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MergedAside {
    pub(crate) keys: Vec<String>,
    /// The counters whose increments were skipped because of a reset.
    pub(crate) incomplete: Vec<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    /// Checks that `T` reads `json` and writes it back unchanged.
    #[track_caller]
    fn round_trip<T: Serialize + DeserializeOwned>(json: Value) -> T {
        let reply = T::deserialize(&json).unwrap();
        assert_eq!(serde_json::to_value(&reply).unwrap(), json);
        reply
    }

    #[test]
    fn skipped_budget_keys_only_appear_if_there_are_any() {
        let all = json!(["hits"]);
        let partly = json!({ "keys": ["hits"], "skipped_budget_keys": 2 });
        for (json, skipped) in [(all, 0), (partly, 2)] {
            assert_eq!(json!(Restored::new(["hits"], skipped)), json);
            let parts = round_trip::<Restored>(json).into_parts();
            assert_eq!(parts, (vec!["hits".to_owned()], skipped));
        }
        round_trip::<Reverted>(json!({ "keys": ["a"], "shared": ["b"] }));
        round_trip::<Reverted>(json!({ "keys": [], "shared": [], "skipped_budget_keys": 2 }));
    }

    #[test]
    fn the_renewal_of_an_older_node_gains_no_fields() {
        round_trip::<Renewal>(json!({ "valid_seconds": 60 }));
    }
}
