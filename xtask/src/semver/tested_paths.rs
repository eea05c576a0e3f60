//! Lets a path become `#[doc(hidden)]` if a test imports it.
//!
//! `cargo-semver-checks` reports a newly hidden path, and stops checking it once the baseline hides
//! it too. From then on, only an import test notices its removal.
//!
//! The tool treats a hidden path as public if it is also deprecated. We therefore mark the tested
//! paths as deprecated in its input, which leaves all its other checks of them in force.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// Deprecates each path of the crate `name` that the source code `test` imports. `json` is the
/// crate's merged documentation.
pub(super) fn allow_hiding(json: &mut Value, name: &str, test: &str) -> Result<()> {
    ensure!(
        !test.contains("cfg") && !test.contains("/*"),
        "remove `cfg` and block comments from the import test of {name}, because they can disable an import"
    );
    let index = json["index"].as_object();
    let ids = index.context("rustdoc's output has no index")?.keys();
    let paths = json["paths"].as_object().into_iter().flatten();
    let mut last_id = ids
        .chain(paths.map(|(id, _)| id))
        .filter_map(|id| id.parse::<u64>().ok())
        .fold(0, u64::max);
    for (modules, leaf) in imports(name, test) {
        let module = modules
            .iter()
            .try_fold(item(json, &json["root"]), |module, name| {
                Some(find(json, module, name)?.1)
            });
        // The tool reports a path that no longer exists.
        let Some(module) = module else { continue };
        let Some((entry, target)) = find(json, module, leaf) else {
            continue;
        };
        // Deprecating a module would also cover its untested contents.
        if target["inner"]["module"].is_object() {
            continue;
        }
        let mut entry = entry.clone();
        if is_glob(&entry) {
            // So would deprecating a glob, so shadow it with a re-export of this one name.
            last_id += 1;
            entry["id"] = last_id.into();
            entry["inner"]["use"] =
                json!({"source": leaf, "name": leaf, "id": target["id"], "is_glob": false});
            let items = format!("/index/{}/inner/module/items", module["id"]);
            let items = json.pointer_mut(&items).and_then(Value::as_array_mut);
            items.context("a module has no items")?.push(last_id.into());
        }
        entry["deprecation"] = json!({"since": null, "note": null});
        let id = entry["id"].to_string();
        json["index"][id] = entry;
    }
    Ok(())
}

/// Returns the modules and the last segment of each path that `source` imports from the crate
/// `name`. Only top-level `use` declarations without nested paths or renames count.
fn imports<'s>(name: &str, source: &'s str) -> Vec<(Vec<&'s str>, &'s str)> {
    let start = format!("\nuse {name}::");
    let declarations = source.split(&start).skip(1);
    let mut paths = Vec::new();
    for (declaration, _) in declarations.filter_map(|rest| rest.split_once(';')) {
        let mut modules: Vec<_> = declaration.split("::").collect();
        let list = modules.pop().unwrap_or_default();
        let leaves = list
            .lines()
            .filter_map(|line| line.split("//").next())
            .flat_map(|code| code.split(['{', ',', '}']))
            .map(str::trim)
            .filter(|leaf| !leaf.is_empty());
        paths.extend(leaves.map(|leaf| (modules.clone(), leaf)));
    }
    paths
}

/// Returns the entry of `module` that exports `name`, and the item that it refers to. The entry is
/// a re-export, a glob, or the item itself.
fn find<'j>(json: &'j Value, module: &'j Value, name: &str) -> Option<(&'j Value, &'j Value)> {
    let (globs, named): (Vec<_>, Vec<_>) = module["inner"]["module"]["items"]
        .as_array()?
        .iter()
        .map(|id| item(json, id))
        .filter(|entry| entry["visibility"] == "public")
        .partition(|entry| is_glob(entry));
    named.into_iter().chain(globs).find_map(|entry| {
        let import = &entry["inner"]["use"];
        let target = item(json, &import["id"]);
        if is_glob(entry) {
            Some((entry, find(json, target, name)?.1))
        } else if import["name"] == name {
            Some((entry, target))
        } else {
            (entry["name"] == name).then_some((entry, entry))
        }
    })
}

fn item<'j>(json: &'j Value, id: &Value) -> &'j Value {
    &json["index"][id.to_string()]
}

fn is_glob(entry: &Value) -> bool {
    entry["inner"]["use"]["is_glob"] == true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Documents `pub mod disk { pub struct Log; pub struct File; }`, whose contents the root
    /// re-exports with a glob, and `Log` also as `Former`.
    fn documentation() -> Value {
        let items = [
            json!({"name": "store", "inner": {"module": {"items": [1, 4, 5]}}}),
            json!({"name": "disk", "inner": {"module": {"items": [2, 3]}}}),
            json!({"name": "Log", "inner": {"struct": {}}}),
            json!({"name": "File", "inner": {"struct": {}}}),
            json!({"inner": {"use": {"name": "disk", "id": 1, "is_glob": true}}}),
            json!({"inner": {"use": {"name": "Former", "id": 2, "is_glob": false}}}),
        ];
        let mut json = json!({"root": 0});
        for (id, mut item) in items.into_iter().enumerate() {
            item["id"] = id.into();
            item["visibility"] = "public".into();
            json["index"][id.to_string()] = item;
        }
        json
    }

    #[test]
    fn only_the_deprecation_of_imported_paths_changes() -> Result<()> {
        let mut json = documentation();
        let test = "\nuse store::disk::File;\nuse store::{\n    Former,\n};";
        allow_hiding(&mut json, "store", test)?;
        let mut expected = documentation();
        for id in ["3", "5"] {
            expected["index"][id]["deprecation"] = json!({"since": null, "note": null});
        }
        assert_eq!(json, expected);
        Ok(())
    }

    #[test]
    fn an_import_that_may_not_be_compiled_is_refused() {
        for test in ["#[cfg(any())]\nuse store::Log;", "/*\nuse store::Log;\n*/"] {
            assert!(allow_hiding(&mut documentation(), "store", test).is_err());
        }
    }

    #[test]
    fn an_import_covers_one_name_of_a_glob() -> Result<()> {
        let mut json = documentation();
        allow_hiding(&mut json, "store", "\nuse store::Log;")?;
        for (name, is_covered) in [("Log", true), ("File", false), ("Former", false)] {
            let (entry, target) = find(&json, &json["index"]["0"], name).context(name)?;
            assert_eq!(entry["deprecation"].is_object(), is_covered, "{name}");
            assert_eq!(target, item(&documentation(), &target["id"]));
        }
        Ok(())
    }

    #[test]
    fn modules_removed_names_and_comments_cover_nothing() -> Result<()> {
        for test in [
            "\nuse store::disk;",
            "\nuse store::*;",
            "\nuse store::Removed;",
            "\nuse store::removed::Log;",
            "\nuse other::Log;",
            "\n// use store::Log;",
            "\nuse store::{\n    // File, Log,\n};",
        ] {
            let mut json = documentation();
            allow_hiding(&mut json, "store", test)?;
            assert_eq!(json, documentation(), "{test}");
        }
        Ok(())
    }
}
