//! Obtains the node's identity from certificate files, an enrolment token, the certificate
//! authority, a shared secret or a development secret.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::SystemTime;

use dd_store::{
    Authority, EnrolError, Identity, IdentityError, IdentityFolder, JoinToken, NodeId, TokenNames,
};

use super::options::directory_parser;
use super::reloaded::Credential;
use super::secret_file::SecretFile;
use crate::error::Failure;

#[derive(clap::Args)]
pub(crate) struct IdentityArgs {
    /// File with a secret of at least 32 characters that all nodes share, instead of certificate
    /// files. Generate it with `openssl rand -hex 32`. During a rotation, a second line has another
    /// secret. Reloaded on SIGHUP and `dd-node renew`
    #[arg(long, value_name = "FILE", requires = "node", conflicts_with_all = ["ca", "cert", "key", "enrol", "identity", "authority", "dev"])]
    secret_file: Option<PathBuf>,
    /// Certificate of the cluster's certificate authority (PEM)
    #[arg(long, value_name = "FILE", requires_all = ["cert", "key"], conflicts_with_all = ["dev", "enrol"])]
    ca: Option<PathBuf>,
    /// This node's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// This node's private key (PEM)
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Obtain a certificate from the enrolment service at this address, using a token, instead of
    /// reading certificate files
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "dev")]
    enrol: Option<String>,
    /// With --enrol: the enrolment token
    #[arg(long, group = "tokens", requires = "enrol")]
    token: Option<String>,
    /// With --enrol: read the token from this file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", group = "tokens", requires = "enrol")]
    token_file: Option<PathBuf>,
    /// With --enrol: store the identity in this directory, so that the node keeps its name across
    /// restarts and needs no token while its certificate is valid
    #[arg(long, value_name = "DIR", value_parser = directory_parser(), conflicts_with_all = ["ca", "authority", "dev"])]
    identity: Option<PathBuf>,
    /// Certificate and private key of the cluster's certificate authority (PEM). Used to serve
    /// enrolment and, with --node, to issue this node's own certificate
    #[arg(long, num_args = 2, value_names = ["CERT", "KEY"], conflicts_with_all = ["dev", "enrol"])]
    authority: Option<Vec<PathBuf>>,
    /// Use a shared secret instead of certificate files, for development with all nodes on one
    /// machine
    #[arg(long, value_name = "SECRET", requires = "node")]
    dev: Option<String>,
    /// With --secret-file, --dev, --enrol or --authority: this node's name
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// With --secret-file or --dev: the cluster name, which is the same on all nodes
    #[arg(long, value_name = "NAME", default_value = "dev")]
    cluster: String,
}

impl IdentityArgs {
    /// Returns true if the certificate is obtained by enrolment, which may consume a token.
    pub(crate) fn enrols(&self) -> bool {
        self.enrol.is_some()
    }

    /// Returns true if the node uses a development secret.
    pub(crate) fn is_dev(&self) -> bool {
        self.dev.is_some()
    }

    /// Returns the files from which the identity is loaded.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&PathBuf, Option<Credential>)> {
        let files = [&self.secret_file, &self.ca, &self.cert, &self.key];
        let files = files.into_iter().flatten();
        let files = files.chain(self.authority.iter().flatten());
        // A token is only read when the node enrols.
        let token = self.token_file.iter().map(|path| (path, None));
        files
            .map(|path| (path, Some(Credential::Identity)))
            .chain(token)
    }

    /// Loads the shared secret, if `--secret-file` was given.
    pub(crate) fn secret_file(&self) -> Result<Option<SecretFile>, Failure> {
        let (Some(path), Some(node)) = (&self.secret_file, &self.node) else {
            return Ok(None);
        };
        SecretFile::load(path, self.cluster.parse()?, node.parse()?).map(Some)
    }

    /// Obtains the identity from any source other than [`secret_file`](Self::secret_file).
    pub(crate) async fn identity(&self) -> Result<Identity, Failure> {
        if let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) {
            return Identity::from_files(ca, cert, key).map_err(with_advice);
        }
        if let Some(folder) = &self.identity {
            return self.load_or_enrol(&IdentityFolder::new(folder)).await;
        }
        if let Some(address) = &self.enrol {
            return Ok(Identity::enrol(address, &self.token()?, self.node()?).await?);
        }
        let Some(node) = &self.node else {
            return Err(NO_IDENTITY.into());
        };
        let node = node.parse()?;
        if let Some(authority) = self.authority()? {
            let issued = authority.issue(&node)?;
            let ca = authority.certificate_pem();
            return Ok(Identity::from_pem(
                ca,
                issued.certificate_pem(),
                issued.key_pem(),
            )?);
        }
        match &self.dev {
            Some(secret) => Ok(Identity::dev(&self.cluster.parse()?, &node, secret)?),
            None => Err(NO_IDENTITY.into()),
        }
    }

    /// Validates the identity's files without enrolling. Returns the identity, unless the node
    /// has yet to enrol.
    pub(crate) async fn check(&self) -> Result<Option<Identity>, Failure> {
        self.authority()?;
        if self.enrols() {
            self.node()?;
            let stored = (self.identity.as_ref()).map(|it| IdentityFolder::new(it).identity());
            if let Some(Ok(Some(identity))) = stored {
                return Ok(Some(identity));
            }
            self.token()?;
            return Ok(None);
        }
        if let Some(secret_file) = self.secret_file()? {
            return secret_file.identity().map(Some);
        }
        let identity = self.identity().await?;
        if identity.valid_until() <= SystemTime::now() {
            return Err("the node's certificate has expired: install a new one".into());
        }
        Ok(Some(identity))
    }

    /// Loads the identity stored in `folder`, or enrols to obtain a new one.
    async fn load_or_enrol(&self, folder: &IdentityFolder) -> Result<Identity, Failure> {
        let Some(address) = &self.enrol else {
            let none = "the --identity directory has no valid certificate: pass --enrol with --token \
                 to get one";
            return folder.identity()?.ok_or_else(|| none.into());
        };
        // The token may have been deleted or consumed. That is only an error if we need it.
        let token = self.token();
        match folder
            .enrol(address, token.as_ref().ok(), self.node()?)
            .await
        {
            Err(EnrolError::NoToken { .. }) => Err(token.err().unwrap_or_else(|| NO_TOKEN.into())),
            enrolled => Ok(enrolled?),
        }
    }

    /// Reloads or renews the identity of a running node.
    pub(crate) async fn renewed(&self) -> Result<Identity, Failure> {
        if let (Some(folder), Some(address)) = (&self.identity, &self.enrol) {
            let folder = IdentityFolder::new(folder);
            return Ok(folder.renew(address, &self.token()?, self.node()?).await?);
        }
        if self.enrols() && self.node.is_none() {
            let token = self.token()?;
            if !matches!(token.names(), TokenNames::Exact(_)) {
                return Err(format!(
                    "cannot renew the certificate: a token for {} assigns a new name each time, \
                     and a running node cannot change its name; restart the node with a new \
                     token",
                    token.names()
                )
                .into());
            }
        }
        self.identity().await
    }

    /// Loads the certificate authority, if `--authority` was given.
    pub(crate) fn authority(&self) -> Result<Option<Authority>, Failure> {
        let Some([certificate, key]) = self.authority.as_deref() else {
            return Ok(None);
        };
        Ok(Some(Authority::from_files(certificate, key)?))
    }

    fn node(&self) -> Result<Option<NodeId>, Failure> {
        Ok(self.node.as_ref().map(|node| node.parse()).transpose()?)
    }

    fn token(&self) -> Result<JoinToken, Failure> {
        match (&self.token, &self.token_file) {
            (Some(token), _) => Ok(token.parse()?),
            (None, Some(file)) => Ok(JoinToken::from_file(file)?),
            (None, None) => Err(NO_TOKEN.into()),
        }
    }
}

/// Extends a "file not found" error with instructions for recreating the file.
fn with_advice(error: IdentityError) -> Failure {
    match &error {
        IdentityError::File { source, .. } if source.kind() == ErrorKind::NotFound => format!(
            "{error}. If the file is lost, copy ca.pem from another node, and reissue the \
             certificate and key on the machine that has ca.key: dd-node certs --cluster \
             CLUSTER --out DIR --replace NAME"
        )
        .into(),
        _ => error.into(),
    }
}

const NO_TOKEN: &str = "--enrol requires --token or --token-file";
const NO_IDENTITY: &str = "\
    no node identity specified: pass --secret-file FILE --node NAME, or --ca, --cert and --key \
    (created by `dd-node certs`), or --enrol with --token to request a certificate, or --authority \
    with --node on the machine that has the authority, or --dev SECRET --node NAME for nodes on a \
    single machine";
