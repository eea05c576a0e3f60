//! Reads snapshots of recent servers, and damaged copies of them.
//!
//! The `.rdb` fixtures were saved by Redis 8.8.0 and Valkey 9.1.0 after the commands in
//! `fixtures/snapshot.txt`. Valkey rejects some of those commands.

use std::io::Read;
use std::net::TcpStream;

use dd_extension::redis::import::{Counts, Event, ImportError, check, import};
use dd_testkit::Rng;

use crate::served::Served;

const REDIS: &[u8] = include_bytes!("fixtures/redis-8.8.rdb");
const VALKEY: &[u8] = include_bytes!("fixtures/valkey-9.1.rdb");
const FIELD_TTLS: &str = "hashes with field TTLs are not supported: remove the TTLs with HPERSIST";

/// Imports `snapshot`. Also returns a line for each skipped key, in sorted order.
fn import_into(node: &Served, snapshot: impl Read) -> (Result<Counts, ImportError>, Vec<String>) {
    let mut skipped = Vec::new();
    let mut report = |event: Event<'_>| {
        if let Event::Skipped {
            database,
            key,
            reason,
        } = event
        {
            skipped.push(format!("{database} {}: {reason}", key.escape_ascii()));
        }
    };
    let mut connect = || TcpStream::connect(node.address());
    let result = import(snapshot, &mut connect, None, &mut report);
    skipped.sort();
    (result, skipped)
}

/// Returns a snapshot that consists of `records`, without a checksum.
fn snapshot_of(records: &[u8]) -> Vec<u8> {
    [b"REDIS0011", records, &[0xff], &[0; 8]].concat()
}

/// Encodes `number` as a length.
fn length(number: u64) -> Vec<u8> {
    [&[0x81][..], &number.to_be_bytes()].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_of_recent_servers_are_imported() {
    for snapshot in [REDIS, VALKEY] {
        let node = Served::alone().await;
        let (counts, skipped) = import_into(&node, snapshot);
        let mut expected = vec![
            format!("0 field-ttls: {FIELD_TTLS}"),
            format!("3 field-ttls: {FIELD_TTLS}"),
        ];
        let mut owner = "ann";
        if snapshot == REDIS {
            expected.push("0 array: arrays are not supported".to_owned());
            let module = "0 vectors: values of the module type vectorset are not supported";
            expected.push(module.to_owned());
            // In the Redis fixture, `XNACK` has released the pending entry, so it has no owner.
            owner = "";
        }
        expected.sort();
        assert_eq!(skipped, expected);
        let keys = check(snapshot).unwrap().keys;
        assert_eq!(counts.unwrap().imported, keys - skipped.len() as u64);

        let mut client = node.connect();
        let pending = client.ask("XPENDING stream workers - + 9");
        assert!(pending.starts_with(&format!(r#"*[*["1-1", "{owner}", "#)));
        for (command, reply) in [
            ("MGET text number", r#"*["hello", "-70000"]"#),
            ("STRLEN compressed", ":56"),
            ("PEXPIRETIME expiring", ":4102444800000"),
            ("LRANGE list 0 -1", r#"*["a", "1", "-5000", "b"]"#),
            ("SMEMBERS integers", r#"*["1", "2", "70000"]"#),
            ("SMEMBERS set", r#"*["a", "b"]"#),
            ("HGETALL hash", r#"*["f", "v", "n", "12"]"#),
            ("HGETALL persisted", r#"*["a", "1", "b", "2"]"#),
            (
                "ZRANGE scores 0 -1 WITHSCORES",
                r#"*["a", "1.5", "b", "2"]"#,
            ),
            ("PFCOUNT visitors", ":3"),
            ("EXISTS field-ttls", ":0"),
            ("XLEN stream", ":3"),
            ("XACK stream workers 1-1 2-1", ":2"),
            (
                "XREADGROUP GROUP workers bob STREAMS stream >",
                r#"*[*["stream", *[*["3-1", *["b", "3", "c", "4"]]]]]"#,
            ),
            ("SELECT 3", "+OK"),
            ("SMEMBERS set", r#"*["c", "d"]"#),
            ("HGET hash g", r#""w""#),
            ("ZSCORE scores c", r#""inf""#),
        ] {
            assert_eq!(client.ask(command), reply, "{command}");
        }
    }
}

#[test]
fn every_truncation_and_changed_byte_is_detected() {
    for snapshot in [REDIS, VALKEY] {
        for at in 0..snapshot.len() {
            let error = check(&snapshot[..at]).unwrap_err().to_string();
            assert!(error.contains("truncated"), "{at}: {error}");
            let mut changed = snapshot.to_vec();
            changed[at] ^= 4;
            assert!(check(&changed[..]).is_err(), "{at}");
        }
        let followed = [snapshot, b"*1\r\n$4\r\nPING\r\n"].concat();
        let error = check(&followed[..]).unwrap_err().to_string();
        assert!(error.contains("append-only file"), "{error}");
    }
}

#[test]
fn announced_lengths_allocate_nothing() {
    for huge in [length(60 << 20), length(u64::MAX)] {
        let compressed = [&[0xc3, 2][..], &huge, &[0, b'a']].concat();
        for type_byte in 0..=28 {
            for value in [&huge, &compressed] {
                let snapshot = [b"REDIS0014", &[type_byte, 1, b'k'][..], value].concat();
                assert!(check(&snapshot[..]).is_err());
            }
        }
    }
}

/// Changes a few bytes of `snapshot`, and disables its checksum.
fn mutate(snapshot: &[u8], rng: &mut Rng) -> Vec<u8> {
    const SPECIAL: [u8; 12] = [
        0, 1, 0x3f, 0x40, 0x7f, 0x80, 0x81, 0xc3, 0xf0, 0xf4, 0xfe, 0xff,
    ];
    let mut bytes = snapshot[..snapshot.len() - 8].to_vec();
    for _ in 0..rng.range(1, 3) {
        let at = rng.below(bytes.len());
        let end = bytes.len().min(at + rng.range(1, 16));
        match rng.below(7) {
            0 => bytes[at] = rng.next_u64() as u8,
            1 => bytes[at] ^= 1 << rng.below(8),
            2 => bytes[at] = *rng.pick(&SPECIAL).unwrap(),
            3 => bytes[at..end].fill(0xff),
            4 => drop(bytes.drain(at..end)),
            5 => drop(bytes.splice(at..=at, length(rng.next_u64() >> rng.below(64)))),
            _ => {
                let (copy, to) = (bytes[at..end].to_vec(), rng.below(bytes.len()));
                bytes.splice(to..to, copy);
            }
        }
    }
    bytes.extend([0; 8]);
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn extensions_of_other_servers_are_read() {
    let records: [&[u8]; 5] = [
        // Redis Enterprise: a slot number and an idle time.
        b"\x79\x7f\xff\x6b\x41\0\0\x01a\x011",
        // Dragonfly: a sticky key, and one with memcached flags.
        b"\xdc\x01\0\0\0\0\x01b\x012",
        b"\xdc\x02\0\0\0\x09\0\0\0\0\x01c\x013",
        // KeyDB: a cron job with one key and two arguments, and the timestamp of an active replica.
        b"\x40\x03job\x08return 1\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01\x01k\x02\x01x\x01y",
        b"\xfa\x0bmvcc-tstamp\x1418446744073709551615\0\x01d\x014",
    ];
    let node = Served::alone().await;
    let (counts, skipped) = import_into(&node, &snapshot_of(&records.concat())[..]);
    assert_eq!(counts.unwrap().imported, 4);
    assert_eq!(skipped, ["0 job: KeyDB's cron jobs are not supported"]);
    let values = node.connect().ask("MGET a b c d");
    assert_eq!(values, r#"*["1", "2", "3", "4"]"#);
}

#[test]
fn only_padding_to_a_whole_page_may_follow_a_snapshot() {
    let padded = |snapshot: &[u8], len: usize, byte: u8| {
        let mut padded = snapshot.to_vec();
        padded.resize(len, byte);
        check(&padded[..]).map_err(|error| error.to_string())
    };
    for byte in [0, b'*', 0xff] {
        assert_eq!(padded(REDIS, 4096, byte), Ok(check(REDIS).unwrap()));
        for len in [4095, 4097, 8192] {
            assert!(padded(REDIS, len, byte).is_err(), "{len}");
        }
    }
    let preamble = snapshot_of(b"\xfa\x0caof-preamble\xc0\x01");
    let error = padded(&preamble, 4096, b'*').unwrap_err();
    assert!(error.contains("append-only file"), "{error}");
}

#[test]
fn unsupported_encodings_are_named() {
    for (type_byte, name) in [
        (9, "zipmap"),
        (23, "release candidate"),
        (30, "Dragonfly's encoding of JSON"),
        (101, "Redis Enterprise"),
        (201, "SAVE RDB"),
    ] {
        let error = check(&snapshot_of(&[type_byte, 1, b'k', 0])[..]).unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains(name) && !error.contains("damaged"),
            "{error}"
        );
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn keys_over_a_limit_are_named_and_leave_nothing_behind() {
        const TOO_LONG: u64 = 64 << 20;
        // Build a set that is large enough to be imported in several pieces, and whose last member is
        // too long.
        let mut set = [&b"\x02\x03set"[..], &length(7)].concat();
        for (byte, len) in (0..7).zip([60_000; 6].into_iter().chain([70_000])) {
            set.extend([length(len), vec![byte; len as usize]].concat());
        }
        let start = [b"REDIS0011", &set[..], b"\0\x04long", &length(TOO_LONG)].concat();
        let expired = b"\xfc\x01\0\0\0\0\0\0\0\0\x03old\x01v";
        let end =
            snapshot_of(&[&b"\0\x04kept\x01v"[..], expired, b"\xfe\x10\0\x03far\x01v"].concat());
        let long = std::io::repeat(0).take(TOO_LONG);

        let node = Served::alone().await;
        let (counts, skipped) = import_into(&node, (&start[..]).chain(long).chain(&end[9..]));
        let counts = counts.unwrap();
        assert_eq!((counts.imported, counts.expired, counts.skipped), (1, 1, 3));
        assert_eq!(
            skipped,
            [
                "0 long: a string of 67108864 bytes is too long, the maximum is 67108800",
                "0 set: element or map key is too long: 70000 bytes, the maximum is 65536",
                "16 far: ERR DB index is out of range",
            ]
        );
        assert_eq!(node.connect().ask("KEYS *"), r#"*["kept"]"#);

        let (result, skipped) = import_into(&node, &start[..300_000]);
        assert!(result.unwrap_err().to_string().contains("truncated"));
        assert_eq!(skipped, ["0 set: the import stopped at this key"]);
        assert_eq!(node.connect().ask("EXISTS set"), ":0");
    }

    /// Whatever the parser accepts must also be a value that the node can store, read and dump. Set
    /// `SNAPSHOT_SEEDS` to a number for a longer run.
    #[tokio::test(flavor = "multi_thread")]
    async fn mutated_snapshots_are_rejected_or_imported() {
        let seeds = std::env::var("SNAPSHOT_SEEDS").map_or(1000, |seeds| seeds.parse().unwrap());
        let node = Served::alone().await;
        let (mut client, mut accepted) = (node.connect(), 0);
        for seed in 0..seeds {
            let mut rng = Rng::new(seed);
            let snapshot = mutate([REDIS, VALKEY][rng.below(2)], &mut rng);
            let checked = std::panic::catch_unwind(|| check(&snapshot[..]).ok());
            let Some(summary) = checked.unwrap_or_else(|_| panic!("seed {seed}")) else {
                continue;
            };
            accepted += 1;
            let (counts, skipped) = import_into(&node, &snapshot[..]);
            let counts = counts.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let accounted = counts.imported + counts.expired + counts.skipped;
            assert_eq!(accounted, summary.keys, "seed {seed}");
            let is_malformed = |line: &String| line.contains("Bad data format");
            assert!(!skipped.iter().any(is_malformed), "seed {seed}");

            // The client panics if a command brings down its connection.
            for command in [
                "PFCOUNT visitors",
                "PFADD visitors dee",
                "XINFO STREAM stream FULL",
                "XAUTOCLAIM stream workers ann 0 0",
                "XREADGROUP GROUP workers ann STREAMS stream >",
                "XADD stream * a 5",
            ] {
                client.ask(command);
            }
            let dumped = client.ask("DUMP stream");
            if dumped != "$nothing" {
                let restored = client.ask(&format!("RESTORE copy 0 {dumped}"));
                assert_eq!(restored, "+OK", "seed {seed}");
            }
            client.ask("FLUSHALL");
        }
        assert!(accepted > seeds / 50, "only {accepted} were accepted");
    }
}
