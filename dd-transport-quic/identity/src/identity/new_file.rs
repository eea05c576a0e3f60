//! Atomic file creation. Private files are never readable by other users, even while being written.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use tempfile::NamedTempFile;

/// A `.gitignore` rule that ignores the whole directory.
const IGNORE_ALL: &str = "*\n";
/// A `.gitignore` rule that ignores only keys, for directories that also hold other files.
const IGNORE_KEYS: &str = "*.key\n";

/// Read permissions for a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readers {
    /// Only the owner.
    Owner,
    /// Everyone that the process's umask allows.
    All,
}

/// A temporary file that is deleted on drop unless it has been renamed into place.
pub(crate) struct NewFile(NamedTempFile);

impl NewFile {
    /// Creates a temporary file in `folder`, which must be the destination directory.
    pub(crate) fn new(folder: &Path, readers: Readers) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(".new-");
        #[cfg(unix)]
        {
            let mode = match readers {
                Readers::Owner => 0o600,
                Readers::All => 0o666,
            };
            builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(mode));
        }
        #[cfg(not(unix))]
        let _ = readers;
        Ok(Self(builder.tempfile_in(folder)?))
    }

    /// Writes `text` and fsyncs the file.
    pub(crate) fn write(mut self, text: &str) -> io::Result<Self> {
        self.0.write_all(text.as_bytes())?;
        self.0.as_file().sync_all()?;
        Ok(self)
    }

    /// Renames the file to `path`. An existing file, including its permissions, is only replaced if
    /// `replace` is set.
    pub(crate) fn persist(self, path: &Path, replace: bool) -> io::Result<()> {
        let named = if replace {
            self.0.persist(path)
        } else {
            self.0.persist_noclobber(path)
        };
        named.map(drop).map_err(|error| error.error)
    }
}

/// Creates a directory for keys, and makes sure that its `.gitignore` covers them.
pub(crate) fn create_key_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    let rules = path.join(".gitignore");
    let present = match fs::read(&rules) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    if [IGNORE_ALL, IGNORE_KEYS]
        .iter()
        .any(|rule| present.lines().any(|line| line == rule.trim_end()))
    {
        return Ok(());
    }
    // In a project directory, ignore only the keys so that git still sees the other files.
    let rule = if present.is_empty() && !path.join(".git").exists() {
        IGNORE_ALL
    } else {
        IGNORE_KEYS
    };
    let gap = if present.is_empty() || present.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    let mut file = fs::OpenOptions::new()
        .append(true)
        .create(true)
        .open(rules)?;
    file.write_all(format!("{gap}{rule}").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_private_file_does_not_inherit_the_permissions_of_the_file_it_replaces() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.key");
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        fs::write(&path, "old and longer").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let private = || {
            NewFile::new(folder.path(), Readers::Owner)
                .unwrap()
                .write("secret")
                .unwrap()
        };
        // Without `replace`, the rename fails and the temporary file is removed.
        let error = private().persist(&path, false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old and longer");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        private().persist(&path, true).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "secret");
        assert_eq!(mode(), 0o600);
    }

    #[test]
    fn keys_are_kept_out_of_git_and_other_files_are_not() {
        let folder = tempfile::tempdir().unwrap();
        let of = |name: &str, before: Option<&str>, repository: bool| {
            let path = folder.path().join(name);
            fs::create_dir(&path).unwrap();
            if let Some(before) = before {
                fs::write(path.join(".gitignore"), before).unwrap();
            }
            if repository {
                fs::create_dir(path.join(".git")).unwrap();
            }
            // A second call must not add the rule again.
            create_key_directory(&path).unwrap();
            create_key_directory(&path).unwrap();
            fs::read_to_string(path.join(".gitignore")).unwrap()
        };
        assert_eq!(of("new", None, false), "*\n");
        assert_eq!(of("project", Some("/target"), false), "/target\n*.key\n");
        assert_eq!(of("repository", None, true), "*.key\n");
        assert_eq!(of("careful", Some("*\n!ca.pem\n"), false), "*\n!ca.pem\n");
    }
}
