//! The file that holds a node's [`MemberNotes`].
//!
//! A node is safe without them, so a failure to read or write the file is only logged.

use std::fs;
use std::sync::Arc;

use dd_gossip::MemberNotes;

use super::DataDir;

const NOTES_FILE: &str = "members.notes";

/// The outcome of this process's last attempt to write the file.
#[derive(Debug, Default)]
pub(super) enum SavedNotes {
    #[default]
    NotYet,
    Written(Arc<MemberNotes>),
    Failed,
}

impl DataDir {
    /// Returns the saved notes, unless they are missing or damaged.
    pub fn notes(&self) -> Option<MemberNotes> {
        let path = self.path.join(NOTES_FILE);
        let error = match fs::read(&path).map(|bytes| MemberNotes::decode(&bytes)) {
            Ok(Some(notes)) => return Some(notes),
            Ok(None) => "it is damaged or has an unknown format".to_owned(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            Err(error) => error.to_string(),
        };
        log!(warn, file = %path.display(), error, "ignoring the saved notes on the members: this \
            node will not replace members that are already down");
        None
    }

    /// Saves `notes` if they supersede the saved ones, or if the store `is_stopping`.
    pub fn save_notes(&self, notes: Arc<MemberNotes>, is_stopping: bool) {
        let path = self.path.join(NOTES_FILE);
        let mut saved = self.notes.lock();
        let is_current = matches!(&*saved, SavedNotes::Written(saved) if !notes.supersede(saved));
        if is_current && !is_stopping && fs::metadata(&path).is_ok() {
            return;
        }
        *saved = match self.replace(NOTES_FILE, &notes.encode()) {
            Ok(()) => SavedNotes::Written(notes),
            Err(error) => {
                if !matches!(*saved, SavedNotes::Failed) {
                    log!(warn, file = %path.display(), %error, "failed to save the notes on the members");
                }
                SavedNotes::Failed
            }
        };
    }
}
