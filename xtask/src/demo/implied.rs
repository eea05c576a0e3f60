//! A reference model that computes the expected values for a demo script.
//!
//! It applies the definitions of the data types to the operations, tracking which events each
//! process has seen. It does not use the replica implementation.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use dd_lines::command::repeated;
use dd_lines::words::{as_field, as_item, as_text};
use dd_lines::{Command, parse};

/// A version vector: the number of events seen from each process.
type Seen = BTreeMap<usize, u64>;
/// The live writes under one key, grouped by shape and, for sets and maps, by element.
type LiveWrites = BTreeMap<&'static str, BTreeMap<Option<String>, Vec<Live>>>;

/// A write that has not been removed or overwritten by a process that had seen it.
#[derive(Clone, Debug)]
struct Live {
    process: usize,
    number: u64,
    /// The number of syncs that preceded this write.
    exchanges: u64,
    what: What,
}

#[derive(Clone, Debug)]
enum What {
    /// A counter increment. As in the store, the sum may exceed 64 bits.
    Counted(i128),
    /// A set element or string value.
    Text(String),
}

const COUNTER: &str = "pn_counter";
const SET: &str = "or_set<str>";
const TEXT: &str = "lww_register";
const TEXTS: &str = "mv_register";
const FIELDS: &str = "lww_map<str>";
const COUNTS: &str = "or_map<str,pn_counter>";

/// Checks that `line` is a valid command whose result the script alone determines.
pub(super) fn check(line: &str) -> Result<()> {
    let Some(command) = parse(line)? else {
        bail!("missing operation");
    };
    let verb = line.split_whitespace().next().unwrap_or_default();
    match command {
        Command::Repeat(times, line) => {
            // Check the first and last iteration, because keys and numbers can grow with `{i}`.
            check(&line.replace("{i}", "0"))?;
            repeated(&line, times.saturating_sub(1))?;
        }
        Command::Together(all) if all.iter().any(|one| matches!(one, Command::Expire(..))) => {
            bail!("\"expire\" {TIMING_DEPENDENT}")
        }
        Command::Expire(..) | Command::ExpireAll(..) | Command::Own(..) => {
            bail!("{verb:?} {TIMING_DEPENDENT}")
        }
        Command::Get(_)
        | Command::Keys(_)
        | Command::Status
        | Command::Watch(_)
        | Command::Unwatch(_)
        | Command::Ready
        | Command::Together(_) => {}
        one if one.writes().is_some() => {}
        _ => bail!("{verb:?} is not allowed in a script"),
    }
    Ok(())
}

const TIMING_DEPENDENT: &str =
    "this command is not allowed in a script, because its result depends on timing";

/// The expected values after the operations so far, and the events that each process has seen.
#[derive(Debug, Default)]
pub(crate) struct ExpectedState {
    keys: BTreeMap<String, LiveWrites>,
    known: BTreeMap<usize, Seen>,
    exchanges: u64,
}

impl ExpectedState {
    /// Applies the command `line` as executed by `process`.
    pub(crate) fn line(&mut self, process: usize, line: &str) -> Result<()> {
        check(line)?;
        if let Some(command) = parse(line)? {
            self.run(process, command)?;
        }
        Ok(())
    }

    fn run(&mut self, process: usize, command: Command) -> Result<()> {
        use What::{Counted, Text};
        match command {
            Command::Repeat(times, line) => {
                for i in 0..times {
                    self.run(process, repeated(&line, i)?)?;
                }
            }
            Command::Together(all) => {
                for one in all {
                    self.run(process, one)?;
                }
            }
            Command::Add(key, n) => self.write(process, key, COUNTER, None, Counted(n.into())),
            Command::Insert(key, e) => self.write(process, key, SET, Some(e.clone()), Text(e)),
            Command::Set(key, text) => {
                self.remove(process, &key, Some(TEXT), None);
                self.write(process, key, TEXT, None, Text(text));
            }
            Command::Assign(key, text) => {
                self.remove(process, &key, Some(TEXTS), None);
                self.write(process, key, TEXTS, None, Text(text));
            }
            Command::Put(key, field, text) => {
                self.remove(process, &key, Some(FIELDS), Some(&field));
                self.write(process, key, FIELDS, Some(field), Text(text));
            }
            Command::Count(key, field, n) => {
                self.write(process, key, COUNTS, Some(field), Counted(n.into()));
            }
            Command::Reset(key) => self.remove(process, &key, Some(COUNTER), None),
            Command::Clear(key) => self.remove(process, &key, Some(SET), None),
            Command::Remove(key, e) => self.remove(process, &key, Some(SET), Some(&e)),
            Command::Unput(key, field) => self.remove(process, &key, Some(FIELDS), Some(&field)),
            Command::Uncount(key, field) => self.remove(process, &key, Some(COUNTS), Some(&field)),
            Command::Delete(key) => self.remove(process, &key, None, None),
            // The remaining commands are read-only.
            _ => {}
        }
        Ok(())
    }

    fn write(
        &mut self,
        process: usize,
        key: String,
        shape: &'static str,
        element: Option<String>,
        what: What,
    ) {
        let number = self
            .known
            .entry(process)
            .or_default()
            .entry(process)
            .or_default();
        *number += 1;
        let places = self.keys.entry(key).or_default();
        let there = places.entry(shape).or_default().entry(element).or_default();
        let new = Live {
            process,
            number: *number,
            exchanges: self.exchanges,
            what,
        };
        // Coalesce writes by one process with no sync in between: a replica sees both or neither.
        match there.last_mut() {
            Some(last) if last.process == process && last.exchanges == self.exchanges => {
                let before = std::mem::replace(last, new);
                if let (What::Counted(sum), What::Counted(n)) = (&mut last.what, before.what) {
                    *sum += n;
                }
            }
            _ => there.push(new),
        }
    }

    /// Removes the writes under `key` that `process` has seen, optionally only those of one `shape`
    /// or `element`.
    fn remove(
        &mut self,
        process: usize,
        key: &str,
        shape: Option<&'static str>,
        element: Option<&str>,
    ) {
        let Some(places) = self.keys.get_mut(key) else {
            return;
        };
        let seen = self.known.entry(process).or_default();
        let is_unseen = |live: &Live| seen.get(&live.process).is_none_or(|n| *n < live.number);
        let shapes: Vec<_> = places.keys().copied().collect();
        for shape in shapes
            .into_iter()
            .filter(|is| shape.is_none_or(|shape| shape == *is))
        {
            let Some(elements) = places.get_mut(shape) else {
                continue;
            };
            if let Some(element) = element {
                let element = Some(element.to_owned());
                if let Some(there) = elements.get_mut(&element) {
                    there.retain(is_unseen);
                    if there.is_empty() {
                        elements.remove(&element);
                    }
                }
            } else {
                elements.retain(|_, there| {
                    there.retain(is_unseen);
                    !there.is_empty()
                });
            }
            if elements.is_empty() {
                places.remove(shape);
            }
        }
        if places.is_empty() {
            self.keys.remove(key);
        }
    }

    /// Records that `processes` have fully synced with each other.
    pub(crate) fn record_sync(&mut self, processes: &[usize]) {
        self.exchanges += 1;
        let mut all = Seen::new();
        for process in processes {
            for (of, n) in self.known.entry(*process).or_default().iter() {
                let max = all.entry(*of).or_default();
                *max = (*max).max(*n);
            }
        }
        for process in processes {
            self.known.insert(*process, all.clone());
        }
    }

    /// Returns the non-empty keys with their values, formatted as `dd-node` prints them.
    pub(crate) fn values(&self) -> BTreeMap<String, String> {
        let values = self.keys.iter();
        values
            .map(|(key, places)| (key.clone(), value(places)))
            .collect()
    }
}

fn value(places: &LiveWrites) -> String {
    let shapes = places.iter();
    let texts = shapes.map(|(shape, elements)| format!("{shape} {}", show(shape, elements)));
    texts.collect::<Vec<_>>().join(" | ")
}

/// Formats the value of one shape. Among concurrent writes, the last one in the script is the
/// newest.
fn show(shape: &str, elements: &BTreeMap<Option<String>, Vec<Live>>) -> String {
    let sum = |there: &[Live]| -> i128 {
        let counted = |live: &Live| {
            if let What::Counted(n) = live.what {
                n
            } else {
                0
            }
        };
        there.iter().map(counted).sum()
    };
    let text = |live: &Live| match &live.what {
        What::Text(text) => text.clone(),
        What::Counted(n) => n.to_string(),
    };
    let last = |there: &[Live]| there.last().map(text).unwrap_or_default();
    let alone = || elements.values().flatten();
    let items: Vec<String> = match shape {
        COUNTER => {
            return alone()
                .map(|live| sum(std::slice::from_ref(live)))
                .sum::<i128>()
                .to_string();
        }
        TEXT => {
            let all: Vec<Live> = alone().cloned().collect();
            let lost = match all.len() - 1 {
                0 => String::new(),
                n => format!(" ({n} concurrent writes lost)"),
            };
            return format!("{}{lost}", as_text(&last(&all)));
        }
        TEXTS => {
            let texts: BTreeSet<String> = alone().map(text).collect();
            texts
                .iter()
                .map(|text| as_item(text).into_owned())
                .collect()
        }
        _ => {
            let item = |(name, there): (&Option<String>, &Vec<Live>)| {
                let name = name.as_deref().unwrap_or_default();
                match shape {
                    FIELDS => format!("{}={}", as_field(name), as_item(&last(there))),
                    COUNTS => format!("{}={}", as_field(name), sum(there)),
                    _ => as_item(name).into_owned(),
                }
            };
            elements.iter().map(item).collect()
        }
    };
    format!("{{{}}}", items.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writes_follow_crdt_semantics() {
        let mut implied = ExpectedState::default();
        implied.line(0, "add n 5").unwrap();
        implied.line(0, "insert s x").unwrap();
        implied.record_sync(&[0, 1]);
        implied.line(0, "reset n").unwrap();
        implied.line(1, "add n 3").unwrap();
        implied.line(0, "remove s x").unwrap();
        implied.line(1, "insert s x").unwrap();
        implied.line(0, "set r one").unwrap();
        implied.line(1, "set r two").unwrap();
        implied.line(0, "put f k one").unwrap();
        implied.line(1, "put f k two").unwrap();
        implied.line(0, "assign m b").unwrap();
        implied.line(1, "assign m a").unwrap();
        implied.record_sync(&[0, 1]);
        let values = implied.values();
        assert_eq!(values["n"], "pn_counter 3");
        assert_eq!(values["s"], "or_set<str> {x}");
        assert_eq!(values["r"], "lww_register two (1 concurrent writes lost)");
        assert_eq!(values["f"], "lww_map<str> {k=two}");
        assert_eq!(values["m"], "mv_register {a, b}");
        implied.line(0, "delete r").unwrap();
        implied.line(1, "add r 1").unwrap();
        assert_eq!(implied.values()["r"], "pn_counter 1");
    }

    #[test]
    fn compound_commands_apply_each_part() {
        let mut implied = ExpectedState::default();
        implied.line(0, "insert ready job").unwrap();
        implied
            .line(0, "together remove ready job ; insert taken job")
            .unwrap();
        let values = implied.values();
        assert_eq!(values.get("ready"), None);
        assert_eq!(values["taken"], "or_set<str> {job}");
        for line in [
            "expire taken 5",
            "together add a 1 ; expire a 5",
            "repeat 2 own a b",
        ] {
            let error = implied.line(0, line).unwrap_err();
            assert!(
                error.to_string().contains("depends on timing"),
                "{line}: {error}"
            );
        }
    }

    /// The model must parse whitespace, quotes and numbers exactly as a node does.
    #[test]
    fn commands_are_parsed_as_on_a_node() {
        let mut implied = ExpectedState::default();
        for line in [
            "add\thits\t9223372036854775807",
            "add hits 9223372036854775807",
            "insert cart\tapple",
            "insert cart \"a, b\"",
            "set \"my motd\"  two  blanks",
        ] {
            implied.line(0, line).unwrap();
        }
        let values = implied.values();
        assert_eq!(values["hits"], "pn_counter 18446744073709551614");
        assert_eq!(values["cart"], "or_set<str> {\"a, b\", apple}");
        assert_eq!(values["my motd"], "lww_register two  blanks");
    }

    /// Each command here would take minutes if the model compared every write with all earlier
    /// ones.
    #[test]
    fn many_writes_to_one_key_leave_the_last_value() {
        let mut implied = ExpectedState::default();
        for line in [
            "set motd hello-{i}",
            "add hits 1",
            "insert ids id-{i}",
            "remove ids id-{i}",
        ] {
            implied.line(0, &format!("repeat 100000 {line}")).unwrap();
        }
        let values = implied.values();
        assert_eq!(values["motd"], "lww_register hello-99999");
        assert_eq!(values["hits"], "pn_counter 100000");
        assert_eq!(values.len(), 2);
    }
}
