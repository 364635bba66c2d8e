//! Persisted outputs: detached jobs and published data sets, whose results stay in memory without a client. They are
//! recorded in the ledger, so they survive a scheduler failover. "Keep" and "forget" correspond to Dask's
//! `publish_dataset` and `unpublish_dataset`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{ClientId, JobId, TaskId};
use crate::ledger::{ENTRY_BYTES_MAX, KEPT_MAX, KeptEntry};
use crate::protocol::{LedgerEntry, Outputs};
use crate::spec::{NAME_BYTES_MAX, TaskOptions, TaskSpec};
use crate::task_state::TaskState;
use crate::wire::{JobSummary, KeptName, KeptSet, ResultAt, ToClient};

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::fire_and_forget::warn_not_logged;
use super::record::{Job, NO_CLIENT, SchedulerTask, StateData};

/// The maximum number of persisted tasks that all clients together may watch.
const WATCHED_MAX: usize = 1_000_000;

/// The number of job ids that are reserved at a time. More are reserved when half of them are used. Tests reserve few,
/// because they open that many jobs.
const JOBS_RESERVED: u32 = if cfg!(test) { 64 } else { 1 << 16 };

/// The maximum number of requests that may wait for the ledger.
const WAITERS_MAX: usize = 10_000;

/// The tasks that are persisted under one name.
#[derive(Debug)]
struct PersistedTasks {
    job: JobId,
    wanted: Vec<u32>,
    partitions: PersistedPartitions,
    /// The set's name and partition count, as sent to workers.
    set: Arc<KeptSet>,
    /// Scattered values that are persisted with the tasks, since they cannot be recomputed.
    values: Vec<u32>,
    /// True if the ledger is known to contain these tasks.
    is_logged: bool,
}

impl PersistedTasks {
    /// The indices of all persisted tasks, each once.
    fn distinct_indices(&self) -> BTreeSet<u32> {
        self.wanted.iter().chain(&self.values).copied().collect()
    }
}

/// The partition numbers of a persisted set's tasks: pairs of task index and partition, sorted.
#[derive(Debug, Default)]
pub(super) struct PersistedPartitions(Vec<(u32, u32)>);

impl PersistedPartitions {
    fn new(wanted: &[u32]) -> PersistedPartitions {
        let mut partitions: Vec<(u32, u32)> = wanted.iter().copied().zip(0..).collect();
        partitions.sort_unstable();
        PersistedPartitions(partitions)
    }

    /// The partitions of a task: usually one, but a set may list a task several times.
    pub(super) fn of(&self, index: u32) -> impl Iterator<Item = u32> {
        let first = self.0.partition_point(|entry| entry.0 < index);
        let matching = self.0.iter().skip(first).take_while(move |entry| entry.0 == index);
        matching.map(|entry| entry.1)
    }
}

/// The persisted sets that contain outputs of one job, each with its partition numbers.
pub(super) type SetsOfJob<'a> = Vec<(Arc<KeptSet>, &'a PersistedPartitions)>;

/// A client that waits until the ledger has recorded that a name is persisted or forgotten.
#[derive(Debug)]
struct LedgerWaiter {
    client: ClientId,
    token: u64,
    name: KeptName,
    is_forget: bool,
}

/// The outputs that are persisted without a client, and the clients that watch them.
#[derive(Debug, Default)]
pub(super) struct PersistedOutputs {
    kept: BTreeMap<KeptName, PersistedTasks>,
    /// The clients that wait for the ledger.
    waiters: Vec<LedgerWaiter>,
    watchers: BTreeMap<TaskId, SmallVec<ClientId, 1>>,
    /// The number of job ids that the ledger was asked to reserve; `None` if there is no ledger.
    reserved: Option<u32>,
}

impl PersistedOutputs {
    /// Notes that the ledger has reserved the first job ids.
    pub(super) fn reserve(&mut self) {
        self.reserved = Some(JOBS_RESERVED);
    }

    pub(super) fn has_ledger(&self) -> bool {
        self.reserved.is_some()
    }

    pub(super) fn sets_of(&self, job: JobId) -> SetsOfJob<'_> {
        let job_entries = self.kept.values().filter(|kept| kept.job == job);
        job_entries.map(|kept| (Arc::clone(&kept.set), &kept.partitions)).collect()
    }

    /// Sends an entry to the ledger, and lets the client wait for the result.
    fn propose_entry(&mut self, waiter: LedgerWaiter, entry: Option<LedgerEntry>, effects: &mut Outputs) {
        if self.waiters.len() >= WAITERS_MAX {
            let problem = format!("{WAITERS_MAX} requests are waiting to be committed: try again later");
            return effects.send_to_client(waiter.client, done_reply(waiter.token, problem));
        }
        self.waiters.push(waiter);
        effects.to_log.extend(entry);
    }

    /// Notes that the ledger contains this name.
    pub(super) fn set_logged(&mut self, name: &KeptName) {
        if let Some(kept) = self.kept.get_mut(name) {
            kept.is_logged = true;
        }
    }

    pub(super) fn on_forget(&mut self, client: ClientId, token: u64, name: KeptName, effects: &mut Outputs) {
        if !self.kept.contains_key(&name) {
            return effects.send_to_client(client, done_reply(token, format!("there is no {name}")));
        }
        let waiter = LedgerWaiter { client, token, name: name.clone(), is_forget: true };
        self.propose_entry(waiter, Some(LedgerEntry::Forget(name)), effects);
    }

    fn reply_to_waiters(&mut self, name: &KeptName, is_forget: bool, problem: &str, effects: &mut Outputs) {
        let is_selected = |waiter: &mut LedgerWaiter| waiter.name == *name && waiter.is_forget == is_forget;
        for waiter in self.waiters.extract_if(.., is_selected) {
            effects.send_to_client(waiter.client, done_reply(waiter.token, problem.to_owned()));
        }
    }

    /// The names under which outputs of a job are persisted.
    pub(super) fn names_of(&self, job: JobId) -> impl Iterator<Item = &KeptName> {
        self.kept.iter().filter(move |(_, kept)| kept.job == job).map(|(name, _)| name)
    }

    pub(super) fn tasks_of(&self, name: &KeptName) -> Option<Vec<TaskId>> {
        let kept = self.kept.get(name)?;
        Some(kept.wanted.iter().map(|index| TaskId::new(kept.job, *index)).collect())
    }

    pub(super) fn is_watching(&self, client: ClientId, task: TaskId) -> bool {
        self.watchers.get(&task).is_some_and(|watchers| watchers.contains(&client))
    }

    pub(super) fn stop_watching(&mut self, client: ClientId) {
        self.waiters.retain(|waiter| waiter.client != client);
        self.watchers.retain(|_, watchers| {
            watchers.retain(|watcher| *watcher != client);
            !watchers.is_empty()
        });
    }

    /// Sends a message to the clients that watch a task.
    pub(super) fn notify_watchers(&self, task: TaskId, message: &ToClient, effects: &mut Outputs) {
        for client in self.watchers.get(&task).into_iter().flatten() {
            effects.send_to_client(*client, message.clone());
        }
    }

    pub(super) fn jobs(&self) -> BTreeSet<JobId> {
        self.kept.values().map(|kept| kept.job).collect()
    }
}

impl Scheduler {
    pub(super) fn on_persist(
        &mut self,
        client: ClientId,
        token: u64,
        name: KeptName,
        job: JobId,
        wanted: Vec<u32>,
        effects: &mut Outputs,
    ) {
        // A client whose connection was lost before the answer sends the request again.
        let duplicate = self.persisted_outputs.kept.get(&name).filter(|kept| kept.job == job && kept.wanted == wanted);
        match duplicate.filter(|_| self.cluster.is_owned_by(client, job)).map(|kept| kept.is_logged) {
            Some(true) => return effects.send_to_client(client, done_reply(token, String::new())),
            Some(false) => {
                return self.persisted_outputs.propose_entry(
                    LedgerWaiter { client, token, name, is_forget: false },
                    None,
                    effects,
                );
            }
            None => {}
        }
        match self.build_persisted_entry(client, &name, job, &wanted) {
            Ok(mut entry) => {
                if self.resending.clients.contains(&client) && !entry.values.is_empty() {
                    self.require_two_replicas(&mut entry);
                }
                let values = entry.values.iter().map(|(index, _)| *index).collect();
                let waiter = LedgerWaiter { client, token, name: name.clone(), is_forget: false };
                if self.persisted_outputs.waiters.len() < WAITERS_MAX {
                    self.keep(name, job, wanted, values, effects);
                }
                self.persisted_outputs.propose_entry(waiter, Some(LedgerEntry::Keep(Arc::new(entry))), effects);
            }
            Err(problem) => effects.send_to_client(client, done_reply(token, problem)),
        }
    }

    /// Raises each persisted output to two replicas. They depend on scattered values that only their client can resend,
    /// and it may disconnect.
    fn require_two_replicas(&mut self, entry: &mut KeptEntry) {
        let wanted: BTreeSet<u32> = entry.wanted.iter().copied().collect();
        for spec in entry.tasks.iter_mut().filter(|spec| wanted.contains(&spec.task.index)) {
            spec.options.replicas = spec.options.replicas.max(2);
        }
        for index in wanted {
            self.cluster.raise_replicas(TaskId::new(entry.job, index), 2);
            self.queue_replica_check(TaskId::new(entry.job, index));
        }
    }

    /// Builds the ledger entry for persisted tasks. The error is a message for the user.
    fn build_persisted_entry(
        &self,
        client: ClientId,
        name: &KeptName,
        id: JobId,
        wanted: &[u32],
    ) -> Result<KeptEntry, String> {
        let job = self.cluster.jobs.job(id).filter(|job| job.client == client);
        let Some(job) = job else { return Err(format!("job {} belongs to another client", id.0)) };
        match name {
            KeptName::Job(named_job) if *named_job != id => return Err(format!("{name} is not job {}", id.0)),
            KeptName::DataSet(text) if text.is_empty() || text.len() > NAME_BYTES_MAX => {
                return Err(format!("the name of a dataset has 1 to {NAME_BYTES_MAX} bytes"));
            }
            _ => {}
        }
        if self.persisted_outputs.kept.contains_key(name) {
            return Err(format!("{name} is kept already: forget it first"));
        }
        if self.persisted_outputs.kept.len() >= KEPT_MAX {
            return Err(format!("{KEPT_MAX} jobs and datasets are already kept: forget some first"));
        }
        self.cluster.ledger_entry(name, id, job, wanted)
    }

    /// Persists the wanted outputs, and the scattered values that are in memory.
    pub(super) fn keep(
        &mut self,
        name: KeptName,
        job: JobId,
        wanted: Vec<u32>,
        mut values: Vec<u32>,
        effects: &mut Outputs,
    ) {
        let jobs = &self.cluster.jobs;
        values.retain(|index| jobs.get(TaskId::new(job, *index)).is_some_and(|record| record.state.is_memory()));
        let set = Arc::new(KeptSet { name: name.clone(), partitions: wanted.len() as u32 });
        let kept = PersistedTasks {
            job,
            partitions: PersistedPartitions::new(&wanted),
            wanted,
            set,
            values,
            is_logged: false,
        };
        for index in kept.distinct_indices() {
            let task = TaskId::new(job, index);
            if let Some(record) = self.cluster.jobs.get_mut(task) {
                record.persist_count = record.persist_count.saturating_add(1);
                self.require(task, effects);
                self.schedule_relisting(task);
            }
        }
        self.persisted_outputs.kept.insert(name, kept);
    }

    /// True if something is persisted under this name, or is about to be.
    pub fn keeps(&self, name: &KeptName) -> bool {
        self.persisted_outputs.kept.contains_key(name)
    }

    /// Releases the outputs under this name.
    fn release_persisted(&mut self, name: &KeptName, effects: &mut Outputs) {
        let Some(kept) = self.persisted_outputs.kept.remove(name) else { return };
        let job = kept.job;
        for index in kept.distinct_indices() {
            let task = TaskId::new(job, index);
            let Some(record) = self.cluster.jobs.get_mut(task) else { continue };
            record.persist_count = record.persist_count.saturating_sub(1);
            let is_kept = record.persist_count > 0;
            self.cluster.pending.unneeded.push(task);
            self.schedule_relisting(task);
            let Some(record) = self.cluster.jobs.get(task).filter(|_| !is_kept) else { continue };
            // A client that watches the task would wait forever.
            if record.state.is_pending() {
                let name = self.cluster.kinds.name(record.kind);
                let failure = TaskFailure { task, name, node: None, cause: FailureCause::Cancelled };
                self.persisted_outputs.notify_watchers(task, &ToClient::Failed { task, failure }, effects);
            }
            self.persisted_outputs.watchers.remove(&task);
        }
        self.close_if_abandoned(job, effects);
    }

    /// True if a job has persisted or fire-and-forget tasks.
    fn outlives_client(&self, id: JobId) -> bool {
        self.cluster.jobs.job(id).is_some_and(|job| job.fire_and_forget_tasks > 0)
            || self.persisted_outputs.names_of(id).next().is_some()
    }

    /// Closes a job that has neither a client nor tasks that outlive one.
    pub(super) fn close_if_abandoned(&mut self, id: JobId, effects: &mut Outputs) {
        let has_no_client =
            self.cluster.jobs.job(id).is_some_and(|job| job.client == NO_CLIENT) && !self.recovery.is_restoring(id);
        if has_no_client && !self.outlives_client(id) {
            self.close_job(id, effects);
        }
    }

    /// Handles an entry that a quorum has recorded in the ledger.
    pub(super) fn on_logged(&mut self, entry: &LedgerEntry, effects: &mut Outputs) {
        match entry {
            // These entries belong to other state machines, or have no waiters.
            LedgerEntry::Founded(_)
            | LedgerEntry::JobsBelow(_)
            | LedgerEntry::Coordinate(_)
            | LedgerEntry::Actor(_)
            | LedgerEntry::ForgetActor(_)
            | LedgerEntry::Label(_)
            | LedgerEntry::WeightedLabel(..)
            | LedgerEntry::Table(_)
            | LedgerEntry::SnapshotFloor(..)
            | LedgerEntry::GiveUpActor { .. }
            | LedgerEntry::DiscardActor(_)
            | LedgerEntry::Protocol16Used { .. }
            | LedgerEntry::FireAndForgetFinished(..) => {}
            LedgerEntry::FireAndForget(fire_and_forget_entry) => self.on_fire_and_forget_logged(fire_and_forget_entry),
            LedgerEntry::Keep(persisted_entry) => {
                self.persisted_outputs.set_logged(&persisted_entry.name);
                self.persisted_outputs.reply_to_waiters(&persisted_entry.name, false, "", effects);
                self.log_labels(persisted_entry, effects);
            }
            LedgerEntry::Forget(name) => {
                // If no client requested this, the entry undoes a `Keep` that was committed after it had been
                // aborted. Tasks that are about to be persisted under the same name stay.
                let is_requested =
                    self.persisted_outputs.waiters.iter().any(|waiter| waiter.is_forget && waiter.name == *name);
                if is_requested || self.persisted_outputs.kept.get(name).is_some_and(|kept| kept.is_logged) {
                    self.release_persisted(name, effects);
                }
                self.persisted_outputs.reply_to_waiters(name, true, "", effects);
            }
        }
    }

    /// Handles an entry whose commit failed or has an unknown outcome.
    pub(super) fn on_not_logged(
        &mut self,
        entry: &LedgerEntry,
        problem: &str,
        was_proposed: bool,
        effects: &mut Outputs,
    ) {
        match entry {
            // Without their labels, persisted tasks are shown under their function names.
            LedgerEntry::Founded(_)
            | LedgerEntry::Coordinate(_)
            | LedgerEntry::Actor(_)
            | LedgerEntry::ForgetActor(_)
            | LedgerEntry::Label(_)
            | LedgerEntry::Table(_)
            | LedgerEntry::SnapshotFloor(..)
            | LedgerEntry::GiveUpActor { .. }
            | LedgerEntry::DiscardActor(_)
            | LedgerEntry::Protocol16Used { .. }
            | LedgerEntry::WeightedLabel(..) => {}
            LedgerEntry::FireAndForget(fire_and_forget_entry) => {
                warn_not_logged(fire_and_forget_entry.job, problem, effects);
                if was_proposed {
                    self.on_fire_and_forget_logged(fire_and_forget_entry);
                }
            }
            LedgerEntry::FireAndForgetFinished(job, completed) => self.on_completions_not_logged(*job, completed),
            // The next job reserves ids again.
            LedgerEntry::JobsBelow(_) => {
                self.persisted_outputs.reserved =
                    self.persisted_outputs.reserved.map(|reserved| reserved.saturating_sub(JOBS_RESERVED));
            }
            LedgerEntry::Keep(persisted_entry) => {
                // A name that was requested again and is in the ledger stays.
                if self.persisted_outputs.kept.get(&persisted_entry.name).is_some_and(|kept| !kept.is_logged) {
                    self.release_persisted(&persisted_entry.name, effects);
                }
                self.persisted_outputs.reply_to_waiters(&persisted_entry.name, false, problem, effects);
            }
            LedgerEntry::Forget(name) => self.persisted_outputs.reply_to_waiters(name, true, problem, effects),
        }
    }

    /// Detaches a disconnected client from its job. Persisted and fire-and-forget tasks continue; the rest are
    /// released.
    pub(super) fn detach_client(&mut self, id: JobId, effects: &mut Outputs) {
        if !self.outlives_client(id) {
            return self.close_job(id, effects);
        }
        self.abort_restore(id);
        let Some(job) = self.cluster.jobs.job_mut(id) else { return };
        job.client = NO_CLIENT;
        let indices: Vec<u32> = job.iter().map(|(index, _)| index).collect();
        for index in indices {
            let Some(record) = job.get_mut(index) else { continue };
            (record.wanted, record.announced) = (false, false);
            if !record.is_needed() {
                self.cluster.pending.unneeded.push(TaskId::new(id, index));
            }
        }
        self.recheck_missing_values(id, effects);
        self.log_fire_and_forget(id, effects);
    }

    /// Subscribes a client to persisted tasks, and reports the outcome of those that have already completed.
    pub(super) fn on_watch(&mut self, client: ClientId, tasks: &[TaskId], effects: &mut Outputs) {
        for &task in tasks {
            let record = self.cluster.jobs.get(task).filter(|record| record.persist_count > 0);
            let Some(record) = record.filter(|_| self.persisted_outputs.watchers.len() < WATCHED_MAX) else {
                let cause = FailureCause::DataLost { input: task };
                let failure = TaskFailure { task, name: String::new(), node: None, cause };
                effects.send_to_client(client, ToClient::Failed { task, failure });
                continue;
            };
            match &record.state {
                StateData::Erred { failure } => {
                    effects.send_to_client(client, ToClient::Failed { task, failure: (**failure).clone() });
                }
                StateData::Memory { nbytes, holders } => {
                    let holders = self.cluster.worker_ids(holders).collect();
                    let result = ResultAt::Try { attempt: record.attempt, holders };
                    effects.send_to_client(client, ToClient::Finished { task, nbytes: *nbytes, result });
                }
                _ => {}
            }
            let watchers = self.persisted_outputs.watchers.entry(task).or_default();
            if !watchers.contains(&client) {
                watchers.push(client);
            }
        }
    }

    pub(super) fn notify_watchers_finished(&self, task: TaskId, effects: &mut Outputs) {
        if self.persisted_outputs.watchers.is_empty() {
            return;
        }
        let Some(record) = self.cluster.jobs.get(task) else { return };
        if let StateData::Memory { nbytes, holders } = &record.state {
            let result = ResultAt::Try { attempt: record.attempt, holders: self.cluster.worker_ids(holders).collect() };
            self.persisted_outputs.notify_watchers(
                task,
                &ToClient::Finished { task, nbytes: *nbytes, result },
                effects,
            );
        }
    }

    /// Reserves job ids in the ledger before they are used.
    pub(super) fn reserve_jobs(&mut self, effects: &mut Outputs) {
        let issued_ids = self.cluster.jobs.issued_ids() as u32;
        let Some(reserved) = self.persisted_outputs.reserved else { return };
        if reserved.saturating_sub(issued_ids) < JOBS_RESERVED / 2 {
            let new_limit = reserved.saturating_add(JOBS_RESERVED);
            self.persisted_outputs.reserved = Some(new_limit);
            effects.to_log.push(LedgerEntry::JobsBelow(self.cluster.jobs.id_after(new_limit)));
        }
    }

    /// The job id below which ids must be reserved for a scheduler whose first job has the id `first`.
    pub const fn jobs_below(first: JobId) -> JobId {
        JobId(first.0.wrapping_add(JOBS_RESERVED))
    }

    /// Summaries of all jobs, ordered by id.
    pub(super) fn summaries(&self) -> Vec<JobSummary> {
        let mut summaries: Vec<JobSummary> = self.cluster.jobs.iter().map(|(id, job)| self.summary(id, job)).collect();
        summaries.sort_by_key(|summary| summary.job);
        summaries
    }

    fn summary(&self, id: JobId, job: &Job) -> JobSummary {
        let names: Vec<&KeptName> = self.persisted_outputs.names_of(id).collect();
        let count = |state| job.counts.get(state);
        JobSummary {
            job: id,
            name: job.name.clone(),
            has_client: job.client != NO_CLIENT || self.recovery.is_restoring(id),
            is_detached: names.contains(&&KeptName::Job(id)),
            data_sets: names
                .iter()
                .filter_map(|name| match name {
                    KeptName::DataSet(name) => Some(name.clone()),
                    KeptName::Job(_) => None,
                })
                .collect(),
            released: count(TaskState::Released),
            waiting: count(TaskState::Waiting),
            queued: count(TaskState::Queued),
            no_worker: count(TaskState::NoWorker),
            processing: count(TaskState::Processing),
            memory: count(TaskState::Memory),
            erred: count(TaskState::Erred),
        }
    }
}

impl ClusterState {
    /// Builds the ledger entry for a job's `wanted` tasks and their ancestors. The error is a message for the user.
    pub(super) fn ledger_entry(
        &self,
        name: &KeptName,
        id: JobId,
        job: &Job,
        wanted: &[u32],
    ) -> Result<KeptEntry, String> {
        let mut tasks = Vec::new();
        let mut values = Vec::new();
        let mut bytes = wanted.len() * 5 + job.name.len();
        for index in
            ancestors(job, wanted).ok_or_else(|| format!("{name} names a task that job {} does not have", id.0))?
        {
            let Some(record) = job.get(index) else { continue };
            if record.persist_count == u8::MAX {
                return Err(format!("task {} is kept under {} names already", TaskId::new(id, index), u8::MAX));
            }
            if record.is_computable() {
                let spec = self.spec_of(TaskId::new(id, index), record);
                bytes += entry_bytes(&spec);
                tasks.push(spec);
            } else {
                let nbytes = if let StateData::Memory { nbytes, .. } = record.state { nbytes } else { 0 };
                bytes += 16;
                values.push((index, nbytes));
            }
            if bytes > ENTRY_BYTES_MAX / 2 {
                let max = ENTRY_BYTES_MAX / 2;
                return Err(format!("the task graph of {name} is larger than {max} bytes: scatter large arguments"));
            }
        }
        Ok(KeptEntry { name: name.clone(), job: id, label: job.name.clone(), tasks, values, wanted: wanted.to_vec() })
    }

    /// Describes a task as its client would submit it.
    fn spec_of(&self, task: TaskId, record: &SchedulerTask) -> TaskSpec {
        let class = self.classes.get(record.class);
        TaskSpec {
            task,
            kind: self.kinds.id(record.kind),
            payload: record.payload.clone(),
            inputs: record.inputs.clone(),
            options: TaskOptions {
                priority: record.priority.user.saturating_neg(),
                retries: record.retries_left,
                wanted: false,
                timeout_ms: record.timeout_ms,
                requirements: class.map(|class| Arc::clone(&class.requirements)),
                part: record.part,
                replicas: record.replicas,
            },
        }
    }
}

fn done_reply(token: u64, problem: String) -> ToClient {
    ToClient::Done { token, moved: 0, problem }
}

/// The approximate size of a task in the ledger, in bytes.
fn entry_bytes(spec: &TaskSpec) -> usize {
    let requirements = spec.options.requirements.as_ref().map_or(0, |requirements| {
        let resources = requirements.resources.keys().map(|name| name.len() + 12);
        resources.chain(requirements.workers.iter().map(|name| name.len() + 2)).sum()
    });
    spec.payload.len() + 5 * spec.inputs.len() + requirements + 64
}

/// These tasks and their transitive inputs, ordered by index; `None` if any of them is unknown.
pub(super) fn ancestors(job: &Job, wanted: &[u32]) -> Option<BTreeSet<u32>> {
    let mut visited = BTreeSet::new();
    let mut stack = wanted.to_vec();
    while let Some(index) = stack.pop() {
        let record = job.get(index)?;
        if visited.insert(index) {
            stack.extend(record.inputs.iter().copied());
        }
    }
    Some(visited)
}
