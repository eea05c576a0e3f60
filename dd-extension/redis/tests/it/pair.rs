//! Two nodes with a Redis client each, on an in-memory network that tests can partition.

use dd_extension::{Cluster, NodeId, StoreConfig};
use dd_testkit::MemoryNetwork;

use crate::client::Client;
use crate::served::{Served, patient};

pub(crate) struct Pair {
    network: MemoryNetwork,
    ids: [NodeId; 2],
    pub(crate) nodes: [Served; 2],
    pub(crate) a: Client,
    pub(crate) b: Client,
}

impl Pair {
    pub(crate) async fn start() -> Self {
        Self::start_with(StoreConfig::default()).await
    }

    pub(crate) async fn start_with(config: StoreConfig) -> Self {
        let network = MemoryNetwork::new();
        let ids: [NodeId; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        let serve = |id: &NodeId| {
            let peers = ids.iter().map(|id| (id.clone(), id.to_string())).collect();
            let transport = Box::new(network.transport(id.clone()));
            let name = "shop".parse().unwrap();
            let cluster = Cluster::with_transport(name, id.clone(), peers, transport).unwrap();
            Served::of(cluster, patient(), config)
        };
        let nodes = [serve(&ids[0]).await, serve(&ids[1]).await];
        for node in &nodes {
            node.store.ready().await.unwrap();
        }
        let [a, b] = nodes.each_ref().map(Served::connect);
        Self {
            network,
            ids,
            nodes,
            a,
            b,
        }
    }

    /// Waits until both nodes have all writes, and then disconnects them.
    pub(crate) fn partition(&mut self) {
        self.converge();
        self.network.cut(&self.ids[0], &self.ids[1]);
    }

    /// Reconnects the nodes, and waits until both have all writes.
    pub(crate) fn heal(&mut self) {
        self.network.heal(&self.ids[0], &self.ids[1]);
        self.converge();
    }

    fn converge(&mut self) {
        assert_eq!(self.a.ask("WAIT 1 50000"), ":1");
        assert_eq!(self.b.ask("WAIT 1 50000"), ":1");
    }
}
