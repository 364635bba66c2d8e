//! Client handlers: connections, submissions, scatters, releases and cancellations.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::failure::{FailureCause, TaskFailure};
use crate::graph::GraphError;
use crate::ids::{ClientId, JobId, KindId, TaskId, WorkerId};
use crate::order::{depth_first, low_memory};
use crate::protocol::{ClientMessage, ClientReply, INPUT_SET, Outputs};
use crate::share::Weight;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, KindInfo, Priority, ResultAt, SubmitError, ToClient};

use super::classes;
use super::cluster_state::ClusterState;
use super::input_sets::set_problem;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{Job, QueueId, SchedulerTask, StateData};
use super::recovery::JobContents;
use super::send_ahead;
use super::{Scheduler, TaskState};

impl Scheduler {
    pub(super) fn on_client_joined(&mut self, client: ClientId, effects: &mut Outputs) {
        if self.clients.contains_key(&client) {
            return;
        }
        self.clients.insert(client, Vec::new());
        for (_, worker) in self.cluster.pool.iter() {
            effects.send_to_client(client, ToClient::Worker { worker: worker.id, info: worker.info.clone() });
        }
    }

    pub(super) fn on_client_lost(&mut self, client: ClientId, effects: &mut Outputs) {
        self.admit_fire_and_forget_backlog(client, effects);
        self.drop_backlog(client, effects);
        self.transfers.drop_requests(client);
        self.persisted_outputs.stop_watching(client);
        self.stream.end(client);
        self.admission.nested_clients.remove(&client);
        self.resending.clients.remove(&client);
        self.client_builds.remove(&client);
        self.recovery.forget_client(client);
        for job in self.clients.remove(&client).unwrap_or_default() {
            self.detach_client(job, effects);
        }
        self.drop_labels_of(client);
    }

    /// Drops a job with all its tasks. Inputs belong to the same job, so no other job can need them.
    pub(super) fn close_job(&mut self, job_id: JobId, effects: &mut Outputs) {
        let Some(indices) =
            self.cluster.jobs.job(job_id).map(|job| job.iter().map(|(index, _)| index).collect::<Vec<_>>())
        else {
            return;
        };
        for index in indices {
            self.cluster.let_call_finish(TaskId::new(job_id, index), effects);
            self.transition(TaskId::new(job_id, index), StateData::Released, effects);
            if let Some(record) = self.cluster.jobs.get(TaskId::new(job_id, index)) {
                self.cluster.attempts.closed = self.cluster.attempts.closed.max(record.attempt);
                self.cluster.classes.release(record.class);
            }
            self.cluster.failures.forget_task(TaskId::new(job_id, index));
            self.cluster.live -= 1;
        }
        for label in self.cluster.jobs.close(job_id).into_iter().flat_map(|job| job.labels) {
            self.cluster.kinds.release_label(label);
        }
        self.cluster.competing_jobs.remove(job_id);
        self.fingerprints.jobs.remove(&job_id);
        self.abort_restore(job_id);
        self.expire_orphans_of(job_id, effects);
    }

    pub(super) fn on_client_message(&mut self, client: ClientId, message: ClientMessage, effects: &mut Outputs) {
        if !self.clients.contains_key(&client) {
            return;
        }
        let immediate = if self.recovery.is_idle() { Some(message) } else { self.defer(client, message, effects) };
        let Some(message) = immediate else { return };
        match message {
            ClientMessage::Base(message) => self.on_base_client_message(client, message, effects),
            ClientMessage::Versions { job, report } => self.on_version_report(client, job, report, effects),
            ClientMessage::Shrink { nodes } => self.on_shrink(nodes, effects),
            ClientMessage::SetWeight { job, weight } => self.on_set_weight(client, job, weight),
            ClientMessage::CancelAnyJob { token, job } => self.on_cancel_any_job(client, token, job, effects),
            ClientMessage::Shares { token } => {
                effects.send_to_client(client, ClientReply::Shares { token, shares: self.cluster.shares() });
            }
            ClientMessage::Exchanges { token } => {
                effects.send_to_client(client, ClientReply::Exchanges { token, exchanges: self.exchanges.stats() });
            }
            ClientMessage::Demand { token, target_us } => {
                let demand = Box::new(self.cluster.demand(target_us));
                effects.send_to_client(client, ClientReply::Demand { token, demand });
            }
            ClientMessage::LetCallsFinish { job, .. } => self.cluster.on_let_calls_finish(client, job),
            ClientMessage::StopCalls { job } => {
                if self.cluster.is_owned_by(client, job) {
                    self.cluster.stop_calls(job, effects);
                }
            }
            ClientMessage::FinishingWorkers { token, job } => {
                self.cluster.on_finishing_workers(client, token, job, effects);
            }
            ClientMessage::DeclareFunctions { kinds } => {
                kinds.iter().for_each(|info| self.cluster.kinds.learn(info.kind, Some(&info.name)));
            }
            ClientMessage::DeclareBuild { build } => {
                self.client_builds.insert(client, self.cluster.pool_builds.intern(build));
            }
            ClientMessage::LetWritesFinish { .. } | ClientMessage::Trace { .. } => {}
            ClientMessage::OfferResend { .. } => drop(self.resending.clients.insert(client)),
            ClientMessage::FireAndForget { tasks } => {
                let tasks = self.defer_fire_and_forget(client, tasks);
                self.on_fire_and_forget(client, tasks, effects);
            }
        }
    }

    fn on_base_client_message(&mut self, client: ClientId, message: FromClient, effects: &mut Outputs) {
        match message {
            FromClient::OpenJob { name, token } => {
                let job = self.cluster.jobs.open(Job::new(client, name));
                self.clients.entry(client).or_default().push(job);
                self.assign_client_build(client, job);
                effects.send_to_client(client, ToClient::JobOpened { token, job, term: self.term });
                self.reserve_jobs(effects);
            }
            FromClient::Scattered { job, values } if self.are_resent(client, job, &values) => {
                self.on_resent(job, values, effects);
            }
            FromClient::Submit { .. } | FromClient::Scattered { .. } => {
                if let Some(message) = self.defer_over_limit(client, message.into(), effects) {
                    self.admit_message(client, message, effects);
                }
            }
            FromClient::Resume { token, job, name } => self.on_resume(client, token, job, name, effects),
            FromClient::Restore { job, token, tasks, values, failed, end } => {
                self.on_restore(client, job, token, JobContents { tasks, values, failed }, end, effects);
            }
            FromClient::Keep { token, name, job, wanted } => self.on_persist(client, token, name, job, wanted, effects),
            FromClient::Forget { token, name } => self.persisted_outputs.on_forget(client, token, name, effects),
            FromClient::Jobs { token } => {
                effects.send_to_client(client, ToClient::Jobs { token, jobs: self.summaries() })
            }
            FromClient::Kept { token, name } => {
                let tasks = self.persisted_outputs.tasks_of(&name);
                effects.send_to_client(client, ToClient::Kept { token, tasks });
            }
            FromClient::Watch { tasks } => self.on_watch(client, &tasks, effects),
            FromClient::Release { tasks } => {
                for task in self.defer_releases(client, tasks) {
                    self.cluster.on_release(client, task);
                }
            }
            FromClient::WhoHas { token, tasks } => {
                let holders = tasks.into_iter().filter_map(|task| self.cluster.holders_for(client, task)).collect();
                effects.send_to_client(client, ToClient::WhoHas { token, holders });
            }
            FromClient::Cancel { tasks } => {
                let tasks = self.defer_cancellations(client, tasks);
                self.on_cancel(client, tasks, effects);
            }
            FromClient::CancelJob { job } => {
                if self.cluster.is_owned_by(client, job) {
                    self.cancel_backlog(client, job, effects);
                    self.cancel_job(job, effects);
                }
            }
            FromClient::Retry { token, tasks } => self.on_retry(client, token, tasks, effects),
            FromClient::Query { token, query } => {
                let report = self.report(&query);
                effects.send_to_client(client, ToClient::Report { token, report });
            }
            FromClient::TaskStream { token, since } => {
                self.stream.on_request((client, token), since, self.term, &self.cluster, effects);
            }
            FromClient::EndTaskStream => self.stream.end(client),
            FromClient::ForTasks => drop(self.admission.nested_clients.insert(client)),
            FromClient::Labels { labels } => self.on_labels(client, &labels),
            FromClient::Explain { token, task } => {
                let explanation = self.explain_task(task);
                effects.send_to_client(client, ClientReply::Explained { token, explanation });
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
        match self.cluster.check_submission(client, job, kinds, &tasks) {
            Err(error) => effects.send_to_client(client, ToClient::Rejected { token, error }),
            Ok(kinds) => {
                effects.send_to_client(client, ToClient::Accepted { token });
                self.add_submission(job, tasks, &kinds, effects);
            }
        }
    }

    pub(super) fn on_cancel(&mut self, client: ClientId, tasks: Vec<TaskId>, effects: &mut Outputs) {
        for task in tasks {
            if self.cluster.is_owned_by(client, task.job) {
                self.cancel(task, effects);
            }
        }
    }

    /// Cancels an unfinished task, and with it every task that waits for it.
    fn cancel(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(record) = self.cluster.jobs.get(task) else { return };
        if record.state.is_pending() {
            let name = self.cluster.kinds.name(record.kind);
            let failure = TaskFailure { task, name, node: None, cause: FailureCause::Cancelled };
            self.fail(task, Arc::new(failure), effects);
        }
    }

    fn on_set_weight(&mut self, client: ClientId, job: JobId, weight: Weight) {
        let is_owner = self.cluster.is_owned_by(client, job) || self.recovery.client_of(job) == Some(client);
        if let Some(job) = self.cluster.jobs.job_mut(job).filter(|_| is_owner) {
            job.usage.weight = weight;
        }
    }

    fn on_cancel_any_job(&mut self, client: ClientId, token: u64, job: JobId, effects: &mut Outputs) {
        let (cancelled, problem) = match self.cluster.jobs.job(job).map(|job| job.client) {
            None => {
                // The calls of a job may outlast it.
                self.cluster.stop_calls(job, effects);
                (0, format!("there is no job {}", job.0))
            }
            Some(_) if self.recovery.is_restoring(job) => {
                (0, format!("the client of job {} is reconnecting: try again", job.0))
            }
            Some(owner) => {
                self.cancel_backlog(owner, job, effects);
                (self.cancel_job(job, effects), String::new())
            }
        };
        effects.send_to_client(client, ToClient::Done { token, moved: cancelled, problem });
    }

    /// Cancels the unfinished tasks of a job, kills their calls, and returns their number.
    fn cancel_job(&mut self, job_id: JobId, effects: &mut Outputs) -> u64 {
        let Some(job) = self.cluster.jobs.job_mut(job_id) else { return 0 };
        // The job's tasks finish no calls until this is put back.
        let finishing = job.finishing.take();
        let pending: Vec<u32> =
            job.iter().filter(|(_, record)| record.state.is_pending()).map(|(index, _)| index).collect();
        if finishing.is_some() {
            self.cluster.stop_calls(job_id, effects);
        }
        // Tasks with a low index are cancelled first, and those that wait for them fail with them.
        for index in &pending {
            self.cancel(TaskId::new(job_id, *index), effects);
        }
        if let Some(job) = self.cluster.jobs.job_mut(job_id) {
            job.finishing = finishing;
        }
        pending.len() as u64
    }

    /// Handles a client's failed fetch: reports other holders, or recomputes the output.
    fn on_unreachable(&mut self, client: ClientId, task: TaskId, holders: &[WorkerId], effects: &mut Outputs) {
        let is_watching = self.persisted_outputs.is_watching(client, task);
        if !is_watching && !self.cluster.is_owned_by(client, task.job) {
            return;
        }
        if self.drop_holders(task, holders, effects) {
            self.recompute_lost(&[task], effects);
            return;
        }
        let Some(record) = self.cluster.jobs.get(task).filter(|record| record.wanted || is_watching) else { return };
        if let StateData::Memory { nbytes, holders } = &record.state {
            let result = ResultAt::Try { attempt: record.attempt, holders: self.cluster.worker_ids(holders).collect() };
            effects.send_to_client(client, ToClient::Finished { task, nbytes: *nbytes, result });
        }
    }

    /// Records the tasks of a checked submission.
    fn add_submission(&mut self, job_id: JobId, tasks: Vec<TaskSpec>, kinds: &[u32], effects: &mut Outputs) {
        kinds.chunk_by(|left, right| left == right).for_each(|group| self.cluster.retain_job_label(job_id, group[0]));
        let submission = self.submission;
        self.submission = self.submission.wrapping_add(1);
        let first = tasks.first().map_or(0, |spec| spec.task.index);
        let inputs = |offset: usize| tasks.get(offset).map_or(&[][..], |spec| spec.inputs.as_slice());
        let positions = match self.cluster.rules.orders_for_memory {
            true => low_memory(first, tasks.len(), inputs),
            false => depth_first(first, tasks.len(), inputs),
        };
        let position_of = |offset: usize| {
            positions.as_ref().and_then(|positions| positions.get(offset).copied()).unwrap_or(offset as u32)
        };
        let mut unwanted = Vec::new();
        for ((offset, spec), kind) in tasks.into_iter().enumerate().zip(kinds) {
            let priority =
                Priority { user: spec.options.priority.saturating_neg(), submission, order: position_of(offset) };
            let priority = self.cluster.chained_priority(&spec, priority).unwrap_or(priority);
            if !spec.options.wanted {
                unwanted.push(spec.task);
            }
            self.add_task(job_id, spec, *kind, priority, effects);
        }
        // An unwanted task that no other task of the submission needs can be dropped immediately.
        unwanted.retain(|task| self.cluster.jobs.get(*task).is_some_and(|record| !record.is_needed()));
        self.cluster.pending.unneeded.append(&mut unwanted);
    }

    fn add_task(&mut self, job_id: JobId, spec: TaskSpec, kind: u32, priority: Priority, effects: &mut Outputs) {
        let class = self.cluster.retain_class(&spec, kind);
        let mut failure = self.cluster.missing_built_in(spec.task, kind, class);
        let Some(job) = self.cluster.jobs.job_mut(job_id) else { return self.cluster.classes.release(class) };
        let client = job.client;
        let (task, index) = (spec.task, spec.task.index);
        let mut unfinished = 0;
        let mut released: SmallVec<u32, 4> = SmallVec::new();
        let mut processing_input = None;
        let may_be_sent_ahead = spec.inputs.len() <= send_ahead::INPUTS_MAX;
        for input in &spec.inputs {
            let Some(record) = job.get_mut(*input) else { continue };
            record.dependents.push(index);
            record.has_ahead_dependents |= may_be_sent_ahead;
            record.dependents_live += 1;
            record.waiters += 1;
            match &record.state {
                StateData::Memory { .. } => continue,
                StateData::Erred { failure: cause } => failure = Some(Arc::clone(cause)),
                StateData::Released => released.push(*input),
                StateData::Processing { worker, .. } => processing_input = Some((TaskId::new(job_id, *input), *worker)),
                _ => {}
            }
            unfinished += 1;
        }
        let is_root = spec.inputs.is_empty() && self.cluster.classes.is_met_by_all(class, self.cluster.pool.len());
        let state = match (is_root, self.cluster.pool.is_empty()) {
            (false, _) => StateData::Waiting { unfinished },
            (true, false) => StateData::Queued { queue_id: QueueId::Roots },
            (true, true) => StateData::NoWorker,
        };
        match state {
            StateData::Queued { .. } => self.cluster.roots.push(priority, task, self.cluster.rules),
            StateData::NoWorker => self.cluster.unrunnable.push(priority, task),
            _ if unfinished == 0 => self.cluster.pending.ready.push(task),
            // The task may be sent ahead of its inputs immediately.
            _ => self.cluster.pending.ahead.extend(processing_input.filter(|_| may_be_sent_ahead)),
        }
        self.cluster.live += 1;
        job.push(SchedulerTask::new(spec, kind, class, priority, state));
        debug_assert_eq!(job.client, client);
        if is_root && job.counts.get(TaskState::Queued) == 1 {
            self.cluster.add_competing_job(task);
        }
        if let Some(failure) = failure {
            self.fail(task, failure, effects);
        } else {
            for input in released {
                self.require(TaskId::new(job_id, input), effects);
            }
        }
    }

    /// Records scattered values. A scatter has no reply, so an invalid one is ignored. The client's next submission is
    /// then rejected because of the gap in indices.
    pub(super) fn on_scattered(
        &mut self,
        client: ClientId,
        job_id: JobId,
        values: Vec<(u32, u64, Vec<WorkerId>)>,
        effects: &mut Outputs,
    ) {
        let Some(job) = self.cluster.jobs.job_mut(job_id).filter(|job| job.client == client) else { return };
        let is_contiguous = (u64::from(job.next_index)..)
            .zip(&values)
            .all(|(expected_index, value)| u64::from(value.0) == expected_index);
        if !is_contiguous || u64::from(job.next_index) + values.len() as u64 > u64::from(u32::MAX) {
            return;
        }
        let submission = self.submission;
        self.submission = self.submission.wrapping_add(1);
        for ((index, nbytes, workers), order) in values.into_iter().zip(0..) {
            let task = TaskId::new(job_id, index);
            let mut holders: SmallVec<PoolSlot, 2> = SmallVec::new();
            let nbytes = nbytes.min(NBYTES_MAX);
            for worker in workers {
                if let Some(slot) = self.holder_of_scattered(worker).filter(|slot| !holders.contains(slot)) {
                    holders.push(slot);
                    self.cluster.pool.add_output(slot, task, nbytes);
                }
            }
            let is_lost = holders.is_empty();
            let initial_holders = holders.clone();
            let Some(job) = self.cluster.jobs.job_mut(job_id) else { return };
            self.cluster.live += 1;
            let mut record = SchedulerTask::scattered(
                Priority { user: 0, submission, order },
                StateData::Memory { nbytes, holders },
            );
            record.announced = true;
            job.push(record);
            if is_lost {
                self.recompute_lost(&[task], effects);
            }
            for slot in initial_holders {
                self.evacuate_if_retiring(slot, task, effects);
            }
            self.schedule_listing(task);
        }
    }
}

impl ClusterState {
    pub(super) fn is_owned_by(&self, client: ClientId, job: JobId) -> bool {
        self.jobs.job(job).is_some_and(|job| job.client == client)
    }

    /// The priority that a task inherits from its last unfinished input, if it is the first dependent of each of them
    /// and they all belong to earlier submissions.
    fn chained_priority(&self, spec: &TaskSpec, own_priority: Priority) -> Option<Priority> {
        if !self.rules.orders_for_memory || spec.inputs.is_empty() {
            return None;
        }
        let job = self.jobs.job(spec.task.job)?;
        let mut last = None;
        for input in spec
            .inputs
            .iter()
            .filter_map(|input| job.get(*input))
            .filter(|input_record| input_record.state.is_pending())
        {
            if input.dependents_live > 0 || input.priority.submission == own_priority.submission {
                return None;
            }
            last = last.max(Some(Priority { user: own_priority.user, ..input.priority }));
        }
        last
    }

    fn holders_for(&self, client: ClientId, task: TaskId) -> Option<(TaskId, Vec<WorkerId>, u64)> {
        if !self.is_owned_by(client, task.job) {
            return None;
        }
        match &self.jobs.get(task)?.state {
            StateData::Memory { nbytes, holders } => Some((task, self.worker_ids(holders).collect(), *nbytes)),
            _ => None,
        }
    }

    pub(super) fn on_release(&mut self, client: ClientId, task: TaskId) {
        if !self.is_owned_by(client, task.job) {
            return;
        }
        let Some(record) = self.jobs.get_mut(task) else { return };
        record.wanted = false;
        record.announced = false;
        if record.waiters == 0 {
            self.pending.unneeded.push(task);
        }
    }

    /// Validates a submission. Returns each task's index in the kind table.
    fn check_submission(
        &self,
        client: ClientId,
        job_id: JobId,
        kinds: &[KindInfo],
        tasks: &[TaskSpec],
    ) -> Result<Vec<u32>, SubmitError> {
        let job = self.jobs.job(job_id).filter(|job| job.client == client).ok_or(SubmitError::UnknownJob(job_id))?;
        let mut kind_indices = Vec::with_capacity(tasks.len());
        let mut unknown: Vec<KindId> = Vec::new();
        // Neighbouring tasks mostly have the same function.
        let mut previous: Option<(KindId, u32)> = None;
        for (expected_index, spec) in (u64::from(job.next_index)..).zip(tasks) {
            check_index_and_inputs(job, job_id, expected_index, spec)?;
            self.check_options(spec)?;
            if let Some(problem) = set_problem(job, tasks, spec) {
                return Err(SubmitError::BadOptions { task: spec.task, problem: problem.to_owned() });
            }
            let kind = match previous {
                Some((kind, kind_index)) if kind == spec.kind => Some(kind_index),
                _ => self.kinds.find(spec.kind),
            };
            match kind {
                Some(kind_index) => {
                    previous = Some((spec.kind, kind_index));
                    kind_indices.push(kind_index);
                }
                None if !unknown.contains(&spec.kind) && unknown.len() < 100 => unknown.push(spec.kind),
                None => {}
            }
        }
        if unknown.is_empty() {
            return Ok(kind_indices);
        }
        let name = |kind: KindId| {
            kinds.iter().find(|info| info.kind == kind).cloned().unwrap_or_else(|| unknown_kind_info(kind))
        };
        Err(SubmitError::UnknownKinds(unknown.into_iter().map(name).collect()))
    }

    pub(super) fn check_options(&self, spec: &TaskSpec) -> Result<(), SubmitError> {
        let bad_options = |problem| SubmitError::BadOptions { task: spec.task, problem };
        if let Some(requirements) = &spec.options.requirements {
            classes::check(requirements).map_err(bad_options)?;
        }
        if spec.kind == INPUT_SET && spec.inputs.is_empty() {
            return Err(bad_options("an input set has no members: name at least one".to_owned()));
        }
        let problem = spec.options.part.and_then(|part| part.problem(spec.inputs.len()));
        problem.map_or(Ok(()), |problem| Err(bad_options(problem)))
    }
}

/// Checks that a task continues its job and names only earlier tasks as inputs.
fn check_index_and_inputs(job: &Job, job_id: JobId, expected_index: u64, spec: &TaskSpec) -> Result<(), SubmitError> {
    if spec.task.job != job_id || spec.task.is_part() {
        return Err(SubmitError::UnknownJob(spec.task.job));
    }
    let index = spec.task.index;
    // The highest index is never issued, so that a next index always exists.
    if u64::from(index) != expected_index || index == u32::MAX {
        let expected = u32::try_from(expected_index).unwrap_or(u32::MAX);
        return Err(GraphError::Gap { index, expected }.into());
    }
    for input in &spec.inputs {
        if *input == index {
            let key = spec.task.to_string();
            return Err(GraphError::Cycle { keys: vec![key.clone(), key] }.into());
        }
        let is_present = *input < index && (*input >= job.next_index || job.get(*input).is_some());
        if !is_present {
            let input = TaskId::new(job_id, *input).to_string();
            return Err(GraphError::DanglingInput { key: spec.task.to_string(), input }.into());
        }
    }
    Ok(())
}

pub(super) fn unknown_kind_info(kind: KindId) -> KindInfo {
    KindInfo { kind, name: format!("kind {:016x}", kind.0), signature: String::new() }
}
