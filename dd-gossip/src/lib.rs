//! Sans-I/O replication of a key space of CRDTs. The caller supplies I/O, time, threads and
//! randomness.
//!
//! Applications normally use the `dd-extension` crate, which drives this one. Start here to run the
//! protocol on your own transport, runtime or simulator:
//!
//! | Item | Purpose |
//! | --- | --- |
//! | [`Replica`] | The state machine. Holds the keys, handles input and is polled for output. Its docs give the order of calls. |
//! | [`Config`], [`Timing`] | The replica's settings. |
//! | [`Transport`] | The interface for carrying frames. `dd-testkit` has a conformance suite for it. |
//! | [`Membership`], [`Swim`], [`StaticMembers`] | The membership interface and two implementations. |
//!
//! The [`example`] runs a cluster over TCP. The other items serve optional features:
//!
//! | Feature | Start at |
//! | --- | --- |
//! | Updates of several keys | [`Transaction`] |
//! | Quorum reads and writes | [`Consistency`], [`Confirm`], [`Refresh`] |
//! | Persistence | [`DiskLog`], [`Storage`] |
//! | A memory limit | [`MemoryPolicy`], [`MemoryReadings`] |
//! | Reads from other threads | [`StaleViews`], [`KeyVersions`] |
//! | Rate limits and stocks | [`Budget`], [`Lease`] |
//! | Monitoring | [`Status`], [`Counts`] |

mod budgets;
mod config;
mod consistency;
mod databases;
mod disk;
mod former_names;
mod keyspace;
mod memory;
mod node_launcher;
mod replica;
mod salvage;
mod sync;
mod transport;
mod wire;

pub use budgets::{
    Budget, ClaimOutcome, Count, CountError, Holdings, Lease, Reservation, ReservedIn, StockState,
    Supply, is_budget_counter, is_budget_key, rate_limit_counters,
};
pub use config::{Config, Timing};
pub use consistency::Consistency;
pub use databases::{Database, KeyForm};
pub use dd_gossip_types::{
    ClusterId, ConfigError, FRAME_VERSION, FrameError, NameError, NodeId, Region, Time,
};
#[doc(hidden)]
pub use dd_membership::MemberNotes;
pub use dd_membership::{
    FedReader, Member, MemberState, Membership, Message, ReaderMembership, StaticMembers, Swim,
    SwimTiming,
};
pub use disk::error::{DiskError, OpenError};
pub use disk::log::{CompactionHook, DiskLog, DiskNotice, Opened, SnapshotSource};
pub use disk::reader::{DiskFile, ReadError, Restored};
pub use disk::slices::SlicedFile;
pub use disk::snapshot::{DiskSnapshot, PersistedState, SnapshotWatch};
pub use disk::storage::Storage;
pub use former_names::SketchSupport;
pub use keyspace::changed_keys::Changed;
pub use keyspace::key_names::is_reserved;
pub use keyspace::key_range::KeyRange;
pub use keyspace::key_versions::{KeyVersion, KeyVersions};
pub use keyspace::revocable_view::RevocableView;
pub use keyspace::stale_view::{StaleViews, View};
pub use keyspace::use_counts::UseCounts;
pub use keyspace::values::{KeyValues, Values};
pub use memory::{MemoryPolicy, MemoryReadings, StagedTransfers};
#[doc(hidden)]
pub use node_launcher::NodeLauncher;
pub use replica::{
    Confirm, Counts, Damage, Event, ExpiredValuesKept, FeatureSupport, PeerStatus, PushProgress,
    Refresh, RegionStatus, Replica, Status, TombstonesAwaited, TooManyBarriers, Transaction,
    UpdateError, check_key,
};
#[doc(hidden)]
pub use replica::{Term, TermView};
pub use salvage::baseline::Baseline;
pub use salvage::{Salvage, SalvageKeys};
pub use sync::sender::{DuePush, MadePush};
pub use transport::{
    AddressError, LOOKUP_FAILED, NOBODY_ANSWERED, SendError, Transport, TransportEvent,
    TransportStats,
};
pub use wire::frame::{FIRST_UNKNOWN_FRAME, carries_data, membership_frame, membership_message};
#[doc(hidden)]
pub use wire::standing::Vote;
pub use wire::traffic::{Traffic, TrafficByKind};

/// Fixed limits on frames, keys, members and buffers.
pub mod limits {
    pub use dd_gossip_types::{MAX_CHUNK, MAX_FRAME, MAX_INTERVAL, MAX_NAME, MIN_INTERVAL};
    pub use dd_membership::{MAX_ADDRESS, MAX_GONE, MAX_MEMBERS, MAX_PACKET, MAX_READERS};

    pub use crate::budgets::MAX_UNITS;
    pub use crate::config::{MAX_KEY, MAX_PART, MAX_TRANSACTIONS, MIN_CHUNK};
    pub use crate::replica::core::intake::COPY_PER_EVENT;
    pub use crate::replica::core::peer::push::MAX_UNACKNOWLEDGED;
    pub use crate::replica::{
        MAX_BARRIERS, MAX_EVENTS, MAX_FAMILIES, MAX_FAMILY, MAX_IDLE, MAX_IDLE_FAMILIES,
        MAX_PUSH_EVENTS, MAX_TOMBSTONES, MAX_WAITING, MIN_IDLE,
    };
    pub use crate::sync::atomic_groups::MAX_LINKED;
    pub use crate::sync::receiver::{MAX_HELD, max_held_bytes, max_staged_bytes};
    pub use crate::wire::context_chunks::MAX_STATEMENT;
    pub use crate::wire::frame::MAX_SEALS;
    pub use crate::wire::message::max_message;
}

/// A complete program that runs a cluster over TCP. This module contains only documentation.
///
/// # `main.rs`
///
/// ````rust
#[doc = include_str!("../examples/own_transport/main.rs")]
/// ````
///
/// # `tcp.rs`
///
/// ````rust
#[doc = include_str!("../examples/own_transport/tcp.rs")]
/// ````
///
/// # `state.rs`
///
/// ````rust
#[doc = include_str!("../examples/own_transport/state.rs")]
/// ````
///
/// # `link.rs`
///
/// ````rust
#[doc = include_str!("../examples/own_transport/link.rs")]
/// ````
///
/// # `tests.rs`
///
/// ````rust
#[doc = include_str!("../examples/own_transport/tests.rs")]
/// ````
#[cfg(all(doc, not(doctest)))]
pub mod example {}

#[doc(hidden)]
pub use config::MIN_SHARED;
// For backward compatibility, the limits are also exported at the crate root.
#[doc(hidden)]
pub use limits::*;

#[doc(hidden)]
#[allow(deprecated)]
pub use former_names::{
    Between, Ended, Files, Hand, Kept, MAX_FLUSH_EVENTS, MAX_RECORDS, MAX_SOURCES, RecordsAwaited,
    SHARES, Standby, Unread,
};
