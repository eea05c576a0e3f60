//! One device keeps overwriting a value, while another one makes an edit offline.

use anyhow::Result;
use automerge::transaction::Transactable;
use automerge::{AutoCommit, ROOT};
use crdt_core::{Causal, LwwMap, ReplicaId, Timestamp};
use fastrand::Rng;
use loro::{ExportMode, LoroDoc, LoroError};
use yrs::{Doc, Map, ReadTxn, StateVector, Transact};

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

/// Number of writes. It exceeds `MAX_TOMBSTONES`, so that `crdt-core` collects some.
const WRITES: usize = 2000;
const VALUE_BYTES: usize = 1000;
const WRITTEN_BYTES: usize = WRITES * VALUE_BYTES;

/// Returns incompressible values.
fn values() -> impl Iterator<Item = Vec<u8>> {
    let mut rng = Rng::with_seed(1);
    (0..WRITES).map(move |_| (0..VALUE_BYTES).map(|_| rng.u8(..)).collect())
}

fn assert_dropped(library: &str, file: &[u8]) {
    println!("{library}: {} B", file.len());
    assert!(file.len() < WRITTEN_BYTES / 100);
}

fn assert_kept(library: &str, file: &[u8]) {
    println!("{library}: {} B", file.len());
    assert!(file.len() >= WRITTEN_BYTES);
}

#[test]
fn crdt_core_drops_old_values_and_merges_the_offline_edit() -> Result<()> {
    type Notes = Causal<LwwMap<String, Vec<u8>>>;
    let mut notes = Notes::new(ReplicaId::new(1, 1));
    notes.update_at(NOW, |map| map.insert("note", &vec![0]))?;
    let mut offline = notes.fork(ReplicaId::new(2, 1))?;
    let late = offline
        .update_at(NOW, |map| map.insert("late", &vec![1]))?
        .delta;
    for value in values() {
        notes.update_at(NOW, |map| map.insert("note", &value))?;
    }
    let file = notes.save();
    assert_dropped("crdt-core", &file);

    let mut loaded = Notes::load(&file, ReplicaId::new(3, 1))?;
    loaded.apply(&late)?;
    assert!(loaded.view().contains_key("late"));
    Ok(())
}

#[test]
fn loro_keeps_old_values_or_refuses_the_offline_edit() -> Result<()> {
    let doc = LoroDoc::new();
    doc.get_map("root").insert("note", 0)?;
    doc.commit();
    let offline = doc.fork();
    offline.get_map("root").insert("late", 1)?;
    let late = offline.export(ExportMode::updates(&doc.oplog_vv()))?;
    for value in values() {
        doc.get_map("root").insert("note", value)?;
        doc.commit();
    }
    let full = doc.export(ExportMode::Snapshot)?;
    assert_kept("Loro", &full);
    LoroDoc::from_snapshot(&full)?.import(&late)?;

    let shallow = doc.export(ExportMode::shallow_snapshot(&doc.oplog_frontiers()))?;
    assert_dropped("Loro, shallow", &shallow);
    assert_eq!(
        LoroDoc::from_snapshot(&shallow)?.import(&late),
        Err(LoroError::ImportUpdatesThatDependsOnOutdatedVersion)
    );
    Ok(())
}

#[test]
fn yrs_drops_old_values() {
    let doc = Doc::new();
    let map = doc.get_or_insert_map("root");
    for value in values() {
        map.insert(&mut doc.transact_mut(), "note", value);
    }
    let file = doc
        .transact()
        .encode_state_as_update_v2(&StateVector::default());
    assert_dropped("yrs", &file);
}

#[test]
fn automerge_keeps_old_values() -> Result<()> {
    let mut doc = AutoCommit::new();
    for value in values() {
        doc.put(ROOT, "note", value)?;
        doc.commit();
    }
    assert_kept("Automerge", &doc.save());
    Ok(())
}
