//! Server passwords and tokens that can be rotated at runtime.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use subtle::ConstantTimeEq;

/// The passwords or tokens that a server accepts. Accepting two at once lets clients switch without
/// downtime.
#[derive(Default)]
pub struct Secrets(RwLock<Vec<Arc<Vec<u8>>>>);

/// Proof that a client presented a valid secret. It becomes invalid when that secret is removed.
#[derive(Clone, Debug)]
pub struct AcceptedSecret(Weak<Vec<u8>>);

impl Secrets {
    /// Creates a set that accepts `secrets`.
    pub fn new(secrets: Vec<Vec<u8>>) -> Self {
        Self(RwLock::new(secrets.into_iter().map(Arc::new).collect()))
    }

    /// Replaces the accepted secrets with `secrets`.
    pub fn replace(&self, secrets: Vec<Vec<u8>>) {
        let mut accepted = self.0.write();
        let keep = |secret: Vec<u8>| {
            // Keep the existing `Arc` of a secret that is still accepted. Clients hold weak
            // references to it, and stay authenticated only while it lives.
            let same = accepted.iter().find(|known| ***known == secret).cloned();
            same.unwrap_or_else(|| Arc::new(secret))
        };
        *accepted = secrets.into_iter().map(keep).collect();
    }

    /// Returns true if no secrets are configured.
    pub fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// Checks `given` against the accepted secrets, in a time that does not depend on its content.
    pub fn accept(&self, given: &[u8]) -> Option<AcceptedSecret> {
        let mut accepted = None;
        for secret in &*self.0.read() {
            if secret.as_slice().ct_eq(given).into() {
                accepted = Some(AcceptedSecret(Arc::downgrade(secret)));
            }
        }
        accepted
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

impl AcceptedSecret {
    /// Returns true if the secret is still accepted.
    pub fn is_valid(&self) -> bool {
        self.0.strong_count() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_stays_accepted_until_its_secret_is_removed() {
        let of = |secrets: &[&str]| secrets.iter().map(|one| one.as_bytes().to_vec()).collect();
        let secrets = Secrets::new(of(&["old"]));
        assert!(secrets.accept(b"new").is_none() && secrets.accept(b"").is_none());
        let old = secrets.accept(b"old").unwrap();
        secrets.replace(of(&["new", "old"]));
        let new = secrets.accept(b"new").unwrap();
        assert!(old.is_valid() && new.is_valid());
        secrets.replace(of(&["new"]));
        assert!(!old.is_valid() && new.is_valid());
        assert!(secrets.accept(b"old").is_none());
    }
}
