//! The rules that help a member catch up must not hold up healthy ones.

use std::time::Duration;

use dd_gossip::Consistency;
use dd_sim::sites::Sites;

type Outcome = Result<(), String>;

/// Returns two near members and a far one.
fn three_members() -> Result<Sites, String> {
    let mut sites = Sites::new(2, Duration::from_millis(10));
    sites.add_members(3)?;
    sites.run(3000)?;
    (0..3).try_for_each(|at| sites.set(at, &format!("first:{at}"), 1, None))?;
    sites.run(1000)?;
    Ok(sites)
}

/// Makes the near members fetch 4 MB from the far one at 1 Mbit/s, so that they ask no other peer.
/// Pauses member 1 while member 0 writes, and returns the cluster with that member still paused.
fn with_paused_member(steady_writes: u64, burst_len: usize) -> Result<Sites, String> {
    let mut sites = three_members()?;
    sites.cut_off([2])?;
    sites.set(2, "large", 4_000_000, None)?;
    sites.run(1000)?;
    sites.set_rate(125_000);
    sites.cut_off([])?;
    sites.run(2000)?;
    sites.pause(Some(1))?;
    for n in 0..steady_writes {
        sites.set(0, &format!("steady:{n}"), 1, None)?;
        sites.run(5)?;
    }
    for n in 0..8000 {
        sites.set(0, &format!("burst:{n}"), burst_len, None)?;
        sites.run(u64::from(n % 16 == 0))?;
    }
    Ok(sites)
}

/// Resumes the paused member, and checks a majority write that follows a second later.
fn assert_majority_is_prompt(mut sites: Sites) -> Outcome {
    sites.pause(None)?;
    for n in 0..1000 {
        sites.set(0, &format!("after:{n}"), 1, None)?;
        sites.run(1)?;
    }
    let write = sites.with(0, |it, _| it.begin_confirm_at(Consistency::majority()))?;
    sites.run(10)?;
    assert_eq!(
        sites
            .node(0)
            .confirmed_by(write.expect("no call is waiting"))
            .len(),
        2
    );
    Ok(())
}

#[test]
fn majority_write_is_prompt_after_a_reconciliation_beside_a_slow_member() -> Outcome {
    let mut sites = with_paused_member(0, 5000)?;
    sites.with(0, |replica, now| {
        let mut policy = replica.memory_policy();
        policy.tombstone_budget = Some(500);
        replica.set_memory_policy(now, policy);
    })?;
    for n in 0..3000 {
        sites.set(0, &format!("gone:{n}"), 1, None)?;
        sites.delete(0, &format!("gone:{n}"))?;
        sites.run(1)?;
    }
    assert_majority_is_prompt(sites)
}

#[test]
fn majority_write_is_prompt_after_a_short_pause_beside_a_slow_member() -> Outcome {
    assert_majority_is_prompt(with_paused_member(100, 500)?)
}

#[test]
fn detour_is_used_soon_after_a_long_transfer() -> Outcome {
    let work = |sites: &mut Sites, millis: u64| {
        (0..millis / 10).try_for_each(|_| {
            sites.set(0, &format!("{:?}", sites.now()), 2500, None)?;
            sites.run(10)
        })
    };
    let mut sites = three_members()?;
    sites.set_rate(1_250_000);
    work(&mut sites, 1000)?;
    sites.set(0, "large", 8_000_000, None)?;
    work(&mut sites, 25_000)?;
    sites.set_rate(60_000);
    sites.add_bridge(1);
    work(&mut sites, 10_000)?;
    let written = sites.node(0).context().unsealed();
    work(&mut sites, 1500)?;
    assert!(sites.node(2).has_seen(&written));
    Ok(())
}
