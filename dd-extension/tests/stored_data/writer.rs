//! Writes the fixture of the current version.
//!
//! Three members write to the same keys, and other nodes come and go. One member then stops, so
//! that the last deletes keep their tombstones. When a feature stores something new, add it here.

use std::fs::{self, File};
use std::future::ready;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_extension::Store;
use dd_extension::tower::Sessions;
use dd_extension::types::PnCounter;
use dd_host::inherit;
use dd_primary::{Config, Dial, Primary};
use futures::executor::block_on;
use serde_json::json;
use tokio::task::spawn_blocking;
use tower_sessions::SessionStore;
use tower_sessions::session::{Id, Record};

use crate::answers::{Answer, Answers};
use crate::files::{copy_dir, paths_in};
use crate::node::{Network, Node, converge, until};
use crate::questions::{TICKETS, ask, documents};
use crate::values;

/// The deadline of all TTLs, in seconds since 1970: the start of 2100.
const DEADLINE: u64 = 4_102_444_800;
/// Number of nodes that write and leave. From 17 seals on, commits have the short form.
const VISITORS: u8 = 17;

/// The first writes, which the members make in turn.
const FIRST_WRITES: &str = "\
    SET greeting hello
    SET greeting grüezi
    SET visits 10
    INCRBY visits 5
    DECR visits
    SET expiring soon PXAT 4102444800000
    SET persisted always PXAT 4102444800000
    PERSIST persisted
    SET deleted early
    DEL deleted
    SET deleted-late x
    INCRBY recreated 50
    DEL recreated
    INCR recreated
    SADD tags red green blue
    SADD tags black
    PEXPIREAT tags 4102444800000
    HSET user name ann city oslo nick an
    HINCRBY user logins 3
    HINCRBY user logins 4
    ZADD scores 1.5 ann 2 bob -3 cy
    ZINCRBY scores 10 ann
    RPUSH queue b c d
    LPUSH queue a
    LSET queue 1 B
    SETBIT bitmap 7 1
    SETBIT bitmap 100 1
    SETBIT bitmap 70000 1
    SETBIT bitmap 100 0
    PFADD few ann bob
    PFADD few cy
    XGROUP CREATE orders workers 0 MKSTREAM
    XADD orders 1-0 item tea
    XADD orders 2-0 item jam size 2
    XADD orders 3-0 item rye
    XADD orders 4-0 item oat
    XADD orders 5-0 item fig
    XREADGROUP GROUP workers ann COUNT 2 STREAMS orders >
    XREADGROUP GROUP workers bob COUNT 1 STREAMS orders >
    XACK orders workers 1-0
    XDEL orders 5-0
    SELECT 1; SET greeting hei
    SELECT 15; SADD tags white
    SET <long> far
    HSET <long>:hash field 1
    HINCRBY <long>:hash field 2
    spend gala 7
    spend gala 3
    campaign planner
    campaign planner
    sync ann 1 milk
    sync ann 2 bread
    sync bob 3 tea";

/// The writes after one member has stopped.
const LAST_WRITES: &str = "\
    DEL deleted-late
    SREM tags green
    HDEL user nick
    ZREM scores bob
    RPOP queue
    sync ann 4 eggs";

const READS: &str = "\
    KEYS *
    MGET greeting visits expiring persisted deleted deleted-late recreated
    PEXPIRETIME expiring
    PEXPIRETIME persisted
    PEXPIRETIME tags
    SMEMBERS tags
    SMEMBERS visitors
    GET visits:all
    HKEYS user
    HMGET user name city logins nick
    ZRANGE scores 0 -1 WITHSCORES
    LRANGE queue 0 -1
    BITCOUNT bitmap
    BITPOS bitmap 1 1
    STRLEN bitmap
    PFCOUNT few
    PFCOUNT many
    XRANGE orders - +
    XPENDING orders workers
    SELECT 1; KEYS *
    SELECT 1; GET greeting
    SELECT 15; SMEMBERS tags
    GET <long>
    HGET <long>:hash field
    deadline typed/expiring
    budget gala
    primary
    document ann
    document bob";

/// The writes that a later version repeats on top of the stored data.
const LATER_WRITES: &str = "\
    SET new value
    INCR visits
    INCR deleted-late
    SREM tags red
    HINCRBY user logins 1
    ZINCRBY scores 1 ann
    RPUSH queue e
    SETBIT bitmap 7 0
    PFADD few dan
    PFADD many ann bob cy dan
    XADD orders 6-0 item egg
    XREADGROUP GROUP workers ann STREAMS orders 0
    XREADGROUP GROUP workers cy STREAMS orders >
    XACK orders workers 3-0
    SELECT 1; DEL greeting
    HINCRBY <long>:hash field 4
    spend gala 20
    campaign planner
    sync ann 5 salt";

/// Writes two data directories, a backup and their answers to the directory `fixture`.
pub(crate) async fn write(fixture: &Path) {
    let (network, dirs) = (Network::new(), tempfile::tempdir().unwrap());
    let dirs = dirs.path();
    let a = network.resume("a", &dirs.join("a"), 3).await;
    let b = network.join("b", &dirs.join("b"), 3).await;
    let c = network.join("c", &dirs.join("c"), 3).await;
    converge(&[&a, &b, &c]).await;
    add_seals(&network, dirs, &a).await;

    let mut reads = lines(READS);
    let mut later_writes = lines(LATER_WRITES);
    reads.extend(values::NAMES.iter().map(|name| format!("value {name}")));
    later_writes.extend(values::NAMES.iter().map(|name| format!("edit {name} 6")));
    write_first([&a, &b, &c]).await;
    write_sessions(&b.store, &mut reads, &mut later_writes).await;
    elect_primary(&a.store).await;
    converge(&[&a, &b, &c]).await;
    c.stop().await;
    write_last([&a, &b]).await;

    let stored = ask_all(&a, &reads).await;
    back_up(&a.store, &fixture.join("backup.dd")).await;
    a.stop().await;
    b.stop().await;
    for name in ["a", "b"] {
        copy_data(&dirs.join(name), &fixture.join("data").join(name));
    }

    let a = network.resume("a", &dirs.join("a"), 3).await;
    let b = network.resume("b", &dirs.join("b"), 3).await;
    let c = network.resume("c", &dirs.join("c"), 3).await;
    converge(&[&a, &b, &c]).await;
    assert_eq!(ask_all(&a, &reads).await, stored);
    let writes = ask_all(&a, &later_writes).await;
    let mut changed = ask_all(&a, &reads).await;
    changed.retain(|answer| !stored.contains(answer));
    let answers = Answers {
        stored,
        writes,
        changed,
    };
    fs::write(fixture.join("answers.txt"), answers.to_string()).unwrap();
    for node in [a, b, c] {
        node.stop().await;
    }
}

/// Writes a backup to `path`. That takes real threads, so wait in a blocking task, which keeps
/// virtual time from running ahead.
async fn back_up(store: &Store, path: &Path) {
    let (store, file) = (store.clone(), File::create(path).unwrap());
    let backup = inherit(async move { store.backup_to(file).await.unwrap() });
    spawn_blocking(|| block_on(backup)).await.unwrap();
}

/// Copies a data directory without its stamps. They identify the original files, so with them the
/// fixture would open as a stale copy, and not like a directory that is upgraded in place.
fn copy_data(from: &Path, to: &Path) {
    copy_dir(from, to);
    for path in paths_in(to) {
        if path.file_stem().is_some_and(|name| name == "stamp") {
            fs::remove_file(path).unwrap();
        }
    }
}

/// Lets nodes join, write and leave, and waits until `a` has sealed them.
async fn add_seals(network: &Network, dirs: &Path, a: &Node) {
    for letter in (b'd'..).take(VISITORS.into()) {
        let name = char::from(letter).to_string();
        let visitor = network.join(&name, &dirs.join(&name), 3).await;
        visitor.store.ready().await.unwrap();
        ask(&visitor, &format!("SADD visitors {name}; INCR visits:all")).await;
        converge(&[a, &visitor]).await;
        visitor.cluster.leave().await;
        visitor.stop().await;
    }
    // The bootstrap mark is a seal too.
    let seals = || a.store.status().unwrap().replica.context.seals().len();
    until(|| seals() > VISITORS.into()).await;
}

async fn write_first(nodes: [&Node; 3]) {
    let [a, b, c] = nodes.map(|node| &node.store);
    let tickets = a.budgets(&TICKETS).unwrap();
    tickets.create("gala", 500).await.unwrap();
    converge(&nodes).await;
    for (write, node) in lines(FIRST_WRITES).iter().zip(nodes.iter().cycle()) {
        ask(node, write).await;
        converge(&nodes).await;
    }
    // This sets enough registers for the packed form.
    let items = Vec::from_iter((0..400).map(|n| n.to_string()));
    ask(nodes[0], &format!("PFADD many {}", items.join(" "))).await;

    for name in ["expiring", "deleted"] {
        a.update(&values::key::<PnCounter>(name), |it| it.add(1))
            .unwrap();
    }
    let expiring = values::key::<PnCounter>("expiring");
    assert!(a.expire_at(&expiring, Some(deadline())).unwrap());
    // The nodes share this thread, so these edits are concurrent.
    edit_values(a, 1);
    edit_values(b, 2);
    edit_values(c, 3);
}

async fn write_last(nodes: [&Node; 2]) {
    let [a, b] = nodes.map(|node| &node.store);
    for (write, node) in lines(LAST_WRITES).iter().zip(nodes.iter().cycle()) {
        ask(node, write).await;
        converge(&nodes).await;
    }
    assert!(b.delete(&values::key::<PnCounter>("deleted")).unwrap());
    documents(a).delete("bob").unwrap();
    edit_values(a, 4);
    edit_values(b, 5);
    converge(&nodes).await;
}

fn edit_values(store: &Store, n: u8) {
    for name in values::NAMES {
        values::edit(store, name, n);
    }
}

/// Creates two web sessions and ends one. Their IDs are random, so this also adds their questions.
async fn write_sessions(store: &Store, reads: &mut Vec<String>, later_writes: &mut Vec<String>) {
    let sessions = Sessions::new(store);
    for (user, logs_out) in [("ann", false), ("bob", true)] {
        let data = [("user", json!(user)), ("cart", json!({"tea": [1, 2.5]}))];
        let mut record = Record {
            id: Id::default(),
            data: data.map(|(name, value)| (name.to_owned(), value)).into(),
            expiry_date: deadline().into(),
        };
        sessions.create(&mut record).await.unwrap();
        reads.push(format!("session {}", record.id));
        reads.push(format!("deadline session/{}", record.id));
        if logs_out {
            sessions.delete(&record.id).await.unwrap();
        } else {
            later_writes.push(format!("logout {}", record.id));
        }
    }
}

/// Makes `store` the primary for a moment.
async fn elect_primary(store: &Store) {
    let config = Config {
        nodes: 3,
        port: 6380,
        probe: Duration::from_secs(1),
    };
    let dial: Dial = Box::new(|_, _| Box::pin(ready(Err(ErrorKind::Unsupported.into()))));
    let primary = Primary::new(store.clone(), config, dial, None);
    tokio::join!(primary.run(), async {
        until(|| primary.status().primary.is_some()).await;
        primary.stop().await;
    });
}

async fn ask_all(node: &Node, questions: &[String]) -> Vec<Answer> {
    let mut answers = Vec::new();
    for question in questions {
        answers.push(Answer {
            question: question.clone(),
            text: ask(node, question).await,
        });
    }
    answers
}

fn lines(text: &str) -> Vec<String> {
    text.lines().map(|line| line.trim().to_owned()).collect()
}

fn deadline() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(DEADLINE)
}
