//! Cluster-wide subscriber counts. Each node publishes its counts under ephemeral keys that it
//! owns, so they disappear with the node.

use std::sync::Arc;
use std::time::Duration;

use crdt_core::{LwwMap, LwwMapView};
use tokio::time::sleep;

use crate::keyspace::Reader;
use crate::pubsub::channels::{By, Channels, fits};
use dd_store::Store;
use dd_store::{Keys, OwnedKeys, StoreError};

/// The number of subscribers to each channel or pattern.
type Counts = LwwMap<Vec<u8>, u64>;

/// The key prefix for the counts. Redis clients can't access these keys.
static FAMILY: OwnedKeys<Counts> = Keys::owned("\u{1}\u{2}listeners/");
const CHANNELS: &str = "channels";
const PATTERNS: &str = "patterns";

/// Minimum interval between two updates of this node's counts.
const PAUSE: Duration = Duration::from_millis(20);

/// Publishes this node's subscriber counts whenever they change. Never returns.
pub(crate) async fn tell(store: Store, channels: Arc<Channels>) {
    loop {
        channels.news().await;
        let permit = store.by_bytes().write_permit().await;
        if let Err(error) = write(&store, &channels) {
            log!(target: "subscriber_counts", debug, %error, "other nodes don't know how many clients listen here");
        }
        drop(permit);
        sleep(PAUSE).await;
    }
}

fn write(store: &Store, channels: &Channels) -> Result<(), StoreError> {
    let changed = channels.changed();
    for (rest, is_pattern) in [(CHANNELS, false), (PATTERNS, true)] {
        let mut changed = changed.iter().filter(|((own, _), _)| *own == is_pattern);
        let mut next = changed.next();
        if next.is_none() {
            continue;
        }
        let key = store.own(&FAMILY, rest)?;
        store.update(&key, |counts| {
            while let Some(((_, name), count)) = next {
                if *count == 0 {
                    counts.remove(&name[..]);
                } else {
                    counts.insert(&name[..], &(*count as u64));
                }
                next = changed.next();
            }
        })?;
    }
    Ok(())
}

/// Returns the channel or pattern counts of every node except `node`.
fn others<'a>(
    r: Reader<'a>,
    node: &str,
    by: By,
) -> impl Iterator<Item = LwwMapView<'a, Vec<u8>, u64>> {
    let rest = if by == By::Pattern {
        PATTERNS
    } else {
        CHANNELS
    };
    let family = FAMILY.prefix().as_bytes();
    let own = format!("{}{}/", FAMILY.prefix(), node);
    let keys = r.values.keys(std::ops::Bound::Included(family));
    let keys = keys.take_while(move |key| key.starts_with(family));
    let keys =
        keys.filter(move |key| !key.starts_with(own.as_bytes()) && key.ends_with(rest.as_bytes()));
    keys.map(move |key| r.values.view::<Counts>(key))
}

/// Returns the number of subscriptions on other nodes that match `channel`, including patterns.
pub(crate) fn elsewhere(r: Reader<'_>, node: &str, channel: &[u8]) -> usize {
    let patterns = others(r, node, By::Pattern).flat_map(|counts| counts.iter());
    let fitting = patterns.filter(|(pattern, _)| fits(pattern, channel));
    let fitting = fitting.filter_map(|(_, count)| count.ok());
    named_elsewhere(r, node, channel) + fitting.map(|count| count as usize).sum::<usize>()
}

/// Returns the number of subscribers to `channel` on other nodes, excluding patterns.
pub(crate) fn named_elsewhere(r: Reader<'_>, node: &str, channel: &[u8]) -> usize {
    let counts =
        others(r, node, By::Channel).filter_map(|counts| counts.get(channel).ok().flatten());
    counts.map(|count| count as usize).sum()
}

/// Returns the channels or patterns that have subscribers on other nodes.
pub(crate) fn names_elsewhere(r: Reader<'_>, node: &str, by: By) -> Vec<Vec<u8>> {
    others(r, node, by)
        .flat_map(|counts| counts.keys())
        .collect()
}
