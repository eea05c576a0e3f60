//! `cargo xtask demo`: takes three node processes through a network partition and a crash, and
//! verifies every claim that it prints.

mod explain;
mod failover;
mod implied;
mod script;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_lines::read_text;
use dd_lines::words::as_word;

use dd_processes::cluster::{Cluster, NODES, POLL_INTERVAL, Settings, clipped};
use explain::Merged;
use implied::ExpectedState;
use script::Step;

pub(crate) const DEFAULT: &str = include_str!("default.ops");

/// Run a scripted demo on three local nodes
///
/// Starts the nodes with fresh certificates and runs a file of operations. The demo partitions one
/// node, kills one, then kills all, and checks that every node ends up with the expected values.
/// Without --ops, it then shows a failover of the primary port.
#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// File of operations to run. For an example, see the default: xtask/src/demo/default.ops
    #[arg(long, value_name = "FILE")]
    ops: Option<PathBuf>,
}

impl Demo {
    pub(crate) fn run(&self) -> Result<()> {
        let began = Instant::now();
        let steps = match &self.ops {
            Some(file) => {
                let read = || script::parse(&read_text(BufReader::new(File::open(file)?))?);
                read().with_context(|| format!("the operations in {}", file.display()))?
            }
            None => script::parse(DEFAULT)?,
        };
        let mut world = World::start()?;
        let explained: &[Merged] = match self.ops {
            Some(_) => &[],
            None => &explain::AFTER_HEALING,
        };
        world.run(&steps, explained)?;
        let program = world.cluster.settings.program.clone();
        world.finish()?;
        if self.ops.is_none() {
            failover::run(program)?;
        }
        println!(
            "\nAll checks passed in {:.1} s.",
            began.elapsed().as_secs_f64()
        );
        Ok(())
    }
}

struct World {
    cluster: Cluster,
    /// Each node's process id in the model. It increases with every restart.
    processes: [usize; 3],
    implied: ExpectedState,
    lines: usize,
    /// The keys on which the nodes disagreed at the last call to `show`.
    shown: BTreeSet<String>,
}

impl World {
    fn start() -> Result<Self> {
        let cluster = Cluster::start(Settings {
            disks: true,
            ..Settings::default()
        })?;
        claim("The three nodes bootstrapped a cluster. All are authenticated and connected.");
        Ok(Self {
            cluster,
            processes: [0, 1, 2],
            implied: ExpectedState::default(),
            lines: 0,
            shown: BTreeSet::new(),
        })
    }

    fn run(&mut self, steps: &[(usize, Step)], explained: &[Merged]) -> Result<()> {
        println!("\nRunning {} steps.", steps.len());
        for (number, step) in steps {
            let done = match step {
                Step::Line(at, line) => self.line(*at, line),
                Step::Cut(at) => self.cut(*at),
                Step::Heal(at) => self.heal(*at).and_then(|()| self.explain(explained)),
                Step::Kill(at) => self.kill(*at),
                Step::Restart(at) => self.restart(*at),
            };
            done.with_context(|| format!("line {number}"))?;
        }
        Ok(())
    }

    /// Runs `line` on node `at` and waits until all reachable nodes have seen it. This way the
    /// script alone determines which operations are concurrent.
    fn line(&mut self, at: usize, line: &str) -> Result<()> {
        println!("    {}> {line}", NODES[at]);
        self.cluster.node(at)?.ask(line)?;
        self.implied.line(self.processes[at], line)?;
        self.lines += 1;
        // Space out the writes, so that timestamps follow script order even across a partition.
        std::thread::sleep(POLL_INTERVAL);
        self.await_equal()
    }

    fn cut(&mut self, at: usize) -> Result<()> {
        self.show("before the partition")?;
        self.cluster.set_isolated(at, true);
        println!(
            "\nPartitioned {} from the others. Both sides keep writing.",
            NODES[at]
        );
        Ok(())
    }

    fn heal(&mut self, at: usize) -> Result<()> {
        self.show(&format!("while {} is partitioned", NODES[at]))?;
        let here = self.cluster.status(at)?;
        let there = self.cluster.status((at + 1) % NODES.len())?;
        if here["context"] == there["context"] {
            println!("  Nothing was written during the partition.");
        } else {
            claim("Both sides accepted every write during the partition, and now differ.");
        }
        self.cluster.set_isolated(at, false);
        let healed = Instant::now();
        self.await_equal()?;
        claim(&format!(
            "Healed the partition. All three nodes converged in {:.2} s.",
            healed.elapsed().as_secs_f64()
        ));
        self.show("after healing")
    }

    /// Checks that every node has the `merged` values, and says why.
    fn explain(&mut self, merged: &[Merged]) -> Result<()> {
        for Merged { key, reply, reason } in merged {
            for (at, name) in NODES.iter().enumerate() {
                let actual = self.cluster.node(at)?.ask(&format!("get {key}"))?;
                ensure!(
                    actual == *reply,
                    "node {name}: {key} is {actual}\nexpected {reply}"
                );
            }
            claim(reason);
        }
        Ok(())
    }

    fn kill(&mut self, at: usize) -> Result<()> {
        self.cluster.kill(at)?;
        println!(
            "\nKilled {} with SIGKILL. The others keep writing.",
            NODES[at]
        );
        Ok(())
    }

    fn restart(&mut self, at: usize) -> Result<()> {
        claim("The two remaining nodes accepted every write and agree.");
        self.show(&format!("while {} is dead", NODES[at]))?;
        let started = Instant::now();
        self.cluster.spawn(at)?;
        self.processes[at] += NODES.len();
        self.cluster.node(at)?.ask("ready")?;
        self.await_equal()?;
        claim(&format!(
            "{} restarted from its disk as a new incarnation, and caught up in {:.2} s.",
            NODES[at],
            started.elapsed().as_secs_f64()
        ));
        self.cluster.await_connected()
    }

    /// Checks the final values and stops the nodes.
    fn finish(mut self) -> Result<()> {
        self.await_equal()?;
        self.show("at the end")?;
        let implied = self.implied.values();
        for at in 0..NODES.len() {
            self.check_values(at, &implied)?;
        }
        claim(&format!(
            "On every node, all {} keys have the values expected from the script's {} lines.",
            implied.len(),
            self.lines
        ));
        claim("No deleted data reappeared, and no write that won a conflict is missing.");
        self.restart_all(&implied)?;
        self.cluster.stop()?;
        claim("All nodes stopped cleanly.");
        Ok(())
    }

    /// Kills all nodes to discard their in-memory state, then checks that they recover from disk.
    fn restart_all(&mut self, implied: &BTreeMap<String, String>) -> Result<()> {
        for at in 0..NODES.len() {
            self.cluster.node(at)?.ask("persist")?;
        }
        for at in 0..NODES.len() {
            self.cluster.kill(at)?;
        }
        println!("\nKilled all three nodes, discarding their in-memory state.");
        let started = Instant::now();
        self.cluster.spawn_all()?;
        self.await_equal()?;
        for at in 0..NODES.len() {
            self.check_values(at, implied)?;
        }
        claim(&format!(
            "All three recovered every key from disk in {:.2} s.",
            started.elapsed().as_secs_f64()
        ));
        Ok(())
    }

    fn check_values(&mut self, at: usize, implied: &BTreeMap<String, String>) -> Result<()> {
        let count = self.cluster.status(at)?["keys"].clone();
        let node = self.cluster.node(at)?;
        let answer = node.ask("keys")?;
        let (_, keys) = answer.split_once(": ").unwrap_or((&answer, ""));
        let expected: Vec<_> = implied.keys().map(|key| as_word(key)).collect();
        let expected = expected.join(" ");
        // The node truncates very long key listings.
        let has_more = answer.contains(" keys and more: ") && expected.starts_with(keys);
        ensure!(
            (has_more || expected == keys) && count == implied.len().to_string(),
            "node {} has {count} keys: {}\nexpected {}: {}",
            NODES[at],
            clipped(keys),
            implied.len(),
            clipped(&expected)
        );
        for (key, value) in implied {
            let actual = node.ask(&format!("get {}", as_word(key)))?;
            ensure!(
                actual == *value,
                "node {}: {key} is {actual}\nexpected {value}",
                NODES[at]
            );
        }
        Ok(())
    }

    /// Waits until the nodes on each side of the partition have converged.
    fn await_equal(&mut self) -> Result<()> {
        for side in self.cluster.sides() {
            if let Err(error) = self.cluster.await_equal(&side) {
                self.show("at the timeout")?;
                return Err(error);
            }
            let processes: Vec<usize> = side.iter().map(|at| self.processes[*at]).collect();
            self.implied.record_sync(&processes);
        }
        Ok(())
    }

    /// Prints the keys on which the nodes disagree. If there are none, prints the keys that were in
    /// dispute last time, or else all keys.
    fn show(&mut self, when: &str) -> Result<()> {
        println!("\n  {when}:");
        let mut keys = BTreeMap::new();
        for key in self.implied.values().into_keys() {
            let mut values: BTreeMap<String, Vec<&str>> = BTreeMap::new();
            for (at, name) in NODES.iter().enumerate() {
                if self.cluster.is_alive(at) {
                    let value = self
                        .cluster
                        .node(at)?
                        .ask(&format!("get {}", as_word(&key)))?;
                    values.entry(value).or_default().push(name);
                }
            }
            keys.insert(key, values);
        }
        let disputed = keys.iter().filter(|(_, values)| values.len() > 1);
        let disputed: BTreeSet<String> = disputed.map(|(key, _)| key.clone()).collect();
        let shown = match std::mem::replace(&mut self.shown, disputed) {
            _ if !self.shown.is_empty() => self.shown.clone(),
            previous if previous.is_empty() => keys.keys().cloned().collect(),
            previous => previous,
        };
        for key in shown {
            let values = keys.get(&key).into_iter().flatten();
            for (at, (value, nodes)) in values.enumerate() {
                let key = if at == 0 { key.as_str() } else { "" };
                let nodes = nodes.join(", ");
                let value = truncated(&explain::reworded(value));
                println!("    {key:<12} {nodes:<8} {value}");
            }
        }
        Ok(())
    }
}

/// Truncates `value` to fit on one line.
fn truncated(value: &str) -> String {
    const WIDTH: usize = 72;
    match value.char_indices().nth(WIDTH) {
        Some((end, _)) => format!("{}…", &value[..end]),
        None => value.to_owned(),
    }
}

fn claim(what: &str) {
    println!("  \u{2713} {what}");
}
