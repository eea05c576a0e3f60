//! Notices the panics of a run. Tokio catches those of spawned tasks, so a failed assertion in a
//! node could otherwise pass for a closed connection.

use std::cell::RefCell;
use std::panic::{set_hook, take_hook};
use std::sync::Once;

thread_local! {
    /// The first panic of the run on this thread.
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Starts to record this thread's panics, and forgets earlier ones.
pub(crate) fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = take_hook();
        set_hook(Box::new(move |panic| {
            FIRST.set(FIRST.take().or_else(|| Some(panic.to_string())));
            print(panic);
        }));
    });
    FIRST.set(None);
}

/// Returns the first panic since [`watch`] as a violation, with its message.
pub(crate) fn take_violation() -> Option<(String, String)> {
    Some(("a task panicked".to_owned(), FIRST.take()?))
}
