//! Values in the Redis data model, and the elements from which the decoder builds them.

use crate::types::Blob;
use crate::types::limits::ELEMENT_OVERHEAD;
use crate::types::stream::{Id, Seen};

/// A value, or a piece of a large one.
#[derive(Debug)]
pub(crate) enum Object {
    Text(Vec<u8>),
    List(Vec<Blob>),
    Set(Vec<Vec<u8>>),
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    Scores(Vec<(Vec<u8>, f64)>),
    Stream(Stream),
}

#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// The entries in ascending order, each with alternating field names and values.
    pub(crate) entries: Vec<(Id, Vec<Blob>)>,
    pub(crate) end: StreamEnd,
    pub(crate) groups: Vec<Group>,
}

/// A stream's last ID and counters, which are kept even if the entries are deleted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamEnd {
    pub(crate) last_id: Id,
    pub(crate) max_deleted_id: Id,
    pub(crate) entries_added: u64,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: Vec<u8>,
    pub(crate) last_delivered_id: Id,
    pub(crate) entries_read: Option<u64>,
    pub(crate) consumers: Vec<Consumer>,
}

#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) name: Vec<u8>,
    pub(crate) seen: Seen,
    pub(crate) pending: Vec<Delivery>,
}

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) id: Id,
    /// Time of the last delivery, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
    pub(crate) times: u64,
}

/// One part of a value, as produced by the decoder.
#[derive(Debug)]
pub(crate) enum Element {
    Text(Vec<u8>),
    Item(Vec<u8>),
    Member(Vec<u8>),
    Field(Vec<u8>, Vec<u8>),
    Scored(Vec<u8>, f64),
    Entry(Id, Vec<Blob>),
    /// A stream's last ID and counters, which follow its entries.
    End(StreamEnd),
    /// A consumer group. Its consumers are the next elements.
    Group(Group),
    /// A consumer. Its pending entries are the next elements.
    Consumer(Consumer),
    Pending(Delivery),
}

impl Element {
    /// Returns roughly the number of bytes that the element takes in memory.
    pub(crate) fn size(&self) -> usize {
        let size = |bytes: &[u8]| ELEMENT_OVERHEAD + bytes.len();
        match self {
            Self::Text(bytes) | Self::Item(bytes) | Self::Member(bytes) => size(bytes),
            Self::Scored(member, _) => size(member),
            Self::Field(field, value) => size(field) + size(value),
            Self::Entry(_, fields) => fields.iter().map(|Blob(field)| size(field)).sum(),
            Self::Group(Group { name, .. }) | Self::Consumer(Consumer { name, .. }) => size(name),
            Self::End(_) | Self::Pending(_) => ELEMENT_OVERHEAD,
        }
    }
}

/// Assembles the decoded elements of one value into an `Object`. A large value can be taken out in
/// several pieces.
#[derive(Default)]
pub(crate) struct Builder(Option<Object>);

impl Builder {
    pub(crate) fn push(&mut self, element: Element) {
        match (&mut self.0, element) {
            (Some(Object::List(items)), Element::Item(item)) => items.push(Blob(item)),
            (Some(Object::Set(members)), Element::Member(member)) => members.push(member),
            (Some(Object::Hash(all)), Element::Field(field, value)) => all.push((field, value)),
            (Some(Object::Scores(all)), Element::Scored(name, score)) => all.push((name, score)),
            (Some(Object::Stream(stream)), element) => stream.push(element),
            (object, first) => *object = Some(Object::starting_with(first)),
        }
    }

    /// Takes the elements pushed since the previous call as one piece of the value. Returns `None`
    /// if the value has no elements.
    ///
    /// The next piece of a stream repeats the current group and consumer, so that each piece is a
    /// valid stream.
    pub(crate) fn take(&mut self) -> Option<Object> {
        let piece = self.0.take()?;
        if let Object::Stream(stream) = &piece {
            self.0 = Some(Object::Stream(stream.continuation()));
        }
        Some(piece)
    }
}

impl Object {
    fn starting_with(first: Element) -> Self {
        match first {
            Element::Text(text) => Self::Text(text),
            Element::Item(item) => Self::List(vec![Blob(item)]),
            Element::Member(member) => Self::Set(vec![member]),
            Element::Field(field, value) => Self::Hash(vec![(field, value)]),
            Element::Scored(member, score) => Self::Scores(vec![(member, score)]),
            element => {
                let mut stream = Stream::default();
                stream.push(element);
                Self::Stream(stream)
            }
        }
    }
}

impl Stream {
    fn push(&mut self, element: Element) {
        match (element, self.groups.last_mut()) {
            (Element::Entry(id, fields), _) => {
                self.end.last_id = id;
                self.end.entries_added += 1;
                self.entries.push((id, fields));
            }
            (Element::End(end), _) => self.end = end,
            (Element::Group(group), _) => self.groups.push(group),
            (Element::Consumer(consumer), Some(group)) => group.consumers.push(consumer),
            (Element::Pending(delivery), Some(group)) => {
                if let Some(consumer) = group.consumers.last_mut() {
                    consumer.pending.push(delivery);
                }
            }
            (element, _) => debug_assert!(false, "{element:?} does not belong here"),
        }
    }

    fn continuation(&self) -> Self {
        let consumer = |last: &Consumer| Consumer {
            name: last.name.clone(),
            seen: last.seen,
            pending: Vec::new(),
        };
        let group = |last: &Group| Group {
            name: last.name.clone(),
            consumers: last.consumers.last().map(consumer).into_iter().collect(),
            ..*last
        };
        Self {
            entries: Vec::new(),
            end: self.end,
            groups: self.groups.last().map(group).into_iter().collect(),
        }
    }
}
