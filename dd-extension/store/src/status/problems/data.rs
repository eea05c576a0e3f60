//! Problems with the stored data: damage, foreign data and type conflicts.

use dd_gossip::Damage;

use super::{Diagnosis, ProblemKind};
use crate::key::text::{key_in_message, key_of_text};

impl Diagnosis<'_> {
    pub(super) fn check_foreign_data(&mut self) {
        let replica = &self.status.replica;
        let (effect, advice) = match replica.outvoted {
            true => (
                ", so this node is not ready",
                "Most members refuse this node, but it may have the newest data, so back it up \
                 before you change anything",
            ),
            false => ("", "Either side may have the newest data, so back up both"),
        };
        for peer in replica.peers.iter().filter(|peer| peer.foreign) {
            let node = &peer.node;
            let text = format!(
                "{node} and this node ran as separate clusters and can't merge their data{effect}"
            );
            let remedy = format!(
                "{advice}. To keep this node's data, stop all nodes of the other side together, and \
                 move their data directories away. To keep theirs, do that with the nodes of this \
                 side. Start the emptied nodes with --seed and --join-only"
            );
            self.report(ProblemKind::ForeignData, text, remedy).node = Some(node.clone());
        }
    }

    pub(super) fn check_data(&mut self) {
        let status = self.status;
        for (node, since) in &status.diverged {
            let text = format!(
                "{node} has a different state than this node despite having seen the same events"
            );
            let remedy = "The memory of one of the two nodes is corrupted. With three or more \
                nodes, the corrupted replica is reset automatically. With two, stop the \
                faulty node and restart it with an empty data directory";
            let problem = self.report(ProblemKind::Diverged, text, remedy);
            (problem.node, problem.since) = (Some(node.clone()), Some(*since));
        }
        for repair in &status.repairs {
            let is_sealed = repair.damage == Damage::Sealed;
            let damage = format!("{:?}", repair.damage).to_lowercase();
            let text = match is_sealed {
                true => {
                    "this node was removed from the cluster for too long, and reset its replica"
                        .to_owned()
                }
                false => {
                    format!("this node detected damage in its replica ({damage}) and reset it")
                }
            };
            let remedy = match repair.unshared {
                0 if is_sealed => "No write of this process was lost".to_owned(),
                0 => {
                    "Nothing was lost. If this happens again, test the machine's memory".to_owned()
                }
                lost => {
                    format!("{lost} of this node's writes may be lost. See the log for details")
                }
            };
            self.report(ProblemKind::Reset, text, remedy).since = Some(repair.at);
        }
        for file in status.disk.iter().flat_map(|disk| &disk.set_aside) {
            let text = format!(
                "{} may contain writes that are missing from the store",
                file.display()
            );
            let remedy = "This node set the file aside after a reset or damage. Delete it to \
                discard those writes, or merge them back in";
            let problem = self.report(ProblemKind::SetAside, text, remedy);
            problem.node = Some(status.replica.node.clone());
            problem.command = Some("Store::merge_aside".to_owned());
        }
        for key in &status.conflicts {
            let key = key_in_message(&key_of_text(key));
            let text = format!("the key {key} has values of several types");
            let remedy = "Once no program needs the old type, remove only its value: update the \
                key as that type, and call `clear()`, or `reset()` on a `PnCounter` and \
                `disable()` on an `EwFlag`. Deleting the key would remove the values of all types. \
                See \"Two types at one key\" in the manual";
            self.report(ProblemKind::TypeConflict, text, remedy);
        }
        for mismatch in &status.mismatches {
            let remedy = "Reads of the key fail, and scans and subscriptions skip it. That is \
                expected if the program uses both types on purpose. Otherwise its type has \
                changed: read the stored type too";
            self.report(ProblemKind::TypeMismatch, mismatch.describe(), remedy)
                .node = Some(status.replica.node.clone());
        }
    }
}
