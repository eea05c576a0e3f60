//! Saves the member list in the data directory, so that a node restarts in the same cluster.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use dd_gossip::{Member, MemberState};

use crate::Result;
use crate::files::sync_directory;

const FILE: &str = "members";

/// Returns the saved members, or none if the node has never joined a cluster.
pub(crate) fn load(directory: &Path) -> Result<Vec<Member>> {
    match fs::read_to_string(directory.join(FILE)) {
        Ok(text) => text.lines().map(parse).collect(),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the saved members atomically.
pub(crate) fn save(directory: &Path, members: &[Member]) -> Result<()> {
    let mut text = String::new();
    for member in members.iter().map(Member::kept) {
        let state = match member.state {
            MemberState::Left => "left",
            MemberState::Removed => "removed",
            _ => "member",
        };
        writeln!(
            text,
            "{} {} {state} {}",
            member.node, member.generation, member.address
        )?;
    }
    let new = directory.join(format!("{FILE}.new"));
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, directory.join(FILE))?;
    Ok(sync_directory(directory)?)
}

fn parse(line: &str) -> Result<Member> {
    let invalid = || format!("invalid line in the file `{FILE}`: {line}");
    let [node, generation, state, address] = Vec::from_iter(line.splitn(4, ' '))[..] else {
        return Err(invalid().into());
    };
    let state = match state {
        "left" => MemberState::Left,
        "removed" => MemberState::Removed,
        "member" => MemberState::Down,
        _ => return Err(invalid().into()),
    };
    let mut member = Member::new(
        node.parse()?,
        address.to_owned(),
        generation.parse()?,
        state,
    );
    member.may_return = state == MemberState::Removed;
    Ok(member)
}
