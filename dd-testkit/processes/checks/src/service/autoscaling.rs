//! The pods of both workloads, while their number changes.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::pods::Pods;
use super::{Programs, manifest};

/// More pods than the 16 addresses that a search dials at once.
const CROWD: usize = 17;
/// Longer than any delay of a bootstrap whose conditions hold.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(12);
/// Time after its start from which a pod reports that its seeds omit it.
const LISTING_DELAY: Duration = Duration::from_secs(40);

/// From 3 pods to 8 and back, no request fails and no write is lost. Pods that are stopped or
/// killed while they load never become members.
pub(super) fn cycle(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::deployment()?, 13)?;
    pods.start(0..3)?;
    pods.fill()?;
    pods.under_load(|pods| {
        pods.start_loading(3..8)?;
        pods.await_members(3, 0)?;
        (3..8).try_for_each(|host| pods.ensure_unready(host))?;
        pods.stop(3..8)?;
        pods.await_members(3, 0)?;

        (3..8).try_for_each(|host| pods.network().limit(host, None))?;
        pods.start(3..8)?;
        pods.await_members(8, 0)?;
        // No pod of the first three stays.
        pods.stop_cleanly(0..5)?;
        pods.await_members(3, 0)?;

        pods.start_loading(8..13)?;
        (8..13).try_for_each(|host| pods.ensure_unready(host))?;
        pods.start([0])?;
        pods.kill(8..13)?;
        // Their connections are still open, so this stop waits for the transport's close timeout.
        pods.stop([5])?;
        pods.await_members(3, 0)
    })?;
    pods.await_problems(&[])?;
    pods.ensure_majority()
}

/// A StatefulSet goes from 3 pods to 8 and back twice, the second time on the old volumes and in
/// steps. No request fails, no write is lost, and no member stays behind.
pub(super) fn cycle_with_volumes(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::stateful_set()?, 8)?;
    pods.start(0..3)?;
    pods.under_load(|pods| {
        pods.start(3..8)?;
        pods.await_members(8, 0)?;
        pods.stop_cleanly(3..8)?;
        pods.await_members(3, 0)?;

        pods.start(3..8)?;
        pods.await_members(8, 0)?;
        pods.stop_cleanly(4..8)?;
        pods.await_members(4, 0)?;
        pods.stop_cleanly([3])?;
        pods.await_members(3, 0)
    })?;
    pods.await_problems(&[])?;
    pods.ensure_majority()
}

/// New pods of a StatefulSet start no cluster while a pod with the data is pending, and so is missing
/// from DNS.
pub(super) fn pending_pod(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::stateful_set()?, 5)?;
    pods.start(0..3)?;
    pods.under_load(|_| {
        sleep(Duration::from_secs(1));
        Ok(())
    })?;
    pods.stop(0..3)?;
    for name in ["shop-0", "shop-1"] {
        fs::remove_dir_all(pods.volume(name))?;
    }

    let new = [0, 1, 3, 4];
    pods.spawn(new)?;
    sleep(BOOTSTRAP_DELAY);
    pods.await_log(0, "shop-2.shop-peers")?;
    new.iter().try_for_each(|host| pods.ensure_unready(*host))?;
    pods.start([2])?;
    pods.await_ready(new)?;
    pods.await_hits()
}

/// New pods start no cluster while the last of many addresses is silent, and log that address.
pub(super) fn silent_address(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::deployment()?, CROWD)?;
    let silent = pods.spare_host();
    (0..=silent).try_for_each(|host| pods.seed_name.list(host, true))?;
    pods.spawn(0..CROWD)?;
    sleep(BOOTSTRAP_DELAY);
    let address = format!("{}:7400", pods.network().address(silent));
    (0..CROWD).try_for_each(|host| pods.await_log(host, &address))?;
    (0..CROWD).try_for_each(|host| pods.ensure_unready(host))?;

    pods.seed_name.list(silent, false)?;
    pods.await_ready(0..CROWD)?;
    pods.await_members(CROWD as u64, 0)
}

/// A pod that has joined warns if its seeds have never listed it, and the others don't.
pub(super) fn unlisted_pod(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::deployment()?, 4)?;
    pods.start(0..3)?;
    pods.spawn_unlisted(3)?;
    pods.await_ready([3])?;
    sleep(LISTING_DELAY);
    let warning = "could start a second cluster";
    pods.await_log(3, warning)?;
    for host in 0..3 {
        ensure!(!pods.log(host)?.contains(warning), "{}", pods.log(host)?);
    }
    Ok(())
}
