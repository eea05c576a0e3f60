//! Checks the `presence.html` example behind a proxy whose node is down at first.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;

use anyhow::{Context, Result};
use serde_json::json;

use crate::browser::{Browser, BrowserContext};

const PAGE: &str = include_str!("../../../../../dd-extension/examples/presence.html");

/// Checks that the page reconnects after a 502, and shows a name that a Redis client wrote.
pub(super) fn check(browser: &mut Browser, person: &BrowserContext) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").context("starting a proxy")?;
    let proxy = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || serve(&listener));
    let tab = browser.tab(person, &format!("{proxy}/?node={proxy}"))?;
    let people = "document.getElementById('people').innerText";
    browser.wait(&tab, people, &json!("ann"))?;
    println!("  \u{2713} presence.html reconnects after a 502");
    Ok(())
}

/// Serves the page, fails the first request for the feed, and returns after the second.
fn serve(listener: &TcpListener) -> io::Result<()> {
    let value = json!({ "value": [{ "bytes": "616e6e" }], "plain": ["ann"] });
    let event = json!({ "key": "present/lobby", "values": [value] });
    let mut feeds = 0;
    while feeds < 2 {
        let (mut stream, _) = listener.accept()?;
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        // Skip the spare connections that browsers open and then close without a request.
        if head.is_empty() {
            continue;
        }
        let is_feed = head.starts_with("GET /changes");
        feeds += usize::from(is_feed);
        let (status, content_type, body) = match (is_feed, feeds) {
            (false, _) => (200, "text/html", PAGE.to_owned()),
            (true, 1) => (502, "text/plain", String::new()),
            (true, _) => (200, "text/event-stream", format!("data: {event}\n\n")),
        };
        let head = format!("HTTP/1.0 {status} -\r\nContent-Type: {content_type}\r\n\r\n");
        stream.write_all((head + &body).as_bytes())?;
    }
    Ok(())
}
