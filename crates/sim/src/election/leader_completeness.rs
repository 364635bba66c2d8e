//! Leader completeness: every later leader's ledger contains all acknowledged entries, and only proposed ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::{JobId, NodeId, Term};
use starling_core::ledger::{KeptEntry, Ledger};
use starling_core::protocol::LedgerEntry;
use starling_core::wire::KeptName;

use super::cluster::ElectionCluster;

/// The proposed and the acknowledged entries.
#[derive(Clone, Default)]
pub(crate) struct LedgerOracle(Arc<Mutex<OracleState>>);

#[derive(Default)]
struct OracleState {
    proposed: u32,
    acknowledged: BTreeSet<u32>,
    /// The number of acknowledged entries at the last comparison with the ledger of each leader.
    compared: BTreeMap<(NodeId, u64, Term), usize>,
}

impl LedgerOracle {
    /// The next entry to propose, with its number and about `size` bytes.
    pub(crate) fn next(&self, size: usize) -> (u32, LedgerEntry) {
        let mut state = self.state();
        state.proposed += 1;
        let job = JobId(state.proposed);
        let kept = KeptEntry {
            name: KeptName::Job(job),
            job,
            label: "x".repeat(size),
            tasks: Vec::new(),
            values: Vec::new(),
            wanted: Vec::new(),
        };
        (state.proposed, LedgerEntry::Keep(Arc::new(kept)))
    }

    pub(crate) fn acknowledge(&self, number: u32) {
        self.state().acknowledged.insert(number);
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.state().acknowledged.len() as u64
    }

    /// Compares the ledger of each current leader with the acknowledged entries.
    pub(crate) fn check(&self, cluster: &ElectionCluster) -> Result<(), String> {
        for (node, quorum) in cluster.running() {
            let Some(term) = quorum.has_leader_lease() else { continue };
            let mut state = self.state();
            let count = state.acknowledged.len();
            if state.compared.insert((node.id, node.incarnation, term), count) != Some(count) {
                state.compare(&quorum.ledger()).map_err(|error| format!("leader {} of {term:?}: {error}", node.id))?;
            }
        }
        Ok(())
    }

    /// Fails unless the ledger contains all acknowledged entries and no invented one.
    pub(crate) fn compare(&self, ledger: &Ledger) -> Result<(), String> {
        self.state().compare(ledger)
    }

    fn state(&self) -> MutexGuard<'_, OracleState> {
        self.0.lock()
    }
}

impl OracleState {
    fn compare(&self, ledger: &Ledger) -> Result<(), String> {
        let lost = self.acknowledged.iter().find(|number| !ledger.kept.contains_key(&KeptName::Job(JobId(**number))));
        if let Some(number) = lost {
            return Err(format!("entry {number} was acknowledged and is gone"));
        }
        let unproposed = ledger.kept.values().find(|kept| kept.job.0 == 0 || kept.job.0 > self.proposed);
        unproposed.map_or(Ok(()), |kept| Err(format!("nobody has proposed {:?}", kept.name)))
    }
}
