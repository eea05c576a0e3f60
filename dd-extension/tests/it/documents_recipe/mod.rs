//! The program of `docs/documents.md`, as printed there.

mod removed_data;
mod tests;

use std::time::{Duration, UNIX_EPOCH};

use dd_extension::documents::{DocumentError, Documents};
use dd_extension::types::{Causal, LwwMap, ReplicaId, SyncError, Timestamp};
use dd_extension::{Consistency, Error, ErrorKind, Store, StoreConfig, Token};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

type Tasks = LwwMap<String, bool>;

/// What each process of the service creates when it starts.
struct Service {
    store: Store,
    lists: Documents<Tasks>,
}

/// An authenticated device, which may read `list`.
#[derive(Clone, Copy)]
struct Caller {
    list: &'static str,
    device: &'static str,
    may_write: bool,
}

/// The message for the device, and whether its edits were ignored.
type Response = (Vec<u8>, bool);
/// The HTTP status of a request that has failed.
type Status = u16;

impl Service {
    fn new(store: Store) -> Self {
        let (cache_size, max_size) = (256 << 20, 4 << 20);
        let lists = Documents::new(&store, "list/", cache_size).with_max_size(max_size);
        Self { store, lists }
    }

    /// Answers a request. If a notification has caused it, `token` is that notification's.
    async fn respond(
        &self,
        caller: Caller,
        request: Vec<u8>,
        token: Option<&Token>,
    ) -> Result<Response, Status> {
        if let Some(token) = token {
            let caught_up = self.store.caught_up_to(token).await;
            caught_up.map_err(|error| status(error.kind()))?;
        }
        let response = sync(&self.lists, caller, &request).await;
        // Don't report an edit or a delete before it can survive this node's crash.
        let confirmed = self.store.confirmed_seen(Consistency::majority()).await;
        confirmed.map_err(|error| status(error.kind()))?;
        response.map_err(|error| match error {
            DocumentError::OtherDocument => 409,
            DocumentError::Deleted => 410,
            DocumentError::RequestTooLarge { .. } | DocumentError::TooLarge { .. } => 413,
            error => status(error.kind()),
        })
    }

    /// Answers the load balancer's probe. Without a majority, this node would fail all requests.
    async fn is_healthy(&self) -> bool {
        self.store.is_ready() && self.store.refreshed(Consistency::majority()).await.is_ok()
    }
}

async fn sync(
    lists: &Documents<Tasks>,
    by: Caller,
    request: &[u8],
) -> Result<Response, DocumentError> {
    if by.may_write {
        match lists.sync(by.list, by.device, request).await {
            // The device still gets the edits of others.
            Err(DocumentError::TooLarge { .. }) => {}
            response => return Ok((response?, false)),
        }
    }
    let response = lists.sync_read_only(by.list, by.device, request).await?;
    Ok((response.message, response.has_ignored_edits))
}

fn status(kind: ErrorKind) -> Status {
    match kind {
        ErrorKind::Unavailable | ErrorKind::Full | ErrorKind::Stopped => 503,
        ErrorKind::Invalid => 400,
        _ => 500,
    }
}

/// How a poll has ended. Show that to the user.
#[derive(Debug, PartialEq)]
enum Outcome {
    Synced,
    /// A viewer also gets this from a node that lags, and need not show it.
    EditsNotStored,
    TryLater,
}

/// Delays the next upload of edits that were refused. Reset it when the user removes something.
#[derive(Default)]
struct Backoff {
    delay: Duration,
    until: Option<Instant>,
}

impl Backoff {
    fn extend(&mut self) {
        self.delay = (2 * self.delay).clamp(Duration::from_secs(10), Duration::from_secs(600));
        self.until = Some(Instant::now() + self.delay);
    }
}

/// Runs on the device: after each edit, after a notification, and every few seconds. `send` is a
/// request to the load balancer, such as an HTTP POST.
async fn poll(
    tasks: &mut Causal<Tasks>,
    backoff: &mut Backoff,
    mut send: impl AsyncFnMut(Vec<u8>) -> Result<Response, Status>,
) -> Result<Outcome, Error> {
    let mut answers = 0;
    // A poll usually takes one or two requests.
    for _ in 0..8 {
        let is_waiting = backoff.until.is_some_and(|until| Instant::now() < until);
        let request = match is_waiting {
            true => tasks.poll_message("server"),
            false => tasks.sync_message("server"),
        };
        let (message, has_ignored_edits) = match send(request).await {
            Ok(response) => response,
            // The next request may reach another node.
            Err(503) => continue,
            Err(413) if !is_waiting => {
                backoff.extend();
                continue;
            }
            Err(status) => return Err(Error::other(format!("the service answered {status}"))),
        };
        match tasks.receive("server", &message) {
            Ok(()) | Err(SyncError::Rejected) => {}
            // The copies have diverged, or a captive portal has answered.
            Err(error) => return Err(error.into()),
        }
        if has_ignored_edits {
            backoff.extend();
        } else if !tasks.needs_sync("server") {
            *backoff = Backoff::default();
            return Ok(Outcome::Synced);
        }
        // A node that does not know this device yet only sends edits with its second answer.
        answers += 1;
        if has_ignored_edits || is_waiting && answers >= 2 {
            return Ok(Outcome::EditsNotStored);
        }
    }
    Ok(Outcome::TryLater)
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let cluster = dd_testkit::TestCluster::start(StoreConfig::default()).await;
    let [a, b, c] = ["a", "b", "c"].map(|node| Service::new(cluster.store(node)));
    assert!(a.is_healthy().await);
    // A real device takes a random ID at each start.
    let [mut phone, mut screen] = [1, 2].map(|id| Causal::<Tasks>::new(ReplicaId::new(id, 1)));
    let [writer, viewer] = [("phone", true), ("screen", false)].map(|(device, may_write)| Caller {
        list: "ann-1",
        device,
        may_write,
    });

    // The later of two concurrent writes wins, so a device passes its time.
    let millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let now = Timestamp::from_millis(millis as u64);
    phone.update_at(now, |tasks| tasks.insert("bread", &false))?;
    let send = async |request| a.respond(writer, request, None).await;
    let outcome = poll(&mut phone, &mut Backoff::default(), send).await?;
    assert_eq!(outcome, Outcome::Synced);

    // The service edits too. It notifies the screen with a token, so that any node can answer.
    let lists = b.lists.clone();
    let edit = spawn_blocking(move || lists.update("ann-1", |it| it.insert("milk", &false)));
    edit.await.map_err(Error::other)??;
    let token = Some(&b.store.token()?);
    let send = async |request| c.respond(viewer, request, token).await;
    poll(&mut screen, &mut Backoff::default(), send).await?;
    assert!(screen.view().contains_key("milk"));
    Ok(())
}
