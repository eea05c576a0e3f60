//! The memory settings and the allocator of `dd-node`.

use std::time::{Duration, Instant};

use dd_testkit::redis::{Client, request};

use crate::program::{ALONE, Program, run};

const MB: u64 = 1_000_000;

fn start(limit: &str) -> (Program, Client) {
    let options = ["--redis", "127.0.0.1:0", "--max-memory", limit];
    let mut node = Program::start(&[&ALONE[..], &options].concat());
    let client = Client::connect(node.line().strip_prefix("redis ").unwrap()).unwrap();
    (node, client)
}

fn info(client: &mut Client, name: &str) -> u64 {
    let info = client.ask("INFO memory").unwrap();
    let mut fields = info.split("\\r\\n").filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(field, _)| *field == name).unwrap();
    value.parse().unwrap()
}

#[test]
fn a_limit_without_a_unit_prevents_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dd-node.toml");
    std::fs::write(&file, "max-memory = 512\n").unwrap();
    for option in [
        ["--max-memory", "512"],
        ["--config", file.to_str().unwrap()],
    ] {
        let (success, errors) = run(&[&ALONE[..], &option, &["--until-input-ends"]].concat());
        assert!(!success && errors.contains("add a unit"), "{errors}");
    }
}

#[test]
fn a_limit_above_half_of_the_machine_causes_a_warning() {
    for (limit, warns) in [("1000TB", true), ("10MB", false)] {
        let options = ["--max-memory", limit, "--until-input-ends"];
        let (success, errors) = run(&[&ALONE[..], &options].concat());
        assert!(success, "{errors}");
        assert_eq!(errors.contains("more than half"), warns, "{errors}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_disables_transparent_huge_pages() {
    let (node, _) = start("100MB");
    let path = format!("/proc/{}/status", node.process.child.id());
    let status = std::fs::read_to_string(path).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}

mod slow {
    use super::*;

    #[test]
    fn an_idle_node_returns_freed_memory() {
        let (node, mut client) = start("100MB");
        assert_eq!(info(&mut client, "maxmemory_rss"), 200 * MB);
        let empty = info(&mut client, "used_memory_rss");
        // Every hundredth value is kept, which stops the allocator from freeing large ranges.
        let value = vec![b'x'; 100_000];
        for n in 0..500 {
            let key = format!("k{n}");
            client
                .send(&request(&[b"SET", key.as_bytes(), &value]))
                .unwrap();
            assert_eq!(client.reply().unwrap(), "+OK");
        }
        assert!(info(&mut client, "used_memory_rss") > empty + 45 * MB);
        let deleted = (0..500).filter(|n| n % 100 != 0).map(|n| format!(" k{n}"));
        let command = format!("DEL{}", deleted.collect::<String>());
        assert_eq!(client.ask(&command).unwrap(), ":495");

        // Read the resident memory from the kernel, because a query would make the node allocate.
        let resident = || {
            let path = format!("/proc/{}/status", node.process.child.id());
            let status = std::fs::read_to_string(path).unwrap();
            let (_, rest) = status.split_once("RssAnon:").unwrap();
            let kib: u64 = rest.split_whitespace().next().unwrap().parse().unwrap();
            kib * 1024
        };
        let began = Instant::now();
        while resident() > empty + 8 * MB {
            let has_time = began.elapsed() < Duration::from_secs(60);
            assert!(has_time, "{} bytes, up from {empty}", resident());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
