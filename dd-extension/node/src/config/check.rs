//! Validates a node's options and the files that they name, without starting it.
//!
//! The node may be running, so this leaves its ports and its data directory alone, and contacts no
//! other node.

use std::fs::File;
use std::net::Ipv4Addr;

use dd_store::{MaxMemory, StoreConfig};

use super::cluster::cluster_config;
use super::options::Args;
use super::{eviction, secrets};
use crate::error::Failure;

/// Returns the first error in `args` or their files, and logs any warnings.
pub(crate) async fn validate(args: &Args) -> Result<(), Failure> {
    args.identity.check().await?;
    cluster_config(args, (Ipv4Addr::LOCALHOST, 0).into())?.validate()?;
    args.redis.config()?;
    args.redis.check_primary(args.nodes, args.listen)?;
    args.redis.check_certificate_dates()?;
    if let Some(path) = &args.changes_token {
        secrets::tokens(path)?;
    }
    // Opening a pipe may block.
    if let Some(path) = args.file.as_ref().filter(|it| it.is_file() || !it.exists()) {
        File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    if let Some(path) = args.data.as_ref().filter(|it| it.exists() && !it.is_dir()) {
        return Err(format!("--data {} is not a directory", path.display()).into());
    }
    let mut store = StoreConfig::default();
    // Eviction needs a limit, and its size was checked while parsing.
    store.max_memory = Some(MaxMemory::new(u64::MAX));
    store.history = args.history;
    for warning in eviction::configure(&mut store, &args.evict, &args.cache) {
        tracing::warn!(target: "dd_node", "{warning}");
    }
    Ok(store.validate()?)
}
