//! [Input sets](crate::protocol::INPUT_SET) on the scheduler.
//!
//! ```text
//! released --> waiting <---- a member is lost ---- memory ("complete": no holders and no bytes)
//!                 \------ all members are in memory ---^
//! ```
//! Unlike a task, a complete set still needs its inputs. When a member is lost, the shuffle reads that are assigned
//! continue: either they have their parts, or their worker hands them back. All others wait for the set again.
//!
//! **Retention.** A lost output of a shuffle read needs every member, so a set that has been complete stays until the
//! dependents of its shuffle reads have finished. If such a dependent is a set, its shuffle reads must have finished
//! too. This is checked when the set stops being needed, and at every tick after that.
//!
//! **Workers** get the members with their first shuffle read, and later only those whose holders have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::ids::{TaskId, WorkerId};
use crate::protocol::{INPUT_SET, Outputs, SetMember, V11, WorkerOrder, expand_assignment};
use crate::spec::TaskSpec;
use crate::wire::{Assignment, ToWorker};

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::placement::{COMMON_BYTES_MAX, FETCH_BYTES_PER_US, holder_ids};
use super::pool::{PoolSlot, WorkerPool};
use super::record::{Job, JobTable, SchedulerTask, StateData};

/// The assumed time to fetch a part, apart from its bytes, in microseconds.
const PART_US: u64 = 5;

/// The sets that have been complete, and have neither been released nor failed since.
#[derive(Debug, Default)]
pub(super) struct SetTable(BTreeMap<TaskId, ActiveSet>);

#[derive(Debug, Default)]
struct ActiveSet {
    /// The size of all members in bytes.
    nbytes: u64,
    /// The worker that held more than half of these bytes when the set became complete.
    main_holder: Option<WorkerId>,
    /// The description that workers share; `None` if none has needed it since the last change.
    members: Option<Arc<Vec<SetMember>>>,
    /// The members whose holders have changed, in that order. It is cleared when it is longer than the set.
    changes: Vec<u32>,
    /// The workers that know the set, each with the number of `changes` that it knows; `None` if it has missed some.
    workers: BTreeMap<WorkerId, Option<usize>>,
    /// The shuffle reads that may still have unfinished dependents.
    unchecked_reads: Vec<u32>,
}

impl SetTable {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The size of a set's members in bytes; `None` for any other task.
    pub(super) fn nbytes(&self, task: TaskId) -> Option<u64> {
        self.0.get(&task).map(|set| set.nbytes)
    }

    /// True if a set that nothing needs has to stay. All calls for a set together examine each shuffle read about
    /// twice.
    pub(super) fn retains(&mut self, jobs: &JobTable, task: TaskId) -> bool {
        let Some((set, job)) = self.0.get_mut(&task).zip(jobs.job(task.job)) else { return false };
        let may_be_needed = |read: &u32| job.get(*read).is_some_and(|read| has_unfinished_dependents(job, read));
        let any_may_be_needed = |reads: &mut Vec<u32>| {
            while reads.pop_if(|read| !may_be_needed(read)).is_some() {}
            !reads.is_empty()
        };
        if any_may_be_needed(&mut set.unchecked_reads) {
            return true;
        }
        // Shuffle reads that were checked before may have got new dependents.
        set.unchecked_reads = job.get(task.index).map_or_else(Vec::new, |record| record.dependents.to_vec());
        any_may_be_needed(&mut set.unchecked_reads)
    }
}

fn has_unfinished_dependents(job: &Job, read: &SchedulerTask) -> bool {
    let is_unfinished = |record: &SchedulerTask| record.state.is_pending() || (record.is_set && record.waiters > 0);
    read.waiters > 0 && read.dependents.iter().rev().any(|index| job.get(*index).is_some_and(is_unfinished))
}

impl ActiveSet {
    fn members(&mut self, job: &Job, set: TaskId, pool: &WorkerPool) -> Arc<Vec<SetMember>> {
        let indices = job.get(set.index).map_or(&[][..], |record| &record.inputs);
        Arc::clone(self.members.get_or_insert_with(|| Arc::new(describe_members(job, indices, pool))))
    }

    /// The message that brings a worker's description up to date, if it needs one.
    fn update_for(&mut self, worker: WorkerId, job: &Job, set: TaskId, pool: &WorkerPool) -> Option<WorkerOrder> {
        let Some(known) = self.workers.insert(worker, Some(self.changes.len())).flatten() else {
            return Some(WorkerOrder::DescribeSet { set, members: self.members(job, set, pool) });
        };
        let changes = self.changes.get(known..).filter(|changes| !changes.is_empty())?;
        Some(WorkerOrder::UpdateSet { set, members: describe_members(job, changes, pool) })
    }
}

fn describe_members(job: &Job, indices: &[u32], pool: &WorkerPool) -> Vec<SetMember> {
    let describe = |index: &u32| {
        let record = job.get(*index)?;
        let StateData::Memory { nbytes, holders } = &record.state else { return None };
        let holders = holder_ids(pool, holders, *index);
        Some(SetMember { index: *index, attempt: record.attempt, nbytes: *nbytes, holders })
    };
    let members: Vec<SetMember> = indices.iter().filter_map(describe).collect();
    debug_assert_eq!(members.len(), indices.len(), "a read is assigned while its set is incomplete");
    members
}

/// The reason why a task cannot take its sets, if any. `submission` has the tasks that continue the job.
pub(super) fn set_problem(job: &Job, submission: &[TaskSpec], spec: &TaskSpec) -> Option<&'static str> {
    let is_set = |index: &u32| match index.checked_sub(job.next_index).and_then(|at| submission.get(at as usize)) {
        Some(input) => input.kind == INPUT_SET,
        None => job.get(*index).is_some_and(|input| input.is_set),
    };
    let mut sets: SmallVec<u32, 4> = spec.inputs.iter().copied().filter(is_set).collect();
    if spec.kind == INPUT_SET && !sets.is_empty() {
        return Some("an input set cannot be a member of another one: name its members");
    }
    // Otherwise a small submission could stand for a huge number of inputs.
    sets.sort_unstable();
    sets.windows(2).any(|pair| pair[0] == pair[1]).then_some("it names an input set twice: name each set once")
}

impl ClusterState {
    /// Completes a set whose members are all in memory. Its shuffle reads wait for one input less.
    pub(super) fn complete_set(&mut self, task: TaskId) {
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        job.set_state(task.index, StateData::Memory { nbytes: 0, holders: SmallVec::new() });
        let Some(record) = job.get(task.index) else { return };
        let set = self.sets.0.entry(task).or_default();
        let mut by_holder: BTreeMap<PoolSlot, u64> = BTreeMap::new();
        set.nbytes = 0;
        let (members, reads) = (record.inputs.clone(), record.dependents.clone());
        for member in members {
            let Some(member) = job.get_mut(member) else { continue };
            member.is_set_member = true;
            let StateData::Memory { nbytes, holders } = &member.state else { continue };
            set.nbytes = set.nbytes.saturating_add(*nbytes);
            if let Some(local_bytes) = holders.first().map(|holder| by_holder.entry(*holder).or_default()) {
                *local_bytes = local_bytes.saturating_add(*nbytes);
            }
        }
        let main_holder = by_holder.into_iter().find(|(_, local_bytes)| *local_bytes > set.nbytes / 2);
        set.main_holder = main_holder.and_then(|(slot, _)| self.pool.get(slot)).map(|worker| worker.id);
        for read in reads {
            if let Some(StateData::Waiting { unfinished }) = job.get_mut(read).map(|record| &mut record.state) {
                *unfinished -= 1;
                self.pending.ready.extend((*unfinished == 0).then_some(TaskId::new(task.job, read)));
            }
        }
    }

    /// Notes that the holders of an output have changed, for the sets that contain it.
    pub(super) fn record_holder_change(&mut self, task: TaskId) {
        let Some(job) = self.jobs.job(task.job) else { return };
        let Some(member) = job.get(task.index).filter(|record| record.is_set_member) else { return };
        for index in &member.dependents {
            let Some(set) = self.sets.0.get_mut(&TaskId::new(task.job, *index)) else { continue };
            set.members = None;
            set.changes.push(task.index);
            if job.get(*index).is_some_and(|record| set.changes.len() > record.inputs.len()) {
                set.changes.clear();
                set.workers.values_mut().for_each(|known| *known = None);
            }
        }
    }

    /// Makes the workers forget a set that is released or has failed. Does nothing for other tasks.
    pub(super) fn end_set(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(set) = self.sets.0.remove(&task) else { return };
        for worker in set.workers.into_keys().filter(|worker| self.pool.slot(*worker).is_some()) {
            effects.send_to_worker(worker, WorkerOrder::ForgetSet { set: task });
        }
    }

    /// Has the retention of all sets checked in this event.
    pub(super) fn review_sets(&mut self) {
        self.pending.unneeded.extend(self.sets.0.keys());
    }

    /// The active sets among a task's inputs, each with its record and the bytes that the task reads of it.
    fn sets_of(&self, task: TaskId) -> impl Iterator<Item = (&ActiveSet, &SchedulerTask, u64)> {
        let record = if self.sets.is_empty() { None } else { self.jobs.get(task) };
        record.into_iter().flat_map(SchedulerTask::input_sizes).filter_map(move |(input, share)| {
            let input = TaskId::new(task.job, input);
            let set = self.sets.0.get(&input)?;
            Some((set, self.jobs.get(input)?, share(set.nbytes)))
        })
    }

    /// The number of a shuffle read's sets that have lost a member since it was assigned.
    pub(super) fn incomplete_sets(&self, task: TaskId) -> u32 {
        self.sets_of(task).filter(|(_, record, _)| !record.state.is_memory()).count() as u32
    }

    /// True if the output is a member of one of the shuffle read's sets.
    pub(super) fn is_member_for(&self, read: TaskId, output: TaskId) -> bool {
        output.job == read.job && self.sets_of(read).any(|(_, record, _)| record.inputs.contains(&output.index))
    }

    /// The time to fetch a shuffle read's parts, in microseconds. It counts as run time, so that a worker gets only one
    /// shuffle read more than it has threads unless their inputs are small.
    pub(super) fn set_fetch_us(&self, task: TaskId) -> u32 {
        let times = self.sets_of(task).map(|(_, record, bytes)| {
            (bytes / FETCH_BYTES_PER_US).saturating_add(record.inputs.len() as u64 * PART_US)
        });
        u32::try_from(times.fold(0, u64::saturating_add)).unwrap_or(u32::MAX)
    }

    /// For a shuffle read that reads mostly its sets: the worker that holds most of the largest, or `Some(None)` if all
    /// workers are equally good. The shuffle read then waits among the roots, and goes to the next worker with
    /// capacity.
    pub(super) fn worker_for_read(&self, task: TaskId) -> Option<Option<PoolSlot>> {
        let (set, _, set_bytes) = self.sets_of(task).max_by_key(|(.., bytes)| *bytes)?;
        let mut inputs = self.jobs.get(task)?.input_sizes();
        let bytes_max = set_bytes.max(COMMON_BYTES_MAX);
        if inputs.any(|(input, share)| share(self.nbytes(TaskId::new(task.job, input)).unwrap_or(0)) > bytes_max) {
            return None;
        }
        let holder = set.main_holder.and_then(|worker| self.pool.slot(worker));
        Some(holder.filter(|slot| self.pool.get(*slot).is_some_and(|worker| worker.accepts_tasks())))
    }

    /// Sends an assignment, after what its worker has to know about its sets.
    pub(super) fn send_assignment(&mut self, worker: WorkerId, mut assignment: Assignment, effects: &mut Outputs) {
        if !self.sets.is_empty()
            && let Some(job) = self.jobs.job(assignment.task.job)
        {
            let protocol = self.pool.slot(worker).and_then(|slot| self.pool.get(slot)).map(|worker| worker.protocol);
            let mut to_expand = BTreeMap::new();
            for input in &assignment.inputs {
                let Some(set) = self.sets.0.get_mut(&input.task) else { continue };
                if protocol < Some(V11) {
                    to_expand.insert(input.task, set.members(job, input.task, &self.pool));
                } else if let Some(update) = set.update_for(worker, job, input.task, &self.pool) {
                    effects.send_to_worker(worker, update);
                }
            }
            expand_assignment(&mut assignment, |set| to_expand.get(&set).map(|members| members.as_slice()));
        }
        effects.send_to_worker(worker, ToWorker::Compute(assignment));
    }

    /// Panics if the table of sets contradicts the records.
    pub(super) fn check_sets(&self) {
        for (task, set) in &self.sets.0 {
            let (job, record) = (self.jobs.job(task.job), self.jobs.get(*task));
            let record = record.filter(|record| record.is_set && record.needs_inputs());
            assert!(record.is_some(), "{task} is not an active set");
            if let Some(((job, record), members)) = job.zip(record).zip(set.members.as_ref()) {
                let has_holder = |member: &SetMember| {
                    let task = TaskId::new(task.job, member.index);
                    let holds = |worker: &WorkerId| self.pool.slot(*worker).is_some_and(|at| self.has_output(at, task));
                    job.get(member.index).is_some_and(|record| record.attempt == member.attempt)
                        && member.holders.iter().all(holds)
                };
                assert!(members.len() == record.inputs.len() && members.iter().all(has_holder), "{task}: members");
            }
        }
    }
}

impl Scheduler {
    /// Makes a complete set wait for a member that is lost, and with it the shuffle reads that are not assigned. Does
    /// nothing for other tasks.
    pub(super) fn interrupt_set(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(record) = self.cluster.jobs.get(task).filter(|record| record.is_set) else { return };
        let reads = record.dependents.clone();
        self.cluster.jobs.set_state(task, StateData::Waiting { unfinished: 1 });
        for read in reads.into_iter().map(|index| TaskId::new(task.job, index)) {
            match self.cluster.jobs.get_mut(read).map(|record| &mut record.state) {
                Some(StateData::Waiting { unfinished }) => *unfinished += 1,
                Some(StateData::Queued { .. } | StateData::NoWorker) => {
                    self.transition(read, StateData::Waiting { unfinished: 1 }, effects);
                }
                _ => {}
            }
        }
    }
}
