//! The program of `docs/documents.md`, as printed there.

mod removed_data;
mod tests;

use std::time::{Duration, UNIX_EPOCH};

use dd_extension::documents::{DocumentError, Documents};
use dd_extension::types::{Causal, LwwMap, ReplicaId, SyncError, Timestamp};
use dd_extension::{BarrierError, Consistency, Error, Store, StoreConfig, Token};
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
    ) -> Result<Response, Error> {
        if let Some(token) = token {
            self.store.caught_up_to(token).await?;
        }
        let lists = self.lists.clone();
        let response = spawn_blocking(move || sync(&lists, caller, &request)).await;
        // Don't report an edit or a delete before it can survive this node's crash.
        self.store.confirmed_seen(Consistency::majority()).await?;
        Ok(response.map_err(Error::other)??)
    }

    /// Answers the load balancer's probe. Without a majority, this node would fail all requests.
    async fn is_healthy(&self) -> bool {
        self.store.is_ready() && self.store.refreshed(Consistency::majority()).await.is_ok()
    }
}

fn sync(lists: &Documents<Tasks>, by: Caller, request: &[u8]) -> Result<Response, DocumentError> {
    if by.may_write {
        match lists.sync(by.list, by.device, request) {
            // The device still gets the edits of others.
            Err(DocumentError::TooLarge { .. }) => {}
            response => return Ok((response?, false)),
        }
    }
    let response = lists.sync_read_only(by.list, by.device, request)?;
    Ok((response.message, response.has_ignored_edits))
}

/// Returns `true` if another node may succeed. Over HTTP, that is the status 503.
fn is_unavailable(error: &Error) -> bool {
    use DocumentError::{NotReady, Store};
    error.downcast_ref::<BarrierError>().is_some()
        || matches!(error.downcast_ref(), Some(NotReady | Store(_)))
}

/// Returns `true` if the request was refused for its size. Over HTTP, that is the status 413.
fn is_too_large(error: &Error) -> bool {
    use DocumentError::{RequestTooLarge, TooLarge};
    matches!(
        error.downcast_ref(),
        Some(RequestTooLarge { .. } | TooLarge { .. })
    )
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
    mut send: impl AsyncFnMut(Vec<u8>) -> Result<Response, Error>,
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
            Err(error) if is_unavailable(&error) => continue,
            Err(error) if is_too_large(&error) && !is_waiting => {
                backoff.extend();
                continue;
            }
            response => response?,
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

    // Without the time, the service would win against every concurrent write of a device.
    let millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let now = Timestamp::from_millis(millis as u64);
    phone.update_at(now, |tasks| tasks.insert("bread", &false))?;
    let send = async |request| a.respond(writer, request, None).await;
    let outcome = poll(&mut phone, &mut Backoff::default(), send).await?;
    assert_eq!(outcome, Outcome::Synced);

    // The service edits too. It notifies the screen with a token, so that any node can answer.
    b.lists.update("ann-1", |it| it.insert("milk", &false))?;
    let token = Some(&b.store.token()?);
    let send = async |request| c.respond(viewer, request, token).await;
    poll(&mut screen, &mut Backoff::default(), send).await?;
    assert!(screen.view().contains_key("milk"));
    Ok(())
}
