//! Tests that element encodings preserve order, are one-to-one, and are decoded strictly.

use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use crdt_core::{
    Causal, Element, EncodesAs, MaxRegister, OrSet, PnCounterMap, Shape, element_enum,
};
use proptest::prelude::*;

use crate::support::{empty, property, replica, update};

fn encoded<E: Element>(element: &E) -> Vec<u8> {
    let mut out = Vec::new();
    element.encode(&mut out);
    out
}

/// Checks order preservation and round-tripping, both standalone and as a tuple part.
fn check_encoding<E: Element + Debug + Clone>(values: impl Strategy<Value = E> + 'static) {
    let values = values.boxed();
    property(256, (values.clone(), values), |(a, b)| {
        let (whole_a, whole_b) = (encoded(&a), encoded(&b));
        prop_assert_eq!(a.cmp(&b), whole_a.cmp(&whole_b));
        prop_assert_eq!(E::decode(&whole_a), Some(a.clone()));
        let part = |of: &E, then: u8| {
            let mut out = Vec::new();
            of.encode_part(&mut out);
            out.push(then);
            out
        };
        // A byte that follows an encoded tuple field only affects the order if the fields are
        // equal.
        prop_assert_eq!(part(&a, 9).cmp(&part(&b, 9)), a.cmp(&b));
        prop_assert!(a >= b || part(&a, 255) < part(&b, 0));
        let bytes = part(&a, 7);
        let mut rest = &bytes[..];
        prop_assert_eq!(E::decode_part(&mut rest), Some(a));
        prop_assert_eq!(rest, &[7][..]);
        Ok(())
    });
}

/// Checks that any bytes that decode successfully re-encode to the same bytes.
fn check_strict_decoding<E: Element>() {
    let few = prop::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 0..12);
    property(512, few, |bytes| {
        if let Some(value) = E::decode(&bytes) {
            prop_assert_eq!(encoded(&value), bytes.clone());
        }
        let mut rest = &bytes[..];
        if let Some(value) = E::decode_part(&mut rest) {
            let mut again = Vec::new();
            value.encode_part(&mut again);
            again.extend_from_slice(rest);
            prop_assert_eq!(again, bytes);
        }
        Ok(())
    });
}

macro_rules! elements {
    ($($name:ident: $type:ty, $values:expr;)*) => {$(
        #[test]
        fn $name() {
            check_encoding::<$type>($values);
            check_strict_decoding::<$type>();
        }
    )*};
}

/// Generates strings that sometimes contain NUL, which `encode_part` has to escape.
fn text() -> impl Strategy<Value = String> {
    let letter = prop_oneof![Just('\0'), Just('\u{1}'), Just('a'), any::<char>()];
    prop::collection::vec(letter, 0..4).prop_map(String::from_iter)
}

fn blob() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()];
    prop::collection::vec(byte, 0..4)
}

element_enum! {
    /// The variants are declared out of order, because they have to sort by number.
    enum Role: "role" {
        Writer = 255,
        Reader = 0,
    }
}

fn role() -> impl Strategy<Value = Role> {
    prop_oneof![Just(Role::Reader), Just(Role::Writer)]
}

/// Generates addresses that often differ in only one field.
fn similar_addresses() -> impl Strategy<Value = SocketAddrV6> {
    (255..257u128, 255..257u16, 255..257u32, 255..257u32)
        .prop_map(|(ip, port, flow, scope)| SocketAddrV6::new(ip.into(), port, flow, scope))
}

elements! {
    element_ip_addr: IpAddr, any::<IpAddr>();
    element_socket_addr: SocketAddr, any::<SocketAddr>();
    element_socket_addr_v6: SocketAddrV6, similar_addresses();
    element_of_enum: Role, role();
    element_pair_with_enum: (Role, String), (role(), text());
    element_u8: u8, any::<u8>();
    element_u16: u16, any::<u16>();
    element_u32: u32, any::<u32>();
    element_u64: u64, any::<u64>();
    element_u128: u128, any::<u128>();
    element_i8: i8, any::<i8>();
    element_i16: i16, any::<i16>();
    element_i32: i32, any::<i32>();
    element_i64: i64, any::<i64>();
    element_i128: i128, any::<i128>();
    element_bool: bool, any::<bool>();
    element_char: char, any::<char>();
    element_array: [u8; 3], any::<[u8; 3]>();
    element_string: String, text();
    element_bytes: Vec<u8>, blob();
    element_pair: (String, u16), (text(), any::<u16>());
    element_pair_of_bytes: (Vec<u8>, Vec<u8>), (blob(), blob());
    element_triple: (bool, Vec<u8>, i8), (any::<bool>(), blob(), any::<i8>());
    element_nested: ((String, String), char, String, u8),
        ((text(), text()), any::<char>(), text(), any::<u8>());
}

#[test]
fn borrowed_forms_encode_as_the_owned() {
    fn same<E: Element, Q: EncodesAs<E> + ?Sized>(owned: &E, borrowed: &Q) {
        let mut out = Vec::new();
        borrowed.encode_as(&mut out);
        assert_eq!(out, encoded(owned));
    }
    same(&"käse".to_owned(), "käse");
    same(&vec![1u8, 0, 2], &[1u8, 0, 2][..]);
    same(&vec![1u8, 0, 2], &[1u8, 0, 2]);
    same(&7u64, &7u64);
}

#[test]
fn invalid_encodings_are_rejected() {
    assert_eq!(bool::decode(&[2]), None);
    assert_eq!(char::decode(&0xd800u32.to_be_bytes()), None);
    assert_eq!(char::decode(&0x0011_0000u32.to_be_bytes()), None);
    assert_eq!(String::decode(&[0xff]), None);
    assert_eq!(u32::decode(&[0, 0, 1]), None);
    assert_eq!(<[u8; 2]>::decode(&[1, 2, 3]), None);
    assert_eq!(<(String, u8)>::decode(b"a\0\0"), None);
    assert_eq!(<(String, u8)>::decode(b"a\0\x01\0\0\x07"), None);
    assert_eq!(<(String, u8)>::decode(b"a\0\0\x07\x08"), None);
    assert_eq!(
        <(String, u8)>::decode(b"a\0\xff\0\0\x07"),
        Some(("a\0".to_owned(), 7))
    );
}

#[test]
fn types_with_different_encodings_have_different_shapes() {
    fn shape<E: Element>() -> String {
        let mut out = String::new();
        E::shape(&mut out);
        out
    }
    assert_eq!(
        shape::<(String, (Vec<u8>, [u8; 4]))>(),
        "tuple<str,tuple<bytes,bytes4>>"
    );
    let shapes = [
        shape::<u8>(),
        shape::<i8>(),
        shape::<bool>(),
        shape::<char>(),
        shape::<u32>(),
    ];
    let different = std::collections::BTreeSet::from_iter(&shapes);
    assert_eq!(different.len(), shapes.len());
}

#[test]
fn an_enum_is_stored_as_its_shape_name_and_numbers() {
    assert_eq!(Shape::of::<OrSet<Role>>().as_str(), "or_set<enum<role>>");
    assert_eq!(encoded(&Role::Writer), [255]);
}

#[test]
fn an_unknown_variant_is_read_in_its_order_and_written_back() {
    element_enum! {
        enum LaterRole: "role" {
            Viewer = 0,
            Auditor = 7,
        }
    }
    let both = [LaterRole::Viewer, LaterRole::Auditor];
    let mut later = empty::<OrSet<LaterRole>>(1);
    later.update(|set| both.map(|it| set.insert(&it))).unwrap();

    let mut earlier = empty::<OrSet<Role>>(2);
    earlier.merge_encoded(&later.encode()).unwrap();
    let roles = Vec::from_iter(earlier.view().iter());
    assert!(matches!(roles[..], [Role::Reader, Role::Unrecognized(_)]));
    assert_eq!((roles[1].number(), earlier.view().malformed()), (7, 0));
    assert!(roles[0] < roles[1] && roles[1] < Role::Writer);
    update(&mut earlier, |set| (set.clear(), set.extend(roles)));

    let mut third = empty::<OrSet<LaterRole>>(3);
    third.merge_encoded(&earlier.encode()).unwrap();
    assert!(third.view().iter().eq(both));
}

#[test]
fn the_shapes_and_encodings_of_addresses_are_stable() {
    assert_eq!(
        Shape::of::<OrSet<(IpAddr, Ipv4Addr, Ipv6Addr)>>().as_str(),
        "or_set<tuple<ip_addr,ipv4_addr,ipv6_addr>>"
    );
    assert_eq!(
        Shape::of::<OrSet<(SocketAddr, SocketAddrV4, SocketAddrV6)>>().as_str(),
        "or_set<tuple<socket_addr,socket_addr_v4,socket_addr_v6>>"
    );
    let v4 = SocketAddr::from(([127, 0, 0, 1], 258));
    assert_eq!(encoded(&v4), [4, 127, 0, 0, 1, 1, 2]);
    assert_eq!(encoded(&v4.ip()), encoded(&v4)[..5]);
    let v6 = SocketAddr::from(SocketAddrV6::new(Ipv6Addr::LOCALHOST, 2, 3, 4));
    let tail = [1, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4];
    assert_eq!(encoded(&v6), [&[6][..], &[0; 15], &tail].concat());
    assert_eq!(encoded(&v6.ip()), encoded(&v6)[..17]);
    for invalid in [
        &[4, 127, 0, 0][..],
        &[4, 127, 0, 0, 1, 0],
        &[5, 127, 0, 0, 1],
    ] {
        assert_eq!(IpAddr::decode(invalid), None);
    }
}

element_enum! {
    /// An earlier version of [`Role`].
    enum FirstRole: "role" {
        Reader = 0,
    }
}

#[test]
fn an_unknown_maximum_is_read_and_is_not_overwritten() {
    let mut new = empty::<MaxRegister<Role>>(1);
    update(&mut new, |max| max.raise(&Role::Reader));
    update(&mut new, |max| max.raise(&Role::Writer));
    let mut old = empty::<MaxRegister<FirstRole>>(2);
    old.merge_encoded(&new.encode()).unwrap();
    update(&mut old, |max| max.raise(&FirstRole::Reader));
    assert_eq!(old.view().get().map(FirstRole::number), Some(255));
    new.merge_encoded(&old.encode()).unwrap();
    assert_eq!(new.view().get(), Some(Role::Writer));
}

#[test]
fn an_earlier_version_adds_up_the_counters_of_all_variants() {
    let mut new = empty::<PnCounterMap<Role>>(1);
    update(&mut new, |map| map.entry(&Role::Reader).add(10));
    update(&mut new, |map| map.entry(&Role::Writer).add(900));
    let old = Causal::<PnCounterMap<FirstRole>>::load(&new.save(), replica(2)).unwrap();
    assert_eq!(old.view().values().map(|it| it.value()).sum::<i128>(), 910);
}

#[test]
fn serde_never_turns_an_unrecognized_variant_into_a_known_one() {
    element_enum! {
        #[derive(serde::Serialize, serde::Deserialize)]
        enum Kind: "kind" {
            Known = 3,
        }
    }
    let unknown = Kind::decode(&[7]).unwrap();
    let json = serde_json::to_string(&[Kind::Known, unknown]).unwrap();
    assert_eq!(json, r#"["Known",{"Unrecognized":7}]"#);
    assert!(serde_json::from_str::<[Kind; 2]>(&json).is_err());
    assert!(serde_json::from_str::<Kind>(r#"{"Unrecognized":3}"#).is_err());
    assert_eq!(postcard::to_allocvec(&Kind::Known), Ok(vec![0]));
    assert!(postcard::to_allocvec(&unknown).is_err());
}

#[test]
fn a_wrapper_has_the_shape_and_the_encodings_of_its_inner_element() {
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
    struct Name(String);
    crdt_core::element_as!(Name as String, |name| name.0.clone(), Name);

    fn encoded(element: &impl Element) -> Vec<u8> {
        element.with_encoded(<[u8]>::to_vec)
    }
    let name = || Name("a\0b".to_owned());
    assert_eq!(Shape::of::<OrSet<Name>>(), Shape::of::<OrSet<String>>());
    assert_eq!(encoded(&name()), encoded(&name().0));
    assert_eq!(Name::decode(&encoded(&name())), Some(name()));
    // In a tuple, a string has another encoding.
    let pair = encoded(&(name(), 7_u8));
    assert_eq!(pair, encoded(&(name().0, 7_u8)));
    assert_eq!(Element::decode(&pair), Some((name(), 7_u8)));
}
