//! Compares `docs/options.md` with the output of `dd-node --help`.

use std::collections::{BTreeMap, BTreeSet};

use crate::packages::read;
use crate::program::command;

/// The options that the page describes once for all subcommands that contact a node.
const NODE_SELECTOR: [&str; 4] = ["--data", "--control", "--config", "--json"];

/// Returns the indented lines of the help for `subcommand`, each with its heading.
fn help(subcommand: &[&str]) -> Vec<(String, String)> {
    let output = command(subcommand).arg("--help").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let mut heading = "";
    let mut entries = Vec::new();
    // Where the names are long, each description is on a line of its own.
    let text = text.replace("\n          ", "  ");
    for line in text.lines() {
        if line.starts_with(' ') {
            entries.push((heading.to_owned(), line.trim().to_owned()));
        } else if let Some(name) = line.strip_suffix(':') {
            heading = name;
        }
    }
    entries
}

/// Returns the cells of the table rows whose first cell starts with `start`, each with its heading.
fn documented(start: &str) -> Vec<(String, Vec<String>)> {
    let page = read("docs/options.md").replace('`', "");
    let mut heading = "";
    let mut rows = Vec::new();
    for line in page.lines() {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        } else if let Some(row) = line.strip_prefix("| ")
            && row.starts_with(start)
            && !row.starts_with("---")
        {
            let cells = row.split('|').map(|cell| cell.trim().to_owned());
            rows.push((heading.to_owned(), cells.collect()));
        }
    }
    rows
}

fn first_word(text: &str) -> String {
    text.split(' ').next().unwrap().to_owned()
}

#[test]
fn the_reference_has_the_options_of_a_node_with_their_headings_and_defaults() {
    let mut in_help = BTreeSet::new();
    for (heading, line) in help(&[]) {
        if line.starts_with("--") {
            let usage = line.split("  ").next().unwrap().replace(['<', '>'], "");
            let default = line.split_once("[default: ").map_or("", |(_, rest)| rest);
            let default = default.split(']').next().unwrap();
            in_help.insert((heading, usage, default.to_owned()));
        }
    }
    let in_page: BTreeSet<_> = documented("--")
        .into_iter()
        .map(|(heading, cells)| (heading, cells[0].clone(), cells[1].clone()))
        .collect();
    assert!(in_help.len() > 40, "{in_help:?}");
    let missing: Vec<_> = in_help.difference(&in_page).collect();
    let unknown: Vec<_> = in_page.difference(&in_help).collect();
    assert!(
        missing.is_empty() && unknown.is_empty(),
        "only in --help: {missing:?}\nonly in the page: {unknown:?}"
    );
}

#[test]
fn the_reference_has_the_subcommands_with_their_options() {
    let mut in_help = BTreeMap::new();
    for (heading, line) in help(&[]) {
        let name = first_word(&line);
        if heading == "Commands" && name != "help" {
            let words = help(&[&name]).into_iter().map(|(_, it)| first_word(&it));
            let options: BTreeSet<_> = words.filter(|it| it.starts_with("--")).collect();
            in_help.insert(name, options);
        }
    }
    let mut in_page = BTreeMap::new();
    for (heading, cells) in documented("dd-node ") {
        let mut options: BTreeSet<_> = cells[1]
            .split(", ")
            .map(first_word)
            .filter(|option| !option.is_empty())
            .collect();
        if heading == "Admin commands" {
            options.extend(NODE_SELECTOR.map(str::to_owned));
        }
        in_page.insert(first_word(&cells[0]["dd-node ".len()..]), options);
    }
    assert!(in_help.len() > 10, "{in_help:?}");
    assert_eq!(in_page, in_help);
}
