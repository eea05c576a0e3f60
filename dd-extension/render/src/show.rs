//! Renders any value as JSON, using only its shape and its tree.
//!
//! | shape | JSON |
//! | --- | --- |
//! | sets, lists | an array |
//! | maps, records | an object |
//! | counters, flags | a number, a boolean |
//! | registers | the payload or null; an array for `mv_register` |
//! | a `counted_register` with increments | `{"value": payload, "added": n}` |
//! | anything else | `{"entries": n}` |
//!
//! Integers of magnitude 2^53 or more become strings, because a browser would round them. Payload
//! types are unknown, so a payload is rendered as a string if it decodes as one, and as `{"bytes":
//! "…"}` otherwise.

#[cfg(feature = "redis-types")]
mod redis;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use crdt_core::kernel::{Node, NodeRef, ValueRef, movable_items};
use crdt_core::{
    CountedRegister, Crdt, DwFlag, Element, EwFlag, GCounter, ItemId, MaxRegister, MinRegister,
    OrSet, PnCounter, RemoveWinsSet, Shape, unraw,
};
use serde_json::{Map, Value, json};

/// The largest integer that a browser handles exactly (`Number.MAX_SAFE_INTEGER`).
const MAX_SAFE_INTEGER: i128 = (1 << 53) - 1;
/// Size in bytes of the timestamp that precedes a last-writer-wins payload.
const TIMESTAMP_BYTES: usize = 8;

/// The output limit for `Store::in_words`.
pub const TEXT_LIMIT: Limit = Limit {
    items: 2000,
    text: 4096,
};

/// Limits on how much of a value is rendered.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// Maximum total number of elements, entries and payloads.
    pub items: usize,
    /// Maximum length of each string, in bytes.
    pub text: usize,
}

/// A value rendered as JSON, and whether the rendering is complete.
#[derive(Debug)]
pub struct Shown {
    /// The rendered part of the value.
    pub value: Value,
    /// False if rendering stopped at the limit.
    pub is_whole: bool,
}

/// The size of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Number of live entries: elements, writes or counter shares.
    pub entries: usize,
    /// Total size of names and payloads, in bytes.
    pub bytes: usize,
    /// False if measuring stopped at the limit.
    pub is_whole: bool,
}

/// Renders a value as JSON.
///
/// If `for_people` is set, readable bytes become strings, and Redis values appear as a Redis client
/// would read them.
pub fn show(shape: &Shape, node: NodeRef<'_>, limit: Limit, for_people: bool) -> Shown {
    let mut show = Renderer {
        limit,
        for_people,
        items: 0,
        is_whole: true,
    };
    let value = show.value(shape.as_str(), node);
    Shown {
        value,
        is_whole: show.is_whole,
    }
}

/// Measures a value, visiting at most `max` tree nodes below `node`.
pub fn measure(node: NodeRef<'_>, max: usize) -> Size {
    let mut size = Size {
        entries: 0,
        bytes: 0,
        is_whole: true,
    };
    let mut left = max;
    add_size(node, &mut size, &mut left);
    size
}

fn add_size(node: NodeRef<'_>, size: &mut Size, left: &mut usize) {
    for entry in node.entries() {
        size.entries += 1;
        if let ValueRef::Bytes(bytes) = entry.value {
            size.bytes += bytes.len();
        }
    }
    for (name, child) in node.children() {
        if *left == 0 {
            size.is_whole = false;
            return;
        }
        *left -= 1;
        size.bytes += name.len();
        add_size(child, size, left);
    }
}

/// Formats a rendered value as a human-readable string.
fn in_words(value: &Value) -> String {
    let list =
        |items: Vec<String>, [open, close]: [&str; 2]| format!("{open}{}{close}", items.join(", "));
    match value {
        Value::String(text) => text.clone(),
        Value::Array(all) => list(all.iter().map(in_words).collect(), ["{", "}"]),
        Value::Object(all) => {
            let entry = |(name, value): (&String, &Value)| format!("{name}={}", in_words(value));
            list(all.iter().map(entry).collect(), ["{", "}"])
        }
        value => value.to_string(),
    }
}

/// Formats a value tree the way `Store::in_words` does, up to `limit`.
pub fn tree_in_words(shape: &Shape, tree: &Node, limit: Limit) -> String {
    in_words(&show(shape, tree.as_ref(), limit, true).value)
}

struct Renderer {
    limit: Limit,
    for_people: bool,
    items: usize,
    is_whole: bool,
}

impl Renderer {
    /// Counts one more item, and returns true if it is within the limit.
    fn admit(&mut self) -> bool {
        let is = self.items < self.limit.items;
        self.items += 1;
        self.is_whole &= is;
        is
    }

    fn value(&mut self, shape: &str, node: NodeRef<'_>) -> Value {
        let place = Some(node);
        #[cfg(feature = "redis-types")]
        if self.for_people
            && let Some(value) = self.redis_value(shape, node)
        {
            return value;
        }
        match (name_of(shape), &arguments(shape)[..]) {
            ("g_counter", []) => number(GCounter::view(place).value()),
            ("pn_counter", []) => number(PnCounter::view(place).value()),
            ("ew_flag", []) => EwFlag::view(place).is_on().into(),
            ("dw_flag", []) => DwFlag::view(place).is_on().into(),
            ("or_set" | "g_set", [of]) => self.list(of, OrSet::<Vec<u8>>::view(place).iter()),
            ("remove_wins_set", [of]) => {
                self.list(of, RemoveWinsSet::<Vec<u8>>::view(place).iter())
            }
            ("max_register", [of]) => self.maybe(of, MaxRegister::<Vec<u8>>::view(place).get()),
            ("min_register", [of]) => self.maybe(of, MinRegister::<Vec<u8>>::view(place).get()),
            ("lww_register", []) => self.newest(node),
            ("counted_register" | "redis_score", []) => {
                let added = CountedRegister::<Vec<u8>>::view(place).added();
                match (self.newest(node), added) {
                    (value, 0) => value,
                    (value, added) => json!({ "value": value, "added": number(added) }),
                }
            }
            ("mv_register" | "joined", _) => self.payloads(node),
            ("lww_map", [key]) => self.map(key, node, Self::newest),
            ("list", []) => self.elements(node),
            ("movable_list", [of]) => self.items(of, node),
            ("or_map", [key, of]) => self.map(key, node, |show, node| show.value(of, node)),
            ("record", [_]) => self.record(node),
            _ => {
                self.is_whole = false;
                json!({ "entries": node.entries().count() + node.children().len() })
            }
        }
    }

    fn list(&mut self, shape: &str, elements: impl Iterator<Item = Vec<u8>>) -> Value {
        let mut all = Vec::new();
        for bytes in elements {
            if !self.admit() {
                break;
            }
            all.push(self.element(shape, &bytes));
        }
        all.into()
    }

    fn elements(&mut self, node: NodeRef<'_>) -> Value {
        let mut all = Vec::new();
        for (_, element) in node.children() {
            if !self.admit() {
                break;
            }
            all.push(self.newest(element));
        }
        all.into()
    }

    /// Renders the items of a movable list, whose values have `shape`.
    fn items(&mut self, shape: &str, node: NodeRef<'_>) -> Value {
        let (mut all, empty) = (Vec::new(), Node::default());
        for (_, value) in movable_items(Some(node)) {
            if !self.admit() {
                break;
            }
            all.push(self.value(shape, value.unwrap_or(empty.as_ref())));
        }
        all.into()
    }

    fn maybe(&mut self, shape: &str, element: Option<Vec<u8>>) -> Value {
        element.map_or(Value::Null, |bytes| self.element(shape, &bytes))
    }

    fn map(
        &mut self,
        key: &str,
        node: NodeRef<'_>,
        value: impl Fn(&mut Self, NodeRef<'_>) -> Value,
    ) -> Value {
        let mut all = Map::new();
        for (name, child) in node.children() {
            if !self.admit() {
                break;
            }
            let key = match self.element(key, name) {
                Value::String(text) => text,
                other => other.to_string(),
            };
            all.insert(key, value(self, child));
        }
        all.into()
    }

    /// Renders a record, whose fields are stored as `name:shape`. If a field's type has changed,
    /// its name can occur twice, and the later occurrence is shown with its shape.
    fn record(&mut self, node: NodeRef<'_>) -> Value {
        let mut all = Map::new();
        for (field, child) in node.children() {
            if !self.admit() {
                break;
            }
            let whole = self.text(&String::from_utf8_lossy(field));
            let parts = std::str::from_utf8(field)
                .ok()
                .and_then(|f| f.split_once(':'));
            let parts =
                parts.and_then(|(name, shape)| Some((name, Shape::parse(shape.as_bytes())?)));
            let (name, value) = match parts {
                Some((name, shape)) => (self.text(unraw(name)), self.value(shape.as_str(), child)),
                None => (whole.clone(), self.bytes(field)),
            };
            let is_free = !all.contains_key(&name);
            all.insert(if is_free { name } else { whole }, value);
        }
        all.into()
    }

    /// Renders the payload of the newest write.
    fn newest(&mut self, node: NodeRef<'_>) -> Value {
        let writes = node.entries().filter_map(|entry| match entry.value {
            ValueRef::Bytes(bytes) => {
                let (stamp, payload) = bytes.split_first_chunk::<TIMESTAMP_BYTES>()?;
                Some((*stamp, entry.dot, payload))
            }
            _ => None,
        });
        let newest = writes.max_by_key(|(stamp, dot, _)| (*stamp, *dot));
        newest.map_or(Value::Null, |(_, _, payload)| self.payload(payload))
    }

    fn payloads(&mut self, node: NodeRef<'_>) -> Value {
        let different: BTreeSet<&[u8]> = node
            .entries()
            .filter_map(|entry| match entry.value {
                ValueRef::Bytes(bytes) => Some(bytes),
                _ => None,
            })
            .collect();
        let mut all = Vec::new();
        for payload in different {
            if !self.admit() {
                break;
            }
            all.push(self.payload(payload));
        }
        all.into()
    }

    fn payload(&mut self, bytes: &[u8]) -> Value {
        match as_text(bytes) {
            Some(text) => self.text(text).into(),
            None => self.bytes(bytes),
        }
    }

    fn element(&mut self, shape: &str, bytes: &[u8]) -> Value {
        let whole = match shape {
            "str" => std::str::from_utf8(bytes).ok().map(|t| self.text(t).into()),
            "bytes" if self.for_people => Some(self.plain(bytes)),
            "bytes" => None,
            _ => {
                let mut rest = bytes;
                let value = self.part(shape, &mut rest);
                value.filter(|_| rest.is_empty())
            }
        };
        whole.unwrap_or_else(|| self.bytes(bytes))
    }

    /// Decodes and renders one component of an element from the front of `bytes`.
    fn part(&mut self, shape: &str, bytes: &mut &[u8]) -> Option<Value> {
        macro_rules! integer {
            ($($type:ident)*) => {
                match shape {
                    $(stringify!($type) => return $type::decode_part(bytes).map(number),)*
                    _ => {}
                }
            };
        }
        integer!(u8 u16 u32 u64 i8 i16 i32 i64 i128);
        Some(match (name_of(shape), &arguments(shape)[..]) {
            ("u128", []) => number(u128::decode_part(bytes)?),
            ("bool", []) => bool::decode_part(bytes)?.into(),
            ("char", []) => char::decode_part(bytes)?.to_string().into(),
            ("item_id", []) => json!(ItemId::decode_part(bytes)?),
            ("ip_addr", []) => IpAddr::decode_part(bytes)?.to_string().into(),
            ("ipv4_addr", []) => Ipv4Addr::decode_part(bytes)?.to_string().into(),
            ("ipv6_addr", []) => Ipv6Addr::decode_part(bytes)?.to_string().into(),
            ("socket_addr", []) => SocketAddr::decode_part(bytes)?.to_string().into(),
            ("socket_addr_v4", []) => SocketAddrV4::decode_part(bytes)?.to_string().into(),
            ("socket_addr_v6", []) => SocketAddrV6::decode_part(bytes)?.to_string().into(),
            ("str", []) => self.text(&String::decode_part(bytes)?).into(),
            ("bytes", []) => {
                let part = Vec::<u8>::decode_part(bytes)?;
                self.bytes(&part)
            }
            ("tuple", parts) => {
                let all = parts.iter().map(|part| self.part(part, bytes));
                all.collect::<Option<Vec<_>>>()?.into()
            }
            (name, []) => {
                let length = name.strip_prefix("bytes")?.parse().ok()?;
                let (part, rest) = bytes.split_at_checked(length)?;
                *bytes = rest;
                self.bytes(part)
            }
            _ => return None,
        })
    }

    fn text(&mut self, text: &str) -> String {
        if text.len() <= self.limit.text {
            return text.to_owned();
        }
        self.is_whole = false;
        let cut = text.floor_char_boundary(self.limit.text);
        format!("{}\u{2026}", &text[..cut])
    }

    /// Renders raw bytes, as a string if they are readable text.
    fn plain(&mut self, bytes: &[u8]) -> Value {
        match std::str::from_utf8(bytes) {
            Ok(text) if text.chars().all(is_readable) => self.text(text).into(),
            _ => self.bytes(bytes),
        }
    }

    fn bytes(&mut self, bytes: &[u8]) -> Value {
        let shown = bytes.get(..self.limit.text / 2).unwrap_or(bytes);
        let cut = shown.len() < bytes.len();
        self.is_whole &= !cut;
        let digits = shown.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        let mut hex: String = digits
            .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))
            .collect();
        hex.push_str(if cut { "\u{2026}" } else { "" });
        json!({ "bytes": hex })
    }
}

/// Decodes `bytes` as a postcard string (length, then UTF-8) that has only readable characters. The
/// empty string is rejected because it is indistinguishable from the number zero.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let mut length = 0usize;
    for (at, byte) in bytes.iter().enumerate().take(4) {
        length |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            let text = std::str::from_utf8(bytes.get(at + 1..)?).ok()?;
            let is_text = text.len() == length && length > 0 && text.chars().all(is_readable);
            return is_text.then_some(text);
        }
    }
    None
}

fn is_readable(c: char) -> bool {
    !c.is_control() || matches!(c, '\n' | '\r' | '\t')
}

fn number<N: TryInto<i128> + ToString + Copy>(n: N) -> Value {
    let exact = n
        .try_into()
        .ok()
        .filter(|n: &i128| (-MAX_SAFE_INTEGER..=MAX_SAFE_INTEGER).contains(n));
    match exact.and_then(|n| i64::try_from(n).ok()) {
        Some(n) => n.into(),
        None => n.to_string().into(),
    }
}

fn name_of(shape: &str) -> &str {
    shape.split('<').next().unwrap_or_default()
}

/// Returns the type arguments between the angle brackets of `shape`.
fn arguments(shape: &str) -> Vec<&str> {
    let inner = shape.split_once('<').and_then(|(_, s)| s.strip_suffix('>'));
    let Some(inner) = inner else {
        return Vec::new();
    };
    let (mut all, mut depth, mut from) = (Vec::new(), 0usize, 0);
    for (at, byte) in inner.bytes().enumerate() {
        match byte {
            b'<' => depth += 1,
            b'>' => depth = depth.saturating_sub(1),
            b',' if depth == 0 => {
                all.push(&inner[from..at]);
                from = at + 1;
            }
            _ => {}
        }
    }
    all.push(&inner[from..]);
    all
}

#[cfg(test)]
mod tests;
