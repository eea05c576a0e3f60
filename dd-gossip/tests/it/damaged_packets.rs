//! A packet of the failure detector is either rejected or applied, but never both.

use dd_gossip::{Membership, Swim, SwimTiming, Time};

use crate::support::node;

/// The first byte of a membership message that holds such a packet.
const PACKET: u8 = 0;

#[test]
fn a_packet_with_trailing_bytes_has_no_effect() {
    let names = ["a", "b"];
    let mut nodes =
        names.map(|name| Swim::new(node(name), name.into(), 1, true, SwimTiming::default(), 1));
    for (swim, peer) in nodes.iter_mut().zip(["b", "a"]) {
        swim.set_current(true);
        swim.handle_connected(Time::ZERO, &node(peer));
    }
    let (mut now, mut packets) = (Time::ZERO, 0);
    while packets < 20 {
        let mut messages = Vec::new();
        for (from, swim) in nodes.iter_mut().enumerate() {
            messages.extend(std::iter::from_fn(|| swim.poll_message()).map(|it| (from, it.bytes)));
        }
        for (from, packet) in messages.iter().filter(|(_, bytes)| bytes[0] == PACKET) {
            let receiver = &mut nodes[1 - from];
            let before = receiver.members();
            let damaged = [&packet[..], &[0]].concat();
            assert!(
                receiver
                    .handle_message(now, &node(names[*from]), &damaged)
                    .is_err()
            );
            assert_eq!(receiver.members(), before);
            assert!(receiver.poll_message().is_none(), "the packet was answered");
            packets += 1;
        }
        for (from, bytes) in &messages {
            nodes[1 - from]
                .handle_message(now, &node(names[*from]), bytes)
                .unwrap();
        }
        if messages.is_empty() {
            now = nodes.iter().filter_map(Swim::poll_timeout).min().unwrap();
            nodes.iter_mut().for_each(|swim| swim.handle_timeout(now));
        }
    }
}
