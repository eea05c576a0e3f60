#![doc = include_str!("../README.md")]
//!
//! # What it does not do
//!
//! No locks, no compare-and-set, no isolation of transactions, no uniqueness, no leader election, no
//! partial replication, no eviction. If the process dies, it loses the writes that have
//! reached neither another node nor [the disk](ClusterConfig::data).
//!
//! # Logs
//!
//! The crates log through [`tracing`](https://docs.rs/tracing); without a subscriber nothing is written. Targets begin
//! with the crate: `dd_extension`, `dd_gossip`, `dd_transport_quic`. An error says that data is at risk, and a warning that
//! somebody has to look. Logs have no values; they name a key that is used with two types.
//!
//! # Features
//!
//! * `quic`, on by default: clusters over QUIC, with certificates. Without it (`default-features = false`) the store runs
//!   over a transport of your own, through [`Cluster::with_transport`] or [`Cluster::with_membership`].
//! * `status-page`: the module `status_page`, which serves a page for people over HTTP. The documentation shows it when
//!   it is made with this feature: `cargo doc -p dd-extension --features status-page`.
//! * `metrics`: the module `metrics`, for a service that serves metrics to Prometheus. `status-page` has it too.
//! * `redis`: the module `redis`, a server for clients of Redis.
//! * `node`: the program `dd-node`, with all of these.
//!
//! # Memory
//!
//! The memory of deleted keys is freed when all nodes know of the delete. Whether the process then takes less is up to
//! its allocator: that of glibc keeps nearly all of it for later allocations of the process, unless it is told
//! otherwise by `malloc_trim(0)`. A service that has many keys at one time and few at another may want another
//! allocator. The node program `dd-node` has mimalloc, as its `#[global_allocator]`; the environment variable
//! `MIMALLOC_PURGE_DELAY=0` makes it give memory back at once, and not only after some milliseconds and with the next
//! allocations.
//!
//! Nothing is evicted: [`StoreConfig::max_memory`] keeps a process from using more than it may.

#[cfg(feature = "redis")]
#[doc(inline)]
pub use dd_redis as redis;
#[cfg(feature = "status-page")]
#[doc(inline)]
pub use dd_status_page as status_page;
#[cfg(feature = "metrics")]
#[doc(inline)]
pub use dd_store::metrics;
#[doc(inline)]
pub use dd_store::{
    ACCEPTED, BarrierError, Budgets, CHUNK, Change, Closer, Cluster, ClusterId, ConfigError,
    Consistency, CountBudgetError, CountError, DistributedData, JoinError, Key, Keys, MAX_BARRIERS,
    MAX_DEADLINE, MAX_DUE, MAX_FAMILIES, MAX_FAMILY, MAX_IDLE, MAX_IDLE_FAMILIES, MAX_INTERVAL,
    MAX_KEY, MIN_IDLE, MIN_INTERVAL, MaxMemory, Member, MemberChange, MemberChanges, MemberState,
    NameError, NodeId, NotStarted, OpenBudgets, OwnedKeys, Region, RemoveError, Snapshot,
    SpendError, StartError, StopError, Store, StoreConfig, StoreError, Subscription,
    SubscriptionAll, Timing, Token, TooManyBarriers, Transaction, TryUpdateError, UpdateAt,
    UpdateError, by_bytes, types,
};
#[cfg(feature = "quic")]
#[doc(inline)]
pub use dd_store::{ClusterConfig, Identity};

/// Certificates of nodes, the authority that issues them, and tokens with which a node gets one.
/// [`Identity`] is what a node has of them.
#[cfg(feature = "quic")]
pub mod certificates {
    #[doc(inline)]
    pub use dd_store::{
        Authority, AuthorityError, CertificateFolder, CertificateFolderError, CertificateState,
        DEFAULT_TOKEN_VALIDITY, ENROLLED_VALIDITY, EnrolError, Enrolment, EnrolmentOptions,
        IdentityError, IdentityFolder, IssuedCertificate, JoinToken, MAX_TOKEN_VALIDITY,
        RenewError, TokenError, TokenNames, TokenOptions,
    };
}

/// The folder of a node: when changes are on disk, backups, and former states.
pub mod disk {
    #[doc(inline)]
    pub use dd_store::{
        DataReport, DecodeError, DiskStatus, Durability, FileDamage, FolderError, Former,
        MergeAsideError, MergedAside, OpenError, PersistError, RestoreError, RestoreKeysError,
        Reverted, VerifyError, restore, restore_for_cluster, verify,
    };
}

/// How a store is doing, as [`Store::status`] and [`Store::problems`] say it.
pub mod status {
    #[doc(inline)]
    pub use dd_store::{
        Agreement, BarrierCounts, Counts, Damage, FedReader, MemberEvent, NodeProfile, PeerStatus,
        Problem, ProblemKind, RegionStatus, Repair, Severity, Status, StoreStatus,
        TombstonesAwaited, Traffic, TrafficByKind,
    };
}

/// The network between nodes: QUIC and its settings, or a transport and a membership service of your own.
pub mod transport {
    #[doc(inline)]
    pub use dd_store::{
        AddressError, FrameError, MAX_FRAME, Membership, ReaderMembership, SendError,
        StaticMembers, Swim, SwimTiming, Transport, TransportEvent, TransportStats,
    };
    #[cfg(feature = "quic")]
    #[doc(inline)]
    pub use dd_store::{BindError, QuicConfig};
}

// The names of the modules are here too, where they were before.
#[cfg(feature = "quic")]
#[doc(hidden)]
pub use certificates::*;
#[doc(hidden)]
pub use dd_store::{CertificateState, RenewError};
#[doc(hidden)]
pub use {disk::*, status::*, transport::*};

/// The examples of the pages for people compile, and run. Links under `docs` lead to those of the project, and packages
/// have copies.
#[cfg(all(doctest, feature = "quic"))]
mod pages {
    #[doc = include_str!("../docs/readme.md")]
    struct Project;
    #[doc = include_str!("../docs/tutorial.md")]
    struct Tutorial;
    #[doc = include_str!("../docs/payloads.md")]
    struct Payloads;
    #[doc = include_str!("../docs/budgets.md")]
    struct Budgets;
    #[doc = include_str!("../docs/types.md")]
    struct Types;
    #[doc = include_str!("../docs/testing-a-service.md")]
    struct TestingAService;
    #[cfg(feature = "metrics")]
    #[doc = include_str!("../docs/metrics.md")]
    struct Metrics;
    #[cfg(feature = "redis")]
    #[doc = include_str!("../docs/redis.md")]
    struct Redis;
}
