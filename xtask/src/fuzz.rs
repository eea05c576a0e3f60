//! `cargo xtask fuzz`: builds the targets of `dd-testkit/fuzz` with coverage, and runs them.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use dd_processes::cargo::{self, Profile, root};

/// The modules of `dd-testkit/fuzz` that are targets.
const TARGETS: [&str; 10] = [
    "frames",
    "membership",
    "data_file",
    "values",
    "sync_messages",
    "saved_changes",
    "resp",
    "commands",
    "rdb",
    "users",
];
/// Where the build, the corpora, the logs and the findings go.
const DIRECTORY: &str = "target/fuzz";
/// Set while cargo runs this program as its wrapper of rustc.
const AS_WRAPPER: &str = "DD_FUZZ_WRAPPER";
/// The arguments of rustc that give libFuzzer its feedback. They work on stable Rust.
const COVERAGE: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=3",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
/// The time in seconds after which one input counts as a hang.
const INPUT_TIMEOUT: u32 = 120;

/// Fuzz the parsers. Needs a C++ compiler, and keeps its files in target/fuzz
#[derive(Debug, Args)]
pub(crate) struct Fuzz {
    /// The targets, which run at the same time [default: all]
    #[arg(value_parser = PossibleValuesParser::new(TARGETS))]
    targets: Vec<String>,
    /// How long to run
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// The resident memory of one target, in MiB, above which its input is a finding
    #[arg(long, default_value_t = 1024)]
    memory: u32,
}

impl Fuzz {
    pub(crate) fn run(&self) -> Result<()> {
        let fuzzer = build()?;
        let is_chosen = |it: &&str| self.targets.is_empty() || self.targets.contains(&(*it).into());
        let mut running = Vec::new();
        for target in TARGETS.into_iter().filter(is_chosen) {
            let directory = root().join(DIRECTORY).join(target);
            let child = self.start(&fuzzer, target, &directory);
            let child = child.with_context(|| format!("starting {target}"))?;
            running.push((target, directory.join("log"), child));
        }
        let mut failures = 0;
        for (target, log, mut child) in running {
            let status = child.wait().context("waiting for the fuzzer")?;
            let text = fs::read(&log).context("reading the fuzzer's log")?;
            let text = String::from_utf8_lossy(&text);
            let progress = text.lines().rfind(|line| line.contains(" cov: "));
            println!("{target}: {}", progress.unwrap_or("did not start"));
            if !status.success() {
                println!("{target} FAILED: see {}", log.display());
                failures += 1;
            }
        }
        ensure!(failures == 0, "{failures} of the targets failed");
        Ok(())
    }

    fn start(&self, fuzzer: &Path, target: &str, directory: &Path) -> Result<Child> {
        fs::create_dir_all(directory.join("corpus"))?;
        let child = Command::new(fuzzer)
            .current_dir(directory)
            .env("DD_FUZZ_TARGET", target)
            .env("DD_FUZZ_SEEDS", "corpus")
            .arg(format!("-max_total_time={}", self.seconds))
            .arg(format!("-rss_limit_mb={}", self.memory))
            .arg(format!("-timeout={INPUT_TIMEOUT}"))
            .args(["-print_final_stats=1", "-print_funcs=0", "corpus"])
            .stderr(File::create(directory.join("log"))?)
            .spawn()?;
        Ok(child)
    }
}

/// Builds the fuzzer. Unlike `RUSTFLAGS`, a wrapper only instruments our own crates.
fn build() -> Result<PathBuf> {
    let this = env::current_exe().context("locating the xtask binary")?;
    let mut build = Profile::Tests.cargo(&["build", "--workspace", "--bin=fuzzer"]);
    build
        .args(["--features=dd-fuzz/libfuzzer", "--target-dir", DIRECTORY])
        // libFuzzer scans all coverage counters after each input.
        .arg("--config=profile.dev.package.libfuzzer-sys.opt-level=2")
        // Dependencies parse input too. The `checked` profile explains the exception.
        .arg(r#"--config=profile.dev.package."*".debug-assertions=true"#)
        .arg("--config=profile.dev.package.lua-src.debug-assertions=false")
        .env(cargo::WRAPPER, this)
        .env(AS_WRAPPER, "1");
    let built = cargo::artifacts(&mut build).context("building the fuzzer")?;
    let path = built.iter().find_map(|it| it["executable"].as_str());
    Ok(path.context("cargo did not report the fuzzer")?.into())
}

/// Runs rustc with coverage, if cargo started this program as its wrapper.
pub(crate) fn wrap_rustc() -> Option<Result<ExitCode>> {
    env::var_os(AS_WRAPPER)?;
    let mut args = env::args_os().skip(1);
    let mut rustc = Command::new(args.next()?);
    rustc.args(args);
    // The compiler loads a macro, and has none of the functions that coverage calls.
    if rustc.get_args().all(|arg| arg != "proc-macro") {
        rustc.args(COVERAGE);
    }
    let status = rustc.status().context("starting rustc");
    Some(status.map(|status| ExitCode::from(u8::from(!status.success()))))
}
