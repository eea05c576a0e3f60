//! Parser for the commands of the `play` prompt.

use anyhow::{Result, bail, ensure};
use dd_lines::words::first_word;

use dd_processes::cluster::{NODES, node_named};

/// Help entries, as (example, description).
pub(super) const USAGE: [(&str, &str); 13] = [
    (
        "a insert cart apple",
        "sends a command to node a; node commands are listed below",
    ),
    ("a>", "makes a the default node for commands"),
    (
        "watch cart",
        "prints the changes to a key on every node, with the time since the write",
    ),
    (
        "cut c",
        "partitions node c; `cut a c` cuts only the link between a and c, which still \
         communicate through b",
    ),
    (
        "heal",
        "heals all links; `heal c` heals those of c, and `heal a c` the one between a and c",
    ),
    ("kill b", "kills node b, discarding its in-memory state"),
    (
        "start b",
        "restarts node b, empty or from its disk; it joins through a running node",
    ),
    (
        "leave b",
        "makes node b leave the cluster permanently and exit",
    ),
    (
        "wait",
        "waits until all nodes that can reach each other have converged",
    ),
    (
        "lag",
        "shows each node's view of its peers, and how many writes each is missing",
    ),
    ("status", "prints the address of each node's status page"),
    ("help", "prints this help"),
    ("quit", "stops all nodes, as does the end of the input"),
];

/// A parsed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// A command to forward to a node.
    Node(usize, String),
    /// Makes this node the default target of commands.
    SelectNode(usize),
    Watch(String),
    /// Cuts the links between these pairs of nodes.
    Cut(Vec<(usize, usize)>),
    Heal(Vec<(usize, usize)>),
    Kill(usize),
    Start(usize),
    Leave(usize),
    Wait,
    Lag,
    Status,
    Help,
    Quit,
}

/// Parses `line`, with `current` as the default node. Returns `None` for blank lines and comments.
pub(super) fn parse(line: &str, current: usize) -> Result<Option<Line>> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    if let Some((node, rest)) = split_node_prefix(line) {
        let rest = rest.trim();
        return if rest.is_empty() {
            Ok(Some(Line::SelectNode(node)))
        } else {
            for_node(node, rest).map(Some)
        };
    }
    let (verb, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let words: Vec<&str> = rest.split_whitespace().collect();
    Ok(Some(match (verb, &words[..]) {
        ("watch", _) => match first_word(rest)? {
            Some((key, "")) => Line::Watch(key.text),
            _ => bail!("watch takes one key: watch cart"),
        },
        ("cut", words) => Line::Cut(pairs(words, "cut c, or cut a c")?),
        ("heal", []) => Line::Heal(all_pairs()),
        ("heal", words) => Line::Heal(pairs(words, "heal, heal c, or heal a c")?),
        ("kill", [node]) => Line::Kill(node_named(node)?),
        ("start" | "restart", [node]) => Line::Start(node_named(node)?),
        ("leave", [node]) => Line::Leave(node_named(node)?),
        ("kill" | "start" | "restart" | "leave", _) => bail!("{verb} takes one node: {verb} b"),
        ("wait", []) => Line::Wait,
        ("lag", []) => Line::Lag,
        ("status", []) => Line::Status,
        ("help", []) => Line::Help,
        ("quit" | "exit", []) => Line::Quit,
        ("wait" | "lag" | "status" | "help" | "quit" | "exit", _) => {
            bail!("{verb} takes no arguments")
        }
        _ => return for_node(current, line).map(Some),
    }))
}

/// Splits off a leading node name, as in `a insert …`, `a> insert …` or `a>`.
fn split_node_prefix(line: &str) -> Option<(usize, &str)> {
    let (at, name) = NODES
        .iter()
        .enumerate()
        .find(|(_, name)| line.starts_with(**name))?;
    let rest = &line[name.len()..];
    let arrow = rest.trim_start().strip_prefix('>');
    let is_word = rest.is_empty() || rest.starts_with(char::is_whitespace);
    arrow.or(is_word.then_some(rest)).map(|rest| (at, rest))
}

fn for_node(node: usize, line: &str) -> Result<Line> {
    let name = NODES[node];
    match line.split_whitespace().next().unwrap_or_default() {
        "quit" => bail!("use `kill {name}` to stop that node, or `quit` to stop all"),
        "leave" => Ok(Line::Leave(node)),
        "ready" => bail!("`ready` would block the prompt; use `wait` to wait for all nodes"),
        "help" => Ok(Line::Help),
        _ => Ok(Line::Node(node, line.to_owned())),
    }
}

fn all_pairs() -> Vec<(usize, usize)> {
    vec![(0, 1), (0, 2), (1, 2)]
}

/// Returns the links that `words` selects: all links of one node, or the link between two.
fn pairs(words: &[&str], usage: &str) -> Result<Vec<(usize, usize)>> {
    match words {
        [one] => {
            let one = node_named(one)?;
            let all = all_pairs().into_iter();
            Ok(all.filter(|(a, b)| *a == one || *b == one).collect())
        }
        [one, other] => {
            let (one, other) = (node_named(one)?, node_named(other)?);
            ensure!(one != other, "a node has no link to itself: {usage}");
            Ok(vec![(one, other)])
        }
        _ => bail!("usage: {usage}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is(line: &str) -> Line {
        parse(line, 1).unwrap().unwrap()
    }

    #[test]
    fn commands_are_parsed() {
        let insert = || "insert cart apple".to_owned();
        assert_eq!(is("a insert cart apple"), Line::Node(0, insert()));
        assert_eq!(is("c> insert cart apple"), Line::Node(2, insert()));
        assert_eq!(is("c>insert cart apple"), Line::Node(2, insert()));
        assert_eq!(is("insert cart apple"), Line::Node(1, insert()));
        assert_eq!(is("add hits 3"), Line::Node(1, "add hits 3".to_owned()));
        assert_eq!(is("a>"), Line::SelectNode(0));
        assert_eq!(is("c"), Line::SelectNode(2));
        assert_eq!(is("cut c"), Line::Cut(vec![(0, 2), (1, 2)]));
        assert_eq!(is("cut c a"), Line::Cut(vec![(2, 0)]));
        assert_eq!(is("heal"), Line::Heal(all_pairs()));
        assert_eq!(is("heal b"), Line::Heal(vec![(0, 1), (1, 2)]));
        assert_eq!(is("kill b"), Line::Kill(1));
        assert_eq!(is("leave b"), Line::Leave(1));
        assert_eq!(is("c leave"), Line::Leave(2));
        assert_eq!(is("watch cart"), Line::Watch("cart".to_owned()));
        assert_eq!(is("watch \"my motd\""), Line::Watch("my motd".to_owned()));
        assert_eq!(is("a status"), Line::Node(0, "status".to_owned()));
        assert_eq!(is("status"), Line::Status);
        for nothing in ["", "  ", "# a comment"] {
            assert_eq!(parse(nothing, 0).unwrap(), None);
        }
    }

    #[test]
    fn errors_show_the_usage() {
        let said = |line| format!("{:#}", parse(line, 0).unwrap_err());
        assert!(said("cut").contains("cut c, or cut a c"));
        assert!(said("cut d").contains("the nodes are a, b and c"));
        assert!(said("cut a a").contains("no link to itself"));
        assert!(said("kill").contains("kill b"));
        assert!(said("watch").contains("watch cart"));
        assert!(said("a quit").contains("kill a"));
        assert!(said("a ready").contains("wait"));
        assert!(said("lag now").contains("takes no arguments"));
    }
}
