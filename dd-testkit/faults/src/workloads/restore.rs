//! A stream that is restored in pieces, as `dd-node import` does, arrives whole on every node.

use super::Workload;
use crate::client::{Client, Step};
use crate::resp::Value;

/// A `DUMP` payload of a stream with the entry `1-1`, which is pending in the group `g`.
const FIRST_PIECE: &str = "\
    hex:130110000000000000000100000000000000011c1c0000000a00010100010101816e0200010201000100010101\
    0401ff01010101010000010101670101010100000000000000010000000000000001b67e04b1a201000001010163b6\
    7e04b1a201000001000000000000000100000000000000010a00562713fae92add31";
/// A `DUMP` payload of a stream with the entry `2-1`.
const SECOND_PIECE: &str = "\
    hex:130110000000000000000200000000000000011c1c0000000a00010100010101816e0200010201000100010201\
    0401ff0102010201000001000a0015ebf2bf9aa7854f";

pub(super) struct Restore;

impl Workload for Restore {
    type Session = ();

    const CHECKS: &[&str] = &["lost entries", "lost the group's progress"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let item = client.new_item();
        let commands = format!(
            "RESTORE restored:{item} 0 {FIRST_PIECE} REPLACE\n\
             RESTORE restored:{item} 0 {SECOND_PIECE} APPEND"
        );
        client.write("restore", item, &commands).await.map(drop)
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        // The replicas are equal, so each node reads only its share of the streams.
        let writes = client.history.durable("restore").into_iter();
        for write in writes.skip(client.node).step_by(client.world().size) {
            let key = format!("restored:{}", write.item);
            let len = client.call(&format!("XLEN {key}")).await?;
            client.expect(len == Value::Integer(2), "lost entries", (&key, len));
            let groups = client.call(&format!("XINFO GROUPS {key}")).await?;
            let group = groups.array().first().map_or(&[][..], Value::array);
            let field = |name: &str| {
                let mut pairs = group.as_chunks().0.iter();
                pairs.find_map(|[field, value]| (field.text() == name).then(|| value.integer()))
            };
            let is_whole = field("pending") == Some(1) && field("lag") == Some(1);
            client.expect(is_whole, "lost the group's progress", (&key, group));
        }
        Ok(())
    }
}
