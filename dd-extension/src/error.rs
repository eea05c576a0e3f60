//! The error type that all other errors of this crate convert into.

mod kind;

use std::error::Error as StdError;
use std::fmt;

use dd_store::types::TryEditError;
use dd_store::{ErrorKind, TryCountError, TryUpdateError};

type Boxed = Box<dyn StdError + Send + Sync>;

/// Any error of this crate, for functions that call several parts of the API.
///
/// Each operation returns its own error type, and `?` converts all of them into this one. I/O
/// errors and invalid socket addresses convert too. The message and the source are those of the
/// original error, which [`downcast_ref`](Self::downcast_ref) returns.
///
/// ```
/// use dd_extension::{Consistency, Error, ErrorKind, Key, Store, types::PnCounter};
///
/// const HITS: Key<PnCounter> = Key::new("hits");
///
/// async fn count(store: &Store) -> Result<(), Error> {
///     store.update(&HITS, |hits| hits.add(1))?; // a `StoreError`
///     store.confirmed(Consistency::majority()).await?; // a `BarrierError`
///     Ok(())
/// }
///
/// fn is_worth_a_retry(error: &Error) -> bool {
///     error.kind() == ErrorKind::Unavailable
/// }
/// ```
pub struct Error(Boxed);

impl Error {
    /// Wraps an error of your own, or a message.
    pub fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let error: Boxed = error.into();
        error.downcast::<Self>().map_or_else(Self, |own| *own)
    }

    /// Returns whether a retry can help. Errors of a start, of the settings and of your own are
    /// [`ErrorKind::Other`].
    pub fn kind(&self) -> ErrorKind {
        kind::of(&*self.0)
    }

    /// Returns the original error if it is an `E`.
    ///
    /// Converting a [`TryUpdateError`] into this type keeps only its inner error. In that case,
    /// downcast to the closure's error type or to [`StoreError`](crate::StoreError).
    pub fn downcast_ref<E: StdError + 'static>(&self) -> Option<&E> {
        self.0.downcast_ref()
    }

    /// Returns the original error.
    pub fn into_inner(self) -> Box<dyn StdError + Send + Sync> {
        self.0
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Includes the message, because this is what a failing `main` or test prints.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (message, details) = (self.0.to_string(), format!("{:?}", self.0));
        match message == details {
            true => f.write_str(&message),
            false => write!(f, "{message} ({details})"),
        }
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source()
    }
}

impl<E: Into<Box<dyn StdError + Send + Sync>>> From<TryUpdateError<E>> for Error {
    fn from(error: TryUpdateError<E>) -> Self {
        match error {
            TryUpdateError::Closure(error) => Self::other(error),
            TryUpdateError::Store(error) => error.into(),
        }
    }
}

impl<E: Into<Box<dyn StdError + Send + Sync>>> From<TryEditError<E>> for Error {
    fn from(error: TryEditError<E>) -> Self {
        match error {
            TryEditError::Closure(error) => Self::other(error),
            TryEditError::Edit(error) => error.into(),
        }
    }
}

impl<E: Into<Box<dyn StdError + Send + Sync>>> From<TryCountError<E>> for Error {
    fn from(error: TryCountError<E>) -> Self {
        match error {
            TryCountError::Closure(error) => Self::other(error),
            TryCountError::Count(error) => error.into(),
        }
    }
}

/// Implements `From` for each of the listed error types.
macro_rules! convert {
    ($($source:ty,)*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                Self(Box::new(error))
            }
        }
    )*};
}

convert! {
    std::io::Error,
    std::net::AddrParseError,
    dd_primary::CampaignError,
    dd_primary::LeadershipLost,
    dd_store::AddressError,
    dd_store::BarrierError,
    dd_store::ConfigError,
    dd_store::CountBudgetError,
    dd_store::CountError,
    dd_store::DecodeError,
    dd_store::FileDamage,
    dd_store::FolderError,
    dd_store::FrameError,
    dd_store::JoinError,
    dd_store::MergeAsideError,
    dd_store::NameError,
    dd_store::NotStarted,
    dd_store::OpenError,
    dd_store::PersistError,
    dd_store::RemoveError,
    dd_store::RenewError,
    dd_store::ReserveError,
    dd_store::RestoreError,
    dd_store::RestoreKeysError,
    dd_store::SendError,
    dd_store::SpendError,
    dd_store::StartError,
    dd_store::StopError,
    dd_store::StoreError,
    dd_store::TooManyBarriers,
    dd_store::UpdateError,
    dd_store::VerifyError,
    dd_store::types::ApplyError,
    dd_store::types::ClockDriftError,
    dd_store::types::DuplicateReplicaId,
    dd_store::types::EditError,
    dd_store::types::LoadError,
    dd_store::types::MissingEvents,
    dd_store::types::PayloadError,
    dd_store::types::SyncError,
}

#[cfg(feature = "quic")]
convert! {
    dd_store::AuthorityError,
    dd_store::BindError,
    dd_store::CertificateFolderError,
    dd_store::EnrolError,
    dd_store::EnvError,
    dd_store::IdentityError,
    dd_store::TokenError,
}

#[cfg(feature = "documents")]
convert! {
    dd_documents::DocumentError,
}

#[cfg(feature = "redis")]
convert! {
    dd_redis::NoNotifications,
    dd_redis::import::ImportError,
    dd_redis::TlsError,
    dd_redis::UsersError,
}
