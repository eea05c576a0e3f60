//! Renders the guides and examples of `dd-extension` in its API documentation. This crate is
//! internal and has no stable API.
//!
//! The guides are Markdown files that link to each other by relative path. `include_str!` would
//! leave those links dead in rustdoc, so these macros rewrite them. The macros only run when
//! documentation is built. A build script would recompile the crate after every edit to a guide.

mod links;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{read_dir, read_to_string};
use std::path::Path;

use proc_macro::TokenStream;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Expands to one module per page in the calling crate's `docs` directory. Call it in
/// `crate::guide`.
#[proc_macro]
pub fn guides(_: TokenStream) -> TokenStream {
    expand(|| {
        let mut pages = read_files("docs", "md")?;
        // The project's README is only there for its doctests.
        pages.remove("readme");
        let examples = read_files("examples", "rs")?;
        let page_modules = pages
            .keys()
            .map(|name| (format!("docs/{name}.md"), format!("crate::guide::{name}")));
        let example_modules = examples.keys().map(|name| {
            let path = format!("dd-extension/examples/{name}.rs");
            (path, format!("crate::examples::{name}"))
        });
        let modules = page_modules
            .chain(example_modules)
            .map(|(path, module)| (path, module.replace('-', "_")))
            .collect();
        Ok(pages
            .iter()
            .map(|(name, page)| module(name, &links::rewrite(page, &modules)))
            .collect())
    })
}

/// Expands to one module per single-file example of the calling crate. Call it in
/// `crate::examples`.
#[proc_macro]
pub fn examples(_: TokenStream) -> TokenStream {
    expand(|| {
        Ok(read_files("examples", "rs")?
            .iter()
            .map(|(name, source)| module(name, &example_page(source)))
            .collect())
    })
}

/// Parses the code that `generate` returns. A panic in a macro becomes a compile error.
fn expand(generate: impl FnOnce() -> Result<String>) -> TokenStream {
    generate()
        .and_then(|code| Ok(code.parse()?))
        .unwrap_or_else(|error| panic!("failed to render the documentation: {error}"))
}

/// Reads the files with `extension` in the calling crate's `directory`, keyed by file stem.
fn read_files(directory: &str, extension: &str) -> Result<BTreeMap<String, String>> {
    let directory = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join(directory);
    let mut files = BTreeMap::new();
    for entry in read_dir(&directory).map_err(|e| format!("{}: {e}", directory.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|found| found == extension)
            && let Some(stem) = path.file_stem()
        {
            let text = read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
            files.insert(stem.to_string_lossy().into_owned(), text);
        }
    }
    Ok(files)
}

/// Returns the code of an empty module that has `docs` as its documentation.
fn module(name: &str, docs: &str) -> String {
    format!("#[doc = {docs:?}] pub mod {} {{}}", name.replace('-', "_"))
}

/// Formats an example as Markdown: its opening `//!` comment as text, then the rest as code.
fn example_page(source: &str) -> String {
    let mut page = String::new();
    let mut lines = source.lines().peekable();
    while let Some(line) = lines.next_if(|line| line.starts_with("//!")) {
        let text = line.trim_start_matches("//!");
        page.extend([text.strip_prefix(' ').unwrap_or(text), "\n"]);
    }
    let code = lines.collect::<Vec<_>>().join("\n");
    format!("{page}\n````rust\n{}\n````", code.trim())
}
