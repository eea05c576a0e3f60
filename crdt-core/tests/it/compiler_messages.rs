//! What the compiler tells a user. A `compile_fail` doctest only checks the error's code.

use std::fs::{create_dir, write};
use std::process::Command;

/// Returns the errors of a program that depends on this crate.
fn errors_of(program: &str) -> String {
    let project = tempfile::tempdir().unwrap();
    let manifest = format!(
        "package = {{ name = 'user', edition = '2024' }}
        dependencies.crdt-core.path = {:?}
        [workspace]",
        env!("CARGO_MANIFEST_DIR")
    );
    write(project.path().join("Cargo.toml"), manifest).unwrap();
    create_dir(project.path().join("src")).unwrap();
    write(project.path().join("src/main.rs"), program).unwrap();
    let check = Command::new(env!("CARGO"))
        .args(["check", "--quiet", "--offline", "--target-dir"])
        .arg(concat!(env!("CARGO_TARGET_TMPDIR"), "/compiler-messages"))
        .current_dir(&project)
        .output();
    String::from_utf8(check.unwrap().stderr).unwrap()
}

#[test]
fn a_struct_without_an_encoding_gets_both_remedies() {
    let errors = errors_of(
        "use crdt_core::{Causal, LwwRegister, ReplicaId};
        struct User(u32);
        fn main() {
            Causal::<LwwRegister<User>>::new(ReplicaId::new(1, 1));
        }",
    );
    for advice in [
        "choose how `User` is stored",
        "for new data, use `Json<User>`",
        "to keep data that is already stored, which `Json` can't read, add `impl Payload for User {}`",
    ] {
        assert!(errors.contains(advice), "{advice}\n\n{errors}");
    }
}
