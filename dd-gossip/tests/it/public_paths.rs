//! Imports the names in the crate root, so that removing one fails to compile.
//!
//! `cargo xtask semver` reads these imports, and lets only their paths become `#[doc(hidden)]`.
#![expect(unused_imports, reason = "the imports are the test")]
#![expect(deprecated, reason = "deprecated names must keep working too")]

use dd_gossip::{
    AddressError, Baseline, Between, Budget, COPY_PER_EVENT, Changed, ClaimOutcome, ClusterId,
    CompactionHook, Config, ConfigError, Confirm, Consistency, Count, CountError, Counts, Damage,
    Database, DiskError, DiskFile, DiskLog, DiskNotice, DiskSnapshot, DuePush, Ended, Event,
    ExpiredValuesKept, FIRST_UNKNOWN_FRAME, FRAME_VERSION, FeatureSupport, FedReader, Files,
    FrameError, Hand, Holdings, Kept, KeyForm, KeyRange, KeyValues, KeyVersion, KeyVersions,
    LOOKUP_FAILED, LaunchMode, Lease, MAX_ADDRESS, MAX_BARRIERS, MAX_CHUNK, MAX_EVENTS,
    MAX_FAMILIES, MAX_FAMILY, MAX_FLUSH_EVENTS, MAX_FRAME, MAX_GONE, MAX_HELD, MAX_INTERVAL,
    MAX_KEY, MAX_LINKED, MAX_MEMBERS, MAX_NAME, MAX_PACKET, MAX_PART, MAX_PUSH_EVENTS, MAX_READERS,
    MAX_RECORDS, MAX_SEALS, MAX_SOURCES, MAX_STATEMENT, MAX_TOMBSTONES, MAX_TRANSACTIONS,
    MAX_UNACKNOWLEDGED, MAX_UNITS, MAX_WAITING, MIN_CHUNK, MIN_INTERVAL, MIN_SHARED, MadePush,
    Medium, Member, MemberNotes, MemberState, Membership, MemoryPolicy, MemoryReadings, Message,
    NOBODY_ANSWERED, NameError, NodeId, NodeLauncher, OpenError, Opened, PEER_SHUT_DOWN,
    PeerStatus, PersistedState, PushProgress, RESTART_GRACE_PERIOD, ReadError, ReaderMembership,
    RecordsAwaited, Refresh, Region, RegionStatus, Replica, Reservation, ReservedIn, Restored,
    RevocableView, RoleInputs, SHARES, Salvage, SalvageKeys, SendError, Share, Side, SketchSupport,
    SlicedFile, SnapshotSource, SnapshotWatch, StagedTransfers, StaleViews, Standby, StaticMembers,
    Status, StockState, Storage, StoreReport, Supply, Swim, SwimTiming, Term, TermView, Time,
    Timing, TombstonesAwaited, TooManyBarriers, Traffic, TrafficByKind, Transaction, Transport,
    TransportEvent, TransportStats, Unread, UpdateError, UseCounts, Values, View, Vote, Witnesses,
    carries_data, check_key, is_budget_counter, is_budget_key, is_reserved, limits, marks,
    max_held_bytes, max_message, max_staged_bytes, membership_frame, membership_message,
    rate_limit_counters,
};

#[test]
fn deprecated_methods_exist() {
    let _ = Transaction::sketch_support;
}
