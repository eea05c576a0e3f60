//! Measures the CPU time that each library takes to edit, apply and load.

fn main() -> anyhow::Result<()> {
    peers::run(peers::Mode::Times)
}
