//! The questions in a fixture's answers. Some of them write.
//!
//! Redis commands are in upper case, and calls of the library in lower case. The fixtures contain
//! these questions, so each must keep its meaning.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use dd_extension::documents::{DocumentError, Documents};
use dd_extension::tower::Sessions;
use dd_extension::types::{Causal, LwwMap, PnCounter, ReplicaId, Timestamp};
use dd_extension::{Budgets, Key, Role, Store};
use tower_sessions::{SessionStore, session_store};

use crate::node::Node;
use crate::{redis, values};

pub(crate) const TICKETS: Budgets = Budgets::stock("tickets/");
/// The answer to a write that returns nothing.
const DONE: &str = "done";

type Tasks = LwwMap<String, bool>;

/// Returns the answer of `node` to `question`.
pub(crate) async fn ask(node: &Node, question: &str) -> String {
    if question.starts_with(char::is_uppercase) {
        return redis::call(node, question).await;
    }
    let store = &node.store;
    match Vec::from_iter(question.split(' '))[..] {
        ["value", name] => values::read(store, name),
        ["edit", name, n] => edit(store, name, n.parse().unwrap()),
        ["deadline", key] => deadline(store, key),
        ["budget", name] => budget(store, name),
        ["spend", name, units] => spend(store, name, units.parse().unwrap()).await,
        ["session", id] => session(store, id).await,
        ["logout", id] => logout(store, id).await,
        ["primary"] => primary(store).await,
        ["campaign", role] => campaign(store, role).await,
        ["document", name] => document(store, name),
        ["sync", name, device, task] => sync(store, name, device.parse().unwrap(), task).await,
        _ => panic!("unknown question: {question}"),
    }
}

fn edit(store: &Store, name: &str, n: u8) -> String {
    values::edit(store, name, n);
    DONE.to_owned()
}

/// Returns the deadline of `key`, which can have any type, in seconds since 1970.
fn deadline(store: &Store, key: &str) -> String {
    let deadline = store.deadline(&Key::<PnCounter>::of(key)).unwrap();
    let seconds = deadline.map(|at| at.duration_since(UNIX_EPOCH).unwrap().as_secs());
    format!("{seconds:?}")
}

/// Returns how many units of the stock `name` are left.
fn budget(store: &Store, name: &str) -> String {
    format!("{:?}", store.budgets(&TICKETS).unwrap().left(name).unwrap())
}

/// Spends `units` of the stock `name`, and gives back the rest of the lease.
async fn spend(store: &Store, name: &str, units: u64) -> String {
    let tickets = store.budgets(&TICKETS).unwrap();
    tickets.spend(name, units).await.unwrap();
    tickets.give_back().unwrap();
    DONE.to_owned()
}

/// Returns the data of the web session `id`, as JSON.
async fn session(store: &Store, id: &str) -> String {
    let record = Sessions::new(store).load(&id.parse().unwrap()).await;
    let data = unless_alone(record).flatten().map(|mut it| {
        it.data.remove("dd.request");
        BTreeMap::from_iter(it.data)
    });
    serde_json::to_string(&data).unwrap()
}

async fn logout(store: &Store, id: &str) -> String {
    let id = id.parse().unwrap();
    unless_alone(Sessions::new(store).delete(&id).await);
    DONE.to_owned()
}

/// Returns `None` if a session call has found no majority, as on a node that runs without the others
/// of its fixture. The node then does not have the session, or no longer.
fn unless_alone<T>(result: session_store::Result<T>) -> Option<T> {
    match result {
        Err(error) if error.to_string().contains("no majority") => None,
        result => Some(result.unwrap()),
    }
}

/// Returns the latest term of the primary port.
async fn primary(store: &Store) -> String {
    let term = store.term().await.term.unwrap();
    format!("term {} of {}, port {}", term.number, term.node, term.port)
}

/// Leads `role` for a moment, and returns the number of that term.
async fn campaign(store: &Store, role: &str) -> String {
    let leader = Role::of(role).campaign(store).await.unwrap();
    let token = leader.token().to_bytes();
    format!("term {}", u64::from_be_bytes(*token.first_chunk().unwrap()))
}

pub(crate) fn documents(store: &Store) -> Documents<Tasks> {
    Documents::new(store, "list/", 1 << 20)
}

/// Returns the tasks in the document `name`, or why it has none.
fn document(store: &Store, name: &str) -> String {
    match documents(store).get(name) {
        Ok(tasks) => values::list(
            tasks
                .view()
                .iter()
                .map(|(task, done)| (task, done.unwrap())),
        ),
        Err(DocumentError::Deleted) => "deleted".to_owned(),
        Err(error) => panic!("{name}: {error}"),
    }
}

/// Lets a new `device` add `task` and sync with the document `name`. Returns the device's tasks.
async fn sync(store: &Store, name: &str, device: u64, task: &str) -> String {
    let lists = documents(store);
    let mut tasks = Causal::<Tasks>::new(ReplicaId::new(device, 1));
    tasks
        .update_at(Timestamp::from_millis(1), |it| it.insert(task, &false))
        .unwrap();
    while tasks.needs_sync("server") {
        let request = tasks.sync_message("server");
        let response = lists
            .sync(name, &device.to_string(), &request)
            .await
            .unwrap();
        tasks.receive("server", &response).unwrap();
    }
    values::list(tasks.view().keys())
}
