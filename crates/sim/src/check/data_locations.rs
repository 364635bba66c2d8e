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
    let mut agreed = 0;
    for node in nodes {
        let Some(worker) = node.registration else { continue };
        let believed: BTreeSet<TaskId> = scheduler.has_what(worker).into_iter().collect();
        let held = node.machine().has_what().into_iter().map(|(task, _)| task);
        let held: BTreeSet<TaskId> = held.filter(|task| !task.is_part() && !is_orphan(*task)).collect();
        // A client may announce a value that the node has refused.
        let is_put = |task: TaskId| scheduler.explain(task).name == "scattered value";
        let missing = believed.iter().find(|task| !held.contains(task) && !is_orphan(**task) && !is_put(**task));
        if let Some(task) = missing {
            return Err(format!("the scheduler lists {task} on node {}, which does not hold it", node.number()));
        }
        if let Some(task) = held.iter().find(|task| !believed.contains(task)) {
            return Err(format!("node {} holds {task}, which the scheduler does not list there", node.number()));
        }
        agreed += held.len() as u64;
    }
    Ok(agreed)
}

/// Fails unless the registries of all running nodes agree with each other and with the nodes' data. Returns the number
/// of listed outputs.
pub(crate) fn check_registries(nodes: &[SimNode]) -> Result<u64, String> {
    let there: Vec<&SimNode> = nodes.iter().filter(|node| node.is_alive).collect();
    let Some(first) = there.first() else { return Ok(0) };
    let sets = first.registry.data_sets();
    if let Some(other) = there.iter().find(|node| node.registry.data_sets() != sets) {
        return Err(format!("the nodes {} and {} know of different data", first.number(), other.number()));
    }
    let mut agreed = 0;
    for DataPartition { task, attempt, holders, .. } in sets.iter().flat_map(|set| set.partitions.values()) {
        let has_it = |holder: &&NodeId| there.iter().any(|it| it.id() == **holder && it.machine().holds(*task));
        if let Some(holder) = holders.iter().find(|holder| !has_it(holder)) {
            return Err(format!(
                "the registries list {task}, attempt {attempt:?}, on {holder}, which does not hold it"
            ));
        }
        agreed += 1;
    }
    Ok(agreed)
}

/// Fails unless every node knows the location of output number `place` of these kept results.
pub(crate) fn check_placement(nodes: &[SimNode], name: &KeptName, place: u32, task: TaskId) -> Result<(), String> {
    let name = DataName::Kept(name.clone());
    for node in nodes.iter().filter(|node| node.is_alive) {
        let sets = node.registry.data_sets();
        let set = sets.iter().find(|set| set.name == name);
        if set.and_then(|set| set.partitions.get(&place)).is_none_or(|partition| partition.task != task) {
            return Err(format!("node {} does not know where {task} is, output {place} of {name:?}", node.number()));
        }
    }
    Ok(())
}
