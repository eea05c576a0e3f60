//! Tests for deeply nested payloads, and for large payloads that cannot be decoded.

use std::fmt;

use crdt_core::{
    Binary, Causal, Crdt, EditError, LwwRegister, MAX_NESTING, MvRegister, Payload, PayloadError,
    ReplicaId, check_payload,
};
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::support::NOW;

/// A recursive payload. Each link adds two nesting levels: the struct and its `Option`.
#[derive(Serialize, Deserialize, Debug, PartialEq, Default)]
struct Chain(Option<Box<Self>>);

impl Payload for Chain {}

impl Chain {
    fn of(links: usize) -> Self {
        (1..links).fold(Self(None), |inner, _| Self(Some(Box::new(inner))))
    }
}

impl Drop for Chain {
    /// Drops the links iteratively, because recursion would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.0.take();
        while let Some(mut link) = next {
            next = link.0.take();
        }
    }
}

/// A depth that would overflow any thread's stack.
const DEEP: usize = 100_000;

/// A flat payload with the same encoding as a `Chain` of `DEEP` links.
struct Flat;

impl Payload for Flat {}

impl Serialize for Flat {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(DEEP)?;
        (1..DEEP).try_for_each(|_| tuple.serialize_element(&1u8))?;
        tuple.serialize_element(&0u8)?;
        tuple.end()
    }
}

impl<'de> Deserialize<'de> for Flat {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl<'de> Visitor<'de> for Bytes {
            type Value = Flat;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Flat, A::Error> {
                while seq.next_element::<u8>()?.is_some() {}
                Ok(Flat)
            }
        }
        deserializer.deserialize_tuple(DEEP, Bytes)
    }
}

fn register<V: Payload>(number: u64) -> Causal<LwwRegister<V>> {
    Causal::new(ReplicaId::new(number, 1))
}

/// Runs `run` on a thread with Rust's default stack size.
fn on_a_thread(run: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(2 * 1024 * 1024);
    let thread = thread.spawn(run).expect("a thread");
    thread.join().expect("the thread did not panic");
}

#[test]
fn payloads_can_nest_up_to_the_limit() {
    on_a_thread(|| {
        let mut at = register::<Chain>(1);
        at.update_at(NOW, |r| r.set(&Chain::of(MAX_NESTING / 2)))
            .unwrap();
        assert_eq!(at.view().get(), Ok(Some(Chain::of(MAX_NESTING / 2))));
        // Wrapping the chain in a tuple adds one level.
        let deeper = (Chain::of(MAX_NESTING / 2),);
        assert_eq!(check_payload(&deeper), Err(PayloadError::TooDeep));
        let refused = at.update_at(NOW, |r| r.set(&Chain::of(DEEP))).map(drop);
        assert_eq!(refused, Err(EditError::Payload(PayloadError::TooDeep)));
        assert_eq!(at.view().get(), Ok(Some(Chain::of(MAX_NESTING / 2))));
    });
}

#[test]
fn sibling_values_do_not_add_to_the_nesting_depth() {
    let many: Vec<_> = (0..MAX_NESTING * 4).map(|_| Chain::of(3)).collect();
    assert_eq!(check_payload(&many), Ok(()));
}

#[test]
fn decoding_rejects_excessive_nesting_from_a_peer() {
    on_a_thread(|| {
        let mut peer = register::<Flat>(1);
        peer.update_at(NOW, |r| r.set(&Flat)).unwrap();
        let here = Causal::<LwwRegister<Chain>>::load(&peer.encode(), ReplicaId::new(2, 1));
        assert_eq!(here.unwrap().view().get(), Err(PayloadError::TooDeep));
    });
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Text(String),
}

impl Payload for Untagged {}

#[derive(Serialize, Deserialize)]
struct Skips {
    #[serde(skip_serializing_if = "Option::is_none")]
    nick: Option<String>,
    text: String,
}

impl Payload for Skips {}

fn refused<T: Crdt>(write: impl FnOnce(&mut T::Edit<'_>)) -> PayloadError {
    let mut at = Causal::<T>::new(ReplicaId::new(1, 1));
    match at.update_at(NOW, write).map(drop) {
        Err(EditError::Payload(error)) => error,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

/// Covers sizes from one byte to a megabyte.
#[test]
fn undecodable_payloads_are_rejected_at_any_size() {
    for size in [1, 1024, 1025, 64 * 1024, 1024 * 1024] {
        let text = "x".repeat(size);
        let untagged = Untagged::Text(text.clone());
        let json = serde_json::json!({ "text": text });
        let skips = Skips { nick: None, text };
        let errors = [
            refused::<LwwRegister<Untagged>>(|r| r.set(&untagged)),
            refused::<MvRegister<Binary<serde_json::Value>>>(|r| r.set(&Binary(json))),
            refused::<LwwRegister<Skips>>(|r| r.set(&skips)),
        ];
        for error in errors {
            let misread = error == PayloadError::ReadsDifferently;
            assert!(
                misread || matches!(error, PayloadError::Unreadable(_)),
                "{error:?}"
            );
        }
    }
}

#[test]
fn a_type_that_has_changed_is_named_as_the_likely_cause() {
    #[derive(Serialize, Deserialize)]
    struct Was {
        name: String,
    }

    impl Payload for Was {}
    #[derive(Serialize, Deserialize, Debug)]
    struct Now {
        name: String,
        mail: String,
    }

    impl Payload for Now {}
    let mut was = register::<Was>(1);
    let name = "Ann".to_owned();
    was.update_at(NOW, |r| r.set(&Was { name })).unwrap();
    let now = Causal::<LwwRegister<Now>>::load(&was.encode(), ReplicaId::new(2, 1)).unwrap();
    let longer = now.view().get().unwrap_err().to_string();
    let shorter = Causal::<LwwRegister<u8>>::load(&was.encode(), ReplicaId::new(2, 1)).unwrap();
    let shorter = shorter.view().get().unwrap_err().to_string();
    for said in [longer, shorter] {
        assert!(
            said.contains("the type has changed since it was written"),
            "{said}"
        );
        assert!(said.contains("an enum of versions"), "{said}");
    }
}
