//! Restarts a node on a system that, like Windows, can't truncate through an append-only handle.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{Cluster, Settings};

use crate::{A, run};

/// Preloaded into the node.
const LIBRARY: &str = "
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>
int ftruncate64(int file, off64_t length) {
    if (fcntl(file, F_GETFL) & O_APPEND) { errno = EACCES; return -1; }
    return syscall(SYS_ftruncate, file, length);
}";

#[test]
fn a_node_restarts_after_a_clean_stop_and_after_a_torn_write() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [source, library] = ["library.c", "library.so"].map(|name| folder.path().join(name));
    fs::write(&source, LIBRARY)?;
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .status()?;
    ensure!(compiled.success(), "failed to compile the library");
    run(|settings| {
        let mut cluster = Cluster::start(Settings {
            nodes: 1,
            disks: true,
            variables: vec![("LD_PRELOAD", library.into())],
            ..settings
        })?;
        cluster.node(A)?.ask("add hits 1")?;
        cluster.terminate(A)?;
        cluster.spawn(A)?;
        assert_eq!(cluster.node(A)?.ask("add hits 1")?, "2");
        cluster.node(A)?.ask("persist")?;

        cluster.kill(A)?;
        let paths = fs::read_dir(cluster.data(A))?.map(|entry| Ok(entry?.path()));
        let mut paths = paths.collect::<Result<Vec<_>>>()?;
        paths.retain(|path| path.extension().is_some_and(|end| end == "dd"));
        let file = paths.iter().max().context("there is no data file")?;
        let mut file = OpenOptions::new().append(true).open(file)?;
        file.write_all(&[0; 3])?;
        cluster.spawn(A)?;
        assert_eq!(cluster.node(A)?.ask("add hits 1")?, "3");
        Ok(())
    })
}
