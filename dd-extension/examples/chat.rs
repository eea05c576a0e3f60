//! A chat service with presence, and a test that partitions its three nodes.
//!
//! `cargo run -p dd-extension --example chat` starts one node and says hello.
//! `cargo test -p dd-extension --example chat` runs the test.

use dd_extension::types::List;
use dd_extension::{Cluster, ClusterConfig, DistributedData, Error, Identity, Keys};
use dd_extension::{Presence, PresenceGuard, Store, StoreConfig};

const ONLINE: Presence = Presence::with_prefix("present/");
const MESSAGES: Keys<List<String>> = Keys::with_prefix("messages/");

/// A user's connection to a room. The user is online until it is dropped.
struct Session {
    store: Store,
    room: String,
    user: String,
    _online: PresenceGuard,
}

impl Session {
    fn join(store: &Store, room: &str, user: &str) -> Result<Self, Error> {
        Ok(Self {
            _online: ONLINE.track(store, room, user)?,
            store: store.clone(),
            room: room.to_owned(),
            user: user.to_owned(),
        })
    }

    fn say(&self, text: &str) -> Result<(), Error> {
        let line = format!("{}: {text}", self.user);
        let key = MESSAGES.key(&self.room);
        self.store.update(&key, |lines| lines.push_back(&line))?;
        Ok(())
    }

    fn history(&self) -> Result<Vec<String>, Error> {
        let lines = self.store.get(&MESSAGES.key(&self.room))?;
        Ok(lines.view().iter().collect::<Result<_, _>>()?)
    }

    fn online(&self) -> Result<Vec<String>, Error> {
        Ok(ONLINE.list(&self.store, &self.room)?.into_keys().collect())
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    static DD: DistributedData = DistributedData::new();
    let identity = Identity::dev(&"chat".parse()?, &"a".parse()?, "a secret")?;
    let config = ClusterConfig::new("127.0.0.1:0".parse()?).identity(identity);
    let cluster = Cluster::bootstrap(config).await?;
    let store = DD.start(&cluster, StoreConfig::default()).await?;
    let ann = Session::join(&store, "lobby", "ann")?;
    ann.say("hello")?;
    println!("{:?} can read {:?}", ann.online()?, ann.history()?);
    Ok(DD.stop().await?)
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_keep_chatting() -> Result<(), Error> {
    use dd_extension::PresenceChange::{Joined, Left};

    let mut cluster = dd_testkit::TestCluster::start(StoreConfig::default()).await;
    let ann = Session::join(&cluster.store("a"), "lobby", "ann")?;
    let mut lobby = ONLINE.subscribe(&cluster.store("b"), "lobby")?;
    assert_eq!(lobby.next().await, Some(Joined("ann".into())));
    let cid = Session::join(&cluster.store("c"), "lobby", "cid")?;
    assert_eq!(lobby.next().await, Some(Joined("cid".into())));

    cluster.isolate("c");
    ann.say("anyone there?")?;
    cid.say("hello?")?;
    assert_eq!(lobby.next().await, Some(Left("cid".into())));
    assert_eq!(ann.online()?, ["ann"]);
    assert_eq!(cid.history()?, ["cid: hello?"]);

    cluster.heal();
    assert_eq!(lobby.next().await, Some(Joined("cid".into())));
    cluster.converged().await;
    assert_eq!(cid.online()?, ["ann", "cid"]);
    assert_eq!(ann.history()?.len(), 2);
    assert_eq!(ann.history()?, cid.history()?);
    Ok(())
}
