//! Plants bugs, to show that the checks of the fault test can fail.

use dd_fault_test::{Campaign, Check, Report, Scenario};

/// Restarts all nodes, whose disks have dropped five seconds of commits. Then waits for `seconds`.
fn lose_commits(seconds: u64) {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("set");
        cluster.wait(3).await;
        let disks = [0, 1, 2].map(|node| cluster.disk(node).files());
        cluster.wait(5).await;
        for (node, files) in disks.into_iter().enumerate() {
            cluster.crash(node);
            cluster.disk(node).put_back(files);
        }
        (0..3).for_each(|node| cluster.start(node));
        cluster.wait(seconds).await;
    });
}

#[test]
#[should_panic(expected = "an acknowledged write was lost")]
fn a_lost_write_is_noticed() {
    lose_commits(1);
}

#[test]
#[should_panic(expected = "an acknowledged write was lost")]
fn a_lost_write_is_noticed_after_its_process_was_sealed() {
    lose_commits(150);
}

#[test]
#[should_panic(expected = "a task panicked")]
fn a_panic_in_a_spawned_task_is_noticed() {
    Scenario::new(3).run(async |_| drop(tokio::spawn(async { panic!("planted") })));
}

/// Returns a campaign whose runs make 100 checks each, and excuse as many as `excused` says.
fn campaign(excused: [u32; 10]) -> Campaign {
    let (scope, failure) = ("planted", "a check failed");
    let mut campaign = Campaign::default();
    for excused in excused {
        let mut report = Report::default();
        let tally = report.checks.entry(Check { scope, failure }).or_default();
        for index in 0..100 {
            tally.record((index < excused).then_some("planted"), true);
        }
        campaign.add(&report);
    }
    campaign
}

#[test]
fn an_excuse_that_grows_in_most_seeds_is_noticed() {
    let campaign = campaign([0, 4, 5, 6, 6, 7, 7, 8, 8, 9]);
    assert_eq!(
        campaign.significantly_overused_excuses(),
        ["planted: 6.0 % > 3 %"]
    );
}

#[test]
fn one_unusual_seed_only_exceeds_a_ceiling_among_fixed_seeds() {
    let campaign = campaign([0, 0, 0, 0, 0, 0, 0, 0, 0, 60]);
    assert_eq!(campaign.overused_excuses(), ["planted: 6.0 % > 3 %"]);
    assert!(campaign.significantly_overused_excuses().is_empty());
}

/// Returns what is too wide if each of `excuses` takes 2 % of a check, and is needed unless it `holds`.
fn overused_by(excuses: &[&'static str], holds: bool) -> Vec<String> {
    let (scope, failure) = ("planted", "a check failed");
    let mut report = Report::default();
    let tally = report.checks.entry(Check { scope, failure }).or_default();
    for index in 0..100 {
        tally.record(excuses.get(index / 2).copied(), holds);
    }
    let mut campaign = Campaign::default();
    (0..10).for_each(|_| campaign.add(&report));
    campaign.significantly_overused_excuses()
}

#[test]
fn rare_excuses_add_up_in_both_shares_of_a_check() {
    let excuses = Vec::from_iter("a b c d e f g h i j k l m".split(' '));
    assert!(overused_by(&excuses[..12], true).is_empty());
    assert_eq!(
        overused_by(&excuses, true),
        ["planted: a check failed: excused: 26.0 % > 25 %"]
    );
    assert!(overused_by(&excuses[..2], false).is_empty());
    assert_eq!(
        overused_by(&excuses[..3], false),
        ["planted: a check failed: needed: 6.0 % > 5 %"]
    );
}
