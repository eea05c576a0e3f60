//! Reconnecting to the change feed of a node that restarts.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::{fast, page_address};

/// Opens the change feed after event `id`. Returns the lines up to the next event ID, and that ID.
fn resume(page: &str, id: &str) -> (Vec<String>, String) {
    let mut stream = TcpStream::connect(page).unwrap();
    let timeout = Some(Duration::from_secs(60));
    stream.set_read_timeout(timeout).unwrap();
    // Use HTTP/1.0, so that the response has no chunked encoding to parse.
    write!(
        stream,
        "GET /changes HTTP/1.0\r\nLast-Event-ID: {id}\r\n\r\n"
    )
    .unwrap();
    let mut lines = Vec::new();
    for line in BufReader::new(stream).lines() {
        let line = line.unwrap();
        match line.strip_prefix("id: ") {
            Some(id) => return (lines, id.to_owned()),
            None => lines.push(line),
        }
    }
    panic!("the feed ended without an ID: {lines:?}");
}

mod slow {
    use super::*;

    #[test]
    fn event_ids_stay_short_across_restarts_and_still_resume() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().to_str().unwrap();
        let options = ["--nodes=1", "--data", data, "--status", "127.0.0.1:0"];
        let mut id = String::new();
        for run in 0..20 {
            let mut a = fast("a", &options);
            let page = page_address(&mut a);
            assert_eq!(a.ask(&format!("add run-{run} 1")), "ok 1");
            assert_eq!(a.ask("persist"), "ok persisted");
            let (lines, next) = resume(&page, &id);
            let events: Vec<_> = lines.iter().filter(|l| l.starts_with("data: ")).collect();
            // Each run delivers one change. The very first connection also gets a `reset` event.
            assert_eq!(events.len(), if run == 0 { 2 } else { 1 }, "{lines:?}");
            assert!(events.last().unwrap().contains(&format!("run-{run}")));
            assert!(next.len() <= 512, "run {run}: {next}");
            id = next;
        }
    }
}
