//! Parser for demo scripts (files of operations).

use anyhow::{Context, Result, bail, ensure};

use super::implied::check;
use dd_processes::cluster::node_named;

/// One line of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A command for the node with the given index.
    Line(usize, String),
    Cut(usize),
    Heal(usize),
    Kill(usize),
    Restart(usize),
}

/// Parses a script into steps with their line numbers, and checks that the sequence is valid.
pub(crate) fn parse(text: &str) -> Result<Vec<(usize, Step)>> {
    let mut steps = Vec::new();
    let (mut cut, mut dead) = (None, None);
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let step = step(line).with_context(|| format!("line {number}: {line}"))?;
        match step {
            Step::Cut(node) if cut.is_none() && dead.is_none() => cut = Some(node),
            Step::Heal(node) if cut == Some(node) => cut = None,
            Step::Kill(node) if cut.is_none() && dead.is_none() => dead = Some(node),
            Step::Restart(node) if dead == Some(node) => dead = None,
            Step::Line(node, _) if dead != Some(node) => {}
            Step::Line(..) => bail!("line {number}: the node is dead; restart it first"),
            _ => bail!(
                "line {number}: {line}: only one node may be partitioned or dead at a time, and \
                 `heal` or `restart` must follow its `cut` or `kill`"
            ),
        }
        steps.push((number, step));
    }
    if cut.is_some() || dead.is_some() {
        bail!("a node is still partitioned or dead at the end of the file; heal or restart it");
    }
    ensure!(
        !steps.is_empty(),
        "no operation in the file; expected lines such as: a> insert cart-42 apple"
    );
    Ok(steps)
}

fn step(line: &str) -> Result<Step> {
    let node = node_named;
    if let Some(about) = line.strip_prefix("---") {
        let about = about.trim();
        let (verb, name) = about.split_once(char::is_whitespace).unwrap_or((about, ""));
        return Ok(match verb {
            "cut" => Step::Cut(node(name)?),
            "heal" => Step::Heal(node(name)?),
            "kill" => Step::Kill(node(name)?),
            "restart" => Step::Restart(node(name)?),
            _ => bail!("--- takes cut, heal, kill or restart and a node, for example: --- cut c"),
        });
    }
    let (name, line) = line
        .split_once('>')
        .context("expected a line such as: a> insert cart-42 apple")?;
    let node = node(name)?;
    check(line)?;
    Ok(Step::Line(node, line.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_script_parses() {
        let steps = parse(super::super::DEFAULT).unwrap();
        let has = |is| steps.iter().any(|(_, step)| *step == is);
        assert!(has(Step::Cut(2)) && has(Step::Kill(1)));
        let steps = parse("# tabs\n\na>\tadd\thits\t3\n---\tcut\tc\n--- heal c").unwrap();
        assert_eq!(steps[0], (3, Step::Line(0, "add\thits\t3".to_owned())));
        assert_eq!(steps[1], (4, Step::Cut(2)));
    }

    #[test]
    fn script_errors_are_reported() {
        let error_of = |text| format!("{:#}", parse(text).unwrap_err());
        assert!(error_of("a insert x y").contains("a> insert cart-42 apple"));
        assert!(error_of("d> add x 1").contains("unknown node"));
        assert!(error_of("--- cut c").contains("still partitioned"));
        assert!(error_of("--- kill b\nb> add x 1\n--- restart b").contains("the node is dead"));
        assert!(error_of("--- heal a").contains("one node"));
        // Typos are reported with their line number, before any node is started.
        let typo = error_of("a> add hits 1\n\nb> inser cart x");
        assert!(
            typo.starts_with("line 3: ") && typo.contains("unknown command"),
            "{typo}"
        );
        assert!(error_of("a> add hits 1\na> repeat 5 add hits x{i}").starts_with("line 2: "));
        assert!(error_of("a> quit").contains("not allowed in a script"));
        assert!(error_of("a> members").contains("not allowed in a script"));
        assert!(error_of("a>").contains("missing operation"));
        for nothing in ["", "\n", "# a comment\n"] {
            assert!(error_of(nothing).contains("no operation in the file"));
        }
    }
}
