//! The bytes of saved values and messages. Changing the golden ones requires a new version.

use crdt_core::{Causal, CountedRegister, LoadError, OrMap, OrSet, SyncError, Timestamp};

use super::{CLIENT, SERVER, Titles, altered, sync, synced_titles, write};
use crate::golden::hex;
use crate::support::{empty, replica};

type Stock = OrMap<u8, CountedRegister<u8>>;

const GREETING: &str = "\
    4d0134cdd92c01e9ee17710100000000000073e4018e1214a96800000000000000000029407036ea01673c";
const WHOLE: &str = "\
    4d0134cdd92c116b298a1401e9ee177101009f39e21ecc5405ce2421f4e9f6edaeee010000000000000002000000\
    00000000010200000100000000000000020000000000000001000100010201020002010900000000000100000700\
    020202040000b76e0e5018053920";
const CHANGES: &str = "\
    4d0134cdd92c09e9ee1771026b298a140102fe72ac3a65d196eaa9c74885cff6da69020000000000000001000000\
    000000000102000000000000000002000000000000000102000150000001a0000001000102010200020500010001\
    020204090000000000010001070002020204000001506ea84d0c4f228c99";
const SAVED: &str = "\
    530134cdd92c02000000000000000100000000000000010200000000000000000200000000000000010200000200\
    00000000000001000000000000000100000000000000020000000000000001000100010201020002050101020001\
    000102020409000000000001000107000202020400000000000001067365727665720101500000010000000101a0\
    000005bbe57719781edf";

#[test]
fn golden_bytes() {
    let edit = |value: &mut Causal<Stock>| {
        let done = value.update_at(Timestamp::from_millis(1), |map| {
            map.entry(&1).set(&7);
            map.entry(&1).add(2);
        });
        done.expect("within the limits");
    };
    let mut client = empty::<Stock>(1);
    let mut server = empty::<Stock>(2);
    edit(&mut server);
    let greeting = client.sync_message(SERVER);
    assert_eq!(server.receive(CLIENT, &greeting), Ok(()));
    let whole = server.sync_message(CLIENT);
    assert_eq!(client.receive(SERVER, &whole), Ok(()));
    edit(&mut client);
    let changes = client.sync_message(SERVER);
    assert_eq!(server.receive(CLIENT, &changes), Ok(()));
    assert_eq!(server.encode(), client.encode());
    let saved = client.save();
    let loaded = Causal::<Stock>::load(&saved, replica(3)).expect("it is intact");
    assert_eq!(loaded.save(), saved);
    assert_eq!(
        [greeting, whole, changes, saved].map(|bytes| hex(&bytes)),
        [GREETING, WHOLE, CHANGES, SAVED]
    );
}

#[test]
fn every_flipped_bit_and_truncation_is_refused() {
    let (mut client, mut server) = synced_titles(3);
    write(&mut client, 0);
    let before = server.save();
    for intact in [client.save(), client.sync_message(SERVER)] {
        for bit in 0..8 * intact.len() {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for bytes in [&flipped[..], &intact[..bit / 8]] {
                assert!(Causal::<Titles>::load(bytes, replica(3)).is_err());
                assert!(server.merge_encoded(bytes).is_err());
                assert_eq!(
                    server.receive(CLIENT, bytes),
                    Err(LoadError::Checksum.into())
                );
            }
        }
    }
    assert_eq!(server.save(), before);
    sync(&mut client, &mut server);
}

#[test]
fn errors_tell_other_versions_and_types_from_damage() {
    let (mut client, mut server) = synced_titles(1);
    let saved = client.save();
    let message = client.sync_message(SERVER);
    let later = |bytes| altered(bytes, |bytes| bytes[1] = 2);
    assert_eq!(
        server.merge_encoded(&later(&saved)),
        Err(LoadError::Format(2))
    );
    assert_eq!(
        server.receive(CLIENT, &later(&message)),
        Err(LoadError::Format(2).into())
    );
    assert!(matches!(
        server.receive(CLIENT, &saved),
        Err(SyncError::Unreadable(LoadError::Decode(_)))
    ));

    let mut set = empty::<OrSet<u32>>(3);
    assert_eq!(set.merge_encoded(&saved), Err(LoadError::Shape));
    assert_eq!(set.receive(CLIENT, &message), Err(LoadError::Shape.into()));
}

#[test]
fn a_snapshot_shows_what_a_sync_changed() {
    let (mut client, mut server) = synced_titles(50);
    let before = server.snapshot();
    write(&mut client, 7);
    write(&mut client, 50);
    sync(&mut client, &mut server);
    let changed = before.view().differences(&server.view());
    assert!(
        changed
            .map(|(key, old, _)| (key, old.is_some()))
            .eq([(7, true), (50, false)])
    );
}
