//! A non-interactive smoke test of the `play` prompt.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The input script.
///
/// Both sides of a partition write, one node is killed and restarted, and all nodes converge. An
/// atomic batch, an owned key and a TTL follow. Finally all nodes are killed, and one recovers from
/// disk.
pub(crate) const SMOKE: &str = "\
# A conflict, by hand.
watch cart
a insert cart apple
wait
cut c
c>
remove cart apple
a insert cart apple
b assign title one
assign title two
wait
kill b
heal
start b
wait
b get cart
b get title
b together remove cart apple ; insert basket apple
b own session/ web
b insert session/b/web ann
b expire basket 600
wait
a get basket
a get session/b/web
a deadline basket
lag
status
a persist
kill a
kill b
kill c
start a
a get basket
";

/// Strings that must appear in the output, in this order.
const EXPECTED_OUTPUT: [&str; 20] = [
    "a: new",
    "a b c are equal",
    "Who can reach whom: a b | c",
    "c sees cart nothing",
    "b is dead",
    "a b c are equal",
    "b: or_set<str> {apple}",
    "b: mv_register {",
    "b: done; new",
    "b: session/b/web",
    "b: ends in 600 s",
    "a b c are equal",
    "a: or_set<str> {apple}",
    "a: or_set<str> {ann}",
    "a: in ",
    "not yet on disk",
    "Equal: a b c",
    "c is dead",
    "a restarted with the data from its disk",
    "a: or_set<str> {apple}",
];

/// Runs `program play` with `lines` as input and returns its output.
pub(crate) fn run_script(program: &Path, lines: &str) -> Result<String> {
    let mut child = Command::new(program)
        .args(["play", "--disks"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("starting play")?;
    let mut input = child.stdin.take().context("play has no stdin")?;
    input.write_all(lines.as_bytes()).context("writing lines")?;
    // Closing stdin makes `play` exit.
    drop(input);
    let output = child.wait_with_output().context("waiting for play")?;
    let transcript = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "play failed:\n{transcript}");
    Ok(transcript)
}

/// Checks that `transcript` contains all strings of [`EXPECTED_OUTPUT`] in order.
pub(crate) fn check(transcript: &str) -> Result<()> {
    let mut rest = transcript;
    for what in EXPECTED_OUTPUT {
        let at = rest.find(what);
        let at =
            at.with_context(|| format!("expected {what:?} in the output of play:\n{transcript}"))?;
        rest = &rest[at + what.len()..];
    }
    Ok(())
}
