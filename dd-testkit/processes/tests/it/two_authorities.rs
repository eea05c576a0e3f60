//! Gives two clusters with the same name but different certificate authorities each other's
//! addresses.

use anyhow::{Result, ensure};
use dd_processes::cluster::{Cluster, NAMES};

use crate::{A, B, C, D, E, await_logged, run};

/// Part of the warning that each side must log about the other.
const EXPECTED_WARNING: &str = "configure both nodes with the same authority";

#[test]
fn the_clusters_stay_separate_and_log_why() -> Result<()> {
    run(|mut settings| {
        settings.nodes = NAMES.len();
        let mut one = Cluster::prepare(settings.clone())?;
        let mut two = Cluster::prepare(settings.clone())?;
        one.spawn(A)?;
        two.spawn(C)?;
        one.settings.seeds = Some(vec![one.listen[A], two.listen[C]]);
        one.spawn(B)?;
        two.settings.seeds = Some(vec![two.listen[C], one.listen[A]]);
        two.spawn(D)?;
        two.settings.seeds = Some(vec![one.listen[A]]);
        ensure!(two.spawn(E).is_err(), "e joined the other cluster");
        two.kill(E)?;
        for name in NAMES {
            await_logged(&settings.transcript, name, &[EXPECTED_WARNING])?;
        }

        one.node(A)?.ask("set motd one")?;
        two.node(C)?.ask("set motd two")?;
        check(&mut one, "lww_register one")?;
        check(&mut two, "lww_register two")?;
        one.stop()?;
        two.stop()
    })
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
