//! The environment variables that the manual's manifests give to a pod.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::manual::{documented, documented_in};

const PAGE: &str = "embedding.md";
pub(super) const DEPLOYMENT: &str = "kind: Deployment";
pub(super) const STATEFUL_SET: &str = "kind: StatefulSet";

/// Stands for the pod's name in the value of a variable.
pub(super) const POD_NAME: &str = "{fieldRef: {fieldPath: metadata.name}}";

pub(super) type Variables = BTreeMap<String, String>;

pub(super) fn stateful_set() -> Result<Variables> {
    variables(&documented(PAGE, STATEFUL_SET)?)
}

pub(super) fn deployment() -> Result<Variables> {
    variables(&documented(PAGE, DEPLOYMENT)?)
}

/// Returns the variables that the workload `kind` had in the Git `revision`.
pub(super) fn of_release(revision: &str, kind: &str) -> Result<Variables> {
    variables(&documented_in(revision, PAGE, kind)?)
}

/// Returns the variables of the temporary `dd-node`, including those that its image sets.
pub(super) fn admin_pod() -> Result<Variables> {
    let image = include_str!("../../../../../dd-extension/packaging/Dockerfile");
    let line = image.lines().find_map(|line| line.strip_prefix("ENV "));
    let words = line.context("the image sets no variables")?.split(' ');
    let pairs = words.filter_map(|word| word.split_once('='));
    let mut all = Variables::from_iter(pairs.map(|(name, value)| (name.into(), value.into())));
    all.extend(variables(&documented(
        PAGE,
        "metadata: {name: shop-admin}",
    )?)?);
    Ok(all)
}

/// Returns the variables of `manifest`. Each must be on a line of its own.
fn variables(manifest: &str) -> Result<Variables> {
    let parse = |line: &str| {
        let entry = line.trim().strip_prefix("- {name: ")?.strip_suffix('}')?;
        let (name, value) =
            (entry.split_once(", value: ")).or_else(|| entry.split_once(", valueFrom: "))?;
        Some((name.to_owned(), value.trim_matches('"').to_owned()))
    };
    let lines = manifest.lines().filter(|line| line.contains("DD_NODE_"));
    lines
        .map(|line| parse(line).with_context(|| format!("parsing {line}")))
        .collect()
}
