//! `cargo xtask situations`: reproduces failures of production systems, using node processes over
//! QUIC.

mod large_values;
#[cfg(unix)]
mod lone_decisions;
mod namesakes;
mod pods;
mod two_authorities;
mod windows;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_testkit::free_address;

use xtask::cargo::{Profile, build};
use xtask::cluster::{Addresses, Cluster, NAMES, Node, Settings, Transcript, clipped};

/// Run scenarios based on production bugs and hard cases, each with its own node processes, and
/// check the outcome
#[derive(Debug, Args)]
pub(crate) struct Situations {
    /// Run only scenarios whose name contains one of these strings, such as a number [default: all]
    names: Vec<String>,
    /// List the scenarios instead of running them
    #[arg(long)]
    list: bool,
}

/// A scenario's name, which starts with its number, and the function that runs it and returns a
/// summary of the result.
type Situation = (&'static str, fn(&Environment) -> Result<String>);

const ALL: &[Situation] = &[
    (
        "22-large-values-hold-up-no-small-ones",
        large_values::do_not_delay_small_writes,
    ),
    (
        "30-two-authorities-refuse-each-other",
        two_authorities::refuse_each_other,
    ),
    ("35-pods-restart-in-any-order", pods::restart),
    (
        "36-two-processes-of-one-name",
        namesakes::do_not_disturb_other_nodes,
    ),
    ("37-all-nodes-restart-from-disk", pods::restart_with_disks),
    (
        "38-windows-end-while-a-node-stalls",
        windows::expire_while_a_node_stalls,
    ),
    #[cfg(unix)]
    (
        "39-nothing-is-lost-by-what-one-node-decides",
        lone_decisions::lose_nothing,
    ),
];

impl Situations {
    pub(crate) fn run(&self) -> Result<()> {
        let chosen = self.chosen()?;
        if self.list {
            chosen.iter().for_each(|(name, _)| println!("{name}"));
            return Ok(());
        }
        let program = build("dd-node", Profile::current())?;
        let mut failed = Vec::new();
        for (name, play) in chosen {
            let env = Environment {
                program: program.clone(),
                transcript: Transcript::default(),
            };
            let began = Instant::now();
            let result = play(&env);
            let took = began.elapsed().as_secs_f64();
            match result {
                Ok(shown) => println!("  \u{2713} {name} ({took:.1} s): {shown}"),
                Err(error) => {
                    println!("  \u{2717} {name} ({took:.1} s): {error:#}");
                    println!("    Latest output of the nodes:");
                    for line in env.transcript.lines() {
                        println!("      {line}");
                    }
                    failed.push(name);
                }
            }
        }
        ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
        Ok(())
    }

    fn chosen(&self) -> Result<Vec<Situation>> {
        for name in &self.names {
            if !ALL.iter().any(|(known, _)| known.contains(name.as_str())) {
                let all: Vec<&str> = ALL.iter().map(|(name, _)| *name).collect();
                bail!(
                    "unknown situation {name:?}; expected one of\n  {}",
                    all.join("\n  ")
                );
            }
        }
        let is_chosen = |name: &str| self.names.iter().any(|part| name.contains(part.as_str()));
        let chosen = ALL.iter().copied();
        Ok(chosen
            .filter(|(name, _)| self.names.is_empty() || is_chosen(name))
            .collect())
    }
}

/// The environment in which a scenario runs.
struct Environment {
    program: PathBuf,
    transcript: Transcript,
}

impl Environment {
    fn settings(&self, nodes: usize) -> Settings {
        Settings {
            nodes,
            program: Some(self.program.clone()),
            transcript: self.transcript.clone(),
            ..Settings::default()
        }
    }

    /// Starts a cluster of `nodes` nodes and waits until they are connected.
    fn cluster(&self, nodes: usize) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(self.settings(nodes))?;
        cluster.spawn_all()?;
        Ok(cluster)
    }

    /// Starts a node without a relay in front of it, and returns it with its address.
    fn node(
        &self,
        name: &'static str,
        certs: &Path,
        seeds: &[SocketAddr],
    ) -> Result<(Node, SocketAddr)> {
        let listen = free_address().context("finding a free port")?;
        let addresses = Addresses {
            listen,
            advertise: listen,
            seeds: seeds.to_vec(),
        };
        let mut node = Node::begin(&self.program, name, certs, &addresses, &self.settings(0))?;
        node.await_serving()?;
        Ok((node, listen))
    }
}

/// Sends `line` to node `at` and checks that the response is `answer`.
fn expect(cluster: &mut Cluster, at: usize, line: &str, answer: &str) -> Result<()> {
    let response = cluster.node(at)?.ask(line)?;
    ensure!(
        response == answer,
        "{}> {}: expected {}, got {}",
        NAMES[at],
        clipped(line),
        clipped(answer),
        clipped(&response)
    );
    Ok(())
}
