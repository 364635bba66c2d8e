//! Decides about tasks for which the workers have only [other bodies](super::client_builds) than their client.
//!
//! Such a task fails with the name of its function, once the builds of the workers have stopped changing. The exception
//! is a *stored* task, which belongs to a detached job, a data set or a fire-and-forget call. If a deploy has removed
//! the client's body, a stored task continues with the new one, since its client cannot submit it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{JobId, TaskId, Time};
use crate::protocol::Outputs;
use crate::spec::TaskSpec;

use super::Scheduler;
use super::builds::{Build, BuildNeeds};
use super::classes::{Class, ClassId};
use super::cluster_state::ClusterState;
use super::persisted_outputs::ancestors;
use super::stranded::{REVIEW_INTERVAL_US, SETTLING_US};
use super::transitions::is_unrunnable;

/// The maximum number of departed builds that a job remembers. It keeps the earliest, which are closest to its own.
const DEPARTED_BUILDS_MAX: usize = 16;

/// The times at which tasks with edited functions are examined.
#[derive(Debug, Default)]
pub(super) struct RefusalTimers {
    /// No task fails before this time, since a worker with the client's body may be about to join.
    settles_at: Time,
    review_at: Time,
}

impl RefusalTimers {
    /// Notes that a build has appeared among the workers, or has vanished.
    pub(super) fn postpone(&mut self, now: Time) {
        self.settles_at = Time(now.0.saturating_add(SETTLING_US));
    }
}

/// The evidence that a job has lived through a deploy.
#[derive(Debug, Default)]
pub(super) struct DeployHistory {
    /// The distinct builds of the workers that have left, or begun to retire, since the job was opened.
    departed: Vec<Arc<Build>>,
    /// The highest index of the job's tasks from the ledger. The workers of earlier terms are not known.
    last_restored: Option<u32>,
}

impl DeployHistory {
    /// Notes that these tasks of the job were stored in an earlier term.
    pub(super) fn note_restored(&mut self, tasks: &[TaskSpec]) {
        self.last_restored = self.last_restored.max(tasks.iter().map(|spec| spec.task.index).max());
    }

    /// True if a worker that is gone may have met the needs of the task with this index.
    fn has_lost_worker_for(&self, index: u32, needs: &BuildNeeds) -> bool {
        let met_needs = |build: &Arc<Build>| needs.are_met_by(build) && needs.client.edited_in(build).is_none();
        self.last_restored.is_some_and(|last| index <= last) || self.departed.iter().any(met_needs)
    }
}

impl Scheduler {
    /// Fails or releases the tasks that only other bodies keep from running. Called on each tick.
    pub(super) fn review_edited_tasks(&mut self, effects: &mut Outputs) {
        let ClusterState { now, refusals, unrunnable, .. } = &mut self.cluster;
        if *now < refusals.review_at || unrunnable.is_empty() || self.recovery.is_in_progress {
            return;
        }
        refusals.review_at = Time(now.0.saturating_add(REVIEW_INTERVAL_US));
        let has_settled = *now >= refusals.settles_at;
        let causes = self.cluster.refusal_causes();
        if causes.is_empty() {
            return;
        }
        let jobs: BTreeSet<JobId> = self.cluster.blocked_tasks(&causes).iter().map(|task| task.job).collect();
        let mut has_released_tasks = false;
        for job in jobs {
            has_released_tasks |= self.cluster.stop_comparing_stored_tasks(job, &causes);
        }
        if has_released_tasks {
            // The ids of classes may have been reused, so the remaining tasks wait for the next review.
            return self.cluster.retry_unrunnable();
        }
        if !has_settled {
            return;
        }
        for task in self.cluster.blocked_tasks(&causes) {
            let Some(record) = self.cluster.jobs.get(task) else { continue };
            let Some(cause) = causes.get(&record.class).cloned() else { continue };
            let failure = TaskFailure { task, name: self.cluster.kinds.name(record.kind), node: None, cause };
            self.fail(task, Arc::new(failure), effects);
        }
    }
}

impl ClusterState {
    /// Notes that a worker of this build takes no more tasks.
    pub(super) fn note_departure(&mut self, build: &Arc<Build>) {
        for id in self.jobs.iter().map(|(id, _)| id).collect::<Vec<JobId>>() {
            let Some(job) = self.jobs.job_mut(id).filter(|job| job.build.is_some()) else { continue };
            let departed = &mut job.history.departed;
            if departed.len() < DEPARTED_BUILDS_MAX && !departed.contains(build) {
                departed.push(Arc::clone(build));
            }
        }
    }

    /// The classes that only other bodies keep from running, each with the failure of its tasks.
    fn refusal_causes(&self) -> BTreeMap<ClassId, FailureCause> {
        self.classes.iter().filter_map(|(id, class)| Some((id, self.refusal_cause(class)?))).collect()
    }

    fn refusal_cause(&self, class: &Class) -> Option<FailureCause> {
        if class.needs.client.bodies.is_empty() {
            return None;
        }
        let mut mismatch = None;
        for (_, worker) in self.pool.iter() {
            if !worker.is_retiring && class.permits(&worker.info) && class.has_means(worker) {
                // A worker without an edited function can run the tasks.
                let function = class.needs.client.edited_in(&worker.build)?;
                mismatch.get_or_insert((function, &worker.info.name));
            }
        }
        let (function, worker) = mismatch?;
        let message = format!(
            "the body of {} differs between the client's build and that of worker {worker}, and no worker that may run \
             the task has the client's body: restart the workers with the client's build, or accept either body with \
             `#[task(compare_body = false)]`",
            self.kinds.name_of_id(function)
        );
        Some(FailureCause::Error { message, sources: Vec::new() })
    }

    /// The ready tasks of these classes, in ascending order.
    fn blocked_tasks(&self, classes: &BTreeMap<ClassId, FailureCause>) -> BTreeSet<TaskId> {
        let is_blocked = |task: &TaskId| {
            is_unrunnable(&self.jobs, *task)
                && self.jobs.get(*task).is_some_and(|record| classes.contains_key(&record.class))
        };
        self.unrunnable.entries().filter(is_blocked).collect()
    }

    /// Lets the job's stored tasks in these classes run with any body, if a deploy has removed the client's. Returns
    /// true if there are such tasks.
    fn stop_comparing_stored_tasks(&mut self, id: JobId, classes: &BTreeMap<ClassId, FailureCause>) -> bool {
        let Some(job) = self.jobs.job(id) else { return false };
        let stored_outputs = job.iter().filter(|(_, record)| record.persist_count > 0 || record.is_fire_and_forget);
        let stored_outputs: Vec<u32> = stored_outputs.map(|(index, _)| index).collect();
        let mut released = Vec::new();
        for index in ancestors(job, &stored_outputs).unwrap_or_default() {
            let Some(record) = job.get(index).filter(|record| classes.contains_key(&record.class)) else { continue };
            let mut needs = self.needs_of(record);
            if !needs.client.bodies.is_empty() && job.history.has_lost_worker_for(index, &needs) {
                needs.client.bodies.clear();
                released.push((TaskId::new(id, index), needs));
            }
        }
        let has_released_tasks = !released.is_empty();
        for (task, needs) in released {
            self.change_needs(task, needs);
        }
        has_released_tasks
    }
}
