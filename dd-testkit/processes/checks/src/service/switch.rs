//! Turns autoscaling on in a running cluster of an earlier release, and rolls that back.
//! `cargo xtask upgrade --service` runs this.

use anyhow::{Context, Result};

use super::pods::Pods;
use super::{Programs, manifest};

/// Three pods, and four more for the first rollout. The second reuses the addresses of earlier pods.
const HOSTS: usize = 7;

/// Rolls out `new` with `AUTOSCALE` and then `old` without it, under writes.
pub(crate) fn on_and_off(old: &Programs, new: &Programs) -> Result<()> {
    let mut pods = Pods::new(old, manifest::fixed_deployment()?, HOSTS)?;
    pods.start(0..3)?;
    pods.fill()?;

    pods.under_load(|pods| {
        (pods.programs, pods.variables) = (new.clone(), manifest::deployment()?);
        pods.start_loading([3])?;
        roll_out(pods, 3)
    })
    .context("turning autoscaling on")?;
    pods.await_problems(&[])?;
    println!("turn autoscaling on: no request failed, and no write was lost");

    pods.under_load(|pods| {
        // This pod still autoscales, and ends up joining members of the old release.
        pods.start_loading([0])?;
        (pods.programs, pods.variables) = (old.clone(), manifest::fixed_deployment()?);
        roll_out(pods, 0)
    })
    .context("rolling autoscaling back")?;
    pods.await_problems(&[])?;
    pods.ensure_majority()?;
    println!("roll autoscaling back: no request failed, and no write was lost");
    Ok(())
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
