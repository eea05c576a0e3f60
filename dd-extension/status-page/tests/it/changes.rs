//! The change feed, served as server-sent events.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use dd_extension::by_bytes::{WriteOptions, Writing};
use dd_extension::types::{LwwRegister, OrSet};
use dd_extension::{Consistency, Key, Store, UpdateError};
use dd_testkit::MemoryNetwork;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{Response, Served, TIMEOUT};

/// A browser-like client that keeps the received values and the last event ID for reconnecting.
struct Client {
    lines: Lines<BufReader<TcpStream>>,
    keys: BTreeMap<String, Value>,
    id: String,
    resets: usize,
}

impl Client {
    async fn connect(at: &Served, former: Option<Self>) -> Self {
        let mut stream = TcpStream::connect(at.address()).await.unwrap();
        let id = former.as_ref().map_or("", |former| &former.id);
        let request = format!(
            "GET /changes?prefix=cart/ HTTP/1.1\r\nHost: localhost\r\nLast-Event-ID: {id}\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        let first = lines.next_line().await.unwrap().unwrap();
        assert_eq!(first, "HTTP/1.1 200 OK");
        Self {
            lines,
            id: id.to_owned(),
            keys: former.map_or_else(BTreeMap::new, |former| former.keys),
            resets: 0,
        }
    }

    /// Reads events up to the next event ID.
    async fn next(&mut self) {
        let mut is_reset = false;
        loop {
            let line = timeout(TIMEOUT, self.lines.next_line()).await.unwrap();
            let line = line.unwrap().expect("the feed ended unexpectedly");
            if let Some(id) = line.strip_prefix("id: ") {
                self.id = id.to_owned();
                return;
            } else if line == "id:" {
                self.id.clear();
            } else if line == "event: reset" {
                assert_eq!(self.id, "", "a partial state must not be resumable");
                is_reset = true;
            } else if let Some(data) = line.strip_prefix("data: ") {
                if std::mem::take(&mut is_reset) {
                    self.keys.clear();
                    self.resets += 1;
                    continue;
                }
                let mut data: Value = serde_json::from_str(data).unwrap();
                let key = data["key"].as_str().unwrap().to_owned();
                match data["values"].take() {
                    Value::Array(values) if values.is_empty() => _ = self.keys.remove(&key),
                    values => _ = self.keys.insert(key, values[0]["value"].clone()),
                }
            }
        }
    }

    async fn until(&mut self, keys: &[(&str, Value)]) {
        let keys = keys
            .iter()
            .map(|(key, value)| ((*key).to_owned(), value.clone()));
        let keys: BTreeMap<String, Value> = keys.collect();
        while self.keys != keys {
            self.next().await;
        }
    }
}

fn order(store: &Store, user: &str, product: &str) {
    let cart = Key::<OrSet<String>>::of(format!("cart/{user}"));
    store.update(&cart, |cart| cart.insert(product)).unwrap();
}

fn empty(store: &Store, user: &str) {
    let cart = Key::<OrSet<String>>::of(format!("cart/{user}"));
    assert!(store.delete(&cart).unwrap());
}

#[tokio::test]
async fn a_client_receives_the_full_state_and_then_each_change() {
    let served = Served::start().await;
    order(&served.store, "ann", "apple");
    order(&served.store, "bob", "pear\ndata: {\"key\":\"cart/eve\"}");
    let mut client = Client::connect(&served, None).await;
    let bob = json!(["pear\ndata: {\"key\":\"cart/eve\"}"]);
    let both = [("cart/ann", json!(["apple"])), ("cart/bob", bob.clone())];
    client.until(&both).await;
    order(&served.store, "ann", "plum");
    empty(&served.store, "bob");
    client
        .until(&[("cart/ann", json!(["apple", "plum"]))])
        .await;
    assert_eq!(client.resets, 1, "at the beginning");
    served.dd.stop().await.unwrap();
}

#[tokio::test]
async fn a_client_resumes_on_another_node_without_a_gap() {
    let network = MemoryNetwork::new();
    let a = Served::of_two(&network, "a", "b").await;
    let b = Served::of_two(&network, "b", "a").await;
    a.store.ready().await.unwrap();
    b.store.ready().await.unwrap();
    for user in ["ann", "bob"] {
        order(&a.store, user, "apple");
    }
    let mut client = Client::connect(&a, None).await;
    client
        .until(&[
            ("cart/ann", json!(["apple"])),
            ("cart/bob", json!(["apple"])),
        ])
        .await;
    let (former, seen) = (client, a.store.clone());
    order(&seen, "ann", "plum");
    empty(&seen, "bob");
    order(&seen, "cid", "pear");
    let mut client = Client::connect(&b, Some(former)).await;
    let now = [
        ("cart/ann", json!(["apple", "plum"])),
        ("cart/cid", json!(["pear"])),
    ];
    client.until(&now).await;
    for node in [a, b] {
        node.dd.stop().await.unwrap();
    }
}

#[tokio::test]
async fn the_public_feed_requires_a_token() {
    use dd_extension::status_page::StatusPage;

    let mut served = Served::start().await;
    let short =
        StatusPage::serve_changes(served.store.clone(), super::LOOPBACK, "short", [""]).await;
    assert!(short.unwrap_err().to_string().contains("16 bytes"));
    let token = "0123456789abcdef";
    let page = StatusPage::serve_changes(served.store.clone(), super::LOOPBACK, token, [""]).await;
    served.page = page.unwrap();
    let ask = async |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\n\r\n");
        let answer = served.send(request.as_bytes()).await;
        answer.lines().next().unwrap_or_default().to_owned()
    };
    assert_eq!(ask("/changes").await, "HTTP/1.1 403 Forbidden");
    assert_eq!(
        ask("/changes?token=0123456789abcdeg").await,
        "HTTP/1.1 403 Forbidden"
    );
    for path in ["/", "/status.json", "/keys.json", "/metrics"] {
        assert_eq!(ask(path).await, "HTTP/1.1 404 Not Found", "{path}");
    }
    let wrong = format!("/changes?token={token}&since=zz");
    assert_eq!(ask(&wrong).await, "HTTP/1.1 400 Bad Request");

    // Clients stop receiving changes when their token is replaced.
    let mut client = TcpStream::connect(served.address()).await.unwrap();
    let request = format!("GET /changes?token={token} HTTP/1.1\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut head = [0; 12];
    client.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    assert!(served.page.set_tokens(["short"]).is_err());
    served.page.set_tokens(["fedcba9876543210"]).unwrap();
    order(&served.store, "ann", "plum");
    let mut told = String::new();
    let rest = timeout(TIMEOUT, client.read_to_string(&mut told)).await;
    rest.expect("it is still told").unwrap();
    assert!(!told.contains("plum"), "{told}");
    served.dd.stop().await.unwrap();
}

#[tokio::test]
async fn the_public_feed_only_serves_its_prefixes() {
    use dd_extension::status_page::StatusPage;

    const TOKEN: &str = "0123456789abcdef";
    let mut served = Served::start().await;
    order(&served.store, "ann", "apple");
    let mut client = Client::connect(&served, None).await;
    client.until(&[("cart/ann", json!(["apple"]))]).await;
    let store = served.store.clone();
    let none = StatusPage::serve_changes(store.clone(), super::LOOPBACK, TOKEN, [""; 0]).await;
    assert!(none.unwrap_err().to_string().contains("prefixes"));
    let page = StatusPage::serve_changes(store, super::LOOPBACK, TOKEN, ["shop/", "cart/"]);
    served.page = page.await.unwrap();
    for (query, status) in [
        ("", "403"),
        ("&prefix=", "403"),
        ("&prefix=s", "403"),
        ("&prefix=session/", "403"),
        ("&prefix=cart", "403"),
        ("&prefix=cart/", "200"),
        ("&prefix=cart%2Fann", "200"),
        ("&prefix=shop/", "200"),
    ] {
        for resume in [String::new(), format!("Last-Event-ID: {}\r\n", client.id)] {
            let mut stream = TcpStream::connect(served.address()).await.unwrap();
            let request = format!("GET /changes?token={TOKEN}{query} HTTP/1.1\r\n{resume}\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut head = [0; 12];
            stream.read_exact(&mut head).await.unwrap();
            assert_eq!(str::from_utf8(&head[9..]), Ok(status), "{query} {resume}");
        }
    }
    served.dd.stop().await.unwrap();
}

#[tokio::test]
async fn a_loading_node_shows_no_keys() {
    let network = MemoryNetwork::new();
    let a = Served::of_two(&network, "a", "b").await;
    for path in ["/keys.json", "/value.json?key=cart/ann", "/changes"] {
        let answer = a.get(path).await;
        assert_eq!(answer.status, 503, "{path}");
        assert!(answer.body.contains("still loading"), "{}", answer.body);
    }
    for path in ["/", "/status.json", "/metrics", "/healthz"] {
        assert_eq!(a.get(path).await.status, 200, "{path}");
    }
    let browser = a
        .send(b"GET /changes HTTP/1.1\r\nAccept: text/event-stream\r\n\r\n")
        .await;
    assert!(
        browser.contains("retry: ") && !browser.contains("reset"),
        "{browser}"
    );

    let _b = Served::of_two(&network, "b", "a").await;
    timeout(TIMEOUT, a.store.ready()).await.unwrap().unwrap();
    assert_eq!(a.json("/keys.json").await["keys"], json!([]));
    Client::connect(&a, None).await.next().await;
}

#[tokio::test]
async fn a_client_is_reset_if_the_node_lost_writes() {
    let before = Served::start().await;
    order(&before.store, "ann", "apple");
    let mut client = Client::connect(&before, None).await;
    client.until(&[("cart/ann", json!(["apple"]))]).await;
    before.dd.stop().await.unwrap();
    // The store was in memory only, so it restarts empty.
    let after = Served::start().await;
    order(&after.store, "bob", "pear");
    let mut client = Client::connect(&after, Some(client)).await;
    client.until(&[("cart/bob", json!(["pear"]))]).await;
    assert_eq!(client.resets, 1);
    after.dd.stop().await.unwrap();
}

#[tokio::test]
async fn a_resuming_client_sees_keys_that_expired_while_a_member_is_down() {
    let network = MemoryNetwork::new();
    let a = Served::of_two(&network, "a", "b").await;
    let b = Served::of_two(&network, "b", "a").await;
    a.store.ready().await.unwrap();
    order(&a.store, "ann", "apple");
    order(&a.store, "bob", "pear");
    let confirmed = a.store.confirmed(Consistency::All);
    timeout(TIMEOUT, confirmed).await.unwrap().unwrap();
    drop(b);
    let bob = Key::<OrSet<String>>::of("cart/bob");
    // The client has to read the key before this deadline, also on a busy machine.
    let end = SystemTime::now() + Duration::from_secs(5);
    a.store.expire_at(&bob, Some(end)).unwrap();
    let mut client = Client::connect(&a, None).await;
    let both = [
        ("cart/ann", json!(["apple"])),
        ("cart/bob", json!(["pear"])),
    ];
    client.until(&both).await;
    let has_ended = async {
        while a.store.read(&bob, |cart| cart.contains("pear")).unwrap() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, has_ended).await.unwrap();
    let mut client = Client::connect(&a, Some(client)).await;
    client.until(&both[..1]).await;
    assert_eq!(client.resets, 0);
}

/// The client's previous node may have hidden an owned key, which leaves no trace in the event ID.
#[tokio::test]
async fn a_resuming_client_gets_the_owned_keys_again() {
    let served = Served::start().await;
    let carts = dd_extension::Keys::<OrSet<String>>::owned("cart/");
    let key = served.store.own(&carts, "ann").unwrap();
    served.store.update(&key, |it| it.insert("apple")).unwrap();
    let expected = [(key.as_str(), json!(["apple"]))];
    let mut client = Client::connect(&served, None).await;
    client.until(&expected).await;
    client.keys.clear();
    let mut client = Client::connect(&served, Some(client)).await;
    client.until(&expected).await;
    assert_eq!(client.resets, 0);
    served.dd.stop().await.unwrap();
}

/// Checks that events escape binary keys, since Redis keys can contain arbitrary bytes.
#[tokio::test]
async fn binary_keys_are_escaped_in_events() {
    let served = Served::start().await;
    let write = |w: Writing<'_, '_>| {
        w.transaction
            .edit::<LwwRegister<String>>(b"cart/\xff")
            .set(&"apple".to_owned());
        Ok::<(), UpdateError>(())
    };
    let options = WriteOptions::default();
    served
        .store
        .by_bytes()
        .write(options, write, |_| {})
        .unwrap();
    order(&served.store, "zoe", "plum");
    let mut client = Client::connect(&served, None).await;
    let both = [
        ("cart/\\xff", json!("apple")),
        ("cart/zoe", json!(["plum"])),
    ];
    client.until(&both).await;
    let page = served.json("/keys.json?prefix=cart/").await;
    assert_eq!(page["keys"][1]["key"], "cart/\\xff");
    let value = served.json("/value.json?key=cart/%5Cxff").await;
    assert_eq!(value["values"][0]["value"], "apple");
    served.dd.stop().await.unwrap();
}

#[tokio::test]
async fn the_feed_allows_cross_origin_requests_and_disables_proxy_buffering() {
    use dd_extension::status_page::StatusPage;

    let mut served = Served::start().await;
    let token = "0123456789abcdef";
    let page = StatusPage::serve_changes(served.store.clone(), super::LOOPBACK, token, [""]).await;
    served.page = page.unwrap();
    let ask = async |line: &str| {
        served
            .send(format!("{line} HTTP/1.1\r\n\r\n").as_bytes())
            .await
    };
    let allowed = Response::parse(&ask("OPTIONS /changes").await);
    assert_eq!(allowed.status, 204);
    for header in [
        "access-control-allow-origin: *",
        "allow-headers: authorization, ",
    ] {
        assert!(allowed.headers.contains(header), "{}", allowed.headers);
    }
    let refused = Response::parse(&ask("GET /changes").await);
    assert_eq!(refused.status, 403);
    assert!(
        refused.headers.contains("access-control-allow-origin: *"),
        "a cross-origin page must be able to read the error"
    );
    let mut stream = TcpStream::connect(served.address()).await.unwrap();
    let request = format!("GET /changes?token={token} HTTP/1.1\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines
        .next_line()
        .await
        .unwrap()
        .filter(|line| !line.is_empty())
    {
        head += &line;
    }
    assert!(head.contains("x-accel-buffering: no"), "{head}");
    served.dd.stop().await.unwrap();
}
