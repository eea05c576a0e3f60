//! Derives a node's name from the name of its host.
//!
//! Data directories record the result, so it must never change for any host name.

use std::hash::Hasher;

use dd_gossip::NodeId;
use siphasher::sip::SipHasher24;

/// How much of a host name fits into a node name, before a `-` and 16 digits.
const MAX_PREFIX: usize = 46;
/// Names that many hosts have. Some web frameworks expect a listen address in `HOSTNAME`.
const NOT_UNIQUE: [&str; 7] = [
    "",
    "(none)",
    "localhost",
    "localhost.localdomain",
    "0.0.0.0",
    "127.0.0.1",
    "::",
];

/// Returns `host` if it is a valid node name. Otherwise appends a hash to what is usable of it, so
/// that `web.eu` and `web_eu` stay apart. Returns `None` if `host` does not identify a host.
pub(super) fn name_of_host(host: &str) -> Option<NodeId> {
    if NOT_UNIQUE
        .iter()
        .any(|name| name.eq_ignore_ascii_case(host))
    {
        return None;
    }
    host.parse().ok().or_else(|| {
        let mut hasher = SipHasher24::new();
        hasher.write(host.as_bytes());
        let mut prefix = host.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        prefix.truncate(MAX_PREFIX);
        let name = format!("{}-{:016x}", prefix.to_ascii_lowercase(), hasher.finish());
        name.trim_start_matches('-').parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_host_never_changes() {
        let long = "a".repeat(64);
        let long_name = format!("{}-7005fd4ff4e327a1", &long[..MAX_PREFIX]);
        for (host, name) in [
            ("shop-0", "shop-0"),
            ("3f4a9c1d2e5b", "3f4a9c1d2e5b"),
            ("web-eu", "web-eu"),
            ("web.eu", "web-eu-09bc0aba699360c3"),
            ("Web_eu", "web-eu-9d738c49b350c69d"),
            (
                "ip-10-0-0-1.ec2.internal",
                "ip-10-0-0-1-ec2-internal-b40bb5c8faa45c85",
            ),
            ("büro", "b-ro-b08c878a6cb8c2ee"),
            ("東京", "1735cf9c79314715"),
            (&long, &long_name),
        ] {
            assert_eq!(name_of_host(host).unwrap().as_str(), name);
        }
        for host in ["", "localhost", "LOCALHOST.localdomain", "0.0.0.0"] {
            assert_eq!(name_of_host(host), None);
        }
    }
}
