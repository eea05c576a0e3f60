//! Maps the operations and reads in test cases to each data type.

use crdt_core::{
    CountedRegister, Crdt, DwFlag, EwFlag, GCounter, GSet, List, LwwMap, LwwRegister, MaxRegister,
    MinRegister, MvRegister, OrMap, OrSet, PnCounter, RemoveWinsSet, SetView,
};
use serde_json::Value;

use crate::vectors::case::{Case, CaseError, Op};
use crate::vectors::{Method, run_case};

/// A data type that test cases can use. Elements, keys and payloads are strings.
pub trait VectorType: Crdt {
    /// Applies `op` to `edit`.
    ///
    /// # Errors
    ///
    /// Returns a [`CaseError`] if the operation is unknown or its arguments are invalid. `edit` may
    /// already have been modified, so the update should be discarded along with the case.
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError>;

    /// Returns the value in the JSON format used by cases.
    ///
    /// # Errors
    ///
    /// Returns a [`CaseError`] if a payload cannot be decoded.
    fn read(view: &Self::View<'_>) -> Result<Value, CaseError>;

    /// Returns true if the operation's last argument is a timestamp.
    fn reads_clock(_op: &str) -> bool {
        false
    }
}

/// A function that runs a case with a seed.
pub(super) type Runner = fn(&Case, u64) -> Result<Value, CaseError>;

macro_rules! named {
    ($($name:literal => $type:ty,)*) => {
        /// The names of all supported types.
        #[cfg(test)]
        pub(super) const NAMES: &[&str] = &[$($name),*];

        /// Returns the runner for `type_name`, or `None` if the type is unsupported.
        pub(super) fn runner<M: Method>(type_name: &str) -> Option<Runner> {
            match type_name {
                $($name => Some(run_case::<M, $type>),)*
                _ => None,
            }
        }
    };
}

named! {
    "g_counter" => GCounter,
    "pn_counter" => PnCounter,
    "g_set" => GSet<String>,
    "or_set" => OrSet<String>,
    "rw_set" => RemoveWinsSet<String>,
    "lww_register" => LwwRegister<String>,
    "counted_register" => CountedRegister<String>,
    "max_register" => MaxRegister<i64>,
    "min_register" => MinRegister<i64>,
    "ew_flag" => EwFlag,
    "dw_flag" => DwFlag,
    "mv_register" => MvRegister<String>,
    "lww_map" => LwwMap<String, String>,
    "list" => List<String>,
    "or_map<pn_counter>" => OrMap<String, PnCounter>,
    "or_map<or_set>" => OrMap<String, OrSet<String>>,
    "or_map<mv_register>" => OrMap<String, MvRegister<String>>,
    "or_map<or_map<pn_counter>>" => OrMap<String, OrMap<String, PnCounter>>,
}

impl VectorType for GCounter {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "inc" | "add" => edit.add(op.number()?),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(json_number(view.value()))
    }
}

impl VectorType for PnCounter {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "add" => edit.add(op.number()?),
            "reset" => {
                let [] = op.args()?;
                edit.reset();
            }
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(json_number(view.value()))
    }
}

/// Converts `n` to a JSON number, or to a decimal string if it does not fit in an `i64`.
fn json_number<N: TryInto<i64> + ToString + Copy>(n: N) -> Value {
    match n.try_into() {
        Ok(n) => Value::from(n),
        Err(_) => Value::from(n.to_string()),
    }
}

impl VectorType for GSet<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "insert" => edit.insert(op.text()?),
            "ensure" => edit.ensure(op.text()?),
            _ => return Err(op.unknown()),
        };
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(elements(view))
    }
}

impl VectorType for OrSet<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "insert" => edit.insert(op.text()?),
            "ensure" => edit.ensure(op.text()?),
            "remove" => edit.remove(op.text()?),
            "clear" => {
                let [] = op.args()?;
                edit.clear()
            }
            _ => return Err(op.unknown()),
        };
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(elements(view))
    }
}

fn elements(view: &SetView<'_, String>) -> Value {
    view.iter().collect()
}

impl VectorType for RemoveWinsSet<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "insert" => edit.insert(op.text()?),
            "remove" => edit.remove(op.text()?),
            _ => return Err(op.unknown()),
        };
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(view.iter().collect())
    }
}

impl VectorType for EwFlag {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        let [] = op.args()?;
        match op.name {
            "enable" => edit.enable(),
            "disable" => drop(edit.disable()),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(Value::from(view.is_on()))
    }
}

impl VectorType for DwFlag {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        let [] = op.args()?;
        match op.name {
            "enable" => edit.enable(),
            "disable" => edit.disable(),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(Value::from(view.is_on()))
    }
}

impl VectorType for MaxRegister<i64> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "set" | "raise" => edit.raise(&op.number::<i64>()?),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(Value::from(view.get()))
    }
}

impl VectorType for MinRegister<i64> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "set" | "lower" => edit.lower(&op.number::<i64>()?),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(Value::from(view.get()))
    }
}

impl VectorType for LwwRegister<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "set" => edit.set(op.text()?),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(Value::from(view.get()?))
    }

    fn reads_clock(op: &str) -> bool {
        op == "set"
    }
}

/// A read returns the pair `[value, amount added to the value]`.
impl VectorType for CountedRegister<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "set" => edit.set(op.text()?),
            "add" => edit.add(op.number()?),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        Ok(vec![Value::from(view.get()?), json_number(view.added())].into())
    }

    fn reads_clock(op: &str) -> bool {
        op == "set"
    }
}

impl VectorType for MvRegister<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "set" => edit.set(op.text()?),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        let mut values = view.values()?;
        values.sort_unstable();
        Ok(Value::from(values))
    }
}

impl VectorType for LwwMap<String, String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        match op.name {
            "put" => {
                let (key, value) = op.inner("set")?;
                edit.insert(key, value.text()?);
            }
            "remove" => drop(edit.remove(op.text()?)),
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        view.iter()
            .map(|(key, value)| Ok((key, Value::from(value?))))
            .collect()
    }

    fn reads_clock(op: &str) -> bool {
        op == "put"
    }
}

/// Indexes start at 0, and out-of-range operations have no effect.
impl VectorType for List<String> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        let indexed = || -> Result<(usize, &str), CaseError> {
            let [index, value] = op.args()?;
            let index = index.as_u64().and_then(|n| usize::try_from(n).ok());
            index.zip(value.as_str()).ok_or(CaseError::Arguments)
        };
        match op.name {
            "push_back" => edit.push_back(op.text()?),
            "push_front" => edit.push_front(op.text()?),
            "insert" => {
                let (index, value) = indexed()?;
                edit.insert(index, value);
            }
            "set" => {
                let (index, value) = indexed()?;
                edit.set(index, value);
            }
            "remove" => drop(edit.remove(op.number()?)),
            "truncate" => edit.truncate(op.number()?),
            "pop_back" | "pop_front" | "clear" => {
                let [] = op.args()?;
                match op.name {
                    "pop_back" => drop(edit.pop_back()?),
                    "pop_front" => drop(edit.pop_front()?),
                    _ => drop(edit.clear()),
                }
            }
            _ => return Err(op.unknown()),
        }
        Ok(())
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        let elements = view.iter().collect::<Result<Vec<String>, _>>()?;
        Ok(Value::from(elements))
    }

    fn reads_clock(op: &str) -> bool {
        op == "set"
    }
}

/// Supports `remove(k)`, and the inner type's operations with a key as the first argument. The
/// inner `remove` is spelled `remove_from` or `remove_inner`, and the inner `set` is spelled `put`.
impl<V: VectorType> VectorType for OrMap<String, V> {
    fn apply(edit: &mut Self::Edit<'_>, op: &Op<'_>) -> Result<(), CaseError> {
        let name = match op.name {
            "remove" => {
                edit.remove(op.text()?);
                return Ok(());
            }
            "remove_from" | "remove_inner" => "remove",
            "put" => "set",
            name => name,
        };
        let (key, inner) = op.inner(name)?;
        V::apply(&mut edit.entry(key), &inner)
    }

    fn read(view: &Self::View<'_>) -> Result<Value, CaseError> {
        view.iter()
            .map(|(key, value)| Ok((key, V::read(&value)?)))
            .collect()
    }
}
