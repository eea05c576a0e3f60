//! Imports the names in the crate root and in `by_bytes`, so that removing one fails to compile.
//!
//! `cargo xtask semver` reads these imports, and lets only their paths become `#[doc(hidden)]`.
#![expect(unused_imports, reason = "the imports are the test")]
#![expect(deprecated, reason = "deprecated names must keep working too")]

use dd_extension::by_bytes::{
    AcceptedSecret, Alone, BoundPort, Budget, ByteStore, Contribution, Database, ExclusivePermit,
    KeyChanges, KeyForm, Listeners, MAX_UNITS, Metric, Number, Pass, RESERVED_FILES, Reclaimable,
    RedisCounts, RedisDetails, RedisStats, Reporter, Secrets, Supply, Turn, TwoSecrets, Values,
    View, WriteOptions, WritePermit, Writing, is_budget_counter, is_budget_key, is_reserved,
    key_argument, key_in_words, key_of_argument, key_of_text, key_text, listen, split_database,
    wall,
};
use dd_extension::{
    ACCEPTED, AddressError, Agreement, Authority, AuthorityError, BarrierCounts, BarrierError,
    BindError, Budgets, CHUNK, CHUNK_SIZE, Cached, CampaignError, CertificateFolder,
    CertificateFolderError, CertificateState, Change, Closer, Cluster, ClusterConfig, ClusterId,
    ConfigError, Consistency, CountBudgetError, CountError, CounterHandle, Counts,
    DEFAULT_ACCEPTED_LIMITS, DEFAULT_TOKEN_VALIDITY, Damage, DataReport, DecodeError, DiskStatus,
    DistributedData, Durability, ENROLLED_VALIDITY, EnrolError, Enrolment, EnrolmentOptions, Error,
    ExpiredValuesKept, FedReader, FencingToken, FileDamage, FolderError, Former, FrameError,
    Identity, IdentityError, IdentityFolder, IssuedCertificate, JoinError, JoinToken, Key, Keys,
    LeaderChanges, LeaderGuard, LeadershipLost, MAX_BARRIERS, MAX_DEADLINE, MAX_DUE, MAX_FAMILIES,
    MAX_FAMILY, MAX_FRAME, MAX_INTERVAL, MAX_KEY, MAX_PENDING_KEYS, MAX_ROLE_NAME, MAX_ROLES,
    MAX_TOKEN_VALIDITY, MAX_WRITE_WAIT, MIN_INTERVAL, MaxMemory, Member, MemberChange,
    MemberChanges, MemberEvent, MemberState, Membership, MergeAsideError, MergedAside, NameError,
    NodeId, NodeProfile, NotStarted, OpenBudgets, OpenError, OwnedKeys, PacketLink, PeerStatus,
    Permit, PersistError, Presence, PresenceChange, PresenceChanges, PresenceGuard, Problem,
    ProblemKind, QuicConfig, ReaderMembership, Readiness, Refund, Region, RegionStatus,
    RemoveError, RenewError, Repair, ReserveError, RestoreError, RestoreKeysError, RestoreSource,
    Reverted, Role, RoleStatus, SendError, Severity, SharedCached, SharedSecret, Snapshot,
    SpendError, StartError, StaticMembers, Status, StockStatus, StopError, Stopping, Store,
    StoreConfig, StoreError, StoreStatus, Subscription, SubscriptionAll, Swim, SwimTiming, Timing,
    Token, TokenError, TokenNames, TokenOptions, TombstonesAwaited, TooManyBarriers, Traffic,
    TrafficByKind, Transaction, Transport, TransportEvent, TransportStats, TryCountError,
    TryUpdateError, UpdateAt, UpdateError, VerifyError, by_bytes, certificates, disk, documents,
    limits, metrics, redis, restore, restore_for_cluster, status, status_page, tower, transport,
    types, verify,
};

#[test]
fn deprecated_methods_exist() {
    let _ = ByteStore::turn;
    let _ = ByteStore::try_turn;
    let _ = ByteStore::alone;
    let _ = ByteStore::show_certificate_end;
    let _ = ByteStore::show_clients;
}
