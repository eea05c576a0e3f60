//! Typed keys and key prefixes.

pub(crate) mod text;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;

use crdt_core::Name;
use dd_gossip::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A key, together with the type of its value.
///
/// A key is 1 to 1024 bytes long ([`MAX_KEY`](crate::MAX_KEY)) and must not start with a zero byte.
/// Both reads and writes check this, and fail with [`UpdateError::Key`](crate::UpdateError::Key) or
/// [`UpdateError::Reserved`](crate::UpdateError::Reserved).
///
/// ```
/// use dd_extension::{Key, types::PnCounter};
///
/// const HITS: Key<PnCounter> = Key::new("hits");
/// assert_eq!(HITS.as_str(), "hits");
/// ```
///
/// # Types and shapes
///
/// The caller chooses the type. The store records each value's [shape](crate::types::Shape), which
/// consists of its CRDT types and their element types. If a key is used with two shapes, the values
/// stay separate and each type reads its own. See [`Store::shapes`](crate::Store::shapes).
///
/// The shape does not include the types of payloads, which are the contents of registers and
/// [`LwwMap`](crate::types::LwwMap)s. Two types that differ only in their payload read the same
/// bytes. This usually causes a [`PayloadError`](crate::types::PayloadError), but yields a
/// different value if the bytes are valid for both types. See
/// [`Payload`](crate::types::Payload#types-that-evolve) for compatible changes. To switch to
/// another payload type, use a new key or prefix.
///
/// ```
/// use dd_extension::types::{LwwRegister, OrSet, Shape};
///
/// assert_ne!(Shape::of::<OrSet<u64>>(), Shape::of::<OrSet<i64>>());
/// assert_eq!(Shape::of::<LwwRegister<u64>>(), Shape::of::<LwwRegister<i64>>());
/// ```
pub struct Key<T> {
    name: Cow<'static, str>,
    value: PhantomData<fn() -> T>,
}

impl<T> Key<T> {
    /// Creates a key from a name that is known at compile time. For any other, such as the result of
    /// `format!`, use [`Key::of`].
    pub const fn new(name: &'static str) -> Self {
        Self {
            name: Cow::Borrowed(name),
            value: PhantomData,
        }
    }

    /// Creates a key from a name that is computed at runtime.
    pub fn of(name: impl Into<String>) -> Self {
        Self {
            name: Cow::Owned(name.into()),
            value: PhantomData,
        }
    }

    /// Returns the key as a string.
    pub fn as_str(&self) -> &str {
        &self.name
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.name.as_bytes()
    }
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        Self {
            name: self.name.clone(),
            value: PhantomData,
        }
    }
}

impl<T> PartialEq for Key<T> {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl<T> Eq for Key<T> {}

impl<T> PartialOrd for Key<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Orders keys by name, which is also the order in which the store lists them.
impl<T> Ord for Key<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name.cmp(&other.name)
    }
}

impl<T> Hash for Key<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl<T> fmt::Debug for Key<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.name)
    }
}

impl<T> fmt::Display for Key<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl<T: 'static> crdt_core::Payload for Key<T> {}

/// Serializes as a string, without the type.
impl<T> Serialize for Key<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.name)
    }
}

/// Accepts any string, as [`Key::of`] does. If a client supplies the key, check its prefix with
/// [`Keys::rest_of`].
impl<'de, T> Deserialize<'de> for Key<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::of)
    }
}

/// All keys that start with a prefix, together with the type of their values.
///
/// As with [`Key`], the caller chooses the type. Use a different prefix for a different payload
/// type.
///
/// Keys are 1 to 1024 bytes long, including the prefix. A prefix that is [owned](OwnedKeys) must
/// be 1 to 255 bytes long ([`MAX_FAMILY`](crate::MAX_FAMILY)), and a store can have at most 256.
///
/// ```
/// use dd_extension::{Keys, types::OrSet};
///
/// const CARTS: Keys<OrSet<String>> = Keys::with_prefix("cart/");
/// let cart = CARTS.key(42);
/// assert_eq!(cart.as_str(), "cart/42");
/// assert_eq!(CARTS.rest_of(&cart), Some("42"));
/// ```
#[doc(alias("key prefix", "family"))]
pub struct Keys<T> {
    prefix: Cow<'static, str>,
    /// Empty except for [`OwnedKeys::of_all`], which matches `<prefix><node><suffix>`.
    suffix: Cow<'static, str>,
    value: PhantomData<fn() -> T>,
}

impl<T> Keys<T> {
    /// Selects the keys that start with `prefix`. End the prefix with a separator such as `/`, so
    /// that similar prefixes do not overlap.
    pub const fn with_prefix(prefix: &'static str) -> Self {
        Self {
            prefix: Cow::Borrowed(prefix),
            suffix: Cow::Borrowed(""),
            value: PhantomData,
        }
    }

    /// Like [`with_prefix`](Self::with_prefix), for a prefix that is computed at runtime.
    pub fn of(prefix: impl Into<String>) -> Self {
        Self {
            prefix: Cow::Owned(prefix.into()),
            suffix: Cow::Borrowed(""),
            value: PhantomData,
        }
    }

    /// Declares a prefix of ephemeral keys, each of which is deleted when its owner node goes away.
    pub const fn owned(prefix: &'static str) -> OwnedKeys<T> {
        OwnedKeys(Self::with_prefix(prefix))
    }

    /// Like [`owned`](Self::owned), for a prefix that is computed at runtime.
    pub fn owned_of(prefix: impl Into<String>) -> OwnedKeys<T> {
        OwnedKeys(Self::of(prefix))
    }

    /// Returns the prefix.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the key formed by appending `rest` to the prefix.
    pub fn key(&self, rest: impl fmt::Display) -> Key<T> {
        Key::of(format!("{}{rest}{}", self.prefix, self.suffix))
    }

    /// Returns the part of `key` after the prefix, or `None` if `key` does not match.
    pub fn rest_of<'k>(&self, key: &'k Key<T>) -> Option<&'k str> {
        self.rest_of_name(key.as_str())
    }

    /// Like [`rest_of`](Self::rest_of), for the `name` of a key.
    pub(crate) fn rest_of_name<'k>(&self, name: &'k str) -> Option<&'k str> {
        let rest = name.strip_prefix(&*self.prefix)?;
        let rest = rest.strip_suffix(&*self.suffix)?;
        let is_node = self.suffix.is_empty() || !rest.contains('/');
        is_node.then_some(rest)
    }

    pub(crate) fn suffix(&self) -> &str {
        &self.suffix
    }

    /// Returns up to `limit` matching keys after `after`, in order. `list` lists keys by prefix.
    pub(crate) fn page(
        &self,
        list: impl Fn(&[u8], Option<&[u8]>, usize) -> Vec<Name>,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Vec<Name> {
        let (prefix, suffix) = (self.prefix.as_bytes(), self.suffix.as_bytes());
        if suffix.is_empty() {
            return list(prefix, after, limit);
        }
        // Each node has at most one matching key, so look it up and skip the node's other keys.
        let (mut found, mut from) = (Vec::new(), after.map(Name::new));
        while found.len() < limit {
            let Some(next) = list(prefix, from.as_deref(), 1).pop() else {
                break;
            };
            let rest = &next[prefix.len()..];
            let Some(behind) = strip_node_name(rest) else {
                from = Some(next);
                continue;
            };
            let of_node = &next[..next.len() - behind.len()];
            let key = Name::new([of_node, suffix].concat().as_slice());
            let is_there = || list(&key, None, 1).first() == Some(&key);
            // `0` is the byte after `/`, so this skips to the next node.
            from = Some(Name::new([of_node, b"0"].concat().as_slice()));
            if after.is_none_or(|after| *key > *after) && is_there() {
                found.push(key);
            }
        }
        found
    }
}

/// Strips the leading node name from `rest`, the part of an owned key after its prefix.
pub(crate) fn strip_node_name(rest: &[u8]) -> Option<&[u8]> {
    let name = rest.iter().position(|byte| *byte == b'/')?;
    Some(&rest[name..])
}

impl<T> Clone for Keys<T> {
    fn clone(&self) -> Self {
        Self {
            prefix: self.prefix.clone(),
            suffix: self.suffix.clone(),
            value: PhantomData,
        }
    }
}

impl<T> fmt::Debug for Keys<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keys({}*{})", self.prefix, self.suffix)
    }
}

/// Ephemeral keys that disappear with their owner node, for presence, sessions or service
/// discovery.
///
/// An owned key has the form `<prefix><node>/<rest>`. Only the named node writes it, using the key
/// returned by [`Store::own`](crate::Store::own). Any node can read or delete it.
///
/// * When the owner [stops](crate::DistributedData::stop) or leaves, its keys are deleted
///   immediately. When it goes down, they are deleted a few seconds later
///   ([`Timing::orphaned`](crate::Timing::orphaned)). A node that reaches no majority hides them
///   instead, unless the cluster has only two members.
/// * An owner that was only partitioned restores its keys when it reconnects. They hold the values
///   that its process wrote, even if other nodes deleted them in the meantime.
/// * A new process starts without owned keys. Any left by the node's previous process are deleted
///   when the node returns.
///
/// ```
/// use dd_extension::{Keys, OwnedKeys, types::OrSet};
///
/// const SESSIONS: OwnedKeys<OrSet<String>> = Keys::owned("session/");
/// let key = SESSIONS.of(&"a".parse().unwrap(), "web");
/// assert_eq!(key.as_str(), "session/a/web");
/// assert_eq!(SESSIONS.owner_of(&key), Some(("a".parse().unwrap(), "web")));
/// ```
///
/// To track which users are in a room, use [`Presence`](crate::Presence), which is built on owned
/// keys.
#[doc(alias("ephemeral keys", "presence"))]
pub struct OwnedKeys<T>(Keys<T>);

impl<T> OwnedKeys<T> {
    /// Returns the key owned by `node`, for reading. To write this node's key, use
    /// [`Store::own`](crate::Store::own).
    pub fn of(&self, node: &NodeId, rest: impl fmt::Display) -> Key<T> {
        self.0.key(format_args!("{node}/{rest}"))
    }

    /// Selects every node's key with the given `rest`, such as the presence keys of one room.
    ///
    /// The result can be read, subscribed to and deleted like any other prefix. This costs one
    /// lookup per node, regardless of the number of rooms.
    pub fn of_all(&self, rest: impl fmt::Display) -> Keys<T> {
        Keys {
            suffix: Cow::Owned(format!("/{rest}")),
            ..self.0.clone()
        }
    }

    /// Selects all keys under the prefix, for subscribing or listing.
    pub fn all(&self) -> &Keys<T> {
        &self.0
    }

    /// Returns the prefix.
    pub fn prefix(&self) -> &str {
        self.0.prefix()
    }

    /// Splits `key` into its owner and the part after the owner's name. Returns `None` if `key`
    /// does not match.
    pub fn owner_of<'k>(&self, key: &'k Key<T>) -> Option<(NodeId, &'k str)> {
        let (node, rest) = self.0.rest_of(key)?.split_once('/')?;
        Some((node.parse().ok()?, rest))
    }
}

impl<T> Clone for OwnedKeys<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> fmt::Debug for OwnedKeys<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OwnedKeys({}<node>/*)", self.prefix())
    }
}
