//! Scripted conversations between several clients and one server, which check what each client
//! receives and when. They also run against a real Redis, if it is installed.

use std::net::SocketAddr;

use dd_testkit::redis::Redis;

use crate::blocking::wait_until_blocked;
use crate::client::Client;
use crate::served::Served;

/// The steps of a conversation. Each is a client name followed by a command to send, `<` and an
/// expected reply, or `...` if the client should be blocked.
type Conversation = &'static [&'static str];

const CONVERSATIONS: [Conversation; 5] = [
    // A client that turned replies off still receives pub/sub messages.
    &[
        "a CLIENT REPLY OFF",
        "a SUBSCRIBE c",
        r#"a <*["subscribe", "c", :1]"#,
        "b PUBLISH c hi",
        "b <:1",
        r#"a <*["message", "c", "hi"]"#,
        "a PING",
        "a UNSUBSCRIBE c",
        r#"a <*["unsubscribe", "c", :0]"#,
        "a NONSENSE",
        "a CLIENT REPLY ON",
        "a <+OK",
    ],
    &[
        "a CLIENT REPLY SKIP",
        "a SUBSCRIBE c",
        r#"a <*["subscribe", "c", :1]"#,
    ],
    // A client blocked on several lists is served once, after the script that fills them. Redis 7.0
    // goes by the order of the pushes, and we by the order of the keys, as Valkey does.
    &[
        "a BLPOP x y 0",
        "a ...",
        r#"b EVAL "redis.call('rpush','x',1) redis.call('rpush','y',2) redis.call('lpush','x',3)" 0"#,
        "b <$nothing",
        r#"a <*["x", "3"]"#,
        "b LLEN y",
        "b <:1",
    ],
    // `FLUSHALL` sends no notifications for the keys that it deletes.
    &[
        "a CONFIG SET notify-keyspace-events KEA",
        "a <+OK",
        "b PSUBSCRIBE __keyevent*",
        r#"b <*["psubscribe", "__keyevent*", :1]"#,
        "a SET k 1",
        "a <+OK",
        r#"b <*["pmessage", "__keyevent*", "__keyevent@0__:set", "k"]"#,
        "a SADD s 1",
        "a <:1",
        r#"b <*["pmessage", "__keyevent*", "__keyevent@0__:sadd", "s"]"#,
        "a FLUSHALL",
        "a <+OK",
        "a SET l 1",
        "a <+OK",
        r#"b <*["pmessage", "__keyevent*", "__keyevent@0__:set", "l"]"#,
        "a MULTI",
        "a <+OK",
        "a FLUSHALL",
        "a <+QUEUED",
        "a EXEC",
        "a <*[+OK]",
        "a SET e 1 PX 20",
        "a <+OK",
        r#"b <*["pmessage", "__keyevent*", "__keyevent@0__:set", "e"]"#,
        r#"b <*["pmessage", "__keyevent*", "__keyevent@0__:expire", "e"]"#,
        r#"b <*["pmessage", "__keyevent*", "__keyevent@0__:expired", "e"]"#,
    ],
    // Another client's no-op write to a watched key does not abort the transaction.
    &[
        "a SADD s x y",
        "a <:2",
        "a ZADD z 1 m",
        "a <:1",
        "a WATCH s z",
        "a <+OK",
        "b SADD s x",
        "b <:0",
        "b ZADD z 1 m",
        "b <:0",
        "b ZINCRBY z 0 m",
        r#"b <"1""#,
        "a MULTI",
        "a <+OK",
        "a EXEC",
        "a <*[]",
        "a WATCH s",
        "a <+OK",
        "b SADD s z",
        "b <:1",
        "a MULTI",
        "a <+OK",
        "a EXEC",
        "a <*nothing",
    ],
];

fn play(address: SocketAddr, conversation: Conversation) {
    let mut clients = [(); 2].map(|()| Client::connect(address));
    clients[0].ask("FLUSHALL");
    for line in conversation {
        let (name, step) = line.split_once(' ').unwrap();
        let client = &mut clients[usize::from(name == "b")];
        match step.strip_prefix('<') {
            Some(reply) => assert_eq!(client.reply(), reply, "{line} in {conversation:#?}"),
            None if step == "..." => wait_until_blocked(address, 1),
            None => client.send(format!("{step}\r\n").as_bytes()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conversations_get_the_expected_replies() {
    let served = Served::alone().await;
    CONVERSATIONS
        .iter()
        .for_each(|conversation| play(served.address(), conversation));
}

#[test]
fn conversations_match_real_redis() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    CONVERSATIONS
        .iter()
        .for_each(|conversation| play(redis.address(), conversation));
}
