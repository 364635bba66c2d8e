//! Convergence of data locations: at quiescence the scheduler knows exactly which outputs each node holds, and every
//! node's data-location registry knows where the listed outputs are.

use std::collections::BTreeSet;

use starling_core::ids::{NodeId, TaskId};
use starling_core::registry::{DataName, DataPartition};
use starling_core::scheduler::Scheduler;
use starling_core::wire::KeptName;

use crate::node::SimNode;

/// Checks that the scheduler and the nodes agree. Returns the number of copies. Orphans, which are scattered values
/// never reported to the scheduler, are ignored.
pub(crate) fn check(
    scheduler: &Scheduler,
    nodes: &[SimNode],
    is_orphan: impl Fn(TaskId) -> bool,
) -> Result<u64, String> {
    let mut matching = 0;
    for node in nodes {
        let Some(worker) = node.registration else { continue };
        let listed: BTreeSet<TaskId> = scheduler.has_what(worker).into_iter().collect();
        let stored = node.machine().has_what().into_iter().map(|(task, _)| task);
        let stored: BTreeSet<TaskId> = stored.filter(|task| !task.is_part() && !is_orphan(*task)).collect();
        // A client may announce a value that the node has refused.
        let is_scattered = |task: TaskId| scheduler.explain(task).name == "scattered value";
        let missing = listed.iter().find(|task| !stored.contains(task) && !is_orphan(**task) && !is_scattered(**task));
        if let Some(task) = missing {
            return Err(format!("the scheduler lists {task} on node {}, which does not hold it", node.number()));
        }
        if let Some(task) = stored.iter().find(|task| !listed.contains(task)) {
            return Err(format!("node {} holds {task}, which the scheduler does not list there", node.number()));
        }
        matching += stored.len() as u64;
    }
    Ok(matching)
}

/// Fails unless the registries of all running nodes agree with each other and with the nodes' data. Returns the number
/// of listed outputs.
pub(crate) fn check_registries(nodes: &[SimNode]) -> Result<u64, String> {
    let live_nodes: Vec<&SimNode> = nodes.iter().filter(|node| node.is_alive).collect();
    let Some(first) = live_nodes.first() else { return Ok(0) };
    let sets = first.registry.data_sets();
    if let Some(other) = live_nodes.iter().find(|node| node.registry.data_sets() != sets) {
        return Err(format!("the nodes {} and {} disagree on data locations", first.number(), other.number()));
    }
    let mut matching = 0;
    for DataPartition { task, attempt, holders, .. } in sets.iter().flat_map(|set| set.partitions.values()) {
        let has_output = |holder: &&NodeId| {
            live_nodes.iter().any(|candidate| candidate.id() == **holder && candidate.machine().holds(*task))
        };
        if let Some(holder) = holders.iter().find(|holder| !has_output(holder)) {
            return Err(format!(
                "the registries list {task}, attempt {attempt:?}, on {holder}, which does not hold it"
            ));
        }
        matching += 1;
    }
    Ok(matching)
}

/// Fails unless every node knows the location of this output of a persisted ("kept") result.
pub(crate) fn check_placement(
    nodes: &[SimNode],
    name: &KeptName,
    output_index: u32,
    task: TaskId,
) -> Result<(), String> {
    let name = DataName::Kept(name.clone());
    for node in nodes.iter().filter(|node| node.is_alive) {
        let sets = node.registry.data_sets();
        let set = sets.iter().find(|set| set.name == name);
        if set.and_then(|set| set.partitions.get(&output_index)).is_none_or(|partition| partition.task != task) {
            return Err(format!(
                "node {} does not know where {task} is, output {output_index} of {name:?}",
                node.number()
            ));
        }
    }
    Ok(())
}
