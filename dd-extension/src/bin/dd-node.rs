//! The `dd-node` binary: a thin wrapper that makes the `dd_node` crate available from this package.

fn main() -> std::process::ExitCode {
    dd_node::main()
}
