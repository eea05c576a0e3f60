//! The names and values of environment variables.

use std::ffi::OsStr;

/// Prefix of the environment variables that set options.
pub const PREFIX: &str = "DD_NODE_";

/// Returns true for the variables that Kubernetes sets in every pod for a service whose name starts
/// with `dd-node`, such as `DD_NODE_WEB_SERVICE_HOST` and `DD_NODE_WEB_PORT_80_TCP_ADDR`. No option
/// matches these patterns.
pub fn is_kubernetes_variable(variable_name: &str, value: &OsStr) -> bool {
    let mut suffixes = variable_name.split("_PORT_").skip(1);
    // People guess names such as `DD_NODE_PORT` too, but give them a number instead of a URL.
    let is_url = value.to_str().is_some_and(|it| it.contains("://"));
    variable_name.ends_with("_SERVICE_HOST")
        || variable_name.ends_with("_SERVICE_PORT")
        || variable_name.ends_with("_PORT") && is_url
        || variable_name.contains("_SERVICE_PORT_")
        || suffixes.any(|port| port.starts_with(|first: char| first.is_ascii_digit()))
}

/// Returns the text between the quotes of `value`, if it is in quotes. Unlike a shell, Docker's
/// `--env-file` keeps them.
pub fn inside_quotes(value: &str) -> Option<&str> {
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    ['"', '\'']
        .into_iter()
        .find_map(|quote| inside(quote).filter(|inner| !inner.contains(quote)))
}

/// Parses the value of a variable that turns something on or off.
pub fn parse_flag(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "y" | "yes" | "t" | "true" | "on" | "1" => Some(true),
        "n" | "no" | "f" | "false" | "off" | "0" => Some(false),
        _ => None,
    }
}
