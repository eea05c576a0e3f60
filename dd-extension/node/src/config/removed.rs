//! Refuses the options of earlier versions, and says what replaces them.
//!
//! Ignoring one would silently change how the node joins or stops, so its value does not matter.

use std::ffi::{OsStr, OsString};

use dd_options::joining::removed_option;
use dd_options::variables::{PREFIX, inside_quotes};

/// Fails if one of a node's `arguments` is a removed option.
pub(super) fn check_arguments(arguments: &[OsString]) -> Result<(), String> {
    for argument in arguments.iter().filter_map(|it| it.to_str()) {
        let option = argument.split_once('=').map_or(argument, |(name, _)| name);
        if let Some(name) = option.strip_prefix("--") {
            check(name, option)?;
        }
    }
    Ok(())
}

/// Fails if `variable` sets a removed option. An empty variable sets nothing.
pub(super) fn check_variable(variable: &str, value: &OsStr) -> Result<(), String> {
    let value = value.to_string_lossy();
    let is_empty = inside_quotes(value.trim())
        .unwrap_or(value.trim())
        .is_empty();
    match variable.strip_prefix(PREFIX) {
        Some(name) if !is_empty => check(name, variable),
        _ => Ok(()),
    }
}

/// Fails if `key` of the config file is a removed option.
pub(super) fn check_key(key: &str) -> Result<(), String> {
    check(key, &format!("`{key}`"))
}

fn check(name: &str, as_written: &str) -> Result<(), String> {
    match removed_option(&name.replace('-', "_").to_uppercase()) {
        Some(remedy) => Err(format!("{as_written}: {remedy}")),
        None => Ok(()),
    }
}
