//! Reloads the `--config` file of a running node.
//!
//! New seeds are applied, so that a single node can grow without a restart. So is a higher
//! `max-memory`. A lower one, or other eviction rules, could delete keys on all nodes. Every other
//! change is reported as needing a restart. Messages name options but not their values, which may
//! be secrets.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use clap::ArgMatches;
use dd_store::{Cluster, JoinError, Store};
use parking_lot::Mutex;

use super::options::Args;
use super::{check, cluster, sources};
use crate::error::Failure;
use crate::process::memory;

const MAX_MEMORY: &str = "max-memory";
const SEED: &str = "seed";

/// The options that a node runs with, for comparison with its file.
pub(crate) struct OptionsFile {
    path: Option<PathBuf>,
    /// The unparsed values of each option, by long name.
    in_effect: Mutex<BTreeMap<String, Vec<OsString>>>,
}

/// The names of the options in the file that differ from those that were in effect.
#[derive(Default)]
pub(crate) struct ChangedOptions {
    pub(crate) applied: Vec<String>,
    pub(crate) need_restart: Vec<String>,
}

/// Formats the lists that are not empty, for the end of a line.
impl fmt::Display for ChangedOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.applied.is_empty() {
            write!(f, "; applied options: {}", self.applied.join(", "))?;
        }
        if !self.need_restart.is_empty() {
            write!(f, "; restart needed for: {}", self.need_restart.join(", "))?;
        }
        Ok(())
    }
}

impl OptionsFile {
    /// Records `args`, which were parsed from `matches`.
    pub(crate) fn new(args: &Args, matches: &ArgMatches) -> Self {
        Self {
            path: args.config.clone(),
            in_effect: Mutex::new(sources::raw_values(matches)),
        }
    }

    /// Reads the file as the next start would, gives `cluster` its seeds, and raises the memory
    /// limit of `store` if it has a higher one. Applies nothing if the file has an error, or the
    /// new limit is above the available memory.
    pub(crate) async fn reload(
        &self,
        cluster: &Cluster,
        store: &Store,
    ) -> Result<ChangedOptions, Failure> {
        // A pipe can only be read once.
        let Some(path) = self.path.as_ref().filter(|it| it.is_file() || !it.exists()) else {
            return Ok(ChangedOptions::default());
        };
        let invalid = |error: Failure| {
            let path = path.display();
            format!("no option in {path} was applied; fix this before the next start: {error}")
        };
        let invalid_now = |why| format!("no option in {} was applied: {why}", path.display());
        let (args, values) = sources::parse_node(std::env::args_os().skip(1)).map_err(invalid)?;
        let mut need_restart: Vec<String> = {
            let in_effect = self.in_effect.lock();
            (values.iter())
                .filter(|(name, value)| in_effect.get(*name) != Some(*value))
                .map(|(name, _)| name.clone())
                .collect()
        };
        if !need_restart.is_empty() {
            check::validate(&args).await.map_err(invalid)?;
        }
        let mut applied = Vec::new();
        let _permit = store.by_bytes().write_permit().await;
        if let Some(at) = need_restart.iter().position(|name| name == MAX_MEMORY)
            && raise_limit(&args, store).map_err(invalid_now)?
        {
            applied.push(need_restart.remove(at));
        }
        if let Some(at) = need_restart.iter().position(|name| name == SEED)
            && set_seeds(&args, cluster)?
        {
            applied.push(need_restart.remove(at));
        }
        let changed = values
            .into_iter()
            .filter(|(name, _)| applied.contains(name));
        self.in_effect.lock().extend(changed);
        Ok(ChangedOptions {
            applied,
            need_restart,
        })
    }
}

/// Returns true if `cluster` now has the seeds in `args`. A change between seeds and a static
/// member list needs a restart.
fn set_seeds(args: &Args, cluster: &Cluster) -> Result<bool, JoinError> {
    if !args.peers.is_empty() {
        return Ok(false);
    }
    match cluster.set_seeds(cluster::seeds(args)) {
        Err(JoinError::SeedsNotUsed) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Returns true if `store` now has the limit in `args`. Fails if the machine can't hold that much.
fn raise_limit(args: &Args, store: &Store) -> Result<bool, String> {
    let store = store.by_bytes();
    let (Some(size), Some(limit)) = (args.max_memory, store.memory_limit()) else {
        return Ok(false);
    };
    if size.as_u64() <= limit {
        return Ok(size.as_u64() == limit);
    }
    if let Some(available) = memory::available().filter(|it| size.as_u64() > *it) {
        return Err(format!(
            "{MAX_MEMORY} is above the {} MB of memory that this node has: set it to at most half \
             of that, or add memory",
            available / 1_000_000
        ));
    }
    Ok(memory::max_memory(Some(size)).is_some_and(|max| store.raise_memory_limit(max)))
}
