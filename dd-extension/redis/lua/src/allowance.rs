//! Limits the memory of the running script to what the process can spare.
//!
//! Lua's allocator can only be given a fixed limit, so the limit is chosen when the script starts.
//! Other clients may take memory after that, so the script also reserves each step of its growth.

use std::cell::RefCell;

use dd_redis_protocol::{NoRoom, Reserver, STEP};
use mlua::Lua;

use crate::fault::OUT_OF_MEMORY;

/// Maximum memory that a script may use for its values, in bytes.
pub const MAX_SCRIPT_MEMORY: usize = 256 * 1024 * 1024;
/// Bytes that a script may allocate without a reservation. This includes uncollected garbage.
const UNRESERVED_BYTES: usize = 2 * 1024 * 1024;

struct Allowance {
    memory: Reserver,
    /// Maximum length of a buffer that a library function builds outside the VM.
    max_buffer: usize,
    /// The VM size in bytes up to which memory has already been reserved.
    covered: usize,
    /// Whether lack of memory has lowered the script's limit below [`MAX_SCRIPT_MEMORY`].
    is_reduced: bool,
}

thread_local! {
    /// The memory allowance of the script that this thread is running.
    static CURRENT: RefCell<Option<Allowance>> = const { RefCell::new(None) };
}

/// A guard that clears the thread's script memory allowance when dropped.
pub(crate) struct Scope;

impl Drop for Scope {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

/// Sets the memory limit of `lua` for a script that starts now.
pub(crate) fn begin(lua: &Lua, memory: &Reserver) -> mlua::Result<()> {
    // Give the VM half of the available memory. The other half is for buffers outside the VM, which
    // are copied as they grow.
    let growth = (memory.reservable() / 2).max(UNRESERVED_BYTES);
    let used = lua.used_memory();
    let limit = used.saturating_add(growth).min(MAX_SCRIPT_MEMORY);
    CURRENT.set(Some(Allowance {
        memory: memory.clone(),
        max_buffer: (growth / 2).min(MAX_SCRIPT_MEMORY),
        covered: used + UNRESERVED_BYTES,
        is_reduced: limit < MAX_SCRIPT_MEMORY,
    }));
    lua.set_memory_limit(limit).map(drop)
}

/// Returns `true` if lack of memory has lowered the running script's limit.
pub(crate) fn is_reduced() -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(|current| current.is_reduced))
}

/// Reserves another `STEP` bytes if the VM has outgrown its previous reservation.
pub(crate) fn reserve_growth(lua: &Lua) -> Result<(), NoRoom> {
    let used = lua.used_memory();
    CURRENT.with_borrow_mut(|current| match current {
        Some(current) if used > current.covered => {
            current.covered = used + STEP;
            current.memory.reserve(STEP)
        }
        _ => Ok(()),
    })
}

/// Fails if the running script may not build a buffer of `len` bytes.
pub(crate) fn check_len(len: usize) -> mlua::Result<()> {
    let max = CURRENT.with_borrow(|current| current.as_ref().map(|current| current.max_buffer));
    if len > max.unwrap_or(MAX_SCRIPT_MEMORY) {
        return Err(mlua::Error::MemoryError(OUT_OF_MEMORY.to_owned()));
    }
    Ok(())
}
