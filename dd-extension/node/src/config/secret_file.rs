//! Loads `--secret-file`, from which the node derives its certificate.
//!
//! The daily renewal does not read the file, so an edit only takes effect on a reload.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dd_store::{Cluster, ClusterConfig, ClusterId, Identity, NodeId, SharedSecret, Store};
use parking_lot::Mutex;

use super::secrets::{Findings, cluster_secrets};
use crate::error::Failure;

/// The cluster's secret file, as it was last loaded.
pub(crate) struct SecretFile {
    path: PathBuf,
    cluster: ClusterId,
    node: NodeId,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    secret: SharedSecret,
    findings: Findings,
}

impl Loaded {
    fn read(path: &Path, cluster: &ClusterId) -> Result<Self, Failure> {
        let (secrets, findings) = cluster_secrets(path)?;
        let secret = SharedSecret::new(cluster, &secrets);
        Ok(Self {
            secret: secret.map_err(|error| format!("{}: {error}", path.display()))?,
            findings,
        })
    }
}

impl SecretFile {
    pub(crate) fn load(path: &Path, cluster: ClusterId, node: NodeId) -> Result<Self, Failure> {
        Ok(Self {
            loaded: Mutex::new(Loaded::read(path, &cluster)?),
            path: path.to_owned(),
            cluster,
            node,
        })
    }

    /// Derives an identity from the secret.
    pub(crate) fn identity(&self) -> Result<Identity, Failure> {
        Ok(self.loaded.lock().secret.identity(&self.node)?)
    }

    /// Makes `config` derive the node's identity from the secret.
    pub(crate) fn configure(&self, config: ClusterConfig) -> ClusterConfig {
        config.secret(self.loaded.lock().secret.clone(), self.node.clone())
    }

    /// Reports the file's ignored lines and second secret as problems in the status of `store`.
    pub(crate) fn report(&self, store: &Store) {
        self.loaded.lock().findings.report(store);
    }

    /// Reads the file again and switches `cluster` to its secrets. Returns the expiry time of the
    /// new certificate.
    ///
    /// Refuses to replace all secrets at once while another node is up, because that node would
    /// reject this one.
    pub(crate) fn reload(&self, cluster: &Cluster) -> Result<SystemTime, Failure> {
        let new = Loaded::read(&self.path, &self.cluster)?;
        let has_peers = (cluster.members().iter())
            .any(|member| member.node != self.node && member.state.is_alive());
        let mut loaded = self.loaded.lock();
        if has_peers && !new.secret.overlaps(&loaded.secret) {
            return Err(format!(
                "{} has none of the secrets that this node uses, so loading it would cut the node \
                 off. Keep the old secret as a second line until all nodes have the new one",
                self.path.display()
            )
            .into());
        }
        cluster.renew_secret(new.secret.clone())?;
        *loaded = new;
        Ok(cluster.valid_until().unwrap_or_else(SystemTime::now))
    }
}
