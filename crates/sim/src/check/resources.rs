//! Resource and placement checks: no node exceeds its resources, counting cancelled tasks that still run, and a
//! restricted task runs only on allowed workers.

use std::collections::BTreeMap;

use starling_core::ids::WorkerId;
use starling_core::scheduler::Scheduler;
use starling_core::spec::{Requirements, Resources};
use starling_core::wire::{Assignment, WorkerInfo};

use crate::plan::has_resources;

/// Fails if the tasks on a node's threads need more than its resources.
pub(crate) fn check_threads<'a>(
    number: u8,
    resources: &Resources,
    running: impl Iterator<Item = &'a Requirements>,
) -> Result<(), String> {
    let mut used: BTreeMap<&String, u64> = BTreeMap::new();
    for (name, amount) in running.flat_map(|requirements| &requirements.resources) {
        *used.entry(name).or_default() += amount.0;
    }
    for (name, used) in used {
        let capacity = resources.get(name).map_or(0, |amount| amount.0);
        if used > capacity {
            return Err(format!("node {number} uses {used} of {name} and has {capacity}"));
        }
    }
    Ok(())
}

/// Fails if the assignment violates the task's requirements. Loose worker restrictions are void if the task
/// `may_avoid_workers`, because it has failed before or follows its client's build.
pub(crate) fn check_assignment(
    scheduler: &Scheduler,
    worker: WorkerId,
    assignment: &Assignment,
    may_avoid_workers: bool,
) -> Result<(), String> {
    let Some(requirements) = assignment.requirements.as_deref() else { return Ok(()) };
    let task = assignment.task;
    let Some(view) = scheduler.worker(worker) else { return Err(format!("{task} was assigned to an unknown worker")) };
    if !has_resources(&view.info.resources, requirements) {
        return Err(format!("{task} needs more than {worker:?} has"));
    }
    if requirements.workers.is_empty() || matches_worker_restriction(&view.info, requirements) {
        return Ok(());
    }
    let could_run = |info: &WorkerInfo| {
        matches_worker_restriction(info, requirements) && has_resources(&info.resources, requirements)
    };
    if requirements.allow_other_workers
        && (may_avoid_workers || !scheduler.workers().iter().any(|view| could_run(&view.info)))
    {
        return Ok(());
    }
    Err(format!("{task} is restricted to {:?} and was assigned to {}", requirements.workers, view.info.name))
}

fn matches_worker_restriction(info: &WorkerInfo, requirements: &Requirements) -> bool {
    let is_match = |name: &String| *name == info.name || *name == info.host || info.node.has_prefix(name);
    requirements.workers.iter().any(is_match)
}
