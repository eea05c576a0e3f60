//! The stored format, version 1. Later versions must read these records.

use std::fmt::Write;

use crdt_core::{CountedRegister, OrMap, Timestamp};
use dd_test_host::SimHost;

use super::*;

type Stock = OrMap<u8, CountedRegister<u8>>;

/// One line per record: its name, and its bytes in hexadecimal.
const VERSION_1: &str = include_str!("records_v1.txt");

fn parse(line: &str) -> (raw::Name, Vec<u8>) {
    let fields: Vec<&str> = line.split(' ').collect();
    let number = |at: usize| fields[at].parse::<u64>().unwrap();
    let byte = |at| u8::from_str_radix(&fields[3][at..at + 2], 16).unwrap();
    let bytes = (0..fields[3].len()).step_by(2).map(byte).collect();
    (raw::Name((number(0) as u8, number(1), number(2))), bytes)
}

fn print(store: &Store, text: &mut String) {
    for (raw::Name((kind, number, writer)), bytes) in raw::all(store) {
        write!(text, "{kind} {number} {writer} ").unwrap();
        bytes
            .iter()
            .for_each(|it| write!(text, "{it:02x}").unwrap());
        text.push('\n');
    }
}

fn edit(phone: &mut Causal<Stock>, key: u8) {
    let edit = |stock: &mut <Stock as Crdt>::Edit<'_>| {
        stock.entry(&key).set(&7);
        stock.entry(&key).add(2);
    };
    phone.update_at(Timestamp::from_millis(1), edit).unwrap();
}

#[tokio::test(start_paused = true)]
async fn golden_bytes() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let mut text = String::new();
    let write = async {
        let (node, mut phone) = (open::<Stock>(&store), device(1));
        for key in 0..3 {
            edit(&mut phone, key);
            sync(&mut phone, &node).unwrap();
        }
        // The last record waits, and becomes a stub when the phone brings a whole value.
        raw::take(&store, raw::names(&store, raw::CHANGES)[0]);
        phone.update(|stock| stock.remove(&0)).unwrap();
        phone.forget([]);
        sync(&mut phone, &node).unwrap();
        edit(&mut phone, 1);
        sync(&mut phone, &node).unwrap();
        phone.update(|stock| stock.remove(&2)).unwrap();
        sync(&mut phone, &node).unwrap();
        print(&store, &mut text);
        node.delete(NAME).unwrap();
        print(&store, &mut text);
    };
    // The host makes the random writers the same in every run.
    SimHost::new(1).run(write).await;
    assert!(text.lines().eq(VERSION_1.lines()), "{text}");
}

#[tokio::test(start_paused = true)]
async fn the_golden_records_load() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let mut records = Vec::from_iter(VERSION_1.lines().map(parse));
    let marker = records.pop().unwrap();
    for (name, bytes) in records {
        assert_eq!(raw::seal(name, &bytes[..bytes.len() - 8]), bytes);
        raw::insert(&store, name, &bytes);
    }
    let node = open::<Stock>(&store);
    let stock = node.get(NAME).unwrap();
    let entries = stock.view().iter();
    let entries = entries.map(|(key, it)| (key, it.register().get(), it.added()));
    assert!(entries.eq([(1, Ok(Some(7)), 2)]));
    assert_eq!(node.unmerged(NAME), Ok(Default::default()));

    raw::insert(&store, marker.0, &marker.1);
    assert_eq!(node.get(NAME).err(), Some(DocumentError::Deleted));
}

#[tokio::test(start_paused = true)]
async fn no_change_to_a_record_causes_a_panic() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let mut records = Vec::from_iter(VERSION_1.lines().map(parse));
    records.pop();
    let node = open::<Stock>(&store);
    let mut outcomes = [0; 2];
    for (name, bytes) in &records {
        for (at, flip) in (0..bytes.len() - 8).flat_map(|at| [(at, 1), (at, 0x80)]) {
            store.delete(&raw::key()).unwrap();
            for (name, bytes) in &records {
                raw::insert(&store, *name, bytes);
            }
            let mut contents = bytes[..bytes.len() - 8].to_vec();
            contents[at] ^= flip;
            raw::insert(&store, *name, &raw::seal(*name, &contents));
            let updated = node.update(NAME, |stock| stock.entry(&1).add(1));
            outcomes[usize::from(updated.is_ok())] += 1;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 0));
}
