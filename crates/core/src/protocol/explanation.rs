//! The scheduler's answer to `Explain`. The types extend those of [`explain`](crate::explain), into which they convert.

use serde::{Deserialize, Serialize};

use crate::explain::{Awaited, Explanation, Obstacle, ObstacleKind, Why};
use crate::ids::TaskId;

/// The `resource` of an [`ObstacleKind::InUse`] that needs none of it, for [`ObstacleReason::Avoided`].
const AVOIDED: &str = "avoided";
/// The same for [`ObstacleReason::Quarantined`].
const QUARANTINED: &str = "quarantined";

/// A task's state at this moment, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExplanation {
    /// The task.
    pub task: TaskId,
    /// The name of the task's function; empty if the scheduler does not know it.
    pub name: String,
    /// The state and its reason.
    pub why: StateReason,
}

/// A task's state and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "`Why` describes the fields")]
pub enum StateReason {
    /// A state without obstacles.
    Base(Why),
    /// As [`Why::Queued`].
    Queued { queue_len: u32, next: Option<Awaited>, obstacles: Vec<WorkerObstacle>, more: u32 },
    /// As [`Why::NoWorker`].
    NoWorker { obstacles: Vec<WorkerObstacle>, more: u32 },
}

/// A worker that does not get the task now, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerObstacle {
    /// The worker's name.
    pub worker: String,
    /// The reason.
    pub reason: ObstacleReason,
}

/// The reason why a worker does not get a task now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObstacleReason {
    /// A reason that [`ObstacleKind`] has a variant for.
    Base(ObstacleKind),
    /// The task, or another of its function, has failed on the worker, so this retry waits for other workers first.
    Avoided,
    /// Several tasks in a row have failed on the worker, which gets none for a while.
    Quarantined,
}

impl From<TaskExplanation> for Explanation {
    fn from(TaskExplanation { task, name, why }: TaskExplanation) -> Explanation {
        let convert = |obstacles: Vec<WorkerObstacle>| {
            obstacles
                .into_iter()
                .map(|WorkerObstacle { worker, reason }| Obstacle { worker, what: reason.into() })
                .collect()
        };
        let why = match why {
            StateReason::Base(why) => why,
            StateReason::Queued { queue_len, next, obstacles, more } => {
                Why::Queued { queue_len, next, obstacles: convert(obstacles), more }
            }
            StateReason::NoWorker { obstacles, more } => Why::NoWorker { obstacles: convert(obstacles), more },
        };
        Explanation { task, name, why }
    }
}

impl From<ObstacleKind> for ObstacleReason {
    fn from(kind: ObstacleKind) -> ObstacleReason {
        match kind {
            ObstacleKind::InUse { resource, needed: 0, .. } if resource == AVOIDED => ObstacleReason::Avoided,
            ObstacleKind::InUse { resource, needed: 0, .. } if resource == QUARANTINED => ObstacleReason::Quarantined,
            other => ObstacleReason::Base(other),
        }
    }
}

impl From<ObstacleReason> for ObstacleKind {
    fn from(reason: ObstacleReason) -> ObstacleKind {
        let resource = match reason {
            ObstacleReason::Base(kind) => return kind,
            ObstacleReason::Avoided => AVOIDED,
            ObstacleReason::Quarantined => QUARANTINED,
        };
        ObstacleKind::InUse { resource: resource.to_owned(), needed: 0, left: 0 }
    }
}
