//! The effects of a transaction on the clients of this node. They are told when it is done, before anybody else writes.

use std::collections::{BTreeSet, VecDeque};

/// An event of a key, with the letter of its kind.
pub(super) type Event = (u8, &'static str);

/// The effects of a transaction.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Somebody is notified of events.
    pub(super) has_notifier: bool,
    /// Somebody waits for elements.
    pub(super) has_waiting: bool,
    /// Events, with the names of their keys.
    pub(super) events: Vec<(Vec<u8>, Event)>,
    /// Keys whose changes these events tell, or that nobody is to be told of.
    pub(super) written: Names,
    /// Messages, with their channels.
    pub(super) messages: Vec<(Vec<u8>, Vec<u8>)>,
    /// Keys that got elements.
    pub(super) filled: Names,
    /// A client took what may be a lock.
    pub(super) may_be_lock: bool,
}

/// The effects up to a part of a transaction, which may fail by itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Savepoint {
    events: usize,
    written: usize,
    messages: usize,
    filled: usize,
    may_be_lock: bool,
}

impl Effects {
    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            events: self.events.len(),
            written: self.written.len(),
            messages: self.messages.len(),
            filled: self.filled.len(),
            may_be_lock: self.may_be_lock,
        }
    }

    pub(super) fn go_back(&mut self, to: Savepoint) {
        self.events.truncate(to.events);
        self.written.truncate(to.written);
        self.messages.truncate(to.messages);
        self.filled.truncate(to.filled);
        self.may_be_lock = to.may_be_lock;
    }
}

/// Names in the order in which they came, each once.
#[derive(Debug, Default)]
pub(super) struct Names {
    all: BTreeSet<Vec<u8>>,
    order: VecDeque<Vec<u8>>,
}

impl Names {
    pub(super) fn insert(&mut self, name: &[u8]) {
        if self.all.insert(name.to_vec()) {
            self.order.push_back(name.to_vec());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.order.iter().map(Vec::as_slice)
    }

    fn len(&self) -> usize {
        self.order.len()
    }

    /// Takes back those that came behind the first so many.
    fn truncate(&mut self, len: usize) {
        for name in self.order.drain(len..) {
            self.all.remove(&name);
        }
    }

    pub(super) fn pop_first(&mut self) -> Option<Vec<u8>> {
        let name = self.order.pop_front()?;
        self.all.remove(&name);
        Some(name)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_in_their_order_and_once() {
        let mut names = Names::default();
        for name in [b"b", b"a", b"b", b"c", b"a"] {
            names.insert(name);
        }
        let all: Vec<_> = std::iter::from_fn(|| names.pop_first()).collect();
        assert_eq!(all, [b"b", b"a", b"c"]);
        assert!(names.is_empty());
        names.insert(b"a");
        names.insert(b"b");
        names.truncate(1);
        names.insert(b"b");
        assert!(names.iter().eq([b"a", b"b"]));
    }
}
