//! Runs the same workload on Apache Pekko Distributed Data and on this store, side by side.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_testkit::process::Process;

use super::original::Original;
use super::report::{About, Cell, Column, Output, Report, cells, median, number, text};
use super::threads::{self, Node};
use super::{idle, latency, majority};

const NODES: usize = 3;
/// Number of elements per set.
const ELEMENTS: usize = 10;
/// Number of sets that are changed, once each.
const CHANGES: usize = 40;
/// Number of concurrent majority writes in the second phase, which performs ten times as many
/// writes.
const IN_FLIGHT: usize = 64;
/// Writes per second in the last phase.
const RATE: u32 = 1000;
/// Duration of the last phase, in seconds.
const SPAN: u32 = 2;
/// Time for Pekko, which gossips every two seconds, to send its last changes.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The minimum Java version, which the Java benchmark is compiled for.
const JAVA: u32 = 25;
const COLUMNS: [Column; 5] = [
    text("", 55),
    text("unit", 4),
    number("Pekko", "", 2),
    number("this store", "", 2),
    number("times better", "", 1),
];

/// Compare with Pekko Distributed Data on three nodes: bulk writes, a single change, idle traffic,
/// majority writes and subscriber latency
#[derive(Debug, Args)]
pub(crate) struct Pekko {
    /// Number of sets, and of counters on the idle nodes. Half as many sequential majority writes
    /// are made
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Duration of the idle measurement, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(5..=3600))]
    seconds: u32,
    /// Number of rounds for sets and majority writes. The median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Override a Pekko setting, for example
    /// pekko.cluster.distributed-data.notify-subscribers-interval=10ms. Can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = setting)]
    settings: Vec<String>,
}

/// The results for this store, in the units of the table.
struct Ours {
    sets: f64,
    change: f64,
    one: f64,
    many: f64,
    seen: f64,
}

impl Pekko {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let program = build()?;
        let (keys, seconds) = (self.keys, self.seconds);
        let mut report = output.begin(About {
            title: "The same workloads on Pekko Distributed Data and on this store".to_owned(),
            counted: format!(
                "Three nodes each on loopback, first this store and then Pekko. Pekko: one 1 GiB \
                 JVM per node, TCP without TLS, default settings{}. This store: all nodes in \
                 this process, QUIC with TLS, default settings. Sets and majority writes: \
                 medians of {} rounds, after a warm-up round for Pekko. Idle: TCP or UDP \
                 payload, measured for {seconds} s. Seen: when a subscriber on each other node \
                 is notified.",
                match self.settings.as_slice() {
                    [] => String::new(),
                    settings => format!(" except for {}", settings.join(", ")),
                },
                self.rounds
            ),
            columns: &COLUMNS,
        });
        // Let the idle cluster settle during the other measurements. It sends too little to affect
        // them.
        let resting = idle::filled(keys as usize, NODES)?;
        let filled = Instant::now();
        let ours = self.ours()?;

        let mut pekko = Java::start(&program, self)?;
        let mut row = |name: &str, what: &str, unit: &str, ours: f64| {
            let theirs = pekko.figure(name)?;
            let better = match unit {
                "/s" => ours / theirs,
                _ => theirs / ours,
            };
            let better = Some(better).filter(|times| times.is_finite());
            report.row(cells![what, unit, shown(theirs), shown(ours), better])
        };
        let sets = format!("{keys} sets of {ELEMENTS}, until all nodes converge");
        row("sets", &sets, "s", ours.sets)?;
        let change = "one set changed, until both peers see it, p50";
        row("change", change, "ms", ours.change)?;
        // Measure both idle clusters concurrently.
        std::thread::sleep(idle::SETTLE_TIME.saturating_sub(filled.elapsed()));
        let rates = super::traffic::idle(&resting, Duration::from_secs(seconds.into()))?;
        resting.into_iter().try_for_each(Node::stop)?;
        let idle = format!("idle with {keys} keys, per node");
        row("idle", &idle, "B/s", rates.udp / NODES as f64)?;
        row("one", "majority writes, one at a time", "/s", ours.one)?;
        let many = format!("majority writes, {IN_FLIGHT} in flight");
        row("many", &many, "/s", ours.many)?;
        let seen = format!("{RATE} writes per second, until seen, p50");
        row("seen", &seen, "ms", ours.seen)?;
        report.note(&format!(
            "Apache Pekko {}. By default, it notifies subscribers every 500 ms and drops deltas \
             that total more than 256 KiB, which then arrive by gossip. Use --set to change \
             notify-subscribers-interval and maximum-frame-size.",
            pekko.version
        ));
        Ok(report)
    }

    fn ours(&self) -> Result<Ours> {
        let original = Original {
            keys: self.keys as usize,
            elements: ELEMENTS,
            changes: self.changes(),
        };
        let (mut sets, mut changes) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let measured = original.measure()?;
            sets.push(measured.all.as_secs_f64());
            changes.push(measured.changes.micros(50.0) / 1e3);
        }
        let nodes = threads::start(NODES)?;
        let (mut one, mut many) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            for (writes, in_flight, rates) in [
                (self.writes(), 1, &mut one),
                (self.writes() * 10, IN_FLIGHT, &mut many),
            ] {
                let (times, _) = majority::measure(&nodes, writes, in_flight)?;
                rates.push(times.per_second());
            }
        }
        let (count, keys) = (RATE * SPAN, majority::KEYS as u32);
        let seen = latency::measure(&nodes, Instant::now(), RATE, count, keys)?;
        nodes.into_iter().try_for_each(Node::stop)?;
        Ok(Ours {
            sets: median(sets),
            change: median(changes),
            one: median(one),
            many: median(many),
            seen: seen.micros(50.0) / 1e3,
        })
    }

    fn changes(&self) -> usize {
        CHANGES.min(self.keys as usize)
    }

    fn writes(&self) -> usize {
        self.keys.div_ceil(2) as usize
    }
}

/// Converts `figure` to a cell. Only values below 100 keep their decimals.
fn shown(figure: f64) -> Cell {
    match figure < 100.0 {
        true => Cell::Real(figure),
        false => Cell::Count(figure.round() as u64),
    }
}

/// The Java benchmark process, which is killed on drop.
struct Java {
    process: Process,
    /// The Pekko version.
    version: String,
}

impl Java {
    fn start(program: &Path, experiment: &Pekko) -> Result<Self> {
        let sizes = [
            ("keys", experiment.keys as usize),
            ("elements", ELEMENTS),
            ("rounds", experiment.rounds as usize),
            ("changes", experiment.changes()),
            ("settle", SETTLE_TIME.as_secs() as usize),
            ("seconds", experiment.seconds as usize),
            ("counters", majority::KEYS),
            ("writes", experiment.writes()),
            ("inFlight", IN_FLIGHT),
            ("rate", RATE as usize),
            ("span", SPAN as usize),
        ];
        let mut command = Command::new("java");
        command
            .arg("-Xmx256m")
            .args(sizes.map(|(name, size)| format!("-D{name}={size}")))
            .arg("-jar")
            .arg(program)
            .args(experiment.settings.iter().map(|one| format!("-D{one}")))
            // The nodes write their logs to the working directory.
            .current_dir(program.parent().context("finding the logs")?)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut started = Self {
            process: Process::start(&mut command, Some).context("starting java")?,
            version: String::new(),
        };
        started.version = started.answer("version")?;
        Ok(started)
    }

    /// Reads the next result, which must be labelled `name`.
    fn figure(&mut self, name: &str) -> Result<f64> {
        let answer = self.answer(name)?;
        let figure = answer.parse().ok().filter(|figure: &f64| *figure > 0.0);
        figure.with_context(|| format!("expected a figure for {name} from Pekko, got {answer}"))
    }

    fn answer(&mut self, name: &str) -> Result<String> {
        let line = self.process.lines.recv().with_context(|| {
            format!("Pekko exited before reporting its {name}; see its output above")
        })?;
        match line.split_once(' ') {
            Some((has, answer)) if has == name => Ok(answer.to_owned()),
            _ => bail!("expected {name} from Pekko, got {line}"),
        }
    }
}

/// Builds the Java benchmark and returns the path of its JAR file.
fn build() -> Result<PathBuf> {
    check(|program, version| {
        let output = Command::new(program).arg(version).output().ok()?;
        let output_text = [output.stdout, output.stderr].concat();
        let output_text = String::from_utf8_lossy(&output_text).into_owned();
        output.status.success().then_some(output_text)
    })?;
    let root = dd_processes::cargo::root();
    let output = Command::new("mvn")
        .args(["--quiet", "--batch-mode", "package", "--file"])
        .arg(root.join("benches/pekko/pom.xml"))
        .output()
        .context("starting mvn")?;
    ensure!(
        output.status.success(),
        "mvn failed to build benches/pekko. It needs a JDK, and network access on the first run \
         to download Pekko. Its output:\n{}",
        String::from_utf8_lossy(&output.stdout).trim()
    );
    Ok(root.join("target/pekko/bench.jar"))
}

/// Checks that the required tools are installed. `ask` runs a program with one option and returns
/// its output, or `None` if the program is missing.
fn check(ask: impl Fn(&str, &str) -> Option<String>) -> Result<()> {
    let java = ask("java", "-version").and_then(|output_text| java_version(&output_text));
    let needed = [
        (
            java.is_some_and(|version| version >= JAVA),
            format!("java {JAVA} or later"),
            "openjdk-25-jdk",
        ),
        (ask("mvn", "--version").is_some(), "mvn".to_owned(), "maven"),
        (
            ask("ss", "--version").is_some(),
            "ss, which is only available on Linux".to_owned(),
            "iproute2",
        ),
    ];
    let missing = needed.iter().filter(|(there, ..)| !there);
    let (names, packages): (Vec<_>, Vec<_>) = missing
        .map(|(_, name, package)| (name.as_str(), *package))
        .unzip();
    ensure!(
        names.is_empty(),
        "not found: {}. On Debian and Ubuntu: `apt-get install {}`",
        names.join("; "),
        packages.join(" ")
    );
    Ok(())
}

/// Parses the major Java version, such as 25 from `openjdk version "25.0.3" 2026-04-21`.
fn java_version(output_text: &str) -> Option<u32> {
    let (_, version) = output_text.split_once("version \"")?;
    let digits = version.split(|sign: char| !sign.is_ascii_digit()).next()?;
    digits.parse().ok()
}

/// Checks that `text` has the form `pekko.NAME=VALUE`.
fn setting(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((name, _)) if name.starts_with("pekko.") => Ok(text.to_owned()),
        _ => Err("expected pekko.…=VALUE".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tools_are_reported() {
        let with = |java: &'static str, others: &'static [&'static str]| {
            let checked = check(|program, _| match program {
                "java" => (!java.is_empty()).then(|| java.to_owned()),
                other => others.contains(&other).then(String::new),
            });
            checked.map_err(|error| error.to_string())
        };
        let new = "Picked up _JAVA_OPTIONS: -Xmx1g\nopenjdk version \"25.0.3\" 2026-04-21";
        with(new, &["mvn", "ss"]).unwrap();
        with("openjdk version \"25\" 2025-09-16", &["mvn", "ss"]).unwrap();
        for old in [
            "",
            "java version \"1.8.0_452\"",
            "openjdk version \"21.0.2\"",
        ] {
            let error = with(old, &["mvn", "ss"]).unwrap_err();
            assert!(error.contains("java 25"), "{error}");
            assert!(!error.contains("mvn") && !error.contains("ss,"), "{error}");
        }
        let error = with(new, &[]).unwrap_err();
        assert!(!error.contains("java 25"), "{error}");
        assert!(error.contains("install maven iproute2"), "{error}");
    }
}
