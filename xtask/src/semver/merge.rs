//! Merges rustdoc's JSON for several crates, so that re-exports among them look local.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value};

/// Each crate's item and crate IDs are shifted by a multiple of this, to make them unique.
const ID_STRIDE: u64 = 10_000_000;
/// The JSON fields whose numbers are item IDs.
const ID_FIELDS: [&str; 9] = [
    "id",
    "items",
    "impls",
    "implementations",
    "fields",
    "variants",
    "tuple",
    "parent",
    "links",
];

/// Returns the documentation of the crate `root`, extended by the items of all other `crates`.
/// Only those that `root` re-exports are reachable from its root module.
pub(super) fn merge(root: &str, crates: &BTreeMap<String, Value>) -> Result<Value> {
    let first = crates.get(root).with_context(|| format!("no {root}"))?;
    let others = crates.iter().filter(|(name, _)| *name != root);
    let all = [first].into_iter().chain(others.map(|(_, json)| json));
    let all: Vec<(u64, &Value)> = (0..).map(|index| index * ID_STRIDE).zip(all).collect();

    // Another crate refers to an item by the path and kind of its definition.
    let name_of = |summary: &Value| format!("{} {}", summary["kind"], summary["path"]);
    let mut defined = HashMap::new();
    for (offset, json) in &all {
        for (id, summary) in entries(json, "paths")? {
            if summary["crate_id"] == 0 {
                defined.insert(name_of(summary), id + offset);
            }
        }
    }

    let mut merged = first.clone();
    for table in ["index", "paths", "external_crates"] {
        let mut rows = Map::new();
        for (offset, json) in &all {
            let foreign = entries(json, "paths")?.into_iter();
            let resolved: HashMap<u64, u64> = foreign
                .filter(|(_, summary)| summary["crate_id"] != 0)
                .filter_map(|(id, summary)| Some((id, *defined.get(&name_of(summary))?)))
                .collect();
            let new_id = |id| resolved.get(&id).copied().unwrap_or(id + offset);
            for (id, row) in entries(json, table)? {
                if table != "external_crates" && resolved.contains_key(&id) {
                    continue;
                }
                let mut row = row.clone();
                renumber(&mut row, false, &new_id);
                if let Some(crate_id @ 1..) = row["crate_id"].as_u64() {
                    row["crate_id"] = (crate_id + offset).into();
                }
                if let Some(is_crate) = row.pointer_mut("/inner/module/is_crate")
                    && *offset > 0
                {
                    *is_crate = false.into();
                }
                rows.insert((id + offset).to_string(), row);
            }
        }
        merged[table] = rows.into();
    }
    Ok(merged)
}

/// Returns the rows of a table whose keys are IDs.
fn entries<'j>(json: &'j Value, table: &str) -> Result<Vec<(u64, &'j Value)>> {
    let rows = json[table].as_object();
    let rows = rows.with_context(|| format!("rustdoc's output has no {table}"))?;
    let row = |(id, row): (&String, &'j Value)| {
        let id = id.parse()?;
        ensure!(id < ID_STRIDE, "ID {id} is too large");
        Ok((id, row))
    };
    rows.iter().map(row).collect()
}

/// Replaces the item IDs in `value`. `holds_ids` is set if `value` is in one of the [`ID_FIELDS`].
fn renumber(value: &mut Value, holds_ids: bool, new_id: &dyn Fn(u64) -> u64) {
    match value {
        Value::Number(number) if holds_ids => {
            if let Some(id) = number.as_u64() {
                *number = new_id(id).into();
            }
        }
        Value::Array(values) => {
            for value in values {
                renumber(value, holds_ids, new_id);
            }
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                // The keys of `links` are arbitrary text.
                let holds_ids = holds_ids && value.is_number() || ID_FIELDS.contains(&&**name);
                renumber(value, holds_ids, new_id);
            }
        }
        _ => {}
    }
}
