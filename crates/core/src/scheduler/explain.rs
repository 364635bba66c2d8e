//! Answers `Explain` requests: why a task is in its current state.

use crate::explain::{Awaited, Explanation, NAMED_MAX, ObstacleKind, Why};
use crate::ids::{JobId, TaskId};
use crate::protocol::{ObstacleReason, StateReason, TaskExplanation, WorkerObstacle};

use super::Scheduler;
use super::classes::ClassId;
use super::cluster_state::ClusterState;
use super::job_queues::JobQueues;
use super::pool::{LoadLevel, PoolSlot, PoolWorker};
use super::record::{ProcessingPhase, QueueId, SchedulerTask, StateData};
use super::transitions::is_queued;

impl Scheduler {
    /// Explains a task's state: the inputs or workers that it waits for, or the worker that has it. The cost grows with
    /// the number of inputs, and with that of workers if the task is queued.
    pub fn explain(&self, task: TaskId) -> Explanation {
        self.explain_task(task).into()
    }

    /// As [`Scheduler::explain`], in the form that is sent to clients.
    pub(super) fn explain_task(&self, task: TaskId) -> TaskExplanation {
        let Some(record) = self.cluster.jobs.get(task) else {
            let is_backlogged = self.admission.contains_task(task);
            let why = if is_backlogged { Why::Kept { tasks_max: self.admission.tasks_max } } else { Why::Forgotten };
            return TaskExplanation { task, name: String::new(), why: StateReason::Base(why) };
        };
        TaskExplanation {
            task,
            name: self.cluster.kinds.name(record.kind),
            why: self.cluster.state_reason(task, record),
        }
    }
}

impl ClusterState {
    fn state_reason(&self, task: TaskId, record: &SchedulerTask) -> StateReason {
        StateReason::Base(match &record.state {
            StateData::Released => Why::Released,
            StateData::Waiting { .. } | StateData::AwaitingResend => {
                let (inputs, more) = self.missing_inputs(task, record);
                Why::Waiting { inputs, more }
            }
            StateData::Queued { queue_id } => {
                let (obstacles, more) = self.obstacles(record);
                let queue_len = self.queue(*queue_id).map_or(0, |queue| queue.len() as u32);
                return StateReason::Queued { queue_len, next: self.queue_head(*queue_id, task.job), obstacles, more };
            }
            StateData::NoWorker => {
                let (obstacles, more) = self.obstacles(record);
                return StateReason::NoWorker { obstacles, more };
            }
            StateData::Processing { worker, phase, .. } => self.explain_processing(task, record, *worker, *phase),
            StateData::Memory { nbytes, holders } => {
                let names =
                    holders.iter().filter_map(|slot| self.pool.get(*slot)).map(|worker| worker.info.name.clone());
                Why::Memory { workers: names.collect(), nbytes: *nbytes }
            }
            StateData::Erred { failure } => Why::Erred((**failure).clone()),
        })
    }

    fn explain_processing(&self, task: TaskId, record: &SchedulerTask, slot: PoolSlot, phase: ProcessingPhase) -> Why {
        let worker = self.pool.get(slot);
        Why::Processing {
            worker: worker.map_or_else(String::new, |worker| worker.info.name.clone()),
            attempt: record.attempt,
            processing: worker.map_or(0, |worker| worker.processing.len() as u32),
            nthreads: worker.map_or(0, PoolWorker::nthreads),
            inputs: self.missing_inputs(task, record).0,
            is_suspended: phase == ProcessingPhase::Suspended,
            is_stolen: matches!(phase, ProcessingPhase::StealRequested { .. }),
        }
    }

    fn describe_task(&self, task: TaskId) -> Option<Awaited> {
        let record = self.jobs.get(task)?;
        Some(Awaited { task, name: self.kinds.name(record.kind), state: record.state.view() })
    }

    /// The first inputs that are not in memory, and the number of those omitted.
    fn missing_inputs(&self, task: TaskId, record: &SchedulerTask) -> (Vec<Awaited>, u32) {
        let mut missing: Vec<u32> = record.inputs.to_vec();
        missing.sort_unstable();
        missing.dedup();
        let is_missing =
            |index: &u32| self.jobs.get(TaskId::new(task.job, *index)).is_none_or(|record| !record.state.is_memory());
        missing.retain(is_missing);
        let listed =
            missing.iter().take(NAMED_MAX).filter_map(|index| self.describe_task(TaskId::new(task.job, *index)));
        (listed.collect(), missing.len().saturating_sub(NAMED_MAX) as u32)
    }

    fn queue(&self, queue_id: QueueId) -> Option<&JobQueues> {
        match queue_id {
            QueueId::Roots => Some(&self.roots),
            QueueId::Worker(slot) => self.pool.get(slot).map(|worker| &worker.queue),
            QueueId::Class(class) => self.classes.get(class).map(|class| &class.queue),
        }
    }

    fn queue_head(&self, queue_id: QueueId, job: JobId) -> Option<Awaited> {
        self.describe_task(self.queue(queue_id)?.first_of(job, |task| is_queued(&self.jobs, queue_id, task))?)
    }

    /// Why each worker is not assigned a ready task, and the number of workers omitted. Eligible workers come first.
    fn obstacles(&self, record: &SchedulerTask) -> (Vec<WorkerObstacle>, u32) {
        let mut obstacles: Vec<WorkerObstacle> = self
            .pool
            .iter()
            .map(|(slot, worker)| WorkerObstacle {
                worker: worker.info.name.clone(),
                reason: self.obstacle(record.class, slot, worker),
            })
            .collect();
        obstacles.sort_by_key(|obstacle| {
            matches!(
                obstacle.reason,
                ObstacleReason::Base(ObstacleKind::Restricted | ObstacleKind::Lacks { .. } | ObstacleKind::Retiring)
            )
        });
        // However many workers are busy, the explanation shows that others are idle because of their build.
        let is_idle = |obstacle: &WorkerObstacle| matches!(&obstacle.reason, ObstacleReason::Base(kind) if kind.is_idle_other_build());
        if let Some(position) = obstacles.iter().position(is_idle).filter(|position| *position >= NAMED_MAX) {
            obstacles.swap(position, NAMED_MAX - 1);
        }
        let more = obstacles.len().saturating_sub(NAMED_MAX) as u32;
        obstacles.truncate(NAMED_MAX);
        (obstacles, more)
    }

    fn obstacle(&self, class_id: ClassId, slot: PoolSlot, worker: &PoolWorker) -> ObstacleReason {
        use ObstacleReason::Base;
        let class = self.classes.get(class_id);
        let is_avoided = class.is_some_and(|class| class.is_only_avoided(worker));
        if let Some(class) = class {
            if let Some(function) = class.needs.lacking_in(&worker.build, &self.kinds) {
                return Base(ObstacleKind::Lacks { resource: function, needed: 0, total: 0 });
            }
            for (name, needed) in &class.requirements.resources {
                let total = worker.total_amount(name);
                if total < Some(*needed) {
                    let total = total.map_or(0, |total| total.0);
                    return Base(ObstacleKind::Lacks { resource: name.clone(), needed: needed.0, total });
                }
            }
            if !class.needs.client.is_empty() && class.permits(&worker.info) {
                if worker.is_retiring {
                    return Base(ObstacleKind::Retiring);
                }
                if class.excludes_build_of(worker) {
                    return Base(ObstacleKind::other_build(worker.load_level() == LoadLevel::Idle));
                }
            }
            if !class.is_eligible(slot) && !is_avoided {
                return Base(ObstacleKind::Restricted);
            }
        }
        if worker.is_retiring {
            return Base(ObstacleKind::Retiring);
        }
        if worker.status.paused {
            return Base(ObstacleKind::Paused);
        }
        if let Some(class) = class {
            for (name, needed) in &class.requirements.resources {
                if !worker.has_free_resource(name, &class.requirements.resources) {
                    let left = worker.free_amount(name);
                    return Base(ObstacleKind::InUse { resource: name.clone(), needed: needed.0, left: left.0 });
                }
            }
        }
        if worker.is_quarantined {
            return ObstacleReason::Quarantined;
        }
        if is_avoided {
            return ObstacleReason::Avoided;
        }
        if worker.load_level() == LoadLevel::Idle {
            return Base(ObstacleKind::Free);
        }
        Base(ObstacleKind::Full { processing: worker.processing.len() as u32, occupancy_us: worker.occupancy_us })
    }
}
