//! Compares the encoded size of a document that is opened and changed 10 000 times, either with a
//! new replica id on every start or with the same id throughout.
//!
//! ```text
//! cargo run --release -p crdt-core --example page_loads
//! ```

use std::env;
use std::error::Error;

use crdt_core::{Causal, LwwMap, ReplicaId, Timestamp};

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

type Tasks = LwwMap<String, bool>;

fn main() -> Result<(), Box<dyn Error>> {
    let loads: u64 = env::args()
        .nth(1)
        .map_or(Ok(10_000), |loads| loads.parse())?;
    let id = |start| ReplicaId::new(1, start);
    let (mut with_new_ids, mut resumed) =
        (Causal::<Tasks>::new(id(0)), Causal::<Tasks>::new(id(0)));
    for start in 1..=loads {
        // Equivalent to `load`, but avoids decoding the whole document every time.
        with_new_ids = with_new_ids.fork(id(start))?;
        resumed = Causal::resume(&resumed.encode(), id(0))?;
        for tasks in [&mut with_new_ids, &mut resumed] {
            tasks.update_at(NOW, |tasks| tasks.insert("bread", &(start % 2 == 0)))?;
        }
    }
    let (with_new_ids, resumed) = (with_new_ids.encode().len(), resumed.encode().len());
    println!("{loads} starts, each under a new id: {with_new_ids} bytes");
    println!("{loads} starts, all under one id: {resumed} bytes");
    Ok(())
}
