//! The types that are payloads without a choice, because their encoding can't change, and the
//! wrapper for all others.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use core::num::NonZero;
use core::ops::{Deref, DerefMut};
use core::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::payload::Payload;

/// Makes a [`Payload`] of another crate's type, such as a `Uuid`, a `SystemTime` or a `HashMap`.
///
/// It has the same bytes as `T`, without field names or types, so `T` must
/// [not change](Payload#types-that-evolve).
///
/// ```
/// use std::time::SystemTime;
///
/// use crdt_core::{Binary, Causal, MvRegister, ReplicaId};
///
/// let mut seen = Causal::<MvRegister<Binary<SystemTime>>>::new(ReplicaId::new(1, 1));
/// seen.update(|seen| seen.set(&Binary(SystemTime::UNIX_EPOCH)))?;
/// assert_eq!(seen.view().values()?, [Binary(SystemTime::UNIX_EPOCH)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Binary<T>(pub T);

impl<T: Serialize + DeserializeOwned + 'static> Payload for Binary<T> {}

impl<T> Deref for Binary<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Binary<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T> From<T> for Binary<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

macro_rules! scalars {
    ($($type:ty),*) => {$(
        // Otherwise the compiler lists them all below the remedies.
        #[diagnostic::do_not_recommend]
        impl Payload for $type {}
    )*};
}

macro_rules! integers {
    ($($type:ty),*) => {
        scalars!($($type, NonZero<$type>),*);
    };
}

scalars!((), bool, char, f32, f64, String, Box<str>, Duration);
scalars!(IpAddr, Ipv4Addr, Ipv6Addr);
scalars!(SocketAddr, SocketAddrV4, SocketAddrV6);
integers!(u8, u16, u32, u64, u128, usize);
integers!(i8, i16, i32, i64, i128, isize);

macro_rules! containers {
    ($([$($part:ident)*] $type:ty;)*) => {$(
        impl<$($part: Payload),*> Payload for $type where Self: Serialize + DeserializeOwned {}
    )*};
}

containers! {
    [A] Option<A>;
    [A] Box<A>;
    [A] Box<[A]>;
    [A] Vec<A>;
    [A] VecDeque<A>;
    [A] BTreeSet<A>;
    [A B] BTreeMap<A, B>;
    [A B] Result<A, B>;
}

macro_rules! tuples {
    () => {};
    ($first:ident $($more:ident)*) => {
        containers!([$first $($more)*] ($first, $($more,)*););
        tuples!($($more)*);
    };
}

tuples!(A B C D E F G H I J K L M N O P);

impl<A: Payload, const N: usize> Payload for [A; N] where Self: Serialize + DeserializeOwned {}
