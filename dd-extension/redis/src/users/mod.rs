//! The users of a server: their passwords and permissions.
//!
//! A [`User`] never changes. A reload replaces all of them, and the server then disconnects the
//! clients whose [`Login`] is no longer valid, so nothing that a client has set up needs another
//! check.

pub(crate) mod categories;
pub(crate) mod denials;
mod file;
pub(crate) mod permissions;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use parking_lot::Mutex;

use crate::users::categories::sensitive_commands;
use crate::users::file::ByName;
use crate::users::permissions::Permissions;

pub use crate::users::file::UsersError;

/// The user of clients that give no user name.
pub(crate) const DEFAULT_USER: &str = "default";

type PasswordHash = [u8; SHA256_OUTPUT_LEN];

fn hash(bytes: &[u8]) -> PasswordHash {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) is_enabled: bool,
    /// The accepted passwords, or `None` if the user needs none.
    passwords: Option<Vec<PasswordHash>>,
    pub(crate) permissions: Permissions,
}

impl User {
    /// Creates a user who can't log in, and may do nothing.
    fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            is_enabled: false,
            passwords: Some(Vec::new()),
            permissions: Permissions::default(),
        }
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.passwords.get_or_insert_default().push(hash);
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), &'static str> {
        let passwords = self.passwords.as_mut().filter(|it| it.contains(&hash));
        let passwords = passwords.ok_or("removes a password that the user does not have")?;
        passwords.retain(|it| *it != hash);
        Ok(())
    }

    pub(crate) fn needs_password(&self) -> bool {
        self.passwords.is_some()
    }

    /// Returns `true` if the user may log in with `password`. Comparing hashes takes a time that
    /// depends on them, but that reveals nothing about a password.
    fn accepts(&self, password: Option<&PasswordHash>) -> bool {
        let is_listed = |passwords: &Vec<_>| password.is_some_and(|it| passwords.contains(it));
        self.is_enabled && self.passwords.as_ref().is_none_or(is_listed)
    }

    /// Returns the user's line of the file, without the passwords.
    pub(crate) fn describe(&self) -> String {
        let parts = [
            "user",
            &self.name,
            if self.is_enabled { "on" } else { "off" },
            if self.needs_password() { "" } else { "nopass" },
            &self.permissions.describe_keys(),
            &self.permissions.describe_channels(),
            &self.permissions.describe_databases(),
            &self.permissions.describe_commands(),
        ];
        let parts: Vec<_> = parts.into_iter().filter(|it| !it.is_empty()).collect();
        parts.join(" ")
    }
}

/// A client's proof that it is a user.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: Arc<User>,
    password: Option<PasswordHash>,
    /// Whether the user may do everything, so that commands need no check.
    pub(crate) is_unrestricted: bool,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Login").field(&self.user.name).finish()
    }
}

/// The settings that define the users.
#[derive(Clone, Default)]
pub(crate) struct Definitions {
    /// The users file, and its users.
    file: Option<(PathBuf, ByName)>,
    /// Passwords that define the default user, with all permissions.
    passwords: Vec<PasswordHash>,
}

impl Definitions {
    pub(crate) fn set_passwords(&mut self, passwords: impl IntoIterator<Item: Into<Vec<u8>>>) {
        self.passwords = passwords.into_iter().map(|it| hash(&it.into())).collect();
    }

    pub(crate) fn has_passwords(&self) -> bool {
        !self.passwords.is_empty()
    }

    pub(crate) fn load(&mut self, path: PathBuf) -> Result<(), UsersError> {
        let users = file::read(&path)?;
        self.file = Some((path, users));
        self.check()
    }

    /// Fails if the file and the passwords both define the default user.
    pub(crate) fn check(&self) -> Result<(), UsersError> {
        match &self.file {
            Some((path, users)) if self.has_passwords() && users.contains_key(DEFAULT_USER) => {
                Err(UsersError::DefaultDefinedTwice(path.clone()))
            }
            _ => Ok(()),
        }
    }

    fn users(&self) -> ByName {
        let from_file = self.file.as_ref().map(|(_, users)| users.clone());
        let mut users = from_file.unwrap_or_default();
        let default = match self.has_passwords() || self.file.is_none() {
            true => User {
                name: DEFAULT_USER.to_owned(),
                is_enabled: true,
                passwords: self.has_passwords().then(|| self.passwords.clone()),
                permissions: Permissions::all(),
            },
            false => User::named(DEFAULT_USER),
        };
        let entry = users.entry(DEFAULT_USER.to_owned());
        entry.or_insert_with(|| Arc::new(default));
        users
    }

    /// Returns a digest of the file's users, or 0 if there is no file. It leaves out the passwords,
    /// because other nodes and the status show it.
    fn digest(&self) -> u64 {
        self.file.as_ref().map_or(0, |(_, users)| {
            let lines: Vec<_> = users.values().map(|user| user.describe()).collect();
            let hash = hash(lines.join("\n").as_bytes());
            u64::from_le_bytes(std::array::from_fn(|index| hash[index])).max(1)
        })
    }
}

/// The current users of a server.
pub(crate) struct Users {
    /// Held during a reload, so that logins don't wait for the disk.
    definitions: Mutex<Definitions>,
    by_name: Mutex<ByName>,
    /// Differs between nodes whose users differ in more than their passwords.
    pub(crate) digest: Arc<AtomicU64>,
}

impl Users {
    pub(crate) fn new(definitions: Definitions) -> Self {
        Self {
            by_name: Mutex::new(definitions.users()),
            digest: Arc::new(AtomicU64::new(definitions.digest())),
            definitions: Mutex::new(definitions),
        }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.by_name.lock().get(str::from_utf8(name).ok()?).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<User>> {
        self.by_name.lock().values().cloned().collect()
    }

    /// Returns `true` if a client without a password can reach data, or manage the server.
    pub(crate) fn is_open(&self) -> bool {
        self.all().iter().any(|user| {
            user.accepts(None) && sensitive_commands().any(|it| user.permissions.allows_command(it))
        })
    }

    pub(crate) fn has_file(&self) -> bool {
        self.digest.load(Ordering::Relaxed) != 0
    }

    pub(crate) fn log_in(&self, name: &[u8], password: Option<&[u8]>) -> Option<Login> {
        let password = password.map(hash);
        let user = self.get(name).filter(|it| it.accepts(password.as_ref()))?;
        Some(Login {
            is_unrestricted: user.permissions == Permissions::all(),
            user,
            password,
        })
    }

    /// Returns `true` if the user of `login` still has the same permissions, and that password.
    pub(crate) fn is_valid(&self, login: &Login) -> bool {
        self.get(login.user.name.as_bytes()).is_some_and(|now| {
            now.accepts(login.password.as_ref()) && now.permissions == login.user.permissions
        })
    }

    /// Replaces the passwords of the default user.
    pub(crate) fn set_passwords(&self, passwords: Vec<Vec<u8>>) -> Result<(), UsersError> {
        self.update(|definitions| {
            definitions.set_passwords(passwords);
            definitions.check()
        })
    }

    /// Reads the users file again, if there is one.
    pub(crate) fn reload(&self) -> Result<(), UsersError> {
        self.update(|definitions| match &definitions.file {
            Some((path, _)) => definitions.load(path.clone()),
            None => Ok(()),
        })
    }

    /// Applies `change`, unless it fails.
    fn update(
        &self,
        change: impl FnOnce(&mut Definitions) -> Result<(), UsersError>,
    ) -> Result<(), UsersError> {
        let mut definitions = self.definitions.lock();
        let mut changed = definitions.clone();
        change(&mut changed)?;
        *self.by_name.lock() = changed.users();
        self.digest.store(changed.digest(), Ordering::Relaxed);
        *definitions = changed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_a_password_opens_the_server_unless_it_only_checks_health() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (rules, is_open) in [
            ("on nopass +ping", false),
            ("on nopass ~* &* +ping +info +role +client|setname", false),
            ("on nopass ~* +@connection -@admin +multi", false),
            ("on nopass +eval", true),
            ("on nopass ~* +get -get", false),
            ("off nopass ~* +@all", false),
            ("on >secret ~* +@all", false),
            ("on nopass ~* +ping +get", true),
            ("on nopass +scan", true),
            ("on nopass +flushall", true),
            ("on nopass &* +subscribe", true),
            ("on nopass +slowlog", true),
            ("on nopass +client|kill", true),
        ] {
            std::fs::write(&file, format!("user health {rules}")).unwrap();
            let mut definitions = Definitions::default();
            definitions.load(file.path().to_owned()).unwrap();
            assert_eq!(Users::new(definitions).is_open(), is_open, "{rules}");
        }
    }
}
