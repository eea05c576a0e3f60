//! Handles checks that this machine is not equipped to run.

use anyhow::{Result, ensure};

/// Prints that `check` is skipped for `reason`.
///
/// # Errors
///
/// Fails if the `CI` variable is set.
pub fn skip(check: &str, reason: &str) -> Result<()> {
    ensure!(
        std::env::var_os("CI").is_none(),
        "CI may not skip {check}, but {reason}"
    );
    println!("SKIPPED: {check}, because {reason}");
    Ok(())
}
