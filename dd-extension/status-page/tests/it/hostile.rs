//! Malformed and oversized HTTP requests.

use std::time::Duration;

use dd_extension::status_page::{MAX_CONNECTIONS, MAX_REQUEST, StatusPage};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::{Response, Served};

#[tokio::test]
async fn only_get_and_head_are_allowed() {
    let served = Served::start().await;
    for method in ["POST", "PUT", "DELETE", "OPTIONS", "CONNECT", "BREW"] {
        let target = if method == "CONNECT" {
            "127.0.0.1:1"
        } else {
            "/"
        };
        let request = format!("{method} {target} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
        let answer = Response::parse(&served.send(request.as_bytes()).await);
        assert_eq!(answer.status, 405, "{method}");
        assert!(answer.headers.contains("allow: GET, HEAD"));
    }
}

#[tokio::test]
async fn oversized_requests_are_rejected() {
    let served = Served::start().await;
    let host = "Host: 127.0.0.1\r\n";
    let huge = "x".repeat(4 * MAX_REQUEST);
    let many = "A: b\r\n".repeat(1000);
    for request in [
        format!("GET / HTTP/1.1\r\n{host}Cookie: {huge}\r\n\r\n"),
        format!("GET / HTTP/1.1\r\n{host}{many}\r\n"),
        format!("GET /keys.json?prefix={huge} HTTP/1.1\r\n{host}\r\n"),
        // An unterminated request line.
        format!("GET /{huge}"),
    ] {
        let answer = served.send(request.as_bytes()).await;
        let refused = answer.is_empty() || matches!(Response::parse(&answer).status, 414 | 431);
        assert!(refused, "{answer}");
    }
    // The server reads up to its limit and ignores the rest of the connection.
    let request = format!("GET /nothing HTTP/1.1\r\n{host}Content-Length: 99\r\n\r\n{huge}");
    let answer = served.send(request.as_bytes()).await;
    assert!(
        answer.is_empty() || Response::parse(&answer).status == 404,
        "{answer}"
    );
    assert_eq!(
        served.get("/status.json").await.status,
        200,
        "the server should keep running"
    );
}

#[tokio::test]
async fn malformed_requests_are_rejected() {
    let served = Served::start().await;
    for request in [
        &b"\0\0\0\0\0\0\0\0\r\n\r\n"[..],
        b"hello\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /\xff HTTP/1.1\r\n: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\nHost\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    ] {
        // Some of these could be incomplete requests. The server does not keep waiting for the
        // rest.
        let answer = served.send(request).await;
        let refused = answer.is_empty() || Response::parse(&answer).status >= 400;
        assert!(refused, "{answer}");
    }
    assert_eq!(
        served.get("/status.json").await.status,
        200,
        "the server should keep running"
    );
}

#[tokio::test]
async fn invalid_queries_are_rejected() {
    let served = Served::start().await;
    for (path, why) in [
        ("/keys.json?prefix=%", "hexadecimal"),
        ("/keys.json?prefix=%zz", "hexadecimal"),
        ("/keys.json?prefix=%ff", "UTF-8"),
        ("/keys.json?after=%C3", "UTF-8"),
        ("/value.json?key=a&key=b", "duplicate parameter"),
        ("/value.json", "key=\u{2026}"),
        ("/value.json?key=", "invalid key length 0"),
        ("/value.json?key=%00owned", "reserved for the store"),
    ] {
        let answer = served.get(path).await;
        assert_eq!(answer.status, 400, "{path}");
        assert!(answer.body.contains(why), "{path}: {}", answer.body);
        assert!(answer.headers.contains("content-type: text/plain"));
    }
    for path in [
        "/../etc/passwd",
        "//",
        "/index.html",
        "/status.json/",
        "/%2e%2e/x",
    ] {
        assert_eq!(served.get(path).await.status, 404, "{path}");
    }
}

#[tokio::test]
async fn foreign_host_headers_are_rejected() {
    let mut served = Served::start().await;
    for host in [
        "example.org",
        "example.org:80",
        "127.0.0.1.example.org",
        "",
        "\u{e9}",
    ] {
        let request = format!("GET /status.json HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let answer = Response::parse(&served.send(request.as_bytes()).await);
        assert_eq!(answer.status, 421, "{host}");
        assert!(!answer.body.contains("context"));
    }
    // The loopback address in IPv4-mapped IPv6 form.
    let mapped = "[::ffff:127.0.0.1]:0".parse().unwrap();
    served.page = StatusPage::serve(served.store.clone(), mapped)
        .await
        .unwrap();
    let request = b"GET /status.json HTTP/1.1\r\nHost: example.org\r\n\r\n";
    assert_eq!(Response::parse(&served.send(request).await).status, 421);
    assert_eq!(served.get("/status.json").await.status, 200);
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() {
    let served = Served::start().await;
    let mut silent = Vec::new();
    for _ in 0..MAX_CONNECTIONS - 1 {
        let mut stream = TcpStream::connect(served.address()).await.unwrap();
        stream.write_all(b"GET / HT").await.unwrap();
        silent.push(stream);
    }
    assert_eq!(
        served.get("/status.json").await.status,
        200,
        "idle connections should not delay a request"
    );
    // Idle connections don't count towards the connection limit until they send a request, because
    // browsers open connections speculatively.
    for _ in 0..3 * MAX_CONNECTIONS {
        silent.push(TcpStream::connect(served.address()).await.unwrap());
    }
    let answer = timeout(Duration::from_secs(5), served.get("/status.json")).await;
    assert_eq!(answer.expect("it waits for silent ones").status, 200);
}

#[tokio::test]
async fn the_page_only_listens_on_loopback() {
    let served = Served::start().await;
    let any = "0.0.0.0:0".parse().unwrap();
    let listener = tokio::net::TcpListener::bind(any).await.unwrap();
    for page in [
        StatusPage::serve(served.store.clone(), any).await,
        StatusPage::serve_on(served.store.clone(), listener),
    ] {
        assert!(page.unwrap_err().to_string().contains("loopback"));
    }
    served.dd.stop().await.unwrap();
}
