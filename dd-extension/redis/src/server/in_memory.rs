//! A Redis server without sockets, for tests that run in virtual time.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dd_store::{Store, host};
use tokio::io::DuplexStream;
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::config::RedisConfig;
use crate::scripts::Scripts;
use crate::server::SWEEP_INTERVAL;
use crate::server::connection::serve;
use crate::state::session::Session;
use crate::state::shared::Shared;

/// Serves every stream from `incoming` as a Redis connection, until the channel is closed or the
/// store stops. This is internal and has no stable API.
#[doc(hidden)]
pub async fn serve_in_memory(store: Store, mut incoming: Receiver<DuplexStream>) {
    let config = RedisConfig::default();
    let mut shared = Shared::new(store, &config);
    let scripts = Scripts::new(config.script_time, &shared.memory);
    shared.scripts = Arc::new(scripts.always_inline());
    let shared = Arc::new(shared);
    let stopped = shared.store.by_bytes().stopped();
    let serving = Arc::clone(&shared).serve_changed();
    tokio::pin!(stopped, serving);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut connections = JoinSet::new();
    let mut sweep = interval(SWEEP_INTERVAL);
    let mut last_id = 0;
    loop {
        // Poll in a fixed order, so that a test run can be reproduced from its seed.
        tokio::select! {
            biased;
            () = &mut stopped => return,
            () = &mut serving => return,
            _ = sweep.tick() => shared.sweep(),
            _ = connections.join_next(), if !connections.is_empty() => {}
            stream = incoming.recv() => {
                let Some(stream) = stream else { return };
                last_id += 1;
                let client = shared.clients.connect(last_id, None);
                let session = Session::new(Arc::clone(&shared), client);
                connections.spawn(host::inherit(serve(stream, session, address)));
            }
        }
    }
}
