//! Single-line responses to the `status` and `members` commands.

use dd_lines::words::as_field;
use dd_store::{Cluster, Member, PeerStatus, RegionStatus, Store, StoreError, StoreStatus};

/// Formats the cluster's members and read replicas.
pub(crate) fn members(cluster: &Cluster) -> String {
    let members = cluster.members();
    let texts = members.iter().map(|m| {
        let region = m.region.as_ref();
        let region = region.map_or_else(String::new, |region| format!(" {region}"));
        format!("{} {} {}{region}", m.node, m.state, m.address)
    });
    let readers = cluster.readers();
    let readers = readers
        .iter()
        .map(|r| format!("{} reader {} fed by {}", r.node, r.address, r.source));
    let texts: Vec<String> = texts.chain(readers).collect();
    format!("{} members: {}", members.len(), texts.join("; "))
}

/// Formats the store's status as `name=value` pairs, readable by both humans and scripts.
pub(crate) fn status(store: &Store) -> Result<String, StoreError> {
    let status = store.status()?;
    let (replica, transport) = (&status.replica, &status.transport);
    let conflicts: Vec<_> = status.conflicts.iter().map(|key| as_field(key)).collect();
    let disk = status.disk.as_ref();
    let disk = disk.map_or_else(String::new, |disk| format!("disk-behind={} ", disk.behind));
    Ok(format!(
        "node={} replica={} keys={} events={} origins={} records={} context={:032x} \
         fingerprint={:032x} sent={} received={} wire-sent={} wire-received={} peers={} \
         {disk}{}conflicts={}",
        replica.node,
        replica.replica,
        replica.keys,
        replica.context.len(),
        replica.context.origins(),
        replica.records,
        replica.context_hash,
        replica.fingerprint,
        transport.bytes_sent,
        transport.bytes_received,
        transport.wire_bytes_sent,
        transport.wire_bytes_received,
        peers(&status),
        regions(&status),
        conflicts.join(","),
    ))
}

/// Formats the remote regions as `name:up-2-of-3:lag-81ms:source-b`, omitting unknown parts.
/// Returns an empty string if there are none, as when this node has no region.
fn regions(status: &StoreStatus) -> String {
    let text = |region: &RegionStatus| {
        let lag = region.lag.map(|lag| format!(":lag-{}ms", lag.as_millis()));
        let source = region.source.as_ref();
        let source = source.map(|source| format!(":source-{source}"));
        format!(
            "{}:up-{}-of-{}{}{}",
            region.region,
            region.up,
            region.members,
            lag.unwrap_or_default(),
            source.unwrap_or_default()
        )
    };
    let texts: Vec<String> = status.regions.iter().map(text).collect();
    match &texts[..] {
        [] => String::new(),
        texts => format!("regions={} ", texts.join(",")),
    }
}

/// Formats the other nodes as `name:state:progress`, for example `b:up:behind-3`.
fn peers(status: &StoreStatus) -> String {
    let others = status.members.iter();
    let others = others.filter(|member| member.node != status.replica.node);
    let text = |member: &Member| {
        let peers = &status.replica.peers;
        let peer = peers.iter().find(|peer| peer.node == member.node);
        match peer.filter(|_| member.state.is_member()) {
            Some(peer) => {
                let progress = progress(peer, status.lacking(peer));
                format!("{}:{}:{progress}", member.node, member.state)
            }
            None => format!("{}:{}", member.node, member.state),
        }
    };
    let texts: Vec<String> = others.map(text).collect();
    texts.join(",")
}

fn progress(peer: &PeerStatus, missing: Option<u64>) -> String {
    match (peer.up, missing) {
        (false, Some(0)) => "away".to_owned(),
        (false, Some(n)) => format!("away-behind-{n}"),
        (true, Some(0)) => "equal".to_owned(),
        (true, Some(n)) => format!("behind-{n}"),
        (_, None) => "unknown".to_owned(),
    }
}
