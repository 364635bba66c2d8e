//! Test harness: a scheduler with simulated workers and clients. Effects are rendered as short strings.
//!
//! Messages to workers come first, then those to clients, each in the scheduler's order. `w1 < compute 2#1 (0@1,2)`
//! tells worker 1 to compute task 2 under attempt 1 with the input 0, which workers 1 and 2 hold. Tasks without a job
//! belong to job 0. Attempts of the scheduler of term 3 are written `#t3.1`.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::explain::Explanation;
use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, ClientId, JobId, KindId, NodeId, TaskId, Term, Time, WorkerId};
use crate::protocol::{ClientMessage, ClientReply, Input, LedgerEntry, Outputs, WorkerMessage, WorkerOrder};
use crate::scheduler::{Config, Scheduler, TaskState};
use crate::spec::{Amount, TaskOptions, TaskSpec};
use crate::task_stream::StreamPage;
use crate::wire::{
    FromClient, FromWorker, Inventory, KindInfo, ListedOutput, PROTOCOL_VERSION, ResultAt, StillRunning, ToClient,
    ToWorker, WorkerInfo,
};

/// The number of workers that may be lost while they run a task, in these tests.
pub(super) const ALLOWED_FAILURES: u32 = 2;

pub(super) struct Env {
    pub(super) scheduler: Scheduler,
    effects: Outputs,
    next_token: u64,
    /// The time of the next events, in microseconds.
    pub(super) now_us: u64,
    /// The warnings for clients and for the log.
    pub(super) warnings: Vec<String>,
}

/// The report of a worker that holds a copy of an output and has received all messages.
pub(super) fn replica(scheduler: &Scheduler, worker: WorkerId, task: TaskId) -> FromWorker {
    let attempt = scheduler.cluster.jobs.get(task).map_or(Attempt(0), |record| record.attempt);
    let slot = scheduler.cluster.pool.slot(worker).unwrap();
    FromWorker::Replica { task, attempt, frees_heard: scheduler.cluster.pool.get(slot).unwrap().frees_sent }
}

pub(super) fn task(index: u32) -> TaskId {
    TaskId::new(JobId(0), index)
}

/// A task that is wanted and runs the function `work`.
pub(super) fn spec(index: u32, inputs: &[u32]) -> TaskSpec {
    TaskSpec {
        task: task(index),
        kind: KindId(1),
        payload: Bytes::from(format!("payload {index}")),
        inputs: inputs.iter().copied().collect(),
        options: TaskOptions::default(),
    }
}

/// A task whose result nobody holds.
pub(super) fn intermediate(index: u32, inputs: &[u32]) -> TaskSpec {
    let mut spec = spec(index, inputs);
    spec.options.wanted = false;
    spec
}

pub(super) fn failure(index: u32) -> TaskFailure {
    let cause = FailureCause::Error { message: "it broke".into(), sources: vec![] };
    TaskFailure { task: task(index), name: "work".into(), node: None, cause }
}

pub(super) fn round_trip<T: Serialize + DeserializeOwned>(message: &T) -> T {
    postcard::from_bytes(&postcard::to_allocvec(message).unwrap()).unwrap()
}

impl Env {
    pub(super) fn empty() -> Env {
        // Sending ahead and stealing have tests of their own, and would disturb the others.
        Env::empty_with(|config| (config.send_ahead, config.stealing) = (false, false))
    }

    pub(super) fn empty_with(change: impl FnOnce(&mut Config)) -> Env {
        let kind = |kind, name: &str| KindInfo { kind: KindId(kind), name: name.into(), signature: "fn()".into() };
        let kinds = vec![kind(1, "work"), kind(2, "other")];
        let mut config = Config { kinds, allowed_failures: ALLOWED_FAILURES, ..Config::default() };
        change(&mut config);
        Env {
            scheduler: Scheduler::new(config),
            effects: Outputs::default(),
            next_token: 100,
            now_us: 0,
            warnings: Vec::new(),
        }
    }

    /// Creates a scheduler that recovers in this term, without peers. [`Env::take_to_log`] returns its entries for the
    /// ledger.
    pub(super) fn recovering(term: Term, change: impl FnOnce(&mut Config)) -> Env {
        let env = Env::empty_with(change);
        // Job 0 belongs to an earlier scheduler.
        let scheduler = env.scheduler.in_term(term).first_job(JobId(10)).recovering();
        Env { scheduler, ..env }
    }

    /// Creates client 0 with job 0, and workers with these numbers of threads, whose ids start at 1. Nothing is sent
    /// ahead or stolen.
    pub(super) fn new(nthreads: &[u32]) -> Env {
        Env::empty().populated(nthreads)
    }

    /// Creates client 0, job 0 and workers, with the default configuration as modified by `change`.
    pub(super) fn with(nthreads: &[u32], change: impl FnOnce(&mut Config)) -> Env {
        Env::empty_with(change).populated(nthreads)
    }

    fn populated(mut self, nthreads: &[u32]) -> Env {
        self.input(Input::ClientJoined { client: ClientId(0) });
        self.client(0, FromClient::OpenJob { name: "job".into(), token: 0 });
        for (worker, nthreads) in (1..).zip(nthreads) {
            self.join(worker, *nthreads);
        }
        self.effects = Outputs::default();
        self
    }

    pub(super) fn input(&mut self, input: Input) {
        self.scheduler.apply(Time(self.now_us), round_trip(&input), &mut self.effects);
        self.scheduler.check_invariants();
        self.effects.to_clients.retain(|(client, message)| {
            let ClientReply::Warning { text } = message else { return true };
            self.warnings.push(format!("c{} < {text}", client.0));
            false
        });
        self.warnings.append(&mut self.effects.warnings);
    }

    pub(super) fn client(&mut self, client: u32, message: impl Into<ClientMessage>) {
        self.input(Input::FromClient { client: ClientId(client), message: message.into() });
    }

    pub(super) fn worker(&mut self, worker: u32, message: impl Into<WorkerMessage>) {
        self.input(Input::FromWorker { worker: WorkerId(worker), message: message.into() });
    }

    pub(super) fn join(&mut self, worker: u32, nthreads: u32) {
        let node = NodeId([worker as u8; 32]);
        let info = WorkerInfo { node, name: format!("worker {worker}"), nthreads, ..WorkerInfo::default() };
        self.input(Input::WorkerJoined { worker: WorkerId(worker), info, protocol: PROTOCOL_VERSION });
    }

    /// Adds a worker with one thread and these resources, written as `gpu=1`.
    pub(super) fn join_with(&mut self, worker: u32, resources: &[&str]) {
        let resources = resources.iter().filter_map(|text| text.split_once('=')).collect::<Vec<_>>();
        let resources =
            resources.iter().map(|(name, text)| ((*name).to_owned(), Amount::parse(text).unwrap())).collect();
        let node = NodeId([worker as u8; 32]);
        let (name, host) = (format!("worker {worker}"), format!("host {worker}"));
        let info = WorkerInfo { node, name, host, nthreads: 1, memory_limit: 0, resources };
        self.input(Input::WorkerJoined { worker: WorkerId(worker), info, protocol: PROTOCOL_VERSION });
    }

    /// Advances the clock.
    pub(super) fn tick_after(&mut self, micros: u64) {
        self.now_us += micros;
        self.input(Input::Tick);
    }

    pub(super) fn steal_answer(&mut self, worker: u32, index: u32, attempt: u32, given: bool) {
        self.worker(worker, FromWorker::StealAnswer { task: task(index), attempt: Attempt(attempt), given });
    }

    /// Puts a value with this number of bytes on workers.
    pub(super) fn scatter(&mut self, index: u32, nbytes: u64, workers: &[u32]) {
        let workers = workers.iter().map(|worker| WorkerId(*worker)).collect();
        self.client(0, FromClient::Scattered { job: JobId(0), values: vec![(index, nbytes, workers)] });
    }

    pub(super) fn lose(&mut self, worker: u32) {
        self.input(Input::WorkerLost { worker: WorkerId(worker), blames_tasks: true });
    }

    /// Submits tasks. The answer `c0 < accepted` or `c0 < rejected` stays among the effects.
    pub(super) fn submit(&mut self, tasks: Vec<TaskSpec>) {
        self.next_token += 1;
        let token = self.next_token;
        self.client(0, FromClient::Submit { job: JobId(0), token, kinds: vec![], tasks });
    }

    pub(super) fn release(&mut self, tasks: &[u32]) {
        self.client(0, FromClient::Release { tasks: tasks.iter().map(|index| task(*index)).collect() });
    }

    pub(super) fn finish(&mut self, worker: u32, index: u32, attempt: u32) {
        self.finish_with(worker, index, attempt, 10, 1_000_000);
    }

    pub(super) fn finish_with(&mut self, worker: u32, index: u32, attempt: u32, nbytes: u64, run_us: u64) {
        let (task, attempt) = (task(index), Attempt(attempt));
        self.worker(worker, FromWorker::Finished { task, attempt, nbytes, run_us, inline: None });
    }

    pub(super) fn fail(&mut self, worker: u32, index: u32, attempt: u32) {
        let (task, attempt) = (task(index), Attempt(attempt));
        self.worker(worker, FromWorker::Failed { task, attempt, failure: failure(index) });
    }

    /// Reports that a task's process has died.
    pub(super) fn end_process(&mut self, worker: u32, index: u32, attempt: u32) {
        let failure = TaskFailure { cause: FailureCause::process_ended("it was killed".into()), ..failure(index) };
        self.worker(worker, WorkerMessage::failed(task(index), Attempt(attempt), failure));
    }

    pub(super) fn missing(&mut self, worker: u32, index: u32, attempt: u32, missing: &[(u32, &[u32])]) {
        let missing = missing
            .iter()
            .map(|(input, holders)| (task(*input), holders.iter().map(|holder| WorkerId(*holder)).collect()))
            .collect();
        self.worker(worker, FromWorker::InputsMissing { task: task(index), attempt: Attempt(attempt), missing });
    }

    pub(super) fn replica(&mut self, worker: u32, index: u32) {
        let replica = replica(&self.scheduler, WorkerId(worker), task(index));
        self.worker(worker, replica);
    }

    pub(super) fn state(&self, index: u32) -> TaskState {
        self.scheduler.state(task(index))
    }

    /// Reports a worker's inventory in one chunk: task, attempt and size of each output, then task, attempt and
    /// suspension of each running task.
    pub(super) fn inventory(&mut self, worker: u32, outputs: &[(u32, u32, u64)], running: &[(u32, u32, bool)]) {
        let outputs = outputs.iter().map(|(index, attempt, nbytes)| (task(*index), Attempt(*attempt), *nbytes));
        let running = running.iter().map(|(index, attempt, is_suspended)| StillRunning {
            task: task(*index),
            attempt: Attempt(*attempt),
            is_suspended: *is_suspended,
        });
        let inventory = Inventory { outputs: outputs.collect(), running: running.collect(), is_last: true };
        self.worker(worker, FromWorker::Inventory(inventory));
    }

    /// Adds a client that resumes job 0.
    pub(super) fn resume(&mut self, client: u32) {
        self.input(Input::ClientJoined { client: ClientId(client) });
        self.client(client, FromClient::Resume { token: 7, job: JobId(0), name: "job".into() });
    }

    /// Restores the whole job 0 of a client.
    pub(super) fn restore(&mut self, client: u32, tasks: Vec<TaskSpec>, end: u32) {
        self.restore_chunk(client, tasks, &[], &[], Some(end));
    }

    /// Restores one chunk of job 0, with values and failures.
    pub(super) fn restore_chunk(
        &mut self,
        client: u32,
        tasks: Vec<TaskSpec>,
        values: &[(u32, u64)],
        failed: &[u32],
        end: Option<u32>,
    ) {
        let failed = failed.iter().map(|index| (*index, failure(*index))).collect();
        let values = values.to_vec();
        self.client(client, FromClient::Restore { job: JobId(0), token: 8, tasks, values, failed, end });
    }

    /// Returns the entries for the ledger since the last call.
    pub(super) fn take_to_log(&mut self) -> Vec<LedgerEntry> {
        std::mem::take(&mut self.effects.to_log).iter().map(round_trip).collect()
    }

    /// Returns all effects since the last call, in order. Entries for the ledger stay.
    pub(super) fn take(&mut self) -> Vec<String> {
        let to_log = std::mem::take(&mut self.effects.to_log);
        let effects = std::mem::replace(&mut self.effects, Outputs { to_log, ..Outputs::default() });
        let workers = effects
            .to_workers
            .iter()
            .map(|(worker, message)| format!("w{} < {}", worker.0, describe_order(&round_trip(message))));
        let clients = effects
            .to_clients
            .iter()
            .map(|(client, message)| format!("c{} < {}", client.0, describe_reply(&round_trip(message))));
        workers.chain(clients).collect()
    }

    /// Returns the base messages to workers since the last call.
    pub(super) fn take_to_workers(&mut self) -> Vec<ToWorker> {
        let effects = std::mem::take(&mut self.effects);
        let base_message = |(_, order)| match round_trip(&order) {
            WorkerOrder::Base(message) => Some(message),
            _ => None,
        };
        effects.to_workers.into_iter().filter_map(base_message).collect()
    }

    /// Returns the page of the task stream that client 0 gets from this number on.
    pub(super) fn stream(&mut self, since: u64) -> StreamPage {
        self.effects = Outputs::default();
        self.client(0, FromClient::TaskStream { token: 5, since });
        let effects = std::mem::take(&mut self.effects);
        match effects.to_clients.iter().map(|(client, message)| (client.0, round_trip(message))).next() {
            Some((0, ClientReply::Base(ToClient::TaskStream { token: 5, page }))) => *page,
            other => panic!("not a page: {other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn expect(&mut self, lines: &[&str]) {
        assert_eq!(self.take(), lines);
    }

    /// Runs a setup step and discards its effects, which another test asserts.
    pub(super) fn discarding_effects(&mut self, act: impl FnOnce(&mut Env)) {
        act(self);
        self.effects = Outputs::default();
    }
}

fn show(task: TaskId) -> String {
    task.to_string().trim_start_matches("0.").to_owned()
}

/// Writes an attempt as `#3` for schedulers without a term, and as `#t2.3` for the scheduler of term 2.
fn show_attempt(attempt: Attempt) -> String {
    match attempt.0 >> 20 {
        0 => attempt.0.to_string(),
        term => format!("t{term}.{}", attempt.number()),
    }
}

fn show_ids(ids: impl IntoIterator<Item = WorkerId>) -> String {
    ids.into_iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(",")
}

fn describe_order(order: &WorkerOrder) -> String {
    match order {
        WorkerOrder::Base(message) => describe_to_worker(message),
        WorkerOrder::DescribeSet { set, .. } => format!("describe set {}", show(*set)),
        WorkerOrder::UpdateSet { set, .. } => format!("update set {}", show(*set)),
        WorkerOrder::ForgetSet { set } => format!("forget set {}", show(*set)),
        WorkerOrder::Warning { .. } => "warning".into(),
        other => format!("{other:?}"),
    }
}

fn describe_to_worker(message: &ToWorker) -> String {
    match message {
        ToWorker::Worker { worker, .. } => format!("worker {}", worker.0),
        ToWorker::WorkerGone { worker } => format!("gone {}", worker.0),
        ToWorker::Compute(assignment) => {
            let inputs: Vec<String> = assignment
                .inputs
                .iter()
                .map(|input| format!("{}@{}", show(input.task), show_ids(input.holders.iter().copied())))
                .collect();
            assert_eq!(assignment.payload, format!("payload {}", assignment.task.index));
            let inputs = if inputs.is_empty() { String::new() } else { format!(" ({})", inputs.join(" ")) };
            let limit = match assignment.timeout_ms {
                0 => String::new(),
                timeout_ms => format!(" within {timeout_ms} ms"),
            };
            format!("compute {}#{}{inputs}{limit}", show(assignment.task), show_attempt(assignment.attempt))
        }
        ToWorker::Cancel { task, attempt } => format!("cancel {}#{}", show(*task), show_attempt(*attempt)),
        ToWorker::Free { task } => format!("free {}", show(*task)),
        ToWorker::Steal { task, attempt } => format!("steal {}#{}", show(*task), show_attempt(*attempt)),
        ToWorker::Acquire { inputs } => {
            let inputs: Vec<String> = inputs
                .iter()
                .map(|input| format!("{}@{}", show(input.task), show_ids(input.holders.iter().copied())))
                .collect();
            format!("acquire {}", inputs.join(" "))
        }
        ToWorker::Leave => "leave".into(),
        ToWorker::List { sets, outputs } => {
            let describe_partition =
                |(set, partition): &(u32, u32)| format!(" ({partition} of {})", sets[*set as usize].name);
            let places = |output: &ListedOutput| output.places.iter().map(describe_partition).collect::<String>();
            let outputs: Vec<String> = outputs.iter().map(|output| show(output.task) + &places(output)).collect();
            format!("list {}", outputs.join(", "))
        }
    }
}

fn describe_reply(reply: &ClientReply) -> String {
    match reply {
        ClientReply::Base(message) => describe_to_client(message),
        ClientReply::Explained { explanation, .. } => format!("explained: {}", Explanation::from(explanation.clone())),
        ClientReply::Demand { demand, .. } => format!("report: {demand:?}"),
        other => format!("{other:?}"),
    }
}

fn describe_to_client(message: &ToClient) -> String {
    match message {
        ToClient::Worker { worker, .. } => format!("worker {}", worker.0),
        ToClient::WorkerGone { worker } => format!("gone {}", worker.0),
        ToClient::JobOpened { job, token, .. } => format!("opened {} for {token}", job.0),
        ToClient::Accepted { .. } => "accepted".into(),
        ToClient::Rejected { error, .. } => format!("rejected: {error}"),
        ToClient::Finished { task, result: ResultAt::Inline(bytes), .. } => {
            format!("finished {}: {} bytes inline", show(*task), bytes.len())
        }
        ToClient::Finished {
            task,
            nbytes,
            result: ResultAt::Workers(workers) | ResultAt::Try { holders: workers, .. },
        } => {
            format!("finished {}: {nbytes} bytes at {}", show(*task), show_ids(workers.iter().copied()))
        }
        ToClient::Failed { task, failure } => format!("failed {}: {failure}", show(*task)),
        ToClient::Explained { .. } => panic!("explanations are sent as `ClientReply::Explained`"),
        ToClient::Done { moved, problem, .. } => format!("done: {moved} moved{problem}"),
        ToClient::Report { report, .. } => format!("report: {report:?}"),
        ToClient::Jobs { jobs, .. } => format!("jobs: {jobs:?}"),
        ToClient::Kept { tasks, .. } => format!("kept: {tasks:?}"),
        ToClient::TaskStream { page, .. } => format!("ran: {} of {}", page.records.len(), page.end),
        ToClient::Recomputing { task } => format!("recomputing {}", show(*task)),
        ToClient::WhoHas { holders, .. } => {
            let entries: Vec<String> = holders
                .iter()
                .map(|(task, workers, nbytes)| {
                    format!("{}@{} {nbytes}", show(*task), show_ids(workers.iter().copied()))
                })
                .collect();
            format!("who has: {}", entries.join("; "))
        }
    }
}
