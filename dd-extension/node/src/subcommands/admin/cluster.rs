//! The admin commands for nodes and membership.

use std::process::ExitCode;

use crdt_core::printable;
use serde_json::Value;

use super::selectors::{NodeSelector, print};
use crate::control::client::{EXIT_UNREACHABLE, Unreachable, send_request};
use crate::control::protocol::Request;
use crate::control::replies::{Left, ListedNode, Removed, Renewal};
use crate::control::status::Status;
use crate::error::Failure;
use crate::subcommands::report::{check, report};

pub(super) fn members(node: &NodeSelector) -> Result<(), Failure> {
    let nodes: Vec<ListedNode> = node.send(&Request::Members)?;
    node.print(&nodes, |nodes| format_nodes(nodes))
}

pub(super) fn status(node: &NodeSelector) -> Result<(), Failure> {
    if node.json {
        // Print all fields, including those that the report does not use.
        return node.print(&node.send(&Request::Status)?, Value::to_string);
    }
    let mut status: Status = node.send(&Request::Status)?;
    for command in status
        .problems
        .iter_mut()
        .filter_map(|problem| problem.command.as_mut())
    {
        node.qualify(command)?;
    }
    print(&report(&status)?)
}

/// Runs `status --check`. Monitoring tools read standard output, so a failed request is reported
/// there too.
pub(super) fn check_status(node: &NodeSelector) -> Result<ExitCode, Failure> {
    let (line, code) = match send_request(&node.socket()?, &Request::Status) {
        Ok(status) => check(&status),
        Err(error) if error.is::<Unreachable>() => {
            (format!("UNKNOWN: {error}\n"), EXIT_UNREACHABLE)
        }
        Err(error) => (format!("WARNING: {error}\n"), 1),
    };
    print(&line)?;
    Ok(ExitCode::from(code))
}

pub(super) fn remove(node: &NodeSelector, name: &str) -> Result<(), Failure> {
    let reply: Removed = node.send(&Request::Remove(name.to_owned()))?;
    node.print(&reply, |reply| {
        format!("removed: {}\n", printable(&reply.removed))
    })
}

pub(super) fn leave(node: &NodeSelector, force: bool) -> Result<(), Failure> {
    let reply: Left = node.send(&match force {
        true => Request::ForceLeave,
        false => Request::Leave,
    })?;
    node.print(&reply, |reply| {
        format!("left: {}\n", printable(&reply.left))
    })
}

pub(super) fn renew(node: &NodeSelector) -> Result<(), Failure> {
    // The node must reload its credentials even if the file is broken. It then reports why.
    let renewal = send_request(&node.socket_despite_errors()?, &Request::Renew)?;
    node.print(&renewal, format_renewal)
}

/// Formats a table with one row per member or read replica. The last column holds a member's
/// region, if any, or a read replica's source.
fn format_nodes(nodes: &[ListedNode]) -> String {
    let rows: Vec<_> = nodes
        .iter()
        .map(|node| [&node.node, &node.state, &node.address].map(|text| printable(text)))
        .collect();
    let [name_width, state_width, address_width] =
        [0, 1, 2].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let line = |(node, [name, state, address]): (&ListedNode, &[_; 3])| {
        let last = match (&node.source, &node.region) {
            (Some(source), _) => format!("fed by {source}"),
            (None, region) => region.clone().unwrap_or_default(),
        };
        let line =
            format!("{name:name_width$}  {state:state_width$}  {address:address_width$}  {last}");
        format!("{}\n", line.trim_end())
    };
    nodes.iter().zip(&rows).map(line).collect()
}

fn format_renewal(renewal: &Renewal) -> String {
    let mut text = String::new();
    for (label, names) in [
        ("applied options", &renewal.applied_options),
        ("changed files", &renewal.changed_files),
        ("restart needed for", &renewal.restart_needed_for),
    ] {
        match names.as_deref() {
            None => {}
            Some([]) => text += &format!("{label}: none\n"),
            Some(names) => text += &format!("{label}: {}\n", printable(&names.join(", "))),
        }
    }
    format!("{text}valid seconds: {}\n", renewal.valid_seconds)
}
