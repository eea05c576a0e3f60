//! Derives the node's certificate from `--secret-file`, and keeps it current.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dd_store::{Cluster, ClusterId, Identity, NodeId, SharedSecret, Store};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::secrets::{Findings, cluster_secrets};
use crate::error::Failure;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::secrets";
/// Age at which the certificate is replaced. It is valid for much longer, so a failed renewal can
/// be retried for months.
const RENEWAL_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// Interval at which the certificate's age is checked. The wall clock can jump, so we poll it.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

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
    /// When the current certificate was issued.
    issued_at: SystemTime,
}

impl Loaded {
    fn read(path: &Path, cluster: &ClusterId) -> Result<Self, Failure> {
        let (secrets, findings) = cluster_secrets(path)?;
        let secret = SharedSecret::new(cluster, &secrets);
        Ok(Self {
            secret: secret.map_err(|error| format!("{}: {error}", path.display()))?,
            findings,
            issued_at: SystemTime::now(),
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

    /// Creates the identity with which the node starts.
    pub(crate) fn identity(&self) -> Result<Identity, Failure> {
        Ok(self.loaded.lock().secret.identity(&self.node)?)
    }

    /// Reports the file's ignored lines as a problem in the status of `store`.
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
        let identity = new.secret.identity(&self.node)?;
        let valid_until = identity.valid_until();
        cluster.renew(identity)?;
        *loaded = new;
        Ok(valid_until)
    }

    /// Replaces the certificate of `cluster` whenever it is due. This does not read the file, so an
    /// edit never takes effect at a time that the operator did not choose.
    pub(crate) async fn renew_periodically(&self, cluster: &Cluster) -> Infallible {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.renew_if_due(cluster, SystemTime::now()) {
                tracing::warn!(
                    target: LOG_TARGET,
                    %error,
                    "failed to renew this node's certificate; retrying"
                );
            }
        }
    }

    /// Renews the certificate if it is due for renewal at `now`. Returns true if it was renewed.
    fn renew_if_due(&self, cluster: &Cluster, now: SystemTime) -> Result<bool, Failure> {
        let mut loaded = self.loaded.lock();
        // Also renew if the clock was set back to before the issue time, because peers may then
        // consider the certificate not valid yet.
        let age = now.duration_since(loaded.issued_at);
        if age.is_ok_and(|age| age < RENEWAL_AGE) {
            return Ok(false);
        }
        cluster.renew(loaded.secret.identity(&self.node)?)?;
        loaded.issued_at = now;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use dd_store::ClusterConfig;

    use super::*;

    #[tokio::test]
    async fn the_certificate_is_renewed_daily_and_after_the_clock_is_set_back() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "0123456789abcdef".repeat(2)).unwrap();
        let (cluster, node) = ("shop".parse().unwrap(), "a".parse().unwrap());
        let secret = SecretFile::load(file.path(), cluster, node).unwrap();
        // Renewal must not depend on the file.
        drop(file);

        // Start with a short-lived certificate, so that a later expiry time shows that it was
        // renewed.
        let authority = dd_store::Authority::new(&secret.cluster).unwrap();
        let issued = authority.issue_for(&secret.node, RENEWAL_AGE).unwrap();
        let (certificate, key) = (issued.certificate_pem(), issued.key_pem());
        let identity = Identity::from_pem(authority.certificate_pem(), certificate, key).unwrap();
        let config = ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity);
        let cluster = Cluster::bootstrap(config).await.unwrap();

        let start = secret.loaded.lock().issued_at;
        let renews_at = |now| secret.renew_if_due(&cluster, now).unwrap();
        assert!(!renews_at(start + RENEWAL_AGE - Duration::from_secs(1)));
        assert_eq!(cluster.valid_until(), Some(issued.valid_until()));
        assert!(renews_at(start + RENEWAL_AGE));
        assert!(cluster.valid_until() > Some(issued.valid_until()));
        assert!(!renews_at(start + RENEWAL_AGE + CHECK_INTERVAL));
        assert!(renews_at(start));
    }
}
