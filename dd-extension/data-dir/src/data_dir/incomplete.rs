//! The file that counts how long the cluster has had fewer members than expected, in minutes.
//!
//! Such a cluster waits a day before it seals. Without this file, a single node that restarts daily
//! would never seal.

use std::time::Duration;
use std::{fs, io};

use super::DataDir;

const INCOMPLETE_FILE: &str = "members.incomplete";

impl DataDir {
    /// Returns the saved time. It is zero if the file is missing or unreadable, which is safe
    /// because that only prolongs the wait.
    pub fn incomplete_for(&self) -> Duration {
        let text = fs::read_to_string(self.path.join(INCOMPLETE_FILE)).unwrap_or_default();
        let minutes: u32 = text.trim().parse().unwrap_or(0);
        *self.incomplete_minutes.lock() = minutes.into();
        Duration::from_secs(60) * minutes
    }

    /// Saves the time `waited` if its whole minutes have changed.
    pub fn save_incomplete_for(&self, waited: Duration) -> io::Result<()> {
        let minutes = waited.as_secs() / 60;
        let mut saved = self.incomplete_minutes.lock();
        if *saved != minutes {
            // After a failure, the next attempt is a minute later.
            *saved = minutes;
            self.replace(INCOMPLETE_FILE, format!("{minutes}\n").as_bytes())?;
        }
        Ok(())
    }
}
