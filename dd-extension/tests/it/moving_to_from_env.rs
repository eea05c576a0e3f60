//! The steps of `docs/upgrading.md` that move a running service to `ClusterConfig::from_env`.

mod slow {
    use std::path::Path;
    use std::time::Duration;

    use dd_extension::certificates::SharedSecret;
    use dd_extension::transport::PacketLink;
    use dd_extension::{Cluster, ClusterConfig, Consistency, EnvError, StoreConfig};
    use dd_testkit::{Hub, HubFaults};
    use tokio::time::timeout;

    use crate::links::{NAMES, STARTS, start_all};
    use crate::node::{Node, cluster_id, id, soon};

    const TEXT: &str = "66ec7d045bd2eb6a2d97a951931b21083947da331ed1e617a704b3bbb9703908\n";

    #[derive(Clone, Copy, Debug)]
    enum Release {
        Untrimmed,
        Both,
        FromEnv,
    }

    fn from_env(directory: &Path, host: &str, node: &str) -> Result<ClusterConfig, EnvError> {
        ClusterConfig::from_variables([
            ("DD_NODE_CLUSTER".into(), "shop".into()),
            (
                "DD_NODE_SECRET_FILE".into(),
                directory.join("secret").into(),
            ),
            ("DD_NODE_NODES".into(), "3".into()),
            ("DD_NODE_DATA".into(), directory.join(host).into()),
            ("DD_NODE_NODE".into(), node.into()),
            ("HOSTNAME".into(), format!("{host}.shop.example").into()),
        ])
    }

    fn config(hub: &Hub, directory: &Path, name: &str, release: Release) -> ClusterConfig {
        let in_code = |secrets: &[&str]| {
            let secret = SharedSecret::new(&cluster_id(), secrets).unwrap();
            let config = ClusterConfig::new(([127, 0, 0, 1], 0).into());
            config
                .secret(secret, id(name))
                .nodes(3)
                .data(directory.join(name))
        };
        let config = match release {
            Release::Untrimmed => in_code(&[TEXT]),
            Release::Both => in_code(&[TEXT, TEXT.trim()]),
            Release::FromEnv => from_env(directory, name, name).unwrap(),
        };
        let (link, outgoing, incoming) = PacketLink::new(name);
        hub.attach(name, outgoing, incoming);
        NAMES
            .into_iter()
            .fold(config.over(link), ClusterConfig::seed)
    }

    #[tokio::test]
    async fn a_service_moves_to_from_env_and_back_without_splitting() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        std::fs::write(path.join("secret"), TEXT).unwrap();
        let mut nodes = start_all(|name| config(&hub, path, name, Release::Untrimmed)).await;

        // Without the first step, the new release is refused.
        let hasty = config(&hub, path, "d", Release::FromEnv);
        assert!(
            timeout(Duration::from_secs(2), Cluster::join(hasty))
                .await
                .is_err()
        );
        // Without the second, it refuses its data directory.
        let error = from_env(path, "a", "").unwrap_err().to_string();
        assert!(error.contains("set DD_NODE_NODE"), "{error}");

        let mut writes = 0;
        for release in [
            Release::Both,
            Release::FromEnv,
            Release::Both,
            Release::Untrimmed,
        ] {
            for name in NAMES {
                nodes.remove(0).dd.stop().await.unwrap();
                let joined = soon(Cluster::join(config(&hub, path, name, release))).await;
                let node = Node::start(joined.unwrap(), StoreConfig::default()).await;
                soon(node.store.ready()).await.unwrap();
                node.store.update(&STARTS, |it| it.add(1)).unwrap();
                soon(node.store.confirmed(Consistency::All)).await.unwrap();
                nodes.push(node);
                writes += 1;
                let count = nodes[0].store.read(&STARTS, |it| it.value());
                assert_eq!(count, Ok(writes), "{name} on {release:?}");
            }
        }
        assert_eq!(nodes[0].cluster.members().len(), 3);
    }
}
