//! Task and job records: the scheduler's counterpart of Dask's `TaskState`.
//!
//! A job's records are stored in pages of [`PAGE_RECORDS`], indexed by the dense task index. A page is freed when its
//! last task is forgotten. A task that lists an input twice appears twice among that input's dependents, and all
//! counters count edges, so duplicates need no special handling.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::failure::TaskFailure;
use crate::ids::{Attempt, ClientId, JobId, KindId, TaskId};
use crate::outcomes::Outcomes;
use crate::protocol::INPUT_SET;
use crate::spec::{PartOf, TaskOptions, TaskSpec};
use crate::task_state::TaskState;
use crate::wire::Priority;

use super::classes::ClassId;
use super::client_builds::JobBuild;
use super::edited_tasks::DeployHistory;
use super::finishing::FinishingCalls;
use super::outcomes::Outcome;
use super::pool::PoolSlot;
use super::progress::KindCounts;
use super::usage::JobUsage;
use super::view::StateCounts;

/// The number of records on one page.
pub(super) const PAGE_RECORDS: usize = 1024;

/// The sentinel for a job without a client.
pub(super) const NO_CLIENT: ClientId = ClientId(u32::MAX);

/// The kind of a scattered value, which no function can compute again.
pub(super) const KIND_SCATTERED: u32 = u32::MAX;

/// Kinds from this number on are labels of functions.
pub(super) const KIND_LABEL_MIN: u32 = 1 << 30;

/// Kinds from this number on have a function that the scheduler cannot assign.
pub(super) const KIND_MISSING_MIN: u32 = 1 << 31;

/// The length above which forgotten tasks are removed from a list of dependents.
const COMPACTION_THRESHOLD: usize = 16;

/// The queue in which a task waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueId {
    /// The queue of tasks without inputs, which any worker may take.
    Roots,
    /// The queue of the worker that holds most of the task's inputs.
    Worker(PoolSlot),
    /// The queue of the tasks with the same requirements.
    Class(ClassId),
}

/// The progress of an assigned task, as far as the scheduler knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessingPhase {
    /// The task was sent before its inputs. The same worker computes each of the `unfinished` inputs first.
    Ahead { unfinished: u32 },
    /// The task was sent with all inputs finished, and may have started.
    Sent,
    /// A steal request is pending for the worker `thief`. If `thief` is the task's own worker, any other worker may get
    /// the task.
    StealRequested { thief: PoolSlot },
    /// The task is known to have started, so it cannot be stolen.
    Started,
    /// The task waits for tasks that it has submitted itself, and does not count against its worker's threads.
    Suspended,
}

/// A task's state with the data that belongs to it. A forgotten task has no record.
#[derive(Debug)]
pub(super) enum StateData {
    /// The task is neither computed nor needed now. Its description is kept because a dependent may have to run again.
    Released,
    /// The task is needed, and `unfinished` of its inputs are not in memory. The count is 0 only within an event.
    Waiting { unfinished: u32 },
    /// The task is needed and its inputs are in memory, but no worker has free capacity.
    Queued { queue_id: QueueId },
    /// The task is needed and its inputs are in memory, but no worker may run it.
    NoWorker,
    /// The scattered value is needed but lost, and its client is asked to resend it.
    AwaitingResend,
    /// The task is assigned under the record's current attempt. `position` is its index in the worker's list, and
    /// `claim_us` its contribution to the job's [usage](super::usage).
    Processing { worker: PoolSlot, position: u32, expected_us: u32, claim_us: u32, phase: ProcessingPhase },
    /// These workers hold the output. There is at least one between events.
    Memory { nbytes: u64, holders: SmallVec<PoolSlot, 2> },
    /// The task or one of its inputs has failed permanently.
    Erred { failure: Arc<TaskFailure> },
}

impl StateData {
    /// True if the task has to be computed. Then each of its inputs counts it as a waiter.
    pub(super) fn is_pending(&self) -> bool {
        !matches!(self, StateData::Released | StateData::Memory { .. } | StateData::Erred { .. })
    }

    pub(super) fn is_memory(&self) -> bool {
        matches!(self, StateData::Memory { .. })
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(self, StateData::Waiting { unfinished: 0 })
    }

    pub(super) fn claim_us(&self) -> u32 {
        if let StateData::Processing { claim_us, .. } = self { *claim_us } else { 0 }
    }

    pub(super) fn view(&self) -> TaskState {
        match self {
            StateData::Released => TaskState::Released,
            StateData::Waiting { .. } | StateData::AwaitingResend => TaskState::Waiting,
            StateData::Queued { .. } => TaskState::Queued,
            StateData::NoWorker => TaskState::NoWorker,
            StateData::Processing { .. } => TaskState::Processing,
            StateData::Memory { .. } => TaskState::Memory,
            StateData::Erred { .. } => TaskState::Erred,
        }
    }
}

/// The scheduler's record of one task.
#[derive(Debug)]
pub(super) struct SchedulerTask {
    pub(super) state: StateData,
    pub(super) payload: Bytes,
    /// The indices of the inputs. Each of them has a record as long as this one exists.
    pub(super) inputs: SmallVec<u32, 3>,
    /// The indices of all tasks that depend on this one. Forgotten ones are removed lazily.
    pub(super) dependents: SmallVec<u32, 4>,
    /// The number of `dependents` that have a record.
    pub(super) dependents_live: u32,
    /// The number of `dependents` that [need](SchedulerTask::needs_inputs) this output.
    pub(super) waiters: u32,
    pub(super) priority: Priority,
    /// The number of the task's label or function among the scheduler's kinds. It is at least [`KIND_LABEL_MIN`] for a
    /// label, at least [`KIND_MISSING_MIN`] if this binary lacks the function, and [`KIND_SCATTERED`] for a scattered
    /// value.
    pub(super) kind: u32,
    /// The class of the task's requirements.
    pub(super) class: ClassId,
    /// The time limit of one attempt, in milliseconds; 0 for no limit.
    pub(super) timeout_ms: u32,
    /// The shuffle partition that the task reads from its inputs.
    pub(super) part: Option<PartOf>,
    /// The last assigned attempt; 0 if there was none.
    pub(super) attempt: Attempt,
    pub(super) retries_left: u16,
    /// The number of workers and processes that were lost while they ran this task.
    pub(super) workers_lost: u16,
    /// True if the record is an [input set](super::input_sets), and `inputs` are its members.
    pub(super) is_set: bool,
    /// True if the task is or was a member of an input set.
    pub(super) is_set_member: bool,
    /// True if the client holds the result.
    pub(super) wanted: bool,
    /// True if the task must run to completion even if no client holds the result. Cleared on completion.
    pub(super) is_fire_and_forget: bool,
    /// True if the client was notified that the output is in memory, and not yet that it was lost.
    pub(super) announced: bool,
    /// True if a dependent has so few inputs that it may be sent ahead of them.
    pub(super) has_ahead_dependents: bool,
    /// True if an earlier output was [pinned](super::pins). Workers may still have stale copies.
    pub(super) has_lost_pin: bool,
    /// True if that output was the handle of an actor, until the client retries the task.
    pub(super) has_lost_actor: bool,
    /// The number of names under which the output is kept without a client.
    pub(super) persist_count: u8,
    /// The replication factor.
    pub(super) replicas: u8,
    pub(super) outcome: Outcome,
}

impl SchedulerTask {
    /// Creates the record of a new task, in this state and without dependents.
    pub(super) fn new(
        spec: TaskSpec,
        kind: u32,
        class: ClassId,
        priority: Priority,
        state: StateData,
    ) -> SchedulerTask {
        let is_set = spec.kind == INPUT_SET;
        let TaskSpec { payload, inputs, options, .. } = spec;
        SchedulerTask {
            state,
            payload,
            inputs,
            dependents: SmallVec::new(),
            dependents_live: 0,
            waiters: 0,
            priority,
            kind,
            class,
            timeout_ms: options.timeout_ms,
            part: options.part,
            attempt: Attempt(0),
            retries_left: options.retries,
            workers_lost: 0,
            is_set,
            is_set_member: false,
            wanted: options.wanted,
            is_fire_and_forget: false,
            announced: false,
            has_ahead_dependents: false,
            has_lost_pin: false,
            has_lost_actor: false,
            persist_count: 0,
            replicas: if is_set { 0 } else { options.replicas },
            outcome: Outcome::NeverRan,
        }
    }

    /// Creates the record of a value that a client has put on workers, and that it wants.
    pub(super) fn scattered(priority: Priority, state: StateData) -> SchedulerTask {
        let spec = TaskSpec {
            task: TaskId::new(JobId(0), 0),
            kind: KindId(0),
            payload: Bytes::new(),
            inputs: SmallVec::new(),
            options: TaskOptions::default(),
        };
        SchedulerTask::new(spec, KIND_SCATTERED, ClassId::ANY, priority, state)
    }

    /// True if a client, a pending dependent or a kept name needs the output.
    pub(super) fn is_needed(&self) -> bool {
        self.wanted || self.waiters > 0 || self.persist_count > 0 || self.is_fire_and_forget
    }

    /// True if each input counts this record as a waiter.
    pub(super) fn needs_inputs(&self) -> bool {
        self.state.is_pending() || (self.is_set && self.state.is_memory())
    }

    /// The inputs, each with a function that maps the output's size to the number of bytes that this task reads.
    pub(super) fn input_sizes(&self) -> impl Iterator<Item = (u32, impl Fn(u64) -> u64)> {
        let part = self.part;
        self.inputs
            .iter()
            .enumerate()
            .map(move |(position, input)| (*input, move |nbytes| PartOf::share(part, position, nbytes)))
    }

    /// True if the output can be recomputed. A scattered value cannot, nor can the output of a function that this
    /// binary lacks.
    pub(super) fn is_computable(&self) -> bool {
        self.kind < KIND_MISSING_MIN
    }

    /// True if a task computed the output, and this binary lacks the task's function.
    pub(super) fn lacks_function(&self) -> bool {
        (KIND_MISSING_MIN..KIND_SCATTERED).contains(&self.kind)
    }
}

#[derive(Debug, Default)]
struct RecordPage {
    /// The number of empty positions before `records`.
    skipped: usize,
    records: Vec<Option<SchedulerTask>>,
    live: usize,
}

impl RecordPage {
    /// Pads the page so that the next push lands at `offset`. No record may have been stored at or after it.
    fn pad_to(&mut self, offset: usize) {
        if self.live == 0 && self.skipped + self.records.len() < offset {
            (self.skipped, self.records) = (offset, Vec::new());
        } else if self.skipped + self.records.len() < offset {
            self.records.resize_with(offset - self.skipped, || None);
        }
    }

    /// The entry at `offset`. The page grows forwards or backwards to include it.
    fn entry(&mut self, offset: usize) -> Option<&mut Option<SchedulerTask>> {
        if self.live == 0 {
            (self.skipped, self.records) = (offset, Vec::new());
        } else if offset < self.skipped {
            let mut records: Vec<Option<SchedulerTask>> = Vec::new();
            records.resize_with(self.skipped - offset, || None);
            records.append(&mut self.records);
            (self.skipped, self.records) = (offset, records);
        }
        let offset = offset - self.skipped;
        if offset >= self.records.len() {
            self.records.resize_with(offset + 1, || None);
        }
        self.records.get_mut(offset)
    }
}

/// A job with the records of its tasks.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) client: ClientId,
    pub(super) name: String,
    /// The index that the next submitted task must have.
    pub(super) next_index: u32,
    pub(super) counts: StateCounts,
    pub(super) usage: JobUsage,
    /// A worker in whose queue the job may have many tasks. It is only a hint.
    pub(super) backlog_at: Option<PoolSlot>,
    /// The outcomes of all tasks that are not pending, including forgotten ones.
    pub(super) outcomes: Outcomes,
    /// The outcomes of forgotten tasks, by kind.
    pub(super) forgotten: KindCounts,
    /// The numbers of the labels that tasks of the job have or had.
    pub(super) labels: BTreeSet<u32>,
    /// The number of unfinished [fire-and-forget](super::fire_and_forget) tasks.
    pub(super) fire_and_forget_tasks: u32,
    /// The number of their failures that were logged.
    pub(super) logged_failures: u8,
    /// `None` unless its client has asked to let calls finish.
    pub(super) finishing: Option<FinishingCalls>,
    /// `None` unless its client has declared its build.
    pub(super) build: Option<Box<JobBuild>>,
    pub(super) history: DeployHistory,
    pages: Vec<Option<RecordPage>>,
}

impl Job {
    pub(super) fn new(client: ClientId, name: String) -> Job {
        let (counts, forgotten) = (StateCounts::default(), KindCounts::default());
        Job {
            client,
            name,
            next_index: 0,
            counts,
            usage: JobUsage::default(),
            backlog_at: None,
            outcomes: Outcomes::default(),
            forgotten,
            labels: BTreeSet::new(),
            fire_and_forget_tasks: 0,
            logged_failures: 0,
            finishing: None,
            build: None,
            history: DeployHistory::default(),
            pages: Vec::new(),
        }
    }

    pub(super) fn get(&self, index: u32) -> Option<&SchedulerTask> {
        let index = index as usize;
        let page = self.pages.get(index / PAGE_RECORDS)?.as_ref()?;
        page.records.get((index % PAGE_RECORDS).checked_sub(page.skipped)?)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut SchedulerTask> {
        let index = index as usize;
        let page = self.pages.get_mut(index / PAGE_RECORDS)?.as_mut()?;
        page.records.get_mut((index % PAGE_RECORDS).checked_sub(page.skipped)?)?.as_mut()
    }

    /// Adds the record of the task with the index `next_index`.
    pub(super) fn push(&mut self, record: SchedulerTask) {
        let page_index = self.next_index as usize / PAGE_RECORDS;
        let offset = self.next_index as usize % PAGE_RECORDS;
        if page_index >= self.pages.len() {
            self.pages.resize_with(page_index, || None);
            // A small job does not pay for a whole page, but a job that has filled one page will most likely fill the
            // next.
            let follows_full_page = page_index > 0 && offset == 0;
            let records = if follows_full_page { Vec::with_capacity(PAGE_RECORDS) } else { Vec::new() };
            self.pages.push(Some(RecordPage { skipped: offset, records, live: 0 }));
        }
        self.counts.add(record.state.view(), 1);
        self.outcomes.replace(None, record.counted_outcome());
        if let Some(page) = self.pages.get_mut(page_index) {
            let page = page.get_or_insert_with(|| RecordPage { skipped: offset, ..RecordPage::default() });
            page.pad_to(offset);
            page.records.push(Some(record));
            page.live += 1;
        }
        self.next_index += 1;
    }

    /// Raises the index of the next record to `index`, unless it is higher already. The gap takes no memory.
    pub(super) fn skip_to(&mut self, index: u32) {
        self.next_index = self.next_index.max(index);
    }

    /// Inserts a restored record at a vacant index: at the end, after a gap, or inside one. `u32::MAX` must not be used.
    pub(super) fn put(&mut self, index: u32, mut record: SchedulerTask) {
        // The task may have run under an earlier scheduler.
        record.outcome = Outcome::Unknown;
        record.outcome = record.outcome_in(&record.state, index);
        if index >= self.next_index {
            self.skip_to(index);
            return self.push(record);
        }
        let (page_index, offset) = (index as usize / PAGE_RECORDS, index as usize % PAGE_RECORDS);
        if page_index >= self.pages.len() {
            self.pages.resize_with(page_index + 1, || None);
        }
        let Some(page) = self.pages.get_mut(page_index) else { return };
        let page = page.get_or_insert_with(|| RecordPage { skipped: offset, ..RecordPage::default() });
        if let Some(entry) = page.entry(offset).filter(|entry| entry.is_none()) {
            self.counts.add(record.state.view(), 1);
            self.outcomes.replace(None, record.counted_outcome());
            *entry = Some(record);
            page.live += 1;
        }
    }

    /// Removes a task's record, and frees the page if it was the last one there.
    pub(super) fn remove(&mut self, index: u32) -> Option<SchedulerTask> {
        let index = index as usize;
        let slot = self.pages.get_mut(index / PAGE_RECORDS)?;
        let page = slot.as_mut()?;
        let record = page.records.get_mut((index % PAGE_RECORDS).checked_sub(page.skipped)?)?.take()?;
        page.live -= 1;
        if page.live == 0 {
            page.skipped += page.records.len();
            page.records = Vec::new();
            if page.skipped == PAGE_RECORDS {
                *slot = None;
            }
        }
        self.counts.remove(record.state.view(), 1);
        if !record.is_set {
            self.forgotten.add_one(record.kind, record.outcome);
        }
        Some(record)
    }

    /// Replaces a task's state and returns the old one. The counts are updated.
    pub(super) fn set_state(&mut self, index: u32, state: StateData) -> Option<StateData> {
        let (new, claim_us) = (state.view(), state.claim_us());
        let record = self.get_mut(index)?;
        let old_outcome = record.counted_outcome();
        record.outcome = record.outcome_in(&state, index);
        let old = std::mem::replace(&mut record.state, state);
        let new_outcome = record.counted_outcome();
        self.outcomes.replace(old_outcome, new_outcome);
        self.counts.remove(old.view(), 1);
        self.counts.add(new, 1);
        self.usage.claimed_us = self.usage.claimed_us + u64::from(claim_us) - u64::from(old.claim_us());
        Some(old)
    }

    /// Removes forgotten tasks from all lists of dependents, so that new records may get their indices.
    pub(super) fn forget_dependents(&mut self) {
        let indices: Vec<u32> = self.iter().map(|(index, _)| index).collect();
        for index in indices {
            self.compact_dependents(index);
        }
    }

    fn compact_dependents(&mut self, index: u32) {
        let Some(record) = self.get_mut(index) else { return };
        let mut dependents = std::mem::take(&mut record.dependents);
        dependents.retain(|dependent| self.get(*dependent).is_some());
        dependents.shrink_to_fit();
        if let Some(record) = self.get_mut(index) {
            record.dependents = dependents;
        }
    }

    /// Records that a dependent of `index` was forgotten. A long list is compacted once most of its entries are stale.
    pub(super) fn drop_dependent(&mut self, index: u32) {
        let Some(record) = self.get_mut(index) else { return };
        record.dependents_live -= 1;
        let live = record.dependents_live as usize;
        if record.dependents.len() > COMPACTION_THRESHOLD && record.dependents.len() > 2 * live {
            self.compact_dependents(index);
        }
    }

    /// All records, ordered by index.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &SchedulerTask)> {
        self.pages.iter().enumerate().filter_map(|(number, page)| page.as_ref().map(|page| (number, page))).flat_map(
            |(number, page)| {
                let first = number * PAGE_RECORDS + page.skipped;
                page.records
                    .iter()
                    .enumerate()
                    .filter_map(move |(offset, record)| record.as_ref().map(|record| ((first + offset) as u32, record)))
            },
        )
    }

    /// About one in `step` records. The others are not read.
    pub(super) fn sample(&self, step: usize) -> impl Iterator<Item = &SchedulerTask> {
        self.pages.iter().flatten().flat_map(|page| &page.records).step_by(step).flatten()
    }

    /// The number of records.
    pub(super) fn len(&self) -> usize {
        self.pages.iter().flatten().map(|page| page.live).sum()
    }
}

/// All open jobs. The scheduler issues ids in order, so its own jobs are indexed by id.
#[derive(Debug, Default)]
pub(super) struct JobTable {
    /// The id of this scheduler's first job.
    first: u32,
    jobs: Vec<Option<Box<Job>>>,
    /// The jobs of earlier schedulers.
    adopted: BTreeMap<JobId, Box<Job>>,
}

impl JobTable {
    /// Creates a table without jobs, whose first job gets the id `first`.
    pub(super) fn starting_at(first: JobId) -> JobTable {
        JobTable { first: first.0, ..JobTable::default() }
    }

    fn offset(&self, job: JobId) -> usize {
        job.0.wrapping_sub(self.first) as usize
    }

    pub(super) fn open(&mut self, job: Job) -> JobId {
        // A client may claim to have been given this id. It is not issued again.
        while self.adopted.contains_key(&self.next_id()) {
            self.jobs.push(None);
        }
        let id = self.next_id();
        self.jobs.push(Some(Box::new(job)));
        id
    }

    fn next_id(&self) -> JobId {
        JobId(self.first.wrapping_add(self.jobs.len() as u32))
    }

    /// The id at offset `count` from the first job.
    pub(super) fn id_after(&self, count: u32) -> JobId {
        JobId(self.first.wrapping_add(count))
    }

    /// The number of ids that were issued, or skipped.
    pub(super) fn issued_ids(&self) -> usize {
        self.jobs.len()
    }

    /// Opens a job that has an id already. It replaces a job with the same id.
    pub(super) fn open_as(&mut self, id: JobId, job: Job) {
        let offset = self.offset(id);
        match self.jobs.get_mut(offset) {
            Some(entry) if !self.adopted.contains_key(&id) => *entry = Some(Box::new(job)),
            _ => drop(self.adopted.insert(id, Box::new(job))),
        }
    }

    pub(super) fn close(&mut self, job: JobId) -> Option<Box<Job>> {
        let offset = self.offset(job);
        self.jobs.get_mut(offset).and_then(Option::take).or_else(|| self.adopted.remove(&job))
    }

    pub(super) fn job(&self, job: JobId) -> Option<&Job> {
        match self.jobs.get(self.offset(job)) {
            Some(Some(job)) => Some(job),
            _ => self.adopted.get(&job).map(Box::as_ref),
        }
    }

    pub(super) fn job_mut(&mut self, job: JobId) -> Option<&mut Job> {
        let offset = self.offset(job);
        match self.jobs.get_mut(offset) {
            Some(Some(job)) => Some(job),
            _ => self.adopted.get_mut(&job).map(Box::as_mut),
        }
    }

    /// The task's record; `None` for a part of an output, which only a faulty peer names here.
    pub(super) fn get(&self, task: TaskId) -> Option<&SchedulerTask> {
        if task.is_part() {
            return None;
        }
        self.job(task.job)?.get(task.index)
    }

    pub(super) fn get_mut(&mut self, task: TaskId) -> Option<&mut SchedulerTask> {
        if task.is_part() {
            return None;
        }
        self.job_mut(task.job)?.get_mut(task.index)
    }

    pub(super) fn set_state(&mut self, task: TaskId, state: StateData) -> Option<StateData> {
        self.job_mut(task.job)?.set_state(task.index, state)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (JobId, &Job)> {
        let id = |offset: usize| JobId(self.first.wrapping_add(offset as u32));
        let issued =
            self.jobs.iter().enumerate().filter_map(move |(offset, job)| job.as_deref().map(|job| (id(offset), job)));
        issued.chain(self.adopted.iter().map(|(id, job)| (*id, job.as_ref())))
    }
}
