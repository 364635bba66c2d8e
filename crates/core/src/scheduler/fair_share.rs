//! Weighted fair sharing of threads between jobs.
//!
//! A worker with free capacity gets a task of the highest user priority, from the job with the lowest
//! [usage](super::usage) relative to its weight. Running tasks are never preempted. Three more rules keep this fair:
//!
//! - Usage lags, so a new job would get every thread and hold it for as long as its tasks run. A job whose claims
//!   already fill its share therefore comes last.
//! - A task neither bypasses the queues nor is sent ahead while a competing job waits for the same worker. Otherwise a
//!   chain would hold its thread until it ends.
//! - The first task of an idle job *overtakes*: it is assigned to a saturated worker. Workers serve jobs round-robin,
//!   so it starts before the tasks that are already waiting there.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::ids::{JobId, TaskId, Time};
use crate::protocol::Outputs;
use crate::share::{JobShare, Weight};
use crate::task_state::TaskState;
use crate::wire::Priority;

use super::cluster_state::ClusterState;
use super::pool::PoolSlot;
use super::record::{JobTable, QueueId, StateData};
use super::transitions::is_queued;
use super::usage::WINDOW_US;

/// The maximum number of workers compared for an overtaking task, and of jobs checked for a backlog on other workers.
const SCAN_MAX: usize = 16;

/// The first task of a job in a queue.
#[derive(Clone, Copy, Debug)]
struct QueueHead {
    queue_id: QueueId,
    priority: Priority,
    task: TaskId,
}

type QueueHeads = SmallVec<QueueHead, 8>;

/// A job's rank among competing jobs; the lowest goes first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct JobRank {
    has_claimed_share: bool,
    weighted_usage: u64,
    /// If there are more jobs than threads, many have no usage. These take turns.
    served_at: Option<Time>,
}

/// All jobs with queued tasks, plus stale entries. Empty under protocols without fair sharing.
#[derive(Debug, Default)]
pub(super) struct CompetingJobs(BTreeSet<JobId>);

impl CompetingJobs {
    /// True if a job other than this one has queued tasks.
    fn has_other(&mut self, jobs: &JobTable, job: JobId) -> bool {
        while let Some(other) = self.0.iter().copied().find(|other| *other != job) {
            if has_queued(jobs, other) {
                return true;
            }
            self.0.remove(&other);
        }
        false
    }

    /// True if several jobs have queued tasks.
    #[inline]
    pub(super) fn has_multiple(&mut self, jobs: &JobTable) -> bool {
        while self.0.len() > 1 {
            match self.0.first().copied().filter(|first| has_queued(jobs, *first)) {
                Some(first) => return self.has_other(jobs, first),
                None => self.0.pop_first(),
            };
        }
        false
    }

    pub(super) fn remove(&mut self, job: JobId) {
        self.0.remove(&job);
    }

    pub(super) fn contains(&self, job: JobId) -> bool {
        self.0.contains(&job)
    }
}

fn has_queued(jobs: &JobTable, job: JobId) -> bool {
    jobs.job(job).is_some_and(|job| job.counts.get(TaskState::Queued) > 0)
}

impl ClusterState {
    /// Notes that a task has become the only queued one of its job.
    pub(super) fn add_competing_job(&mut self, task: TaskId) {
        let Some(job) = self.jobs.job_mut(task.job).filter(|_| self.rules.uses_fair_share) else { return };
        job.usage.served_at.get_or_insert(self.now);
        self.competing_jobs.0.insert(task.job);
        if job.usage.claimed_us == 0 {
            self.pending.overtaking.push(task);
        }
    }

    /// True if another job waits for this worker with a task of at least the same user priority.
    #[inline]
    pub(super) fn has_competitor(&mut self, task: TaskId, slot: PoolSlot) -> bool {
        if !self.competing_jobs.has_other(&self.jobs, task.job) {
            return false;
        }
        let user_priority = self.jobs.get(task).map_or(0, |record| record.priority.user);
        self.candidates(slot)
            .iter()
            .any(|competitor| competitor.task.job != task.job && competitor.priority.user <= user_priority)
    }

    /// Takes the next task for a worker from the job whose turn it is.
    pub(super) fn take_by_share(&mut self, slot: PoolSlot) -> Option<TaskId> {
        self.pool.rotate_queues();
        let candidates = self.candidates(slot);
        let next = self.choose(candidates, slot)?;
        if let QueueId::Worker(other) = next.queue_id
            && other != slot
        {
            self.jobs.job_mut(next.task.job)?.backlog_at = Some(other);
        }
        self.take_candidate(next)
    }

    fn choose(&mut self, mut candidates: QueueHeads, slot: PoolSlot) -> Option<QueueHead> {
        let user_priority = candidates.iter().map(|candidate| candidate.priority.user).min()?;
        candidates.retain(|candidate| candidate.priority.user == user_priority);
        let mut jobs: SmallVec<JobId, 8> = candidates.iter().map(|candidate| candidate.task.job).collect();
        jobs.sort_unstable();
        jobs.dedup();
        let weights =
            jobs.iter().filter_map(|job| self.jobs.job(*job)).map(|job| u64::from(job.usage.weight.get())).sum();
        let job = jobs.into_iter().min_by_key(|job| self.rank(*job, weights))?;
        // Within the job, use the same order as without fair sharing.
        candidates.retain(|candidate| candidate.task.job == job);
        let local = candidates.iter().filter(|head| !matches!(head.queue_id, QueueId::Worker(other) if other != slot));
        let restricted =
            local.min_by_key(|head| head.priority).filter(|head| matches!(head.queue_id, QueueId::Class(_)));
        restricted.or(candidates.first()).copied()
    }

    /// The rank of a job. `weights` is the total weight of all competing jobs, including this one.
    fn rank(&mut self, job: JobId, weights: u64) -> Option<JobRank> {
        let usage = &mut self.jobs.job_mut(job)?.usage;
        let weight = u64::from(usage.weight.get());
        let share_us = self.pool.nthreads() * WINDOW_US * weight / weights;
        Some(JobRank {
            has_claimed_share: usage.claimed_us >= share_us,
            weighted_usage: usage.total_us(self.now).saturating_mul(Weight::MAX.get().into()) / weight,
            served_at: usage.served_at,
        })
    }

    /// The queue heads that a worker could take, in this order: its own queue, the root queue, the class queues, and
    /// some other workers' queues. Without the latter, a job would be confined to the workers that hold its inputs.
    fn candidates(&mut self, slot: PoolSlot) -> QueueHeads {
        let mut queues: SmallVec<(QueueId, usize), 8> = SmallVec::new();
        queues.extend([(QueueId::Worker(slot), 0), (QueueId::Roots, 0)]);
        let classes = self.classes.waiting().filter(|class| self.may_run_on(*class, slot));
        queues.extend(classes.map(|class| (QueueId::Class(class), 0)));
        let backlogs =
            self.competing_jobs.0.iter().rev().take(SCAN_MAX).filter_map(|job| self.jobs.job(*job)?.backlog_at);
        for other in backlogs.chain(self.pool.current_queue()) {
            let queue_id = QueueId::Worker(other);
            if let Some(worker) = self.pool.get(other)
                && queues.iter().all(|queue| queue.0 != queue_id)
            {
                // That worker keeps a task for each of its threads, so that inputs move only for a backlog.
                queues.push((queue_id, worker.nthreads() as usize));
            }
        }
        let mut candidates = QueueHeads::new();
        for (queue_id, reserved) in queues {
            let Some((queue, jobs)) = self.queue_mut(queue_id) else { continue };
            let add = |(priority, task), len| {
                candidates.extend((len > reserved).then_some(QueueHead { queue_id, priority, task }))
            };
            queue.heads(|task| is_queued(jobs, queue_id, task), add);
        }
        candidates
    }

    fn take_candidate(&mut self, QueueHead { queue_id, priority, task }: QueueHead) -> Option<TaskId> {
        let (queue, jobs) = self.queue_mut(queue_id)?;
        let popped = queue.pop_head((priority, task), |task| is_queued(jobs, queue_id, task));
        self.queue_changed(queue_id);
        popped.map(|entry| entry.1)
    }

    /// Assigns the first task of each idle job to a saturated worker, if it is that job's turn.
    pub(super) fn overtake(&mut self, effects: &mut Outputs) {
        while let Some(queued) = self.pending.overtaking.pop() {
            let Some(slot) = self.choose_overtake_worker(queued) else { continue };
            let mut candidates = self.candidates(slot);
            if self.jobs.job_mut(queued.job).is_some_and(|job| job.usage.total_us(self.now) == 0) {
                // Skip the round-robin among jobs without usage.
                let user_priority = self.jobs.get(queued).map_or(0, |record| record.priority.user);
                candidates.retain(|head| head.task.job == queued.job || head.priority.user < user_priority);
            }
            let next = self.choose(candidates, slot).filter(|next| next.task.job == queued.job);
            let Some(task) = next.and_then(|next| self.take_candidate(next)) else { continue };
            if let Some(worker) = self.pool.get_mut(slot) {
                worker.overtakers.retain(|task| is_processing(&self.jobs, *task));
                worker.overtakers.push(task);
            }
            self.assign(task, slot, effects);
        }
    }

    /// The worker at which a queued task of an idle job is expected to start first. A worker takes one such task for
    /// each thread.
    fn choose_overtake_worker(&self, task: TaskId) -> Option<PoolSlot> {
        let record = self.jobs.job(task.job).filter(|job| job.usage.claimed_us == 0)?.get(task.index)?;
        let StateData::Queued { queue_id } = record.state else { return None };
        let slots = match &queue_id {
            QueueId::Worker(slot) => std::slice::from_ref(slot),
            QueueId::Class(class) => self.classes.get(*class)?.eligible(),
            QueueId::Roots => self.pool.saturated(),
        };
        let wait_us = |slot: &PoolSlot| {
            let worker =
                self.pool.get(*slot).filter(|worker| worker.accepts_tasks() && self.may_run_on(record.class, *slot))?;
            let overtakers = worker.overtakers.iter().filter(|task| is_processing(&self.jobs, **task)).count();
            // A task that has run for longer than expected may continue for as long again.
            let wait_us = worker.wait_us().max(self.now.micros_since(worker.progress_at));
            (overtakers < worker.nthreads() as usize).then_some((wait_us, *slot))
        };
        slots.iter().rev().filter_map(wait_us).take(SCAN_MAX).min().map(|found| found.1)
    }

    /// The weight and usage of every job, ordered by id.
    pub(super) fn shares(&self) -> Vec<JobShare> {
        let mut shares = Vec::new();
        for (job, mut usage) in self.jobs.iter().map(|(id, job)| (id, job.usage)) {
            let threads = usage.total_us(self.now) as f64 / WINDOW_US as f64;
            shares.push(JobShare { job, weight: usage.weight, threads, run_us: usage.run_us });
        }
        // Usage is an estimate, so the sum may exceed the cluster's threads.
        let (used, nthreads) = (shares.iter().map(|share| share.threads).sum::<f64>(), self.pool.nthreads() as f64);
        if used > nthreads {
            shares.iter_mut().for_each(|share| share.threads *= nthreads / used);
        }
        shares.sort_by_key(|share| share.job);
        shares
    }
}

fn is_processing(jobs: &JobTable, task: TaskId) -> bool {
    jobs.get(task).is_some_and(|record| matches!(record.state, StateData::Processing { .. }))
}
