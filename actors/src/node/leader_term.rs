//! A term in which this node is the leader, shared by the scheduler, directory and coordination actors.
//!
//! The three actors also serve links in the same way (`serving`). They differ in how they handle an expired lease or a
//! failed proposal. The directory reports it to its state machine. The scheduler also gives its clients a grace period
//! to reconnect. The coordinator closes all links until the committed state is known.

use starling_core::ids::Term;
use starling_core::protocol::{LedgerEntry, V15};
use starling_link::question::check_every_node_speaks;
use starling_quorum::Quorum;
use starling_runtime::mesh::Mesh;

/// A term in which this node leads.
#[derive(Clone)]
pub(crate) struct LeaderTerm {
    pub(crate) id: Term,
    /// The Raft term that corresponds to `id`.
    pub(crate) raft_term: Term,
    pub(crate) quorum: Quorum,
}

/// The reason why a ledger entry was not committed.
pub(crate) struct CommitError {
    pub(crate) problem: String,
    /// True if the entry may still be committed.
    pub(crate) was_proposed: bool,
}

impl LeaderTerm {
    /// Proposes an entry in an encoding that all voters can read. The first entry that needs a newer protocol is
    /// proposed only if every node supports that protocol.
    pub(crate) async fn commit(&self, mesh: &Mesh, entry: &LedgerEntry) -> Result<(), CommitError> {
        let compatible = entry.readable_in(&self.quorum.ledger());
        // No older node is admitted, so a voter that is down need not be asked about protocol 15.
        if compatible.is_none() && entry.protocol() > V15 {
            let voters = self.quorum.view().borrow().voters.to_vec();
            let checked = check_every_node_speaks(mesh, voters, entry.protocol()).await;
            checked.map_err(|error| CommitError { problem: error.to_string(), was_proposed: false })?;
        }
        let proposed = self.quorum.propose(compatible.unwrap_or_else(|| entry.clone())).await;
        proposed.map_err(|error| CommitError { problem: error.to_string(), was_proposed: true })
    }

    /// True if this node's leader lease is still valid.
    pub(crate) fn has_leader_lease(&self) -> bool {
        self.quorum.has_leader_lease() == Some(self.raft_term)
    }
}
