//! The settings of the Redis server.

use dd_extension::redis::{RedisConfig, RedisServer};
use dd_testkit::redis::Client;

use crate::machine::{HOUR, MILLISECOND};
use crate::node::Node;

async fn serve(config: RedisConfig) -> (Node, RedisServer) {
    let node = Node::alone().await;
    let server = RedisServer::serve(node.store.clone(), ([127, 0, 0, 1], 0).into(), config);
    (node, server.await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_is_aborted_at_the_configured_time() {
    // Takes tens of milliseconds even on a fast machine.
    const SCRIPT: &str = "EVAL \"for n = 1, 2e7 do end return 1\" 0";
    for (time, expected) in [(MILLISECOND, "-ERR the script took too long"), (HOUR, ":1")] {
        let (_node, server) = serve(RedisConfig::default().script_time(time)).await;
        let reply = Client::connect(server.local_addr())
            .unwrap()
            .ask(SCRIPT)
            .unwrap();
        assert!(reply.starts_with(expected), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn authentication_can_be_turned_on_and_off_at_runtime() {
    let (_node, server) = serve(RedisConfig::default()).await;
    let connect = || Client::connect(server.local_addr()).unwrap();
    let mut earlier = connect();
    assert_eq!(earlier.ask("DBSIZE").unwrap(), ":0");
    server.set_passwords(["secret"]);
    assert!(connect().ask("DBSIZE").unwrap().starts_with("-NOAUTH"));
    assert_eq!(
        earlier.reply().unwrap_err().kind(),
        std::io::ErrorKind::UnexpectedEof
    );
    server.set_passwords(Vec::<String>::new());
    assert_eq!(connect().ask("DBSIZE").unwrap(), ":0");
}
