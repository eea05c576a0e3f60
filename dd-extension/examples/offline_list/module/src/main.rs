//! Compiles this crate's library to WebAssembly for browsers.
//!
//! ```text
//! rustup target add wasm32-unknown-unknown
//! cargo run -p offline-list-module --features bindgen -- DIR --release
//! ```
//!
//! Writes `list_bg.wasm`, its loader `list.js` and the type declarations `list.d.ts` to `DIR`.

use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::process::Command;

use wasm_bindgen_cli_support::Bindgen;

fn main() -> Result<(), Box<dyn Error>> {
    let folder = env::args_os()
        .nth(1)
        .ok_or("missing argument: the output directory")?;
    // Derive the target directory from this executable's path, `<target>/<profile>/<name>`.
    let program = env::current_exe()?;
    let target = program
        .ancestors()
        .nth(2)
        .ok_or("cannot find the target directory")?;
    let release = env::args_os().nth(2).filter(|option| option == "--release");
    let profile = release.as_ref().map_or("debug", |_| "browser");
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["build", "--quiet", "--lib"])
        .args(release.as_ref().map(|_| "--profile=browser"))
        .args(["--target", "wasm32-unknown-unknown", "--target-dir"])
        .arg(target);
    if !cargo.status()?.success() {
        return Err("failed to build the library".into());
    }
    let built = target.join("wasm32-unknown-unknown").join(profile);
    Bindgen::new()
        .input_path(built.join("offline_list_module.wasm"))
        .out_name("list")
        .omit_default_module_path(false)
        .remove_name_section(release.is_some())
        .typescript(true)
        .ts_typed_array_buffers(true)
        .web(true)?
        .generate(PathBuf::from(folder))?;
    Ok(())
}
