//! Finds the [`ErrorKind`] of any error that an [`Error`](crate::Error) can hold.

use std::error::Error;

use dd_primary::{CampaignError, LeadershipLost};
use dd_store::types::{ApplyError, EditError, LoadError};
use dd_store::{
    BarrierError, CountBudgetError, CountError, DecodeError, ErrorKind, NotStarted, PersistError,
    ReserveError, RestoreKeysError, SpendError, StoreError, TooManyBarriers, UpdateError,
};

type AnyError = dyn Error + Send + Sync;

pub(super) fn of(error: &AnyError) -> ErrorKind {
    use ErrorKind::{Invalid, Other, Stopped, Unavailable};
    #[cfg(feature = "documents")]
    if let Some(kind) = if_type(error, dd_documents::DocumentError::kind) {
        return kind;
    }
    let kinds = [
        if_type(error, StoreError::kind),
        if_type(error, BarrierError::kind),
        if_type(error, SpendError::kind),
        if_type(error, ReserveError::kind),
        if_type(error, |it: &UpdateError| {
            StoreError::from(it.clone()).kind()
        }),
        if_type(error, |it: &CountBudgetError| match it {
            CountBudgetError::Members(error) => error.kind(),
            CountBudgetError::Count(error) => of(error),
            _ => Unavailable,
        }),
        if_type(error, |it: &CountError| match it {
            CountError::Update(error) => of(error),
            _ => Unavailable,
        }),
        if_type(error, |it: &PersistError| match it {
            PersistError::Store(error) => error.kind(),
            _ => Other,
        }),
        if_type(error, |it: &RestoreKeysError| match it {
            RestoreKeysError::Store(error) => error.kind(),
            RestoreKeysError::NotCaughtUp => Unavailable,
            _ => Other,
        }),
        if_type(error, |it: &CampaignError| match it {
            CampaignError::Store(error) => error.kind(),
            CampaignError::Name(_) => Invalid,
            _ => Other,
        }),
        if_type(error, |_: &LeadershipLost| Unavailable),
        if_type(error, |_: &TooManyBarriers| Unavailable),
        if_type(error, |_: &NotStarted| Stopped),
        if_type(error, |_: &DecodeError| Invalid),
        if_type(error, |_: &EditError| Invalid),
        if_type(error, |_: &ApplyError| Invalid),
        if_type(error, |_: &LoadError| Invalid),
    ];
    kinds.into_iter().flatten().next().unwrap_or(Other)
}

fn if_type<E: Error + 'static>(
    error: &AnyError,
    kind: impl FnOnce(&E) -> ErrorKind,
) -> Option<ErrorKind> {
    error.downcast_ref().map(kind)
}
