//! What the store tells a server about the node, and what a server adds to the store's status.

use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use dd_gossip::{Database, Member};

use super::ByteStore;
use crate::error::StoreError;
use crate::state::diagnostics::{Contribution, Number, TwoSecrets};
use crate::state::disk::DiskStatus;
use crate::state::redis_stats::RedisStats;
use crate::state::reporters::Reporter;
use crate::state::source_link::SourceLink;

/// The state of the node and its cluster.
impl ByteStore {
    /// Returns whether this is the only node in the cluster.
    pub fn is_alone(&self) -> bool {
        self.0.inner.replica.blocking_read().is_alone()
    }

    /// Returns whether the stored subscriber counts cover all nodes. Read replicas can't write
    /// theirs. This takes no replica lock, and has no stable API.
    #[doc(hidden)]
    pub fn knows_all_subscribers(&self) -> bool {
        let membership = &self.0.inner.membership;
        membership.all_count_subscribers.load(Ordering::Relaxed)
            && membership.readers.lock().is_empty()
    }

    /// Returns the number of other nodes in the cluster.
    pub fn other_nodes(&self) -> usize {
        self.0
            .inner
            .replica
            .blocking_read()
            .nodes()
            .saturating_sub(1)
    }

    /// Returns the number of other members that this node is connected to.
    pub fn connected_members(&self) -> usize {
        self.0.inner.replica.blocking_read().connected_members()
    }

    /// Like [`connected_members`](Self::connected_members), as of the driver's last step. This
    /// takes no replica lock, and has no stable API.
    #[doc(hidden)]
    pub fn last_connected_members(&self) -> usize {
        self.0.inner.membership.connected.load(Ordering::Relaxed)
    }

    /// Returns what nodes need to reach each other, as a clause. This has no stable API.
    #[doc(hidden)]
    pub fn network_requirement(&self) -> &'static str {
        let health = self.0.inner.diagnostics.transport_health.lock();
        health.medium.requirement()
    }

    /// Returns since when no other node has been up. This takes no replica lock, and has no stable
    /// API.
    #[doc(hidden)]
    pub fn alone_since(&self) -> Option<SystemTime> {
        self.0.inner.membership.log.lock().alone_since()
    }

    /// Returns whether this node is partway through a long sync with a peer, and how many such
    /// syncs have started. During one, reads may see a write without the writes that it depends on.
    pub fn syncing(&self) -> (bool, u64) {
        self.0.inner.replica.blocking_read().syncing()
    }

    /// Returns the number of keys that this node has seen expire since it started.
    pub fn expired_keys(&self) -> u64 {
        self.0.inner.replica.blocking_read().counts().keys_expired
    }

    /// Returns the number of other live members. On a [read replica](crate::Cluster::read), returns
    /// the number of read replicas that it feeds.
    pub fn followers(&self) -> usize {
        let store = &self.0.inner;
        if store.is_reader {
            let readers = store.membership.readers.lock();
            return readers
                .iter()
                .filter(|reader| reader.source == store.node)
                .count();
        }
        let members = store.membership.members.lock();
        let is_there = |other: &&Member| other.node != store.node && other.state.is_alive();
        members.iter().filter(is_there).count()
    }

    /// Returns whether this [read replica](crate::Cluster::read) currently has a node to replicate
    /// from, or `None` if this node is a cluster member.
    pub fn is_fed(&self) -> Option<bool> {
        Some(matches!(self.source_link()?, SourceLink::Up { .. }))
    }

    /// Returns the state of this read replica's link, or `None` if this node is a cluster member.
    pub fn source_link(&self) -> Option<SourceLink> {
        let store = &self.0.inner;
        let link = || store.membership.source.lock().link(store.now());
        store.is_reader.then(link)
    }

    /// Returns the number of other nodes known to have all local writes.
    pub fn confirmed_now(&self) -> usize {
        let mut replica = self.0.inner.replica.blocking_write();
        let Ok(confirm) = replica.begin_confirm(1) else {
            return 0;
        };
        let holders = replica.confirmed_by(confirm).len();
        replica.end_confirm(confirm);
        holders.saturating_sub(1)
    }

    /// Returns whether other nodes confirm a write only once it is on their disk, as they do with
    /// [`Durability::Acknowledged`](crate::Durability::Acknowledged).
    pub fn confirms_from_disk(&self) -> bool {
        let disk = self.0.inner.disk.as_ref();
        disk.is_some_and(|disk| disk.confirms_from_disk)
    }

    /// Returns the number of keys that have an expiry time.
    pub fn ending_keys(&self) -> usize {
        self.0.inner.replica.blocking_read().expiring_key_count()
    }

    /// Returns the number of keys that have an expiry time in each database. Keys without a
    /// database's prefix count towards database 0.
    pub fn expiring_keys_by_database(&self) -> Vec<usize> {
        let replica = self.0.inner.replica.blocking_read();
        let counts = Database::all().map(|database| replica.expiring_key_count_in(database));
        let mut counts: Vec<usize> = counts.collect();
        counts[0] += replica.expiring_key_count() - counts.iter().sum::<usize>();
        counts
    }

    /// Returns only the disk part of [`Store::status`](crate::Store::status), for frequent polling.
    /// Returns `None` if the node has no data directory.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store is stopped.
    pub fn disk(&self) -> Result<Option<DiskStatus>, StoreError> {
        self.0.check_started()?;
        let store = &self.0.inner;
        Ok(DiskStatus::of(store, &store.replica.blocking_read()))
    }

    /// Returns whether the disks of all running members are known to fail. This has no stable API.
    #[doc(hidden)]
    pub async fn do_all_disks_fail(&self) -> bool {
        let store = &self.0.inner;
        if store.is_reader || !store.disk.as_ref().is_some_and(|disk| disk.is_sick()) {
            return false;
        }
        let _permit = store.replica.permit().await;
        let status = self.0.status();
        status.is_ok_and(|it| it.failing_disks().iter().all(|fails| *fails == Some(true)))
    }

    /// Returns whether the store is stopped.
    pub fn is_stopped(&self) -> bool {
        self.0.inner.is_stopped()
    }

    /// Returns whether the replica is loading, so that it may lack any key. This has no stable API.
    #[doc(hidden)]
    pub fn is_loading(&self) -> bool {
        self.0.inner.is_loading()
    }

    /// Waits until the store is stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let store = self.0.clone();
        async move {
            // This channel is also notified when the store stops.
            let mut ready = store.inner.lifecycle.readiness.subscribe();
            while !store.inner.is_stopped() && ready.changed().await.is_ok() {}
        }
    }
}

/// Additions to the status and metrics.
impl ByteStore {
    /// Includes the problems and metrics of `reporter` in the store's, until the caller drops it.
    #[doc(hidden)]
    pub fn add_reporter(&self, reporter: &Arc<impl Reporter + 'static>) {
        let mut reporters = self.0.inner.diagnostics.reporters.lock();
        reporters.retain(|it| it.strong_count() > 0);
        reporters.push(Arc::downgrade(reporter) as _);
    }

    /// Includes the statistics of `server` in the status and metrics, until the caller drops it.
    #[doc(hidden)]
    pub fn report_redis(&self, server: &Arc<impl RedisStats + 'static>) {
        *self.0.inner.diagnostics.redis.lock() = Some(Arc::downgrade(server) as _);
    }

    /// Reports `number` as the statistic `what` in the status and metrics, until the caller drops
    /// `number`.
    pub fn contribute(&self, what: Contribution, number: &Arc<impl Number>) {
        let number: Weak<dyn Number> = Arc::downgrade(number) as _;
        self.0
            .inner
            .diagnostics
            .contributed
            .lock()
            .insert(what, number);
    }

    /// Reports `warning` as a problem with the password, token or secret file at `path`, replacing
    /// any earlier warning for that file. `None` clears the problem. The warning must not quote the
    /// file's contents.
    pub fn set_secret_file_warning(&self, path: &Path, warning: Option<String>) {
        let mut warnings = self.0.inner.diagnostics.secret_file_warnings.lock();
        match warning {
            Some(warning) => warnings.insert(path.to_owned(), warning),
            None => warnings.remove(path),
        };
    }

    /// Reports that the node accepts two secrets from the file at `path`. `None` clears the
    /// problem.
    pub fn set_two_secrets(&self, path: &Path, secrets: Option<TwoSecrets>) {
        let mut files = self.0.inner.diagnostics.two_secrets.lock();
        match secrets {
            Some(secrets) => files.insert(path.to_owned(), secrets),
            None => files.remove(path),
        };
    }

    /// Publishes the expiry time of the Redis server's certificate in the metrics.
    #[deprecated(note = "now `contribute(Contribution::RedisCertificateEnds, …)`")]
    #[doc(hidden)]
    pub fn show_certificate_end(&self, ends: &Arc<AtomicU64>) {
        self.contribute(Contribution::RedisCertificateEnds, ends);
    }

    /// Publishes the number of connected Redis clients in the status.
    #[deprecated(note = "now `contribute(Contribution::RedisClients, …)`")]
    #[doc(hidden)]
    pub fn show_clients(&self, clients: &Arc<AtomicUsize>) {
        self.contribute(Contribution::RedisClients, clients);
    }
}
