//! Notices changes of the host that harm a running node.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use dd_store::by_bytes::Reporter;
use dd_store::{Cluster, NodeId, Problem, ProblemKind, Store};
use parking_lot::Mutex;

use crate::process::memory;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node";

/// The results of the latest [`check`](Self::check). The status must not wait for the system.
#[derive(Default)]
pub(crate) struct HostWatch {
    /// The advertised address, once the host has had it. One behind a NAT never gets here.
    own_ip: Mutex<Option<IpAddr>>,
    problems: Mutex<Vec<Problem>>,
}

impl HostWatch {
    /// Looks at the host again, and logs each new problem.
    pub(crate) fn check(&self, cluster: &Cluster, store: &Store) {
        let found = [self.lost_address(cluster), shrunk_memory(store)];
        let found = Vec::from_iter(found.into_iter().flatten());
        let mut known = self.problems.lock();
        for problem in &found {
            if !known.iter().any(|it| it.kind == problem.kind) {
                tracing::warn!(target: LOG_TARGET, "{problem}");
            }
        }
        *known = found;
    }

    pub(crate) fn is_address_lost(&self) -> bool {
        let problems = self.problems.lock();
        problems
            .iter()
            .any(|it| it.kind == ProblemKind::AddressLost)
    }

    fn lost_address(&self, cluster: &Cluster) -> Option<Problem> {
        let (local, members) = (cluster.node(), cluster.members());
        let own = members.iter().find(|member| member.node == *local);
        let advertised = own.and_then(|it| it.address.parse::<SocketAddr>().ok());
        let advertised = advertised.or(cluster.local_addr())?;
        let mut own_ip = self.own_ip.lock();
        if host_has(advertised)? {
            *own_ip = Some(advertised.ip());
            return None;
        }
        let ip = own_ip.filter(|ip| *ip == advertised.ip())?;
        Some(Problem::of_node(
            local,
            ProblemKind::AddressLost,
            format!("{local} advertises {advertised}, but its host no longer has {ip}"),
            "Other nodes can't dial this one, or forward clients to it. Restart it with \
             --advertise and an address that stays on this host",
        ))
    }
}

impl Reporter for HostWatch {
    fn problems(&self, _: &NodeId, problems: &mut Vec<Problem>) {
        problems.extend(self.problems.lock().iter().cloned());
    }
}

/// The node only protects itself near its ceiling, so the kernel would kill it first.
fn shrunk_memory(store: &Store) -> Option<Problem> {
    let (local, ceiling) = (store.node(), store.by_bytes().memory_ceiling()?);
    let available = memory::available().filter(|it| memory::exceeds(ceiling, *it))?;
    let [available, ceiling] = [available, ceiling].map(|bytes| bytes / 1_000_000);
    Some(Problem::of_node(
        local,
        ProblemKind::MemoryShrunk,
        format!("{local} now has {available} MB of memory, but may use up to {ceiling} MB"),
        "The kernel kills the node if it grows that far. Give the memory back, or restart the node \
         with a --max-memory of at most half of its memory",
    ))
}

/// Returns whether this host has the IP of `address`, if that can be told. Sends no packet.
fn host_has(address: SocketAddr) -> Option<bool> {
    let mut source = address;
    source.set_port(0);
    // Hosts with floating addresses often allow binding any address, but not routing from it.
    match UdpSocket::bind(source).and_then(|socket| socket.connect(address)) {
        Ok(()) => Some(true),
        Err(error) => matches!(
            error.kind(),
            ErrorKind::AddrNotAvailable | ErrorKind::NetworkUnreachable
        )
        .then_some(false),
    }
}
