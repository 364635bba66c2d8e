//! A term in which this node leads. The actors of the scheduler, the directory and the coordinator work in it.
//!
//! The three actors share this type and the way in which they serve links (`serving`). They differ in their reaction
//! when the node cannot be sure to lead, or when the quorum does not take an entry. The directory reports it to its
//! machine. The scheduler also lets its clients come back for a while. The coordinator closes all links until the
//! agreed state is known.

use starling_core::ids::Term;
use starling_core::protocol::LedgerEntry;
use starling_link::question::check_every_node_speaks;
use starling_quorum::Quorum;
use starling_runtime::mesh::Mesh;

/// A term in which this node leads.
#[derive(Clone)]
pub(crate) struct LeaderTerm {
    pub(crate) id: Term,
    /// The number that the quorum gives to the same term.
    pub(crate) of_quorum: Term,
    pub(crate) quorum: Quorum,
}

/// The reason why the ledger has not taken an entry.
pub(crate) struct NotLogged {
    pub(crate) problem: String,
    /// True if the quorum may still agree on the entry.
    pub(crate) was_proposed: bool,
}

impl LeaderTerm {
    /// Proposes an entry in a form that all voters can read. The first entry that only a later protocol can express is
    /// proposed only if every node speaks that.
    pub(crate) async fn log(&self, mesh: &Mesh, entry: &LedgerEntry) -> Result<(), NotLogged> {
        let readable = entry.readable_in(&self.quorum.ledger());
        if readable.is_none() {
            let voters = self.quorum.view().borrow().voters.to_vec();
            let checked = check_every_node_speaks(mesh, voters, entry.protocol()).await;
            checked.map_err(|error| NotLogged { problem: error.to_string(), was_proposed: false })?;
        }
        let proposed = self.quorum.propose(readable.unwrap_or_else(|| entry.clone())).await;
        proposed.map_err(|error| NotLogged { problem: error.to_string(), was_proposed: true })
    }

    /// True if this node may speak as the leader at this moment.
    pub(crate) fn still_leads(&self) -> bool {
        self.quorum.still_leads() == Some(self.of_quorum)
    }
}
