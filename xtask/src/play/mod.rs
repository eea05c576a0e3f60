//! `cargo xtask play`: an interactive prompt for a cluster of three node processes.

mod line;
mod prompt;
mod smoke;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use clap::Args;
use dd_lines::words::as_word;

use dd_processes::cluster::{Cluster, NODES, Settings};
use line::{Line, USAGE, parse};
use prompt::{Printer, Prompt};
use watch::Watch;

pub(crate) use smoke::{SMOKE, check, run_script};

/// Start three local nodes and control them from a prompt
///
/// Write to any node, cut links or kill nodes, and watch the effects. Commands can also be read
/// from a file or a pipe.
#[derive(Debug, Args)]
pub(crate) struct Play {
    /// Give each node a data directory, so that its data survives a restart
    #[arg(long)]
    disks: bool,
}

impl Play {
    pub(crate) fn run(&self) -> Result<()> {
        let (mut prompt, print) = Prompt::open()?;
        let watch = Arc::new(Watch::new(Arc::clone(&print)));
        let watcher = Arc::clone(&watch);
        let cluster = Cluster::start(Settings {
            status_pages: true,
            disks: self.disks,
            on_change: Arc::new(move |node, change| watcher.changed(node, change)),
            ..Settings::default()
        })?;
        let mut game = Session {
            cluster,
            watch,
            watched: Vec::new(),
            has_left: [false; NODES.len()],
            print,
            current: 0,
        };
        game.say(
            "Nodes a, b and c are running and connected. Type `help` for commands, or `quit` to \
             stop.",
        );
        let mut failed = 0;
        while let Some(text) = prompt.line(NODES[game.current])? {
            let line = text.map_err(anyhow::Error::from).and_then(|text| {
                if prompt.is_non_interactive() {
                    game.say(&format!("> {}", text.trim()));
                }
                parse(&text, game.current)
            });
            match line.and_then(|line| game.play(line)) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    failed += 1;
                    game.say(&format!("error: {error:#}"));
                }
            }
        }
        let plain = prompt.is_non_interactive();
        game.cluster.stop()?;
        if plain && failed > 0 {
            bail!("{failed} commands failed");
        }
        Ok(())
    }
}

struct Session {
    cluster: Cluster,
    watch: Arc<Watch>,
    /// The watched keys. Nodes that are started later watch them too.
    watched: Vec<String>,
    /// Whether each node has left the cluster, so that it can't resume from its disk.
    has_left: [bool; NODES.len()],
    print: Printer,
    /// The node that receives commands without a node prefix.
    current: usize,
}

impl Session {
    fn say(&self, line: &str) {
        (self.print)(line.to_owned());
    }

    /// Executes `line`. Returns `false` if the session should end.
    fn play(&mut self, line: Option<Line>) -> Result<bool> {
        match line {
            None => {}
            Some(Line::Quit) => return Ok(false),
            Some(Line::Node(at, line)) => self.line(at, &line)?,
            Some(Line::SelectNode(at)) => self.current = at,
            Some(Line::Watch(key)) => self.watch(key)?,
            Some(Line::Cut(pairs)) => self.wires(&pairs, true),
            Some(Line::Heal(pairs)) => self.wires(&pairs, false),
            Some(Line::Kill(at)) => {
                self.cluster.kill(at)?;
                let lost = match self.cluster.settings.disks {
                    true => "writes that it had neither persisted nor replicated are lost",
                    false => "writes that it had not replicated are lost",
                };
                self.say(&format!("{} is dead; {lost}.", NODES[at]));
            }
            Some(Line::Start(at)) => self.start(at)?,
            Some(Line::Leave(at)) => {
                self.cluster.leave(at)?;
                self.has_left[at] = true;
                self.say(&format!(
                    "{} has left; use `start` to make it rejoin.",
                    NODES[at]
                ));
            }
            Some(Line::Wait) => self.wait()?,
            Some(Line::Lag) => self.lag()?,
            Some(Line::Status) => self.status()?,
            Some(Line::Help) => self.help()?,
        }
        Ok(true)
    }

    fn line(&mut self, at: usize, line: &str) -> Result<()> {
        self.watch.writes(line);
        let name = NODES[at];
        ensure!(
            self.cluster.is_alive(at),
            "node {name} is dead; restart it with `start {name}`"
        );
        let answer = self.cluster.node(at)?.ask(line)?;
        self.say(&format!("{name}: {answer}"));
        Ok(())
    }

    fn watch(&mut self, key: String) -> Result<()> {
        ensure!(
            !self.watched.contains(&key),
            "{key} is already being watched"
        );
        for at in self.alive() {
            self.cluster
                .node(at)?
                .ask(&format!("watch {}", as_word(&key)))?;
        }
        self.say(&format!("Watching {key} on every node."));
        self.watched.push(key);
        Ok(())
    }

    fn wires(&mut self, pairs: &[(usize, usize)], cut: bool) {
        for (one, other) in pairs {
            self.cluster.set_cut(*one, *other, cut);
        }
        let sides = self.cluster.sides();
        let is_cut = |one, other| self.cluster.is_cut(one, other);
        let detours: String = sides.iter().map(|side| detours(side, is_cut)).collect();
        let sides = sides.iter().map(|side| names(side));
        let sides = sides.collect::<Vec<_>>().join(" | ");
        let done = if cut { "Cut" } else { "Healed" };
        self.say(&format!("{done}. Who can reach whom: {sides}{detours}"));
    }

    fn start(&mut self, at: usize) -> Result<()> {
        ensure!(
            !self.cluster.is_alive(at),
            "{} is already running",
            NODES[at]
        );
        if self.cluster.settings.disks && !self.has_left[at] {
            self.cluster.spawn(at)?;
            return self.announce_start(at, "the data from its disk");
        }
        let alive = self.alive();
        if alive.is_empty() {
            return self.start_all();
        }
        ensure!(
            alive.iter().any(|other| !self.cluster.is_cut(at, *other)),
            "{} cannot reach any node to join through; heal its links first",
            NODES[at]
        );
        self.cluster.spawn_together(&[at])?;
        self.announce_start(at, "the data of its peers")
    }

    /// Starts all nodes, because one that is no member only starts a cluster with all the others.
    fn start_all(&mut self) -> Result<()> {
        let all = self.cluster.all();
        let is_cut = |one: &usize| all.iter().any(|other| self.cluster.is_cut(*one, *other));
        ensure!(
            !all.iter().any(is_cut),
            "no node is running, so all three have to meet; heal their links first"
        );
        self.say("No node is running, so all three start together.");
        self.cluster.spawn_together(&all)?;
        let has = match self.cluster.settings.disks {
            true => "the data from the disks",
            false => "no data",
        };
        all.iter().try_for_each(|at| self.announce_start(*at, has))
    }

    /// Makes node `at` watch the keys again, and says which `data` it has started with.
    fn announce_start(&mut self, at: usize, data: &str) -> Result<()> {
        self.has_left[at] = false;
        for key in &self.watched {
            self.cluster
                .node(at)?
                .ask(&format!("watch {}", as_word(key)))?;
        }
        self.say(&format!("{} restarted with {data}.", NODES[at]));
        Ok(())
    }

    fn wait(&mut self) -> Result<()> {
        let began = Instant::now();
        for side in self.cluster.sides() {
            self.cluster.await_equal(&side)?;
            let took = watch::time(began.elapsed());
            self.say(&format!("{} equal, after {took}", are(&side)));
        }
        Ok(())
    }

    /// Prints how many events each node is missing, according to its peers.
    fn lag(&mut self) -> Result<()> {
        self.say(&format!(
            "{:<5} {:>8}  {:<10}  {}",
            "node", "events", "context", "its view of the peers"
        ));
        let mut contexts: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, name) in NODES.iter().enumerate() {
            if !self.cluster.is_alive(at) {
                self.say(&format!("{name:<5} dead"));
                continue;
            }
            let status = self.cluster.status(at)?;
            let peers = status.get("peers").map_or("", String::as_str).split(',');
            let peers: Vec<String> = peers.map(peer).collect();
            let context = status.get("context").map_or("", String::as_str);
            let events = status.get("events").map_or("", String::as_str);
            let short = context.get(..10).unwrap_or(context);
            let mut others = peers.join("; ");
            if let Some(behind) = status.get("disk-behind") {
                others += &format!("; not yet on disk: {behind}");
            }
            self.say(&format!("{name:<5} {events:>8}  {short:<10}  {others}"));
            contexts.entry(context.to_owned()).or_default().push(at);
        }
        let mut same: Vec<Vec<usize>> = contexts.into_values().collect();
        same.sort();
        let same: Vec<String> = same.iter().map(|side| names(side)).collect();
        self.say(&match &same[..] {
            [all] => format!("Equal: {all}"),
            _ => format!("Not equal: {}", same.join(" | ")),
        });
        Ok(())
    }

    fn status(&mut self) -> Result<()> {
        for at in self.alive() {
            let page = self.cluster.node(at)?.page()?.to_owned();
            self.say(&format!("{}: http://{page}/", NODES[at]));
        }
        Ok(())
    }

    fn help(&mut self) -> Result<()> {
        for (usage, what) in USAGE {
            self.say(&format!("     {usage:<32} {what}"));
        }
        self.say("Node commands:");
        if let Some(at) = self.alive().first() {
            for line in self.cluster.node(*at)?.help()? {
                self.say(&line);
            }
        }
        Ok(())
    }

    fn alive(&self) -> Vec<usize> {
        let all = 0..NODES.len();
        all.filter(|at| self.cluster.is_alive(*at)).collect()
    }
}

fn names(nodes: &[usize]) -> String {
    let names: Vec<&str> = nodes.iter().map(|at| NODES[*at]).collect();
    names.join(" ")
}

/// Describes the pairs in `side` whose direct link is cut, but which are still connected through
/// another node.
fn detours(side: &[usize], is_cut: impl Fn(usize, usize) -> bool) -> String {
    let pairs = side
        .iter()
        .flat_map(|one| side.iter().map(move |other| (*one, *other)));
    let entry = pairs
        .filter(|(one, other)| one < other && is_cut(*one, *other))
        .map(|(one, other)| {
            let mut through = side.to_vec();
            through.retain(|at| ![one, other].contains(at));
            let (one, other, through) = (NODES[one], NODES[other], names(&through));
            format!("; {one} and {other} only through {through}: use `cut {one}` to isolate {one}")
        });
    entry.collect()
}

fn are(side: &[usize]) -> String {
    let verb = if side.len() == 1 { "is" } else { "are" };
    format!("{} {verb}", names(side))
}

/// Formats one entry of the `peers` status field for display. Example entries: `b:up:equal`,
/// `b:up:behind-3`, `b:down:away-behind-3`, `b:left`.
fn peer(entry: &str) -> String {
    let (name, entry) = entry.split_once(':').unwrap_or((entry, ""));
    let (state, has) = entry.split_once(':').unwrap_or((entry, ""));
    let missing = |n: &str| match n.strip_prefix("behind-") {
        Some(n) => format!(", missing {n}"),
        None => String::new(),
    };
    match has.strip_prefix("away") {
        Some(has) => {
            let missing = missing(has.trim_start_matches('-'));
            let heard = if missing.is_empty() {
                ""
            } else {
                " at last contact"
            };
            let reached = if state == "up" { ", not connected" } else { "" };
            format!("{name} {state}{reached}{missing}{heard}")
        }
        None if has == "equal" => format!("{name} {state}, up to date"),
        None => format!("{name} {state}{}", missing(has)),
    }
}

#[cfg(test)]
mod tests {
    use super::{detours, peer};

    #[test]
    fn cut_link_with_a_detour_is_reported() {
        let cut =
            |pairs: &'static [(usize, usize)]| move |one, other| pairs.contains(&(one, other));
        assert_eq!(detours(&[0, 1, 2], cut(&[])), "");
        assert_eq!(
            detours(&[0, 1, 2], cut(&[(0, 1)])),
            "; a and b only through c: use `cut a` to isolate a"
        );
        assert_eq!(detours(&[0, 1], cut(&[(0, 2), (1, 2)])), "");
    }

    #[test]
    fn peer_status_is_formatted() {
        let words = [
            ("b:up:equal", "b up, up to date"),
            ("b:up:behind-3", "b up, missing 3"),
            ("b:up:away", "b up, not connected"),
            ("b:down:away", "b down"),
            ("b:down:away-behind-3", "b down, missing 3 at last contact"),
            ("b:left", "b left"),
        ];
        for (entry, text) in words {
            assert_eq!(peer(entry), text);
        }
    }
}
