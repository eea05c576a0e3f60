//! One value of each data type, under the key `typed/NAME`.
//!
//! The fixtures contain these types, so they must stay as they are.

use std::collections::BTreeMap;
use std::fmt::Debug;

use dd_extension::types::{
    CountedRegister, Crdt, DwFlag, EwFlag, GCounter, GSet, Joined, Json, Lattice, List, LwwMap,
    LwwRegister, MaxRegister, MinRegister, MvRegister, OrMap, OrSet, Payload, PnCounter,
    RemoveWinsSet, record,
};
use dd_extension::{Key, Store};
use serde::{Deserialize, Serialize};

/// The names for [`edit`] and [`read`].
pub(crate) const NAMES: &[&str] = &[
    "g-counter",
    "pn-counter",
    "g-set",
    "or-set",
    "remove-wins-set",
    "lww-register",
    "mv-register",
    "max-register",
    "min-register",
    "counted-register",
    "ew-flag",
    "dw-flag",
    "lww-map",
    "or-map",
    "lattice",
    "record",
    "list",
    "json",
];

type Settings = Json<BTreeMap<String, u8>>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Bits(u8);

impl Payload for Bits {}

impl Lattice for Bits {
    const NAME: &'static str = "bits";

    fn join(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

record! {
    struct Account: "account", AccountView, AccountEdit {
        name: LwwRegister<String>,
        visits: PnCounter,
    }
}

pub(crate) fn key<T: Crdt>(name: &str) -> Key<T> {
    Key::of(format!("typed/{name}"))
}

/// Edits the value `name`. A collection gains the item `n`, and loses the item `n - 3` if it can.
pub(crate) fn edit(store: &Store, name: &str, n: u8) {
    let (item, old) = (format!("item {n}"), format!("item {}", n.wrapping_sub(3)));
    let is_odd = n % 2 == 1;
    let edited = match name {
        "g-counter" => store.update(&key::<GCounter>(name), |it| it.add(n.into())),
        "pn-counter" => store.update(&key::<PnCounter>(name), |it| it.add(-i64::from(n))),
        "g-set" => store.update(&key::<GSet<u8>>(name), |it| {
            it.insert(&n);
        }),
        "or-set" => store.update(&key::<OrSet<String>>(name), |it| {
            it.insert(&item);
            it.remove(&old);
        }),
        "remove-wins-set" => store.update(&key::<RemoveWinsSet<String>>(name), |it| {
            it.insert(&item);
            it.remove(&old);
        }),
        "lww-register" => store.update(&key::<LwwRegister<String>>(name), |it| it.set(&item)),
        "mv-register" => store.update(&key::<MvRegister<u8>>(name), |it| it.set(&n)),
        "max-register" => store.update(&key::<MaxRegister<u8>>(name), |it| it.raise(&n)),
        "min-register" => store.update(&key::<MinRegister<u8>>(name), |it| it.lower(&n)),
        "counted-register" => store.update(&key::<CountedRegister<u8>>(name), |it| match n {
            1 => it.set(&100),
            _ => it.add(n.into()),
        }),
        "ew-flag" => store.update(&key::<EwFlag>(name), |it| {
            if is_odd {
                it.enable();
            } else {
                it.disable();
            }
        }),
        "dw-flag" => store.update(&key::<DwFlag>(name), |it| {
            if is_odd {
                it.enable();
            } else {
                it.disable();
            }
        }),
        "lww-map" => store.update(&key::<LwwMap<String, u8>>(name), |it| {
            it.insert(&item, &n);
            it.remove(&old);
        }),
        "or-map" => store.update(&key::<OrMap<String, PnCounter>>(name), |it| {
            it.entry(&item).add(n.into());
            it.entry("total").add(n.into());
            it.remove(&old);
        }),
        "lattice" => store.update(&key::<Joined<Bits>>(name), |it| {
            it.update(|bits| bits.0 |= 1 << n).unwrap();
        }),
        "record" => store.update(&key::<Account>(name), |it| {
            it.name().set(&item);
            it.visits().add(1);
        }),
        "list" => store.update(&key::<List<u8>>(name), |it| match is_odd {
            true => it.push_back(&n),
            false => it.push_front(&n),
        }),
        "json" => store.update(&key::<LwwRegister<Settings>>(name), |it| {
            it.set(&Json(BTreeMap::from([(item, n)])));
        }),
        _ => panic!("unknown value: {name}"),
    };
    edited.unwrap();
}

/// Formats the value `name`.
pub(crate) fn read(store: &Store, name: &str) -> String {
    let text = match name {
        "g-counter" => store.read(&key::<GCounter>(name), |it| show(it.value())),
        "pn-counter" => store.read(&key::<PnCounter>(name), |it| show(it.value())),
        "g-set" => store.read(&key::<GSet<u8>>(name), |it| list(it.iter())),
        "or-set" => store.read(&key::<OrSet<String>>(name), |it| list(it.iter())),
        "remove-wins-set" => store.read(&key::<RemoveWinsSet<String>>(name), |it| list(it.iter())),
        "lww-register" => store.read(&key::<LwwRegister<String>>(name), |it| {
            show(it.get().unwrap())
        }),
        "mv-register" => store.read(&key::<MvRegister<u8>>(name), |it| {
            let mut values = it.values().unwrap();
            values.sort_unstable();
            show(values)
        }),
        "max-register" => store.read(&key::<MaxRegister<u8>>(name), |it| show(it.get())),
        "min-register" => store.read(&key::<MinRegister<u8>>(name), |it| show(it.get())),
        "counted-register" => store.read(&key::<CountedRegister<u8>>(name), |it| {
            show((it.register().get().unwrap(), it.added()))
        }),
        "ew-flag" => store.read(&key::<EwFlag>(name), |it| show(it.is_on())),
        "dw-flag" => store.read(&key::<DwFlag>(name), |it| show(it.is_on())),
        "lww-map" => store.read(&key::<LwwMap<String, u8>>(name), |it| {
            list(it.iter().map(|(key, value)| (key, value.unwrap())))
        }),
        "or-map" => store.read(&key::<OrMap<String, PnCounter>>(name), |it| {
            list(it.iter().map(|(key, counter)| (key, counter.value())))
        }),
        "lattice" => store.read(&key::<Joined<Bits>>(name), |it| show(it.get().unwrap().0)),
        "record" => store.read(&key::<Account>(name), |it| {
            show((it.name().get().unwrap(), it.visits().value()))
        }),
        "list" => store.read(&key::<List<u8>>(name), |it| {
            list(it.iter().map(Result::unwrap))
        }),
        "json" => store.read(&key::<LwwRegister<Settings>>(name), |it| {
            show(it.get().unwrap().map(|json| json.into_known()))
        }),
        _ => panic!("unknown value: {name}"),
    };
    text.unwrap()
}

fn show(value: impl Debug) -> String {
    format!("{value:?}")
}

pub(crate) fn list(items: impl Iterator<Item = impl Debug>) -> String {
    show(Vec::from_iter(items))
}
