//! Coverage-guided fuzz targets for our parsers. `cargo xtask fuzz` builds and runs them.
//!
//! All targets share this binary, whose `main` is libFuzzer's. The variable `DD_FUZZ_TARGET`
//! selects one. If `DD_FUZZ_SEEDS` names a directory, the target first writes its seeds there.
//!
//! An input never contains a checksum. The target adds it, so that mutations reach the parser.
#![cfg_attr(feature = "libfuzzer", no_main)]

mod commands;
mod data_file;
mod frames;
mod history;
mod membership;
mod pieces;
mod rdb;
mod resp;
mod saved_changes;
mod sync_messages;
mod users;
mod values;

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

struct Target {
    /// Returns valid inputs, which our own encoders produce.
    seeds: fn() -> Vec<Vec<u8>>,
    /// Handles one input, and panics on a finding.
    run: fn(&[u8]),
}

macro_rules! select {
    ($name:expr; $($module:ident),*) => {
        match $name {
            $(stringify!($module) => Target { seeds: $module::seeds, run: $module::run },)*
            other => panic!("unknown fuzz target {other:?}"),
        }
    };
}

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = env::var("DD_FUZZ_TARGET").expect("DD_FUZZ_TARGET names the target");
    select!(
        name.as_str();
        frames, membership, data_file, values, sync_messages, saved_changes, resp, commands, rdb,
        users
    )
});

fn write_seeds() {
    let Some(directory) = env::var_os("DD_FUZZ_SEEDS") else {
        return;
    };
    for (number, seed) in (TARGET.seeds)().iter().enumerate() {
        let path = Path::new(&directory).join(format!("seed-{number}"));
        fs::write(path, seed).expect("DD_FUZZ_SEEDS names a writable directory");
    }
}

/// Without libFuzzer, runs the target on its seeds and on the files that the arguments name.
#[cfg(not(feature = "libfuzzer"))]
fn main() -> std::io::Result<()> {
    write_seeds();
    for seed in (TARGET.seeds)() {
        (TARGET.run)(&seed);
    }
    for path in env::args_os().skip(1) {
        (TARGET.run)(&fs::read(path)?);
    }
    Ok(())
}

#[cfg(feature = "libfuzzer")]
libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| (TARGET.run)(input));
