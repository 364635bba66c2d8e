//! Rebuilds task records after a failover or reconnect, and adopts the outputs and executions that workers still have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::failure::TaskFailure;
use crate::ids::{Attempt, JobId, TaskId};
use crate::ledger::KeptEntry;
use crate::protocol::{INPUT_SET, Outputs};
use crate::spec::TaskSpec;
use crate::wire::{Priority, ResultAt, ToClient};

use super::Scheduler;
use super::classes::ClassId;
use super::cluster_state::ClusterState;
use super::input_sets::set_problem;
use super::inventory::ClaimedWork;
use super::pool::PoolSlot;
use super::record::{Job, KIND_SCATTERED, NO_CLIENT, ProcessingPhase, SchedulerTask, StateData};
use super::recovery::{JobContents, is_task_of};
use super::send_ahead;
use super::usage::claim_us;

/// A task or value that is restored.
#[derive(Debug)]
enum RestoredItem {
    Task(TaskSpec),
    /// A value that cannot be computed. It is in a worker's store, or lost.
    Value {
        index: u32,
        wanted: bool,
    },
}

impl RestoredItem {
    fn index(&self) -> u32 {
        match self {
            RestoredItem::Task(spec) => spec.task.index,
            RestoredItem::Value { index, .. } => *index,
        }
    }

    /// True if the client holds the output.
    fn is_wanted(&self) -> bool {
        match self {
            RestoredItem::Task(spec) => spec.options.wanted,
            RestoredItem::Value { wanted, .. } => *wanted,
        }
    }
}

impl Scheduler {
    /// Restores a job from the contents that its client sent, and releases all results that these do not mention.
    pub(super) fn restore_job(&mut self, job_id: JobId, contents: JobContents, end: u32, effects: &mut Outputs) {
        let JobContents { tasks, values, failed } = contents;
        let values = values.into_iter().map(|(index, _)| RestoredItem::Value { index, wanted: true });
        let items: Vec<RestoredItem> = tasks.into_iter().map(RestoredItem::Task).chain(values).collect();
        let wanted: BTreeSet<u32> = items.iter().filter(|item| item.is_wanted()).map(RestoredItem::index).collect();
        self.restore_items(job_id, items, failed.into_iter().collect(), effects);
        let Some(job) = self.cluster.jobs.job_mut(job_id) else { return };
        job.skip_to(end);
        let client = job.client;
        let is_released = |(index, record): &(u32, &SchedulerTask)| record.wanted && !wanted.contains(index);
        let released: Vec<u32> = job.iter().filter(is_released).map(|found| found.0).collect();
        for index in released {
            self.cluster.on_release(client, TaskId::new(job_id, index));
        }
        self.drop_orphans_of(job_id, effects);
        self.recheck_missing_values(job_id, effects);
    }

    /// Restores tasks that the ledger keeps. A task whose function this binary lacks waits for a worker that has it.
    pub(super) fn restore_persisted(&mut self, persisted_entry: &KeptEntry, effects: &mut Outputs) {
        self.restore_entry(persisted_entry, effects);
        let values = persisted_entry.values.iter().map(|(index, _)| *index);
        self.keep(
            persisted_entry.name.clone(),
            persisted_entry.job,
            persisted_entry.wanted.clone(),
            values.collect(),
            effects,
        );
        self.persisted_outputs.set_logged(&persisted_entry.name);
    }

    /// Creates the records of an entry's tasks. Those that nobody needs at the end of the event are dropped again.
    pub(super) fn restore_entry(&mut self, persisted_entry: &KeptEntry, effects: &mut Outputs) {
        if self.cluster.jobs.job(persisted_entry.job).is_none() {
            self.cluster.jobs.open_as(persisted_entry.job, Job::new(NO_CLIENT, persisted_entry.label.clone()));
        }
        if let Some(job) = self.cluster.jobs.job_mut(persisted_entry.job) {
            job.history.note_restored(&persisted_entry.tasks);
        }
        if self.cluster.rules.waits_for_missing_functions {
            persisted_entry.tasks.iter().for_each(|spec| self.cluster.kinds.learn(spec.kind, None));
        }
        let (labels, label_refs) = self.retain_persisted_labels(persisted_entry);
        let tasks = persisted_entry.tasks.iter().filter(|spec| is_task_of(persisted_entry.job, spec)).map(|spec| {
            if self.cluster.check_options(spec).is_err() {
                return RestoredItem::Value { index: spec.task.index, wanted: false };
            }
            let mut spec = spec.clone();
            spec.options.wanted = false;
            spec.kind = labels.get(&spec.task.index).copied().unwrap_or(spec.kind);
            RestoredItem::Task(spec)
        });
        let values = persisted_entry.values.iter().filter(|(index, _)| *index < u32::MAX);
        let values = values.map(|(index, _)| RestoredItem::Value { index: *index, wanted: false });
        let items = tasks.chain(values).collect();
        self.restore_items(persisted_entry.job, items, BTreeMap::new(), effects);
        label_refs.into_iter().for_each(|label| self.cluster.kinds.release_label(label));
    }

    /// Restores tasks in the order of their indices, so that each one finds its inputs.
    fn restore_items(
        &mut self,
        job_id: JobId,
        mut items: Vec<RestoredItem>,
        mut failed: BTreeMap<u32, TaskFailure>,
        effects: &mut Outputs,
    ) {
        let first_message = effects.to_clients.len();
        items.sort_by_key(RestoredItem::index);
        items.dedup_by_key(|item| item.index());
        if let Some(job) = self.cluster.jobs.job_mut(job_id) {
            job.forget_dependents();
        }
        let submission = self.submission;
        self.submission = self.submission.wrapping_add(1);
        for (item, order) in items.into_iter().zip(0..) {
            let task = TaskId::new(job_id, item.index());
            let is_wanted = item.is_wanted();
            let failure = failed.remove(&item.index()).map(Arc::new);
            let is_known = self.cluster.jobs.get(task).is_some();
            match item {
                _ if is_known => self.merge_restored(task, is_wanted, failure, effects),
                RestoredItem::Task(spec) => {
                    let user = spec.options.priority.saturating_neg();
                    self.restore_task(spec, Priority { user, submission, order }, failure, effects);
                }
                RestoredItem::Value { .. } => {
                    let priority = Priority { user: 0, submission, order };
                    self.restore_value(task, KIND_SCATTERED, is_wanted, priority, failure, effects);
                }
            }
            if !is_wanted {
                self.cluster.pending.unneeded.push(task);
            }
        }
        self.restore_fingerprints(job_id, first_message, effects);
    }

    /// Combines a restored task with the record that exists already.
    fn merge_restored(
        &mut self,
        task: TaskId,
        is_wanted: bool,
        failure: Option<Arc<TaskFailure>>,
        effects: &mut Outputs,
    ) {
        let Some(record) = self.cluster.jobs.get_mut(task) else { return };
        let was_wanted = record.wanted;
        record.wanted |= is_wanted;
        let is_unfinished = record.state.is_pending() || matches!(record.state, StateData::Released);
        match &record.state {
            // A persisted task does not fail here, because others may wait for it, and it may succeed for them.
            _ if failure.is_some() && is_unfinished && record.persist_count == 0 => {
                let Some(failure) = failure else { return };
                // The client knows of the failure, so it is not notified again.
                record.wanted = was_wanted;
                self.fail(task, failure, effects);
                if let Some(record) = self.cluster.jobs.get_mut(task) {
                    record.wanted |= is_wanted;
                }
            }
            _ if !is_wanted => {}
            StateData::Erred { failure: cause } if failure.is_none() => {
                let message = ToClient::Failed { task, failure: (**cause).clone() };
                self.cluster.notify_if_wanted(task, message, effects);
            }
            StateData::Memory { .. } => self.cluster.announce(task, effects),
            StateData::Released => self.require(task, effects),
            _ => {}
        }
    }

    /// Creates the record of a restored task, and claims its orphans. If an input or the function is missing, the task
    /// is treated like a scattered value.
    fn restore_task(
        &mut self,
        spec: TaskSpec,
        priority: Priority,
        failure: Option<Arc<TaskFailure>>,
        effects: &mut Outputs,
    ) {
        let (task, index, job_id) = (spec.task, spec.task.index, spec.task.job);
        let Some(job) = self.cluster.jobs.job(job_id) else { return };
        let is_set = spec.kind == INPUT_SET;
        let has_inputs = spec.inputs.iter().all(|input| *input < index && job.get(*input).is_some())
            && set_problem(job, &[], &spec).is_none();
        let known_kind = self.cluster.kinds.find(spec.kind);
        let Some(kind) = known_kind.filter(|_| has_inputs) else {
            let kind = known_kind.map_or_else(|| self.cluster.kinds.missing(spec.kind), |_| KIND_SCATTERED);
            return self.restore_value(task, kind, spec.options.wanted, priority, failure, effects);
        };
        self.cluster.retain_job_label(job_id, kind);
        let claim = if is_set { None } else { self.claim(task, effects) };
        let is_pending = failure.is_none() && !matches!(claim, Some(ClaimedWork::Output { .. }));
        let class = self.cluster.retain_class(&spec, kind);
        let Some(job) = self.cluster.jobs.job_mut(job_id) else { return self.cluster.classes.release(class) };
        let mut unfinished = 0;
        let mut input_failure = None;
        let mut released = Vec::new();
        let may_be_sent_ahead = spec.inputs.len() <= send_ahead::INPUTS_MAX;
        for input in &spec.inputs {
            let Some(record) = job.get_mut(*input) else { continue };
            record.dependents.push(index);
            record.has_ahead_dependents |= may_be_sent_ahead;
            record.dependents_live += 1;
            if !is_pending {
                continue;
            }
            record.waiters += 1;
            match &record.state {
                StateData::Memory { .. } => continue,
                StateData::Erred { failure: cause } => input_failure = Some(Arc::clone(cause)),
                StateData::Released => released.push(*input),
                _ => {}
            }
            unfinished += 1;
        }
        self.cluster.live += 1;
        let state = match failure {
            // The client knows of the failure.
            Some(failure) => StateData::Erred { failure },
            None if is_pending => StateData::Waiting { unfinished },
            None => StateData::Released,
        };
        job.put(index, SchedulerTask::new(spec, kind, class, priority, state));
        match claim {
            Some(ClaimedWork::Running { slot, attempt, is_suspended })
                if is_pending && unfinished == 0 && self.cluster.may_run_on(class, slot) =>
            {
                self.cluster.adopt_running(task, slot, attempt, is_suspended);
            }
            Some(ClaimedWork::Output { attempt, nbytes, holders })
                if self.cluster.jobs.get(task).is_some_and(|record| matches!(record.state, StateData::Released)) =>
            {
                self.restore_output(task, attempt, nbytes, &holders, effects);
            }
            // The shuffle reads that workers still run are adopted only if their sets are complete.
            None if is_set && is_pending && unfinished == 0 => self.cluster.complete_set(task),
            claim => {
                self.cluster.discard_claim(task, claim, effects);
                if is_pending && unfinished == 0 {
                    self.cluster.pending.ready.push(task);
                }
            }
        }
        if let Some(failure) = input_failure {
            self.fail(task, failure, effects);
        } else {
            for input in released {
                self.require(TaskId::new(job_id, input), effects);
            }
        }
    }

    /// Moves a released task to `memory`, with an output that workers already hold.
    fn restore_output(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        nbytes: u64,
        holders: &[PoolSlot],
        effects: &mut Outputs,
    ) {
        let Some(record) = self.cluster.jobs.get_mut(task) else { return };
        record.attempt = attempt;
        for slot in holders {
            self.cluster.pool.add_output(*slot, task, nbytes);
        }
        self.cluster.jobs.set_state(task, StateData::Memory { nbytes, holders: holders.iter().copied().collect() });
        if let Some(job) = self.cluster.jobs.job_mut(task.job) {
            job.infer_successes(task.index);
        }
        self.queue_replica_check(task);
        self.schedule_listing(task);
        self.cluster.announce(task, effects);
        for slot in holders {
            self.evacuate_if_retiring(*slot, task, effects);
        }
    }

    /// Creates the record of a restored output that cannot be computed here. A worker holds it, or it is lost. `kind`
    /// is the number of the missing function if there is one, and otherwise [`KIND_SCATTERED`].
    fn restore_value(
        &mut self,
        task: TaskId,
        kind: u32,
        is_wanted: bool,
        priority: Priority,
        failure: Option<Arc<TaskFailure>>,
        effects: &mut Outputs,
    ) {
        let claim = self.claim(task, effects);
        let Some(job) = self.cluster.jobs.job_mut(task.job) else { return };
        self.cluster.live += 1;
        let state = failure.map_or(StateData::Released, |failure| StateData::Erred { failure });
        let is_released = matches!(state, StateData::Released);
        let mut record = SchedulerTask::scattered(priority, state);
        record.wanted = is_wanted;
        record.kind = kind;
        job.put(task.index, record);
        match claim {
            Some(ClaimedWork::Output { attempt, nbytes, holders }) if is_released => {
                self.restore_output(task, attempt, nbytes, &holders, effects);
            }
            claim => {
                self.cluster.discard_claim(task, claim, effects);
                if is_wanted {
                    self.require(task, effects);
                }
            }
        }
    }
}

impl ClusterState {
    /// Sends a task's client the output's location, if the client holds the result.
    pub(super) fn announce(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        let client = job.client;
        let Some(record) = job.get_mut(task.index).filter(|record| record.wanted && !record.is_set) else { return };
        let StateData::Memory { nbytes, holders } = &record.state else { return };
        record.announced = true;
        let holders = holders.iter().filter_map(|slot| self.pool.get(*slot).map(|worker| worker.id));
        let result = ResultAt::Try { attempt: record.attempt, holders: holders.collect() };
        effects.send_to_client(client, ToClient::Finished { task, nbytes: *nbytes, result });
    }

    fn notify_if_wanted(&self, task: TaskId, message: ToClient, effects: &mut Outputs) {
        if let Some(job) = self.jobs.job(task.job)
            && job.get(task.index).is_some_and(|record| record.wanted)
        {
            effects.send_to_client(job.client, message);
        }
    }

    /// True if this worker is eligible for the class and has enough free resources.
    pub(super) fn may_run_on(&self, class: ClassId, slot: PoolSlot) -> bool {
        match (self.classes.get(class), self.pool.get(slot)) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(class), Some(worker)) => {
                class.is_eligible(slot) && worker.has_free_resources(&class.requirements.resources)
            }
        }
    }

    /// Records that a worker runs a ready task already.
    pub(super) fn adopt_running(&mut self, task: TaskId, slot: PoolSlot, attempt: Attempt, is_suspended: bool) {
        let Some(record) = self.jobs.get_mut(task) else { return };
        record.attempt = attempt;
        let slots = self.classes.slots(record.class);
        let expected_us =
            if is_suspended { 0 } else { self.kinds.expected_us(record.kind, self.rules).saturating_mul(slots) };
        let phase = if is_suspended { ProcessingPhase::Suspended } else { ProcessingPhase::Started };
        if let Some((class, worker)) = self.classes.get(record.class).zip(self.pool.get_mut(slot)) {
            worker.acquire_resources(&class.requirements, phase);
            // A worker with devices accepts more requests while a task is suspended.
            self.pending.with_capacity.extend(worker.devices.as_ref().map(|_| slot));
        }
        let claim_us = claim_us(phase, self.kinds.measured_us(record.kind)).saturating_mul(slots);
        let position = self.pool.add_task(slot, task, expected_us, phase, self.now);
        self.jobs.set_state(task, StateData::Processing { worker: slot, position, expected_us, claim_us, phase });
    }
}
