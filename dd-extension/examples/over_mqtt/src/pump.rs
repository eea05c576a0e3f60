//! Carries the packets of a link through an MQTT broker.

use std::time::Duration;

use dd_extension::transport::PacketLink;
use rumqttc::SubscribeReasonCode::Success;
use rumqttc::{AsyncClient, Event, MqttOptions, Packet, QoS, SubscribeFilter};
use tokio::sync::watch;

pub(crate) const CLUSTER: &str = "shop";
/// The address at which all nodes listen, in addition to their own.
pub(crate) const GROUP: &str = "all";
/// Maximum size of an MQTT message in bytes, well above the largest packet.
const MAX_MESSAGE: usize = 1024 * 1024;

/// Creates the link of the node at `address`, whose packets travel on the topics `shop/TO/FROM`.
/// Waits until the node can receive.
pub(crate) async fn mqtt_link(
    address: &str,
    packet_size: u16,
    host: &str,
    port: u16,
) -> PacketLink {
    let (link, mut outgoing, incoming) = PacketLink::with_packet_size(address, packet_size);
    let mut options = MqttOptions::new(client_id(address), host, port);
    // A message above this limit would end the connection, and anyone can publish one.
    options.set_max_packet_size(MAX_MESSAGE, MAX_MESSAGE);
    options.set_keep_alive(Duration::from_secs(5));
    let (client, mut events) = AsyncClient::new(options, 2);
    events.network_options.set_tcp_nodelay(true);

    let (subscribed, mut is_subscribed) = watch::channel(false);
    let is_connected = is_subscribed.clone();
    let (publisher, own) = (client.clone(), address.to_owned());
    tokio::spawn(async move {
        while let Some((to, packet)) = outgoing.recv().await {
            // Queued packets would be stale after an outage, and delay the new ones. QUIC answers
            // any sender, and a wildcard in a topic would end the connection.
            if *is_connected.borrow() && is_topic_level(&to) {
                let topic = format!("{CLUSTER}/{to}/{own}");
                let sent = publisher.publish_bytes(topic, QoS::AtMostOnce, false, packet);
                let Ok(()) = sent.await else { break };
            }
        }
    });
    let topics = [address, GROUP].map(|to| format!("{CLUSTER}/{to}/+"));
    tokio::spawn(async move {
        while !incoming.is_closed() {
            match events.poll().await {
                Ok(Event::Incoming(Packet::ConnAck(_))) => {
                    // Another task waits for room in the client's queue, which this one empties.
                    let client = client.clone();
                    let filter = |topic| SubscribeFilter::new(topic, QoS::AtMostOnce);
                    let filters = topics.clone().map(filter);
                    tokio::spawn(async move { client.subscribe_many(filters).await });
                }
                Ok(Event::Incoming(Packet::SubAck(ack))) => {
                    // Without the group, a node can still use other seeds.
                    subscribed.send_replace(matches!(ack.return_codes[..], [Success(_), ..]));
                    if !matches!(ack.return_codes[..], [Success(_), Success(_)]) {
                        eprintln!("the broker must let this node subscribe to {topics:?}");
                    }
                }
                Ok(Event::Incoming(Packet::Publish(message))) => {
                    let from = message.topic.rsplit('/').next().unwrap_or_default();
                    let received = incoming.send((from.to_owned(), message.payload));
                    let Ok(()) = received.await else { break };
                }
                Ok(_) => {}
                Err(error) => {
                    subscribed.send_replace(false);
                    eprintln!("reconnecting to the broker: {error}");
                    // Hosted brokers limit the rate of connections.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    });
    // This only fails if the link has been dropped, but we still hold it.
    let _ = is_subscribed.wait_for(|it| *it).await;
    link.with_group(GROUP)
}

/// Returns an ID that is unique to this node, because a broker closes the older of two connections
/// with one ID. Brokers need only accept up to 23 letters and digits, so this is an FNV-1a hash.
fn client_id(address: &str) -> String {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let name = format!("{CLUSTER}/{address}");
    format!("dd{:016x}", name.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
}

/// Returns true if `address` can be one level of a topic.
pub(crate) fn is_topic_level(address: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    !address.is_empty() && address.bytes().all(is_plain)
}
