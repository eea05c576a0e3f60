//! Takes commands and manifests from the manual, so that the checks run what it prints.

use anyhow::{Context, Result};
use dd_processes::cargo::root;

/// Returns the first code block or code span of the docs page `page` that contains `text`.
pub(crate) fn documented(page: &str, text: &str) -> Result<String> {
    let source = std::fs::read_to_string(root().join("docs").join(page))?;
    let parts = source.split("```");
    let blocks = parts.clone().skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| Some(block.split_once('\n')?.1));
    let spans = parts
        .step_by(2)
        .flat_map(|prose| prose.split('`').skip(1).step_by(2));
    let found = blocks.chain(spans).find(|code| code.contains(text));
    Ok(found
        .with_context(|| format!("{page} has no code with {text:?}"))?
        .trim_end()
        .to_owned())
}
