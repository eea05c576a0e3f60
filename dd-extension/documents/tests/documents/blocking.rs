//! Requests never block the thread that polls them.

use std::sync::mpsc::channel;

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::*;

#[tokio::test]
async fn requests_that_wait_for_a_document_leave_the_runtime_free() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    let ((hold, is_held), (release, released)) = (oneshot::channel(), channel());
    let holder = node.clone();
    let holder = spawn_blocking(move || {
        holder.update(NAME, |_| {
            hold.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(20)).is_ok()
        })
    });
    is_held.await.unwrap();

    let [large, other, small] = [(1, 80_000), (2, 80_000), (3, 1)].map(|(key, len)| {
        let mut phone = device(key.into());
        write(&mut phone, key, &"x".repeat(len));
        phone.save()
    });
    let poll = device::<Notes>(4).sync_message("server");
    let outcomes = tokio::try_join!(
        node.merge(NAME, &large),
        node.merge(NAME, &other),
        node.merge(NAME, &small),
        node.sync(NAME, "phone", &poll),
        node.sync_read_only(NAME, "viewer", &poll),
        async {
            sleep(Duration::from_millis(50)).await;
            // This fails if the holder has given up, which the test reports below.
            let _ = release.send(());
            Ok(())
        },
    );
    outcomes.unwrap();
    assert_eq!(holder.await.unwrap(), Ok(true), "the runtime was blocked");
    assert_eq!(keys(&node), [1, 2, 3]);
}
