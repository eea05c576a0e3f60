//! A Redis server without sockets, for tests that run in virtual time.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use dd_primary::{Primary, Upstream};
use dd_store::Store;
use tokio::io::{AsyncBufReadExt, BufReader, DuplexStream};
use tokio::sync::mpsc::{Receiver, channel};
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::config::RedisConfig;
use crate::scripts::Scripts;
use crate::server::SWEEP_INTERVAL;
use crate::server::connection::serve;
use crate::server::disk_watch::watch_disks;
use crate::server::gate::within_term;
use crate::state::clients::Socket;
use crate::state::session::Session;
use crate::state::shared::Shared;

/// Serves every stream from `incoming` as a Redis connection, until the channel is closed or the
/// store stops. This is internal and has no stable API.
#[doc(hidden)]
pub async fn serve_in_memory(store: Store, incoming: Receiver<DuplexStream>) {
    serve_ports_in_memory(store, incoming, None).await;
}

/// Like [`serve_in_memory`], and also serves the streams of a primary port. The caller runs its
/// election. This is internal and has no stable API.
#[doc(hidden)]
pub async fn serve_ports_in_memory(
    store: Store,
    mut incoming: Receiver<DuplexStream>,
    primary_port: Option<(Arc<Primary>, Receiver<DuplexStream>)>,
) {
    let (primary, for_primary) = primary_port.unzip();
    let mut for_primary = for_primary.unwrap_or_else(|| channel(1).1);
    let config = RedisConfig::default();
    let mut shared = Shared::new(store, &config, primary);
    let scripts = Scripts::new(config.script_time, &shared.memory);
    shared.scripts = Arc::new(scripts.always_inline());
    let shared = Arc::new(shared);
    let stopped = shared.raw.stopped();
    let serving = Arc::clone(&shared).serve_changed();
    tokio::pin!(stopped, serving);
    let mut connections = JoinSet::new();
    let disks = watch_disks(Arc::clone(&shared));
    connections.spawn(dd_host::inherit(async {
        disks.await;
        Ok(())
    }));
    let mut sweep = interval(SWEEP_INTERVAL);
    let mut last_id = 0;
    loop {
        // Poll in a fixed order, so that a test run can be reproduced from its seed.
        let (stream, is_for_primary) = tokio::select! {
            biased;
            () = &mut stopped => return,
            () = &mut serving => return,
            _ = sweep.tick() => {
                shared.sweep();
                continue;
            }
            _ = connections.join_next(), if !connections.is_empty() => continue,
            stream = incoming.recv() => (stream, false),
            Some(stream) = for_primary.recv() => (Some(stream), true),
        };
        let Some(stream) = stream else { return };
        last_id += 1;
        let connection = connect(Arc::clone(&shared), last_id, stream, is_for_primary);
        connections.spawn(dd_host::inherit(connection));
    }
}

async fn connect(
    shared: Arc<Shared>,
    id: u64,
    stream: DuplexStream,
    is_for_primary: bool,
) -> io::Result<()> {
    // The buffer only holds the byte that we peek at. Larger reads bypass it.
    let mut stream = BufReader::with_capacity(1, stream);
    let (mut stream, gate): (Box<dyn Upstream>, _) = match &shared.primary {
        Some(primary) if is_for_primary => {
            let first = stream.fill_buf().await?.first().copied();
            let first = first.ok_or(io::ErrorKind::UnexpectedEof)?;
            match primary.accept(Box::new(stream), first, None, || ()).await? {
                Some(admitted) => (admitted.stream, Some(admitted.gate)),
                None => return Ok(()),
            }
        }
        _ => (Box::new(stream), None),
    };
    let client = shared.clients.connect(id, Socket::default());
    let session = Session::new(shared, Arc::clone(&client), gate.clone());
    within_term(gate, &client, pin!(serve(&mut *stream, session))).await
}
