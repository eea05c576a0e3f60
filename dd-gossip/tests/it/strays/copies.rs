//! A backup that runs alone deletes keys that its cluster may have extended since.

use dd_gossip::{Config, Replica};

use super::{DAY, MINUTE, Phase, World, each};
use crate::support::craft;

/// Starts d alone from a backup, whose session ends at five minutes. The cluster then extends it.
fn with_open_copy(first: Phase) -> World {
    let mut world = World::new("abc", first);
    world.write("a", "session");
    world.expire("a", "session", 5 * MINUTE);
    let config = Config {
        bootstrap: true,
        ..world.config("d")
    };
    let mut copy = Replica::resume(config, world.backup("a").unwrap(), world.net.now);
    copy.set_wall(world.net.now, world.wall());
    world.net.put(copy);
    world.expire("a", "session", DAY);
    world
}

#[test]
fn a_copy_is_refused_once_it_has_expired_a_key() {
    for first in [Phase::Bootstrapped, Phase::Joined] {
        for (alone, merged) in [(2 * MINUTE, "abcd"), (5 * MINUTE, "abc")] {
            let mut world = with_open_copy(first);
            world.net.run(alone);
            world.restart("d", "d", Phase::Joined);
            world.meet("abcd");
            world.net.run(5 * MINUTE);
            assert_eq!(world.holders("session"), merged);
            assert_eq!(world.nodes(Replica::is_current), merged);
        }
    }
}

#[test]
fn a_restored_cluster_accepts_a_copy_that_has_expired_a_key() {
    let mut world = with_open_copy(Phase::Bootstrapped);
    world.net.take("c");
    world.start("a", "ab", Phase::Bootstrapped, None);
    world.start("b", "ab", Phase::Joined, None);
    world.meet("ab");
    each("ab").for_each(|name| world.write(name, "new"));
    world.net.run(5 * MINUTE);
    assert!(!world.stores_value("d", "session"));
    // The first connection breaks when only the copy has received events.
    world.net.connect("a", "d");
    while craft::kind(&world.net.deliver_one().unwrap().frame) != craft::WANT {}
    world.net.pause_link("d", "a");
    world.net.settle();
    world.net.disconnect("a", "d");
    world.net.release("d", "a");
    assert_eq!([world.holders("of c"), world.holders("new")], ["d", "abd"]);
    world.write("a", "newer");
    world.meet("abd");
    world.assert_merged();
    assert_eq!(world.holders("of c"), "abd");
}
