//! The limit on the number of known tasks.
//!
//! Submissions beyond the limit stay in their client's backlog and are answered later, when tasks have been forgotten.
//! A client that waits for its answers, as Starling's does, thus has only a bounded number of unanswered tasks. The
//! limit gives way where it would block all progress: when no known task has anything left to do, or when all running
//! tasks wait for tasks that they have submitted themselves.
//!
//! It also gives way to a client that has fewer unfinished tasks than there are threads, while other clients have some.
//! So every client has tasks for its share of the threads, and exceeds the limit by at most one submission at a time.
//!
//! Tasks that submit further tasks have a limit for each node: it counts only the tasks that tasks of that node have
//! submitted. So other clients never hold them back. That matters because the submitting task may wait for them and
//! hold resources that the others need, even after it was cancelled.
//!
//! Releases and cancellations keep their place behind the submissions that they concern.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::fixed::FixedMap;
use crate::ids::{ClientId, JobId, TaskId};
use crate::protocol::ClientMessage::{self, Released};
use crate::protocol::Outputs;
use crate::wire::{FromClient, SubmitError, ToClient};

use super::board::Board;
use super::record::JobTable;
use super::{Scheduler, StateCounts, TaskState};

/// The largest number of tasks in a client's backlog. Further submissions are refused.
const BACKLOG_TASKS_MAX: usize = 1_000_000;

/// The messages that a client has sent beyond the limit, in order.
#[derive(Debug, Default)]
struct Backlog {
    messages: VecDeque<ClientMessage>,
    /// The number of tasks that the messages name.
    tasks: usize,
    /// For each task of an earlier submission, the number of times that the messages name it as an input.
    inputs: FixedMap<TaskId, u32>,
    /// The tasks that are cancelled as soon as the scheduler knows them.
    given_up: BTreeSet<TaskId>,
}

/// The number of known tasks that a message adds.
fn new_tasks_in(message: &ClientMessage) -> usize {
    match message {
        Released(FromClient::Submit { tasks, .. }) => tasks.len(),
        Released(FromClient::Scattered { values, .. }) => values.len(),
        _ => 0,
    }
}

fn tasks_in(message: &ClientMessage) -> usize {
    match message {
        Released(FromClient::Release { tasks }) | ClientMessage::FireAndForget { tasks } => tasks.len(),
        _ => new_tasks_in(message),
    }
}

/// The inputs that belong to earlier submissions. An input that is named twice appears twice.
fn earlier_inputs(message: &ClientMessage) -> impl Iterator<Item = TaskId> + '_ {
    let submission = match message {
        Released(FromClient::Submit { job, tasks, .. }) => tasks.first().map(|first| (*job, first.task.index, tasks)),
        _ => None,
    };
    submission.into_iter().flat_map(|(job, first, tasks)| {
        let inputs = tasks.iter().flat_map(|spec| spec.inputs.iter().copied());
        inputs.filter(move |input| *input < first).map(move |input| TaskId::new(job, input))
    })
}

impl Backlog {
    fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    fn has_room_for(&self, tasks: usize) -> bool {
        self.tasks.saturating_add(self.given_up.len()).saturating_add(tasks) <= BACKLOG_TASKS_MAX
    }

    fn push(&mut self, message: ClientMessage) {
        self.tasks += tasks_in(&message);
        for input in earlier_inputs(&message) {
            *self.inputs.entry(input).or_default() += 1;
        }
        self.messages.push_back(message);
    }

    fn pop(&mut self) -> Option<ClientMessage> {
        let message = self.messages.pop_front()?;
        self.tasks -= tasks_in(&message);
        for input in earlier_inputs(&message) {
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
    fn take_given_up(&mut self, message: &ClientMessage) -> Vec<TaskId> {
        let Released(FromClient::Submit { tasks, .. }) = message else { return Vec::new() };
        let Some((first, last)) = tasks.first().zip(tasks.last()) else { return Vec::new() };
        if first.task > last.task {
            return Vec::new();
        }
        let given_up: Vec<TaskId> = self.given_up.range(first.task..=last.task).copied().collect();
        for task in &given_up {
            self.given_up.remove(task);
        }
        given_up
    }

    /// True if one of the submissions contains this task.
    fn holds(&self, task: TaskId) -> bool {
        self.messages.iter().any(|message| match message {
            Released(FromClient::Submit { tasks, .. }) => {
                let ends = tasks.first().zip(tasks.last());
                ends.is_some_and(|(first, last)| (first.task..=last.task).contains(&task))
            }
            _ => false,
        })
    }

    /// True if the next message adds no tasks.
    fn goes_on(&self) -> bool {
        self.messages.front().is_some_and(|message| new_tasks_in(message) == 0)
    }
}

/// The limit on known tasks, and the messages beyond it.
#[derive(Debug)]
pub(super) struct Admission {
    /// The largest number of known tasks; 0 for no limit.
    pub(super) tasks_max: u64,
    /// The messages beyond the limit, by client.
    backlogs: BTreeMap<ClientId, Backlog>,
    /// The client whose backlog had its turn last.
    last: ClientId,
    /// The clients that submit on behalf of tasks.
    pub(super) for_tasks: BTreeSet<ClientId>,
}

impl Admission {
    pub(super) fn new(tasks_max: u64) -> Admission {
        Admission { tasks_max, backlogs: BTreeMap::new(), last: ClientId(u32::MAX), for_tasks: BTreeSet::new() }
    }

    /// True if this task is in a submission that waits here.
    pub(super) fn holds(&self, task: TaskId) -> bool {
        self.backlogs.values().any(|backlog| backlog.holds(task))
    }
}

impl Scheduler {
    /// True if `more` further tasks of this client exceed the limit at the moment.
    fn is_full(&self, client: ClientId, more: usize) -> bool {
        let live = if self.admission.for_tasks.contains(&client) { self.live_of(client) } else { self.board.live };
        self.admission.tasks_max > 0 && live > 0 && live.saturating_add(more as u64) > self.admission.tasks_max
    }

    /// The number of known tasks of this client.
    fn live_of(&self, client: ClientId) -> u64 {
        let jobs = self.clients.get(&client).into_iter().flatten();
        jobs.filter_map(|job| self.board.jobs.job(*job)).map(|job| job.counts.total()).sum()
    }

    /// True if a message with `more` tasks of this client cannot be accepted at the moment.
    fn must_wait(&self, client: ClientId, more: usize) -> bool {
        self.is_full(client, more) && self.board.has_progress() && !self.is_short_of_share(client)
    }

    /// True if this client has too few unfinished tasks to compete with the others for all threads.
    fn is_short_of_share(&self, client: ClientId) -> bool {
        if !self.board.rules.admits_by_share || self.admission.for_tasks.contains(&client) {
            return false;
        }
        let jobs = self.clients.get(&client).into_iter().flatten();
        let own: u64 = jobs.filter_map(|job| self.board.jobs.job(*job)).map(|job| unfinished(&job.counts)).sum();
        own < self.board.pool.nthreads() && own < unfinished(&self.board.counts())
    }

    /// Puts a message into its client's backlog. Returns the message if the scheduler can accept it at once.
    pub(super) fn put_off(
        &mut self,
        client: ClientId,
        message: ClientMessage,
        effects: &mut Outputs,
    ) -> Option<ClientMessage> {
        let more = new_tasks_in(&message);
        let must_wait = self.must_wait(client, more);
        let backlog = self.admission.backlogs.entry(client).or_default();
        if backlog.is_empty() && !must_wait {
            self.admission.backlogs.remove(&client);
            return Some(message);
        }
        if !backlog.has_room_for(more) {
            if backlog.is_empty() {
                self.admission.backlogs.remove(&client);
            }
            if let Released(FromClient::Submit { token, .. }) = message {
                let error = SubmitError::TooManyTasks { tasks_max: self.admission.tasks_max };
                effects.tell_client(client, ToClient::Rejected { token, error });
            }
            return None;
        }
        backlog.push(message);
        None
    }

    /// Splits the tasks that a client releases: returns those that can be released at once. The others are in the
    /// backlog, or are inputs of tasks there, and are released in their turn.
    pub(super) fn release_later(&mut self, client: ClientId, tasks: Vec<TaskId>) -> Vec<TaskId> {
        let Some(backlog) =
            self.admission.backlogs.get_mut(&client).filter(|backlog| backlog.has_room_for(tasks.len()))
        else {
            return tasks;
        };
        let jobs = &self.board.jobs;
        let is_later = |task: &TaskId| is_to_come(jobs, *task) || backlog.inputs.contains_key(task);
        let (later, now): (Vec<TaskId>, Vec<TaskId>) = tasks.into_iter().partition(is_later);
        if !later.is_empty() {
            backlog.push(Released(FromClient::Release { tasks: later }));
        }
        now
    }

    /// Splits the tasks that a client cancels: returns those that can be cancelled at once. The others are in the
    /// backlog, and are cancelled as soon as they are accepted.
    pub(super) fn cancel_later(&mut self, client: ClientId, mut tasks: Vec<TaskId>) -> Vec<TaskId> {
        if let Some(backlog) =
            self.admission.backlogs.get_mut(&client).filter(|backlog| backlog.has_room_for(tasks.len()))
        {
            let jobs = &self.board.jobs;
            backlog.given_up.extend(tasks.extract_if(.., |task| is_to_come(jobs, *task)));
        }
        tasks
    }

    /// Splits the tasks that a client fires and forgets: returns those that are known. The others follow their
    /// submissions through the backlog.
    pub(super) fn fire_later(&mut self, client: ClientId, mut tasks: Vec<TaskId>) -> Vec<TaskId> {
        if let Some(backlog) =
            self.admission.backlogs.get_mut(&client).filter(|backlog| backlog.has_room_for(tasks.len()))
        {
            let later: Vec<TaskId> = tasks.extract_if(.., |task| is_to_come(&self.board.jobs, *task)).collect();
            if !later.is_empty() {
                backlog.push(ClientMessage::FireAndForget { tasks: later });
            }
        }
        tasks
    }

    /// Accepts the whole backlog of a client that is gone, if it has fire-and-forget tasks. The other tasks are released
    /// in the same event.
    pub(super) fn admit_fired_backlog(&mut self, client: ClientId, effects: &mut Outputs) {
        let fires = |message: &ClientMessage| matches!(message, ClientMessage::FireAndForget { .. });
        if self.admission.backlogs.get(&client).is_some_and(|backlog| backlog.messages.iter().any(fires))
            && let Some(backlog) = self.admission.backlogs.remove(&client)
        {
            backlog.messages.into_iter().for_each(|message| self.take_one(client, message, effects));
            self.on_cancel(client, backlog.given_up.into_iter().collect(), effects);
        }
    }

    /// Accepts messages from the backlogs while there is room for their tasks, or nothing else to do.
    pub(super) fn admit_backlogs(&mut self, effects: &mut Outputs) {
        while let Some((client, more)) = self.next_in_backlogs() {
            if more > 0 && self.must_wait(client, more) {
                return;
            }
            let Some(backlog) = self.admission.backlogs.get_mut(&client) else { return };
            let message = backlog.pop();
            let given_up = message.as_ref().map_or_else(Vec::new, |message| backlog.take_given_up(message));
            // A message that adds no tasks belongs to the one before it, so no other client has its turn in between.
            let goes_on = backlog.goes_on();
            if !goes_on {
                self.admission.last = client;
            }
            if backlog.is_empty() {
                self.admission.backlogs.remove(&client);
            }
            if let Some(message) = message {
                self.take_one(client, message, effects);
                // The next submission reuses the indices of one that was refused, so cancelled tasks with these indices
                // stay marked.
                let (to_come, known) = given_up.into_iter().partition(|task| is_to_come(&self.board.jobs, *task));
                self.on_cancel(client, known, effects);
                if let Some(backlog) = self.admission.backlogs.get_mut(&client) {
                    backlog.given_up.extend::<Vec<TaskId>>(to_come);
                }
            }
            // Tasks are placed only after the releases behind them, so that released tasks do not begin.
            if !goes_on {
                self.settle(effects);
                self.board.place_ready(effects);
                self.board.fill(effects);
            }
        }
    }

    /// Handles a message that may wait in a backlog.
    pub(super) fn take_one(&mut self, client: ClientId, message: ClientMessage, effects: &mut Outputs) {
        match message {
            Released(FromClient::Submit { job, token, kinds, tasks }) => {
                self.on_submit(client, job, token, &kinds, tasks, effects);
            }
            Released(FromClient::Scattered { job, values }) => self.on_scattered(client, job, values, effects),
            Released(FromClient::Release { tasks }) => {
                tasks.into_iter().for_each(|task| self.board.on_release(client, task))
            }
            ClientMessage::FireAndForget { tasks } => self.on_fire_and_forget(client, tasks, effects),
            _ => {}
        }
    }

    /// The client whose turn it is, and the number of tasks that its next message adds. First come clients that submit
    /// on behalf of tasks and have room, then those that are short of their share, then all clients in turn.
    fn next_in_backlogs(&self) -> Option<(ClientId, usize)> {
        let next_of = |client: ClientId| {
            let message = self.admission.backlogs.get(&client)?.messages.front()?;
            Some((client, new_tasks_in(message)))
        };
        let mut for_tasks = self.admission.for_tasks.iter().filter_map(|client| next_of(*client));
        if let Some(next) = for_tasks.find(|(client, more)| !self.is_full(*client, *more)) {
            return Some(next);
        }
        if self.board.rules.admits_by_share {
            let waiting = || self.admission.backlogs.keys().filter_map(|client| next_of(*client));
            // A message that adds no tasks belongs to the one that was just accepted.
            let next = waiting().find(|(_, more)| *more == 0);
            if let Some(next) = next.or_else(|| waiting().find(|(client, _)| self.is_short_of_share(*client))) {
                return Some(next);
            }
        }
        let after_last = (std::ops::Bound::Excluded(self.admission.last), std::ops::Bound::Unbounded);
        let (client, _) =
            self.admission.backlogs.range(after_last).next().or_else(|| self.admission.backlogs.iter().next())?;
        next_of(*client)
    }

    /// Drops the backlog of a client that is gone, and frees the values that it has scattered. Only the workers know of
    /// these.
    pub(super) fn drop_backlog(&mut self, client: ClientId, effects: &mut Outputs) {
        let Some(backlog) = self.admission.backlogs.remove(&client) else { return };
        for message in backlog.messages {
            let Released(FromClient::Scattered { job, values }) = message else { continue };
            for (index, _, workers) in values {
                let task = TaskId::new(job, index);
                if !self.board.is_of(client, job) || !is_to_come(&self.board.jobs, task) {
                    continue;
                }
                for slot in workers.into_iter().filter_map(|worker| self.board.pool.slot(worker)).collect::<Vec<_>>() {
                    self.board.tell_to_free(slot, task, effects);
                }
            }
        }
    }

    /// Drops a job's messages from the backlog, because the job's client restores the whole job. Scattered values
    /// become orphans until then.
    pub(super) fn hand_over_backlog(&mut self, client: ClientId, job_id: JobId) {
        let Some(backlog) = self.admission.backlogs.remove(&client) else { return };
        let mut others = Backlog::default();
        for message in backlog.messages {
            match message {
                Released(FromClient::Submit { job, .. }) if job == job_id => {}
                Released(FromClient::Scattered { job, values }) if job == job_id => self.orphan_values(job_id, values),
                Released(FromClient::Release { mut tasks }) => {
                    tasks.retain(|task| task.job != job_id);
                    others.push(Released(FromClient::Release { tasks }));
                }
                other => others.push(other),
            }
        }
        others.given_up = backlog.given_up.into_iter().filter(|task| task.job != job_id).collect();
        if !others.is_empty() {
            self.admission.backlogs.insert(client, others);
        }
    }

    /// Accepts all messages in the backlog of a client whose job is about to be cancelled, so that their tasks are
    /// cancelled with the rest.
    pub(super) fn cancel_backlog(&mut self, client: ClientId, job_id: JobId, effects: &mut Outputs) {
        let Some(backlog) = self.admission.backlogs.remove(&client) else { return };
        for message in backlog.messages {
            // The messages are accepted in order, so that the indices continue.
            self.take_one(client, message, effects);
        }
        if self.board.rules.keeps_cancellations {
            let of_other_jobs = backlog.given_up.into_iter().filter(|task| task.job != job_id);
            self.on_cancel(client, of_other_jobs.collect(), effects);
        }
        debug_assert!(self.board.jobs.job(job_id).is_none_or(|job| job.client == client));
    }
}

impl Board {
    /// True if some known task can still make progress without the messages in the backlogs. A suspended task may wait
    /// for exactly those messages, and so may tasks that were sent ahead of it, or that are queued for its resources.
    fn has_progress(&self) -> bool {
        let in_flight = self.pool.iter().any(|(_, worker)| worker.in_flight() > 0);
        in_flight || (self.counts().get(TaskState::Queued) > 0 && self.pool.iter().all(|(_, it)| it.phases().1 == 0))
    }
}

fn unfinished(counts: &StateCounts) -> u64 {
    let states = [TaskState::Waiting, TaskState::Queued, TaskState::NoWorker, TaskState::Processing];
    states.into_iter().map(|state| counts.get(state)).sum()
}

/// True if the job has not reached this index yet.
fn is_to_come(jobs: &JobTable, task: TaskId) -> bool {
    jobs.job(task.job).is_some_and(|job| task.index >= job.next_index)
}
