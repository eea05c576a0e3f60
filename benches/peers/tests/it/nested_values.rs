//! Two devices concurrently create a list under the same key, and each adds one element.

use anyhow::{Context, Result};
use automerge::transaction::Transactable;
use automerge::{AutoCommit, ObjType, ROOT, ReadDoc};
use crdt_core::{Causal, List, OrMap, ReplicaId};
use loro::{ExportMode, LoroDoc, LoroList, LoroMap, LoroResult};
use yrs::updates::decoder::Decode;
use yrs::{Array, ArrayRef, Doc, Map, Transact, Update, WriteTxn};

#[test]
fn crdt_core_merges_the_lists() -> Result<()> {
    let mut merged = Causal::<OrMap<String, List<u64>>>::new(ReplicaId::new(3, 1));
    for id in [1, 2] {
        let mut device = Causal::<OrMap<String, List<u64>>>::new(ReplicaId::new(id, 1));
        device.update(|map| map.entry("tags").push_back(&id))?;
        merged.merge(&device)?;
    }
    assert_eq!(merged.view().get("tags").context("no list")?.len(), 2);
    Ok(())
}

#[test]
fn loro_only_merges_mergeable_lists() -> Result<()> {
    fn merged_len(create: fn(LoroMap) -> LoroResult<LoroList>) -> Result<usize> {
        let merged = LoroDoc::new();
        for element in [1, 2] {
            let device = LoroDoc::new();
            create(device.get_map("root"))?.push(element)?;
            merged.import(&device.export(ExportMode::all_updates())?)?;
        }
        let root = merged.get_map("root").get_deep_value();
        Ok(root["tags"].as_list().context("no list")?.len())
    }
    assert_eq!(
        merged_len(|map| map.insert_container("tags", LoroList::new()))?,
        1
    );
    assert_eq!(merged_len(|map| map.ensure_mergeable_list("tags"))?, 2);
    Ok(())
}

#[test]
fn yrs_keeps_one_list() -> Result<()> {
    let doc = Doc::new();
    let mut merged = doc.transact_mut();
    for element in [1, 2] {
        let device = Doc::new();
        let mut txn = device.transact_mut();
        let list: ArrayRef = txn.get_or_insert_map("root").get_or_init(&mut txn, "tags");
        list.push_back(&mut txn, element);
        merged.apply_update(Update::decode_v1(&txn.encode_update_v1())?)?;
    }
    let list: ArrayRef = merged
        .get_or_insert_map("root")
        .get_or_init(&mut merged, "tags");
    assert_eq!(list.len(&merged), 1);
    Ok(())
}

#[test]
fn automerge_shows_one_list_and_keeps_the_other_as_a_conflict() -> Result<()> {
    let mut merged = AutoCommit::new();
    for element in [1, 2] {
        let mut device = AutoCommit::new();
        let list = device.put_object(ROOT, "tags", ObjType::List)?;
        device.insert(&list, 0, element)?;
        merged.merge(&mut device)?;
    }
    let (_, list) = merged.get(ROOT, "tags")?.context("no list")?;
    assert_eq!(merged.length(&list), 1);
    assert_eq!(merged.get_all(ROOT, "tags")?.len(), 2);
    Ok(())
}
