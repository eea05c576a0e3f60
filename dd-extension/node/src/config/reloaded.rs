//! Detects which of the files that `dd-node renew` reloads have changed.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dd_store::by_bytes::Reporter;
use dd_store::{NodeId, Problem, ProblemKind};
use parking_lot::Mutex;

use super::options::Args;

/// A group of files that is loaded as a whole, and only takes effect on a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credential {
    Identity,
    Passwords,
    Users,
    Tokens,
}

/// The node's credential and option files.
pub(crate) struct ReloadedFiles {
    hasher: RandomState,
    files: Vec<File>,
    /// The time of the last reload of the users that we know of.
    users_reloaded_at: Option<SystemTime>,
}

/// A file, with hashes of its earlier contents. A hash is `None` if the file was unreadable.
struct File {
    path: PathBuf,
    credential: Option<Credential>,
    /// The contents when [`ReloadedFiles::take_changed`] last ran.
    listed: Option<u64>,
    /// The contents that are in effect.
    loaded: Option<u64>,
}

/// The hash of each file at one moment.
pub(crate) struct Hashes(Vec<Option<u64>>);

impl ReloadedFiles {
    /// Records the current contents of the files that `args` names.
    pub(crate) fn of(args: &Args) -> Self {
        let tokens = args.changes_token.iter();
        let paths = (args.identity.files().chain(args.redis.files()))
            .chain(tokens.map(|path| (path, Some(Credential::Tokens))))
            .chain(args.config.iter().map(|path| (path, None)));
        let hasher = RandomState::new();
        let file = |(path, credential): (&PathBuf, _)| {
            let contents = hash(&hasher, path);
            File {
                path: path.clone(),
                credential,
                listed: contents,
                loaded: contents,
            }
        };
        Self {
            files: paths.map(file).collect(),
            hasher,
            users_reloaded_at: None,
        }
    }

    /// Returns the names of the files that have changed since the previous call.
    pub(crate) fn take_changed(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        for file in &mut self.files {
            let contents = hash(&self.hasher, &file.path);
            if std::mem::replace(&mut file.listed, contents) != contents {
                changed.push(file.path.display().to_string());
            }
        }
        changed
    }

    /// Reads all files. Call this before a reload, so that an edit during it still counts as one.
    pub(crate) fn hashes(&self) -> Hashes {
        let files = self.files.iter();
        Hashes(files.map(|file| hash(&self.hasher, &file.path)).collect())
    }

    /// Records that `credential` was reloaded after `hashes` were taken.
    pub(crate) fn set_loaded(&mut self, credential: Credential, hashes: &Hashes) {
        for (file, contents) in self.files.iter_mut().zip(&hashes.0) {
            if file.credential == Some(credential) {
                file.loaded = *contents;
            }
        }
    }

    /// Records that the Redis server last reloaded its users `at` that time, as it also does for
    /// `ACL LOAD`.
    pub(crate) fn set_users_reloaded(&mut self, at: Option<SystemTime>) {
        if std::mem::replace(&mut self.users_reloaded_at, at) == at {
            return;
        }
        let files = self.files.iter_mut();
        for file in files.filter(|it| it.credential == Some(Credential::Users)) {
            let contents = hash(&self.hasher, &file.path);
            let modified = file.path.metadata().and_then(|it| it.modified());
            if modified.is_ok_and(|modified| Some(modified) <= at) {
                file.loaded = contents;
            }
        }
    }

    /// Returns the credentials files that can be read, and differ from what is in effect.
    pub(crate) fn not_reloaded(&self) -> Vec<PathBuf> {
        let differs = |file: &&File| {
            file.credential.is_some()
                && hash(&self.hasher, &file.path).is_some_and(|it| Some(it) != file.loaded)
        };
        let files = self.files.iter().filter(differs);
        files.map(|file| file.path.clone()).collect()
    }
}

/// The latest result of [`ReloadedFiles::not_reloaded`]. The status must not wait for the file
/// system.
#[derive(Default)]
pub(crate) struct NotReloaded(pub(crate) Mutex<Vec<PathBuf>>);

impl Reporter for NotReloaded {
    fn problems(&self, local: &NodeId, problems: &mut Vec<Problem>) {
        for path in &*self.0.lock() {
            let mut problem = Problem::of_node(
                local,
                ProblemKind::CredentialsNotReloaded,
                format!("{} has changed since {local} loaded it", path.display()),
                "Whoever was removed from the file keeps their access until you reload it",
            );
            problem.command = Some("dd-node renew".to_owned());
            problems.push(problem);
        }
    }
}

/// Hashes `path` if it is a regular file, because a pipe can only be read once. The code that loads
/// the file reports any errors.
fn hash(hasher: &RandomState, path: &Path) -> Option<u64> {
    let contents = path.is_file().then(|| std::fs::read(path).ok())??;
    Some(hasher.hash_one(contents))
}
