//! A service for documents, as the manual has it, with a minimal protocol instead of HTTP.
//!
//! A connection carries one request: a line with the names of the document and the device, and then
//! the sync message. The response is a [`Status`] byte, and then the message.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::spawn;

use anyhow::{Context, Result, bail};
use clap::Args;
use dd_extension::documents::{DocumentError, Documents};
use dd_extension::types::{Crdt, OrMap, OrSet, PnCounterMap};
use dd_extension::{
    Cluster, ClusterConfig, Consistency, DistributedData, Identity, Key, Store, StoreConfig,
};
use tokio::runtime::{Handle, Runtime};

/// The tags of each card.
pub(super) type Board = OrMap<u32, OrSet<String>>;

/// A set below 24 maps. A decoded element has its whole path, so this is the most costly to decode.
pub(super) type Deep = Below24<OrSet<u32>>;
pub(super) type DeepCounters = Below24<PnCounterMap<u32>>;
type Below24<T> = Eight<Eight<Eight<T>>>;
type Eight<T> = Two<Two<Two<Two<T>>>>;
type Two<T> = OrMap<u8, OrMap<u8, T>>;
/// The start of the names of the documents that have the type [`Deep`].
pub(super) const DEEP: &str = "deep-";
/// Like [`DEEP`], for the documents that have the default size limit.
pub(super) const DEFAULT_LIMIT: &str = "default-";
/// The name of the document that has the type [`DeepCounters`].
pub(super) const COUNTERS: &str = "counters";

pub(super) const MAX_SIZE: usize = 4_000_000;
const CACHE_SIZE: usize = 64 << 20;

static DD: DistributedData = DistributedData::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Stored,
    /// The request was answered, but its edits exceed the size limit.
    Ignored,
    /// The request was not answered, because of its length or its names.
    TooLarge,
    /// The request was not answered, because the copy belongs to another document.
    OtherDocument,
}

/// Sends `message` to the node at `address`, and returns the status and the rest of the response.
pub(super) fn request(
    address: SocketAddr,
    head: &str,
    message: &[u8],
) -> Result<(Status, Vec<u8>)> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(&[head.as_bytes(), b"\n", message].concat())?;
    stream.shutdown(Shutdown::Write)?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    let all = [
        Status::Stored,
        Status::Ignored,
        Status::TooLarge,
        Status::OtherDocument,
    ];
    match response
        .split_first()
        .and_then(|(it, rest)| Some((all.get(usize::from(*it))?, rest)))
    {
        Some((status, rest)) => Ok((*status, rest.to_vec())),
        None => bail!("the node at {address} did not answer"),
    }
}

/// Run one node of `documents`. Carries out each line of input, and prints the bytes sent to peers
#[derive(Debug, Args)]
pub(crate) struct DocumentsNode {
    name: String,
    listen: SocketAddr,
    devices: SocketAddr,
    seed: Option<SocketAddr>,
}

impl DocumentsNode {
    pub(crate) fn run(self) -> Result<()> {
        let runtime = Runtime::new()?;
        let (_cluster, store) = runtime.block_on(self.start())?;
        let boards = Documents::new(&store, "board/", CACHE_SIZE).with_max_size(MAX_SIZE);
        let (listener, handle) = (TcpListener::bind(self.devices)?, runtime.handle().clone());
        let deep = Documents::new(&store, "deep/", CACHE_SIZE).with_max_size(MAX_SIZE);
        let counters = Documents::new(&store, "counters/", CACHE_SIZE).with_max_size(MAX_SIZE);
        let default = Documents::new(&store, "default/", CACHE_SIZE);
        let service = (store.clone(), boards.clone(), [deep, default], counters);
        spawn(move || {
            for stream in listener.incoming() {
                let (store, boards, [deep, default], counters) = service.clone();
                let handle = handle.clone();
                let serve = move || {
                    let mut stream = stream?;
                    let (mut reader, mut head) = (BufReader::new(&stream), String::new());
                    reader.read_line(&mut head)?;
                    let (status, response) = if head.starts_with(DEEP) {
                        respond::<Deep>(&handle, &deep, &head, reader)?
                    } else if head.starts_with(DEFAULT_LIMIT) {
                        respond::<Deep>(&handle, &default, &head, reader)?
                    } else if head.starts_with(COUNTERS) {
                        respond::<DeepCounters>(&handle, &counters, &head, reader)?
                    } else {
                        respond::<Board>(&handle, &boards, &head, reader)?
                    };
                    handle.block_on(store.confirmed_seen(Consistency::majority()))?;
                    anyhow::Ok(stream.write_all(&[&[status as u8], &response[..]].concat())?)
                };
                spawn(|| serve().inspect_err(|error| eprintln!("{error:#}")));
            }
        });
        for line in std::io::stdin().lines() {
            match Vec::from_iter(line?.splitn(3, ' '))[..] {
                [""] => {}
                ["adopt", name, old_key] => boards.adopt(name, old_key)?,
                ["copy", from, to] => runtime.block_on(boards.merge(to, &boards.save(from)?))?,
                ["export", name, file] => std::fs::write(file, boards.save(name)?)?,
                ["lose", name] => _ = store.delete(&Key::<()>::of(format!("board/{name}")))?,
                ref order => bail!("unknown order {order:?}"),
            }
            runtime.block_on(store.confirmed_seen(Consistency::All))?;
            let sent = store.status()?.replica.counts.sent;
            println!(
                "{}",
                sent.kinds().iter().map(|(_, it)| it.bytes).sum::<u64>()
            );
        }
        Ok(())
    }

    async fn start(&self) -> Result<(Cluster, Store)> {
        let identity = Identity::dev(&"documents".parse()?, &self.name.parse()?, "a secret")?;
        let config = ClusterConfig::new(self.listen).identity(identity);
        let cluster = match self.seed {
            Some(seed) => Cluster::join(config.seed(seed.to_string())).await?,
            None => Cluster::bootstrap(config).await?,
        };
        let store = DD.start(&cluster, StoreConfig::default()).await?;
        store.ready().await?;
        Ok((cluster, store))
    }
}

fn respond<T: Crdt>(
    runtime: &Handle,
    boards: &Documents<T>,
    head: &str,
    mut stream: impl Read,
) -> Result<(Status, Vec<u8>)> {
    let mut request = Vec::new();
    let (name, device) = head.split_once(' ').context("no device")?;
    let max = boards.max_request_size() as u64;
    (&mut stream).take(max).read_to_end(&mut request)?;
    if std::io::copy(&mut stream, &mut std::io::sink())? > 0 {
        return Ok((Status::TooLarge, Vec::new()));
    }
    match runtime.block_on(boards.sync(name, device, &request)) {
        Err(DocumentError::TooLarge { .. }) => {}
        Err(DocumentError::OtherDocument) => return Ok((Status::OtherDocument, Vec::new())),
        response => return Ok((Status::Stored, response?)),
    }
    match runtime.block_on(boards.sync_read_only(name, device, &request)) {
        Err(DocumentError::TooLarge { .. }) => Ok((Status::TooLarge, Vec::new())),
        response => Ok((Status::Ignored, response?.message)),
    }
}
