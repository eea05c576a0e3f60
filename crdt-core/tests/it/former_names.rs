//! Tests that the former names of the error types still work as constructors and patterns.
#![expect(deprecated, reason = "the deprecated names are under test")]

use std::time::Duration;

use crdt_core::{
    Ahead, ApplyError, Behind, ClockDriftError, DuplicateReplicaId, MissingEvents, UsedId,
};

use crate::support::replica;

#[test]
fn former_error_names_refer_to_the_same_types() {
    assert!(matches!(MissingEvents.into(), ApplyError::Behind(Behind)));
    assert_eq!(UsedId(replica(1)), DuplicateReplicaId(replica(1)));
    let ahead = Duration::from_secs(1);
    assert_eq!(Ahead { ahead }, ClockDriftError { ahead });
}

#[test]
fn advice_has_no_global_state() {
    crdt_core::advise_for_command_line();
    assert_eq!(crdt_core::advice("`data`", "--data"), "`data`");
}
