//! Admission control: backpressure on clients once the scheduler knows `tasks_max` tasks.
//!
//! Submissions over the limit wait in their client's backlog, and are acknowledged once other tasks have been
//! forgotten. A client that waits for acknowledgements, as Starling's does, thus has a bounded number of tasks in
//! flight. The limit is waived where it would deadlock: when no known task has work left, or when all running tasks
//! wait for tasks that they submitted themselves.
//!
//! It is also waived for a client with fewer unfinished tasks than the cluster has threads, while other clients have
//! unfinished tasks. Every client can thus fill its fair share, and exceeds the limit by at most one submission.
//!
//! Nested submissions (tasks that submit tasks) have a separate limit per node, which counts only that node's nested
//! submissions, so other clients never block them. The parent task may wait for them while it holds resources that
//! other tasks need, even after it was cancelled.
//!
//! Releases and cancellations stay ordered after the submissions that they refer to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::fixed::FixedMap;
use crate::ids::{ClientId, JobId, TaskId};
use crate::protocol::ClientMessage::{self, Base};
use crate::protocol::Outputs;
use crate::wire::{FromClient, SubmitError, ToClient};

use super::cluster_state::ClusterState;
use super::record::JobTable;
use super::{Scheduler, StateCounts, TaskState};

/// The maximum number of tasks in a client's backlog. Further submissions are refused.
const BACKLOG_TASKS_MAX: usize = 1_000_000;

/// A client's messages that wait for admission, in order.
#[derive(Debug, Default)]
struct ClientBacklog {
    messages: VecDeque<ClientMessage>,
    /// The number of tasks that the messages name.
    tasks: usize,
    /// For each task of an earlier submission, the number of times that the messages name it as an input.
    inputs: FixedMap<TaskId, u32>,
    /// The tasks that are cancelled as soon as the scheduler knows them.
    cancelled: BTreeSet<TaskId>,
}

/// The number of known tasks that a message adds.
fn new_tasks_in(message: &ClientMessage) -> usize {
    match message {
        Base(FromClient::Submit { tasks, .. }) => tasks.len(),
        Base(FromClient::Scattered { values, .. }) => values.len(),
        _ => 0,
    }
}

fn tasks_in(message: &ClientMessage) -> usize {
    match message {
        Base(FromClient::Release { tasks }) | ClientMessage::FireAndForget { tasks } => tasks.len(),
        _ => new_tasks_in(message),
    }
}

/// The inputs that belong to earlier submissions. An input that is named twice appears twice.
fn external_inputs(message: &ClientMessage) -> impl Iterator<Item = TaskId> + '_ {
    let submission = match message {
        Base(FromClient::Submit { job, tasks, .. }) => tasks.first().map(|first| (*job, first.task.index, tasks)),
        _ => None,
    };
    submission.into_iter().flat_map(|(job, first, tasks)| {
        let inputs = tasks.iter().flat_map(|spec| spec.inputs.iter().copied());
        inputs.filter(move |input| *input < first).map(move |input| TaskId::new(job, input))
    })
}

impl ClientBacklog {
    fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    fn has_capacity_for(&self, tasks: usize) -> bool {
        self.tasks.saturating_add(self.cancelled.len()).saturating_add(tasks) <= BACKLOG_TASKS_MAX
    }

    fn push(&mut self, message: ClientMessage) {
        self.tasks += tasks_in(&message);
        for input in external_inputs(&message) {
            *self.inputs.entry(input).or_default() += 1;
        }
        self.messages.push_back(message);
    }

    fn pop(&mut self) -> Option<ClientMessage> {
        let message = self.messages.pop_front()?;
        self.tasks -= tasks_in(&message);
        for input in external_inputs(&message) {
            if let Some(count) = self.inputs.get_mut(&input) {
                *count -= 1;
                if *count == 0 {
                    self.inputs.remove(&input);
                }
            }
        }
        Some(message)
    }

    /// Removes and returns the cancelled tasks of a submission. The caller cancels them once the submission is
    /// accepted.
    fn take_cancelled(&mut self, message: &ClientMessage) -> Vec<TaskId> {
        let Base(FromClient::Submit { tasks, .. }) = message else { return Vec::new() };
        let Some((first, last)) = tasks.first().zip(tasks.last()) else { return Vec::new() };
        if first.task > last.task {
            return Vec::new();
        }
        let cancelled: Vec<TaskId> = self.cancelled.range(first.task..=last.task).copied().collect();
        for task in &cancelled {
            self.cancelled.remove(task);
        }
        cancelled
    }

    /// True if one of the submissions contains this task.
    fn contains_task(&self, task: TaskId) -> bool {
        self.messages.iter().any(|message| match message {
            Base(FromClient::Submit { tasks, .. }) => {
                let bounds = tasks.first().zip(tasks.last());
                bounds.is_some_and(|(first, last)| (first.task..=last.task).contains(&task))
            }
            _ => false,
        })
    }

    /// True if the next message adds no tasks, and so belongs to the current turn.
    fn continues_turn(&self) -> bool {
        self.messages.front().is_some_and(|message| new_tasks_in(message) == 0)
    }
}

/// The task limit, and the messages that wait for admission.
#[derive(Debug)]
pub(super) struct AdmissionControl {
    /// The maximum number of known tasks; 0 for no limit.
    pub(super) tasks_max: u64,
    /// The messages beyond the limit, by client.
    backlogs: BTreeMap<ClientId, ClientBacklog>,
    /// The client whose backlog was served last.
    last_served: ClientId,
    /// The clients that submit on behalf of tasks.
    pub(super) nested_clients: BTreeSet<ClientId>,
}

impl AdmissionControl {
    pub(super) fn new(tasks_max: u64) -> AdmissionControl {
        AdmissionControl {
            tasks_max,
            backlogs: BTreeMap::new(),
            last_served: ClientId(u32::MAX),
            nested_clients: BTreeSet::new(),
        }
    }

    /// True if this task is in any client's backlog.
    pub(super) fn contains_task(&self, task: TaskId) -> bool {
        self.backlogs.values().any(|backlog| backlog.contains_task(task))
    }
}

impl Scheduler {
    /// True if `new_tasks` additional tasks of this client would exceed the limit.
    fn is_full(&self, client: ClientId, new_tasks: usize) -> bool {
        let known_tasks = if self.admission.nested_clients.contains(&client) {
            self.known_task_count(client)
        } else {
            self.cluster.live
        };
        self.admission.tasks_max > 0
            && known_tasks > 0
            && known_tasks.saturating_add(new_tasks as u64) > self.admission.tasks_max
    }

    /// The number of known tasks of this client.
    fn known_task_count(&self, client: ClientId) -> u64 {
        let jobs = self.clients.get(&client).into_iter().flatten();
        jobs.filter_map(|job| self.cluster.jobs.job(*job)).map(|job| job.counts.total()).sum()
    }

    /// True if a message with `new_tasks` tasks of this client cannot be accepted at the moment.
    fn must_wait(&self, client: ClientId, new_tasks: usize) -> bool {
        self.is_full(client, new_tasks) && self.cluster.has_progress() && !self.is_below_fair_share(client)
    }

    /// True if this client has too few unfinished tasks to compete with the others for all threads.
    fn is_below_fair_share(&self, client: ClientId) -> bool {
        if !self.cluster.rules.admits_by_share || self.admission.nested_clients.contains(&client) {
            return false;
        }
        let jobs = self.clients.get(&client).into_iter().flatten();
        let client_unfinished: u64 =
            jobs.filter_map(|job| self.cluster.jobs.job(*job)).map(|job| unfinished(&job.counts)).sum();
        client_unfinished < self.cluster.pool.nthreads() && client_unfinished < unfinished(&self.cluster.counts())
    }

    /// Appends a message to its client's backlog, or returns it if it can be admitted immediately.
    pub(super) fn defer_over_limit(
        &mut self,
        client: ClientId,
        message: ClientMessage,
        effects: &mut Outputs,
    ) -> Option<ClientMessage> {
        let new_tasks = new_tasks_in(&message);
        let must_wait = self.must_wait(client, new_tasks);
        let backlog = self.admission.backlogs.entry(client).or_default();
        if backlog.is_empty() && !must_wait {
            self.admission.backlogs.remove(&client);
            return Some(message);
        }
        if !backlog.has_capacity_for(new_tasks) {
            if backlog.is_empty() {
                self.admission.backlogs.remove(&client);
            }
            if let Base(FromClient::Submit { token, .. }) = message {
                let error = SubmitError::TooManyTasks { tasks_max: self.admission.tasks_max };
                effects.send_to_client(client, ToClient::Rejected { token, error });
            }
            return None;
        }
        backlog.push(message);
        None
    }

    /// Defers the release of tasks that are in the backlog or are inputs of tasks there. Returns the tasks that can be
    /// released immediately.
    pub(super) fn defer_releases(&mut self, client: ClientId, tasks: Vec<TaskId>) -> Vec<TaskId> {
        let Some(backlog) =
            self.admission.backlogs.get_mut(&client).filter(|backlog| backlog.has_capacity_for(tasks.len()))
        else {
            return tasks;
        };
        let jobs = &self.cluster.jobs;
        let must_defer = |task: &TaskId| is_not_yet_submitted(jobs, *task) || backlog.inputs.contains_key(task);
        let (deferred, immediate): (Vec<TaskId>, Vec<TaskId>) = tasks.into_iter().partition(must_defer);
        if !deferred.is_empty() {
            backlog.push(Base(FromClient::Release { tasks: deferred }));
        }
        immediate
    }

    /// Marks backlogged tasks to be cancelled on admission. Returns the tasks that can be cancelled immediately.
    pub(super) fn defer_cancellations(&mut self, client: ClientId, mut tasks: Vec<TaskId>) -> Vec<TaskId> {
        if let Some(backlog) =
            self.admission.backlogs.get_mut(&client).filter(|backlog| backlog.has_capacity_for(tasks.len()))
        {
            let jobs = &self.cluster.jobs;
            backlog.cancelled.extend(tasks.extract_if(.., |task| is_not_yet_submitted(jobs, *task)));
        }
        tasks
    }

    /// Defers the fire-and-forget request for backlogged tasks until after their submission. Returns the known tasks.
    pub(super) fn defer_fire_and_forget(&mut self, client: ClientId, mut tasks: Vec<TaskId>) -> Vec<TaskId> {
        if let Some(backlog) =
            self.admission.backlogs.get_mut(&client).filter(|backlog| backlog.has_capacity_for(tasks.len()))
        {
            let deferred: Vec<TaskId> =
                tasks.extract_if(.., |task| is_not_yet_submitted(&self.cluster.jobs, *task)).collect();
            if !deferred.is_empty() {
                backlog.push(ClientMessage::FireAndForget { tasks: deferred });
            }
        }
        tasks
    }

    /// Admits the entire backlog of a disconnected client if it contains fire-and-forget tasks. Its other tasks are
    /// released in the same event.
    pub(super) fn admit_fire_and_forget_backlog(&mut self, client: ClientId, effects: &mut Outputs) {
        let is_fire_and_forget = |message: &ClientMessage| matches!(message, ClientMessage::FireAndForget { .. });
        if self.admission.backlogs.get(&client).is_some_and(|backlog| backlog.messages.iter().any(is_fire_and_forget))
            && let Some(backlog) = self.admission.backlogs.remove(&client)
        {
            backlog.messages.into_iter().for_each(|message| self.admit_message(client, message, effects));
            self.on_cancel(client, backlog.cancelled.into_iter().collect(), effects);
        }
    }

    /// Admits backlogged messages while they fit under the limit, or while nothing else can make progress.
    pub(super) fn admit_backlogs(&mut self, effects: &mut Outputs) {
        while let Some((client, new_tasks)) = self.next_to_admit() {
            if new_tasks > 0 && self.must_wait(client, new_tasks) {
                return;
            }
            let Some(backlog) = self.admission.backlogs.get_mut(&client) else { return };
            let message = backlog.pop();
            let cancelled = message.as_ref().map_or_else(Vec::new, |message| backlog.take_cancelled(message));
            // A message that adds no tasks belongs to the one before it, so no other client has its turn in between.
            let continues_turn = backlog.continues_turn();
            if !continues_turn {
                self.admission.last_served = client;
            }
            if backlog.is_empty() {
                self.admission.backlogs.remove(&client);
            }
            if let Some(message) = message {
                self.admit_message(client, message, effects);
                // The next submission reuses the indices of one that was refused, so cancelled tasks with these indices
                // stay marked.
                let (upcoming, known) =
                    cancelled.into_iter().partition(|task| is_not_yet_submitted(&self.cluster.jobs, *task));
                self.on_cancel(client, known, effects);
                if let Some(backlog) = self.admission.backlogs.get_mut(&client) {
                    backlog.cancelled.extend::<Vec<TaskId>>(upcoming);
                }
            }
            // Place tasks only after the releases that follow them, so that released tasks never start.
            if !continues_turn {
                self.release_unneeded(effects);
                self.cluster.place_ready(effects);
                self.cluster.fill_workers(effects);
            }
        }
    }

    /// Handles a message that may wait in a backlog.
    pub(super) fn admit_message(&mut self, client: ClientId, message: ClientMessage, effects: &mut Outputs) {
        match message {
            Base(FromClient::Submit { job, token, kinds, tasks }) => {
                self.on_submit(client, job, token, &kinds, tasks, effects);
            }
            Base(FromClient::Scattered { job, values }) => self.on_scattered(client, job, values, effects),
            Base(FromClient::Release { tasks }) => {
                tasks.into_iter().for_each(|task| self.cluster.on_release(client, task))
            }
            ClientMessage::FireAndForget { tasks } => self.on_fire_and_forget(client, tasks, effects),
            _ => {}
        }
    }

    /// The next client to admit, and the number of tasks in its next message. Nested submissions that fit come first,
    /// then clients below their fair share, then all clients round-robin.
    fn next_to_admit(&self) -> Option<(ClientId, usize)> {
        let next_of = |client: ClientId| {
            let message = self.admission.backlogs.get(&client)?.messages.front()?;
            Some((client, new_tasks_in(message)))
        };
        let mut nested_clients = self.admission.nested_clients.iter().filter_map(|client| next_of(*client));
        if let Some(next) = nested_clients.find(|(client, new_tasks)| !self.is_full(*client, *new_tasks)) {
            return Some(next);
        }
        if self.cluster.rules.admits_by_share {
            let waiting = || self.admission.backlogs.keys().filter_map(|client| next_of(*client));
            // A message that adds no tasks belongs to the one that was just accepted.
            let next = waiting().find(|(_, new_tasks)| *new_tasks == 0);
            if let Some(next) = next.or_else(|| waiting().find(|(client, _)| self.is_below_fair_share(*client))) {
                return Some(next);
            }
        }
        let after_last = (std::ops::Bound::Excluded(self.admission.last_served), std::ops::Bound::Unbounded);
        let (client, _) =
            self.admission.backlogs.range(after_last).next().or_else(|| self.admission.backlogs.iter().next())?;
        next_of(*client)
    }

    /// Drops the backlog of a disconnected client and frees the scattered values in it, which only the workers know.
    pub(super) fn drop_backlog(&mut self, client: ClientId, effects: &mut Outputs) {
        let Some(backlog) = self.admission.backlogs.remove(&client) else { return };
        for message in backlog.messages {
            let Base(FromClient::Scattered { job, values }) = message else { continue };
            for (index, _, workers) in values {
                let task = TaskId::new(job, index);
                if !self.cluster.is_owned_by(client, job) || !is_not_yet_submitted(&self.cluster.jobs, task) {
                    continue;
                }
                for slot in workers.into_iter().filter_map(|worker| self.cluster.pool.slot(worker)).collect::<Vec<_>>()
                {
                    self.cluster.send_free(slot, task, effects);
                }
            }
        }
    }

    /// Drops a job's messages from the backlog, because the job's client restores the whole job. Scattered values
    /// become orphans until then.
    pub(super) fn remove_job_from_backlog(&mut self, client: ClientId, job_id: JobId) {
        let Some(backlog) = self.admission.backlogs.remove(&client) else { return };
        let mut remaining_backlog = ClientBacklog::default();
        for message in backlog.messages {
            match message {
                Base(FromClient::Submit { job, .. }) if job == job_id => {}
                Base(FromClient::Scattered { job, values }) if job == job_id => self.orphan_values(job_id, values),
                Base(FromClient::Release { mut tasks }) => {
                    tasks.retain(|task| task.job != job_id);
                    remaining_backlog.push(Base(FromClient::Release { tasks }));
                }
                other => remaining_backlog.push(other),
            }
        }
        remaining_backlog.cancelled = backlog.cancelled.into_iter().filter(|task| task.job != job_id).collect();
        if !remaining_backlog.is_empty() {
            self.admission.backlogs.insert(client, remaining_backlog);
        }
    }

    /// Accepts all messages in the backlog of a client whose job is about to be cancelled, so that their tasks are
    /// cancelled with the rest.
    pub(super) fn cancel_backlog(&mut self, client: ClientId, job_id: JobId, effects: &mut Outputs) {
        let Some(backlog) = self.admission.backlogs.remove(&client) else { return };
        for message in backlog.messages {
            // The messages are accepted in order, so that the indices continue.
            self.admit_message(client, message, effects);
        }
        if self.cluster.rules.keeps_cancellations {
            let of_other_jobs = backlog.cancelled.into_iter().filter(|task| task.job != job_id);
            self.on_cancel(client, of_other_jobs.collect(), effects);
        }
        debug_assert!(self.cluster.jobs.job(job_id).is_none_or(|job| job.client == client));
    }
}

impl ClusterState {
    /// True if some known task can still make progress without the messages in the backlogs. A suspended task may wait
    /// for exactly those messages, and so may tasks that were sent ahead of it, or that are queued for its resources.
    fn has_progress(&self) -> bool {
        let in_flight = self.pool.iter().any(|(_, worker)| worker.in_flight() > 0);
        in_flight
            || (self.counts().get(TaskState::Queued) > 0 && self.pool.iter().all(|(_, worker)| worker.phases().1 == 0))
    }
}

fn unfinished(counts: &StateCounts) -> u64 {
    let states = [TaskState::Waiting, TaskState::Queued, TaskState::NoWorker, TaskState::Processing];
    states.into_iter().map(|state| counts.get(state)).sum()
}

/// True if the job has not reached this index yet.
fn is_not_yet_submitted(jobs: &JobTable, task: TaskId) -> bool {
    jobs.job(task.job).is_some_and(|job| task.index >= job.next_index)
}
