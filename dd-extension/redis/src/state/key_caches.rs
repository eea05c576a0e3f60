//! What a server remembers about keys between commands. None of it is replicated or persisted.

use std::sync::Arc;

use dd_redis_commands::keyspace::cursors::{MAX_CURSOR_BYTES, Scans};
use dd_redis_commands::keyspace::gaps::StalledOrigins;
use dd_redis_commands::keyspace::indexes::Indexes;
use dd_redis_commands::keyspace::recent_positions::{MAX_POSITION_BYTES, RecentPositions};
use dd_store::Store;

/// The indexes, scan cursors and stream positions that all clients share.
pub(crate) struct KeyCaches {
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) scans: Scans,
    pub(crate) stalled: StalledOrigins,
    pub(crate) recent_positions: Arc<RecentPositions>,
}

impl KeyCaches {
    pub(crate) fn new(store: &Store) -> Self {
        let indexes = Arc::new(Indexes::default());
        store.by_bytes().register_cache(&indexes);
        let table_size = |max| store.by_bytes().table_size(max);
        Self {
            indexes,
            scans: Scans::new(table_size(MAX_CURSOR_BYTES)),
            stalled: StalledOrigins::default(),
            recent_positions: Arc::new(RecentPositions::new(table_size(MAX_POSITION_BYTES))),
        }
    }
}
