//! The file that `save_changes` writes. Every later version has to load the golden file.

use crdt_core::limits::MAX_TOMBSTONES;
use crdt_core::{
    Causal, Context, CountedRegister, Crdt, FileWrite, LoadError, OrMap, OrSet, PnCounterMap,
    Timestamp,
};
use siphasher::sip::SipHasher13;

use super::{CLIENT, SERVER, Titles, exchange, sync, synced, synced_titles, write};
use crate::support::file::{perform, store, written};
use crate::support::random::Random;
use crate::support::{empty, kernel_state, replica, store_of, update};

/// A saved value, and the records of an edit, its confirmation, a reset, and a collection.
const VERSION_1: &[u8] = include_bytes!("journal_v1.bin");

type Stock = OrMap<u8, CountedRegister<u8>>;

fn load(file: &[u8]) -> Result<Causal<Titles>, LoadError> {
    Causal::load(file, replica(99))
}

fn titles(file: &[u8]) -> Result<usize, LoadError> {
    Causal::<Titles>::load(file, replica(98)).map(|it| it.view().len())
}

#[track_caller]
fn assert_holds<T: Crdt>(file: &[u8], value: &Causal<T>) {
    let loaded = Causal::<T>::load(file, replica(98)).expect("it is intact");
    assert_eq!(kernel_state(&loaded), kernel_state(value));
}

#[track_caller]
fn append<T: Crdt>(value: &mut Causal<T>, file: &mut Vec<u8>) -> Vec<u8> {
    match store(value, file) {
        Some(FileWrite::Append { bytes, .. }) => bytes,
        other => panic!("not an append: {other:?}"),
    }
}

#[track_caller]
fn replace<T: Crdt>(value: &mut Causal<T>, file: &mut Vec<u8>) {
    assert!(matches!(store(value, file), Some(FileWrite::Replace(_))));
    assert_holds(file, value);
}

/// Returns a client with `count` titles, its server and its file.
fn stored_titles(count: u32) -> (Causal<Titles>, Causal<Titles>, Vec<u8>) {
    let (mut client, server) = synced_titles(count);
    let mut file = Vec::new();
    replace(&mut client, &mut file);
    (client, server, file)
}

/// Returns a file with 40 titles and three records that each add one, and where its frames end.
fn file_with_records() -> (Vec<u8>, Vec<usize>) {
    let (mut client, _, mut file) = stored_titles(40);
    let mut ends = vec![file.len()];
    for key in 40..43 {
        write(&mut client, key);
        append(&mut client, &mut file);
        ends.push(file.len());
    }
    (file, ends)
}

#[test]
fn golden_bytes() {
    let edit = |value: &mut Causal<Stock>, key: u8| {
        let done = value.update_at(Timestamp::from_millis(1), |map| {
            map.entry(&key).set(&7);
            map.entry(&key).add(2);
        });
        done.expect("within the limits");
    };
    let (mut client, mut server) = (empty::<Stock>(1), empty::<Stock>(2));
    let mut file = Vec::new();
    (1..=100).for_each(|key| edit(&mut server, key));
    sync(&mut client, &mut server);
    replace(&mut client, &mut file);
    edit(&mut client, 1);
    append(&mut client, &mut file);
    sync(&mut client, &mut server);
    append(&mut client, &mut file);
    update(&mut client, |map| (map.remove(&2), map.entry(&1).set(&8)));
    append(&mut client, &mut file);
    client.forget([]);
    update(&mut client, |map| map.entry(&3).add(1));
    sync(&mut client, &mut server);
    append(&mut client, &mut file);
    assert_eq!(file, VERSION_1);
}

#[test]
fn the_golden_file_loads() {
    let mut loaded = Causal::<Stock>::load(VERSION_1, replica(3)).expect("it is intact");
    let read = |key| {
        let register = loaded.view().get(&key)?;
        Some((register.register().get(), register.added()))
    };
    assert_eq!(loaded.view().len(), 99);
    assert_eq!(
        [1, 2, 3, 100].map(read),
        [
            Some((Ok(Some(8)), 0)),
            None,
            Some((Ok(Some(7)), 3)),
            Some((Ok(Some(7)), 2))
        ]
    );
    assert!(
        loaded.delta_since(&Context::new()).is_err(),
        "it has collected"
    );
    let mut server = loaded.fork(replica(4)).expect("the id is new");
    assert!(sync(&mut loaded, &mut server) < 100);
    assert_eq!(loaded.save_changes(), None);
}

#[test]
fn a_start_without_an_edit_writes_nothing() {
    let (mut client, mut server, mut file) = stored_titles(40);
    write(&mut client, 40);
    append(&mut client, &mut file);
    sync(&mut client, &mut server);
    append(&mut client, &mut file);
    let torn = [&file[..], b"J"].concat();
    for (start, bytes) in (10..).zip([file, torn, client.save(), client.encode()]) {
        let mut client = Causal::<Titles>::load(&bytes, replica(start)).expect("it is intact");
        // Offline, the timer keeps sending.
        for _ in 0..3 {
            drop(client.sync_message(SERVER));
            assert_eq!(client.save_changes(), None);
        }
        sync(&mut client, &mut server);
        assert_eq!(client.save_changes(), None);
    }
}

#[test]
fn a_start_continues_its_file() {
    let (_, _, mut file) = stored_titles(100);
    for start in 0..3 {
        let mut client = Causal::load(&file, replica(10 + start)).expect("it is intact");
        write(&mut client, 0);
        append(&mut client, &mut file);
        assert_holds(&file, &client);
        let mut other = empty::<Titles>(3);
        assert_eq!(other.merge_encoded(&file), Ok(()));
        assert_eq!(kernel_state(&other), kernel_state(&client));
    }
}

#[test]
fn the_first_write_replaces_a_file_of_another_format_or_value() {
    let (client, _, mut file) = stored_titles(40);
    for mut old in [client.save(), client.encode()] {
        let mut client = load(&old).expect("it is intact");
        write(&mut client, 40);
        replace(&mut client, &mut old);
    }
    replace(&mut client.fork(replica(3)).expect("a new id"), &mut file);
    replace(&mut empty::<Titles>(4), &mut file);
}

#[test]
fn after_a_crash_at_any_byte_the_file_loads_and_takes_new_edits() {
    let (file, ends) = file_with_records();
    let missing = |len| {
        ends.iter()
            .find(|end| **end > len)
            .map_or(100, |end| end - len)
    };
    for (len, zeros) in (0..=file.len()).flat_map(|len| [(len, 0), (len, missing(len))]) {
        let mut file = [&file[..len], &vec![0; zeros]].concat();
        let Some(records) = ends.iter().rposition(|end| *end <= len) else {
            assert!(load(&file).is_err(), "{len}");
            continue;
        };
        let mut client = load(&file).expect("only the last record is torn");
        assert_eq!(client.view().len(), 40 + records, "{len}");
        write(&mut client, 50);
        match ends.contains(&file.len()) && zeros == 0 {
            true => _ = append(&mut client, &mut file),
            false => replace(&mut client, &mut file),
        }
        assert_eq!(titles(&file), Ok(41 + records), "{len}");
    }
}

#[test]
fn other_damage_is_refused() {
    let (file, ends) = file_with_records();
    let damaged_at = |at: usize| match ends.iter().rfind(|end| **end <= at) {
        Some(&start) => Err(LoadError::DamagedRecord {
            offset: start as u64,
        }),
        None => Err(LoadError::Checksum),
    };
    for bit in 0..8 * file.len() {
        let mut damaged = file.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(titles(&damaged), damaged_at(bit / 8), "bit {bit}");
    }
    for hole in [
        0..512,
        ends[0]..ends[1],
        ends[2]..ends[2] + 30,
        ends[1] + 20..ends[3],
    ] {
        let mut zeroed = file.clone();
        zeroed[hole.clone()].fill(0);
        assert_eq!(titles(&zeroed), damaged_at(hole.start));
    }
    assert_eq!(titles(&[&file[..], b"\n"].concat()), damaged_at(file.len()));

    let foreign = |offset: usize| {
        let offset = offset as u64;
        Err(LoadError::ForeignRecord { offset })
    };
    let without_a_record = [&file[..ends[0]], &file[ends[1]..]].concat();
    assert_eq!(titles(&without_a_record), foreign(ends[0]));
    let with_a_record_twice = [&file[..], &file[ends[2]..]].concat();
    assert_eq!(titles(&with_a_record_twice), foreign(file.len()));
    assert_eq!(titles(&file[ends[0]..]), foreign(0));
    assert!(matches!(titles(&file.repeat(2)), Err(LoadError::Decode(_))));
}

#[test]
fn errors_tell_other_versions_and_types_from_damage() {
    let (file, ends) = file_with_records();
    for start in [0, ends[2]] {
        let mut later = file.clone();
        later[start + 1] = 2;
        let hash = SipHasher13::new().hash(&later[start..start + 10]) as u32;
        later[start + 10..start + 14].copy_from_slice(&hash.to_le_bytes());
        assert_eq!(titles(&later), Err(LoadError::Format(2)));
    }
    let other_type = Causal::<OrSet<u32>>::load(&file, replica(3));
    assert_eq!(other_type.err(), Some(LoadError::Shape));
}

#[test]
fn a_file_with_two_writers_is_refused() {
    let (_, _, mut file) = stored_titles(40);
    let [mut one, mut other] = [3, 4].map(|n| Causal::load(&file, replica(n)).expect("a new id"));
    write(&mut one, 40);
    append(&mut one, &mut file);
    let offset = file.len() as u64;
    write(&mut other, 41);
    let Some(FileWrite::Append { offset: at, bytes }) = other.save_changes() else {
        panic!("it is a small edit");
    };
    assert_ne!(at, offset, "the second writer can notice");
    file.extend(bytes);
    assert_eq!(titles(&file), Err(LoadError::ForeignRecord { offset }));
    assert_holds(&file[..offset as usize], &one);
}

#[test]
fn a_failed_write_is_followed_by_a_replacement() {
    for lost in [0, 1, 30, usize::MAX] {
        let (mut client, _, mut file) = stored_titles(40);
        write(&mut client, 40);
        let before = file.len();
        let failed = client.save_changes().expect("there is an edit");
        perform(&failed, &mut file);
        file.truncate(file.len().saturating_sub(lost).max(before));
        assert_eq!(titles(&file), Ok(40 + usize::from(lost == 0)));

        // The replacement fails too, and a late report of the first write changes nothing.
        assert!(matches!(client.save_changes(), Some(FileWrite::Replace(_))));
        client.mark_saved(&failed);
        replace(&mut client, &mut file);
        assert_eq!(client.save_changes(), None);
    }
}

#[test]
fn an_edit_during_a_write_is_in_the_next_one() {
    let (mut client, _, mut file) = stored_titles(40);
    write(&mut client, 40);
    let slow = client.save_changes().expect("there is an edit");
    write(&mut client, 41);
    perform(&slow, &mut file);
    client.mark_saved(&slow);
    append(&mut client, &mut file);
    assert_holds(&file, &client);
}

#[test]
fn a_removal_that_was_collected_before_it_was_stored_replaces_the_file() {
    let (mut client, _, mut file) = stored_titles(40);
    update(&mut client, |map| map.remove(&0));
    client.forget([]);
    replace(&mut client, &mut file);
    update(&mut client, |map| map.remove(&1));
    append(&mut client, &mut file);
    client.forget([]);
    assert_eq!(client.save_changes(), None);
}

#[test]
fn a_reset_that_only_a_whole_value_brings_is_stored() {
    type Counts = PnCounterMap<u32>;
    for (has_new_events, is_plain_save) in [(false, false), (false, true), (true, false)] {
        let (mut client, mut server) =
            synced::<Counts>(|map| (0..200).for_each(|key| map.entry(&key).add(5)));
        update(&mut client, |map| map.entry(&0).reset());
        let mut careless = client.fork(replica(3)).expect("the id is new");
        careless.forget([]);
        let increment = update(&mut server, |map| map.entry(&0).add(1)).delta;
        assert_eq!(client.apply(&increment), Ok(()));
        assert_eq!(server.merge(&careless), Ok(()));
        let mut file = Vec::new();
        replace(&mut server, &mut file);
        if is_plain_save {
            file = server.save();
            server = Causal::load(&file, replica(4)).expect("the id is new");
        }

        let count = |value: &Causal<Counts>| value.view().get(&0).map(|it| it.value());
        assert_eq!(count(&server), Some(6));
        if has_new_events {
            update(&mut client, |map| map.entry(&1).add(1));
            assert_eq!(server.merge(&client), Ok(()));
        } else {
            exchange(CLIENT, &mut client, &mut server);
        }
        assert_eq!(count(&server), Some(1));
        replace(&mut server, &mut file);
    }
}

#[test]
fn merging_a_file_keeps_its_resets_of_our_own_increments() {
    let mut ours = empty::<PnCounterMap<u32>>(1);
    update(&mut ours, |map| {
        (0..300).for_each(|key| map.entry(&key).add(5))
    });
    let (mut theirs, mut file) = (ours.fork(replica(2)).expect("a new id"), Vec::new());
    replace(&mut theirs, &mut file);
    update(&mut theirs, |map| (map.remove(&0), map.remove(&1)));
    append(&mut theirs, &mut file);
    // Our concurrent increment is on its way, so this only collects the later reset.
    update(&mut ours, |map| map.entry(&0).add(1));
    update(&mut theirs, |map| {
        (map.entry(&1000).add(1), map.remove(&1000))
    });
    append(&mut theirs, &mut file);
    let mut others = theirs.context().clone();
    others.union(ours.context());
    assert_eq!(theirs.forget([&others]), 1);
    update(&mut theirs, |map| map.entry(&2).add(1));
    append(&mut theirs, &mut file);
    assert_eq!(ours.merge_encoded(&file), Ok(()));
    assert_eq!(ours.view().get(&0).map(|it| it.value()), Some(1));
}

#[test]
fn an_ordinary_merge_is_appended() {
    let (mut client, mut server, mut file) = stored_titles(100);
    write(&mut server, 0);
    update(&mut server, |map| map.remove(&1));
    assert_eq!(client.merge(&server), Ok(()));
    append(&mut client, &mut file);
    assert_holds(&file, &client);
}

#[test]
fn a_value_that_shrinks_replaces_its_file() {
    let (mut client, _, mut file) = stored_titles(1000);
    update(&mut client, |map| map.clear());
    replace(&mut client, &mut file);
}

#[test]
fn a_restart_sends_neither_confirmed_changes_nor_all_ids() {
    let random = &mut Random::new(0);
    let (_, mut server, mut file) = stored_titles(1000);
    for start in 0..30 {
        let mut client = Causal::load(&file, random.id()).expect("it is intact");
        assert!(sync(&mut client, &mut server) < 100, "start {start}");
        assert_eq!(client.save_changes(), None);
        (0..10).for_each(|key| write(&mut client, 10 * start + key));
        store(&mut client, &mut file);
        sync(&mut client, &mut server);
        store(&mut client, &mut file);
    }
}

#[test]
fn many_writers_of_a_counter_cause_no_replacements() {
    let (random, mut file) = (&mut Random::new(0), Vec::new());
    let mut counts = empty::<PnCounterMap<u32>>(1);
    for _ in 0..400 {
        counts = counts.fork(random.id()).expect("the id is new");
        update(&mut counts, |map| map.entry(&0).add(1));
    }
    replace(&mut counts, &mut file);
    for _ in 0..50 {
        update(&mut counts, |map| map.entry(&0).add(1));
        append(&mut counts, &mut file);
    }
    assert_holds(&file, &counts);
}

mod slow {
    use super::*;

    #[test]
    fn an_edit_writes_little_at_any_size() {
        for count in [1, 30, 300, 3000] {
            let (mut client, mut server, mut file) = stored_titles(count);
            let mut server_file = Vec::new();
            replace(&mut server, &mut server_file);
            let (edits, mut bytes) = (count.max(100), 0);
            for n in 0..edits {
                write(&mut client, n * 7 % count);
                bytes += written(store(&mut client, &mut file));
                assert_eq!(server.receive(CLIENT, &client.sync_message(SERVER)), Ok(()));
                bytes += written(store(&mut server, &mut server_file));
                assert_eq!(client.receive(SERVER, &server.sync_message(CLIENT)), Ok(()));
                bytes += written(store(&mut client, &mut file));
                if n % 100 == 0 {
                    assert!(file.len() <= 2 * client.save().len() + 100, "{count}: {n}");
                }
            }
            assert!(bytes / edits as usize <= 1500, "{count}: {bytes}");
            assert_holds(&file, &client);
            assert_holds(&server_file, &server);
        }
    }

    /// A writer without peers collects above `MAX_TOMBSTONES`, and a follower much later.
    #[test]
    fn a_restart_keeps_the_tombstones_that_the_replica_had() {
        let mut writer = empty::<Titles>(1);
        update(&mut writer, |map| {
            (0..30_000).for_each(|key| map.insert(&key, "title"))
        });
        let mut follower = writer.fork(replica(2)).expect("the id is new");
        let mut source = writer.fork(replica(3)).expect("the id is new");
        drop(source.sync_message(SERVER));
        let mut files = [Vec::new(), Vec::new()];
        replace(&mut writer, &mut files[0]);
        replace(&mut follower, &mut files[1]);
        let remove = |value: &mut Causal<Titles>, n: u32| {
            update(value, |map| {
                (100 * n..100 * (n + 1)).for_each(|key| _ = map.remove(&key))
            })
            .delta
        };
        for n in 0..30 {
            drop(remove(&mut writer, n));
            assert_eq!(follower.apply(&remove(&mut source, n)), Ok(()));
            append(&mut writer, &mut files[0]);
            append(&mut follower, &mut files[1]);
        }
        let mut loaded = Causal::<Titles>::resume(&files[0], replica(1)).expect("it is intact");
        assert!(store_of(&loaded).tombstone_count() <= MAX_TOMBSTONES);
        // It also knows which ones are next.
        for n in 30..36 {
            assert!(loaded.encode() == writer.encode(), "{n}");
            drop((remove(&mut loaded, n), remove(&mut writer, n)));
        }
        let loaded = load(&files[1]).expect("it is intact");
        assert_eq!(store_of(&loaded).tombstone_count(), 3000);
    }
}
