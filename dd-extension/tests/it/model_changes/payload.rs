//! Releases that differ only in the payload type of a register.

use dd_extension::types::{LwwRegister, Payload};
use dd_extension::{Error, Key, Store};

pub(super) fn key<V: Payload>(id: u32) -> Key<LwwRegister<V>> {
    Key::of(format!("user/{id}"))
}

pub(super) fn change<V: Payload + Default>(
    store: &Store,
    id: u32,
    change: impl FnOnce(&mut V),
) -> Result<(), Error> {
    let mut value: V = store.value(&key(id))?.unwrap_or_default();
    change(&mut value);
    Ok(store.update(&key::<V>(id), |stored| stored.set(&value))?)
}

pub(super) fn delete(store: &Store, id: u32) -> Result<(), Error> {
    store.delete(&key::<()>(id))?;
    Ok(())
}

/// Defines a release that keeps its number in the first of these fields. It may be followed by an
/// assignment that adds the extra data.
macro_rules! release {
    (
        $format:ident { $(#[$first:meta])* $name:ident: $type:ty $(, $($fields:tt)*)? }
        $(, $extra:ident = $value:expr)?
    ) => {{
        use $crate::model_changes::payload::{change, delete, key};
        #[derive(Default, serde::Serialize, serde::Deserialize)]
        struct Fields { $(#[$first])* $name: $type $(, $($fields)*)? }

        impl dd_extension::types::Payload for Fields {}
        type Stored = $format<Fields>;
        let release = $crate::model_changes::Release {
            write: |store, id, number| {
                change::<Stored>(store, id, |it| it.$name = number.to_string().parse().unwrap())
            },
            read: |store, id| {
                let value = store.value(&key::<Stored>(id))?;
                Ok(value.map(|it| it.$name.to_string().parse().unwrap_or(u32::MAX)))
            },
            delete,
            add_extra: None,
            has_extra: None,
        };
        $crate::model_changes::Release {
            $(
                add_extra: Some(|store, id| change::<Stored>(store, id, |it| it.$extra = $value)),
                has_extra: Some(|store, id| {
                    Ok(store.value(&key::<Stored>(id))?.is_some_and(|it| it.$extra == $value))
                }),
            )?
            ..release
        }
    }};
}
pub(super) use release;

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) enum OldPlan {
    #[default]
    Free,
}

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub(super) enum Plan {
    #[default]
    Free,
    Paid,
}
