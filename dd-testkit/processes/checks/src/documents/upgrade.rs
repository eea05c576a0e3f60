//! Syncs devices through two current nodes and one of an earlier release, which knows no marks. No
//! honest device may be refused.

use std::path::Path;

use anyhow::{Result, ensure};

use super::node::Status;
use super::{Device, Nodes, sent_bytes};

/// The index of the node that runs the earlier release.
const OLD: usize = 2;

/// Runs the cases, with the `process-checks` program `old` as one of the nodes.
pub(crate) fn run(old: &Path) -> Result<()> {
    let new = std::env::current_exe()?;
    let mut nodes = Nodes::start([&new, &new, old])?;

    let mut ann = nodes.owner("ann", 1)?;
    let mut bob = nodes.owner("bob", 2)?;
    nodes.refuse(&ann, "bob")?;
    nodes.refuse(&ann, "unused")?;
    nodes.sync_everywhere(&mut bob, &[2])?;

    nodes.order("adopt moved board/ann")?;
    ann.head = "moved 1".to_owned();
    nodes.sync_everywhere(&mut ann, &[1])?;
    nodes.order("copy ann moved")?;
    nodes.sync_everywhere(&mut ann, &[1])?;

    nodes.order("lose bob")?;
    nodes.sync_everywhere(&mut bob, &[2])?;

    let mut author = nodes.owner("template", 3)?;
    nodes.order("copy template bob")?;
    nodes.refuse(&author, "bob")?;
    nodes.sync_everywhere(&mut author, &[3])?;
    nodes.sync_everywhere(&mut bob, &[2, 3])?;

    let directory = tempfile::tempdir()?;
    let export = directory.path().join("export");
    nodes.order(&format!("export template {}", export.display()))?;
    ann.value.merge_encoded(&std::fs::read(export)?)?;
    nodes.sync_everywhere(&mut ann, &[1, 3])?;
    nodes.refuse(&ann, "template")?;
    println!("documents: nodes of both releases accept all honest devices");
    Ok(())
}

impl Nodes {
    /// Returns a device that has created the document `name` with one `card`, on the old node.
    fn owner(&mut self, name: &str, card: u32) -> Result<Device> {
        let mut device = Device::new(name, card.into());
        device.tag(card..card + 1, "tag")?;
        device.sync(self.addresses[OLD])?;
        self.sync_everywhere(&mut device, &[card])?;
        Ok(device)
    }

    /// Edits and syncs `device` through each node, and checks that it ends up with exactly `cards`.
    fn sync_everywhere(&mut self, device: &mut Device, cards: &[u32]) -> Result<()> {
        for at in [0, OLD, 1] {
            device.tag(cards[0]..cards[0] + 1, "edited")?;
            device.sync(self.addresses[at])?;
            sent_bytes(&mut self.processes[at])?;
        }
        let found = Vec::from_iter(device.value.view().keys());
        ensure!(found == cards, "{} has {found:?}", device.head);
        Ok(())
    }

    /// Checks that the current nodes refuse the copy of `device` under the name `document`.
    fn refuse(&self, device: &Device, document: &str) -> Result<()> {
        for address in &self.addresses[..OLD] {
            let mut wrong = Device::with_value(document, 9, device.value.fork(super::id(9))?);
            let status = wrong.poll(*address)?;
            ensure!(status == Status::OtherDocument, "{document}: {status:?}");
        }
        Ok(())
    }

    /// Lets the first node carry out `order`, and waits until all have the result.
    fn order(&mut self, order: &str) -> Result<()> {
        self.processes[0].say(order)?;
        self.processes[0].line()?;
        Ok(())
    }
}
