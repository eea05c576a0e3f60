//! `cargo xtask no-std`: checks that `crdt-core` builds without the standard library.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;

use dd_processes::cargo::{has_target, root};
use dd_processes::skip::skip;

/// The bare-metal targets, in order of preference. The first also has no 64-bit atomics, but is not
/// available for every toolchain.
const TARGETS: [&str; 2] = ["thumbv7em-none-eabi", "x86_64-unknown-none"];

/// Check that `crdt-core` builds without `std`
///
/// Builds it for a bare-metal target, if one is installed or can be installed. Always
/// builds a `no_std` library that uses it, which fails if any dependency needs `std`.
#[derive(Debug, Args)]
pub(crate) struct NoStd {}

const MANIFEST: &str = r#"[package]
name = "no-std-check"
version = "0.0.0"
edition = "2024"

[lib]
crate-type = ["staticlib"]

[dependencies]
crdt-core = { path = "CRDT_CORE" }
embedded-alloc = "0.7"

[profile.dev]
panic = "abort"

[workspace]
"#;

// If any dependency links `std`, its panic handler conflicts with the one defined here.
const SOURCE: &str = r#"#![no_std]
extern crate alloc;

use crdt_core::{Causal, OrSet, ReplicaId};

#[global_allocator]
static HEAP: embedded_alloc::LlffHeap = embedded_alloc::LlffHeap::empty();

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

pub fn merged(bytes: &[u8]) -> usize {
    let id = ReplicaId::new(1, 1);
    let Ok(mut set) = Causal::<OrSet<alloc::string::String>>::load(bytes, id) else {
        return 0;
    };
    let _ = set.update(|set| set.insert("x"));
    set.view().len()
}
"#;

impl NoStd {
    pub(crate) fn run(&self) -> Result<()> {
        let root = root();
        if let Some(target) = TARGETS.into_iter().find(|target| has_target(target)) {
            cargo(
                root,
                &["build", "--package", "crdt-core", "--target", target],
            )?;
            println!("crdt-core builds for {target}.");
        } else {
            skip("the bare-metal build", "rustup can install no such target")?;
        }
        let dir = root.join("target/no-std");
        std::fs::create_dir_all(dir.join("src")).context("creating a directory for the check")?;
        let core = root.join("crdt-core");
        let manifest = MANIFEST.replace("CRDT_CORE", &core.to_string_lossy().replace('\\', "/"));
        std::fs::write(dir.join("Cargo.toml"), manifest).context("writing the check")?;
        std::fs::write(dir.join("src/lib.rs"), SOURCE).context("writing the check")?;
        cargo(&dir, &["build", "--quiet"])?;
        println!("A no_std library that uses crdt-core builds.");
        Ok(())
    }
}

fn cargo(dir: &Path, args: &[&str]) -> Result<()> {
    let status = dd_processes::cargo::cargo()
        .current_dir(dir)
        .args(args)
        .status()
        .context("running cargo")?;
    ensure!(
        status.success(),
        "cargo {} failed: {status}",
        args.join(" ")
    );
    Ok(())
}
