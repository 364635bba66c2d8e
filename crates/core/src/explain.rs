//! The result of `explain`: why a task is in its current state, and how that is displayed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::allocation::CORES;
use crate::failure::TaskFailure;
use crate::ids::{Attempt, TaskId};
use crate::protocol::ObstacleReason;
use crate::task_state::TaskState;

/// The maximum number of inputs or workers that an explanation lists. The rest are only counted.
pub const NAMED_MAX: usize = 16;

/// The `resource` of an [`ObstacleKind::Lacks`] for a worker of another build than the client's. Its `total` is 1 if the
/// worker is idle. Clients of protocol 15 display it like a missing function.
const CLIENT_BUILD: &str = "the client's build";

/// A task's state at this moment, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The task.
    pub task: TaskId,
    /// The name of the task's function; empty if the scheduler does not know it.
    pub name: String,
    /// The state and its reason.
    pub why: Why,
}

/// An unfinished dependency of a task, or the task at the head of its queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Awaited {
    /// The task.
    pub task: TaskId,
    /// The name of the task's function.
    pub name: String,
    /// The task's state.
    pub state: TaskState,
}

/// A worker to which the task cannot be assigned now, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// The worker's name.
    pub worker: String,
    /// The reason.
    pub what: ObstacleKind,
}

/// The reason why a worker does not get a task now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObstacleKind {
    /// The worker is saturated.
    Full {
        /// The number of tasks that the worker has.
        processing: u32,
        /// The expected run time of these tasks, in microseconds.
        occupancy_us: u64,
    },
    /// The task is restricted to other workers.
    Restricted,
    /// The worker's total amount of a resource is less than the task needs.
    Lacks {
        /// The resource's name.
        resource: String,
        /// The amount that the task needs, in thousandths.
        needed: u64,
        /// The amount that the worker has in all, in thousandths.
        total: u64,
    },
    /// Running tasks use a resource that the task needs.
    ///
    /// If `needed` is 0, failures keep the task from the worker for a while, and `resource` is the reason: `avoided` by
    /// this retry, or `quarantined`.
    InUse {
        /// The resource's name.
        resource: String,
        /// The amount that the task needs, in thousandths.
        needed: u64,
        /// The amount that is free on the worker, in thousandths.
        left: u64,
    },
    /// The worker is short of memory.
    Paused,
    /// The worker is retiring.
    Retiring,
    /// There is no obstacle: the worker is about to get a task.
    Free,
}

impl ObstacleKind {
    /// The obstacle of a worker that could run the task, if no worker had the client's build.
    pub(crate) fn other_build(is_idle: bool) -> ObstacleKind {
        ObstacleKind::Lacks { resource: CLIENT_BUILD.to_owned(), needed: 0, total: is_idle.into() }
    }

    /// True if the worker is idle, and gets no task only because of its build.
    pub(crate) fn is_idle_other_build(&self) -> bool {
        *self == ObstacleKind::other_build(true)
    }

    /// True if the obstacle is due to recent failures on the worker. It ends by itself.
    pub fn is_suspicion(&self) -> bool {
        matches!(self.clone().into(), ObstacleReason::Avoided | ObstacleReason::Quarantined)
    }
}

/// A task's state and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// The scheduler does not know the task: it was never submitted, or all clients have released it.
    Forgotten,
    /// Backlogged: the task waits in its client's backlog, because the scheduler has reached its task limit.
    Kept {
        /// The maximum number of tasks that the scheduler may know.
        tasks_max: u64,
    },
    /// Nobody needs the task now. Its description is kept because the task may have to be recomputed.
    Released,
    /// The task waits for inputs.
    Waiting {
        /// The unfinished inputs.
        inputs: Vec<Awaited>,
        /// The number of unfinished inputs that are not named.
        more: u32,
    },
    /// The task is ready, but no worker has free capacity.
    Queued {
        /// The number of tasks in the same queue.
        queue_len: u32,
        /// The task that will leave the queue next.
        next: Option<Awaited>,
        /// The workers that do not get the task, with the reason for each.
        obstacles: Vec<Obstacle>,
        /// The number of workers that are not named.
        more: u32,
    },
    /// The task is ready, but no connected worker may run it.
    NoWorker {
        /// The workers, each with the reason why it may not run the task; empty if there are no workers.
        obstacles: Vec<Obstacle>,
        /// The number of workers that are not named.
        more: u32,
    },
    /// The task is assigned to a worker.
    Processing {
        /// The worker's name.
        worker: String,
        /// The number of this attempt.
        attempt: Attempt,
        /// The number of tasks that the worker has, this one included.
        processing: u32,
        /// The number of tasks that the worker runs concurrently.
        nthreads: u32,
        /// The inputs that the same worker computes first.
        inputs: Vec<Awaited>,
        /// True if the task waits for tasks that it has submitted itself.
        is_suspended: bool,
        /// True if a steal request for the task is pending.
        is_stolen: bool,
    },
    /// The task has finished.
    Memory {
        /// The workers that hold the output.
        workers: Vec<String>,
        /// The output's size in bytes.
        nbytes: u64,
    },
    /// The task has failed.
    Erred(TaskFailure),
}

impl fmt::Display for Explanation {
    /// Writes several human-readable lines, without a trailing newline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() {
            write!(f, "task {}", self.task)?;
        } else {
            write!(f, "task {} ({})", self.name, self.task)?;
        }
        match &self.why {
            Why::Forgotten => {
                write!(f, " is not known: it was never submitted, or all clients that held its result have released it")
            }
            Why::Kept { tasks_max } => write!(
                f,
                " was submitted and is backlogged: the scheduler has reached its limit of {tasks_max} tasks \
                 (--tasks-max), and admits more when some are released"
            ),
            Why::Released => write!(f, " is released: its output is not needed now"),
            Why::Waiting { inputs, more: 0 } if inputs.is_empty() => {
                write!(f, " is on no worker, and waits for its client to send it")
            }
            Why::Waiting { inputs, more } => {
                write!(f, " waits for {} inputs:", inputs.len() as u64 + u64::from(*more))?;
                write_inputs(f, inputs, *more)
            }
            Why::Queued { queue_len, next, obstacles, more } => {
                let has_suspects = obstacles.iter().any(|obstacle| obstacle.what.is_suspicion());
                let verb_phrase = if obstacles.iter().any(|obstacle| obstacle.what.is_idle_other_build()) {
                    "of the client's build takes it now"
                } else if has_suspects {
                    "takes it now"
                } else {
                    "has capacity for it"
                };
                write!(f, " is queued: its inputs are there, and no worker {verb_phrase}")?;
                write!(f, "\n  {queue_len} tasks are in its queue")?;
                if let Some(next) = next {
                    write!(f, "; the next is {next}")?;
                }
                write_obstacles(f, obstacles, *more)
            }
            Why::NoWorker { obstacles, more: _ } if obstacles.is_empty() => {
                write!(f, " could run, but there is no worker: start a node with `--join ADDRESS`")
            }
            Why::NoWorker { obstacles, more } => {
                write!(f, " could run, but no worker may run it:")?;
                write_obstacles(f, obstacles, *more)
            }
            Why::Processing { worker, attempt, processing, nthreads, inputs, is_suspended, is_stolen } => {
                write!(f, " is assigned to worker {worker}, attempt {}", attempt.number())?;
                if *is_suspended {
                    write!(f, ", and waits for tasks that it has submitted itself")?;
                } else if processing > nthreads {
                    write!(f, "; the worker runs {nthreads} tasks at once and has {processing}")?;
                }
                if *is_stolen {
                    write!(f, "; it is being stolen, because another worker is idle")?;
                }
                if !inputs.is_empty() {
                    write!(f, "\n  the same worker computes its inputs first:")?;
                    write_inputs(f, inputs, 0)?;
                }
                Ok(())
            }
            Why::Memory { workers, nbytes } => {
                write!(f, " is done: {nbytes} bytes on {}", workers.join(", "))
            }
            Why::Erred(failure) => write!(f, " has failed: {failure}"),
        }
    }
}

fn write_inputs(f: &mut fmt::Formatter<'_>, inputs: &[Awaited], more: u32) -> fmt::Result {
    inputs.iter().try_for_each(|input| write!(f, "\n  {input}"))?;
    write_more(f, more)
}

fn write_obstacles(f: &mut fmt::Formatter<'_>, obstacles: &[Obstacle], more: u32) -> fmt::Result {
    obstacles.iter().try_for_each(|obstacle| write!(f, "\n  {}: {}", obstacle.worker, obstacle.what))?;
    write_more(f, more)
}

fn write_more(f: &mut fmt::Formatter<'_>, more: u32) -> fmt::Result {
    if more == 0 { Ok(()) } else { write!(f, "\n  and {more} more") }
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}), which is {}", self.name, self.task, self.state)
    }
}

impl fmt::Display for ObstacleKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use crate::spec::Amount;
        let reason = ObstacleReason::from(self.clone());
        match self {
            ObstacleKind::Full { processing, occupancy_us } => {
                write!(f, "has {processing} tasks, which are expected to take {} ms", occupancy_us / 1000)
            }
            ObstacleKind::Restricted => write!(f, "is not one of the workers that the task is restricted to"),
            ObstacleKind::Lacks { resource, needed: 0, total } if resource == CLIENT_BUILD => {
                let state = if *total > 0 { "is idle, but runs" } else { "runs" };
                write!(f, "{state} another build than the client: the task waits for a worker of the client's build")
            }
            ObstacleKind::Lacks { resource, needed: 0, .. } => {
                write!(f, "does not run {resource}, which the task needs")
            }
            ObstacleKind::Lacks { resource, total: 0, .. } if resource == CORES => {
                write!(f, "cannot run a task with cores, because it or the scheduler is of an earlier release")
            }
            ObstacleKind::Lacks { resource, needed, total } if resource == CORES => {
                write!(f, "has {} threads, and the task takes {} cores", Amount(*total), Amount(*needed))
            }
            ObstacleKind::Lacks { resource, needed, total } => {
                write!(f, "has {} of the resource {resource}, and the task takes {}", Amount(*total), Amount(*needed))
            }
            _ if reason == ObstacleReason::Avoided => write!(
                f,
                "has failed this task or another of its function, and gets it only after a wait for the other workers"
            ),
            _ if reason == ObstacleReason::Quarantined => {
                write!(f, "has failed several tasks in a row, and is quarantined for up to 30 s")
            }
            ObstacleKind::InUse { resource, needed, left } => {
                let (left, needed) = (Amount(*left), Amount(*needed));
                write!(f, "has {left} of the resource {resource} left, and the task takes {needed}")
            }
            ObstacleKind::Paused => write!(f, "is paused, because its memory is low"),
            ObstacleKind::Retiring => write!(f, "is retiring"),
            ObstacleKind::Free => write!(f, "has free capacity: it is about to get a task"),
        }
    }
}
