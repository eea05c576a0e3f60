//! Criterion benchmarks of each layer, from the data types up to the network.
//!
//! `cargo bench` measures all of them, and `cargo bench -p benches -- store` those whose names
//! contain `store`. `cargo test` runs each one once.

#[cfg(feature = "libraries")]
mod hot_keys;
mod quic;
mod replication;
mod store;
mod types;

use criterion::Criterion;

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    types::bench(&mut criterion);
    store::bench(&mut criterion);
    #[cfg(feature = "libraries")]
    hot_keys::bench(&mut criterion);
    replication::bench(&mut criterion);
    quic::bench(&mut criterion);
    criterion.final_summary();
}
