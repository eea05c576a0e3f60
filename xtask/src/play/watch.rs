//! Prints changes to watched keys as they arrive, with the time since the write.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dd_lines::command::repeated;
use dd_lines::words::first_word;
use dd_lines::{Command, parse};

use super::prompt::Printer;

pub(super) struct Watch {
    print: Printer,
    /// The time at which the last write to each key was sent to a node.
    writes: Mutex<BTreeMap<String, Instant>>,
}

impl Watch {
    pub(super) fn new(print: Printer) -> Self {
        let writes = Mutex::default();
        Self { print, writes }
    }

    /// Records the current time for each key that the command `line` writes.
    pub(super) fn writes(&self, line: &str) {
        let now = Instant::now();
        let mut writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        writes.extend(written(line).into_iter().map(|key| (key, now)));
    }

    /// Prints a change notification from `node`.
    pub(super) fn changed(&self, node: &str, change: &str) {
        let now = Instant::now();
        let key = first_word(change).ok().flatten();
        let key = key.map(|(key, _)| key.text).unwrap_or_default();
        let writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        let after = writes.get(&key).map_or_else(String::new, |at| {
            format!("   ({} after the write)", time(now.duration_since(*at)))
        });
        drop(writes);
        (self.print)(format!("     {node} sees {change}{after}"));
    }
}

/// Returns the keys that the command `line` writes. For `repeat`, only the first iteration counts.
fn written(line: &str) -> Vec<String> {
    let keys = |command: &Command| match command {
        Command::Together(all) => all
            .iter()
            .filter_map(Command::writes)
            .map(str::to_owned)
            .collect(),
        one => one.writes().map(str::to_owned).into_iter().collect(),
    };
    match parse(line) {
        Ok(Some(Command::Repeat(_, line))) => {
            repeated(&line, 0).map_or_else(|_| Vec::new(), |one| keys(&one))
        }
        Ok(Some(command)) => keys(&command),
        _ => Vec::new(),
    }
}

pub(super) fn time(time: Duration) -> String {
    let millis = time.as_secs_f64() * 1000.0;
    if millis < 1000.0 {
        format!("{millis:.1} ms")
    } else {
        format!("{:.2} s", millis / 1000.0)
    }
}

#[cfg(test)]
mod tests {
    use super::written;

    #[test]
    fn written_keys_are_extracted() {
        assert_eq!(written("insert cart apple"), ["cart"]);
        assert_eq!(
            written("together add hits 1 ; set motd hi"),
            ["hits", "motd"]
        );
        assert_eq!(written("expire cart 60"), ["cart"]);
        assert_eq!(written("set \"my motd\" hi"), ["my motd"]);
        assert_eq!(written("repeat 5 add hits-{i} 1"), ["hits-0"]);
        for line in [
            "get cart",
            "deadline cart",
            "own session/ web",
            "members",
            "",
        ] {
            assert!(written(line).is_empty(), "{line}");
        }
    }
}
