//! Reads a CRDT as a plain value, and writes the difference between two such values.

use alloc::collections::{BTreeMap, BTreeSet};

use dd_crdt_encoding::Element;
use dd_crdt_encoding::payload::{Payload, PayloadError};
use dd_crdt_kernel::EditError;

use crate::types::{
    Crdt, DwFlag, EwFlag, GCounter, GSet, Joined, Lattice, LwwMap, LwwRegister, MaxRegister,
    MinRegister, OrMap, OrSet, PnCounter, RemoveWinsSet,
};

/// A CRDT that can be read as a plain `P`, and changed by comparing two of them.
///
/// With `for` in [`record!`](crate::record), that gives a struct of your own whose fields merge
/// independently. The record and the struct must have the same fields.
///
/// ```
/// use crdt_core::{Causal, LwwRegister, Plain, PnCounter, ReplicaId, Timestamp, record};
///
/// #[derive(Clone, Debug, PartialEq)]
/// struct GoalData {
///     title: String,
///     saved: i64,
/// }
///
/// record! {
///     struct Goal: "goal", GoalView, GoalEdit for GoalData {
///         title: LwwRegister<String>,
///         saved: PnCounter,
///     }
/// }
///
/// let at = Timestamp::from_millis;
/// let mut a = Causal::<Goal>::new(ReplicaId::new(1, 1));
/// let new = GoalData { title: "Bike".into(), saved: 10 };
/// a.update_at(at(1), |goal| Goal::write(goal, None, &new))?;
/// let mut b = a.fork(ReplicaId::new(2, 1))?;
///
/// // A user edits the title in a form. Meanwhile, another device's payment arrives.
/// let before = Goal::read(a.view())?;
/// let after = GoalData { title: "Car".into(), ..before.clone() };
/// b.update(|goal| goal.saved().add(5))?;
/// a.merge(&b)?;
/// a.update_at(at(2), |goal| Goal::write(goal, Some(&before), &after))?;
/// assert_eq!(Goal::read(a.view())?, GoalData { title: "Car".into(), saved: 15 });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// | CRDT | Plain type | A change writes |
/// | --- | --- | --- |
/// | [`LwwRegister<V>`] | `Option<V>`, or `V` with its default if empty | `set` or `clear` |
/// | [`MaxRegister<V>`], [`MinRegister<V>`] | `Option<V>` | `raise` or `lower` |
/// | [`EwFlag`], [`DwFlag`] | `bool` | `set` |
/// | [`PnCounter`] | `i64` | The difference |
/// | [`GCounter`] | `u64` | The difference |
/// | [`GSet<E>`], [`OrSet<E>`], [`RemoveWinsSet<E>`] | `BTreeSet<E>` | The added and removed elements |
/// | [`LwwMap<K, V>`] | `BTreeMap<K, V>` | The changed keys |
/// | [`OrMap<K, V>`] | A `BTreeMap` from `K` to a plain type of `V` | The changed keys, recursively |
/// | [`Joined<L>`] | `L` | The join |
/// | A record | Its struct | The changed fields |
///
/// A change that the type can't make, such as lowering a `GCounter`, fails the update with
/// [`EditError::OnlyGrows`]. An `OrMap` does not store an entry whose value is empty, such as an empty
/// set. An edited entry returns after a concurrent removal, with defaults in its other fields.
///
/// Lists have no plain form, because a comparison can't tell a move from an edit. Use `read` and
/// `write` on each item of a [`MovableList`](crate::MovableList). [`MvRegister`](crate::MvRegister)
/// and [`CountedRegister`](crate::CountedRegister) have no plain form either, because they hold several
/// values.
///
/// If the type contains an `LwwRegister` or an `LwwMap`, `write` [needs the time](crate#timestamps),
/// whichever field changes. A `Json` is compared by its known fields, so call `set` to drop others.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be read as `{P}`",
    note = "a register is a `V` or an `Option<V>`, a flag a `bool`, a `PnCounter` an `i64`, a \
         `GCounter` a `u64`, a set a `BTreeSet`, and a map a `BTreeMap`. Lists have no plain form"
)]
pub trait Plain<P>: Crdt {
    /// Reads the value.
    ///
    /// # Errors
    ///
    /// Returns [`PayloadError`] if a payload cannot be decoded, or a counter does not fit its type.
    fn read(view: Self::View<'_>) -> Result<P, PayloadError>;

    /// Writes what differs between `before`, which the caller has read, and `after`. To fill a new
    /// value, pass `None`.
    ///
    /// This does not compare with the current value, so it keeps the changes that have arrived since
    /// the read. **Read again after each write,** or a counter gets the same difference twice.
    fn write(edit: &mut Self::Edit<'_>, before: Option<&P>, after: &P);
}

impl<V: Payload + Default + PartialEq> Plain<V> for LwwRegister<V> {
    fn read(view: Self::View<'_>) -> Result<V, PayloadError> {
        Ok(view.get()?.unwrap_or_default())
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&V>, after: &V) {
        edit.cursor.require_time();
        if before != Some(after) {
            edit.set::<V>(after);
        }
    }
}

impl<V: Payload + PartialEq> Plain<Option<V>> for LwwRegister<V> {
    fn read(view: Self::View<'_>) -> Result<Option<V>, PayloadError> {
        view.get()
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&Option<V>>, after: &Option<V>) {
        edit.cursor.require_time();
        match after {
            _ if before == Some(after) => {}
            Some(value) => edit.set::<V>(value),
            None => _ = edit.clear(),
        }
    }
}

macro_rules! extremes {
    ($($type:ident $write:ident $is_better:ident;)*) => {$(
        impl<V: Element> Plain<Option<V>> for $type<V> {
            fn read(view: Self::View<'_>) -> Result<Option<V>, PayloadError> {
                Ok(view.get())
            }

            fn write(edit: &mut Self::Edit<'_>, before: Option<&Option<V>>, after: &Option<V>) {
                let before = before.and_then(Option::as_ref);
                match after {
                    _ if before == after.as_ref() => {}
                    Some(value) if before.is_none_or(|old| value.$is_better(old)) => {
                        edit.$write(value);
                    }
                    _ => edit.0.fail(EditError::OnlyGrows(stringify!($type))),
                }
            }
        }
    )*};
}

extremes! {
    MaxRegister raise gt;
    MinRegister lower lt;
}

macro_rules! flags {
    ($($type:ident)*) => {$(
        impl Plain<bool> for $type {
            fn read(view: Self::View<'_>) -> Result<bool, PayloadError> {
                Ok(view.is_on())
            }

            fn write(edit: &mut Self::Edit<'_>, before: Option<&bool>, after: &bool) {
                if before != Some(after) {
                    edit.set(*after);
                }
            }
        }
    )*};
}

flags!(EwFlag DwFlag);

impl Plain<i64> for PnCounter {
    fn read(view: Self::View<'_>) -> Result<i64, PayloadError> {
        i64::try_from(view.value()).map_err(|_| PayloadError::CounterOverflow)
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&i64>, after: &i64) {
        // A new counter is also written if it is 0, so that its key exists in a map.
        if before != Some(after) {
            let before = before.copied().unwrap_or_default();
            edit.0.count(i128::from(*after) - i128::from(before));
        }
    }
}

impl Plain<u64> for GCounter {
    fn read(view: Self::View<'_>) -> Result<u64, PayloadError> {
        u64::try_from(view.value()).map_err(|_| PayloadError::CounterOverflow)
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&u64>, after: &u64) {
        match after.checked_sub(before.copied().unwrap_or_default()) {
            _ if before == Some(after) => {}
            Some(difference) => edit.add(difference),
            None => edit.0.fail(EditError::OnlyGrows("GCounter")),
        }
    }
}

macro_rules! sets {
    ($($type:ident |$edit:ident, $element:pat_param| $remove:expr;)*) => {$(
        impl<E: Element> Plain<BTreeSet<E>> for $type<E> {
            fn read(view: Self::View<'_>) -> Result<BTreeSet<E>, PayloadError> {
                Ok(view.iter().collect())
            }

            fn write($edit: &mut Self::Edit<'_>, before: Option<&BTreeSet<E>>, after: &BTreeSet<E>) {
                let empty = BTreeSet::new();
                let before = before.unwrap_or(&empty);
                for $element in before.difference(after) {
                    $remove;
                }
                for element in after.difference(before) {
                    $edit.insert(element);
                }
            }
        }
    )*};
}

sets! {
    OrSet |edit, element| edit.remove(element);
    RemoveWinsSet |edit, element| edit.remove(element);
    GSet |edit, _| edit.cursor.fail(EditError::OnlyGrows("GSet"));
}

impl<K: Element, V: Payload + PartialEq> Plain<BTreeMap<K, V>> for LwwMap<K, V> {
    fn read(view: Self::View<'_>) -> Result<BTreeMap<K, V>, PayloadError> {
        view.iter().map(|(key, value)| Ok((key, value?))).collect()
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&BTreeMap<K, V>>, after: &BTreeMap<K, V>) {
        edit.cursor.require_time();
        for key in removed_keys(before, after) {
            edit.remove(key);
        }
        for (key, value) in after {
            if before.and_then(|before| before.get(key)) != Some(value) {
                edit.insert::<K, V>(key, value);
            }
        }
    }
}

impl<K: Element, P, V: Plain<P>> Plain<BTreeMap<K, P>> for OrMap<K, V> {
    fn read(view: Self::View<'_>) -> Result<BTreeMap<K, P>, PayloadError> {
        let entries = view.iter();
        entries
            .map(|(key, value)| Ok((key, V::read(value)?)))
            .collect()
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&BTreeMap<K, P>>, after: &BTreeMap<K, P>) {
        for key in removed_keys(before, after) {
            edit.remove(key);
        }
        for (key, value) in after {
            let before = before.and_then(|before| before.get(key));
            V::write(&mut edit.entry(key), before, value);
        }
    }
}

impl<L: Lattice + Clone + PartialEq> Plain<L> for Joined<L> {
    fn read(view: Self::View<'_>) -> Result<L, PayloadError> {
        view.get()
    }

    fn write(edit: &mut Self::Edit<'_>, before: Option<&L>, after: &L) {
        if before == Some(after) {
            return;
        }
        let mut joined = before.cloned().unwrap_or_default();
        joined.join(after.clone());
        match joined == *after {
            true => _ = edit.update(|value| value.join(joined)),
            false => edit.0.fail(EditError::OnlyGrows("Joined")),
        }
    }
}

fn removed_keys<'a, K: Ord, V>(
    before: Option<&'a BTreeMap<K, V>>,
    after: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    let keys = before.into_iter().flat_map(BTreeMap::keys);
    keys.filter(|key| !after.contains_key(key))
}
