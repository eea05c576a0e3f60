//! Executes write commands, individually or as a transaction.

use std::time::{Duration, SystemTime};

use dd_lines::Command;
use dd_store::types::{Crdt, PnCounter};
use dd_store::{Key, Store, StoreError, Transaction, TryUpdateError};

use crate::node::value::{Counts, Fields, Tags, Text, Texts};

/// The target of a write command: the store or a transaction.
trait WriteTarget {
    fn edit<T: Crdt, R>(
        &mut self,
        key: &str,
        edit: impl FnOnce(&mut T::Edit<'_>) -> R,
    ) -> Result<R, StoreError>;

    fn delete(&mut self, key: &str) -> Result<bool, StoreError>;

    fn expire(&mut self, key: &str, at: Option<SystemTime>) -> Result<bool, StoreError>;
}

impl WriteTarget for &Store {
    fn edit<T: Crdt, R>(
        &mut self,
        key: &str,
        edit: impl FnOnce(&mut T::Edit<'_>) -> R,
    ) -> Result<R, StoreError> {
        self.update(&Key::<T>::of(key), edit)
    }

    fn delete(&mut self, key: &str) -> Result<bool, StoreError> {
        Store::delete(self, &Key::<Tags>::of(key))
    }

    fn expire(&mut self, key: &str, at: Option<SystemTime>) -> Result<bool, StoreError> {
        self.expire_at(&Key::<Tags>::of(key), at)
    }
}

impl WriteTarget for Transaction<'_> {
    fn edit<T: Crdt, R>(
        &mut self,
        key: &str,
        edit: impl FnOnce(&mut T::Edit<'_>) -> R,
    ) -> Result<R, StoreError> {
        Ok(edit(&mut Transaction::edit(self, &Key::<T>::of(key))))
    }

    fn delete(&mut self, key: &str) -> Result<bool, StoreError> {
        Ok(Transaction::delete(self, &Key::<Tags>::of(key)))
    }

    fn expire(&mut self, key: &str, at: Option<SystemTime>) -> Result<bool, StoreError> {
        Ok(self.expire_at(&Key::<Tags>::of(key), at))
    }
}

/// Executes one write command and returns its response.
pub(crate) fn write(mut store: &Store, command: &Command) -> Result<String, StoreError> {
    write_to(&mut store, command)
}

/// Executes `commands` atomically and returns their responses, joined by semicolons.
pub(crate) fn write_together(store: &Store, commands: &[Command]) -> Result<String, StoreError> {
    let responses = store.transaction(|tx| {
        let each = commands.iter().map(|command| write_to(tx, command));
        each.collect::<Result<Vec<_>, _>>()
    });
    match responses {
        Ok(responses) => Ok(responses.join("; ")),
        Err(TryUpdateError::Store(error) | TryUpdateError::Closure(error)) => Err(error),
    }
}

fn write_to(to: &mut impl WriteTarget, command: &Command) -> Result<String, StoreError> {
    let describe_removal =
        |changed: bool| if changed { "done" } else { "there was nothing" }.to_owned();
    let describe_insert = |changed: bool| if changed { "new" } else { "was there" }.to_owned();
    let written = |()| "written".to_owned();
    match command {
        Command::Add(key, n) => to.edit::<PnCounter, _>(key, |c| {
            c.add(*n);
            c.value().to_string()
        }),
        Command::Reset(key) => to
            .edit::<PnCounter, _>(key, |c| c.reset())
            .map(describe_removal),
        Command::Insert(key, e) => to
            .edit::<Tags, _>(key, |s| s.insert(e.as_str()))
            .map(describe_insert),
        Command::Remove(key, e) => to
            .edit::<Tags, _>(key, |s| s.remove(e.as_str()))
            .map(describe_removal),
        Command::Clear(key) => to.edit::<Tags, _>(key, |s| s.clear()).map(describe_removal),
        Command::Set(key, v) => to.edit::<Text, _>(key, |r| r.set(v)).map(written),
        Command::Assign(key, v) => to.edit::<Texts, _>(key, |r| r.set(v)).map(written),
        Command::Put(key, field, v) => to
            .edit::<Fields, _>(key, |m| m.insert(field.as_str(), v))
            .map(written),
        Command::Unput(key, field) => to
            .edit::<Fields, _>(key, |m| m.remove(field.as_str()))
            .map(describe_removal),
        Command::Count(key, field, n) => to.edit::<Counts, _>(key, |m| {
            let mut count = m.entry(field.as_str());
            count.add(*n);
            count.value().to_string()
        }),
        Command::Uncount(key, field) => to
            .edit::<Counts, _>(key, |m| m.remove(field.as_str()))
            .map(describe_removal),
        Command::Delete(key) => to.delete(key).map(describe_removal),
        Command::Expire(key, seconds) => {
            let after = |seconds: u32| SystemTime::now() + Duration::from_secs(seconds.into());
            let changed = to.expire(key, seconds.map(after))?;
            Ok(match seconds {
                _ if !changed => describe_removal(changed),
                Some(seconds) => format!("ends in {seconds} s"),
                None => "does not end".to_owned(),
            })
        }
        other => Ok(format!("{other:?} is not a write command")),
    }
}
