//! Exports a node as `dd-node export` does, for the checks of other workloads.

use std::collections::BTreeMap;
use std::ops::Bound;

use dd_redis::export::Exporter;
use dd_redis_rdb::{Element, FormatError, Sink, Snapshot};
use dd_store::Store;
use dd_store::by_bytes::wall;

use crate::client::{Client, Step};

/// Keeps a value if it is a string.
struct Text(Option<String>);

impl Sink for Text {
    type Error = FormatError;

    fn push(&mut self, element: Element) -> Result<(), FormatError> {
        if let Element::Text(text) = element {
            self.0 = String::from_utf8(text).ok();
        }
        Ok(())
    }
}

/// Exports all keys of the client's node, and returns the strings in database 0 of the file.
pub(super) async fn exported_strings(client: &Client) -> Step<BTreeMap<Vec<u8>, String>> {
    let export = async |store: &Store| {
        let (view, now, mut file) = (store.by_bytes().view(), wall(), Vec::new());
        let (values, mut exporter) = (view.values(now), Exporter::new(&mut file, now));
        for key in values.keys(Bound::Unbounded) {
            exporter.add(values, key).expect("a vector is writable");
        }
        exporter.finish().expect("a vector is writable");
        file
    };
    let file = client.with_store(export).await?;
    Ok(strings(&file).expect("an export is a valid snapshot"))
}

fn strings(file: &[u8]) -> Result<BTreeMap<Vec<u8>, String>, FormatError> {
    let (mut snapshot, mut strings) = (Snapshot::open(file)?, BTreeMap::new());
    while let Some(key) = snapshot.next_key()? {
        let mut text = Text(None);
        snapshot.value(&key, &mut text)?;
        if let (0, Some(text)) = (key.database, text.0) {
            strings.insert(key.name, text);
        }
    }
    Ok(strings)
}
