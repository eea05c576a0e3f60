//! Checks the table of protocol costs.

use dd_sim::costs;

#[test]
fn no_cost_is_worse_than_recorded() {
    assert!(costs::rows().all(|row| row.contains('|')), "not recorded");
    let measured = costs::rows().map(|row| costs::measure(row).unwrap());
    let regressions = Vec::from_iter(measured.flat_map(|it| it.regressions));
    assert!(
        regressions.is_empty(),
        "{regressions:#?}\nIf that is intended, run `cargo xtask costs --record`."
    );
}

#[test]
fn a_figure_may_be_a_fifth_worse() {
    let regressions = |figures: &str| {
        let measured = costs::measure(&format!("cutoff minutes=5 | lost=0 {figures}"));
        measured.map(|it| it.regressions.len())
    };
    let row = costs::measure("cutoff minutes=5").unwrap().row;
    let (_, rest) = row.split_once("heal_B=").unwrap();
    let bytes: u64 = rest.split(' ').next().unwrap().parse().unwrap();
    assert_eq!(regressions(&format!("heal_B={}", bytes * 85 / 100)), Ok(0));
    assert_eq!(regressions(&format!("heal_B={}", bytes * 82 / 100)), Ok(1));
    assert!(regressions("heal_B=many").is_err());
    assert!(regressions("").is_err());
}

fn assert_becomes_current(scenario: &str) {
    let row = costs::measure(scenario).expect("the row runs").row;
    assert!(!row.contains("never"), "{row}");
}

#[test]
fn member_recovers_from_a_large_value_of_the_only_writer() {
    assert_becomes_current("large load=55 writers=1 keys=40 value=100000");
}

#[test]
fn member_returns_to_the_pushes_of_four_distant_writers() {
    assert_becomes_current("return load=55 near=4 writers=4 delay=30 keys=1000 seed=2");
}

#[test]
fn new_writes_overtake_a_long_sync() {
    let row = costs::measure("return load=20").unwrap().row;
    let latency = row.split(' ').find_map(|it| it.strip_prefix("p50_ms="));
    assert!(matches!(latency, Some("100" | "200")), "{row}");
}
