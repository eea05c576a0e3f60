//! Membership from a fixed list.

use dd_gossip_types::{FrameError, NodeId, Time};

use crate::reachability::{REPORT, Reachability};
use crate::{Member, MemberState, Membership, Message, NodeState};

/// A fixed member list, which must be the same on all nodes. A member is up while it is connected.
///
/// The nodes tell each other which members they reach, so that a broken link is not mistaken for a
/// failed member. See [`Membership::reachable_indirectly`].
#[derive(Clone, Debug)]
pub struct StaticMembers {
    members: Vec<Member>,
    reachability: Reachability,
    version: u64,
}

impl StaticMembers {
    /// Creates a list of the local node `local` and the `others`, given as names and addresses.
    pub fn new(local: NodeId, others: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let up = Member::new(local.clone(), String::new(), 0, MemberState::Up);
        let others = others.into_iter().filter(|(node, _)| *node != local);
        let down = |(node, address)| Member::new(node, address, 0, MemberState::Down);
        let mut members: Vec<Member> = others.map(down).chain([up]).collect();
        members.sort_by(|a, b| a.node.cmp(&b.node));
        members.dedup_by(|a, b| a.node == b.node);
        let names = members.iter().map(|member| member.node.clone());
        Self {
            reachability: Reachability::new(names.filter(|node| *node != local).collect()),
            members,
            version: 0,
        }
    }

    fn set(&mut self, node: &NodeId, state: MemberState) {
        if let Some(member) = self.members.iter_mut().find(|m| m.node == *node) {
            member.state = state;
            self.version += 1;
        }
    }
}

impl Membership for StaticMembers {
    fn state(&self) -> NodeState {
        NodeState::default()
    }

    fn members(&self) -> Vec<Member> {
        self.members.clone()
    }

    fn reachable_indirectly(&self) -> Vec<NodeId> {
        self.reachability.indirect()
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn handle_connected(&mut self, _now: Time, node: &NodeId) {
        self.set(node, MemberState::Up);
        self.reachability.handle_connected(node);
    }

    fn handle_disconnected(&mut self, _now: Time, node: &NodeId) {
        self.set(node, MemberState::Down);
        self.reachability.handle_disconnected(node);
    }

    fn handle_message(
        &mut self,
        _now: Time,
        from: &NodeId,
        message: &[u8],
    ) -> Result<(), FrameError> {
        // Other types come from a newer version, or from another kind of membership service.
        if let Some((&REPORT, body)) = message.split_first() {
            let before = self.reachability.indirect();
            self.reachability.handle_report(from, body)?;
            self.version += u64::from(self.reachability.indirect() != before);
        }
        Ok(())
    }

    fn handle_timeout(&mut self, now: Time) {
        self.reachability.handle_timeout(now);
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.reachability.poll_timeout()
    }

    fn poll_message(&mut self) -> Option<Message> {
        self.reachability.poll_message()
    }
}
