//! Rewrites the relative links of a page in the repository's `docs` directory for rustdoc.

use std::collections::BTreeMap;

/// Maps the path of a file in the repository to the module that renders it.
pub(crate) type Modules = BTreeMap<String, String>;

const FENCE: &str = "```";

/// Points each relative link in `page` at the module that renders its target. If there is none,
/// replaces the link with its text and the target's path. Leaves code blocks unchanged.
pub(crate) fn rewrite(page: &str, modules: &Modules) -> String {
    let parts: Vec<_> = page
        .split(FENCE)
        .enumerate()
        .map(|(index, part)| match index % 2 {
            0 => rewrite_prose(part, modules),
            _ => part.to_owned(),
        })
        .collect();
    parts.join(FENCE)
}

fn rewrite_prose(mut prose: &str, modules: &Modules) -> String {
    let mut rewritten = String::new();
    while let Some((before, rest)) = prose.split_once("](")
        && let Some((before, text)) = before.rsplit_once('[')
        && let Some((target, rest)) = rest.split_once(')')
    {
        rewritten.push_str(before);
        rewritten.push_str(&link(text, target, modules));
        prose = rest;
    }
    rewritten + prose
}

fn link(text: &str, target: &str, modules: &Modules) -> String {
    let (file, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
    if file.is_empty() || file.contains("://") {
        return format!("[{text}]({target})");
    }
    let path = match file.strip_prefix("../") {
        Some(path) => path.to_owned(),
        None => format!("docs/{file}"),
    };
    match modules.get(&path) {
        Some(module) => format!("[{text}]({module}{fragment})"),
        None => format!("{text} (`{path}` in the repository)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(page: &str) -> String {
        let modules = [("docs/disk.md".to_owned(), "crate::guide::disk".to_owned())];
        rewrite(page, &modules.into())
    }

    #[test]
    fn links_to_rendered_pages_become_module_links() {
        assert_eq!(
            rewritten("`[1]` is [on\ndisk](disk.md#modes), [here](disk.md)."),
            "`[1]` is [on\ndisk](crate::guide::disk#modes), [here](crate::guide::disk)."
        );
    }

    #[test]
    fn links_to_other_files_name_the_file() {
        assert_eq!(
            rewritten("[a](design/disk.md#format) [b](../README.md)"),
            "a (`docs/design/disk.md` in the repository) b (`README.md` in the repository)"
        );
    }

    #[test]
    fn urls_fragments_and_code_are_unchanged() {
        let page = "[a](https://docs.rs) [b](#modes)\n```rust\ncalls[0](disk.md);\n```\n";
        assert_eq!(rewritten(page), page);
    }
}
