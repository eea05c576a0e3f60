//! Upgrades both workloads from an earlier release and its manifests, and rolls them back.
//! `cargo xtask upgrade --service` runs this.

use std::path::Path;

use anyhow::{Context, Result};

use super::Programs;
use super::manifest::{self, DEPLOYMENT, STATEFUL_SET};
use super::pods::Pods;

/// Three pods, and four more for the first rollout. The second reuses the addresses of earlier pods.
const HOSTS: usize = 7;

/// Rolls out `new`, and then the program `old` of the Git `revision` again, under writes.
pub(crate) fn up_and_down(revision: &str, old: &Path, new: &Programs) -> Result<()> {
    let old = Programs {
        service: old.to_owned(),
        // This only runs the admin pod, whose manifest is today's.
        node: new.node.clone(),
    };
    deployment(revision, &old, new).context("the Deployment")?;
    stateful_set(revision, &old, new).context("the StatefulSet")
}

fn deployment(revision: &str, old: &Programs, new: &Programs) -> Result<()> {
    let old_variables = manifest::of_release(revision, DEPLOYMENT)?;
    let mut pods = Pods::new(old, old_variables.clone(), HOSTS)?;
    pods.start(0..3)?;
    pods.fill()?;

    pods.under_load(|pods| {
        (pods.programs, pods.variables) = (new.clone(), manifest::deployment()?);
        pods.start_loading([3])?;
        roll_out(pods, 3)
    })
    .context("upgrading")?;
    pods.await_problems(&[])?;
    println!("upgrade the Deployment: no request failed, and no write was lost");

    pods.under_load(|pods| {
        // This pod is still new, and ends up joining members of the old release.
        pods.start_loading([0])?;
        (pods.programs, pods.variables) = (old.clone(), old_variables);
        roll_out(pods, 0)
    })
    .context("rolling back")?;
    pods.await_problems(&[])?;
    pods.ensure_majority()?;
    println!("roll the Deployment back: no request failed, and no write was lost");
    Ok(())
}

fn stateful_set(revision: &str, old: &Programs, new: &Programs) -> Result<()> {
    let old_variables = manifest::of_release(revision, STATEFUL_SET)?;
    let mut pods = Pods::new(old, old_variables.clone(), 5)?;
    pods.start(0..3)?;

    pods.under_load(|pods| {
        (pods.programs, pods.variables) = (new.clone(), manifest::stateful_set()?);
        restart_in_turn(pods)?;
        pods.start(3..5)?;
        pods.await_members(5, 0)?;
        pods.stop_cleanly(3..5)?;
        pods.await_members(3, 0)
    })
    .context("upgrading")?;
    pods.await_problems(&[])?;
    println!("upgrade and scale the StatefulSet: no request failed, and no write was lost");

    pods.under_load(|pods| {
        (pods.programs, pods.variables) = (old.clone(), old_variables);
        restart_in_turn(pods)
    })
    .context("rolling back")?;
    pods.await_problems(&[])?;
    pods.ensure_majority()?;
    println!("roll the StatefulSet back: no request failed, and no write was lost");
    Ok(())
}

fn restart_in_turn(pods: &mut Pods) -> Result<()> {
    for host in pods.hosts().into_iter().rev() {
        pods.stop([host])?;
        pods.start([host])?;
    }
    pods.await_members(3, 0)
}

/// Replaces the three ready pods one at a time, on the hosts after `loading`. Then lets the pod on
/// that host join, and stops it.
fn roll_out(pods: &mut Pods, loading: usize) -> Result<()> {
    let ready = pods.hosts().into_iter().filter(|host| *host != loading);
    for (old, new) in ready.zip(loading + 1..) {
        pods.start([new])?;
        pods.stop([old])?;
    }
    pods.await_members(3, 0)?;
    pods.finish_loading(loading)?;
    pods.await_members(4, 0)?;
    pods.stop([loading])?;
    pods.await_members(3, 0)
}
