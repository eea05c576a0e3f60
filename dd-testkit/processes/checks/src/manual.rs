//! Takes commands and manifests from the manual, so that the checks run what it prints.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use dd_processes::cargo::root;

/// Returns the first code block or code span of the docs page `page` that contains `text`.
pub(crate) fn documented(page: &str, text: &str) -> Result<String> {
    let source = std::fs::read_to_string(root().join("docs").join(page))?;
    find_code(&source, text).with_context(|| format!("{page} has no code with {text:?}"))
}

/// Like [`documented`], but reads the page of the Git `revision`.
pub(crate) fn documented_in(revision: &str, page: &str, text: &str) -> Result<String> {
    let file = format!("{revision}:docs/{page}");
    let mut git = Command::new("git");
    let output = git.args(["show", &file]).current_dir(root()).output()?;
    ensure!(output.status.success(), "Git has no {file}");
    let source = String::from_utf8(output.stdout)?;
    find_code(&source, text).with_context(|| format!("{file} has no code with {text:?}"))
}

fn find_code(source: &str, text: &str) -> Option<String> {
    let parts = source.split("```");
    let blocks = parts.clone().skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| Some(block.split_once('\n')?.1));
    let spans = parts
        .step_by(2)
        .flat_map(|prose| prose.split('`').skip(1).step_by(2));
    let found = blocks.chain(spans).find(|code| code.contains(text))?;
    Some(found.trim_end().to_owned())
}
