//! Stable worker numbers for viewers.
//!
//! Each scheduler assigns new worker ids, so after a failover a viewer's bars would otherwise move to other workers.

use std::collections::BTreeMap;

use starling_core::ids::{NodeId, WorkerId};

/// The number of departed workers above which all of them are forgotten.
const DEPARTED_MAX: usize = 10_000;

/// Gives each node's worker a number that survives failovers.
#[derive(Default)]
pub(super) struct WorkerNumbers {
    by_node: BTreeMap<NodeId, u32>,
    /// Exactly the workers in the scheduler's last reply.
    by_id: BTreeMap<WorkerId, u32>,
    next: u32,
}

impl WorkerNumbers {
    /// Sets the workers that the scheduler has.
    pub(super) fn set(&mut self, workers: &[(WorkerId, NodeId)]) {
        if self.by_node.len() > workers.len() + DEPARTED_MAX {
            let current = workers.iter().filter_map(|(_, node)| Some((*node, *self.by_node.get(node)?)));
            self.by_node = current.collect();
        }
        self.by_id.clear();
        for (id, node) in workers {
            let number = self.by_node.entry(*node).or_insert_with(|| {
                self.next = self.next.wrapping_add(1);
                self.next
            });
            self.by_id.insert(*id, *number);
        }
    }

    /// A worker's number; `None` if the scheduler did not list it.
    pub(super) fn of(&self, worker: WorkerId) -> Option<u32> {
        self.by_id.get(&worker).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_numbers_survive_a_failover() {
        let (alpha, beta) = (NodeId([1; 32]), NodeId([2; 32]));
        let mut numbers = WorkerNumbers::default();
        numbers.set(&[(WorkerId(0), alpha), (WorkerId(1), beta)]);
        let beta_number = numbers.of(WorkerId(1)).unwrap();
        numbers.set(&[]);
        numbers.set(&[(WorkerId(0), beta)]);
        assert_eq!([WorkerId(0), WorkerId(1)].map(|id| numbers.of(id)), [Some(beta_number), None]);
    }
}
