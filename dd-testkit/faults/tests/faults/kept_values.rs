//! What clients see after a power loss from which two of three nodes return.

use dd_fault_test::{Script, Value};
use dd_store::Durability;

use crate::memory::small_store;
use crate::numbered;

/// Writes sessions at a rate that keeps the store half full. Returns the errors.
async fn log_in(cluster: &Script, batch: &str, seconds: u64) -> Vec<String> {
    let value = "x".repeat(1000);
    let mut errors = Vec::new();
    for second in 0..seconds {
        let sets = numbered(25, &format!("SET {batch}:{second}:{{}} {value} EX 20"));
        if let Value::Error(error) = cluster.try_call(second as usize % 2, &sets).await {
            errors.push(error);
        }
        cluster.wait(1).await;
    }
    errors
}

async fn lose_power(cluster: &Script) {
    assert_eq!(log_in(cluster, "before", 22).await, [""; 0]);
    (0..3).for_each(|node| cluster.crash(node));
    (0..2).for_each(|node| cluster.start(node));
    for node in 0..2 {
        cluster.until_ready(node).await;
    }
}

#[test]
fn refused_writes_name_the_missing_votes_until_the_lost_member_is_removed() {
    small_store().run(async |cluster| {
        lose_power(cluster).await;
        let mut errors = log_in(cluster, "after", 20).await;
        assert!(errors.len() >= 2, "{errors:?}");
        for command in ["PUBLISH news 1", "EVAL return(redis.call('SET','k',1)) 0"] {
            errors.push(format!("{:?}", cluster.try_call(0, command).await));
        }
        for error in errors {
            assert!(error.contains("OOM command not allowed"), "{error}");
            assert!(error.contains("respond and have a vote. Bring"), "{error}");
        }
        cluster.remove(0, 2);
        log_in(cluster, "meanwhile", 5).await;
        assert_eq!(log_in(cluster, "removed", 20).await, [""; 0]);
    });
}

#[test]
fn nodes_that_acknowledge_on_disk_refuse_no_writes() {
    let scenario = small_store().configure(|config| config.durability = Durability::Acknowledged);
    scenario.run(async |cluster| {
        lose_power(cluster).await;
        assert_eq!(log_in(cluster, "after", 40).await, [""; 0]);
    });
}
