//! Prints the licence notices of the code that is linked into `dd-node`, for the packages and the
//! image. This is a crate of its own so that the image's build need not compile `xtask`.
//!
//! Build dependencies are included, because one of them holds the source of Lua.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Write, stdout};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

const TARGET: &str = "x86_64-unknown-linux-musl";
/// The beginnings of the names of files with notices, in lower case.
const NOTICE_FILES: [&str; 5] = ["licen", "unlicense", "copying", "copyright", "notice"];
const INTRODUCTION: &str = "\
dd-node is built with the following software.

The Rust standard library: MIT OR Apache-2.0, copyright The Rust Project Contributors.
Source and notices: https://github.com/rust-lang/rust

musl, in static builds: MIT, copyright Rich Felker and contributors.
Source and notices: https://musl.libc.org
";

fn main() -> Result<()> {
    Ok(stdout().write_all(notices()?.as_bytes())?)
}

fn notices() -> Result<String> {
    let tree = cargo(&[
        "tree",
        "--package=dd-node",
        "--edges=no-dev,no-proc-macro",
        "--prefix=none",
        "--target",
        TARGET,
    ])?;
    let used: BTreeSet<_> = tree
        .lines()
        .map(|line| line.trim_end_matches(" (*)"))
        .collect();
    let metadata = cargo(&[
        "metadata",
        "--format-version=1",
        "--filter-platform",
        TARGET,
    ])?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let mut output = INTRODUCTION.to_owned();
    for package in metadata["packages"]
        .as_array()
        .context("cargo listed no packages")?
    {
        let field = |key: &str| {
            package[key]
                .as_str()
                .with_context(|| format!("{} has no {key}", package["id"]))
        };
        let (name, version) = (field("name")?, field("version")?);
        // The lines of our own crates end with their paths, so they don't match.
        if !used.contains(&*format!("{name} v{version}")) {
            continue;
        }
        output += &format!("\n==== {name} {version}: {} ====\n", field("license")?);
        if let Ok(repository) = field("repository") {
            output += &format!("Source: {repository}\n");
        }
        let mut texts = BTreeSet::new();
        collect(
            &Path::new(field("manifest_path")?).with_file_name(""),
            &mut texts,
        )?;
        if texts.is_empty() {
            output += &format!("Authors: {}\n", package["authors"]);
        }
        output.extend(texts.iter().map(|text| format!("\n{}\n", text.trim_end())));
    }
    Ok(output)
}

/// Adds the notices in `folder` to `texts`, including those of bundled C code.
fn collect(folder: &Path, texts: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| format!("listing {}", folder.display()))? {
        let path = entry?.path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase();
        let read =
            || fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()));
        if path.is_dir() {
            collect(&path, texts)?;
        } else if NOTICE_FILES.iter().any(|start| name.starts_with(start)) {
            texts.insert(read()?);
        } else if name == "lua.h" {
            // Lua has its licence in the last comment of this header.
            let header = read()?;
            let start = header.rfind("* Copyright").context("lua.h has no notice")?;
            texts.extend(header[start..].split("\n**").next().map(str::to_owned));
        }
    }
    Ok(())
}

fn cargo(args: &[&str]) -> Result<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(args)
        .args(["--locked", "--color=never"])
        .stderr(Stdio::inherit())
        .output()
        .context("starting cargo")?;
    ensure!(output.status.success(), "cargo {} failed", args[0]);
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_notices_cover_crates_and_bundled_code_but_no_test_tools() {
        let notices = super::notices().unwrap();
        for text in [
            "==== quinn ",
            "==== foca ",
            "Mozilla Public License",
            "Lua.org, PUC-Rio",
            "Microsoft Corporation",
        ] {
            assert!(notices.contains(text), "{text}");
        }
        assert!(!notices.contains("==== criterion ") && !notices.contains("==== dd-"));
    }
}
