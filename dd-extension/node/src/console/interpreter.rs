//! Executes command lines against a running node and prints the responses.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dd_lines::command::{USAGE, repeated};
use dd_lines::words::as_word;
use dd_lines::{Command, parse};
use dd_store::types::{Crdt, PnCounter, Shape};
use dd_store::{Consistency, Key, Keys, Store, StoreError};
use tokio::task::JoinHandle;

use super::status::{members, status};
use super::write::{write, write_together};
use crate::error::Failure;
use crate::node::running::Running;
use crate::node::value::{Counts, Fields, Tags, Text, Texts, describe};
use crate::process::output::print_line;

/// Maximum number of keys that the `keys` command prints.
const MAX_LISTED_KEYS: usize = 10_000;

/// The response to a successful command.
struct Response {
    text: String,
    /// A warning about an effect that the user may not have intended.
    warning: Option<String>,
}

impl<T: Into<String>> From<T> for Response {
    fn from(text: T) -> Self {
        let (text, warning) = (text.into(), None);
        Self { text, warning }
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        match &self.warning {
            Some(warning) => write!(f, " ({warning})"),
            None => Ok(()),
        }
    }
}

/// The command interpreter: a running node and the keys being watched.
pub(crate) struct Interpreter {
    running: Arc<Running>,
    watched: BTreeMap<String, Vec<JoinHandle<()>>>,
    /// Number of lines that got an error response.
    failures: u64,
}

/// Formats the warning that `key` now holds type `new` in addition to `others`.
fn type_conflict_warning(key: &str, others: &[&Shape], new: &Shape) -> String {
    let others: Vec<String> = others.iter().map(ToString::to_string).collect();
    let (key, others) = (as_word(key), others.join(", "));
    format!("{key} now holds a {new} in addition to {others}; `delete {key}` deletes all of them")
}

fn is_not_ready(error: &Failure) -> bool {
    matches!(error.downcast_ref(), Some(StoreError::NotReady))
}

impl Interpreter {
    pub(crate) fn new(running: Arc<Running>) -> Self {
        Self {
            running,
            watched: BTreeMap::new(),
            failures: 0,
        }
    }

    /// Returns the number of lines that got an error response.
    pub(crate) fn failures(&self) -> u64 {
        self.failures
    }

    /// Prints the response to a line that is invalid or failed.
    pub(crate) async fn reject(&mut self, message: String) {
        self.failures += 1;
        print_line(format!("error {message}")).await;
    }

    async fn print_failure(&mut self, error: &Failure) {
        self.reject(error.to_string()).await;
    }

    /// Runs `line` and prints the response. Returns false if the node should stop.
    pub(crate) async fn execute(&mut self, line: &str) -> bool {
        if line.split_whitespace().eq(["leave", "--force"]) {
            return self.leave(true).await;
        }
        match parse(line) {
            Ok(None) => {}
            Ok(Some(Command::Quit)) => {
                print_line("ok bye".to_owned()).await;
                return false;
            }
            Ok(Some(Command::Leave)) => return self.leave(false).await,
            Ok(Some(Command::Renew)) => match self.running.renew().await {
                Ok(renewed) => {
                    let seconds = renewed.valid_for.as_secs();
                    print_line(format!("ok valid for {seconds} s{}", renewed.options)).await;
                }
                Err(error) => self.print_failure(&error).await,
            },
            Ok(Some(command)) => match self.run(command).await {
                Ok(response) => print_line(format!("ok {response}")).await,
                Err(error) => self.print_failure(&error).await,
            },
            Err(error) => self.reject(error.to_string()).await,
        }
        true
    }

    /// Runs the `leave` command. Returns true if it was refused and the node keeps running.
    async fn leave(&mut self, force: bool) -> bool {
        let left = self.running.leave(force).await;
        match &left {
            Ok(()) => print_line("ok left".to_owned()).await,
            Err(error) => self.print_failure(error).await,
        }
        left.is_err()
    }

    async fn run(&mut self, command: Command) -> Result<Response, Failure> {
        if command.writes().is_some() || matches!(command, Command::Together(_)) {
            self.running.store.wait_for_room().await?;
        }
        Ok(Response::from(match command {
            Command::Repeat(times, line) => {
                let mut warning = None;
                for i in 0..times {
                    let response = Box::pin(self.run(repeated(&line, i)?)).await?;
                    warning = warning.or(response.warning);
                    // Yield, so that outgoing pushes and incoming frames are processed.
                    if i % 64 == 63 {
                        tokio::task::yield_now().await;
                    }
                }
                let text = format!("{times} times");
                return Ok(Response { text, warning });
            }
            Command::Members => members(&self.running.cluster),
            Command::RemoveMember(name) => {
                let node = name.parse()?;
                self.running.remove_member(&node).await?;
                format!("removed {node}")
            }
            Command::Ready => {
                self.running.store.ready().await?;
                "ready".to_owned()
            }
            Command::Confirm => {
                self.running
                    .store
                    .confirmed(Consistency::majority())
                    .await?;
                "confirmed".to_owned()
            }
            Command::Refresh => {
                self.running
                    .store
                    .refreshed(Consistency::majority())
                    .await?;
                "refreshed".to_owned()
            }
            Command::Persist => {
                self.running.store.persisted().await?;
                "persisted".to_owned()
            }
            Command::Backup(folder) => {
                self.running.store.backup(&folder).await?;
                format!("everything is in {}", as_word(&folder))
            }
            Command::Help => {
                for (_, usage, what) in USAGE {
                    print_line(format!("     {usage:<32} {what}")).await;
                }
                format!("{} commands", USAGE.len())
            }
            command => {
                return self.run_once_loaded(command).await;
            }
        }))
    }

    /// Runs `command`. If the store refuses it during a load, runs it again once the node is ready.
    async fn run_once_loaded(&mut self, command: Command) -> Result<Response, Failure> {
        let node = Arc::clone(&self.running);
        if !node.store.is_ready() {
            match node.with_store(|_| self.run_at_once(command.clone())).await {
                Err(error) if is_not_ready(&error) => node.store.ready().await?,
                result => return result,
            }
        }
        node.with_store(|_| self.run_at_once(command)).await
    }

    /// Runs a command that waits for nothing but the replica lock.
    fn run_at_once(&mut self, command: Command) -> Result<Response, Failure> {
        Ok(Response::from(match command {
            Command::Get(key) => {
                let values = describe(&self.running.store, &key)?;
                let nothing = values.is_empty();
                if nothing {
                    "nothing".to_owned()
                } else {
                    values.join(" | ")
                }
            }
            Command::Watch(key) => self.watch(key)?,
            Command::Unwatch(key) => {
                let tasks = self.watched.remove(&key).unwrap_or_default();
                tasks.iter().for_each(JoinHandle::abort);
                if tasks.is_empty() {
                    "was not watched".to_owned()
                } else {
                    as_word(&key).into_owned()
                }
            }
            Command::Keys(prefix) => self.keys(&prefix)?,
            Command::Status => status(&self.running.store)?,
            Command::Quit => "bye".to_owned(),
            Command::Together(commands) => {
                let keys = commands.iter().filter_map(Command::writes);
                return self.write(keys, |store| write_together(store, &commands));
            }
            Command::Deadline(key) => self.deadline(&key)?,
            Command::ExpireAll(prefix, seconds) => {
                let (keys, ttl) = (
                    Keys::<Tags>::of(prefix),
                    Duration::from_secs(seconds.into()),
                );
                let count = self.running.store.expire_all(&keys, ttl)?;
                format!("keys that got a TTL: {count}")
            }
            Command::Own(prefix, rest) => {
                let keys = Keys::<Tags>::owned_of(prefix);
                as_word(self.running.store.own(&keys, rest)?.as_str()).into_owned()
            }
            one => return self.write(one.writes().into_iter(), |store| write(store, &one)),
        }))
    }

    /// Runs `write`, and adds a warning if it gave one of `keys` an additional type.
    fn write<'k>(
        &self,
        keys: impl Iterator<Item = &'k str> + Clone,
        write: impl FnOnce(&Store) -> Result<String, StoreError>,
    ) -> Result<Response, Failure> {
        let before: Vec<_> = keys
            .clone()
            .map(|key| self.running.store.shapes(key))
            .collect();
        let text = write(&self.running.store)?;
        let warning = keys.zip(before).find_map(|(key, before)| {
            let (before, now) = (before.ok()?, self.running.store.shapes(key).ok()?);
            let new = now.iter().find(|shape| !before.contains(shape))?;
            let others: Vec<_> = before.iter().filter(|shape| now.contains(shape)).collect();
            (!others.is_empty()).then(|| type_conflict_warning(key, &others, new))
        });
        Ok(Response { text, warning })
    }

    /// Formats the time remaining until `key` expires. Scripts rely on the wording of replies to
    /// line commands, so it must not change.
    fn deadline(&self, key: &str) -> Result<String, StoreError> {
        let Some(at) = self.running.store.deadline(&Key::<Tags>::of(key))? else {
            return Ok("none".to_owned());
        };
        Ok(match at.duration_since(SystemTime::now()) {
            Ok(left) => format!("in {:.1} s", left.as_secs_f64()),
            Err(_) => "it is over".to_owned(),
        })
    }

    /// Subscribes to `key` for every type that commands can write.
    fn watch(&mut self, key: String) -> Result<String, Failure> {
        if self.watched.contains_key(&key) {
            return Ok("watched already".to_owned());
        }
        let tasks = vec![
            self.watch_as::<PnCounter>(&key)?,
            self.watch_as::<Tags>(&key)?,
            self.watch_as::<Text>(&key)?,
            self.watch_as::<Texts>(&key)?,
            self.watch_as::<Fields>(&key)?,
            self.watch_as::<Counts>(&key)?,
        ];
        let response = format!("watching {}", as_word(&key));
        self.watched.insert(key, tasks);
        Ok(response)
    }

    fn watch_as<T: Crdt>(&self, key: &str) -> Result<JoinHandle<()>, StoreError> {
        let mut changes = self
            .running
            .store
            .subscribe(&Key::<T>::of(key))?
            .expecting_other_types();
        let (store, key) = (self.running.store.clone(), key.to_owned());
        Ok(tokio::spawn(async move {
            while let Some(change) = changes.next().await {
                if change.is_initial() && change.is_gone() {
                    continue;
                }
                let Ok(values) = describe(&store, &key) else {
                    break;
                };
                let missed = match change.missed() {
                    0 => String::new(),
                    n => format!(" ({n} changes in between)"),
                };
                let gone = values.is_empty();
                let now = if gone {
                    "nothing".to_owned()
                } else {
                    values.join(" | ")
                };
                print_line(format!("change {} {now}{missed}", as_word(&key))).await;
            }
        }))
    }

    fn keys(&self, prefix: &str) -> Result<String, StoreError> {
        let keys = self.running.store.all_keys(prefix).take(MAX_LISTED_KEYS);
        let all: Vec<String> = keys.collect::<Result<_, _>>()?;
        let words: Vec<_> = all.iter().map(|key| as_word(key)).collect();
        let more = if all.len() >= MAX_LISTED_KEYS {
            " and more"
        } else {
            ""
        };
        Ok(format!("{} keys{more}: {}", all.len(), words.join(" ")))
    }
}
