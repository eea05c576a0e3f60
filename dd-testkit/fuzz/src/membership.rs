//! Membership messages, and the notes that a node saves about the members.
//!
//! The first byte selects the receiver, or the notes. Each piece after it is one byte for the
//! sender, one of delay, and a message.

use std::hash::Hasher;
use std::time::Duration;

use dd_gossip::{
    MemberNotes, Membership, Message, ReaderMembership, StoreReport, Swim, SwimTiming, Time,
};
use dd_testkit::net::node;
use siphasher::sip::SipHasher24;

use crate::pieces;

/// The founder, two nodes that join, and a read replica.
const NAMES: [&str; 4] = ["a", "b", "c", "r"];
/// The first byte of an input that holds notes.
const NOTES: u8 = NAMES.len() as u8;
/// The unit of a delay.
const TICK: Duration = Duration::from_millis(500);
/// Size in bytes of the checksum that ends the notes.
const CHECKSUM_LEN: usize = 8;

fn swim(name: &str) -> Swim {
    let (address, seed) = (format!("{name}:7400"), name.as_bytes()[0].into());
    let timing = SwimTiming::default();
    let region = (name != "b").then(|| "east".parse().expect("the name is valid"));
    Swim::new(node(name), address, 1, name == "a", timing, seed)
        .of_nodes(3)
        .in_region(region)
}

/// Returns the report of a store that is always up to date, so that candidates become members.
fn report(membership: &dyn Membership) -> StoreReport {
    let members = Vec::from_iter(membership.members().into_iter().map(|it| it.node));
    StoreReport {
        has_loaded: true,
        voters: members.clone(),
        listed_by: members,
        compatible: NAMES.map(node).into(),
        prepared_removal: membership.state().pending_removal,
        ..StoreReport::default()
    }
}

/// A node that is connected to all others.
struct Node {
    membership: Box<dyn Membership>,
    now: Time,
}

impl Node {
    fn new(name: &str) -> Self {
        match name {
            "r" => Self::of(name, ReaderMembership::new(node(name), "r:7400".into(), 1)),
            _ => Self::of(name, swim(name)),
        }
    }

    fn of(name: &str, mut membership: impl Membership + 'static) -> Self {
        membership.set_current(true);
        for other in NAMES.iter().filter(|other| **other != name) {
            membership.handle_connected(Time::ZERO, &node(other));
        }
        Self {
            membership: Box::new(membership),
            now: Time::ZERO,
        }
    }

    /// Handles one piece of the input, and returns the messages to send.
    fn step(&mut self, piece: &[u8]) -> Vec<Message> {
        let [from, ticks, message @ ..] = piece else {
            return Vec::new();
        };
        let (membership, from) = (&mut self.membership, usize::from(*from) % NAMES.len());
        self.now = self.now + TICK * u32::from(*ticks);
        membership.handle_store_report(self.now, report(&**membership));
        if membership.poll_timeout().is_some_and(|due| due <= self.now) {
            membership.handle_timeout(self.now);
        }
        if !message.is_empty() {
            let (from, before) = (node(NAMES[from]), membership.members());
            if membership.handle_message(self.now, &from, message).is_err() {
                assert_eq!(
                    membership.members(),
                    before,
                    "a rejected message had effect"
                );
                membership.handle_disconnected(self.now, &from);
            }
        }
        std::iter::from_fn(|| membership.poll_message()).collect()
    }

    fn notes(&self) -> Option<Vec<u8>> {
        Some(self.membership.notes(self.now)?.encode())
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut nodes = NAMES.map(Node::new);
    let mut received = NAMES.map(|_| Vec::new());
    let mut seeds = Vec::new();
    for round in 0..8 {
        let now = nodes[0].now;
        match round {
            4 => assert!(nodes[0].membership.remove(now, &node("b"))),
            6 => nodes[2].membership.leave(now),
            _ => {}
        }
        let mut due: Vec<_> = (0..NAMES.len()).map(|to| (to, vec![0, 2])).collect();
        while !due.is_empty() {
            let (at, piece) = due.remove(0);
            for message in nodes[at].step(&piece) {
                let to = NAMES.iter().position(|name| message.to == node(name));
                let to = to.expect("the recipient exists");
                due.push((to, [&[at as u8, 0], &message.bytes[..]].concat()));
            }
            received[at].push(piece);
        }
        for (at, received) in (0..).zip(&received) {
            seeds.push([vec![at], pieces::join(received)].concat());
        }
        let notes = nodes[0].notes().expect("a member takes notes");
        let body = &notes[..notes.len() - CHECKSUM_LEN];
        assert_eq!(with_checksum(body), notes);
        seeds.push([&[NOTES], body].concat());
    }
    seeds
}

fn with_checksum(notes: &[u8]) -> Vec<u8> {
    let mut hasher = SipHasher24::new();
    hasher.write(notes);
    [notes, &hasher.finish().to_le_bytes()].concat()
}

pub(crate) fn run(input: &[u8]) {
    let Some((first, input)) = input.split_first() else {
        return;
    };
    let mut node = match NAMES.get(usize::from(*first)) {
        Some(name) => {
            let mut node = Node::new(name);
            // A node never receives a message from itself.
            let is_foreign = |piece: &&[u8]| {
                piece.len() <= 2 || usize::from(piece[0]) % NAMES.len() != usize::from(*first)
            };
            for piece in pieces::split(input).into_iter().filter(is_foreign) {
                node.step(piece);
            }
            node
        }
        None => match MemberNotes::decode(&with_checksum(input)) {
            Some(notes) => {
                let members = ["a", "b", "c"].map(|name| swim(name).members()).concat();
                Node::of("a", swim("a").resume_with(&members, Some(&notes)))
            }
            None => return,
        },
    };
    node.step(&[0, u8::MAX]);
    if let Some(notes) = node.notes() {
        assert!(MemberNotes::decode(&notes).is_some(), "unreadable notes");
    }
}
