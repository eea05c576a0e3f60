//! Finds the tests that read a Markdown page. A list of them would go out of date unnoticed.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use xtask::suites::Suite;

/// Returns a test filter for each module of `suite` that names a page.
pub(super) fn filters(suite: &Suite) -> Result<Vec<String>> {
    let mut filters = Vec::new();
    let folder = suite.source.parent().context("a suite has no directory")?;
    match suite.source.file_stem().and_then(|it| it.to_str()) {
        Some("lib" | "main") => collect(folder, "", &mut filters)?,
        // The files next to it belong to other suites.
        _ => filters.extend(names_page(&suite.source)?.then(String::new)),
    }
    Ok(filters)
}

/// Adds the filters for the files in `folder`, whose tests all start with `prefix`.
fn collect(folder: &Path, prefix: &str, filters: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let inner = match path.file_stem().and_then(|it| it.to_str()) {
            None | Some("lib" | "main" | "mod") => prefix.to_owned(),
            Some(module) => format!("{prefix}{module}::"),
        };
        if path.is_dir() {
            collect(&path, &inner, filters)?;
        } else if path.extension().is_some_and(|it| it == "rs") && names_page(&path)? {
            filters.push(inner);
        }
    }
    Ok(())
}

/// Returns true if a string in `file` ends in `.md`. The doctests cover `#[doc]` attributes.
fn names_page(file: &Path) -> Result<bool> {
    let text = fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let names = |line: &str| line.contains(".md\"") && !line.contains("doc = ");
    Ok(text.lines().any(names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_are_found_in_every_layout_of_modules() {
        let suites = xtask::suites::list().unwrap();
        let of = |name: &str| filters(suites.iter().find(|it| it.to_string() == name).unwrap());
        for (suite, filter) in [
            ("xtask/tidy", ""),
            ("dd-redis/redis", "compatibility::"),
            ("dd-extension/it", "model_changes::"),
            ("dd-store/lib", "state::memory::policy::tests::"),
        ] {
            let found = of(suite).unwrap();
            assert!(found.iter().any(|it| it == filter), "{suite}: {found:?}");
        }
        assert_eq!(of("crdt-core/lib").unwrap(), [""; 0]);
    }
}
