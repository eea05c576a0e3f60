//! The `dd-node` binary, as installed by `cargo install dd-node`.

fn main() -> std::process::ExitCode {
    dd_node::main()
}
