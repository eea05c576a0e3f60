//! Gives two clusters with the same name but different certificate authorities each other's
//! addresses.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use dd_processes::cluster::{Cluster, NAMES};

use crate::{A, B, C, D, E, await_logged, run};

/// Part of the warning that each side must log about the other.
const EXPECTED_WARNING: &str = "configure both nodes with the same authority";

#[test]
fn the_clusters_stay_separate_and_log_why() -> Result<()> {
    run(|mut settings| {
        settings.nodes = NAMES.len();
        settings.size = Some(2);
        let mut one = Cluster::prepare(settings.clone())?;
        let mut two = Cluster::prepare(settings.clone())?;
        one.spawn_together(&[A, B])?;
        two.settings.seeds = Some(vec![two.listen[C], two.listen[D]]);
        two.spawn_together(&[C, D])?;

        // A seed that refuses a node would have prevented the bootstrap.
        restart_with_seed(&mut one, B, [A, B], two.listen[C])?;
        restart_with_seed(&mut two, D, [C, D], one.listen[A])?;
        two.settings.seeds = Some(vec![one.listen[A]]);
        two.begin(E)?;
        for name in NAMES {
            await_logged(&settings.transcript, name, &[EXPECTED_WARNING])?;
        }
        ensure!(two.kill(E)?.is_empty(), "e joined the other cluster");

        one.node(A)?.ask("set motd one")?;
        two.node(C)?.ask("set motd two")?;
        check(&mut one, "lww_register one")?;
        check(&mut two, "lww_register two")?;
        one.stop()?;
        two.stop()
    })
}

/// Restarts node `at` with the address `foreign` among the `own` seeds.
fn restart_with_seed(
    cluster: &mut Cluster,
    at: usize,
    own: [usize; 2],
    foreign: SocketAddr,
) -> Result<()> {
    let own = own.map(|seed| cluster.listen[seed]);
    cluster.settings.seeds = Some([&own[..], &[foreign]].concat());
    cluster.terminate(at)?;
    cluster.spawn_together(&[at])
}

/// Checks that the two nodes of `cluster` have the value `motd`, and only know each other.
fn check(cluster: &mut Cluster, motd: &str) -> Result<()> {
    cluster.await_connected()?;
    for at in cluster.alive() {
        let node = cluster.node(at)?;
        node.ask("ready")?;
        node.request_until("get motd", |response| response == Ok(motd))?;
        let members = node.ask("members")?;
        let is_listed = |own: usize| members.contains(&format!(" {} ", NAMES[own]));
        ensure!(
            members.starts_with("2 members") && cluster.alive().into_iter().all(is_listed),
            "{} has {members}",
            NAMES[at]
        );
    }
    Ok(())
}
