//! Submission of detached jobs. Each job is opened, submitted in full, and then kept (recorded in the ledger).
//!
//! ```text
//! Opening --JobOpened--> Submitting --the last Accepted--> Keeping --Done--> ended
//! ```
//!
//! A detached job has a fixed set of tasks, numbered from 0. Until the job is kept, all of them are marked as wanted,
//! so that the scheduler drops none before its dependents arrive. After a reconnect the whole job is resent; the
//! requests are idempotent.

use std::collections::{BTreeSet, HashSet};

use starling_core::ids::{JobId, TaskId};
use starling_core::protocol::ClientMessage::{self, Base};
use starling_core::spec::TaskSpec;
use starling_core::wire::{FromClient, KeptName, SubmitError};
use starling_runtime::task::{CallParts, ClientError, Graph, GraphParts, Input};
use tokio::sync::oneshot;

use super::replay_log::split_batches;
use super::writer::Queued;
use super::{JobClient, JobState};

/// A detached job that the cluster has not recorded yet.
pub(super) struct PendingDetach {
    /// The job's display name.
    name: String,
    /// All tasks of the job, in the order of their indices.
    specs: Vec<TaskSpec>,
    /// The tasks whose outputs are kept.
    wanted: Vec<u32>,
    stage: DetachStage,
    reply: oneshot::Sender<Result<JobId, ClientError>>,
}

/// The progress of a detached job.
#[derive(Debug)]
enum DetachStage {
    /// The scheduler was asked to open the job.
    Opening { token: u64 },
    /// The tasks were sent in batches. `unaccepted` holds the tokens of the unacknowledged batches.
    Submitting { job: JobId, unaccepted: BTreeSet<u64> },
    /// The scheduler was asked to keep the job.
    Keeping { job: JobId, token: u64 },
}

impl JobClient {
    /// Submits calls as a detached job, and keeps all of their outputs. On an error nothing of the job is left.
    pub(crate) async fn detach_calls(
        &self,
        name: String,
        mut calls: Vec<CallParts>,
        priority: i32,
    ) -> Result<JobId, ClientError> {
        self.check_not_viewer("detach")?;
        let with_input = calls.iter().find_map(|parts| Some((parts, parts.inputs.first()?)));
        if let Some((parts, input)) = with_input {
            return Err(match input {
                Input::Key(name, _) => ClientError::KeyOutsideGraph(name.clone()),
                Input::Delayed(_) => ClientError::DelayedOutsideGraph(parts.def.name.to_owned()),
                Input::Future(future) => ClientError::FutureInDetached(future.task()),
            });
        }
        let outcome = {
            let mut state = self.lock();
            let mut specs = Vec::with_capacity(calls.len());
            // The calls must outlive the lock guard, even on error, because dropping their futures acquires the lock.
            for (parts, index) in calls.iter_mut().zip(0..) {
                if !parts.has_priority {
                    parts.options.priority = priority;
                }
                let (inputs, kind) = self.validate_call(&mut state, parts)?;
                let task = TaskId::new(JobId::default(), index);
                let (payload, options) =
                    (std::mem::take(&mut parts.payload).into(), std::mem::take(&mut parts.options));
                specs.push(TaskSpec { task, kind, payload, inputs, options });
            }
            let wanted = specs.iter().map(|spec| spec.task.index).collect();
            state.detach(name, specs, wanted)?
        };
        self.queued.notify_one();
        outcome.await.map_err(|_| self.scheduler_lost())?
    }

    /// Like [`detach_calls`](JobClient::detach_calls), with a graph. Only the outputs of the `wanted` tasks are kept.
    pub(crate) async fn detach_graph(
        &self,
        name: String,
        graph: Graph,
        wanted: &[String],
        priority: i32,
    ) -> Result<JobId, ClientError> {
        let outcome = {
            let GraphParts { graph, defs, labels, with_priority, futures } = graph.into_parts();
            self.check_kinds(&defs)?;
            if let Some(future) = futures.first() {
                return Err(ClientError::FutureInDetached(future.task()));
            }
            let mut lowered = graph.lower(JobId::default(), 0)?;
            let index_of = |name: &String| {
                lowered.ids.get(name).map(|task| task.index).ok_or_else(|| ClientError::NoSuchKey(name.clone()))
            };
            let wanted = wanted.iter().map(index_of).collect::<Result<Vec<_>, _>>()?;
            let has_priority: HashSet<TaskId> =
                with_priority.iter().filter_map(|name| lowered.ids.get(name).copied()).collect();
            for spec in lowered.tasks.iter_mut().filter(|spec| !has_priority.contains(&spec.task)) {
                spec.options.priority = priority;
            }
            let mut state = self.lock();
            state.labels.add_to(&mut lowered.tasks, labels);
            state.detach(name, lowered.tasks, wanted)?
        };
        self.queued.notify_one();
        outcome.await.map_err(|_| self.scheduler_lost())?
    }
}

impl JobState {
    fn detach(
        &mut self,
        name: String,
        mut specs: Vec<TaskSpec>,
        wanted: Vec<u32>,
    ) -> Result<oneshot::Receiver<Result<JobId, ClientError>>, ClientError> {
        self.check_not_lost()?;
        specs.iter_mut().for_each(|spec| spec.options.wanted = true);
        let token = self.next_token();
        let (reply, outcome) = oneshot::channel();
        self.queue.push_back(Queued::Message(Base(FromClient::OpenJob { name: name.clone(), token })));
        self.detaching.push(PendingDetach { name, specs, wanted, stage: DetachStage::Opening { token }, reply });
        Ok(outcome)
    }

    fn find_pending_detach(&self, predicate: impl Fn(&DetachStage) -> bool) -> Option<usize> {
        self.detaching.iter().position(|detaching| predicate(&detaching.stage))
    }

    /// Handles the opening of a job. Its tasks get their ids and are queued.
    pub(super) fn on_detached_opened(&mut self, token: u64, job: JobId) {
        let Some(position) = self.find_pending_detach(
            |stage| matches!(stage, DetachStage::Opening { token: pending_token } if *pending_token == token),
        ) else {
            return;
        };
        self.detaching[position].specs.iter_mut().for_each(|spec| spec.task.job = job);
        self.queue.extend(self.weight_message(job).map(Queued::Message));
        let mut unaccepted = BTreeSet::new();
        for tasks in split_batches(self.detaching[position].specs.clone().into_iter()) {
            let token = self.next_token();
            unaccepted.insert(token);
            self.queue.push_back(Queued::Message(Base(FromClient::Submit { job, token, kinds: Vec::new(), tasks })));
        }
        self.detaching[position].stage = DetachStage::Submitting { job, unaccepted };
        self.keep_if_submitted(position);
    }

    /// Handles an accepted batch, if it belongs to a detached job.
    pub(super) fn on_detached_accepted(&mut self, token: u64) {
        self.rejected_tokens.remove(&token);
        for position in 0..self.detaching.len() {
            if let DetachStage::Submitting { unaccepted, .. } = &mut self.detaching[position].stage
                && unaccepted.remove(&token)
            {
                return self.keep_if_submitted(position);
            }
        }
    }

    fn keep_if_submitted(&mut self, position: usize) {
        let DetachStage::Submitting { job, unaccepted } = &self.detaching[position].stage else { return };
        if !unaccepted.is_empty() {
            return;
        }
        let (job, token) = (*job, self.next_token());
        let detaching = &mut self.detaching[position];
        detaching.stage = DetachStage::Keeping { job, token };
        let (name, wanted) = (KeptName::Job(job), detaching.wanted.clone());
        self.queue.push_back(Queued::Message(Base(FromClient::Keep { token, name, job, wanted })));
    }

    /// Handles a rejected batch. Returns the error if the batch belongs to the client's own job.
    pub(super) fn on_detached_rejected(&mut self, token: u64, error: SubmitError) -> Option<SubmitError> {
        let position = self.find_pending_detach(
            |stage| matches!(stage, DetachStage::Submitting { unaccepted, .. } if unaccepted.contains(&token)),
        );
        match position {
            Some(position) => {
                self.finish_detach(position, Err(ClientError::Rejected(error)));
                self.rejected_tokens.remove(&token);
            }
            // Once a batch is rejected, the later ones are out of sequence and are rejected too.
            None if self.rejected_tokens.remove(&token) => {}
            None => return Some(error),
        }
        None
    }

    /// Handles the answer to the request to keep a detached job. Returns false if the answer belongs to another
    /// request.
    pub(super) fn on_detached_persisted(&mut self, token: u64, problem: &str) -> bool {
        let predicate = |stage: &DetachStage| matches!(stage, DetachStage::Keeping { token: pending_token, .. } if *pending_token == token);
        let Some(position) = self.find_pending_detach(predicate) else { return false };
        let DetachStage::Keeping { job, .. } = self.detaching[position].stage else { return false };
        let outcome = if problem.is_empty() { Ok(job) } else { Err(ClientError::NotKept(problem.to_owned())) };
        self.finish_detach(position, outcome);
        true
    }

    /// Answers the caller, and releases the tasks. The client no longer resubmits the job.
    fn finish_detach(&mut self, position: usize, outcome: Result<JobId, ClientError>) {
        let PendingDetach { specs, stage, reply, .. } = self.detaching.swap_remove(position);
        match stage {
            DetachStage::Submitting { job, unaccepted } => {
                self.rejected_tokens.extend(unaccepted);
                self.queue.push_back(Queued::Message(Base(FromClient::CancelJob { job })));
            }
            DetachStage::Keeping { job, .. } if outcome.is_err() => {
                self.queue.push_back(Queued::Message(Base(FromClient::CancelJob { job })));
            }
            DetachStage::Opening { .. } | DetachStage::Keeping { .. } => {}
        }
        self.queue.extend(specs.into_iter().map(|spec| Queued::Release(spec.task)));
        self.notifications.answer(reply, outcome);
    }

    pub(super) fn fail_pending_detaches(&mut self, error: &ClientError) {
        for detaching in self.detaching.drain(..) {
            self.notifications.answer(detaching.reply, Err(error.clone()));
        }
    }

    /// The messages that restore the unfinished detached jobs after a reconnect.
    pub(super) fn restore_detaching(&mut self) -> Vec<ClientMessage> {
        let pending_requests = &self.pending_requests;
        self.queue.retain(|queued| match queued {
            Queued::Message(Base(FromClient::OpenJob { .. } | FromClient::Submit { .. })) => false,
            Queued::Message(Base(FromClient::Keep { token, .. })) => pending_requests.contains_key(token),
            _ => true,
        });
        self.rejected_tokens.clear();
        let mut messages = Vec::new();
        for position in 0..self.detaching.len() {
            let PendingDetach { name, specs, stage, .. } = &self.detaching[position];
            let (name, specs) = (name.clone(), specs.clone());
            match *stage {
                DetachStage::Opening { token } => {
                    self.queue.push_back(Queued::Message(Base(FromClient::OpenJob { name, token })));
                }
                DetachStage::Submitting { job, .. } | DetachStage::Keeping { job, .. } => {
                    let unaccepted = self.restore_detached(job, name, specs, &mut messages);
                    self.detaching[position].stage = DetachStage::Submitting { job, unaccepted };
                }
            }
        }
        messages
    }

    /// Appends the messages that resend the whole job. Returns the tokens of its batches.
    fn restore_detached(
        &mut self,
        job: JobId,
        name: String,
        specs: Vec<TaskSpec>,
        messages: &mut Vec<ClientMessage>,
    ) -> BTreeSet<u64> {
        let end = specs.len() as u32;
        messages.push(Base(FromClient::Resume { token: self.next_token(), job, name }));
        messages.extend(self.weight_message(job));
        let mut unaccepted = BTreeSet::new();
        // An empty final batch always marks the end.
        for (tasks, end) in split_batches(specs.into_iter()).map(|tasks| (tasks, None)).chain([(Vec::new(), Some(end))])
        {
            let token = self.next_token();
            unaccepted.insert(token);
            messages.push(Base(FromClient::Restore { job, token, tasks, values: Vec::new(), failed: Vec::new(), end }));
        }
        unaccepted
    }
}
