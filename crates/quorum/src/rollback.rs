//! Members whose files were rolled back to an earlier copy, as when a virtual machine is restored.
//!
//! Raft relies on a member to keep the entries that it has acknowledged, and openraft panics if one does not. So the
//! leader hides the answer of such a member from openraft, and treats the member as unreachable. It also tells the member,
//! which may have forgotten its votes too. The member halts, and so stays out of the quorum under later leaders.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use starling_core::ids::NodeId;

use crate::conflict::Resolution;
use crate::raft::{LogId, Vote};
use crate::shared::QuorumShared;

/// The beginning of the reason for which such a member halts. It is stored, so it must not change.
const HALT_REASON: &str = "this node's data directory was rolled back";
const CONSEQUENCE: &str = "it has lost changes that it had acknowledged, so it counts as lost, and neither votes nor leads. \
    To replace it, stop it, and start it again with an empty --data-dir and with --join to another voter";

/// Describes another node that was rolled back, for the operator.
pub(crate) fn describe_rollback(node: NodeId) -> String {
    format!("the data directory of node {node} was rolled back: {CONSEQUENCE}")
}

/// What the members have acknowledged to this node, while it leads.
#[derive(Default)]
pub(crate) struct AcknowledgedEntries(Mutex<BTreeMap<NodeId, Acknowledged>>);

#[derive(Clone, Copy)]
struct Acknowledged {
    /// The term in which the member has acknowledged the entry. Another leader may have replaced the entry since.
    term: u64,
    last: LogId,
    /// True if the member has since denied having the entry.
    is_lost: bool,
}

impl AcknowledgedEntries {
    /// The last entry that the member has acknowledged in `term`.
    pub(crate) fn last(&self, term: u64, member: NodeId) -> Option<LogId> {
        self.0.lock().get(&member).filter(|known| known.term == term).map(|known| known.last)
    }

    /// The entry that the member has acknowledged in `term`, and then lost.
    pub(crate) fn lost(&self, term: u64, member: NodeId) -> Option<LogId> {
        self.0.lock().get(&member).filter(|known| known.term == term && known.is_lost).map(|known| known.last)
    }

    /// Records that the member has the log up to `last`. If it had lost entries, it has its current files back.
    pub(crate) fn record(&self, term: u64, member: NodeId, last: Option<LogId>) {
        let Some(last) = last else { return };
        let mut members = self.0.lock();
        if members.get(&member).is_none_or(|known| (known.term, known.last) <= (term, last)) {
            members.insert(member, Acknowledged { term, last, is_lost: false });
        }
    }

    pub(crate) fn record_loss(&self, term: u64, member: NodeId) {
        if let Some(known) = self.0.lock().get_mut(&member).filter(|known| known.term == term) {
            known.is_lost = true;
        }
    }

    /// Forgets the nodes that are no members any more.
    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_member(node));
    }
}

impl QuorumShared {
    /// Handles the report of the leader with `vote` that this node has lost an entry. Returns whether the node halts.
    pub(crate) fn on_rollback_reported(&self, vote: Vote, acknowledged: LogId) -> bool {
        // A later leader may have removed the entry, and an operator may have put the current files back.
        let is_rolled_back = self.store.hard_state().vote == Some(vote) && self.store.last() < Some(acknowledged);
        if is_rolled_back {
            *self.resolution.lock() = Some(Resolution::Halt(format!("{HALT_REASON}: {CONSEQUENCE}")));
        }
        is_rolled_back
    }

    /// Returns whether this node has halted because its files were rolled back.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.store.halted().is_some_and(|reason| reason.starts_with(HALT_REASON))
    }
}
