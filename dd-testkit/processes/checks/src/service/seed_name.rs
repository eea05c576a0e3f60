//! Stands in for the headless Service: a hosts file in which the seed's name has the address of
//! every pod, whether it is ready or not, and each pod of a StatefulSet has a name of its own.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::Result;
use dd_processes::cluster::Network;

/// Shell commands that make a mount namespace resolve names only with the files in `$0`.
pub(super) const MOUNT: &str = r#"mount --bind "$0/hosts" /etc/hosts
mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf
export RESOLV_MULTI=on"#;

const NAME: &str = "shop-peers";
/// Each host has a line of this many bytes, whose first byte can comment it out. A change thus
/// writes one byte, and a pod never reads half of it.
const LINE_LENGTH: usize = 48;

pub(super) struct SeedName {
    file: PathBuf,
}

impl SeedName {
    /// Creates the files in `directory`. The name has no address yet.
    pub(super) fn new(directory: &Path, network: &Network) -> Result<Self> {
        let line = |host| {
            let entry = format!("#{} {NAME} shop-{host}.{NAME}", network.address(host));
            format!("{entry:width$}\n", width = LINE_LENGTH - 1)
        };
        let lines = String::from_iter((0..network.hosts()).map(line));
        let file = directory.join("hosts");
        fs::write(&file, lines + "127.0.0.1 localhost\n")?;
        fs::write(directory.join("nsswitch.conf"), "hosts: files\n")?;
        Ok(Self { file })
    }

    /// Adds the address of `host` to the names, or takes it away.
    pub(super) fn list(&self, host: usize, is_listed: bool) -> Result<()> {
        let mut file = File::options().write(true).open(&self.file)?;
        file.seek(SeekFrom::Start((host * LINE_LENGTH) as u64))?;
        Ok(file.write_all(if is_listed { b" " } else { b"#" })?)
    }
}
