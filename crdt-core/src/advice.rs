//! Words the advice in error messages and logs for the people who read them.
//!
//! A Rust programmer needs the function or setting that fixes a problem, and a user of `dd-node`
//! needs the equivalent option or command. A message therefore holds both wordings.

use core::sync::atomic::{AtomicBool, Ordering};

static IS_FOR_COMMAND_LINE: AtomicBool = AtomicBool::new(false);

/// Makes [`advice`] return the wording for users of `dd-node`, for the rest of this process.
pub fn advise_for_command_line() {
    IS_FOR_COMMAND_LINE.store(true, Ordering::Relaxed);
}

/// Returns the wording that suits the readers of this process's messages.
pub fn advice(rust: &'static str, command_line: &'static str) -> &'static str {
    match IS_FOR_COMMAND_LINE.load(Ordering::Relaxed) {
        true => command_line,
        false => rust,
    }
}
