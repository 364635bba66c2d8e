//! A term in which this node is the leader, shared by the scheduler, directory and coordination actors.
//!
//! The three actors also serve links in the same way (`serving`). They differ in how they handle an expired lease or a
//! failed proposal. The directory reports it to its state machine. The scheduler also gives its clients a grace period
//! to reconnect. The coordinator closes all links until the committed state is known.

use starling_core::ids::Term;
use starling_core::protocol::{LedgerEntry, SetExpansion, V11};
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
        let expanded = self.expand_sets(mesh, entry).await?;
        let entry = expanded.as_ref().unwrap_or(entry);
        let compatible = entry.readable_in(&self.quorum.ledger());
        if compatible.is_none() {
            let voters = self.quorum.view().borrow().voters.to_vec();
            let checked = check_every_node_speaks(mesh, voters, entry.protocol()).await;
            checked.map_err(|error| CommitError { problem: error.to_string(), was_proposed: false })?;
        }
        let proposed = self.quorum.propose(compatible.unwrap_or_else(|| entry.clone())).await;
        proposed.map_err(|error| CommitError { problem: error.to_string(), was_proposed: true })
    }

    /// The entry without its input sets, if it has any and a node that may become the leader does not know them.
    async fn expand_sets(&self, mesh: &Mesh, entry: &LedgerEntry) -> Result<Option<LedgerEntry>, CommitError> {
        let LedgerEntry::Keep(kept) = entry else { return Ok(None) };
        if !SetExpansion::default().applies_to(&kept.tasks) {
            return Ok(None);
        }
        let voters = self.quorum.view().borrow().voters.to_vec();
        let Err(error) = check_every_node_speaks(mesh, voters, V11).await else { return Ok(None) };
        match SetExpansion::expand_entry(kept) {
            Some(expanded) => Ok(Some(LedgerEntry::Keep(expanded.into()))),
            None => Err(CommitError { problem: error.to_string(), was_proposed: false }),
        }
    }

    /// True if this node's leader lease is still valid.
    pub(crate) fn has_leader_lease(&self) -> bool {
        self.quorum.has_leader_lease() == Some(self.raft_term)
    }
}
