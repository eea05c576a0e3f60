//! Detects which of the files that `dd-node renew` reloads have changed.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

use super::options::Args;

/// The node's credential and option files, each with a hash of its last contents.
pub(crate) struct ReloadedFiles {
    hasher: RandomState,
    files: Vec<(PathBuf, Option<u64>)>,
}

impl ReloadedFiles {
    /// Records the current contents of the files that `args` names.
    pub(crate) fn of(args: &Args) -> Self {
        let paths = args.identity.files().chain(args.redis.files());
        let paths = paths.chain(&args.changes_token).chain(&args.config);
        let mut files = Self {
            hasher: RandomState::new(),
            files: paths.map(|path| (path.clone(), None)).collect(),
        };
        files.take_changed();
        files
    }

    /// Returns the names of the files that have changed since the previous call.
    pub(crate) fn take_changed(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        for (path, before) in &mut self.files {
            let hash = contents(path).map(|bytes| self.hasher.hash_one(bytes));
            if std::mem::replace(before, hash) != hash {
                changed.push(path.display().to_string());
            }
        }
        changed
    }
}

/// Reads `path` if it is a regular file, because a pipe can only be read once. The code that loads
/// the file reports any errors.
fn contents(path: &Path) -> Option<Vec<u8>> {
    path.is_file().then(|| std::fs::read(path).ok())?
}
