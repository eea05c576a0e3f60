//! What the compiler tells a user. A `compile_fail` doctest only checks the error's code.

use std::fs::{create_dir, write};
use std::io;
use std::process::Command;

/// Returns the errors of a program that depends on this crate.
fn errors_of(program: &str) -> io::Result<String> {
    let project = tempfile::tempdir()?;
    let manifest = format!(
        "package = {{ name = 'user', edition = '2024' }}
        dependencies.crdt-core.path = {:?}
        [workspace]",
        env!("CARGO_MANIFEST_DIR")
    );
    write(project.path().join("Cargo.toml"), manifest)?;
    create_dir(project.path().join("src"))?;
    write(project.path().join("src/main.rs"), program)?;
    let check = Command::new(env!("CARGO"))
        .args(["check", "--quiet", "--offline", "--target-dir"])
        .arg(concat!(env!("CARGO_TARGET_TMPDIR"), "/compiler-messages"))
        .current_dir(&project)
        .output()?;
    Ok(String::from_utf8_lossy(&check.stderr).into_owned())
}

#[test]
fn a_struct_without_an_encoding_gets_both_remedies() {
    let errors = errors_of(
        "use crdt_core::{Causal, LwwRegister, ReplicaId};
        struct User(u32);
        fn main() {
            Causal::<LwwRegister<User>>::new(ReplicaId::new(1, 1));
        }",
    )
    .unwrap();
    for advice in [
        "choose how `User` is stored",
        "for new data, use `Json<User>`",
        "to keep data that is already stored, which `Json` can't read, add `impl Payload for User {}`",
    ] {
        assert!(errors.contains(advice), "{advice}\n\n{errors}");
    }
}
