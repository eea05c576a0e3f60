//! The `certs` subcommand: creates a cluster's certificate authority, node certificates and
//! enrolment tokens. Also used by `cargo xtask certs`.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dd_store::{
    CertificateFolder, ClusterId, DEFAULT_TOKEN_VALIDITY, MAX_TOKEN_VALIDITY, NodeId, TokenNames,
    TokenOptions,
};

use super::redis_certs;

/// Creates a cluster's certificate authority, node certificates and enrolment tokens. If the
/// authority already exists, issues more from it.
#[derive(Debug, Args)]
pub(crate) struct Certs {
    /// Cluster name
    #[arg(long, required_unless_present = "redis")]
    cluster: Option<ClusterId>,
    /// Output directory; its contents are ignored by git
    #[arg(long, value_name = "DIR", default_value = "certs")]
    out: PathBuf,
    /// Names of the nodes to issue certificates for
    #[arg(value_name = "NODE")]
    nodes: Vec<NodeId>,
    /// Instead, issue a certificate for --redis-cert, for the host names and IP addresses that
    /// clients connect to. It has its own authority, in the subdirectory `redis`
    #[arg(long, value_name = "HOST", num_args = 1.., value_delimiter = ',', conflicts_with_all = ["nodes", "token", "renew_authority"])]
    redis: Vec<String>,
    /// Overwrite existing certificates and keys of these nodes, or the one for --redis
    #[arg(long)]
    replace: bool,
    /// Renew the authority's certificate for ten years, keeping its key. Node certificates stay
    /// valid. Distribute the new ca.pem to all nodes before the old one expires
    #[arg(long)]
    renew_authority: bool,
    /// Print a token for `dd-node --enrol`. NAMES is one node name (the token is then single-use),
    /// a prefix (`pod-*`), or `*` for any name
    #[arg(long, value_name = "NAMES")]
    token: Option<TokenNames>,
    /// Token lifetime in minutes, from 1 to 1440 (one day)
    #[arg(long, value_name = "MINUTES", default_value_t = DEFAULT_TOKEN_VALIDITY.as_secs() / 60,
        value_parser = clap::value_parser!(u64).range(1..=MAX_TOKEN_VALIDITY.as_secs() / 60))]
    valid_for: u64,
}

impl Certs {
    pub(crate) fn run(&self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.redis.is_empty()) else {
            return redis_certs::issue(&self.out.join("redis"), &self.redis, self.replace);
        };
        let had_authority = self.out.join("ca.key").exists();
        let authority = CertificateFolder::new(&self.out)
            .replace(self.replace)
            .renew_authority(self.renew_authority)
            .issue(cluster, &self.nodes)?;
        if (self.replace || self.renew_authority) && !had_authority {
            eprintln!(
                "{} had no ca.key, so a new authority was created. Nodes with certificates from \
                 another authority will reject its nodes. To use an existing authority, pass \
                 its directory with --out.",
                self.out.display()
            );
        }
        if let Some(names) = &self.token {
            let valid_for = Duration::from_secs(self.valid_for * 60);
            let token = authority.token(TokenOptions::new(names.clone()).valid_for(valid_for))?;
            eprintln!(
                "For {} minutes, anyone with this token can enrol as a node {names}:",
                self.valid_for
            );
            // Only the token goes to standard output, so that scripts can capture it.
            writeln!(std::io::stdout(), "{}", token.as_str())?;
        }
        eprintln!("Keep ca.key secret: anyone who has it can issue node certificates.");
        if !self.nodes.is_empty() {
            eprintln!("Each node needs ca.pem and its own certificate and key files.");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        certs: Certs,
    }

    #[test]
    fn replace_creates_a_missing_authority() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().to_str().unwrap();
        for option in ["--replace", "--renew-authority"] {
            let out = format!("{folder}/{option}");
            let line = ["certs", "--cluster", "shop", "--out", &out, option, "n1"];
            let line = <Line as clap::Parser>::try_parse_from(line).unwrap();
            line.certs.run().unwrap();
            let mut names = ["ca.key", "ca.pem", "n1.key", "n1.pem"].iter();
            assert!(names.all(|name| dir.path().join(option).join(name).exists()));
        }
    }

    #[test]
    fn token_lifetime_is_from_one_minute_to_one_day() {
        let read = |minutes: &str| {
            let line = ["certs", "--cluster", "shop", "--valid-for", minutes];
            <Line as clap::Parser>::try_parse_from(line).map(|line| line.certs.valid_for)
        };
        assert_eq!(read("1").unwrap(), 1);
        assert_eq!(read("1440").unwrap(), 1440);
        for bad in ["0", "1441"] {
            let error = read(bad).unwrap_err().to_string();
            assert!(error.contains("not in 1..=1440"), "{error}");
        }
    }
}
