//! Process memory usage (Linux only).

use std::fmt::Display;

use anyhow::{Context, Result};

/// Returns the resident set size in MiB of `process`, which is a process id or `self`.
pub fn resident(process: impl Display) -> Result<f64> {
    status_field(process, "VmRSS:")
}

/// Returns the highest [`resident`] size that `process` has had.
pub fn peak_resident(process: impl Display) -> Result<f64> {
    status_field(process, "VmHWM:")
}

fn status_field(process: impl Display, name: &str) -> Result<f64> {
    let path = format!("/proc/{process}/status");
    let status = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|line| line.split_whitespace().next());
    let number = number.with_context(|| format!("{path} has no field {name}"))?;
    Ok(number.parse::<f64>()? / 1024.0)
}
