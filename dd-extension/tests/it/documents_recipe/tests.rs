//! What the recipe promises.

use std::cell::Cell;

use dd_testkit::TestCluster;
use tokio::time::sleep;

use super::*;

const NODES: [&str; 3] = ["a", "b", "c"];
const WRITER: Caller = Caller {
    list: "ann-1",
    device: "phone",
    may_write: true,
};
const VIEWER: Caller = Caller {
    device: "screen",
    may_write: false,
    ..WRITER
};

async fn start() -> (TestCluster<StoreConfig>, [Service; 3]) {
    let builder = TestCluster::realistic(StoreConfig::default());
    let cluster = builder.latency(Duration::from_millis(5)).start().await;
    cluster.converged().await;
    let nodes = NODES.map(|node| Service::new(cluster.store(node)));
    (cluster, nodes)
}

fn device(number: u64) -> Causal<Tasks> {
    Causal::new(ReplicaId::new(number, 1))
}

fn add(device: &mut Causal<Tasks>, task: &str) {
    device
        .update_at(Timestamp::from_millis(1), |tasks| {
            tasks.insert(task, &false)
        })
        .unwrap();
}

#[test]
fn the_program_runs() -> Result<(), Error> {
    main()
}

#[tokio::test(start_paused = true)]
async fn no_poll_fails_while_a_node_is_isolated() {
    let (mut cluster, nodes) = start().await;
    let (mut phone, turn) = (device(1), Cell::new(0));
    cluster.isolate("c");
    // This balancer has no probe, and keeps sending requests to the isolated node.
    let send = async |request| {
        let node = &nodes[turn.replace(turn.get() + 1) % 3];
        node.respond(WRITER, request, None).await
    };
    for count in 1..=94 {
        add(&mut phone, &count.to_string());
        assert_eq!(
            poll(&mut phone, &mut Backoff::default(), &send)
                .await
                .unwrap(),
            Outcome::Synced
        );
        for node in &nodes[..2] {
            assert_eq!(node.lists.get(WRITER.list).unwrap().view().len(), count);
        }
        sleep(Duration::from_millis(200)).await;
    }
    assert!(nodes[0].is_healthy().await && !nodes[2].is_healthy().await);

    let sticky = async |request| nodes[2].respond(WRITER, request, None).await;
    assert_eq!(
        poll(&mut phone, &mut Backoff::default(), sticky)
            .await
            .unwrap(),
        Outcome::TryLater
    );
    cluster.heal();
    cluster.converged().await;
    assert!(nodes[2].is_healthy().await);
}

#[tokio::test(start_paused = true)]
async fn a_poll_after_a_notification_gets_the_edit_from_a_lagging_node() {
    let (mut cluster, [a, _, c]) = start().await;
    for peer in ["a", "b"] {
        cluster.delay(peer, "c", Duration::from_millis(200));
    }
    let (mut changes, mut screen) = (a.lists.subscribe(VIEWER.list).unwrap(), device(1));
    for task in (0..10).map(|number| number.to_string()) {
        let insert = a.lists.update(VIEWER.list, |it| it.insert(&task, &false));
        insert.unwrap();
        changes.next().await.unwrap().unwrap();
        let token = Some(&a.store.token().unwrap());
        let outcome = poll(&mut screen, &mut Backoff::default(), async |it| {
            c.respond(VIEWER, it, token).await
        })
        .await;
        assert_eq!(outcome.unwrap(), Outcome::Synced);
        assert!(screen.view().contains_key(&task));
    }
}

#[tokio::test(start_paused = true)]
async fn a_poll_ends_at_a_captive_portal_and_at_a_deleted_list() {
    let (_cluster, [a, ..]) = start().await;
    let (mut phone, mut requests) = (device(1), 0);
    let portal = async |_| {
        requests += 1;
        Ok((b"<h1>Please log in</h1>".to_vec(), false))
    };
    let error = poll(&mut phone, &mut Backoff::default(), portal)
        .await
        .unwrap_err();
    assert!(matches!(
        error.downcast_ref(),
        Some(SyncError::Unreadable(_))
    ));
    assert_eq!(requests, 1);

    a.lists.delete(WRITER.list).unwrap();
    let error = poll(&mut phone, &mut Backoff::default(), async |it| {
        a.respond(WRITER, it, None).await
    })
    .await;
    assert_eq!(error.unwrap_err().to_string(), "the service answered 410");
}

#[tokio::test(start_paused = true)]
async fn a_device_learns_that_its_edits_are_not_stored_and_keeps_receiving() {
    let (_cluster, [a, ..]) = start().await;
    for (number, caller, tasks) in [(1, VIEWER, 1), (2, WRITER, 80)] {
        let mut device = device(number);
        (0..tasks).for_each(|task| add(&mut device, &format!("{task:060000}")));
        for task in ["bread", "milk"].map(|task| format!("{task} {number}")) {
            let insert = a.lists.update(caller.list, |it| it.insert(&task, &false));
            insert.unwrap();
            let outcome = poll(&mut device, &mut Backoff::default(), async |it| {
                a.respond(caller, it, None).await
            })
            .await;
            assert_eq!(outcome.unwrap(), Outcome::EditsNotStored);
            assert!(device.view().contains_key(&task));
        }
    }
    assert_eq!(a.lists.get(WRITER.list).unwrap().view().len(), 4);
}

/// The smaller upload is answered with `has_ignored_edits`, and the larger one with a 413.
#[tokio::test(start_paused = true)]
async fn refused_edits_are_uploaded_with_a_backoff() {
    for tasks in [80, 150] {
        let (_cluster, nodes) = start().await;
        let (mut phone, mut backoff) = (device(1), Backoff::default());
        let (turn, uploads) = (Cell::new(0), Cell::new(0));
        let send = async |request: Vec<u8>| {
            uploads.set(uploads.get() + usize::from(request.len() > 1000));
            let node = &nodes[turn.replace(turn.get() + 1) % 3];
            node.respond(WRITER, request, None).await
        };
        let long = |task| format!("{task:060000}");
        add(&mut phone, "bread");
        (0..tasks).for_each(|task| add(&mut phone, &long(task)));
        for news in (0..60).map(|number| number.to_string()) {
            let insert = nodes[0]
                .lists
                .update(WRITER.list, |it| it.insert(&news, &false));
            insert.unwrap();
            sleep(Duration::from_secs(30)).await;
            let outcome = poll(&mut phone, &mut backoff, &send).await;
            assert_eq!(outcome.unwrap(), Outcome::EditsNotStored);
            assert!(phone.view().contains_key(&news), "{news}");
        }
        // There are eight attempts. One takes two requests if its node does not know the device.
        assert!((8..=16).contains(&uploads.get()), "{uploads:?}");

        let removed = phone.update(|all| (0..tasks).for_each(|task| _ = all.remove(&long(task))));
        removed.unwrap();
        sleep(Duration::from_secs(600)).await;
        let outcome = poll(&mut phone, &mut backoff, &send).await;
        assert_eq!(outcome.unwrap(), Outcome::Synced);
        assert!(backoff.until.is_none());
        sleep(Duration::from_secs(1)).await;
        assert_eq!(nodes[0].lists.get(WRITER.list).unwrap().view().len(), 61);
    }
}

/// The manual advises `clear` before `set`.
#[test]
fn clearing_a_field_ends_the_effect_of_a_wrong_clock() {
    use dd_extension::types::LwwRegister;
    let winner = |clears: bool| {
        let mut field = Causal::<LwwRegister<u64>>::new(ReplicaId::new(1, 1));
        let set = |field: &mut Causal<LwwRegister<u64>>, millis, clears| {
            let updated = field.update_at(Timestamp::from_millis(millis), |field| {
                if clears {
                    field.clear();
                }
                field.set(&millis);
            });
            updated.unwrap();
        };
        set(&mut field, 1_000_000, false);
        set(&mut field, 1, clears);
        let [mut morning, mut evening] =
            [3, 2].map(|id| field.fork(ReplicaId::new(id, 1)).unwrap());
        set(&mut morning, 9, false);
        set(&mut evening, 21, false);
        morning.merge(&evening).unwrap();
        morning.view().get().unwrap()
    };
    assert_eq!([false, true].map(winner), [Some(9), Some(21)]);
}
