//! Tests for pitfalls around encodings, evolving types and replica ids.
//!
//! Elements are identified by their bytes, and stored bytes outlive the types that wrote them. The
//! resulting mistakes should be rejected or reported. Compile-time checks are tested in
//! `src/compile_fail.rs`.

use std::collections::{BTreeMap, HashMap, HashSet};

use crdt_core::{
    Binary, Causal, Crdt, Delta, DuplicateReplicaId, EditError, GCounterMap, GSet, Joined, Lattice,
    LoadError, LwwMap, LwwRegister, MvRegister, OrMap, OrSet, OrSetEdit, Payload, PayloadError,
    PnCounter, Shape, WrittenFrom, check_payload, record,
};
use serde::{Deserialize, Serialize, Serializer};

use crate::support::{NOW, empty, replica, update};

/// Asserts that both registers and `LwwMap` reject `value` with the same error and write nothing.
/// Returns that error.
fn refused<V: Payload>(value: &V) -> PayloadError {
    fn by<T: Crdt>(write: impl FnOnce(&mut T::Edit<'_>)) -> PayloadError {
        let mut at = empty::<T>(1);
        let Err(EditError::Payload(error)) = at.update_at(NOW, write) else {
            panic!("the payload was not refused");
        };
        assert_eq!(at.encode(), empty::<T>(1).encode());
        error
    }
    let error = by::<LwwRegister<V>>(|r| r.set(value));
    assert_eq!(by::<MvRegister<V>>(|r| r.set(value)), error);
    assert_eq!(by::<LwwMap<u8, V>>(|m| m.insert(&1, value)), error);
    assert_eq!(check_payload(value), Err(error.clone()));
    error
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Skips {
    #[serde(skip_serializing_if = "Option::is_none")]
    nick: Option<String>,
    age: u8,
}

impl Payload for Skips {}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    Text(String),
}

impl Payload for Untagged {}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum InternallyTagged {
    Number { n: u64 },
}

impl Payload for InternallyTagged {}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", content = "of")]
enum AdjacentlyTagged {
    Number(u64),
}

impl Payload for AdjacentlyTagged {}

#[derive(Serialize, Deserialize)]
struct Flattens {
    age: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, u8>,
}

impl Payload for Flattens {}

#[derive(Serialize, Deserialize)]
struct OneSided {
    #[serde(serialize_with = "doubled")]
    n: u8,
}

impl Payload for OneSided {}

fn doubled<S: Serializer>(n: &u8, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(n * 2)
}

#[test]
fn types_that_need_field_names_are_rejected_on_write() {
    let unreadable = |error| matches!(error, PayloadError::Unreadable(_));
    assert!(unreadable(refused(&Untagged::Number(1))));
    assert!(unreadable(refused(&Untagged::Text("a".to_owned()))));
    assert!(unreadable(refused(&InternallyTagged::Number { n: 1 })));
    assert!(unreadable(refused(&AdjacentlyTagged::Number(1))));
    assert!(unreadable(refused(&Binary(serde_json::json!({"a": 1})))));
    let rest = BTreeMap::from([("a".to_owned(), 1)]);
    let flattens = Flattens { age: 7, rest };
    assert!(matches!(refused(&flattens), PayloadError::Postcard(_)));
}

#[test]
fn a_conditionally_skipped_field_is_rejected_only_when_skipped() {
    let age = 7;
    let skipped = Skips { nick: None, age };
    assert!(matches!(refused(&skipped), PayloadError::Unreadable(_)));
    let nick = Some("Ann".to_owned());
    assert_eq!(check_payload(&Skips { nick, age }), Ok(()));
}

#[test]
fn asymmetric_serialization_is_rejected() {
    assert_eq!(refused(&OneSided { n: 3 }), PayloadError::ReadsDifferently);
}

fn is_false(flag: &bool) -> bool {
    !flag
}

#[test]
fn a_skipped_field_that_would_be_filled_from_the_next_is_rejected() {
    #[derive(Serialize, Deserialize)]
    struct Settings {
        #[serde(skip_serializing_if = "is_false")]
        muted: bool,
        mails: Option<bool>,
    }

    impl Payload for Settings {}
    #[derive(Serialize, Deserialize)]
    enum Versioned {
        V1 {
            #[serde(skip_serializing_if = "is_false", rename(serialize = "isMuted"))]
            muted: bool,
            mails: Option<bool>,
        },
    }

    impl Payload for Versioned {}
    let (muted, mails) = (false, Some(false));
    let said = refused(&Settings { muted, mails }).to_string();
    assert!(said.contains("`muted`") && said.contains("Json"), "{said}");
    let said = refused(&vec![Versioned::V1 { muted, mails }]).to_string();
    assert!(said.contains("`isMuted`"), "{said}");
    assert_eq!(check_payload(&Settings { muted: true, mails }), Ok(()));

    // What an earlier release has stored reads as it did there.
    let mut old = empty::<LwwRegister<Option<bool>>>(1);
    update(&mut old, |it| it.set(&mails));
    let new = Causal::<LwwRegister<Settings>>::load(&old.encode(), replica(2)).unwrap();
    let read = new.view().get().unwrap().unwrap();
    assert_eq!((read.muted, read.mails), (true, None));
}

/// Serde does not call `skip_field` for a field without a name, as the docs of `Payload` warn.
#[test]
fn a_skipped_tuple_field_that_is_filled_from_the_next_goes_unnoticed() {
    #[derive(Serialize, Deserialize)]
    struct Pair(
        #[serde(skip_serializing_if = "is_false")] bool,
        Option<bool>,
    );

    impl Payload for Pair {}
    assert_eq!(check_payload(&Pair(false, Some(false))), Ok(()));
}

#[test]
fn a_skipped_field_that_is_never_deserialized_is_accepted() {
    #[derive(Serialize, Deserialize)]
    struct Cached {
        #[serde(skip_serializing_if = "is_false", skip_deserializing)]
        is_dirty: bool,
        #[serde(skip)]
        _uses: u8,
        mails: Option<bool>,
    }

    impl Payload for Cached {}
    let value = || Cached {
        is_dirty: false,
        _uses: 3,
        mails: Some(false),
    };
    assert_eq!(check_payload(&[value(), value()]), Ok(()));
}

#[test]
fn harmless_serde_attributes_are_accepted() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Harmless {
        #[serde(default, rename = "n", alias = "number")]
        number: u8,
        #[serde(skip)]
        _cached: u64,
    }

    impl Payload for Harmless {}
    let (number, _cached) = (1, 9);
    let value = Harmless { number, _cached };
    assert_eq!(check_payload(&value), Ok(()));
}

/// Writes `value` to both registers and an `LwwMap`, and returns their encodings.
fn written<V: Payload + WrittenFrom<Q>, Q: ?Sized>(value: &Q) -> [Vec<u8>; 3] {
    let mut lww = empty::<LwwRegister<V>>(1);
    let mut mv = empty::<MvRegister<V>>(1);
    let mut map = empty::<LwwMap<u8, V>>(1);
    update(&mut lww, |r| r.set(value));
    update(&mut mv, |r| r.set(value));
    update(&mut map, |m| m.insert(&1, value));
    [lww.encode(), mv.encode(), map.encode()]
}

#[test]
fn borrowed_forms_encode_like_their_owned_types() {
    fn own<V: Payload>(value: &V) -> [Vec<u8>; 3] {
        written::<V, V>(value)
    }
    let long = "\u{e9}".repeat(2000);
    for text in ["", "a", "it's \u{1f980}", &long] {
        assert_eq!(written::<String, _>(text), own(&text.to_owned()));
    }
    // An array payload has no length prefix, but an array written as a `Vec<u8>` does.
    let bytes = b"abc";
    assert_eq!(written::<Vec<u8>, _>(bytes), own(&bytes.to_vec()));
    assert_eq!(written::<Vec<u8>, _>(&bytes[..]), own(&bytes.to_vec()));
    assert_ne!(own(bytes), own(&bytes.to_vec()));
    // Registers that compare values by their bytes also treat both forms as equal.
    let (mut a, mut b) = (
        empty::<MvRegister<String>>(1),
        empty::<MvRegister<String>>(2),
    );
    update(&mut a, |r| r.set("x"));
    update(&mut b, |r| r.set(&"x".to_owned()));
    a.merge(&b).expect("the merge succeeds");
    assert_eq!(a.view().values(), Ok(vec!["x".to_owned()]));
}

/// A borrowed form that does not encode like the payload is rejected as unreadable.
#[test]
fn a_borrowed_form_with_other_bytes_is_rejected() {
    #[derive(Serialize, Deserialize)]
    struct Name(String);

    impl Payload for Name {}
    impl WrittenFrom<u64> for Name {
        fn write_from<S: Serializer>(form: &u64, serializer: S) -> Result<S::Ok, S::Error> {
            form.serialize(serializer)
        }
    }
    let mut at = empty::<LwwRegister<Name>>(1);
    let error = at.update_at(NOW, |r| r.set(&5)).map(drop);
    let Err(EditError::Payload(PayloadError::Unreadable(_))) = error else {
        panic!("expected a rejection, got {error:?}");
    };
    assert!(at.view().is_empty());
}

/// If the caller leaves the argument's type open, it is inferred to be the payload type.
#[test]
fn the_type_of_a_payload_is_inferred() {
    let mut at = empty::<LwwRegister<u16>>(1);
    update(&mut at, |r| r.set(&7));
    update(&mut at, |r| r.set(&"8".parse().expect("a number")));
    update(&mut at, |r| r.set(&3u8.into()));
    update(&mut at, |r| r.set(&Default::default()));
    let mut at = empty::<MvRegister<Option<String>>>(1);
    update(&mut at, |r| r.set(&None));
    update(&mut at, |r| r.set(&Some("x".into())));
    let mut at = empty::<LwwMap<u8, Vec<u64>>>(1);
    update(&mut at, |m| m.insert(&1, &Vec::new()));
    update(&mut at, |m| m.insert(&1, &vec![1, 2]));
    update(&mut at, |m| m.insert(&1, &(1..3).collect()));
    let mut at = empty::<LwwRegister<[i8; 2]>>(1);
    update(&mut at, |r| r.set(&[1, 2]));
    let mut at = empty::<LwwRegister<(f32, BTreeMap<u8, u8>)>>(1);
    update(&mut at, |r| r.set(&(1.0, BTreeMap::new())));
}

/// Payloads are opaque and need no identity, so they may contain floats.
#[test]
fn floats_including_nan_are_valid_payloads() {
    let mut at = empty::<MvRegister<f64>>(1);
    for value in [f64::NAN, -0.0, 0.0, f64::INFINITY] {
        update(&mut at, |r| r.set(&value));
        let read = at.view().values().expect("a float");
        assert_eq!(read.len(), 1);
        assert_eq!(read[0].to_bits(), value.to_bits());
    }
}

#[test]
fn hash_maps_are_rejected_where_values_are_compared_by_bytes() {
    let squares: Binary<HashMap<u32, u32>> = Binary((0..200).map(|n| (n, n * n)).collect());
    let set: HashSet<u32> = (0..200).collect();
    let no_fixed_order = |error| error == Err(EditError::Payload(PayloadError::NoFixedOrder));
    let mut mv = empty::<MvRegister<Binary<HashMap<u32, u32>>>>(1);
    assert!(no_fixed_order(mv.update(|r| r.set(&squares)).map(drop)));
    assert!(mv.view().is_empty());
    assert_eq!(
        check_payload(&Binary(set.clone())),
        Err(PayloadError::NoFixedOrder)
    );
    assert_eq!(
        check_payload(&vec![(1u8, squares.clone())]),
        Err(PayloadError::NoFixedOrder)
    );
    let sorted: BTreeMap<u32, u32> = squares.0.clone().into_iter().collect();
    assert_eq!(check_payload(&sorted), Ok(()));
    // Other types pick a winner by timestamp and replica, and need no deterministic encoding.
    let mut lww = empty::<LwwRegister<Binary<HashMap<u32, u32>>>>(1);
    update(&mut lww, |r| r.set(&squares));
    assert_eq!(lww.view().get(), Ok(Some(squares)));
    let mut joined = empty::<Joined<Seen>>(1);
    update(&mut joined, |j| j.update(|seen| seen.0 = set.clone()));
    assert_eq!(joined.view().get().expect("readable").0, set);
}

/// A lattice that contains a `HashSet`.
#[derive(Default, Serialize, Deserialize)]
struct Seen(HashSet<u32>);

impl Payload for Seen {}

impl Lattice for Seen {
    const NAME: &'static str = "seen";

    fn join(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Person {
    name: String,
    age: u8,
}

impl Payload for Person {}

/// Writes a value of type `Was` and reads it back as a `Now`.
fn reread<Was: Payload, Now: Payload>(written: &Was) -> Result<Option<Now>, PayloadError> {
    let mut was = empty::<LwwRegister<Was>>(1);
    update(&mut was, |r| r.set(written));
    let now =
        Causal::<LwwRegister<Now>>::load(&was.encode(), replica(2)).expect("the shapes match");
    now.view().get()
}

#[test]
fn reading_an_evolved_struct_or_enum_fails() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct WithMail {
        name: String,
        age: u8,
        mail: String,
    }

    impl Payload for WithMail {}
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    enum Two {
        A,
        B,
    }

    impl Payload for Two {}
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    enum Three {
        A,
        B,
        C(u8),
    }

    impl Payload for Three {}
    let (name, age) = ("Ann".to_owned(), 7);
    let old = Person {
        name: name.clone(),
        age,
    };
    let added = reread::<_, WithMail>(&old);
    assert!(matches!(added, Err(PayloadError::Postcard(_))), "{added:?}");
    let mail = "ann@example.org".to_owned();
    let removed = reread::<_, Person>(&WithMail { name, age, mail });
    assert_eq!(removed, Err(PayloadError::LeftOver(16)));
    let unknown = reread::<_, Two>(&Three::C(1));
    assert!(
        matches!(unknown, Err(PayloadError::Postcard(_))),
        "{unknown:?}"
    );
    // Appending a variant is compatible.
    assert_eq!(reread::<_, Three>(&Two::B), Ok(Some(Three::B)));
    assert_eq!(reread::<_, Three>(&Two::A), Ok(Some(Three::A)));
}

/// As documented on `Payload`, some type changes cannot be detected.
#[test]
fn a_struct_whose_bytes_fit_both_versions_is_misread() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Was {
        width: u8,
        height: u8,
    }

    impl Payload for Was {}
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Now {
        height: u8,
        width: u8,
    }

    impl Payload for Now {}
    let (width, height) = (1, 2);
    let now = reread::<_, Now>(&Was { width, height });
    let (width, height) = (height, width);
    assert_eq!(now, Ok(Some(Now { height, width })));
}

/// A node stores and replicates payloads that it cannot decode.
#[test]
fn an_unreadable_payload_is_kept_and_passed_on() {
    let mut new = empty::<LwwMap<u8, (u8, String)>>(1);
    update(&mut new, |m| m.insert(&1, &(1, "a".to_owned())));
    let mut old =
        Causal::<LwwMap<u8, u8>>::load(&new.encode(), replica(2)).expect("the shapes match");
    assert_eq!(old.view().get(&1), Err(PayloadError::LeftOver(2)));
    update(&mut old, |m| m.insert(&2, &7));
    let again = Causal::<LwwMap<u8, (u8, String)>>::load(&old.encode(), replica(3));
    let again = again.expect("the shapes match");
    assert_eq!(again.view().get(&1), Ok(Some((1, "a".to_owned()))));
    assert!(again.view().get(&2).is_err());
    assert_eq!(again.view().len(), 2);
}

/// Asserts that neither a value nor a delta of type `Was` can be loaded as a `Now`.
fn have_different_shapes<Was: Crdt, Now: Crdt>(write: impl FnOnce(&mut Was::Edit<'_>) -> bool) {
    assert_ne!(Shape::of::<Was>(), Shape::of::<Now>());
    let mut was = empty::<Was>(1);
    let done = update(&mut was, write);
    let loaded = Causal::<Now>::load(&was.encode(), replica(2));
    assert_eq!(loaded.err(), Some(LoadError::Shape));
    let loaded = Delta::<Now>::load(&done.delta.encode());
    assert_eq!(loaded.err(), Some(LoadError::Shape));
}

#[test]
fn widening_an_element_or_key_changes_the_shape() {
    have_different_shapes::<GSet<u32>, GSet<u64>>(|s| s.insert(&1));
    have_different_shapes::<OrSet<u32>, OrSet<i32>>(|s| s.insert(&1));
    have_different_shapes::<LwwMap<u32, u8>, LwwMap<u64, u8>>(|m| {
        m.insert(&1, &1);
        true
    });
    have_different_shapes::<GCounterMap<u8>, GCounterMap<char>>(|m| {
        m.entry(&1).add(1);
        true
    });
    have_different_shapes::<GSet<[u8; 16]>, GSet<Vec<u8>>>(|s| s.insert(&[1; 16]));
    have_different_shapes::<GSet<[u8; 16]>, GSet<[u8; 17]>>(|s| s.insert(&[1; 16]));
    have_different_shapes::<GSet<[u8; 16]>, GSet<u128>>(|s| s.insert(&[1; 16]));
    have_different_shapes::<GSet<String>, GSet<Vec<u8>>>(|s| s.insert("a"));
    have_different_shapes::<GSet<(u8, u8)>, GSet<[u8; 2]>>(|s| s.insert(&(1, 2)));
    have_different_shapes::<OrMap<u8, PnCounter>, GCounterMap<u8>>(|m| m.remove(&1));
}

mod before {
    super::record! {
        /// The original version of the record.
        pub(super) struct Doc: "doc", DocView, DocEdit {
            ids: super::OrSet<u32>,
            name: super::LwwRegister<String>,
        }
    }
}

mod after {
    super::record! {
        /// A later version of the record, with one field widened and one added.
        pub(super) struct Doc: "doc", DocView, DocEdit {
            ids: super::OrSet<u64>,
            hits: super::PnCounter,
            name: super::LwwRegister<String>,
        }
    }
}

/// Two fields with the same name and different types coexist, as two types do under one store key.
#[test]
fn a_widened_field_is_stored_separately_from_the_original() {
    let mut old = empty::<before::Doc>(1);
    update(&mut old, |d| {
        d.ids().insert(&7);
        d.name().set("a");
    });
    let mut new = Causal::<after::Doc>::load(&old.encode(), replica(2)).expect("the shapes match");
    assert!(new.view().ids().is_empty());
    assert_eq!(new.view().name().get(), Ok(Some("a".to_owned())));
    update(&mut new, |d| {
        d.ids().insert(&8);
        d.hits().add(1);
    });
    let back = Causal::<before::Doc>::load(&new.encode(), replica(3)).expect("the shapes match");
    assert!(back.view().ids().iter().eq([7]));
    let forth = Causal::<after::Doc>::load(&back.encode(), replica(4)).expect("the shapes match");
    assert!(forth.view().ids().iter().eq([8]));
    assert_eq!(forth.view().hits().value(), 1);
}

/// The context lists every id that has written to a value, and `load` refuses to reuse them.
#[test]
fn a_value_is_not_loaded_under_an_id_that_wrote_to_it() {
    let mut a = empty::<OrSet<u8>>(1);
    update(&mut a, |s| s.insert(&1));
    let mut b = a.fork(replica(2)).expect("the replica ids are distinct");
    update(&mut b, |s| s.insert(&2));
    for used in [1, 2] {
        let loaded = Causal::<OrSet<u8>>::load(&b.encode(), replica(used));
        assert_eq!(loaded.err(), Some(DuplicateReplicaId(replica(used)).into()));
    }
    // An id stays used even if all its writes have been removed.
    update(&mut b, |s| s.remove(&1));
    let loaded = Causal::<OrSet<u8>>::load(&b.encode(), replica(1));
    assert_eq!(loaded.err(), Some(DuplicateReplicaId(replica(1)).into()));
    assert!(Causal::<OrSet<u8>>::load(&b.encode(), replica(3)).is_ok());
}

/// Merging fails if a replica can tell that another writer has used its id.
#[test]
fn foreign_events_with_the_local_id_are_rejected() {
    let taken = DuplicateReplicaId(replica(1));
    let mut a = empty::<OrSet<u8>>(1);
    let mut unheard = empty::<OrSet<u8>>(2);
    assert_eq!(a.fork(replica(1)).err(), Some(taken));
    update(&mut a, |s| s.insert(&1));
    unheard.merge(&a).expect("the replica ids are distinct");
    assert_eq!(unheard.fork(replica(1)).err(), Some(taken));

    // Merging with a second replica that has the same id as `a` fails, whether that replica has
    // generated no events, as many as `a`, or more.
    for events in 0..4 {
        let mut twin = empty::<OrSet<u8>>(1);
        (0..events).for_each(|n| drop(update(&mut twin, |s| s.insert(&(10 + n)))));
        let before = a.encode();
        assert_eq!(a.merge(&twin), Err(taken));
        assert_eq!(a.encode(), before);
        assert_eq!(twin.merge(&a), Err(taken));
    }

    // The duplicate id is also detected through a third replica, which has events under that id
    // that `a` never generated.
    let mut twin = empty::<OrSet<u8>>(1);
    let deltas = [10, 11].map(|n| update(&mut twin, |s| s.insert(&n)).delta);
    let mut third = empty::<OrSet<u8>>(3);
    third.merge(&twin).expect("the replica ids are distinct");
    let before = a.encode();
    assert_eq!(a.merge(&third), Err(taken));
    assert_eq!(a.apply(&deltas[1]), Err(taken.into()));
    assert_eq!(a.encode(), before);

    // The duplicate id is also detected if it only appears in a tombstone. `old` has the same id as
    // `a`, and leaves a tombstone by removing 7. `fourth` is forked from `old` and inserts 7 again.
    // The resulting delta includes that tombstone, so `a` rejects it.
    let mut old = empty::<OrSet<u8>>(1);
    update(&mut old, |s| s.insert(&7));
    update(&mut old, |s| s.remove(&7));
    let mut fourth = old.fork(replica(4)).expect("the replica ids are distinct");
    let done = update(&mut fourth, |s| s.insert(&7));
    let before = a.encode();
    assert_eq!(a.apply(&done.delta), Err(taken.into()));
    assert_eq!(a.encode(), before);

    // An id also counts as used if the replica knows of its events only through a tombstone that
    // removed them.
    let mut fifth = empty::<OrSet<u8>>(5);
    update(&mut fifth, |s| s.insert(&7));
    let mut remover = fifth
        .fork(replica(6))
        .expect("the replica ids are distinct");
    let done = update(&mut remover, |s| s.remove(&7));
    let mut without = empty::<OrSet<u8>>(8);
    without
        .apply(&done.delta)
        .expect("the delta has no dependencies");
    assert_eq!(
        without.fork(replica(5)).err(),
        Some(DuplicateReplicaId(replica(5)))
    );
    let loaded = Causal::<OrSet<u8>>::load(&without.encode(), replica(5));
    assert_eq!(loaded.err(), Some(DuplicateReplicaId(replica(5)).into()));

    // Two replicas that never write may share an id.
    let (mut one, other) = (unheard.fork(replica(7)), a.fork(replica(7)));
    let (one, other) = (
        one.as_mut().expect("a fresh id"),
        other.expect("a fresh id"),
    );
    assert_eq!(one.merge(&other), Ok(()));
}

/// Returns two replicas that resumed from the same bytes, like two browser tabs, and a server that
/// both sync with.
fn resumed_twice<T: Crdt>(first: impl FnOnce(&mut T::Edit<'_>)) -> [Causal<T>; 3] {
    let mut before = empty::<T>(1);
    update(&mut before, first);
    let resume = || Causal::resume(&before.encode(), replica(1)).expect("a valid encoding");
    let mut server = empty(9);
    server.merge(&before).expect("the replica ids are distinct");
    [resume(), resume(), server]
}

/// Asserts that the server keeps the first replica's changes and rejects the second's, both as a
/// whole value and as a delta.
fn refused_at_a_server<T: Crdt>(
    first: impl FnOnce(&mut T::Edit<'_>),
    one: impl FnOnce(&mut T::Edit<'_>),
    other: impl FnOnce(&mut T::Edit<'_>),
) {
    let taken = DuplicateReplicaId(replica(1));
    let [mut a, mut b, mut server] = resumed_twice::<T>(first);
    update(&mut a, one);
    let done = update(&mut b, other);
    server.merge(&a).expect("no other replica uses this id");
    let before = server.encode();
    assert_eq!(server.merge(&b), Err(taken));
    assert_eq!(server.apply(&done.delta), Err(taken.into()));
    assert_eq!(server.encode(), before);
    // The second replica also gets the error if it pulls before it pushes.
    let before = b.encode();
    assert_eq!(b.merge(&server), Err(taken));
    assert_eq!(b.encode(), before);
    assert_eq!(a.merge(&server), Ok(()));
}

#[test]
fn a_server_detects_two_replicas_resumed_from_the_same_bytes() {
    let insert = |element: u8| {
        move |s: &mut OrSetEdit<'_, u8>| {
            s.insert(&element);
        }
    };
    refused_at_a_server::<OrSet<u8>>(insert(1), insert(2), insert(3));
    // The server also rejects the second replica if it generated more events than the first.
    refused_at_a_server::<OrSet<u8>>(insert(1), insert(2), |s| {
        s.insert(&3);
        s.insert(&4);
    });
    refused_at_a_server::<OrSet<u8>>(
        |s| {
            s.insert(&1);
        },
        |s| {
            s.remove(&1);
        },
        |s| {
            s.insert(&2);
        },
    );
    refused_at_a_server::<LwwRegister<u8>>(|r| r.set(&1), |r| r.set(&2), |r| r.set(&3));
    refused_at_a_server::<PnCounter>(|c| c.add(1), |c| c.add(2), |c| c.add(3));
    refused_at_a_server::<OrMap<u8, LwwMap<u8, u8>>>(
        |m| m.entry(&1).insert(&1, &1),
        |m| m.entry(&1).insert(&2, &1),
        |m| m.entry(&2).insert(&2, &1),
    );
}

/// A removal's delta has too little information to reveal the duplicate id, and is silently
/// ignored. The next merge of whole values detects it.
#[test]
fn different_removals_with_the_same_id_are_detected() {
    let taken = DuplicateReplicaId(replica(1));
    let [mut a, mut b, mut server] = resumed_twice::<OrSet<u8>>(|s| {
        s.insert(&1);
        s.insert(&2);
    });
    update(&mut a, |s| s.remove(&1));
    let done = update(&mut b, |s| s.remove(&2));
    server.merge(&a).expect("no other replica uses this id");
    assert_eq!(server.apply(&done.delta), Ok(()));
    assert!(server.view().iter().eq([2]));
    assert_eq!(server.merge(&b), Err(taken));
    assert_eq!(b.merge(&server), Err(taken));
}

/// A duplicate dot is undetectable once a later event with the same id has superseded it. Only the
/// replica that generated fewer events gets an error.
#[test]
fn overwrites_with_the_same_id_are_detected_by_the_replica_with_fewer_events() {
    let [mut a, mut b, mut server] = resumed_twice::<PnCounter>(|c| c.add(1));
    update(&mut a, |c| c.add(10));
    update(&mut b, |c| c.add(100));
    update(&mut b, |c| c.add(100));
    server.merge(&a).expect("no other replica uses this id");
    assert_eq!(server.merge(&b), Ok(()));
    assert_eq!(server.view().value(), 201);
    assert_eq!(b.merge(&server), Ok(()));
    assert_eq!(a.merge(&server), Err(DuplicateReplicaId(replica(1))));
}

/// A backup is missing events that other replicas have seen, so a replica that resumes from it gets
/// an error at its next merge.
#[test]
fn resuming_from_a_backup_is_detected() {
    let mut now = empty::<OrSet<u8>>(1);
    update(&mut now, |s| s.insert(&1));
    let backup = now.encode();
    let mut other = now.fork(replica(2)).expect("the replica ids are distinct");
    update(&mut now, |s| s.insert(&2));
    other.merge(&now).expect("the replica ids are distinct");
    for events in 0..3 {
        let mut restored =
            Causal::<OrSet<u8>>::resume(&backup, replica(1)).expect("a valid encoding");
        (0..events).for_each(|n| drop(update(&mut restored, |s| s.insert(&(10 + n)))));
        assert_eq!(
            restored.merge(&other),
            Err(DuplicateReplicaId(replica(1))),
            "{events}"
        );
    }
}

/// Identical events with the same id, generated from the same template, do not conflict.
#[test]
fn identical_events_with_the_same_id_are_not_a_conflict() {
    let template = || {
        let mut template = empty::<LwwMap<u8, u8>>(1);
        update(&mut template, |m| m.insert(&1, &1));
        template
    };
    let mut a = template()
        .fork(replica(2))
        .expect("the replica ids are distinct");
    let b = template()
        .fork(replica(3))
        .expect("the replica ids are distinct");
    assert_eq!(a.merge(&b), Ok(()));
}

/// Values with no common history merge normally.
#[test]
fn values_with_unrelated_histories_can_be_merged() {
    let mut a = empty::<OrSet<u8>>(1);
    update(&mut a, |s| (s.insert(&1), s.insert(&2), s.remove(&1)));
    let mut b = empty::<OrSet<u8>>(2);
    update(&mut b, |s| (s.insert(&1), s.insert(&3)));
    a.merge(&b).expect("the replica ids are distinct");
    b.merge(&a).expect("the replica ids are distinct");
    assert!(a.view().iter().eq([1, 2, 3]));
    assert_eq!(a.view(), b.view());
}

#[test]
fn a_damaged_delta_cannot_make_a_value_unloadable() {
    let encoded = |context: &crdt_core::Context| {
        let mut w = crdt_core::kernel::codec::Writer::new();
        context.encode(&mut w);
        w.finish()
    };
    let mut sender = Causal::<OrSet<u64>>::new(crdt_core::ReplicaId::new(1, 1));
    sender.update(|set| set.insert(&7)).unwrap();
    sender.update(|set| set.remove(&7)).unwrap();
    assert_eq!(sender.forget([]), 1);
    // The delta still names the collected tombstone, but no longer requires its event.
    let mut bytes = sender.delta_since(sender.context()).unwrap().encode();
    let needs = encoded(sender.context());
    let at = bytes
        .windows(needs.len())
        .position(|it| it == needs)
        .unwrap();
    bytes.splice(at..at + needs.len(), encoded(&crdt_core::Context::new()));

    let mut receiver = Causal::<OrSet<u64>>::new(crdt_core::ReplicaId::new(2, 1));
    receiver.apply(&Delta::load(&bytes).unwrap()).unwrap_err();
    Causal::<OrSet<u64>>::resume(&receiver.encode(), receiver.replica()).unwrap();
}
