//! A read-only view of the registry: its outputs, grouped by data set or job.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, JobId, NodeId, TaskId};
use crate::wire::KeptName;

use super::Registry;

/// The name of outputs that belong together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataName {
    /// The outputs are kept under this name: as a data set, or as the results of a detached job.
    Kept(KeptName),
    /// The outputs have no name. Clients and tasks of this job may look for them.
    OfJob(JobId),
}

/// Outputs that belong together, as far as one node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSet {
    /// The name of the outputs.
    pub name: DataName,
    /// The number of partitions. Those that are missing in [`DataSet::partitions`] are lost or not listed by any node.
    pub len: u32,
    /// The partitions that some node holds, by their numbers. Outputs without a name are numbered by their tasks'
    /// indices.
    pub partitions: BTreeMap<u32, DataPartition>,
}

/// An output that some node holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPartition {
    /// The task whose output it is.
    pub task: TaskId,
    /// The latest attempt whose output some node holds.
    pub attempt: Attempt,
    /// The output's size in bytes.
    pub nbytes: u64,
    /// The nodes that hold the output.
    pub holders: BTreeSet<NodeId>,
}

impl Registry {
    /// All listed outputs, grouped by name: first data sets and detached jobs, then the outputs without a name, by job.
    pub fn data_sets(&self) -> Vec<DataSet> {
        let mut sets: BTreeMap<DataName, DataSet> = BTreeMap::new();
        for (&task, holders) in &self.holders {
            for (&node, holding) in holders {
                let partition =
                    DataPartition { task, attempt: holding.attempt, nbytes: holding.nbytes, holders: [node].into() };
                let mut add = |name: DataName, len: u32, number: u32| {
                    let empty = || DataSet { name: name.clone(), len, partitions: BTreeMap::new() };
                    let set = sets.entry(name.clone()).or_insert_with(empty);
                    set.len = set.len.max(len);
                    set.add(number, partition.clone());
                };
                for kept_partition in &holding.places {
                    add(
                        DataName::Kept(kept_partition.set.name.clone()),
                        kept_partition.set.partitions,
                        kept_partition.partition,
                    );
                }
                if holding.places.is_empty() {
                    add(DataName::OfJob(task.job), 0, task.index);
                }
            }
        }
        sets.into_values().collect()
    }

    /// The nodes that hold more outputs than they list, each with the number of the others.
    pub fn left_out(&self) -> BTreeMap<NodeId, u64> {
        let left_out = self.nodes.iter().map(|(node, origin)| (*node, origin.left_out));
        left_out.filter(|(_, count)| *count > 0).collect()
    }
}

impl DataSet {
    /// Adds a partition. Of two outputs for one partition the later one wins, as the other predates a loss or belongs
    /// to an earlier set of the same name.
    fn add(&mut self, number: u32, partition: DataPartition) {
        if let DataName::OfJob(_) = self.name {
            self.len += u32::from(!self.partitions.contains_key(&number));
        }
        match self.partitions.get_mut(&number) {
            Some(existing) if (existing.task, existing.attempt) == (partition.task, partition.attempt) => {
                existing.holders.extend(partition.holders);
            }
            Some(existing) if (existing.attempt, existing.task) > (partition.attempt, partition.task) => {}
            _ => drop(self.partitions.insert(number, partition)),
        }
    }

    /// The size in bytes of all partitions that some node holds. Copies are not counted.
    pub fn nbytes(&self) -> u64 {
        self.partitions.values().fold(0, |sum, partition| sum.saturating_add(partition.nbytes))
    }
}
