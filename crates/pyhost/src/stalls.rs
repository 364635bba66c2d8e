//! Diagnoses why a client's tasks cannot start, for the warnings of `python/starling/_diagnostics/stalls.py`.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};
use starling_client::{Cluster, Scope};
use starling_core::explain::{Awaited, Explanation, Obstacle, ObstacleKind, Why};
use starling_core::ids::TaskId;
use starling_core::task_state::TaskState;
use starling_runtime::task::ClientError;

/// The maximum number of tasks that one search visits.
const VISITS_MAX: usize = 20_000;
/// The largest number of workers that a reason names.
const NAMED_WORKERS_MAX: usize = 3;

/// A task that cannot start until somebody changes the cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Stall {
    /// The client's number of that task, or of one that depends on it.
    number: u64,
    /// The name of its function.
    name: String,
    /// Identical for all tasks that are blocked in the same way.
    reason: String,
    /// The number of suspended tasks that could still free what it needs.
    suspended: usize,
}

/// Whether the workers are running any task.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Activity {
    /// A task has a slot, or is about to get one.
    Busy,
    /// No task has a slot. A suspended task may be blocked, or may have seceded and still be running.
    Idle { suspended: usize },
}

impl From<Activity> for Value {
    fn from(activity: Activity) -> Value {
        match activity {
            Activity::Busy => Value::Null,
            Activity::Idle { suspended } => json!({ "suspended": suspended }),
        }
    }
}

/// Finds the stalls that block these tasks, which are given with their client numbers.
pub(crate) async fn find(cluster: &Cluster, tasks: Vec<(u64, TaskId)>) -> Result<Vec<Stall>, ClientError> {
    let (mut visited, mut stalls, mut activity) = (BTreeSet::new(), Vec::new(), None);
    for (number, task) in tasks {
        let Some(Explanation { name, why, .. }) = first_blocker(cluster, task, &mut visited).await else { continue };
        let Some(reason) = stall_reason(&why) else { continue };
        // Running tasks may free what the task needs, unless no worker has it at all.
        let suspended = if matches!(why, Why::NoWorker { .. }) {
            0
        } else {
            if activity.is_none() {
                activity = Some(is_idle(cluster).await?);
            }
            let Some(Activity::Idle { suspended }) = activity else { continue };
            suspended
        };
        stalls.push(Stall { number, name, reason, suspended });
    }
    Ok(stalls)
}

/// Finds out whether every task on a worker is suspended or lacks inputs.
pub(crate) async fn is_idle(cluster: &Cluster) -> Result<Activity, ClientError> {
    let mut suspended = 0;
    for (task, _) in cluster.processing(Scope::All).await?.into_values().flatten() {
        match cluster.explain_task(task).await?.why {
            Why::Processing { is_suspended: true, .. } => suspended += 1,
            Why::Processing { inputs, .. } if !inputs.is_empty() => {}
            _ => return Ok(Activity::Busy),
        }
    }
    Ok(Activity::Idle { suspended })
}

/// Follows unfinished dependencies to a task that has none. `None` if the search reaches a visited task.
async fn first_blocker(cluster: &Cluster, mut task: TaskId, visited: &mut BTreeSet<TaskId>) -> Option<Explanation> {
    while visited.len() < VISITS_MAX && visited.insert(task) {
        // A task that could not be submitted reports its own error.
        let explanation = cluster.explain_task(task).await.ok()?;
        let (Why::Waiting { inputs, .. } | Why::Processing { inputs, .. }) = &explanation.why else {
            return Some(explanation);
        };
        let rank = |input: &&Awaited| (input.state != TaskState::NoWorker, input.state == TaskState::Processing);
        let Some(input) = inputs.iter().min_by_key(rank) else { return Some(explanation) };
        task = input.task;
    }
    None
}

/// `None` if the task will start by itself.
fn stall_reason(why: &Why) -> Option<String> {
    let is_temporary = |obstacle: &Obstacle| {
        matches!(obstacle.what, ObstacleKind::Free | ObstacleKind::Full { .. }) || obstacle.what.is_suspicion()
    };
    match why {
        // Python reports a cluster without workers, since only it knows whether some are being started.
        Why::NoWorker { obstacles, .. } | Why::Queued { obstacles, .. } if obstacles.is_empty() => None,
        Why::NoWorker { obstacles, more } => Some(format!(
            "no worker may run it ({}): start a worker that fits, or cancel the task",
            describe(obstacles, *more)
        )),
        Why::Queued { obstacles, more, .. } if !obstacles.iter().any(is_temporary) => Some(format!(
            "no worker has capacity for it ({}): add a worker, or release the results that fill the workers",
            describe(obstacles, *more)
        )),
        Why::Kept { tasks_max } => Some(format!(
            "the scheduler has reached its limit of {tasks_max} tasks: release futures, or start it with a larger \
             --tasks-max"
        )),
        Why::Waiting { .. } => Some(
            "it is a scattered value that no worker has taken: check `workers` of the scatter, and that its client \
             is running"
                .to_owned(),
        ),
        _ => None,
    }
}

fn describe(obstacles: &[Obstacle], more: u32) -> String {
    let mut parts: Vec<String> = obstacles
        .iter()
        .take(NAMED_WORKERS_MAX)
        .map(|obstacle| format!("{} {}", obstacle.worker, obstacle.what))
        .collect();
    let omitted = obstacles.len() - parts.len() + more as usize;
    parts.extend((omitted > 0).then(|| format!("and {omitted} more")));
    parts.join("; ")
}
