//! Values in the Redis data model, and the elements from which the decoder builds them.

use dd_redis_types::Blob;
use dd_redis_types::limits::ELEMENT_OVERHEAD;
use dd_redis_types::stream::{Id, Seen};

/// A value, or a piece of a large one.
#[derive(Debug)]
pub enum Object {
    /// A string.
    Text(Vec<u8>),
    /// A list, from head to tail.
    List(Vec<Blob>),
    /// The members of a set.
    Set(Vec<Vec<u8>>),
    /// The fields and values of a hash.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// The members and scores of a sorted set.
    Scores(Vec<(Vec<u8>, f64)>),
    /// A stream.
    Stream(Stream),
}

/// A stream with its consumer groups.
#[derive(Debug, Default)]
pub struct Stream {
    /// The entries in ascending order, each with alternating field names and values.
    pub entries: Vec<(Id, Vec<Blob>)>,
    /// The last ID and the counters.
    pub end: StreamEnd,
    /// The consumer groups.
    pub groups: Vec<Group>,
}

/// A stream's last ID and counters, which are kept even if the entries are deleted.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamEnd {
    /// The greatest ID that was ever added.
    pub last_id: Id,
    /// The greatest ID that `XDEL` has deleted.
    pub max_deleted_id: Id,
    /// The number of entries that were ever added.
    pub entries_added: u64,
}

/// A consumer group of a stream.
#[derive(Debug)]
pub struct Group {
    /// The name of the group.
    pub name: Vec<u8>,
    /// The ID after which new entries are delivered.
    pub last_delivered_id: Id,
    /// The number of entries delivered to the group, if known.
    pub entries_read: Option<u64>,
    /// The group's consumers.
    pub consumers: Vec<Consumer>,
}

/// A member of a consumer group.
#[derive(Debug)]
pub struct Consumer {
    /// The name of the consumer.
    pub name: Vec<u8>,
    /// When the consumer last made a request and last received an entry.
    pub seen: Seen,
    /// The entries that the consumer has yet to acknowledge.
    pub pending: Vec<Delivery>,
}

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// The entry's ID.
    pub id: Id,
    /// Time of the last delivery, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The number of deliveries.
    pub times: u64,
}

/// One part of a value, as produced by the decoder.
#[derive(Debug)]
pub enum Element {
    /// A whole string.
    Text(Vec<u8>),
    /// An element of a list.
    Item(Vec<u8>),
    /// A member of a set.
    Member(Vec<u8>),
    /// A field of a hash, and its value.
    Field(Vec<u8>, Vec<u8>),
    /// A member of a sorted set, and its score.
    Scored(Vec<u8>, f64),
    /// A stream entry, with alternating field names and values.
    Entry(Id, Vec<Blob>),
    /// A stream's last ID and counters, which follow its entries.
    End(StreamEnd),
    /// A consumer group. Its consumers are the next elements.
    Group(Group),
    /// A consumer. Its pending entries are the next elements.
    Consumer(Consumer),
    /// A pending entry of the latest consumer.
    Pending(Delivery),
}

impl Element {
    /// Returns roughly the number of bytes that the element takes in memory.
    pub fn size(&self) -> usize {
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
pub struct Builder(Option<Object>);

impl Builder {
    /// Adds the next element of the value.
    pub fn push(&mut self, element: Element) {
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
    pub fn take(&mut self) -> Option<Object> {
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
