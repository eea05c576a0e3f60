//! The delivery of other nodes' pub/sub messages to local subscribers.

use dd_extension::UpdateError;
use dd_extension::by_bytes::Writing;
use dd_extension::types::LwwMap;

use crate::served::Served;

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_arrive_while_others_are_delivered_are_not_lost() {
    const PUBLISHERS: usize = 5000;
    let node = Served::alone().await;
    let mut subscriber = node.connect();
    subscriber.ask("SUBSCRIBE news");
    // Each write stands for the first message of another node.
    for publisher in 0..PUBLISHERS {
        let key = format!("\u{1}\u{2}messages/n{publisher}/0");
        let message = (b"news".to_vec(), publisher.to_string());
        let publish = |w: Writing<'_, '_>| {
            let mut messages = w
                .transaction
                .edit::<LwwMap<u64, (Vec<u8>, String)>>(key.as_bytes());
            messages.insert(&1, &message);
            Ok::<_, UpdateError>(())
        };
        let store = node.store.by_bytes();
        store.write(Default::default(), publish, |_| {}).unwrap();
    }
    for _ in 0..PUBLISHERS {
        assert!(subscriber.reply().contains("message"));
    }
}
