//! The browser's replica of the to-do list, called from `page.js`.

use crdt_core::{Causal, LwwMap, ReplicaId, SyncError, Timestamp};
use wasm_bindgen::JsError;
use wasm_bindgen::prelude::wasm_bindgen;

/// Maps each task to whether it is done.
type Tasks = LwwMap<String, bool>;

/// The list's name for its peer, whichever node answers.
const SERVER: &str = "server";

/// One replica of the list, identified by a random UUID.
#[wasm_bindgen]
#[derive(Debug)]
pub struct List(Causal<Tasks>);

#[wasm_bindgen]
impl List {
    /// Creates an empty list. `uuid` must be new at each page load, so that a browser whose storage
    /// was restored from an older copy does not reuse its event numbers.
    ///
    /// # Errors
    ///
    /// Fails if `uuid` is not a valid UUID.
    #[wasm_bindgen(constructor)]
    pub fn new(uuid: &str) -> Result<Self, JsError> {
        let id = u128::from_str_radix(&uuid.replace('-', ""), 16)?;
        Ok(Self(Causal::new(ReplicaId::from_bytes(id.to_be_bytes()))))
    }

    /// Returns the tasks in order.
    pub fn tasks(&self) -> Vec<String> {
        self.0.view().keys().collect()
    }

    /// Returns whether `task` is done.
    ///
    /// # Errors
    ///
    /// Fails if the stored value cannot be decoded.
    pub fn is_done(&self, task: &str) -> Result<bool, JsError> {
        Ok(self.0.view().get(task)?.unwrap_or_default())
    }

    /// Adds or updates `task`. `now` is the current time in milliseconds.
    ///
    /// # Errors
    ///
    /// Fails if `task` is too long.
    pub fn set(&mut self, task: &str, is_done: bool, now: f64) -> Result<(), JsError> {
        let now = Timestamp::from_millis(now as u64);
        self.0
            .update_at(now, |tasks| tasks.insert(task, &is_done))?;
        Ok(())
    }

    /// Removes `task`.
    ///
    /// # Errors
    ///
    /// Fails if `task` is too long.
    pub fn remove(&mut self, task: &str) -> Result<(), JsError> {
        self.0.update(|tasks| tasks.remove(task))?;
        Ok(())
    }

    /// Returns whether the server may be missing edits, or waits for another request.
    pub fn needs_sync(&self) -> bool {
        self.0.needs_sync(SERVER)
    }

    /// Returns the next request for the server.
    pub fn request(&mut self) -> Vec<u8> {
        self.0.sync_message(SERVER)
    }

    /// Merges the server's `response`. Returns `false` if the two lists have diverged, so that this
    /// one has to be set aside.
    ///
    /// # Errors
    ///
    /// Fails if `response` is damaged or does not fit. The next request recovers from that.
    pub fn receive(&mut self, response: &[u8]) -> Result<bool, JsError> {
        match self.0.receive(SERVER, response) {
            Ok(()) => Ok(true),
            Err(SyncError::Diverged) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Encodes the list for saving, with a checksum.
    pub fn save(&self) -> Vec<u8> {
        self.0.save()
    }

    /// Merges a saved list, or that of another replica.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is damaged, or is not a list.
    pub fn merge(&mut self, bytes: &[u8]) -> Result<(), JsError> {
        Ok(self.0.merge_encoded(bytes)?)
    }
}
