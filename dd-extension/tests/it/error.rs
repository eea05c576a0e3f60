//! The common error type.

use std::error::Error as _;
use std::fmt;

use dd_extension::types::PnCounter;
use dd_extension::{
    BarrierError, Consistency, Error, ErrorKind, JoinError, Key, PersistError, ReserveError,
    SpendError, StoreError, TryUpdateError, UpdateError,
};

use crate::node::{Node, id};

const HITS: Key<PnCounter> = Key::new("hits");

#[tokio::test(start_paused = true)]
async fn the_common_error_keeps_the_type_and_message_of_the_original() {
    let node = Node::alone().await;
    let three = Consistency::nodes(3).unwrap();
    let write = async || -> Result<(), Error> {
        node.store.update(&HITS, |hits| hits.add(1))?;
        Ok(node.store.confirmed(three).await?)
    };
    let error = write().await.unwrap_err();
    let original = BarrierError::TooFewNodes {
        needed: 3,
        nodes: 1,
    };
    assert_eq!(error.downcast_ref(), Some(&original));
    assert_eq!(error.downcast_ref::<StoreError>(), None);
    assert_eq!(error.to_string(), original.to_string());
    assert!(format!("{error:?}").starts_with(&original.to_string()));
    assert!(error.into_inner().is::<BarrierError>());

    let source = dd_gossip::AddressError {
        address: "nowhere".to_owned(),
        reason: "it has no port".to_owned(),
    };
    let error = Error::from(JoinError::Peer {
        node: id("b"),
        source,
    });
    assert!(error.source().unwrap().is::<dd_gossip::AddressError>());
}

#[tokio::test(start_paused = true)]
async fn the_common_error_unwraps_the_errors_of_a_fallible_update() {
    let node = Node::alone().await;
    let fail = || {
        let abort = Err::<(), _>(Error::other(fmt::Error));
        Error::from(node.store.try_update(&HITS, |_| abort).unwrap_err())
    };
    assert_eq!(fail().downcast_ref(), Some(&fmt::Error));
    node.dd.stop().await.unwrap();
    assert_eq!(fail().downcast_ref(), Some(&StoreError::Stopped));
}

#[test]
fn the_kind_says_whether_a_retry_can_help() {
    use ErrorKind::{Full, Invalid, Other, Stopped, Unavailable};
    let timed_out = BarrierError::TimedOut {
        needed: 2,
        nodes: 3,
        answered: Vec::new(),
    };
    let full = StoreError::OutOfMemory { node: id("b") };
    let aborted = TryUpdateError::Closure(Error::from(StoreError::NotReady));
    let cases: [(Error, _); _] = [
        (StoreError::NotReady.into(), Unavailable),
        (StoreError::ExpiryUnconfirmed.into(), Unavailable),
        (timed_out.into(), Unavailable),
        (ReserveError::Contended.into(), Unavailable),
        (aborted.into(), Unavailable),
        (SpendError::Store(full).into(), Full),
        (SpendError::Spent { until: None }.into(), Full),
        (UpdateError::Key(0).into(), Invalid),
        (BarrierError::Store(StoreError::Stopped).into(), Stopped),
        (PersistError::Store(StoreError::Stopped).into(), Stopped),
        (PersistError::NoFolder.into(), Other),
        (StoreError::InsideClosure.into(), Other),
        (Error::other("no such room"), Other),
    ];
    for (error, kind) in cases {
        assert_eq!(error.kind(), kind, "{error}");
    }
}
