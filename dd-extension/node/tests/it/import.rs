//! Moves data between a real Redis and a node, with `import`, `export`, `MIGRATE` and `DUMP`.
//!
//! These tests run `redis-server`, or the program in the environment variable `MIGRATION_SERVER`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

use dd_extension::Authority;
use dd_testkit::redis::{Client, Redis, request};

use crate::program::{ALONE, Program, command};

const DATABASES: [u32; 3] = [0, 1, 15];
/// A deadline in the year 2100.
const DEADLINE: u64 = 4_102_444_800_000;

/// The fields of `XINFO STREAM … FULL` that differ between servers that hold the same stream.
const SERVER_SPECIFIC: [&str; 8] = [
    "\"radix-tree-",
    "\"idmp-",
    "\"pids-",
    "\"iids-",
    "\"nacked-count\"",
    "\"active-time\"",
    "\"entries-read\"",
    "\"lag\"",
];

/// Starts the server to migrate from, or returns `None` if there is none.
pub(crate) fn start_redis(directory: &Path) -> Option<Redis> {
    let program = match std::env::var_os("MIGRATION_SERVER") {
        Some(program) => program,
        None => Redis::start_if_installed()
            .unwrap()
            .map(|_| "redis-server".into())?,
    };
    let directory = directory.to_str().unwrap();
    let options = ["--dir", directory, "--sanitize-dump-payload", "yes"];
    Some(Redis::start_program(&program, &options).unwrap())
}

/// Starts a node with the arguments `more`, and returns the address of its Redis server.
pub(crate) fn start_node(more: &[&str]) -> (Program, String) {
    let mut node = Program::start(&[&ALONE[..], &["--redis", "127.0.0.1:0"], more].concat());
    let address = node.line().strip_prefix("redis ").unwrap().to_owned();
    assert_eq!(node.ask("ready"), "ok ready");
    (node, address)
}

/// Runs `command`, whose arguments are separated by spaces and may be long.
pub(crate) fn run(client: &mut Client, command: &str) {
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    client.send(&request(&words)).unwrap();
    let reply = client.reply().unwrap();
    assert!(!reply.starts_with('-'), "{command:.60}: {reply}");
}

fn many(count: i64, element: impl Fn(i64) -> String) -> String {
    (0..count).map(|n| format!(" {}", element(n))).collect()
}

/// Writes values of every type and encoding. Those called `huge` are imported in pieces.
fn populate(client: &mut Client) {
    let integers = many(63, |n| format!("{} {}", (1_i64 << n) - 1, -(1_i64 << n)));
    let text = |len: usize| -> String {
        let mut rng = dd_testkit::Rng::new(len as u64);
        let letter = |_| char::from(b'a' + rng.below(26) as u8);
        (0..len).map(letter).collect()
    };
    let lengths = [0, 63, 64, 125, 126, 4095, 4096, 16_377, 16_378, 16_379];
    let strings: String = lengths.map(|len| format!(" {}", text(len))).concat();
    let filler = text(200);
    let commands = [
        "MSET string hello empty  byte 12 short -300 word 70000 padded 012".to_owned(),
        format!(
            "MSET compressed {} huge:string {}",
            "ab".repeat(9000),
            text(300_000)
        ),
        "SETBIT bits 1000 1".to_owned(),
        format!("RPUSH list{integers}"),
        format!("RPUSH list:strings{strings}"),
        format!("RPUSH huge:list{}", many(1500, |n| format!("{n}{filler}"))),
        "SADD set:16 1 -2".to_owned(),
        "SADD set:32 1 70000".to_owned(),
        format!("SADD set:64{integers}"),
        "SADD set a b 1".to_owned(),
        format!("SADD huge:set{}", many(1500, |n| format!("{n}{filler}"))),
        format!("HSET hash{integers}"),
        format!("HSET huge:hash{}", many(1500, |n| format!("{n} {filler}"))),
        "ZADD scores 1.5 a -2 b inf c -inf d 0 12".to_owned(),
        format!(
            "ZADD huge:scores{}",
            many(1500, |n| format!("{n}.25 {n}{filler}"))
        ),
        "GEOADD places 13.4 52.5 berlin".to_owned(),
        "PFADD sketch:empty".to_owned(),
        "PFADD sketch:sparse a b c".to_owned(),
        format!("PFADD sketch:dense{}", many(4000, |n| n.to_string())),
        "XGROUP CREATE stream:empty idle $ MKSTREAM".to_owned(),
        "XADD stream:trimmed MAXLEN 0 5-5 a 1".to_owned(),
        format!("XADD stream:wide 1-1{integers} f {}", text(16_379)),
        format!("XADD stream:wide {0}-{0} a 1", u64::MAX),
    ];
    commands.iter().for_each(|command| run(client, command));
    for (stream, len) in [("stream", 150), ("huge:stream", 1500)] {
        for n in 1..=len {
            let field = if n % 7 == 0 { "other" } else { "n" };
            let id = format!("{}-{}", 1 + n / 3, n % 3 * 40_000);
            run(
                client,
                &format!("XADD {stream} {id} {field} {n} f {filler}"),
            );
        }
        for command in [
            "XGROUP CREATE {} late $",
            "XGROUP CREATECONSUMER {} late idle",
            "XGROUP CREATE {} workers 0",
            "XREADGROUP GROUP workers ann COUNT 20 STREAMS {} >",
            "XREADGROUP GROUP workers bob COUNT 1400 STREAMS {} >",
            "XCLAIM {} workers cy 0 3-0 RETRYCOUNT 7",
            "XACK {} workers 2-0",
            "XDEL {} 2-0 4-0 40-0",
            "XGROUP CREATE {} all 0",
            "XREADGROUP GROUP all ann STREAMS {} >",
            "XGROUP CREATE {} again 0",
            "XREADGROUP GROUP again ann STREAMS {} >",
            "XGROUP CREATE {} more 0",
            "XREADGROUP GROUP more ann STREAMS {} >",
        ] {
            run(client, &command.replace("{}", stream));
        }
    }
    for key in ["string", "hash", "stream", "huge:list", "huge:stream"] {
        run(client, &format!("PEXPIREAT {key} {DEADLINE}"));
    }
    for database in DATABASES {
        run(client, &format!("SELECT {database}"));
        run(client, &format!("SET database {database} PXAT {DEADLINE}"));
        run(client, &format!("HSET {} f {database}", text(5000)));
        run(client, &format!("RPUSH \u{1}\u{2}\0é:{database} a"));
    }
}

/// Splits the rendered array `reply` into its elements.
fn elements(reply: &str) -> Vec<&str> {
    let inner = reply.strip_prefix("*[").unwrap().strip_suffix(']').unwrap();
    inner.split(", ").filter(|part| !part.is_empty()).collect()
}

/// Describes the value of `key` in a way that does not depend on the server.
fn describe(client: &mut Client, key: &str) -> String {
    let mut ask = |command: &str| client.ask(&command.replace("{}", key)).unwrap();
    let sorted = |reply: String, width: usize| {
        let mut all: Vec<String> = elements(&reply).chunks(width).map(<[_]>::concat).collect();
        all.sort();
        all.concat()
    };
    match &*ask("TYPE {}") {
        "+string" if key.starts_with("\"sketch") => ask("PFCOUNT {}"),
        "+string" => ask("GET {}"),
        "+list" => ask("LRANGE {} 0 -1"),
        "+set" => sorted(ask("SMEMBERS {}"), 1),
        "+hash" => sorted(ask("HGETALL {}"), 2),
        "+zset" => ask("ZRANGE {} 0 -1 WITHSCORES"),
        "+stream" => {
            let info = ask("XINFO STREAM {} FULL COUNT 0");
            let (mut parts, mut kept) = (info.split(", "), Vec::new());
            while let Some(part) = parts.next() {
                match SERVER_SPECIFIC.iter().any(|name| part.starts_with(name)) {
                    true => _ = parts.next(),
                    false => kept.push(part),
                }
            }
            kept.join(", ")
        }
        other => panic!("{key} has the type {other}"),
    }
}

/// The value and deadline of each key, by database and quoted name.
type Contents = BTreeMap<(u32, String), (String, String)>;

pub(crate) fn contents(client: &mut Client) -> Contents {
    let mut contents = Contents::new();
    for database in DATABASES {
        run(client, &format!("SELECT {database}"));
        for key in elements(&client.ask("KEYS *").unwrap()) {
            let deadline = client.ask(&format!("PEXPIRETIME {key}")).unwrap();
            contents.insert(
                (database, key.to_owned()),
                (describe(client, key), deadline),
            );
        }
    }
    contents
}

#[track_caller]
pub(crate) fn assert_same(actual: &Contents, expected: &Contents) {
    assert_eq!(
        Vec::from_iter(actual.keys()),
        Vec::from_iter(expected.keys())
    );
    for ((key, actual), expected) in actual.iter().zip(expected.values()) {
        assert_eq!(actual.1, expected.1, "the deadline of {key:?}");
        let same = actual.0.bytes().zip(expected.0.bytes());
        let from = same.take_while(|(a, b)| a == b).count().saturating_sub(80);
        let (actual, expected) = (&actual.0[from..], &expected.0[from..]);
        assert!(
            actual == expected,
            "{key:?}:\n{actual:.200}\n{expected:.200}"
        );
    }
}

/// Runs `dd-node import`. Returns its exit code, and all that it printed.
pub(crate) fn import(arguments: &[&str], input: Stdio) -> (Option<i32>, String) {
    let mut command = command(&[&["import"], arguments].concat());
    let output = command.stdin(input).output().unwrap();
    let printed = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code(), printed)
}

/// Returns the bytes of the rendered string `reply`.
fn unquote(reply: &str) -> Vec<u8> {
    let (mut rest, mut bytes) = (reply[1..reply.len() - 1].bytes(), Vec::new());
    while let Some(byte) = rest.next() {
        bytes.push(match (byte == b'\\').then(|| rest.next().unwrap()) {
            None => byte,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'x') => {
                let digits: String = rest.by_ref().take(2).map(char::from).collect();
                u8::from_str_radix(&digits, 16).unwrap()
            }
            Some(other) => other,
        });
    }
    bytes
}

/// Returns the `MIGRATE` script from the migration guide, for the given addresses.
#[cfg(target_os = "linux")]
fn migrate_script(from: std::net::SocketAddr, to: &str) -> String {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/migrating.md");
    let guide = std::fs::read_to_string(guide).unwrap();
    let mut blocks = guide.split("```sh\n").skip(1);
    let script = blocks
        .find_map(|block| {
            block
                .split("```")
                .next()
                .filter(|it| it.contains("MIGRATE"))
        })
        .unwrap();
    let (from, to) = (format!("-p {}", from.port()), to.replace(':', " "));
    let placeholders = ["-h old-redis -p 6379", "node-a 6379"];
    assert!(placeholders.iter().all(|text| script.contains(text)));
    script
        .replace(placeholders[0], &format!("-h 127.0.0.1 {from}"))
        .replace(placeholders[1], &to)
}

#[cfg(target_os = "linux")]
#[test]
fn the_migrate_recipe_moves_every_key_or_names_it() {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = start_redis(directory.path()) else {
        return;
    };
    let mut there = Client::connect(redis.address()).unwrap();
    for command in [
        "SET string 1",
        "RPUSH list a b",
        "HSET hash f v",
        "PFADD sketch a b",
        "XADD stream 1-1 a 1",
        "XGROUP CREATE stream workers 0",
        "XREADGROUP GROUP workers ann STREAMS stream >",
    ] {
        run(&mut there, command);
    }
    let (_node, address) = start_node(&[]);
    let script = migrate_script(redis.address(), &address);
    let migrate = || {
        std::process::Command::new("sh")
            .args(["-c", &script])
            .output()
            .unwrap()
    };
    let output = migrate();
    assert!(output.status.success(), "{output:?}");
    let mut here = Client::connect(&address).unwrap();
    assert_eq!(
        here.ask("XINFO GROUPS stream").unwrap(),
        there.ask("XINFO GROUPS stream").unwrap()
    );
    assert_same(&contents(&mut here), &contents(&mut there));

    run(&mut there, "SELECT 0");
    for key in ["first", "second"] {
        run(&mut there, &format!("SADD {key} {}", "x".repeat(70_000)));
    }
    let output = migrate();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success());
    assert_eq!(errors.matches("not moved").count(), 2, "{errors}");
    for key in ["first", "second"] {
        assert!(errors.contains(&format!("not moved: {key}")), "{errors}");
    }
    assert!(errors.contains("too long: 70000 bytes"), "{errors}");
}

pub(crate) const FIXTURE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../redis/tests/it/fixtures/valkey-9.1.rdb"
);

#[test]
fn import_uses_a_password_and_tls_and_names_skipped_keys() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
    let issued = authority.issue(&"a".parse().unwrap()).unwrap();
    let ca = write("ca.pem", authority.certificate_pem());
    let password = write("password", "secret\n");
    let (_node, address) = start_node(&[
        "--redis-password-file",
        &password,
        "--redis-cert",
        &write("a.pem", issued.certificate_pem()),
        "--redis-key",
        &write("a.key", issued.key_pem()),
    ]);
    let options = [
        [FIXTURE, "--to", &address].to_vec(),
        ["--tls-ca", &ca].to_vec(),
        ["--tls-name", "a.shop.dd"].to_vec(),
        ["--password-file", &password].to_vec(),
    ];
    let messages = [
        "use --tls-ca",
        "invalid peer certificate",
        "Use --password-file",
        "skipped \"field-ttls\" in database 0: hashes with field TTLs",
    ];
    for (count, message) in (1..).zip(messages) {
        let (code, printed) = import(&options[..count].concat(), Stdio::null());
        assert!(code == Some(1) && printed.contains(message), "{printed}");
    }
}

#[test]
fn a_damaged_file_imports_nothing_unless_it_is_piped() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("dump.rdb");
    std::fs::write(&path, b"REDIS0011\0\x01a\x01v\0\x01b\x05v").unwrap();
    let (_node, address) = start_node(&[]);
    let mut client = Client::connect(&address).unwrap();
    for (file, keys) in [(path.to_str().unwrap(), "*[]"), ("-", "*[\"a\"]")] {
        let input = std::fs::File::open(&path).unwrap().into();
        let (code, printed) = import(&[file, "--to", &address], input);
        let message = "stopped at byte 19: the file is truncated";
        assert!(code == Some(1) && printed.contains(message), "{printed}");
        assert_eq!(client.ask("KEYS *").unwrap(), keys);
    }
}

#[test]
fn only_a_file_with_a_checksum_is_called_intact() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("dump.rdb");
    let (_node, address) = start_node(&[]);
    let zero_checksum = b"REDIS0011\0\x01a\x01v\xff\0\0\0\0\0\0\0\0";
    for snapshot in [&zero_checksum[..], b"REDIS0004\0\x01a\x01v\xff"] {
        std::fs::write(&path, snapshot).unwrap();
        let (code, printed) = import(&[path.to_str().unwrap(), "--to", &address], Stdio::null());
        assert_eq!(code, Some(0), "{printed}");
        assert!(printed.contains("has no checksum"), "{printed}");
    }
    let (_, printed) = import(&[FIXTURE, "--to", &address], Stdio::null());
    assert!(printed.contains("the file is intact"), "{printed}");
}

/// Writes a snapshot of `records` without a checksum into `directory`, and returns its path.
fn write_snapshot(directory: &Path, records: &[u8]) -> String {
    let path = directory.join("dump.rdb");
    std::fs::write(&path, [b"REDIS0009", records, &[0xff], &[0; 8]].concat()).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn nothing_is_written_to_a_server_that_is_not_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = start_redis(directory.path()) else {
        return;
    };
    let mut there = Client::connect(redis.address()).unwrap();
    run(&mut there, "SET balance 5");
    let file = write_snapshot(directory.path(), b"\0\x07balance\x03100");
    let address = redis.address().to_string();
    for name in ["the server is Redis", "The user needs PING, INFO"] {
        let (code, printed) = import(&[&file, "--to", &address], Stdio::null());
        let printed = printed.replace("Valkey", "Redis");
        assert!(code == Some(1) && printed.contains(name), "{printed}");
        assert_eq!(there.ask("GET balance").unwrap(), "\"5\"");
        run(&mut there, "ACL SETUSER default -info");
    }
}

#[test]
fn the_base_of_an_append_only_file_is_not_taken_for_a_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    if start_redis(directory.path()).is_none() {
        return;
    }
    let dir = directory.path().to_str().unwrap();
    let options = [
        "--dir",
        dir,
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
    ];
    let redis = Redis::start(&options).unwrap();
    let [base, increment] = ["base.rdb", "incr.aof"]
        .map(|suffix| format!("{dir}/appendonlydir/appendonly.aof.1.{suffix}"));
    let (_node, address) = start_node(&[]);
    let expect = |file: &str, expected_code: i32, messages: &[&str]| {
        let input = std::fs::File::open(&base).unwrap().into();
        let (code, printed) = import(&[file, "--to", &address], input);
        assert_eq!(code, Some(expected_code), "{printed}");
        for message in [messages, &["redis-cli --rdb"]].concat() {
            assert!(printed.contains(message), "{printed}");
        }
    };
    let warning = ["warning: this is only the base", "s ago, on "];
    std::fs::write(format!("{dir}/appendonlydir/other.1.incr.aof"), "*1").unwrap();
    expect(&base, 0, &warning);

    run(&mut Client::connect(redis.address()).unwrap(), "SET new 1");
    expect(
        &base,
        1,
        &["lacks the writes in", "appendonly.aof.1.incr.aof"],
    );
    expect(&increment, 1, &["this is an append-only file"]);
    expect("-", 0, &warning);
}

#[test]
fn the_age_of_a_snapshot_is_printed() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, address) = start_node(&[]);
    for (records, message) in [
        (
            &b"\xfa\x05ctime\x0a1000000000"[..],
            "ago, on Sun, 09 Sep 2001 01:46:40 GMT",
        ),
        (b"", "does not say when it was taken"),
    ] {
        let file = write_snapshot(directory.path(), records);
        let (code, printed) = import(&[&file, "--to", &address], Stdio::null());
        assert!(code == Some(0) && printed.contains(message), "{printed}");
        assert!(!printed.contains("warning"), "{printed}");
    }
}

#[test]
fn keys_that_lose_the_ttls_of_their_members_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let ttl = b"\xfa\x13keydb-subexpire-key\x01m\xfa\x14keydb-subexpire-when\x0d4102444800000";
    let records: [&[u8]; 8] = [
        b"\x02\x05first\x01\x01m",
        ttl,
        ttl,
        b"\xfe\x02\x02\x05plain\x01\x01m",
        b"\xfc\x01\0\0\0\0\0\0\0\x02\x07expired\x01\x01m",
        ttl,
        b"\x04\x04last\x01\x01m\x01v",
        ttl,
    ];
    let file = write_snapshot(directory.path(), &records.concat());
    let (_node, address) = start_node(&[]);
    let (code, printed) = import(&[&file, "--to", &address], Stdio::null());
    assert_eq!(code, Some(1), "{printed}");
    for message in [
        "member TTLs of \"first\" in database 0",
        "member TTLs of \"last\" in database 2",
        "error: 2 keys lost",
        "imported: 3, already expired: 1",
    ] {
        assert!(printed.contains(message), "{printed}");
    }
}

/// Returns the records of `count` strings of 4 kB with a TTL.
fn cache_entries(count: u32) -> Vec<u8> {
    let record = |n| {
        let (deadline, key) = (DEADLINE.to_le_bytes(), format!("cache:{n:05}"));
        let value = [b'x'; 4000];
        [
            b"\xfc",
            &deadline[..],
            b"\0\x0b",
            key.as_bytes(),
            b"\x4f\xa0",
            &value,
        ]
        .concat()
    };
    (0..count).flat_map(record).collect()
}

#[test]
fn import_accepts_a_url_and_a_user_and_never_prints_the_password() {
    let directory = tempfile::tempdir().unwrap();
    let files = ["users", "password"].map(|name| directory.path().join(name));
    let [users, password] = files.each_ref().map(|path| path.to_str().unwrap());
    let rules = "user ann on >hunter2@/x ~* +@all\nuser bob on >hunter2 ~* +ping\n";
    std::fs::write(users, rules).unwrap();
    std::fs::write(password, "hunter2@/x").unwrap();
    let (_node, at) = start_node(&["--redis-users", users]);
    let by_options = ["--user", "ann", "--password-file", password];
    let cases: [(String, &[&str], &str); 9] = [
        (
            format!("redis://ann:hunter2%40%2Fx@{at}/0"),
            &[],
            "imported: ",
        ),
        (format!("redis://ann:hunter2@/x@{at}"), &[], "imported: "),
        (at.clone(), &by_options, "imported: "),
        (format!("redis://ann:hunter2@{at}"), &[], "WRONGPASS"),
        (format!("redis://bob:hunter2@{at}"), &[], "The user needs"),
        (format!("rediss://:hunter2@{at}"), &[], "needs --tls-ca"),
        (format!("redis://:hunter2@{at}/3"), &[], "its own database"),
        (format!("redis://{at}?password=hunter2"), &[], "HOST:PORT"),
        ("redis://ann:hunter2".to_owned(), &[], "HOST:PORT"),
    ];
    for (to, more, expected) in cases {
        let (_, printed) = import(&[&[FIXTURE, "--to", &to], more].concat(), Stdio::null());
        assert!(printed.contains(expected), "{to}: {printed}");
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_snapshot_is_imported_and_dumped_back_with_every_key_equal() {
        let directory = tempfile::tempdir().unwrap();
        let Some(redis) = start_redis(directory.path()) else {
            return;
        };
        let mut there = Client::connect(redis.address()).unwrap();
        // With this eviction policy, Redis also writes access frequencies to its snapshot.
        run(&mut there, "CONFIG SET maxmemory-policy allkeys-lfu");
        populate(&mut there);
        run(&mut there, "SAVE");
        let expected = contents(&mut there);

        let data = directory.path().join("data");
        let data = data.to_str().unwrap();
        let (_node, address) = start_node(&["--data", data]);
        let mut here = Client::connect(&address).unwrap();
        run(&mut here, "SADD huge:list replaced");
        let file = directory.path().join("dump.rdb");
        let (code, printed) = import(&[file.to_str().unwrap(), "--to", &address], Stdio::null());
        let summary = format!(
            "imported: {}, already expired: 0, skipped: 0",
            expected.len()
        );
        assert!(code == Some(0) && printed.contains(&summary), "{printed}");
        assert_same(&contents(&mut here), &expected);

        run(&mut there, "FLUSHALL");
        for ((database, key), (_, deadline)) in &expected {
            run(&mut here, &format!("SELECT {database}"));
            run(&mut there, &format!("SELECT {database}"));
            if key.starts_with("\"sketch") {
                // `PFADD` converts the imported HyperLogLog from a Redis string to the node's own
                // format.
                here.ask(&format!("PFADD {key}")).unwrap();
            }
            let dumped = here.ask(&format!("DUMP {key}")).unwrap();
            let deadline = deadline[1..].replace("-1", "0");
            let [key, dumped] = [key, &dumped].map(|text| unquote(text));
            let restore = [
                b"RESTORE",
                &key[..],
                deadline.as_bytes(),
                &dumped,
                b"ABSTTL",
            ];
            there.send(&request(&restore)).unwrap();
            assert_eq!(there.reply().unwrap(), "+OK", "{}", key.escape_ascii());
        }
        assert_same(&contents(&mut there), &expected);

        for (_redis, mut loaded) in crate::export::load_exports(data, directory.path()) {
            assert_same(&contents(&mut loaded), &expected);
        }
    }

    #[test]
    fn an_import_stops_at_a_full_store_with_one_reason() {
        let directory = tempfile::tempdir().unwrap();
        let item = [&b"\x4f\xa0"[..], &[b'x'; 4000]].concat();
        let list = [&b"\x01\x04list\x4b\xb8"[..], &item.repeat(3000)].concat();
        for records in [list, cache_entries(3000)] {
            let file = write_snapshot(directory.path(), &records);
            let (_node, address) = start_node(&["--max-memory", "8MB"]);
            let (code, printed) = import(&[&file, "--to", &address], Stdio::null());
            assert_eq!(code, Some(1), "{printed:.999}");
            assert_eq!(printed.matches("OOM").count(), 1, "{printed:.999}");
            assert!(printed.contains("the store is full"), "{printed}");
            // The count is exact, and no part of the list remains.
            let keys = Client::connect(&address).unwrap().ask("DBSIZE").unwrap();
            let summary = format!("imported: {}, already expired: 0, skipped: 0", &keys[1..]);
            assert!(printed.contains(&summary), "{keys}: {printed}");
        }
    }

    #[test]
    fn evictions_during_an_import_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file = write_snapshot(directory.path(), &cache_entries(3000));
        let (_node, address) = start_node(&["--max-memory", "8MB", "--evict", "cache:"]);
        let (code, printed) = import(&[&file, "--to", &address], Stdio::null());
        assert_eq!(code, Some(0), "{printed}");
        let number_after = |text: &str| -> u64 {
            let (_, rest) = printed.split_once(text).expect(&printed);
            rest.split([' ', '.']).next().unwrap().parse().unwrap()
        };
        let (evicted, stored) = (number_after("evicted "), number_after("holds "));
        assert!(stored <= 2000 && evicted + stored >= 3000, "{printed}");
    }
}
