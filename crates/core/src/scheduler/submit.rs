//! Clients that join and leave, and their messages.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::failure::{FailureCause, TaskFailure};
use crate::graph::GraphError;
use crate::ids::{ClientId, JobId, KindId, TaskId, WorkerId};
use crate::order::{depth_first, low_memory};
use crate::protocol::{ClientMessage, ClientReply, Outputs};
use crate::share::Weight;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, KindInfo, Priority, ResultAt, SubmitError, ToClient};

use super::ahead;
use super::board::Board;
use super::classes;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{Job, QueuedAt, SchedulerTask, StateData};
use super::recover::JobPieces;
use super::{Scheduler, TaskState};

impl Scheduler {
    pub(super) fn on_client_joined(&mut self, client: ClientId, effects: &mut Outputs) {
        if self.clients.contains_key(&client) {
            return;
        }
        self.clients.insert(client, Vec::new());
        for (_, worker) in self.board.pool.iter() {
            effects.tell_client(client, ToClient::Worker { worker: worker.id, info: worker.info.clone() });
        }
    }

    pub(super) fn on_client_lost(&mut self, client: ClientId, effects: &mut Outputs) {
        self.admit_fired_backlog(client, effects);
        self.drop_backlog(client, effects);
        self.moves.drop_requests(client);
        self.kept_outputs.stop_watching(client);
        self.stream.end(client);
        self.admission.for_tasks.remove(&client);
        self.resending.clients.remove(&client);
        self.recovery.forget_client(client);
        for job in self.clients.remove(&client).unwrap_or_default() {
            self.leave_job(job, effects);
        }
        self.drop_labels_of(client);
    }

    /// Drops a job with all its tasks. Inputs belong to the same job, so no other job can need them.
    pub(super) fn close_job(&mut self, job_id: JobId, effects: &mut Outputs) {
        let Some(indices) =
            self.board.jobs.job(job_id).map(|job| job.iter().map(|(index, _)| index).collect::<Vec<_>>())
        else {
            return;
        };
        for index in indices {
            self.transition(TaskId::new(job_id, index), StateData::Released, effects);
            if let Some(record) = self.board.jobs.get(TaskId::new(job_id, index)) {
                self.board.attempts.closed = self.board.attempts.closed.max(record.attempt);
                self.board.classes.leave(record.class);
            }
            self.board.failures.forget_task(TaskId::new(job_id, index));
            self.board.live -= 1;
        }
        for label in self.board.jobs.close(job_id).into_iter().flat_map(|job| job.labels) {
            self.board.kinds.let_go(label);
        }
        self.board.contenders.remove(job_id);
        self.give_up_restoring(job_id);
        self.leave_orphans_of(job_id, effects);
    }

    pub(super) fn on_client_message(&mut self, client: ClientId, message: ClientMessage, effects: &mut Outputs) {
        if !self.clients.contains_key(&client) {
            return;
        }
        let now = if self.recovery.is_idle() { Some(message) } else { self.defer(client, message, effects) };
        let Some(message) = now else { return };
        match message {
            ClientMessage::Released(message) => self.on_released_message(client, message, effects),
            ClientMessage::Shrink { nodes } => self.on_shrink(nodes, effects),
            ClientMessage::SetWeight { job, weight } => self.on_set_weight(client, job, weight),
            ClientMessage::CancelAnyJob { token, job } => self.on_cancel_any_job(client, token, job, effects),
            ClientMessage::Shares { token } => {
                effects.tell_client(client, ClientReply::Shares { token, shares: self.board.shares() });
            }
            ClientMessage::Demand { token, target_us } => {
                let demand = Box::new(self.board.demand(target_us));
                effects.tell_client(client, ClientReply::Demand { token, demand });
            }
            ClientMessage::OfferResend { .. } => drop(self.resending.clients.insert(client)),
            ClientMessage::FireAndForget { tasks } => {
                let tasks = self.fire_later(client, tasks);
                self.on_fire_and_forget(client, tasks, effects);
            }
        }
    }

    fn on_released_message(&mut self, client: ClientId, message: FromClient, effects: &mut Outputs) {
        match message {
            FromClient::OpenJob { name, token } => {
                let job = self.board.jobs.open(Job::new(client, name));
                self.clients.entry(client).or_default().push(job);
                effects.tell_client(client, ToClient::JobOpened { token, job, term: self.term });
                self.reserve_jobs(effects);
            }
            FromClient::Scattered { job, values } if self.are_resent(client, job, &values) => {
                self.on_resent(job, values, effects);
            }
            FromClient::Submit { .. } | FromClient::Scattered { .. } => {
                if let Some(message) = self.put_off(client, message.into(), effects) {
                    self.take_one(client, message, effects);
                }
            }
            FromClient::Resume { token, job, name } => self.on_resume(client, token, job, name, effects),
            FromClient::Restore { job, token, tasks, values, failed, end } => {
                self.on_restore(client, job, token, JobPieces { tasks, values, failed }, end, effects);
            }
            FromClient::Keep { token, name, job, wanted } => self.on_keep(client, token, name, job, wanted, effects),
            FromClient::Forget { token, name } => self.kept_outputs.on_forget(client, token, name, effects),
            FromClient::Jobs { token } => effects.tell_client(client, ToClient::Jobs { token, jobs: self.summaries() }),
            FromClient::Kept { token, name } => {
                let tasks = self.kept_outputs.tasks_of(&name);
                effects.tell_client(client, ToClient::Kept { token, tasks });
            }
            FromClient::Watch { tasks } => self.on_watch(client, &tasks, effects),
            FromClient::Release { tasks } => {
                for task in self.release_later(client, tasks) {
                    self.board.on_release(client, task);
                }
            }
            FromClient::WhoHas { token, tasks } => {
                let holders = tasks.into_iter().filter_map(|task| self.board.holders_for(client, task)).collect();
                effects.tell_client(client, ToClient::WhoHas { token, holders });
            }
            FromClient::Cancel { tasks } => {
                let tasks = self.cancel_later(client, tasks);
                self.on_cancel(client, tasks, effects);
            }
            FromClient::CancelJob { job } => {
                if self.board.is_of(client, job) {
                    self.cancel_backlog(client, job, effects);
                    self.cancel_job(job, effects);
                }
            }
            FromClient::Retry { token, tasks } => self.on_retry(client, token, tasks, effects),
            FromClient::Query { token, query } => {
                let report = self.board.report(&query);
                effects.tell_client(client, ToClient::Report { token, report });
            }
            FromClient::TaskStream { token, since } => {
                self.stream.on_request((client, token), since, self.term, &self.board, effects);
            }
            FromClient::EndTaskStream => self.stream.end(client),
            FromClient::ForTasks => drop(self.admission.for_tasks.insert(client)),
            FromClient::Labels { labels } => self.on_labels(client, &labels),
            FromClient::Explain { token, task } => {
                let explanation = self.explain_task(task);
                effects.tell_client(client, ClientReply::Explained { token, explanation });
            }
            FromClient::Replicate { token, tasks, copies } => self.on_replicate(client, token, tasks, copies, effects),
            FromClient::Rebalance { token } => self.on_rebalance(client, token, effects),
            FromClient::Retire { token, workers } => self.on_retire(client, token, &workers, effects),
            FromClient::Unreachable { task, holders } => self.on_unreachable(client, task, &holders, effects),
        }
    }

    pub(super) fn on_submit(
        &mut self,
        client: ClientId,
        job: JobId,
        token: u64,
        kinds: &[KindInfo],
        tasks: Vec<TaskSpec>,
        effects: &mut Outputs,
    ) {
        match self.board.check_submission(client, job, kinds, &tasks) {
            Err(error) => effects.tell_client(client, ToClient::Rejected { token, error }),
            Ok(kinds) => {
                effects.tell_client(client, ToClient::Accepted { token });
                self.take_submission(job, tasks, &kinds, effects);
            }
        }
    }

    pub(super) fn on_cancel(&mut self, client: ClientId, tasks: Vec<TaskId>, effects: &mut Outputs) {
        for task in tasks {
            if self.board.is_of(client, task.job) {
                self.cancel(task, effects);
            }
        }
    }

    /// Cancels an unfinished task, and with it every task that waits for it.
    fn cancel(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(record) = self.board.jobs.get(task) else { return };
        if record.state.is_pending() {
            let name = self.board.kinds.name(record.kind);
            let failure = TaskFailure { task, name, node: None, cause: FailureCause::Cancelled };
            self.fail(task, Arc::new(failure), effects);
        }
    }

    fn on_set_weight(&mut self, client: ClientId, job: JobId, weight: Weight) {
        let is_own = self.board.is_of(client, job) || self.recovery.client_of(job) == Some(client);
        if let Some(job) = self.board.jobs.job_mut(job).filter(|_| is_own) {
            job.usage.weight = weight;
        }
    }

    fn on_cancel_any_job(&mut self, client: ClientId, token: u64, job: JobId, effects: &mut Outputs) {
        let (cancelled, problem) = match self.board.jobs.job(job).map(|job| job.client) {
            None => (0, format!("there is no job {}", job.0)),
            Some(_) if self.recovery.awaits(job) => {
                (0, format!("the client of job {} is reconnecting: try again", job.0))
            }
            Some(owner) => {
                self.cancel_backlog(owner, job, effects);
                (self.cancel_job(job, effects), String::new())
            }
        };
        effects.tell_client(client, ToClient::Done { token, moved: cancelled, problem });
    }

    /// Cancels the unfinished tasks of a job, and returns their number.
    fn cancel_job(&mut self, job_id: JobId, effects: &mut Outputs) -> u64 {
        let Some(job) = self.board.jobs.job(job_id) else { return 0 };
        let pending: Vec<u32> =
            job.iter().filter(|(_, record)| record.state.is_pending()).map(|(index, _)| index).collect();
        // Tasks with a low index are cancelled first, and those that wait for them fail with them.
        for index in &pending {
            self.cancel(TaskId::new(job_id, *index), effects);
        }
        pending.len() as u64
    }

    /// Tells a client that could not fetch an output where else it is, or that it is computed again.
    fn on_unreachable(&mut self, client: ClientId, task: TaskId, holders: &[WorkerId], effects: &mut Outputs) {
        let is_watching = self.kept_outputs.is_watching(client, task);
        if !is_watching && !self.board.is_of(client, task.job) {
            return;
        }
        if self.drop_holders(task, holders, effects) {
            self.recover(&[task], effects);
            return;
        }
        let Some(record) = self.board.jobs.get(task).filter(|record| record.wanted || is_watching) else { return };
        if let StateData::Memory { nbytes, holders } = &record.state {
            let result = ResultAt::Try { attempt: record.attempt, holders: self.board.worker_ids(holders).collect() };
            effects.tell_client(client, ToClient::Finished { task, nbytes: *nbytes, result });
        }
    }

    /// Records the tasks of a checked submission.
    fn take_submission(&mut self, job_id: JobId, tasks: Vec<TaskSpec>, kinds: &[u32], effects: &mut Outputs) {
        kinds.chunk_by(|one, next| one == next).for_each(|same| self.board.note_label(job_id, same[0]));
        let submission = self.submission;
        self.submission = self.submission.wrapping_add(1);
        let first = tasks.first().map_or(0, |spec| spec.task.index);
        let inputs = |at: usize| tasks.get(at).map_or(&[][..], |spec| spec.inputs.as_slice());
        let places = match self.board.rules.orders_for_memory {
            true => low_memory(first, tasks.len(), inputs),
            false => depth_first(first, tasks.len(), inputs),
        };
        let place_of = |at: usize| places.as_ref().and_then(|places| places.get(at).copied()).unwrap_or(at as u32);
        let mut unwanted = Vec::new();
        for ((at, spec), kind) in tasks.into_iter().enumerate().zip(kinds) {
            let priority = Priority { user: spec.options.priority.saturating_neg(), submission, order: place_of(at) };
            let priority = self.board.chained_priority(&spec, priority).unwrap_or(priority);
            if !spec.options.wanted {
                unwanted.push(spec.task);
            }
            self.take_task(job_id, spec, *kind, priority, effects);
        }
        // An unwanted task that no other task of the submission needs can be dropped at once.
        unwanted.retain(|task| self.board.jobs.get(*task).is_some_and(|record| !record.is_needed()));
        self.board.due.unneeded.append(&mut unwanted);
    }

    fn take_task(&mut self, job_id: JobId, spec: TaskSpec, kind: u32, priority: Priority, effects: &mut Outputs) {
        let Some(job) = self.board.jobs.job_mut(job_id) else { return };
        let client = job.client;
        let (task, index) = (spec.task, spec.task.index);
        let mut unfinished = 0;
        let mut failure = None;
        let mut released: SmallVec<[u32; 4]> = SmallVec::new();
        let mut processed_at = None;
        let may_follow = spec.inputs.len() <= ahead::INPUTS_MAX;
        for input in &spec.inputs {
            let Some(record) = job.get_mut(*input) else { continue };
            record.dependents.push(index);
            record.has_followers |= may_follow;
            record.dependents_live += 1;
            record.waiters += 1;
            match &record.state {
                StateData::Memory { .. } => continue,
                StateData::Erred { failure: cause } => failure = Some(Arc::clone(cause)),
                StateData::Released => released.push(*input),
                StateData::Processing { worker, .. } => processed_at = Some((TaskId::new(job_id, *input), *worker)),
                _ => {}
            }
            unfinished += 1;
        }
        let class = self.board.classes.enter(&spec.options.requirements, self.board.rules, &self.board.pool);
        let is_root = spec.inputs.is_empty() && self.board.classes.is_open_to(class, self.board.pool.len());
        let state = match (is_root, self.board.pool.is_empty()) {
            (false, _) => StateData::Waiting { unfinished },
            (true, false) => StateData::Queued { at: QueuedAt::Roots },
            (true, true) => StateData::NoWorker,
        };
        match state {
            StateData::Queued { .. } => self.board.roots.push(priority, task, self.board.rules),
            StateData::NoWorker => self.board.parked.push(priority, task),
            _ if unfinished == 0 => self.board.due.ready.push(task),
            // The task may be sent ahead of its inputs at once.
            _ => self.board.due.ahead.extend(processed_at.filter(|_| may_follow)),
        }
        self.board.live += 1;
        job.push(SchedulerTask::new(spec, kind, class, priority, state));
        debug_assert_eq!(job.client, client);
        if is_root && job.counts.get(TaskState::Queued) == 1 {
            self.board.add_contender(task);
        }
        if let Some(failure) = failure {
            self.fail(task, failure, effects);
        } else {
            for input in released {
                self.require(TaskId::new(job_id, input), effects);
            }
        }
    }

    /// Records values that a client has put on workers. A scatter has no answer, so one that does not fit is ignored.
    /// The client's next submission is then refused because of the gap.
    pub(super) fn on_scattered(
        &mut self,
        client: ClientId,
        job_id: JobId,
        values: Vec<(u32, u64, Vec<WorkerId>)>,
        effects: &mut Outputs,
    ) {
        let Some(job) = self.board.jobs.job_mut(job_id).filter(|job| job.client == client) else { return };
        let fits = (u64::from(job.next_index)..).zip(&values).all(|(due, value)| u64::from(value.0) == due);
        if !fits || u64::from(job.next_index) + values.len() as u64 > u64::from(u32::MAX) {
            return;
        }
        let submission = self.submission;
        self.submission = self.submission.wrapping_add(1);
        for ((index, nbytes, workers), order) in values.into_iter().zip(0..) {
            let task = TaskId::new(job_id, index);
            let mut holders: SmallVec<[PoolSlot; 2]> = SmallVec::new();
            let nbytes = nbytes.min(NBYTES_MAX);
            for worker in workers {
                if let Some(slot) = self.holder_of_scattered(worker).filter(|slot| !holders.contains(slot)) {
                    holders.push(slot);
                    self.board.pool.hold(slot, task, nbytes);
                }
            }
            let is_lost = holders.is_empty();
            let put_at = holders.clone();
            let Some(job) = self.board.jobs.job_mut(job_id) else { return };
            self.board.live += 1;
            let mut record = SchedulerTask::scattered(
                Priority { user: 0, submission, order },
                StateData::Memory { nbytes, holders },
            );
            record.announced = true;
            job.push(record);
            if is_lost {
                self.recover(&[task], effects);
            }
            for slot in put_at {
                self.move_away_if_retiring(slot, task, effects);
            }
            self.list_later(task);
        }
    }
}

impl Board {
    pub(super) fn is_of(&self, client: ClientId, job: JobId) -> bool {
        self.jobs.job(job).is_some_and(|job| job.client == client)
    }

    /// The priority of the last unfinished input, if the task is the first user of each of them and they all stand in
    /// earlier submissions.
    fn chained_priority(&self, spec: &TaskSpec, own: Priority) -> Option<Priority> {
        if !self.rules.orders_for_memory || spec.inputs.is_empty() {
            return None;
        }
        let job = self.jobs.job(spec.task.job)?;
        let mut last = None;
        for input in spec.inputs.iter().filter_map(|input| job.get(*input)).filter(|it| it.state.is_pending()) {
            if input.dependents_live > 0 || input.priority.submission == own.submission {
                return None;
            }
            last = last.max(Some(Priority { user: own.user, ..input.priority }));
        }
        last
    }

    fn holders_for(&self, client: ClientId, task: TaskId) -> Option<(TaskId, Vec<WorkerId>, u64)> {
        if !self.is_of(client, task.job) {
            return None;
        }
        match &self.jobs.get(task)?.state {
            StateData::Memory { nbytes, holders } => Some((task, self.worker_ids(holders).collect(), *nbytes)),
            _ => None,
        }
    }

    pub(super) fn on_release(&mut self, client: ClientId, task: TaskId) {
        if !self.is_of(client, task.job) {
            return;
        }
        let Some(record) = self.jobs.get_mut(task) else { return };
        record.wanted = false;
        record.announced = false;
        if record.waiters == 0 {
            self.due.unneeded.push(task);
        }
    }

    /// Checks a whole submission. Returns the position of each task's function among the kinds.
    fn check_submission(
        &self,
        client: ClientId,
        job_id: JobId,
        kinds: &[KindInfo],
        tasks: &[TaskSpec],
    ) -> Result<Vec<u32>, SubmitError> {
        let job = self.jobs.job(job_id).filter(|job| job.client == client).ok_or(SubmitError::UnknownJob(job_id))?;
        let mut found = Vec::with_capacity(tasks.len());
        let mut unknown: Vec<KindId> = Vec::new();
        // Neighbouring tasks mostly have the same function.
        let mut last: Option<(KindId, u32)> = None;
        for (due, spec) in (u64::from(job.next_index)..).zip(tasks) {
            check_place(job, job_id, due, spec)?;
            self.check_options(spec)?;
            let kind = match last {
                Some((kind, at)) if kind == spec.kind => Some(at),
                _ => self.kinds.find(spec.kind),
            };
            match kind {
                Some(at) => {
                    last = Some((spec.kind, at));
                    found.push(at);
                }
                None if !unknown.contains(&spec.kind) && unknown.len() < 100 => unknown.push(spec.kind),
                None => {}
            }
        }
        if unknown.is_empty() {
            return Ok(found);
        }
        let name =
            |kind: KindId| kinds.iter().find(|info| info.kind == kind).cloned().unwrap_or_else(|| nameless(kind));
        Err(SubmitError::UnknownKinds(unknown.into_iter().map(name).collect()))
    }

    pub(super) fn check_options(&self, spec: &TaskSpec) -> Result<(), SubmitError> {
        let bad_options = |problem| SubmitError::BadOptions { task: spec.task, problem };
        if let Some(requirements) = &spec.options.requirements {
            classes::check(requirements).map_err(bad_options)?;
        }
        let problem = spec.options.part.and_then(|part| part.problem(spec.inputs.len()));
        problem.map_or(Ok(()), |problem| Err(bad_options(problem)))
    }
}

/// Checks that a task continues its job and names only earlier tasks as inputs.
fn check_place(job: &Job, job_id: JobId, due: u64, spec: &TaskSpec) -> Result<(), SubmitError> {
    if spec.task.job != job_id || spec.task.is_part() {
        return Err(SubmitError::UnknownJob(spec.task.job));
    }
    let index = spec.task.index;
    // The highest index is never given out, so that a next index always exists.
    if u64::from(index) != due || index == u32::MAX {
        let expected = u32::try_from(due).unwrap_or(u32::MAX);
        return Err(GraphError::Gap { index, expected }.into());
    }
    for input in &spec.inputs {
        if *input == index {
            let key = spec.task.to_string();
            return Err(GraphError::Cycle { keys: vec![key.clone(), key] }.into());
        }
        let is_there = *input < index && (*input >= job.next_index || job.get(*input).is_some());
        if !is_there {
            let input = TaskId::new(job_id, *input).to_string();
            return Err(GraphError::DanglingInput { key: spec.task.to_string(), input }.into());
        }
    }
    Ok(())
}

pub(super) fn nameless(kind: KindId) -> KindInfo {
    KindInfo { kind, name: format!("kind {:016x}", kind.0), signature: String::new() }
}
