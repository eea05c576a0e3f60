//! Measures what devices write, keep and send, for the docs. Arguments select the measurements.
//!
//! ```text
//! cargo run --profile optimized -p crdt-core --example device_costs
//! ```

use std::env;
use std::error::Error;
use std::time::{Duration, Instant};

use crdt_core::{
    Causal, Crdt, EwFlag, FileWrite, List, LwwMap, LwwRegister, OrMap, OrSet, PnCounter,
    PnCounterMap, ReplicaId, Timestamp, record,
};
use siphasher::sip128::SipHasher13;

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

record! {
    struct Task: "task", TaskView, TaskEdit {
        title: LwwRegister<String>,
        due: LwwRegister<u32>,
        done: EwFlag,
    }
}
type Tasks = OrMap<String, Task>;

const SERVER: &str = "server";
const PHONE: &str = "phone";

/// Returns an id that looks random, and is the same in every run.
fn id(n: u32) -> ReplicaId {
    ReplicaId::from_bytes(SipHasher13::new().hash(&n.to_le_bytes()).as_bytes())
}

/// Returns a number below `end` that looks random.
fn pick(n: u32, end: u32) -> u32 {
    (id(n).node() % u64::from(end)) as u32
}

fn shortest_time(mut run: impl FnMut() -> Result) -> Result<Duration> {
    let mut shortest = Duration::MAX;
    for _ in 0..7 {
        let start = Instant::now();
        run()?;
        shortest = shortest.min(start.elapsed());
    }
    Ok(shortest)
}

fn load_time<T: Crdt>(file: &[u8]) -> Result<Duration> {
    shortest_time(|| Ok(Causal::<T>::load(file, id(u32::MAX - 9)).map(drop)?))
}

/// Returns a value with `count` edits, which `ids` starts have made.
fn filled<T: Crdt>(
    count: u32,
    ids: u32,
    edit: impl Fn(&mut T::Edit<'_>, u32),
) -> Result<Causal<T>> {
    let mut value = Causal::new(id(u32::MAX));
    for n in 0..count {
        if n % (count / ids) == 0 {
            value = value.fork(id(n))?;
        }
        let now = Timestamp::from_millis(1_800_000_000_000 + u64::from(n));
        value.update_at(now, |value| edit(value, n))?;
    }
    Ok(value)
}

/// Syncs until both sides are silent, and returns the bytes sent.
fn settle<T: Crdt>(name: &str, client: &mut Causal<T>, server: &mut Causal<T>) -> Result<usize> {
    let mut bytes = 0;
    while client.needs_sync(SERVER) || server.needs_sync(name) {
        let request = client.sync_message(SERVER);
        server.receive(name, &request)?;
        let answer = server.sync_message(name);
        client.receive(SERVER, &answer)?;
        bytes += request.len() + answer.len();
    }
    Ok(bytes)
}

#[derive(Default)]
struct File {
    bytes: Vec<u8>,
    /// The contents before the latest replacement, when they were slowest to load.
    replaced: Vec<u8>,
    replacements: u32,
    written: usize,
}

impl File {
    fn store<T: Crdt>(&mut self, value: &mut Causal<T>) {
        let Some(write) = value.save_changes() else {
            return;
        };
        let (FileWrite::Append { bytes, .. } | FileWrite::Replace(bytes)) = &write;
        if let FileWrite::Replace(_) = write {
            self.replaced = std::mem::take(&mut self.bytes);
            self.replacements += 1;
        }
        self.bytes.extend(bytes);
        self.written += bytes.len();
        value.mark_saved(&write);
    }
}

/// Edits and syncs until the phone has replaced its file twice, and at least 200 times.
fn writes<T: Crdt>(name: &str, value: Causal<T>, edit: impl Fn(&mut T::Edit<'_>, u32)) -> Result {
    let mut phone = value.fork(id(u32::MAX - 1))?;
    let mut server = value.fork(id(u32::MAX - 2))?;
    settle(PHONE, &mut phone, &mut server)?;
    let (mut on_phone, mut on_server) = (File::default(), File::default());
    on_phone.store(&mut phone);
    on_server.store(&mut server);
    let (first, mut edits) = (on_phone.written + on_server.written, 0);
    while on_phone.replacements < 3 || on_server.replacements < 3 || edits < 200 {
        edits += 1;
        phone.update_at(NOW, |value| edit(value, edits))?;
        on_phone.store(&mut phone);
        server.receive(PHONE, &phone.sync_message(SERVER))?;
        on_server.store(&mut server);
        phone.receive(SERVER, &server.sync_message(PHONE))?;
        on_phone.store(&mut phone);
    }
    let written = (on_phone.written + on_server.written - first) / edits as usize;
    let mut slowest = 0.0_f64;
    for file in [&on_phone.replaced, &on_server.replaced] {
        let plain = Causal::<T>::load(file, id(u32::MAX - 3))?.save();
        slowest = slowest.max(load_time::<T>(file)?.div_duration_f64(load_time::<T>(&plain)?));
    }
    let saved = phone.save().len();
    println!("| {name} | {saved} B | {written} B | {slowest:.1} |");
    Ok(())
}

fn task_key(n: u32) -> String {
    format!("{:016x}", id(n).node())
}

fn add_task(tasks: &mut <Tasks as Crdt>::Edit<'_>, n: u32) {
    let mut task = tasks.entry(&task_key(n));
    task.title()
        .set(&format!("Remember to water plant number {n}"));
    task.due().set(&n);
    task.done().enable();
}

fn edits() -> Result {
    println!("| Edits | Plain `save` | Written per edit | Slowest load, over a plain one |");
    for (count, ids) in [
        (10, 1),
        (100, 1),
        (1000, 1),
        (10_000, 1),
        (100_000, 1),
        (10_000, 2000),
    ] {
        let name = format!("Renaming one of {count} records, by {ids} ids");
        writes(&name, filled::<Tasks>(count, ids, add_task)?, |tasks, n| {
            let mut task = tasks.entry(&task_key(pick(n, count)));
            task.title().set(&format!("Water plant {n}"));
        })?;
    }
    let tasks = filled::<Tasks>(10_000, 1, add_task)?;
    writes("Adding to 10000 records", tasks, |tasks, n| {
        add_task(tasks, 10_000 + n)
    })?;
    let set = filled::<OrSet<u32>>(100_000, 1, |set, n| _ = set.insert(&n))?;
    writes("Adding to a set of 100000", set, |set, n| {
        _ = set.insert(&(100_000 + n))
    })?;
    let queue = filled::<List<u32>>(10_000, 1, |queue, n| queue.push_back(&n))?;
    writes("A push and a pop in a queue of 10000", queue, |queue, n| {
        queue.push_back(&n);
        queue.remove(0);
    })?;
    let page = "x".repeat(10_000);
    let pages = filled::<LwwMap<u32, String>>(1000, 1, |map, n| map.insert(&n, &page))?;
    writes("A short note beside 1000 of 10 kB", pages, |map, _| {
        map.insert(&1000, "x")
    })?;
    Ok(())
}

fn aged_edits() -> Result {
    println!("| Edits | Plain `save` | Written per edit | Slowest load, over a plain one |");
    for ids in [1000, 4000] {
        let counter = filled::<PnCounter>(ids, ids, |counter, _| counter.add(1))?;
        let name = format!("A counter with {ids} writers");
        writes(&name, counter, |counter, _| counter.add(1))?;
        let name = format!("Unread counts after {ids} starts");
        writes(&name, unread_counts(ids)?, |chats, _| {
            chats.entry(&0).add(1)
        })?;
        writes(
            "The same, with resets",
            unread_counts(ids)?,
            |chats, n| match n % 4 {
                0 => _ = chats.entry(&0).reset(),
                _ => chats.entry(&0).add(1),
            },
        )?;
        let field = filled::<LwwRegister<u32>>(ids, ids, |field, n| field.set(&n))?;
        let name = format!("A field that {ids} starts have written");
        writes(&name, field, |field, n| field.set(&n))?;
    }
    Ok(())
}

fn idle_hour() -> Result {
    let (mut phone, mut file) = (filled::<Tasks>(10_000, 1, add_task)?, File::default());
    file.store(&mut phone);
    let (mut phone, before) = (Causal::<Tasks>::load(&file.bytes, id(1))?, file.written);
    for _second in 0..3600 {
        file.store(&mut phone);
        drop(phone.sync_message(SERVER));
    }
    println!(
        "Written in an idle hour offline: {} B",
        file.written - before
    );
    Ok(())
}

/// Ten chats, of which the first is the busiest. Each start reads one, and posts to the next.
fn unread_counts(starts: u32) -> Result<Causal<PnCounterMap<u32>>> {
    let chat = |n: u32| {
        if n.is_multiple_of(2) {
            0
        } else {
            1 + n / 2 % 9
        }
    };
    filled::<PnCounterMap<u32>>(starts, starts, |chats, n| {
        chats.entry(&chat(n)).reset();
        chats.entry(&chat(n + 1)).add(1);
    })
}

fn aging() -> Result {
    let bytes = unread_counts(3 * 365)?.save().len();
    println!("Ten unread counts after a year of three starts a day: {bytes} B");
    Ok(())
}

fn idle_clients() -> Result {
    let mut server = filled::<LwwMap<u32, u32>>(3000, 3000, |map, n| map.insert(&n, &n))?;
    let clients = (0..200).map(|n| Ok((n.to_string(), server.fork(id(10_000 + n))?)));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    let mut bytes = 0;
    for _second in 0..3 {
        bytes = 0;
        for (name, client) in &mut clients {
            bytes += settle(name, client, &mut server)?;
        }
    }
    println!("Traffic of 200 idle clients, with 3000 ids: {bytes} B/s");
    Ok(())
}

fn follower() -> Result {
    let mut writer = filled::<List<u32>>(10, 1, |queue, n| queue.push_back(&n))?;
    let mut follower = writer.fork(id(1))?;
    for n in 0..50_000 {
        let done = writer.update(|queue| (queue.push_back(&n), queue.pop_front()))?;
        follower.apply(&done.delta)?;
    }
    let [follower, writer] = [follower, writer].map(|it| it.save().len());
    println!("A queue of ten after 50000 edits: follower {follower} B, writer {writer} B");
    Ok(())
}

fn runs() -> Result {
    let mut interleaved = 0;
    for trial in 0..300 {
        let mut list = Causal::<List<u32>>::new(id(3 * trial));
        list.update(|list| list.push_back(&0))?;
        let start = list.fork(id(u32::MAX))?;
        for writer in [1, 2] {
            let mut fork = start.fork(id(3 * trial + writer))?;
            for index in 0..3 {
                fork.update(|list| list.insert(index, &writer))?;
            }
            list.merge(&fork)?;
        }
        let mut writers = list
            .view()
            .iter()
            .collect::<std::result::Result<Vec<_>, _>>()?;
        writers.dedup();
        interleaved += u32::from(writers.len() > 3);
    }
    println!("Concurrent runs at the top of a list that interleave: {interleaved} of 300");
    Ok(())
}

fn counters() -> Result {
    println!("| A counter | Receiving its changes | Receiving all of it | Loading |");
    for (resets, count) in [false, true]
        .into_iter()
        .flat_map(|it| [(it, 2000), (it, 8000)])
    {
        let mut behind = Causal::<PnCounterMap<u32>>::new(id(u32::MAX - 1));
        behind.update(|map| map.entry(&1).add(1))?;
        let mut ahead = filled::<PnCounterMap<u32>>(count, count, |map, _| {
            if resets {
                map.entry(&0).reset();
            }
            map.entry(&0).add(1);
        })?;
        ahead.merge(&behind)?;
        let mut times = Vec::new();
        for receiver in [behind, Causal::new(id(u32::MAX - 1))] {
            let mut sender = ahead.fork(id(u32::MAX - 2))?;
            sender.receive(
                PHONE,
                &receiver.fork(id(u32::MAX - 3))?.sync_message(SERVER),
            )?;
            let message = sender.sync_message(PHONE);
            times.push(shortest_time(|| {
                let mut receiver = receiver.fork(id(u32::MAX - 3))?;
                receiver.receive(SERVER, &message)?;
                assert!(receiver.context() == ahead.context());
                Ok(())
            })?);
        }
        let (changes, whole) = (times[0], times[1]);
        let load = load_time::<PnCounterMap<u32>>(&ahead.save())?;
        let what = if resets { "resets" } else { "writers" };
        println!("| {count} {what} | {changes:.1?} | {whole:.1?} | {load:.1?} |");
    }
    Ok(())
}

fn main() -> Result {
    type Measure = fn() -> Result;
    let all: [(&str, Measure); 8] = [
        ("edits", edits),
        ("aged_edits", aged_edits),
        ("idle_hour", idle_hour),
        ("aging", aging),
        ("idle_clients", idle_clients),
        ("follower", follower),
        ("runs", runs),
        ("counters", counters),
    ];
    let names = Vec::from_iter(env::args().skip(1));
    if let Some(name) = names.iter().find(|name| all.iter().all(|it| it.0 != *name)) {
        return Err(format!("{name} is none of {:?}", all.map(|it| it.0)).into());
    }
    for (name, measure) in all {
        if names.is_empty() || names.iter().any(|it| it == name) {
            measure()?;
        }
    }
    Ok(())
}
