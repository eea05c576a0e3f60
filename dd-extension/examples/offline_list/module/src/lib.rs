//! The browser's replica of the to-do list, called from `page.js`.

use std::num::ParseIntError;

use crdt_core::{Causal, LoadError, LwwMap, ReplicaId, Timestamp};
use wasm_bindgen::JsError;
use wasm_bindgen::prelude::wasm_bindgen;

/// Maps each task to whether it is done.
type Tasks = LwwMap<String, bool>;

/// One replica of the list, identified by a random UUID.
#[wasm_bindgen]
#[derive(Debug)]
pub struct List(Causal<Tasks>);

#[wasm_bindgen]
impl List {
    /// Creates an empty list, or resumes from `saved`.
    ///
    /// `saved` must be the latest state that this replica saved, and no other instance may resume
    /// from it.
    ///
    /// # Errors
    ///
    /// Fails if `uuid` is not a valid UUID or `saved` is not an encoded list.
    #[wasm_bindgen(constructor)]
    pub fn new(uuid: &str, saved: Option<Vec<u8>>) -> Result<Self, JsError> {
        let id = id(uuid)?;
        Ok(Self(match saved {
            Some(saved) => Causal::resume(&saved, id)?,
            None => Causal::new(id),
        }))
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

    /// Encodes the list for saving or sending.
    ///
    /// Always save before sending: this replica must not lose edits that others have already seen.
    pub fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Merges another replica's encoded list.
    ///
    /// Returns `true` if the merge reveals that another writer has used this replica's ID. In that
    /// case, this replica switches to the ID `spare`, adopts the other list, and adds back the
    /// tasks that only it had.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is not an encoded list, or if `spare` is needed and is not a valid UUID.
    pub fn merge(&mut self, bytes: &[u8], spare: &str) -> Result<bool, JsError> {
        match self.0.merge_encoded(bytes) {
            Ok(()) => return Ok(false),
            Err(LoadError::UsedId(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let mut rebuilt = Causal::<Tasks>::load(bytes, id(spare)?)?;
        let mine = self.0.view();
        for task in mine.keys() {
            if rebuilt.view().contains_key(&task) {
                continue;
            }
            let is_done = mine.get(&task)?.unwrap_or_default();
            rebuilt.update(|tasks| tasks.insert(&task, &is_done))?;
        }
        self.0 = rebuilt;
        Ok(true)
    }
}

fn id(uuid: &str) -> Result<ReplicaId, ParseIntError> {
    let id = u128::from_str_radix(&uuid.replace('-', ""), 16)?;
    Ok(ReplicaId::from_bytes(id.to_be_bytes()))
}
