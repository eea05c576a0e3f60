//! Measures how the time of a `MovableList` grows with its length, through each interface.
//!
//! ```text
//! cargo run --profile optimized -p dd-documents --example list_costs
//! ```

use std::error::Error;
use std::hint::black_box;
use std::time::Instant;

use crdt_core::{
    Causal, LwwRegister, MovableList, MovableListEdit, MovableListView, ReplicaId, Timestamp,
};
use dd_documents::Documents;
use dd_store::{Key, StoreConfig};
use dd_testkit::{Rng, TestCluster};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;
type Item = LwwRegister<u32>;
type Edit<'e> = &'e mut dyn FnMut(&mut MovableListEdit<'_, Item>);

const READS: u32 = 10;

fn sum(list: MovableListView<'_, Item>) -> u64 {
    let numbers = list.iter().flat_map(|(_, item)| item.get()).flatten();
    numbers.map(u64::from).sum()
}

/// Inserts `count` items at random indexes and makes as many moves, one per update. Prints the
/// milliseconds of both, and of reading all items.
fn measure<S>(
    name: &str,
    count: u32,
    mut list: S,
    update: impl Fn(&mut S, Edit<'_>) -> Result,
    read: impl Fn(&S) -> Result<u64>,
) -> Result {
    let (mut rng, mut ids) = (Rng::new(1), Vec::new());
    let mut start = Instant::now();
    let mut lap = || {
        std::mem::replace(&mut start, Instant::now())
            .elapsed()
            .as_secs_f64()
            * 1e3
    };
    for number in 0..count {
        update(&mut list, &mut |list| {
            let (id, mut item) = list.insert(rng.below(ids.len() + 1));
            item.set(&number);
            ids.push(id);
        })?;
    }
    let fill = lap();
    for _ in 0..count {
        let [from, to] = [(); 2].map(|()| rng.below(ids.len()));
        update(&mut list, &mut |list| _ = list.move_to(ids[from], to))?;
    }
    let moves = lap();
    for _ in 0..READS {
        black_box(read(&list)?);
    }
    let read = lap() / f64::from(READS);
    println!("| {name} | {count} | {fill:.1} | {moves:.1} | {read:.2} |");
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result {
    let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    let store = cluster.store("a");
    let documents = Documents::<MovableList<Item>>::new(&store, "document/", 256 << 20);
    println!("| Through | Items | Fill, ms | Move, ms | Read, ms |");
    for count in [1000, 10_000] {
        let (name, now) = (count.to_string(), Timestamp::from_millis(1));
        measure(
            "`Causal`",
            count,
            Causal::<MovableList<Item>>::new(ReplicaId::new(1, 1)),
            |list, edit| Ok(list.update_at(now, edit).map(drop)?),
            |list| Ok(sum(list.view())),
        )?;
        measure(
            "`Store`",
            count,
            Key::<MovableList<Item>>::of(name.clone()),
            |key, edit| Ok(store.update(key, edit)?),
            |key| Ok(store.read(key, sum)?),
        )?;
        measure(
            "`Documents`",
            count,
            name,
            |name, edit| Ok(documents.update(name, edit)?),
            |name| Ok(sum(documents.get(name)?.view())),
        )?;
    }
    Ok(())
}
