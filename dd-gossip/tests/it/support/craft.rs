//! Helpers that inspect frames and build them by hand, including ones that no replica would send.

use std::cmp::Ordering;
use std::hash::Hasher;

use bytes::Bytes;
use crdt_core::kernel::codec::{Reader, Writer};
use crdt_core::kernel::{Dot, Entry, Tombstone, Unit, Value, VersionVector};
use crdt_core::{Context, Name, Path, ReplicaId};
use dd_gossip::{FRAME_VERSION, FrameError, NodeId, Replica, Time};
use siphasher::sip128::{Hasher128, SipHasher24};

use super::{cluster, node, replica_id};

pub(crate) const HELLO: u8 = 1;
pub(crate) const DIGEST: u8 = 2;
pub(crate) const SAME: u8 = 3;
pub(crate) const WANT: u8 = 4;
pub(crate) const DATA: u8 = 5;
pub(crate) const ACK: u8 = 6;
pub(crate) const QUERY: u8 = 7;
pub(crate) const ANSWER: u8 = 8;
pub(crate) const SEAL_REQUEST: u8 = 10;
pub(crate) const SEAL_RESPONSE: u8 = 11;
pub(crate) const DIFFERS: u8 = 12;
pub(crate) const FEATURES: u8 = 13;
pub(crate) const STANDING: u8 = 20;
pub(crate) const CONFIRM: u8 = 17;
pub(crate) const REPLY: u8 = 18;
pub(crate) const EPOCH: u8 = 24;

/// Maximum number of frames in a sync that the receiver buffers and applies atomically.
pub(crate) const SHORT_SYNC_FRAMES: usize = 16;

pub(crate) const SYNC: u8 = 0;
pub(crate) const PUSH: u8 = 1;
pub(crate) const COMPARISON: u8 = 2;
pub(crate) const ENDS_MESSAGE: u8 = 4;
/// Flags a complete message interleaved with the chunks of another.
pub(crate) const INTERLEAVED: u8 = 16;
/// Flags the end of a sync, which is always also the end of a message.
pub(crate) const ENDS_SYNC: u8 = 8 | ENDS_MESSAGE;

pub(crate) fn frame(kind: u8, body: &[u8]) -> Bytes {
    let mut w = Writer::new();
    w.byte(FRAME_VERSION);
    w.byte(kind);
    w.bytes(body);
    w.finish().into()
}

pub(crate) fn kind(frame: &[u8]) -> u8 {
    frame[1]
}

/// The flags and payload of a data frame.
#[derive(Debug)]
pub(crate) struct DataFrame {
    pub(crate) flags: u8,
    pub(crate) chunk: Vec<u8>,
}

pub(crate) fn data_frame(frame: &[u8]) -> Option<DataFrame> {
    if kind(frame) != DATA {
        return None;
    }
    let body = Reader::new(&frame[2..]).bytes().expect("frame has a body");
    let mut r = Reader::new(body);
    r.raw(8).expect("frame has a binding");
    r.varint().expect("frame has a sync number");
    r.varint().expect("frame has a number");
    Some(DataFrame {
        flags: r.byte().expect("flags"),
        chunk: r.rest().to_vec(),
    })
}

/// Returns the request number in `frame`.
pub(crate) fn number(frame: &[u8]) -> u64 {
    let body = Reader::new(&frame[2..]).bytes().expect("frame has a body");
    Reader::new(&body[8..])
        .varint()
        .expect("frame has a number")
}

/// Rebuilds the features frame `of` with different `features`.
pub(crate) fn with_features(of: &[u8], features: u64) -> Bytes {
    let body = Reader::new(&of[2..]).bytes().expect("frame has a body");
    let mut w = Writer::new();
    w.raw(&body[..8]);
    w.varint(features);
    frame(FEATURES, &w.finish())
}

/// Returns the total size of the data frames in `frames`.
pub(crate) fn data_bytes(frames: &[Bytes]) -> usize {
    let data = frames.iter().filter(|frame| kind(frame) == DATA);
    data.map(Bytes::len).sum()
}

pub(crate) fn hello(nonce: u64, replica: ReplicaId, heard: bool) -> Bytes {
    let mut w = Writer::new();
    w.raw(&nonce.to_be_bytes());
    w.raw(&replica.to_bytes());
    w.byte(u8::from(heard));
    frame(HELLO, &w.finish())
}

fn sip(key: (u64, u64), bytes: &[u8]) -> u128 {
    let mut hasher = SipHasher24::new_with_keys(key.0, key.1);
    hasher.write(bytes);
    hasher.finish128().as_u128()
}

/// The keyed hash of the test cluster.
fn hash(bytes: &[u8]) -> u128 {
    let key = sip((0, 0), cluster().as_str().as_bytes());
    sip(((key >> 64) as u64, key as u64), bytes)
}

pub(crate) fn context_hash(context: &Context) -> u128 {
    let mut w = Writer::new();
    context.encode(&mut w);
    hash(&w.finish())
}

fn binding(from: u64, to: u64) -> u64 {
    let both = [from.to_be_bytes(), to.to_be_bytes()].concat();
    hash(&both) as u64
}

// -- messages ---------------------------------------------------------------------------------

pub(crate) fn unit(unit: &Unit) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(0);
    unit.encode(&mut w);
    w.finish()
}

/// Encodes `unit` as a partial message, which the receiver buffers until the last part arrives.
pub(crate) fn staged(unit: &Unit) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(7);
    unit.encode(&mut w);
    w.finish()
}

pub(crate) fn part(kept: &Context, unit: &Unit) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(1);
    kept.encode(&mut w);
    unit.encode(&mut w);
    w.finish()
}

pub(crate) fn end(floor: &VersionVector, context: &Context) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(2);
    floor.encode(&mut w);
    context.encode(&mut w);
    w.finish()
}

pub(crate) fn push(news: &Context, context: &Context, unit: &Unit) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(3);
    news.encode(&mut w);
    w.raw(&(context_hash(context) as u64).to_be_bytes());
    VersionVector::new().encode(&mut w);
    unit.encode(&mut w);
    w.finish()
}

/// Builds a push whose events are in the encoded `log`.
pub(crate) fn logged_push(news: &Context, context: &Context, unit: &Unit, log: &[u8]) -> Vec<u8> {
    [&[14], &push(news, context, unit)[1..], log].concat()
}

pub(crate) fn begin(floor: &VersionVector) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(4);
    floor.encode(&mut w);
    w.finish()
}

/// Encodes a reconciliation's range query for events of the lowest possible replica ID. `numbers`
/// holds the first and the end sequence number of each range.
pub(crate) fn ranges(context: &Context, numbers: &[(u64, u64)]) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(5);
    context.encode(&mut w);
    w.count(numbers.len());
    let mut at = 0;
    for (first, end) in numbers {
        // Encode the start as an offset within the same origin, or in full if it goes backwards.
        w.byte(match first.cmp(&at) {
            Ordering::Greater => 8,
            Ordering::Equal => 0,
            Ordering::Less => 1,
        });
        if *first > at {
            w.varint(first - at);
        } else if *first < at {
            w.raw(&[0; 16]);
            w.varint(*first);
        }
        w.varint(end - first);
        w.raw(&[7; 12]);
        at = *end;
    }
    w.finish()
}

// -- message contents -------------------------------------------------------------------------

pub(crate) fn path(names: &[&[u8]]) -> Path {
    names.iter().map(|name| Name::new(name)).collect()
}

pub(crate) fn dots(dots: &[Dot]) -> Context {
    dots.iter().copied().collect()
}

/// Returns a unit that adds `dot` at `path`, without a payload.
pub(crate) fn add(path: &Path, dot: Dot) -> Unit {
    let value = Value::Unit;
    Unit {
        adds: vec![(path.clone(), vec![Entry { dot, value }])],
        ..Unit::default()
    }
}

/// Returns a unit with a removal at `path` that observed the dots in `seen`.
pub(crate) fn removal(path: &Path, dot: Dot, seen: Context) -> Unit {
    let tombstone = Tombstone {
        dot,
        seen,
        cuts: Default::default(),
    };
    Unit {
        tombstones: vec![(path.clone(), tombstone)],
        ..Unit::default()
    }
}

/// A scripted peer that has completed the handshake with a replica and can send it any frame.
pub(crate) struct ScriptedPeer {
    pub(crate) node: NodeId,
    pub(crate) replica: ReplicaId,
    bind: u64,
    syncs: u64,
}

impl ScriptedPeer {
    /// Connects to the replica `at`, whose nonce is `nonce`, and performs the handshake.
    pub(crate) fn connect(name: &str, at: &mut Replica, nonce: u64) -> Self {
        Self::connect_as(name, replica_id(name), at, nonce)
    }

    pub(crate) fn connect_as(name: &str, replica: ReplicaId, at: &mut Replica, nonce: u64) -> Self {
        let own = 76 + replica.incarnation();
        let scripted = Self {
            node: node(name),
            replica,
            bind: binding(own, nonce),
            syncs: 0,
        };
        at.handle_connected(Time::ZERO, &scripted.node);
        let hello = hello(own, scripted.replica, true);
        assert_eq!(scripted.send(at, &hello), Ok(()));
        while at.poll_transmit(Time::ZERO, &scripted.node).is_some() {}
        scripted
    }

    pub(crate) fn send(&self, to: &mut Replica, frame: &Bytes) -> Result<(), FrameError> {
        to.handle_frame(Time::ZERO, &self.node, frame)
    }

    /// Drains the frames that the replica has ready for this peer.
    pub(crate) fn receive(&self, from: &mut Replica) -> Vec<Bytes> {
        let mut heard = Vec::new();
        while let Some(frame) = from.poll_transmit(Time::ZERO, &self.node) {
            heard.push(frame);
        }
        heard
    }

    /// Builds a frame of `kind` with the body `rest`, prefixed with the tag that identifies the
    /// sending and the receiving process.
    pub(crate) fn bound(&self, kind: u8, rest: &[u8]) -> Bytes {
        frame(kind, &[&self.bind.to_be_bytes(), rest].concat())
    }

    pub(crate) fn digest(&self, context: &Context, fingerprint: u64) -> Bytes {
        let hash = context_hash(context).to_be_bytes();
        // The trailing 0 is the wall time, and means that the sender has no clock.
        self.bound(
            DIGEST,
            &[&hash[..], &fingerprint.to_be_bytes(), &[0]].concat(),
        )
    }

    /// Builds a request for digests of the events seen from the incarnations in `last`.
    pub(crate) fn seal_request(&self, number: u64, last: &[ReplicaId]) -> Bytes {
        let mut w = Writer::new();
        w.varint(number);
        w.count(last.len());
        last.iter().for_each(|replica| w.raw(&replica.to_bytes()));
        self.bound(SEAL_REQUEST, &w.finish())
    }

    /// Builds a response to a seal request, which asks for digests of the events seen from departed
    /// incarnations.
    pub(crate) fn seal_response(&self, number: u64, digests: &[Option<u64>]) -> Bytes {
        let mut w = Writer::new();
        w.varint(number);
        w.count(digests.len());
        for digest in digests {
            w.byte(u8::from(digest.is_some()));
            w.raw(
                digest
                    .map(u64::to_be_bytes)
                    .as_ref()
                    .map_or(&[], |d| &d[..]),
            );
        }
        self.bound(SEAL_RESPONSE, &w.finish())
    }

    /// Builds a response that reports which queried ranges differ.
    pub(crate) fn differs(&self, sync: u64, number: u64, which: &[bool]) -> Bytes {
        let mut w = Writer::new();
        w.varint(sync);
        w.varint(number);
        w.count(which.len());
        for byte in which.chunks(8) {
            let bits = byte.iter().enumerate();
            w.byte(bits.fold(0, |byte, (at, bit)| byte | u8::from(*bit) << at));
        }
        self.bound(DIFFERS, &w.finish())
    }

    pub(crate) fn want(&self, send: bool, context: &Context) -> Bytes {
        self.ask(&[u8::from(send)], context)
    }

    /// Builds a `want` frame from the raw request bytes `ask` and `context`.
    pub(crate) fn ask(&self, ask: &[u8], context: &Context) -> Bytes {
        let mut w = Writer::new();
        w.raw(ask);
        context.encode(&mut w);
        self.bound(WANT, &w.finish())
    }

    pub(crate) fn ack(&self, sync: u64) -> Bytes {
        let mut w = Writer::new();
        w.varint(sync);
        self.bound(ACK, &w.finish())
    }

    /// Builds a query for the replica's context.
    pub(crate) fn query(&self, number: u64, context: &Context) -> Bytes {
        let mut w = Writer::new();
        w.varint(number);
        w.raw(&context_hash(context).to_be_bytes());
        self.bound(QUERY, &w.finish())
    }

    /// Builds a query response that carries `context`.
    pub(crate) fn answer(&self, number: u64, votes: bool, context: &Context) -> Bytes {
        let mut w = Writer::new();
        w.varint(number);
        w.byte(u8::from(votes));
        w.byte(1);
        context.encode(&mut w);
        self.bound(ANSWER, &w.finish())
    }

    pub(crate) fn data(&self, sync: u64, number: u64, flags: u8, chunk: &[u8]) -> Bytes {
        let mut w = Writer::new();
        w.varint(sync);
        w.varint(number);
        w.byte(flags);
        w.raw(chunk);
        self.bound(DATA, &w.finish())
    }

    /// Builds a new sync with one frame per message. The last message ends the sync.
    pub(crate) fn sync(&mut self, kind: u8, messages: &[Vec<u8>]) -> Vec<Bytes> {
        self.syncs += 1;
        let last = messages.len() - 1;
        let frames = messages.iter().enumerate().map(|(at, message)| {
            let ends = if at == last { ENDS_SYNC } else { ENDS_MESSAGE };
            self.data(self.syncs, at as u64, kind | ends, message)
        });
        frames.collect()
    }

    /// Sends a matching digest, so that the replica accepts pushes based on `context`.
    pub(crate) fn agree_on(&self, to: &mut Replica, context: &Context) {
        let fingerprint = to.status().fingerprint as u64;
        let digest = self.digest(context, fingerprint);
        assert_eq!(self.send(to, &digest), Ok(()));
        assert_eq!(to.status().context, *context, "the contexts must be equal");
    }
}
