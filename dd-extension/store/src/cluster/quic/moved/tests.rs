use dd_gossip::{BootstrapQuorum, MemberState, SwimTiming};
use tokio::time::Instant;

use super::*;

const NEVER: u64 = 1000;

/// A network in which things happen the given number of seconds after the start.
struct Scripted {
    began: Instant,
    seed_resolves: (u64, &'static str),
    member_connects: u64,
    has_original: bool,
}

impl Network for Scripted {
    async fn resolve(&self, address: &str) -> Vec<String> {
        if address != "service" {
            return vec![format!("socket of {address}")];
        }
        let (after, socket) = self.seed_resolves;
        Vec::from_iter((self.began.elapsed().as_secs() >= after).then(|| socket.to_owned()))
    }

    fn is_own_socket(&self, _: &str) -> bool {
        false
    }

    async fn has_namesake_at(&self, address: &str) -> bool {
        self.has_original && address == "old a"
    }

    async fn accept_any(&self, _: &[NodeId]) {
        sleep(Duration::from_secs(self.member_connects)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_node_waits_a_minute_for_its_seeds_to_resolve() {
    for (seeds, seed_resolves, member_connects, has_original, expected) in [
        ("service", (0, "old b"), NEVER, false, ("keeps", 0)),
        ("service", (9, "old b"), NEVER, false, ("keeps", 9)),
        ("service", (9, "new a"), NEVER, false, ("forgets", 9)),
        ("service", (NEVER, ""), NEVER, false, ("keeps", 60)),
        ("service", (NEVER, ""), 3, false, ("forgets", 3)),
        ("service", (9, "new a"), 3, true, ("forgets", 9)),
        ("service", (9, "old b"), 3, true, ("refuses", 9)),
        ("service", (0, "balancer"), NEVER, true, ("refuses", 0)),
        ("new a, service", (NEVER, ""), NEVER, false, ("forgets", 0)),
        ("new a, service", (NEVER, ""), NEVER, true, ("refuses", 60)),
        (
            "new a, service",
            (9, "socket of old b"),
            NEVER,
            true,
            ("refuses", 9),
        ),
    ] {
        let members = Members::Found {
            seeds: seeds.split(", ").map(str::to_owned).collect(),
            advertise: "new a".to_owned(),
            timing: SwimTiming::default(),
            removal_grace: Duration::MAX,
            is_disposable: false,
            idle_timeout: Duration::ZERO,
            quorum: BootstrapQuorum::Majority,
            nodes: Some(2),
            together: true,
            region: None,
        };
        let place = tempfile::tempdir().unwrap();
        let folder = DataDir::open(place.path()).unwrap();
        let mut saved = ["a", "b"].map(|name| {
            Member::new(
                name.parse().unwrap(),
                format!("old {name}"),
                1,
                MemberState::Up,
            )
        });
        let node = saved[0].node.clone();
        let began = Instant::now();
        let network = Scripted {
            began,
            seed_resolves,
            member_connects,
            has_original,
        };
        let progress = watch::Sender::default();
        let outcome = match check_move(
            &node,
            &mut saved,
            &members,
            &folder,
            &network,
            Some(&progress),
        )
        .await
        {
            Ok(()) if saved[1].address.is_empty() => "forgets",
            Ok(()) => "keeps",
            Err(_) => "refuses",
        };
        assert_eq!((outcome, began.elapsed().as_secs()), expected);
        assert_eq!(*progress.borrow() == WAITING, expected.1 > 0);
        assert_eq!(folder.has_copy_marker().unwrap(), outcome == "refuses");
    }
}
