//! Measures the messages, times and memory of standalone values, for the docs.
//!
//! ```text
//! cargo run --profile optimized -p crdt-core --example costs
//! ```

use std::alloc::System;
use std::error::Error;
use std::hint::black_box;
use std::time::{Duration, Instant};

use crdt_core::{
    Causal, Crdt, DwFlag, EwFlag, GSet, List, LwwMap, LwwRegister, MaxRegister, MovableList,
    MvRegister, OrMap, OrMultiMap, OrSet, PnCounter, PnCounterMap, RemoveWinsSet, ReplicaId,
    Timestamp, record,
};
use siphasher::sip128::SipHasher13;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

record! {
    struct Note: "note", NoteView, NoteEdit {
        title: LwwRegister<String>,
        visits: PnCounter,
    }
}
type Book = OrMap<u32, Note>;

const STARTS: u32 = 900;
const TITLE: &str = "other title";

/// Returns an id that looks random, and is the same in every run.
fn id(n: u32) -> ReplicaId {
    ReplicaId::from_bytes(SipHasher13::new().hash(&n.to_le_bytes()).as_bytes())
}

fn median_time(mut run: impl FnMut() -> Result) -> Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..101 {
        let start = Instant::now();
        run()?;
        times.push(start.elapsed());
    }
    times.sort();
    Ok(times[times.len() / 2])
}

struct Pair<T> {
    client: Causal<T>,
    server: Causal<T>,
}

impl<T: Crdt> Pair<T> {
    fn new(fill: impl FnOnce(&mut T::Edit<'_>)) -> Result<Self> {
        let mut pair = Self {
            client: Causal::new(id(0)),
            server: Causal::new(id(u32::MAX)),
        };
        pair.server.update_at(NOW, fill)?;
        pair.edit(|_| ())?;
        Ok(pair)
    }

    /// Edits on the client and syncs. Returns the size of the largest message.
    fn edit(&mut self, edit: impl FnOnce(&mut T::Edit<'_>)) -> Result<usize> {
        self.client.update_at(NOW, edit)?;
        let mut largest = 0;
        while self.client.needs_sync("server") {
            let request = self.client.sync_message("server");
            self.server.receive("client", &request)?;
            let answer = self.server.sync_message("client");
            self.client.receive("server", &answer)?;
            largest = largest.max(request.len()).max(answer.len());
        }
        Ok(largest)
    }

    /// Restarts the client [`STARTS`] times, with an edit and a sync before each.
    fn aged(mut self, edit: impl Fn(&mut T::Edit<'_>, u32)) -> Result<Self> {
        for start in 1..=STARTS {
            self.edit(|value| edit(value, start))?;
            self.client = Causal::load(&self.client.save(), id(start))?;
        }
        Ok(self)
    }

    fn report(mut self, name: &str, edit: impl Fn(&mut T::Edit<'_>)) -> Result {
        let mut largest = 0;
        let time = median_time(|| {
            largest = largest.max(self.edit(&edit)?);
            Ok(())
        })?;
        let saved = self.client.save().len();
        println!("| {name} | {largest} B | {time:.0?} | {saved} B |");
        Ok(())
    }
}

fn book(notes: u32) -> Result<Pair<Book>> {
    Pair::<Book>::new(|book| {
        for key in 0..notes {
            book.entry(&key).title().set("first title");
            book.entry(&key).visits().add(1);
        }
    })
}

fn edits() -> Result {
    println!("| One edit | Largest message | Time on both sides | Saved |");
    book(1000)?.report("1000 records", |book| book.entry(&0).title().set(TITLE))?;
    Pair::<LwwRegister<u32>>::new(|_| ())?
        .aged(|register, start| register.set(&start))?
        .report("900 starts, a register", |register| register.set(&0))?;
    Pair::<PnCounter>::new(|_| ())?
        .aged(|counter, _| counter.add(1))?
        .report("900 starts, a counter", |counter| counter.add(1))?;
    for keys in [1500, 10, 2] {
        let name = format!("900 starts, a map of {keys} titles");
        Pair::<LwwMap<u32, String>>::new(|map| (0..keys).for_each(|key| map.insert(&key, TITLE)))?
            .aged(|map, start| map.insert(&(start % keys), TITLE))?
            .report(&name, |map| map.insert(&1, TITLE))?;
    }
    let mut cleared = book(1000)?;
    cleared.edit(|book| _ = book.clear())?;
    cleared.report("1000 records cleared", |book| {
        book.entry(&0).title().set(TITLE)
    })?;
    let mut thinned = book(1300)?;
    for key in 200..1300 {
        thinned.edit(|book| _ = book.remove(&key))?;
    }
    thinned.report("1100 records deleted", |book| {
        book.entry(&0).title().set(TITLE)
    })
}

fn large_values() -> Result {
    let Pair { client, server } = book(100_000)?;
    let time = median_time(|| {
        black_box(server.delta_since(client.context())?);
        Ok(())
    })?;
    println!("delta_since on 100 000 records, with nothing new: {time:.1?}");
    for count in [1000, 100_000] {
        let mut fork = client.fork(id(1))?;
        let start = Instant::now();
        for key in 0..count {
            fork.update(|book| book.remove(&key))?;
        }
        println!("Each of {count} deletes: {:.1?}", start.elapsed() / count);
    }
    Ok(())
}

fn faults() -> Result {
    let mut pair = book(10)?;
    let backup = pair.client.save();
    for (call, bytes) in [("save", backup.clone()), ("encode", pair.client.encode())] {
        let bits = 8 * bytes.len();
        let loaded = (0..bits).filter(|bit| {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            Causal::<Book>::load(&bytes, id(1)).is_ok()
        });
        println!(
            "Flipped bits of `{call}` that load: {} of {bits}",
            loaded.count()
        );
    }
    pair.edit(|book| (10..15).for_each(|key| book.entry(&key).title().set(TITLE)))?;
    pair.client = Causal::load(&backup, id(1))?;
    pair.edit(|book| (15..20).for_each(|key| book.entry(&key).title().set(TITLE)))?;
    let kept = pair.server.view().len().min(pair.client.view().len()) - 10;
    println!("Edits before and after a restore that are kept: {kept} of 10");
    Ok(())
}

fn item<T: Crdt>(name: &str, add: impl Fn(&mut T::Edit<'_>, &u64)) -> Result {
    const ITEMS: usize = 10_000;
    let region = Region::new(ALLOCATOR);
    let mut value = Causal::<T>::new(id(0));
    for n in 0..ITEMS {
        value.update_at(NOW, |value| add(value, &id(n as u32).node()))?;
    }
    let change = region.change();
    let heap = change.bytes_allocated - change.bytes_deallocated;
    println!(
        "| {name} | {} B | {} B |",
        heap / ITEMS,
        value.encode().len() / ITEMS
    );
    Ok(())
}

fn items() -> Result {
    println!("| One of 10 000 items, with random `u64` keys and values | Heap | Encoded |");
    item::<GSet<u64>>("GSet", |set, n| _ = set.insert(n))?;
    item::<OrSet<u64>>("OrSet", |set, n| _ = set.insert(n))?;
    item::<RemoveWinsSet<u64>>("RemoveWinsSet", |set, n| _ = set.insert(n))?;
    item::<RemoveWinsSet<u64>>("removal marker", |set, n| _ = set.remove(n))?;
    item::<OrMap<u64, EwFlag>>("EwFlag", |map, n| map.entry(n).enable())?;
    item::<OrMap<u64, DwFlag>>("DwFlag", |map, n| map.entry(n).disable())?;
    item::<LwwMap<u64, u64>>("LwwMap", |map, n| map.insert(n, n))?;
    item::<List<u64>>("List", |list, n| list.push_back(n))?;
    item::<MovableList<LwwRegister<u64>>>("MovableList", |list, n| list.push_back().1.set(n))?;
    item::<OrMap<u64, MvRegister<u64>>>("MvRegister", |map, n| map.entry(n).set(n))?;
    item::<OrMap<u64, MaxRegister<u64>>>("MaxRegister", |map, n| map.entry(n).raise(n))?;
    item::<PnCounterMap<u64>>("counter", |map, n| map.entry(n).add(1))?;
    item::<OrMultiMap<u64, u64>>("set of one", |map, n| _ = map.entry(n).insert(n))?;
    item::<OrMap<u64, Note>>("record with a counter", |map, n| {
        map.entry(n).visits().add(1)
    })
}

fn main() -> Result {
    edits()?;
    large_values()?;
    faults()?;
    items()
}
