//! Failures known from production systems, reproduced with `dd-node` processes over QUIC.
#![cfg(unix)]

#[cfg(target_os = "linux")]
mod append_only;
mod duplicate_name;
mod faulty_node;
mod large_values;
mod pods;
mod two_authorities;
mod windows;

use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::Result;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{PollTimeout, Settings, Transcript};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = 4;

/// Runs `test` with settings for three directly connected nodes. Prints their output if it fails.
fn run(test: impl FnOnce(Settings) -> Result<()>) -> Result<()> {
    static PROGRAM: LazyLock<PathBuf> =
        LazyLock::new(|| build("dd-node", Profile::current()).expect("dd-node builds"));
    let settings = Settings {
        program: Some(PROGRAM.clone()),
        relays: false,
        fast_probes: false,
        ..Settings::default()
    };
    let transcript = settings.transcript.clone();
    test(settings).inspect_err(|_| transcript.print())
}

/// Waits until node `name` has logged a line with all `parts`. Returns the number of such lines.
fn await_logged(transcript: &Transcript, name: &str, parts: &[&str]) -> Result<usize> {
    let timeout = PollTimeout::begin();
    loop {
        let mut lines = transcript.lines();
        lines.retain(|line| line.starts_with(&format!("{name}: ")));
        lines.retain(|line| parts.iter().all(|part| line.contains(part)));
        if !lines.is_empty() {
            return Ok(lines.len());
        }
        timeout.wait(format_args!("{name} has not logged {parts:?}"))?;
    }
}
