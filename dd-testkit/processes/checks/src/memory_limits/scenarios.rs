//! The list of scenarios.

use anyhow::Result;

use super::catch_up::{self, Absence};
use super::faulty_disk::DiskFault::{Full, Hung};
use super::merges::Kill::{Nobody, Receiver, Sender};
use super::merges::Sides::{Both, One};
use super::merges::Storage::{Disk, Memory};
use super::merges::{self, large_values};
use super::sick_member::Churn::{Deleting, Expiring};
use super::sick_member::{
    Besides, Fault, full_cache_loads, full_cache_outruns_link, full_store_loads, member_list_hangs,
    others_write, paused_during_commit, returns_to_full_cache, returns_to_overwrites,
    sessions_survive, shaped_link,
};
use super::{LIMIT, MB, Run, cache, clients, expiry, overload, sessions, storage};

pub(super) type Scenario = (&'static str, fn(&Run) -> Result<()>);

/// Scenarios that can run side by side, because they mostly wait or do not depend on speed.
#[rustfmt::skip]
pub(super) const SHARED: &[Scenario] = &[
    ("data-size", storage::data_size),
    ("client-subscribers", clients::stalled_subscribers),
    ("client-mget", clients::large_read),
    ("client-script", clients::large_script),
    ("client-restore", clients::large_restore),
    ("client-set", clients::large_write),
    ("client-publish", clients::many_messages),
    ("sick-dead-ttl", |run| others_write(run, Fault::Dead, Expiring)),
    ("sick-dead-deletes", |run| others_write(run, Fault::Dead, Deleting)),
    ("sick-paused-ttl", |run| others_write(run, Fault::Paused, Expiring)),
    ("sick-paused-deletes", |run| others_write(run, Fault::Paused, Deleting)),
    ("sick-paused-overwrites", |run| returns_to_overwrites(run, Besides::Nothing)),
    ("sick-paused-notifications", |run| returns_to_overwrites(run, Besides::Notifications)),
    ("sick-loading-ttl", |run| others_write(run, Fault::Loading, Expiring)),
    ("sick-loading-deletes", |run| others_write(run, Fault::Loading, Deleting)),
    ("sick-hung-disk-ttl", |run| others_write(run, Fault::Disk(Hung), Expiring)),
    ("sick-hung-disk-deletes", |run| others_write(run, Fault::Disk(Hung), Deleting)),
    ("sick-hung-member-list", member_list_hangs),
    ("sick-paused-commit", paused_during_commit),
    ("sick-full-disk-ttl", |run| others_write(run, Fault::Disk(Full), Expiring)),
    ("sick-full-disk-deletes", |run| others_write(run, Fault::Disk(Full), Deleting)),
    ("sessions-slow-link", |run| sessions_survive(run, Fault::SlowLink)),
    ("sessions-hung-disk", |run| sessions_survive(run, Fault::Disk(Hung))),
    ("standby-with-cache", sessions::standby_with_cache),
    ("standby-idle", sessions::idle_standby),
    ("isolated-node", expiry::isolated_node),
    ("wrong-clock", expiry::wrong_clock),
    ("ttl-large-of-two", |run| expiry::churn(run, 10_000, 2)),
    ("merge-one-side", |run| large_values(run, One, Disk, Nobody)),
    ("merge-both-sides", |run| large_values(run, Both, Disk, Nobody)),
    ("merge-kill-sender", |run| large_values(run, One, Disk, Sender)),
    ("merge-kill-receiver", |run| large_values(run, Both, Disk, Receiver)),
    ("merge-diskless-one-side", |run| large_values(run, One, Memory, Nobody)),
    ("merge-diskless-both-sides", |run| large_values(run, Both, Memory, Nobody)),
    ("merge-diskless-kill-sender", |run| large_values(run, One, Memory, Sender)),
    ("merge-diskless-kill-receiver", |run| large_values(run, Both, Memory, Receiver)),
    ("merge-over-the-limit", merges::over_the_limit),
    ("replaced-70-cut-off", |run| catch_up::replaced(run, 70 * MB, Absence::CutOff)),
    ("replaced-95-stopped", |run| catch_up::replaced(run, 95 * MB, Absence::Stopped)),
    ("replaced-95-cut-off", catch_up::needs_restart),
    ("replaced-93-by-minority", catch_up::majority_lacks_room),
    ("sync-cut-off", |run| catch_up::interrupted_sync(run, Absence::CutOff)),
    ("sync-crashed", |run| catch_up::interrupted_sync(run, Absence::Stopped)),
    ("grow-to-five", catch_up::growth),
    ("evenly-spread-keys", storage::evenly_spread_keys),
    ("replace-node", storage::replace_node),
    ("restore-keys", storage::restore_keys),
    ("stalled-peer", storage::stalled_peer),
];

/// Scenarios that run one at a time, because they need the machine's full speed.
#[rustfmt::skip]
pub(super) const EXCLUSIVE: &[Scenario] = &[
    ("cache-pipelined-large", |run| cache::pipelined(run, LIMIT, 200, 1000)),
    ("cache-pipelined-small", |run| cache::pipelined(run, LIMIT, 200, 100)),
    // One step can copy a third of so low a ceiling, so `docs/memory.md` asks for more room.
    ("cache-pipelined-low-ceiling", |run| cache::pipelined(run, LIMIT / 2, 300, 100)),
    ("cache-large-values", cache::large_values),
    ("cache-loading-member", full_cache_loads),
    ("cache-paused-member", returns_to_full_cache),
    ("cache-slow-member", full_cache_outruns_link),
    ("sick-paused-reconciles", |run| returns_to_overwrites(run, Besides::Delete)),
    ("sick-shaped-link", shaped_link),
    ("stalled-sender", catch_up::stalled_sender),
    ("cache-survivor", cache::survivor),
    ("merge-small-values", merges::small_values),
    ("full-store-expires", expiry::full_store),
    ("full-store-loading-member", full_store_loads),
    ("full-store-overwrites", storage::overwrite_from_peer),
    ("large-list", |run| storage::large_key(run, ["RPUSH", "LPOP", "LLEN"])),
    ("large-set", |run| storage::large_key(run, ["SADD", "SPOP", "SCARD"])),
    ("stalled-backup", storage::stalled_backup),
    ("delete-all-up", |run| storage::delete_half(run, false)),
    ("delete-one-down", |run| storage::delete_half(run, true)),
    ("ttl-small-of-three", |run| expiry::churn(run, 100, 3)),
    ("ttl-random-keys", expiry::random_keys),
    ("evict-all-up", |run| expiry::eviction(run, false)),
    ("evict-one-down", |run| expiry::eviction(run, true)),
    ("overload-lag", overload::lag),
    ("overload-stopped-peer", overload::stopped_peer),
];

/// Scenarios that only run if they are named in full, because they need several GB and minutes.
pub(super) const ON_REQUEST: &[Scenario] = &[("gigabyte", catch_up::missed_deletes)];
