//! Compile-fail tests: misuses of the API that the compiler must reject.
//!
//! Where a group starts with an example that compiles, that example shows that the failing ones are
//! otherwise valid.

/// Floats cannot be elements or keys: NaN is not equal to itself, and 0.0 and -0.0 are equal but
/// have different bytes.
///
/// ```
/// use crdt_core::{Causal, GCounter, MaxRegister, OrMap, OrSet, ReplicaId};
/// let set = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let map = Causal::<OrMap<u32, GCounter>>::new(ReplicaId::new(1, 1));
/// let max = Causal::<MaxRegister<u64>>::new(ReplicaId::new(1, 1));
/// let pair = Causal::<OrSet<(u8, u64)>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<f64>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, GCounter, OrMap, ReplicaId};
/// let map = Causal::<OrMap<f32, GCounter>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, MaxRegister, ReplicaId};
/// let max = Causal::<MaxRegister<f64>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let pair = Causal::<OrSet<(u8, f64)>>::new(ReplicaId::new(1, 1));
/// ```
struct Floats;

/// Hash maps cannot be elements because their order is not deterministic, and `usize` cannot
/// because its width depends on the platform.
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<std::collections::HashSet<u64>>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<std::collections::HashMap<u64, u64>>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<usize>>::new(ReplicaId::new(1, 1));
/// ```
struct HashMapsAndMachineWords;

/// Implementing serde's traits does not make a type an element, because its encoding may not be
/// canonical.
///
/// ```
/// #[derive(PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
/// struct User(u64);
/// impl crdt_core::Payload for User {}
///
/// use crdt_core::{Causal, LwwRegister, ReplicaId};
/// let register = Causal::<LwwRegister<User>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// #[derive(PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
/// struct User(u64);
/// impl crdt_core::Payload for User {}
///
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<User>>::new(ReplicaId::new(1, 1));
/// ```
struct SerdeTypes;

/// A `str` can only be written to a `String` register.
///
/// ```
/// use crdt_core::{Causal, LwwRegister, ReplicaId};
/// let mut register = Causal::<LwwRegister<String>>::new(ReplicaId::new(1, 1));
/// register.update(|r| r.set("7"));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, LwwRegister, ReplicaId};
/// let mut register = Causal::<LwwRegister<u64>>::new(ReplicaId::new(1, 1));
/// register.update(|r| r.set("7"));
/// ```
struct FormsOfPayloads;

/// A plain value is not a CRDT, because it has no merge rule.
///
/// ```
/// use crdt_core::{Crdt, LwwRegister, OrMap};
/// fn merges<T: Crdt>() {}
/// merges::<OrMap<u32, LwwRegister<u64>>>();
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Crdt, OrMap};
/// fn merges<T: Crdt>() {}
/// merges::<OrMap<u32, u64>>();
/// ```
struct PlainValues;

/// A lookup with an integer of a different width is rejected. It would encode differently and never
/// match.
///
/// ```
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// set.view().contains(&7u64);
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let set = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// set.view().contains(&7u32);
/// ```
struct Widths;

/// A `Causal` cannot be cloned. Two replicas with the same id would assign the same dot to
/// different events, and each would lose the other's writes. `fork` requires a new id.
///
/// ```
/// use crdt_core::{Causal, Delta, OrSet, ReplicaId, SetView};
/// fn can_be_cloned<T: Clone>() {}
/// can_be_cloned::<Delta<OrSet<u64>>>();
/// can_be_cloned::<SetView<'_, u64>>();
/// let a = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let b = a.fork(ReplicaId::new(2, 1)).unwrap();
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet};
/// fn can_be_cloned<T: Clone>() {}
/// can_be_cloned::<Causal<OrSet<u64>>>();
/// ```
///
/// Deserializing would also create a copy, so it is not supported either. `load` requires a new id.
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, OrSet};
/// fn can_be_read<T: serde::de::DeserializeOwned>() {}
/// can_be_read::<Causal<OrSet<u64>>>();
/// ```
struct Copies;

/// Deltas and values of a different type are rejected.
///
/// ```
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let mut a = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let mut b = Causal::<OrSet<u64>>::new(ReplicaId::new(2, 1));
/// let done = a.update(|s| s.insert(&1)).unwrap();
/// b.apply(&done.delta).unwrap();
/// b.merge(&a).unwrap();
/// ```
///
/// ```compile_fail,E0308
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let mut a = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let mut b = Causal::<OrSet<u32>>::new(ReplicaId::new(2, 1));
/// let done = a.update(|s| s.insert(&1)).unwrap();
/// b.apply(&done.delta).unwrap();
/// ```
///
/// ```compile_fail,E0308
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let a = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let mut b = Causal::<OrSet<u32>>::new(ReplicaId::new(2, 1));
/// b.merge(&a).unwrap();
/// ```
struct OtherTypes;

/// An edit, and the context that it writes to, cannot escape the update closure. A view cannot
/// outlive its borrow of the value.
///
/// ```compile_fail
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let mut a = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let mut kept = None;
/// a.update(|s| kept = Some(s));
/// kept.unwrap().insert(&1);
/// ```
///
/// ```compile_fail,E0502
/// use crdt_core::{Causal, OrSet, ReplicaId};
/// let mut a = Causal::<OrSet<u64>>::new(ReplicaId::new(1, 1));
/// let view = a.view();
/// a.update(|s| s.insert(&1));
/// view.len();
/// ```
struct Contexts;

/// A struct is only a payload once its encoding has been chosen, also inside a collection.
///
/// ```
/// use crdt_core::{Binary, Causal, List, LwwRegister, Payload, ReplicaId};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User(u32);
/// let users = Causal::<List<Vec<Binary<User>>>>::new(ReplicaId::new(1, 1));
/// impl Payload for User {}
/// let user = Causal::<LwwRegister<User>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, LwwRegister, ReplicaId};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User(u32);
/// let user = Causal::<LwwRegister<User>>::new(ReplicaId::new(1, 1));
/// ```
///
/// ```compile_fail,E0277
/// use crdt_core::{Causal, List, ReplicaId};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User(u32);
/// let users = Causal::<List<Vec<User>>>::new(ReplicaId::new(1, 1));
/// ```
struct StructsAsPayloads;

/// A record and its plain struct must have the same fields.
///
/// ```compile_fail,E0063
/// struct Data { count: i64, other: bool }
/// crdt_core::record! {
///     struct Record: "record", View, Edit for Data { count: crdt_core::PnCounter }
/// }
/// ```
struct PlainStructWithOtherFields;
