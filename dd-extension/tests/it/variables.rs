//! What a service learns about mistakes in the variables of `ClusterConfig::from_env`.

use dd_extension::{Cluster, ClusterConfig, Error};

use crate::warnings::Warnings;

const HEX: &str = "66ec7d045bd2eb6a2d97a951931b21083947da331ed1e617a704b3bbb9703908";
const BASE64: &str = "8JmQx3Lr+Vd0tYpWc7Zk/1HsNbA5uGeF2oRiT9yKqE4=";

/// Reads valid variables, of which `name` is then set to `value`.
fn read(name: &str, value: &str) -> Result<ClusterConfig, Error> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, HEX)?;
    let variables = [
        ("CLUSTER", "shop"),
        ("NODE", "a"),
        ("NODES", "3"),
        ("LISTEN", "127.0.0.1:0"),
        ("SEED", "127.0.0.1:9"),
        ("IN_MEMORY", "true"),
        ("SECRET_FILE", file.path().to_str().unwrap()),
        (name, value),
    ];
    let variables = variables.map(|(name, value)| (format!("DD_NODE_{name}").into(), value.into()));
    Ok(ClusterConfig::from_variables(variables)?)
}

/// Returns what a `main` prints if it fails to join with that variable.
async fn failure(name: &str, value: &str) -> String {
    let joined = async { Ok::<_, Error>(Cluster::join_or_bootstrap(read(name, value)?).await?) };
    format!("{:?}", joined.await.unwrap_err())
}

#[tokio::test]
async fn a_secret_in_the_wrong_variable_is_not_printed() {
    let names = "CLUSTER NODE NODES LISTEN SEED ADVERTISE JOIN_ONLY REMOVAL_GRACE SECRET \
        SECRET_FILE IN_MEMORY BOOTSTRAP_UNTIL";
    for name in names.split(' ') {
        for secret in [HEX, BASE64] {
            let message = failure(name, secret).await;
            assert!(!message.contains(&secret[1..6]), "{message}");
            assert!(message.contains(&format!("DD_NODE_{name}")), "{message}");
        }
    }
}

#[tokio::test]
async fn errors_name_the_variable_and_no_flag() {
    let host = "shop-peers.default.svc.cluster.local";
    for (name, value) in [("SEED", ""), ("SEED", host), ("ADVERTISE", "0.0.0.0:7400")] {
        let message = failure(name, value).await;
        assert!(message.contains(&format!("DD_NODE_{name}")), "{message}");
        assert!(
            message.contains(value) && !message.contains("--"),
            "{message}"
        );
    }
}

#[test]
fn likely_mistakes_get_a_warning_and_still_start() {
    for (name, value, expected) in [
        ("REMOVAL_GRACE", "10M", 1),
        ("REMOVAL_GRACE", "24h", 0),
        ("PORT", "7500", 1),
        ("REDIS_PORT", "6379", 1),
        ("PORT", "udp://10.0.0.1:7400", 0),
        ("SERVICE_PORT", "7400", 0),
    ] {
        let warnings = Warnings::containing(name);
        tracing::subscriber::with_default(warnings.clone(), || read(name, value).unwrap());
        assert_eq!(warnings.0.lock().unwrap().len(), expected, "{name}={value}");
    }
}
