use dd_gossip::MemberState;
use tokio::time::Instant;

use super::*;
use crate::quic::members::SwimSettings;

const NEVER: u64 = 1000;

/// A network in which things happen the given number of seconds after the start.
struct Scripted {
    began: Instant,
    seed_resolves: (u64, &'static str),
    member_connects: u64,
    has_original: bool,
    dialled: Vec<String>,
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

    fn open(&mut self, seeds: &[String]) -> Result<(), AddressError> {
        self.dialled = seeds.to_vec();
        Ok(())
    }

    async fn connected_to_any(&self, _: &[NodeId]) {
        sleep(Duration::from_secs(self.member_connects)).await;
    }
}

fn found_at(seeds: &str) -> Members {
    Members::Found {
        seeds: seeds.split_terminator(", ").map(str::to_owned).collect(),
        advertise: "new a".to_owned(),
        settings: SwimSettings::default(),
        region: None,
    }
}

fn saved_members() -> [Member; 2] {
    ["a", "b"].map(|name| {
        Member::new(
            name.parse().unwrap(),
            format!("old {name}"),
            1,
            MemberState::Up,
        )
    })
}

#[tokio::test(start_paused = true)]
async fn a_moved_node_waits_a_minute_for_its_seeds_to_lead_somewhere() {
    for (seeds, seed_resolves, member_connects, has_original, expected) in [
        ("service", (0, "old b"), NEVER, false, ("keeps", 0)),
        ("service", (9, "old b"), NEVER, false, ("keeps", 9)),
        ("service", (9, "new a"), NEVER, false, ("forgets", 9)),
        ("service", (NEVER, ""), NEVER, false, ("keeps", 60)),
        ("service", (NEVER, ""), 3, false, ("forgets", 3)),
        // The seed is outdated, or leads to a sibling that starts 90 s later.
        ("service", (0, "new b"), 90, false, ("keeps", 60)),
        ("service", (0, "new b"), 59, false, ("forgets", 59)),
        ("new b, service", (NEVER, ""), 3, false, ("forgets", 3)),
        ("new b, service", (9, "new a"), NEVER, false, ("forgets", 9)),
        ("new b, service", (9, "old b"), NEVER, false, ("keeps", 9)),
        ("new a", (NEVER, ""), NEVER, false, ("forgets", 0)),
        ("", (NEVER, ""), 3, false, ("keeps", 0)),
        ("", (NEVER, ""), 3, true, ("forgets", 0)),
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
        let members = found_at(seeds);
        let place = tempfile::tempdir().unwrap();
        let folder = DataDir::open(place.path()).unwrap();
        let mut saved = saved_members();
        let node = saved[0].node.clone();
        let began = Instant::now();
        let mut network = Scripted {
            began,
            seed_resolves,
            member_connects,
            has_original,
            dialled: Vec::new(),
        };
        let progress = watch::Sender::default();
        let outcome = match check_move(
            &node,
            &mut saved,
            &members,
            &folder,
            &mut network,
            Some(&progress),
        )
        .await
        {
            Ok(()) if saved[1].address.is_empty() => "forgets",
            Ok(()) => "keeps",
            Err(_) => "refuses",
        };
        assert_eq!((outcome, began.elapsed().as_secs()), expected, "{seeds}");
        assert_eq!(*progress.borrow() == WAITING, expected.1 > 0);
        let dials = expected.1 > 0 && !has_original;
        assert_eq!(network.dialled.join(", "), if dials { seeds } else { "" });
        assert_eq!(folder.has_copy_marker().unwrap(), outcome == "refuses");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_an_address_to_fall_back_to_does_not_wait() {
    let changes: [fn(&mut Member); 2] = [|b| b.address.clear(), |b| b.state = MemberState::Left];
    for change in changes {
        let place = tempfile::tempdir().unwrap();
        let folder = DataDir::open(place.path()).unwrap();
        let mut saved = saved_members();
        change(&mut saved[1]);
        let (node, members) = (saved[0].node.clone(), found_at("outdated"));
        let mut network = Scripted {
            began: Instant::now(),
            seed_resolves: (NEVER, ""),
            member_connects: NEVER,
            has_original: false,
            dialled: Vec::new(),
        };
        let checked = check_move(&node, &mut saved, &members, &folder, &mut network, None);
        checked.await.unwrap();
        assert_eq!(network.began.elapsed(), Duration::ZERO);
    }
}
