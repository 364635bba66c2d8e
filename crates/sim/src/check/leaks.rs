//! Leak check: once all results are released, no task or output remains on the scheduler or any node.

use starling_core::ids::TaskId;
use starling_core::scheduler::Scheduler;

use crate::node::SimNode;

/// Fails if the scheduler or a node still has a task or an output. Orphans, which are scattered values never reported
/// to the scheduler, may remain.
pub(crate) fn check(
    scheduler: &Scheduler,
    nodes: &[SimNode],
    is_orphan: impl Fn(TaskId) -> bool,
) -> Result<(), String> {
    let remaining = scheduler.counts();
    if remaining.total() > 0 {
        return Err(format!("the scheduler still knows tasks: {remaining:?}"));
    }
    for view in scheduler.workers() {
        if view.processing + view.queued + view.outputs > 0 || view.nbytes + view.occupancy_us > 0 {
            return Err(format!("the scheduler still counts tasks or data of a worker: {view:?}"));
        }
    }
    nodes.iter().try_for_each(|node| check_node(node, &is_orphan))
}

fn check_node(node: &SimNode, is_orphan: impl Fn(TaskId) -> bool) -> Result<(), String> {
    let (number, machine) = (node.number(), node.machine());
    if let Some(task) = node.store.keys().find(|task| !is_orphan(**task)) {
        return Err(format!("node {number} still stores {task}; known to its machine: {}", machine.holds(*task)));
    }
    if let Some((task, _)) = machine.has_what().into_iter().find(|(task, _)| !is_orphan(*task)) {
        return Err(format!("the machine of node {number} still lists {task}"));
    }
    if machine.input_sets_len() > 0 {
        return Err(format!("node {number} still knows an input set"));
    }
    let (assigned, executing) = (machine.assignments_len(), machine.executing_len());
    if assigned + executing + machine.fetches_len() + node.threads_len() > 0 {
        return Err(format!("node {number} still has {assigned} assignments and runs {executing}"));
    }
    Ok(())
}
