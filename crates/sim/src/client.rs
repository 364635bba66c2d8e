//! A simulated client: generates a random workload and handles the scheduler's responses, which the oracles in
//! `crate::check` validate.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;

use starling_core::ids::{ClientId, JobId, KindId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, INPUT_SET};
use starling_core::share::{JobShare, Weight};
use starling_core::spec::{PartOf, Requirements, TaskOptions, TaskSpec};
use starling_core::wire::{FromClient, KeptName, SubmitError, ToClient};

use crate::check::requests::{ClientRequest, Requests};
use crate::check::values::{OutcomeOracle, SubmittedTask};
use crate::plan::{self, SimPlan};
use crate::rng::Rng;
use crate::work::{self, FAIL, FLAKY, HANG, HANG_TIMEOUT_MS, MIX, Payload, UNKNOWN};

/// An action of a client that the simulated cluster performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEffect {
    /// Send this message to the scheduler.
    Send(FromClient),
    /// Fetch the output of this task from this worker.
    Fetch(TaskId, WorkerId),
    /// Put this value on these workers.
    Put(TaskId, u64, Vec<WorkerId>),
}

/// The dependencies between the tasks of a submission.
#[derive(Clone, Copy, Debug)]
enum SubmissionShape {
    /// Each task depends on a few earlier ones; with `is_wide`, some depend on very many.
    Random { is_wide: bool },
    /// `width` independent chains.
    Chains { width: u32 },
    /// A reduction of `leaves` tasks.
    Tree { leaves: u32 },
    /// Each consumer reads its part of the outputs of the first `producers` tasks.
    Shuffle { producers: u32 },
}

/// A request to persist ("keep") results, so that they outlive the client.
#[derive(Clone, Debug)]
pub(crate) struct PersistRequest {
    pub(crate) name: KeptName,
    pub(crate) wanted: Vec<u32>,
    /// True once the scheduler has confirmed the request.
    pub(crate) is_confirmed: bool,
}

/// A simulated client with one job.
#[derive(Debug)]
pub struct SimClient {
    /// The client's id, which changes when it reconnects.
    pub id: ClientId,
    plan: Arc<SimPlan>,
    job: Option<JobId>,
    /// The weight that the client has set.
    weight: Option<Weight>,
    next_index: u32,
    /// The submitted tasks by index.
    specs: BTreeMap<u32, TaskSpec>,
    /// The tokens of unacknowledged `Restore` batches.
    pending_restores: BTreeSet<u64>,
    pub(crate) oracle: OutcomeOracle,
    pub(crate) requests: Requests,
    workers: BTreeSet<WorkerId>,
    /// Every worker that the scheduler has ever named to this client.
    workers_seen: BTreeSet<WorkerId>,
    /// The unacknowledged submissions, in order; true for those that the scheduler must reject.
    pending_submissions: BTreeMap<u64, bool>,
    token: u64,
    /// The requests to keep results that the scheduler has not refused, by token.
    pub(crate) persist_requests: BTreeMap<u64, PersistRequest>,
    /// The number of remaining random actions.
    pub actions_left: u64,
}

impl SimClient {
    /// A client that has just connected.
    pub fn new(id: ClientId, plan: &Arc<SimPlan>) -> SimClient {
        SimClient {
            id,
            plan: Arc::clone(plan),
            job: None,
            weight: None,
            next_index: 0,
            specs: BTreeMap::new(),
            pending_restores: BTreeSet::new(),
            oracle: OutcomeOracle::new(plan.allowed_failures, plan.store_bytes_max > 0),
            requests: Requests::default(),
            workers: BTreeSet::new(),
            workers_seen: BTreeSet::new(),
            pending_submissions: BTreeMap::new(),
            token: 0,
            persist_requests: BTreeMap::new(),
            actions_left: plan.actions,
        }
    }

    /// The first message of the client.
    pub fn hello(&self) -> FromClient {
        FromClient::OpenJob { name: format!("job of {:?}", self.id), token: 0 }
    }

    /// The client's job, once the scheduler has opened it.
    pub fn job(&self) -> Option<JobId> {
        self.job
    }

    /// Takes the next random action, if the job is open.
    pub fn act(&mut self, rng: &mut Rng) -> Vec<ClientEffect> {
        let Some(job) = self.job else { return Vec::new() };
        self.actions_left = self.actions_left.saturating_sub(1);
        match rng.below(16) {
            0 | 1 => self.submit_exchange(job, rng),
            2..=6 => vec![ClientEffect::Send(self.submit(job, rng))],
            7 | 8 => self.release_some(job, rng),
            9 => self.scatter(job, rng),
            10 => vec![ClientEffect::Send(self.submit_invalid(job, rng))],
            11 | 12 => vec![ClientEffect::Send(self.cancel_some(job, rng))],
            13 => vec![ClientEffect::Send(self.random_query(job, rng))],
            _ => vec![ClientEffect::Send(self.random_admin_request(job, rng))],
        }
    }

    fn next_token(&mut self) -> u64 {
        self.token += 1;
        self.token
    }

    fn submit(&mut self, job: JobId, rng: &mut Rng) -> FromClient {
        let token = self.next_token();
        self.pending_submissions.insert(token, false);
        let mut available_inputs = self.oracle.held();
        let count = rng.between(1, self.plan.tasks_max) as u32;
        let shape = match rng.below(12) {
            0..=3 => SubmissionShape::Random { is_wide: rng.chance(30) },
            8 | 9 => SubmissionShape::Shuffle { producers: (count / 2).min(rng.between(1, 8) as u32) },
            4..=7 => SubmissionShape::Chains { width: rng.between(1, 4) as u32 },
            _ => SubmissionShape::Tree { leaves: count / 2 + 1 },
        };
        let first = self.next_index;
        let tasks = (0..count).map(|position| {
            let mut inputs = inputs(shape, first, position, &available_inputs, rng);
            if !matches!(shape, SubmissionShape::Random { .. }) && rng.chance(5) {
                inputs.extend(rng.pick(&available_inputs).copied());
            }
            let is_last = position + 1 == count;
            let is_wanted =
                rng.chance(if matches!(shape, SubmissionShape::Random { .. }) || is_last { 60 } else { 15 });
            available_inputs.push(first + position);
            let part = match shape {
                SubmissionShape::Shuffle { producers } => part(position.checked_sub(producers), count - producers),
                _ if rng.chance(self.plan.parts_percent) => {
                    let part_count = rng.between(1, 5) as u32;
                    part(Some(rng.below(u64::from(part_count)) as u32), part_count)
                }
                _ => None,
            };
            let from = if rng.chance(30) { rng.below(inputs.len() as u64 + 1) as u32 } else { 0 };
            let part = part.map(|part| PartOf { from, ..part });
            self.generate_task(job, inputs, part, is_wanted, rng)
        });
        let tasks = tasks.collect();
        FromClient::Submit { job, token, kinds: work::kinds(), tasks }
    }

    /// Submits cuts, one or two input sets of them, joins and a few consumers. Held results may be members, or whole
    /// inputs of the joins.
    fn submit_exchange(&mut self, job: JobId, rng: &mut Rng) -> Vec<ClientEffect> {
        let (held, mut tasks, mut sets) = (self.oracle.held(), Vec::new(), Vec::new());
        let some_held = |rng: &mut Rng| Vec::from_iter(rng.pick(&held).copied().filter(|_| rng.chance(15)));
        let count_max = self.plan.tasks_max.min(12);
        for _ in 0..rng.between(1, 2) {
            let mut members = some_held(rng);
            for _ in 0..rng.between(1, count_max) {
                members.push(self.next_index);
                tasks.push(self.generate_task(job, some_held(rng), None, rng.chance(5), rng));
            }
            members.extend(rng.pick(&members).copied().filter(|_| rng.chance(10)));
            sets.push(self.next_index);
            let payload = Payload { salt: 0, failures: 0, is_small: false, nests: false, input_part: None };
            let options = TaskOptions { wanted: false, ..TaskOptions::default() };
            let mut set = self.add_task(job, INPUT_SET, payload, members, options);
            // As in the real client, a set may be wanted until its joins are sent.
            set.options.wanted = rng.chance(50);
            tasks.push(set);
        }
        let join_count = rng.between(1, count_max) as u32;
        for index in 0..join_count {
            let (join, whole_inputs, has_consumer) = (self.next_index, some_held(rng), rng.chance(50));
            let part = part(Some(index), join_count).map(|part| PartOf { from: whole_inputs.len() as u32, ..part });
            tasks.push(self.generate_task(job, [whole_inputs, sets.clone()].concat(), part, !has_consumer, rng));
            tasks.extend(has_consumer.then(|| self.generate_task(job, vec![join], None, true, rng)));
        }
        let token = self.next_token();
        self.pending_submissions.insert(token, false);
        let release = FromClient::Release { tasks: sets.into_iter().map(|set| TaskId::new(job, set)).collect() };
        [FromClient::Submit { job, token, kinds: work::kinds(), tasks }, release].map(ClientEffect::Send).into()
    }

    fn generate_task(
        &mut self,
        job: JobId,
        inputs: Vec<u32>,
        part: Option<PartOf>,
        wanted: bool,
        rng: &mut Rng,
    ) -> TaskSpec {
        let (kind, failures) = match rng.below(100) {
            roll if roll < self.plan.failing_percent => (if rng.chance(50) { FAIL } else { HANG }, 0),
            roll if roll < self.plan.failing_percent + 5 => (FLAKY, rng.between(1, 3) as u8),
            _ => (MIX, 0),
        };
        let nests = kind == MIX && rng.chance(self.plan.nesting_percent);
        let timeout_ms = match kind {
            HANG => HANG_TIMEOUT_MS,
            MIX if !nests && rng.chance(self.plan.timeout_percent) => rng.between(1, 30) as u32,
            _ => 0,
        };
        let options = TaskOptions {
            priority: if rng.chance(20) { rng.below(5) as i32 - 2 } else { 0 },
            retries: u16::from(failures) + rng.below(2) as u16,
            wanted,
            timeout_ms,
            requirements: rng
                .chance(self.plan.constrained_percent)
                .then(|| Arc::new(plan::random_requirements(self.plan.nodes, rng))),
            part,
            replicas: if rng.chance(self.plan.replicated_percent) { rng.between(1, 4) as u8 } else { 0 },
        };
        let input_part = part.map(|part| (part.index, part.from));
        let payload = Payload { salt: rng.bits(), failures, is_small: rng.chance(50), nests, input_part };
        self.add_task(job, kind, payload, inputs, options)
    }

    fn add_task(
        &mut self,
        job: JobId,
        kind: KindId,
        payload: Payload,
        inputs: Vec<u32>,
        options: TaskOptions,
    ) -> TaskSpec {
        let index = self.next_index;
        self.next_index += 1;
        let can_be_met = |requirements: &Arc<Requirements>| self.plan.can_be_met(requirements);
        let submitted = SubmittedTask {
            kind,
            payload,
            inputs: inputs.clone(),
            timeout_ms: options.timeout_ms,
            is_unschedulable: !options.requirements.as_ref().is_none_or(can_be_met),
            is_held: options.wanted,
        };
        self.oracle.submit(index, submitted);
        let spec = TaskSpec {
            task: TaskId::new(job, index),
            kind,
            payload: payload.encode(),
            inputs: inputs.into_iter().collect(),
            options,
        };
        self.specs.insert(index, spec.clone());
        spec
    }

    /// Reconnects under a new id, to the same scheduler or the next one. Returns the messages that resume the job.
    /// In-flight messages are lost.
    pub(crate) fn resume(&mut self, id: ClientId, rng: &mut Rng) -> Vec<ClientMessage> {
        self.id = id;
        self.workers.clear();
        self.workers_seen.clear();
        self.pending_submissions.clear();
        self.pending_restores.clear();
        self.requests = Requests::default();
        let Some(job) = self.job else { return vec![self.hello().into()] };
        let needed = self.oracle.resume(rng);
        let mut messages =
            vec![FromClient::Resume { token: self.next_token(), job, name: format!("job of {id:?}") }.into()];
        messages.extend(self.weight_messages());
        let batch_max = *rng.pick(&[1, 10, 1_000]).unwrap_or(&10);
        let mut released = Vec::new();
        let mut batches = needed.chunks(batch_max).peekable();
        // The last batch completes the restore, so there is always at least one, possibly empty.
        loop {
            let batch = batches.next().unwrap_or_default();
            let token = self.next_token();
            self.pending_restores.insert(token);
            let (mut tasks, mut values, mut failed) = (Vec::new(), Vec::new(), Vec::new());
            for index in batch {
                let is_held = self.oracle.is_held(*index);
                failed.extend(self.oracle.failure(*index).map(|failure| (*index, failure)));
                match self.specs.get(index) {
                    Some(spec) => {
                        let mut spec = spec.clone();
                        spec.options.wanted = is_held;
                        tasks.push(spec);
                    }
                    None => {
                        values.push((*index, self.oracle.nbytes(*index)));
                        released.extend((!is_held).then_some(TaskId::new(job, *index)));
                    }
                }
            }
            let end = batches.peek().is_none().then_some(self.next_index);
            messages.push(FromClient::Restore { job, token, tasks, values, failed, end }.into());
            if end.is_some() {
                break;
            }
        }
        // The scheduler treats restored values as wanted.
        messages.push(FromClient::Release { tasks: released }.into());
        // Earlier cancellations may have been lost with the link.
        let cancelled = needed.iter().filter(|index| self.oracle.is_cancelled(**index));
        messages.push(FromClient::Cancel { tasks: cancelled.map(|index| TaskId::new(job, *index)).collect() }.into());
        messages
    }

    /// Submits a nested task for a running task of this client. Returns its index and the message.
    pub(crate) fn submit_nested(&mut self, rng: &mut Rng) -> Option<(u32, FromClient)> {
        let job = self.job?;
        let token = self.next_token();
        self.pending_submissions.insert(token, false);
        let index = self.next_index;
        let payload = Payload { salt: rng.bits(), failures: 0, is_small: true, nests: false, input_part: None };
        let options = TaskOptions { priority: 3, ..TaskOptions::default() };
        let task = self.add_task(job, MIX, payload, Vec::new(), options);
        Some((index, FromClient::Submit { job, token, kinds: work::kinds(), tasks: vec![task] }))
    }

    fn submit_invalid(&mut self, job: JobId, rng: &mut Rng) -> FromClient {
        let token = self.next_token();
        self.pending_submissions.insert(token, true);
        let next = self.next_index;
        let mut options = TaskOptions::default();
        let (index, kind, input) = match rng.below(5) {
            0 => (next.wrapping_add(1 + rng.below(1 << 31) as u32), MIX, None),
            1 => (next, UNKNOWN, None),
            2 => (next, MIX, Some(next)),
            3 => {
                options.part = part(Some(rng.below(2) as u32 + 3), 3);
                (next, MIX, None)
            }
            _ => (next, MIX, Some(u32::MAX - rng.below(1_000) as u32)),
        };
        let payload = Payload { salt: 0, failures: 0, is_small: true, nests: false, input_part: None }.encode();
        let inputs = input.into_iter().collect();
        let task = TaskSpec { task: TaskId::new(job, index), kind, payload, inputs, options };
        FromClient::Submit { job, token, kinds: Vec::new(), tasks: vec![task] }
    }

    /// Random tasks of this client.
    fn random_tasks(&self, job: JobId, percent: u64, rng: &mut Rng) -> Vec<TaskId> {
        let indices = self.oracle.indices().into_iter();
        indices.filter(|_| rng.chance(percent)).map(|index| TaskId::new(job, index)).collect()
    }

    fn release_some(&mut self, job: JobId, rng: &mut Rng) -> Vec<ClientEffect> {
        let percent = *rng.pick(&[5, 30, 100]).unwrap_or(&30);
        let mut tasks = self.random_tasks(job, percent, rng);
        tasks.retain(|task| self.oracle.release(task.index));
        vec![ClientEffect::Send(FromClient::Release { tasks })]
    }

    fn scatter(&mut self, job: JobId, rng: &mut Rng) -> Vec<ClientEffect> {
        let workers: Vec<WorkerId> = self.workers.iter().copied().collect();
        let mut holders: Vec<WorkerId> = (0..rng.between(1, 2)).filter_map(|_| rng.pick(&workers).copied()).collect();
        holders.dedup();
        let index = self.next_index;
        self.next_index += 1;
        let value = rng.bits();
        self.oracle.scatter(index, value, holders.clone());
        let message = FromClient::Scattered { job, values: vec![(index, work::nbytes(value), holders.clone())] };
        vec![ClientEffect::Put(TaskId::new(job, index), value, holders), ClientEffect::Send(message)]
    }

    /// Cancels a few tasks, or occasionally the entire job. Cancellation propagates to dependents.
    fn cancel_some(&mut self, job: JobId, rng: &mut Rng) -> FromClient {
        if rng.chance(10) {
            self.oracle.indices().into_iter().for_each(|index| self.oracle.cancel(index));
            return FromClient::CancelJob { job };
        }
        let indices = self.oracle.indices();
        let tasks: Vec<u32> = (0..rng.between(1, 3)).filter_map(|_| rng.pick(&indices).copied()).collect();
        self.cancel(job, &tasks)
    }

    fn cancel(&mut self, job: JobId, tasks: &[u32]) -> FromClient {
        tasks.iter().for_each(|index| self.oracle.cancel(*index));
        FromClient::Cancel { tasks: tasks.iter().map(|index| TaskId::new(job, *index)).collect() }
    }

    /// Cancels the unschedulable tasks that block held results.
    pub(crate) fn cancel_unschedulable_tasks(&mut self) -> Option<FromClient> {
        let job = self.job?;
        let stuck = self.oracle.stuck();
        (!stuck.is_empty()).then(|| self.cancel(job, &stuck))
    }

    /// Sets a random weight.
    pub(crate) fn set_weight(&mut self, rng: &mut Rng) -> Vec<ClientMessage> {
        self.weight = rng.pick(&[1_u32, 2, 7, Weight::MAX.get()]).and_then(|weight| Weight::try_from(*weight).ok());
        self.weight_messages()
    }

    /// Sends the client's weight, if it has set one, and asks for the shares, which must show it.
    fn weight_messages(&mut self) -> Vec<ClientMessage> {
        let (Some(job), Some(weight)) = (self.job, self.weight) else { return Vec::new() };
        let token = self.next_token();
        self.requests.insert(token, ClientRequest::Shares(weight));
        vec![ClientMessage::SetWeight { job, weight }, ClientMessage::Shares { token }]
    }

    /// Fails unless the shares show the weight that the client had set when it asked for them.
    fn check_shares(&mut self, token: u64, shares: &[JobShare]) -> Result<(), String> {
        let reported_weight = shares.iter().find(|share| Some(share.job) == self.job).map(|share| share.weight);
        self.requests
            .record_response(token, |request| {
                reported_weight.is_some_and(|weight| *request == ClientRequest::Shares(weight))
            })
            .map_err(|error| format!("{error}; the job's weight is {reported_weight:?}"))
    }

    /// Asks to cancel the job of another client.
    pub(crate) fn cancel_other(&mut self, job: JobId) -> ClientMessage {
        let token = self.next_token();
        self.requests.insert(token, ClientRequest::CancelOther);
        ClientMessage::CancelAnyJob { token, job }
    }

    /// Returns true if the client has set a weight.
    pub(crate) fn has_weight(&self) -> bool {
        self.weight.is_some()
    }

    /// Sends a random read-only request: `WhoHas` or `Explain`.
    fn random_query(&mut self, job: JobId, rng: &mut Rng) -> FromClient {
        let token = self.next_token();
        if rng.chance(30) {
            self.requests.insert(token, ClientRequest::WhoHas);
            return FromClient::WhoHas { token, tasks: self.random_tasks(job, 100, rng) };
        }
        let task = TaskId::new(job, rng.below(u64::from(self.next_index) + 3) as u32);
        self.requests.insert(token, ClientRequest::Explain(task));
        FromClient::Explain { token, task }
    }

    /// Sends a random administrative request: keep, replicate, rebalance or retire.
    fn random_admin_request(&mut self, job: JobId, rng: &mut Rng) -> FromClient {
        let token = self.next_token();
        if rng.chance(self.plan.persist_request_percent) {
            return self.keep(job, token, rng);
        }
        match rng.below(if self.plan.leaves > 0 { 3 } else { 2 }) {
            0 => {
                self.requests.insert(token, ClientRequest::Replicate);
                let tasks = self.random_tasks(job, *rng.pick(&[3, 30]).unwrap_or(&3), rng);
                FromClient::Replicate { token, tasks, copies: rng.between(1, 4) as u32 }
            }
            1 => {
                self.requests.insert(token, ClientRequest::Rebalance);
                FromClient::Rebalance { token }
            }
            _ => {
                let seen: Vec<WorkerId> = self.workers_seen.iter().copied().collect();
                let workers: Vec<WorkerId> = (0..rng.between(1, 2)).filter_map(|_| rng.pick(&seen).copied()).collect();
                self.requests.insert(token, ClientRequest::Retire(workers.clone()));
                FromClient::Retire { token, workers }
            }
        }
    }

    /// Asks to keep some results after the client is gone.
    fn keep(&mut self, job: JobId, token: u64, rng: &mut Rng) -> FromClient {
        // A failed task has no result to keep, and its inputs may be gone.
        let keepable: Vec<u32> =
            self.oracle.held().into_iter().filter(|index| self.oracle.failure(*index).is_none()).collect();
        let wanted: BTreeSet<u32> = (0..rng.between(1, 4)).filter_map(|_| rng.pick(&keepable).copied()).collect();
        let wanted: Vec<u32> = wanted.into_iter().collect();
        let name = if rng.chance(50) { KeptName::Job(job) } else { KeptName::DataSet(format!("{}-{token}", job.0)) };
        self.oracle.may_rerun_failed = true;
        self.requests.insert(token, ClientRequest::Keep);
        self.persist_requests
            .insert(token, PersistRequest { name: name.clone(), wanted: wanted.clone(), is_confirmed: false });
        FromClient::Keep { token, name, job, wanted }
    }

    /// Handles the answer to a request.
    fn on_done(&mut self, token: u64, problem: &str) -> Result<(), String> {
        if let Some(keep) = self.persist_requests.get_mut(&token) {
            keep.is_confirmed = problem.is_empty();
            if !keep.is_confirmed {
                self.persist_requests.remove(&token);
            }
        }
        let is_request = |request: &ClientRequest| {
            matches!(
                request,
                ClientRequest::Replicate
                    | ClientRequest::Rebalance
                    | ClientRequest::Retire(_)
                    | ClientRequest::Keep
                    | ClientRequest::CancelOther
            )
        };
        self.requests.record_response(token, is_request)
    }

    /// Releases all results.
    pub fn release_all(&mut self) -> Option<FromClient> {
        let job = self.job?;
        let mut tasks = self.oracle.held();
        tasks.retain(|index| self.oracle.release(*index));
        Some(FromClient::Release { tasks: tasks.into_iter().map(|index| TaskId::new(job, index)).collect() })
    }

    /// Handles a message from the scheduler. An error describes the violated property.
    pub fn on_reply(&mut self, reply: ClientReply, rng: &mut Rng) -> Result<Option<ClientEffect>, String> {
        match reply {
            ClientReply::Base(message) => return self.on_base_message(message, rng),
            ClientReply::Explained { token, explanation } => {
                self.requests.record_response(token, |request| *request == ClientRequest::Explain(explanation.task))?;
            }
            ClientReply::Shares { token, shares } => self.check_shares(token, &shares)?,
            ClientReply::Warning { .. } => {}
            other => return Err(format!("an answer without a request: {other:?}")),
        }
        Ok(None)
    }

    fn on_base_message(&mut self, message: ToClient, rng: &mut Rng) -> Result<Option<ClientEffect>, String> {
        match message {
            ToClient::Worker { worker, .. } => {
                self.workers.insert(worker);
                self.workers_seen.insert(worker);
            }
            ToClient::WorkerGone { worker } => {
                self.workers.remove(&worker);
            }
            ToClient::JobOpened { job, .. } => self.job = Some(job),
            ToClient::Accepted { token } if self.pending_restores.remove(&token) => {}
            ToClient::Accepted { token } => match self.on_submission_response(token)? {
                false => {}
                true => return Err(format!("submission {token} was accepted instead of refused")),
            },
            ToClient::Rejected { token, error } => match (self.on_submission_response(token)?, &error) {
                (true, SubmitError::UnknownKinds(_) | SubmitError::Graph(_) | SubmitError::BadOptions { .. }) => {}
                (is_invalid, _) => {
                    return Err(format!(
                        "submission {token} was refused wrongly (it is invalid: {is_invalid}): {error}"
                    ));
                }
            },
            ToClient::Finished { task, nbytes, result } => {
                self.oracle.finished(task, nbytes, result, &self.workers_seen)?;
                return Ok(self.fetch_result(task, rng));
            }
            ToClient::Failed { task, failure } => self.oracle.failed(task, &failure)?,
            ToClient::Recomputing { task } => self.oracle.recomputing(task)?,
            ToClient::Done { token, problem, .. } => self.on_done(token, &problem)?,
            ToClient::Explained { .. }
            | ToClient::Report { .. }
            | ToClient::Jobs { .. }
            | ToClient::Kept { .. }
            | ToClient::TaskStream { .. } => {
                return Err(format!("an answer without a request: {message:?}"));
            }
            ToClient::WhoHas { token, holders } => {
                self.requests.record_response(token, |request| *request == ClientRequest::WhoHas)?;
                for (task, workers, _) in holders {
                    if !workers.iter().all(|worker| self.workers_seen.contains(worker)) {
                        return Err(format!("the scheduler names an unknown worker as a holder of {task}"));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Handles the response to a submission. Returns true if the submission was invalid.
    fn on_submission_response(&mut self, token: u64) -> Result<bool, String> {
        match self.pending_submissions.pop_first() {
            Some((first, must_be_rejected)) if first == token => Ok(must_be_rejected),
            first => Err(format!("submission {token} was answered before {first:?}")),
        }
    }

    /// Fetches a result from one of its holders, if the client still wants it.
    fn fetch_result(&self, task: TaskId, rng: &mut Rng) -> Option<ClientEffect> {
        rng.pick(self.oracle.holders(task.index)).map(|worker| ClientEffect::Fetch(task, *worker))
    }

    /// Handles the end of a fetch.
    pub fn fetched(
        &mut self,
        task: TaskId,
        from: WorkerId,
        value: Option<u64>,
    ) -> Result<Option<ClientEffect>, String> {
        let is_unreachable = self.oracle.fetched(task, value)?;
        Ok(is_unreachable.then(|| ClientEffect::Send(FromClient::Unreachable { task, holders: vec![from] })))
    }

    /// The held results without an outcome, each with a worker that has it if the scheduler has named one.
    pub fn unresolved(&self) -> Vec<(TaskId, Option<WorkerId>)> {
        self.job.map_or_else(Vec::new, |job| self.oracle.unresolved(job))
    }

    /// Fails if any request is still outstanding.
    pub fn check_answered(&self) -> Result<(), String> {
        if self.job.is_none() {
            return Err(format!("{:?} never got its job", self.id));
        }
        if !self.pending_restores.is_empty() {
            return Err(format!("{:?} has {} unacknowledged restore batches", self.id, self.pending_restores.len()));
        }
        if !self.pending_submissions.is_empty() {
            return Err(format!("{:?} has {} unacknowledged submissions", self.id, self.pending_submissions.len()));
        }
        match self.requests.first_outstanding() {
            Some((token, request)) => Err(format!("{:?}: request {token} has no answer: {request:?}", self.id)),
            None => Ok(()),
        }
    }

    /// The number of submitted tasks.
    pub fn tasks_len(&self) -> usize {
        self.oracle.len()
    }
}

/// Part `index` of `of`, from the first input on.
fn part(index: Option<u32>, of: u32) -> Option<PartOf> {
    Some(PartOf { index: index?, of: NonZeroU32::new(of)?, from: 0 })
}

/// The inputs of the task at `position` in a submission whose first task has the index `first`.
fn inputs(shape: SubmissionShape, first: u32, position: u32, available_inputs: &[u32], rng: &mut Rng) -> Vec<u32> {
    match shape {
        SubmissionShape::Random { is_wide } => {
            let count = match rng.below(10) {
                0..=2 => 0,
                3..=8 => rng.between(1, 3),
                _ if is_wide => available_inputs.len() as u64,
                _ => 1,
            };
            (0..count).filter_map(|_| rng.pick(available_inputs).copied()).collect()
        }
        SubmissionShape::Chains { width } if position < width => {
            rng.pick(available_inputs).copied().filter(|_| rng.chance(30)).into_iter().collect()
        }
        SubmissionShape::Chains { width } => vec![first + position - width],
        SubmissionShape::Shuffle { producers } if position < producers => Vec::new(),
        SubmissionShape::Shuffle { producers } => (first..first + producers).collect(),
        SubmissionShape::Tree { leaves } if position < leaves => Vec::new(),
        SubmissionShape::Tree { leaves } => vec![first + 2 * (position - leaves), first + 2 * (position - leaves) + 1],
    }
}
