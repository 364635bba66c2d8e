//! Deterministic replay: runs recorded events through a scheduler, to summarize them or to trace the story of one task.

use std::collections::BTreeMap;
use std::fmt;

use crate::failure::TaskFailure;
use crate::ids::{Attempt, ClientId, JobId, NodeId, TaskId, Time, WorkerId};
use crate::protocol::{ClientMessage, ClientReply, Input, Outputs, WorkerMessage, WorkerOrder};
use crate::scheduler::{Scheduler, TaskState};
use crate::spec::TaskSpec;
use crate::wire::{FromClient, FromWorker, Inventory, ToClient, ToWorker};

use super::Header;

/// The maximum number of failed tasks that a summary describes. It counts the others.
const FAILURES_MAX: usize = 1000;

/// A scheduler that receives the events of a record.
#[derive(Debug)]
pub struct Replay {
    scheduler: Scheduler,
    /// The outputs of the last event.
    outputs: Outputs,
    summary: Summary,
    watched: Option<WatchedTask>,
}

/// Aggregate statistics of the events replayed so far.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of events, ticks included.
    pub events: u64,
    /// The time of the last event since the scheduler's start.
    pub last: Time,
    /// All workers that ever joined.
    pub workers: BTreeMap<WorkerId, WorkerSummary>,
    /// The number of clients that connected, and of those that are gone.
    pub clients: (u64, u64),
    /// All jobs that were ever opened.
    pub jobs: BTreeMap<JobId, JobSummary>,
    /// The number of refused submissions.
    pub submissions_refused: u64,
    /// The number of attempts that workers were given, that ended with a result, and that failed. The others were taken
    /// back or lost with their worker, or have not ended.
    pub attempts: (u64, u64, u64),
    /// The tasks that have failed permanently, each with the number of wanted results that failed because of it.
    pub failures: BTreeMap<TaskId, (TaskFailure, u64)>,
    /// The number of failed tasks that are not among `failures`.
    pub failures_more: u64,
    /// The number of results that were lost while a client held them, and recomputed.
    pub results_lost: u64,
}

/// A worker in a [`Summary`].
#[derive(Clone, Debug)]
pub struct WorkerSummary {
    /// The worker's name.
    pub name: String,
    /// The worker's node.
    pub node: NodeId,
    /// The number of tasks that the worker runs concurrently.
    pub nthreads: u32,
    /// The time when the worker joined.
    pub joined: Time,
    /// The time when the worker was lost or left.
    pub lost: Option<Time>,
    /// The number of attempts that the worker finished with a result.
    pub finished: u64,
    /// The run time of these attempts, in microseconds.
    pub run_us: u64,
}

/// A job in a [`Summary`].
#[derive(Clone, Debug)]
pub struct JobSummary {
    /// The job's name.
    pub name: String,
    /// The client that opened the job.
    pub client: ClientId,
    /// The number of tasks and values that were submitted to the job.
    pub tasks: u64,
}

/// One event in the story of the watched task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The time of the event since the scheduler's start.
    pub at: Time,
    /// The event in words.
    pub cause: String,
    /// The task's state after the event.
    pub state: TaskState,
    /// True if the event changed the task's state or worker.
    pub is_change: bool,
    /// The task's placement after the event: its worker and attempt.
    pub place: Option<(String, Attempt)>,
    /// Descriptions of the messages about the task that the scheduler sent in response.
    pub said: Vec<String>,
}

#[derive(Debug)]
struct WatchedTask {
    task: TaskId,
    /// The name of the task's label or function; empty until the task is submitted.
    kind_name: String,
}

/// A task's state, with its worker and attempt if it is assigned.
type TaskPosition = (TaskState, Option<(WorkerId, Attempt)>);

impl Replay {
    /// Creates the scheduler as it was before the first event.
    pub fn new(header: &Header) -> Replay {
        Replay {
            scheduler: header.scheduler(),
            outputs: Outputs::default(),
            summary: Summary::default(),
            watched: None,
        }
    }

    /// Makes the replay follow one task.
    pub fn watching(self, task: TaskId) -> Replay {
        Replay { watched: Some(WatchedTask { task, kind_name: String::new() }), ..self }
    }

    /// The scheduler after the last event.
    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    /// The scheduler's outputs of the last event.
    pub fn outputs(&self) -> &Outputs {
        &self.outputs
    }

    /// The statistics of the events so far.
    pub fn summary(&mut self) -> &Summary {
        self.count_submitted();
        &self.summary
    }

    /// The name of the watched task's label or function; empty if the task was not submitted.
    pub fn kind_name(&self) -> &str {
        self.watched.as_ref().map_or("", |watched| &watched.kind_name)
    }

    /// The number of submitted tasks that the scheduler has forgotten.
    pub fn forgotten(&mut self) -> u64 {
        let submitted: u64 = self.summary().jobs.values().map(|job| job.tasks).sum();
        submitted.saturating_sub(self.scheduler.counts().total())
    }

    /// Gives the scheduler its next event. Returns a description if the event concerns the watched task.
    pub fn step_input(&mut self, now: Time, event: Input) -> Option<Moment> {
        let position = self.watched.as_ref().map(|watched| self.position(watched.task));
        let cause = self.watched.as_ref().map(|watched| (event.mentions(watched.task), self.describe(&event)));
        self.count_event(now, &event);
        self.record_kind_name(&event);
        let opened = opened_job(&event);
        if matches!(event, Input::ClientLost { .. }) {
            // The client's jobs are closed with it.
            self.count_submitted();
        }
        self.outputs = Outputs::default();
        self.scheduler.apply(now, event, &mut self.outputs);
        self.count_effects(opened);
        let (before, (is_mentioned, cause)) = (position?, cause?);
        self.moment(now, before, is_mentioned, cause)
    }

    fn moment(&self, at: Time, before: TaskPosition, is_mentioned: bool, cause: String) -> Option<Moment> {
        let task = self.watched.as_ref()?.task;
        let after = self.position(task);
        let said = self.describe_effects(task);
        let is_change = before != after;
        if !is_change && !is_mentioned && said.is_empty() {
            return None;
        }
        let place = after.1.map(|(worker, attempt)| (self.worker_name(worker), attempt));
        Some(Moment { at, cause, state: after.0, is_change, place, said })
    }

    fn position(&self, task: TaskId) -> TaskPosition {
        (self.scheduler.state(task), self.scheduler.processing_on(task))
    }

    fn worker_name(&self, worker: WorkerId) -> String {
        match self.summary.workers.get(&worker) {
            Some(summary) if !summary.name.is_empty() => format!("{} (worker {})", summary.name, worker.number()),
            _ => format!("worker {}", worker.number()),
        }
    }

    /// Counts the event, while the scheduler is still in the state before it.
    fn count_event(&mut self, now: Time, event: &Input) {
        let summary = &mut self.summary;
        summary.events += u64::from(!matches!(event, Input::OfProtocol(_)));
        summary.last = now;
        match event {
            Input::WorkerJoined { worker, info, .. } => {
                // The scheduler ignores a second worker with the same id.
                summary.workers.entry(*worker).or_insert_with(|| WorkerSummary {
                    name: info.name.clone(),
                    node: info.node,
                    nthreads: info.nthreads,
                    joined: now,
                    lost: None,
                    finished: 0,
                    run_us: 0,
                });
            }
            Input::WorkerLost { worker, .. } => {
                if let Some(worker) = summary.workers.get_mut(worker) {
                    worker.lost.get_or_insert(now);
                }
            }
            Input::ClientJoined { .. } => summary.clients.0 += 1,
            Input::ClientLost { .. } => summary.clients.1 += 1,
            Input::FromWorker {
                worker,
                message: WorkerMessage::Base(FromWorker::Finished { task, attempt, run_us, .. }),
            } if self.scheduler.processing_on(*task) == Some((*worker, *attempt)) => {
                summary.attempts.1 += 1;
                if let Some(worker) = summary.workers.get_mut(worker) {
                    worker.finished += 1;
                    worker.run_us = worker.run_us.saturating_add(*run_us);
                }
            }
            Input::FromWorker {
                worker,
                message:
                    WorkerMessage::Base(FromWorker::Failed { task, attempt, .. })
                    | WorkerMessage::ProcessEnded { task, attempt, .. },
            } if self.scheduler.processing_on(*task) == Some((*worker, *attempt)) => {
                summary.attempts.2 += 1;
            }
            _ => {}
        }
    }

    /// Remembers the name of the watched task's function.
    fn record_kind_name(&mut self, event: &Input) {
        let Some(watched) = &mut self.watched else { return };
        let Input::FromClient { message: ClientMessage::Base(FromClient::Submit { tasks, .. }), .. } = event else {
            return;
        };
        if let Some(spec) = find_spec(tasks, watched.task) {
            let name = self.scheduler.name_of(spec.kind);
            watched.kind_name = if name.is_empty() { "unknown".to_owned() } else { name };
        }
    }

    fn count_effects(&mut self, mut opened: Option<(ClientId, String)>) {
        let summary = &mut self.summary;
        for (_, message) in &self.outputs.to_workers {
            if matches!(message, WorkerOrder::Base(ToWorker::Compute(_))) {
                summary.attempts.0 += 1;
            }
        }
        for (client, message) in &self.outputs.to_clients {
            let ClientReply::Base(message) = message else { continue };
            match message {
                ToClient::JobOpened { job, .. } => {
                    if let Some((_, name)) = opened.take() {
                        summary.jobs.insert(*job, JobSummary { name, client: *client, tasks: 0 });
                    }
                }
                ToClient::Rejected { .. } => summary.submissions_refused += 1,
                ToClient::Recomputing { .. } => summary.results_lost += 1,
                ToClient::Failed { failure, .. } => {
                    if let Some((_, count)) = summary.failures.get_mut(&failure.task) {
                        *count += 1;
                    } else if summary.failures.len() < FAILURES_MAX {
                        summary.failures.insert(failure.task, (failure.clone(), 1));
                    } else {
                        summary.failures_more += 1;
                    }
                }
                _ => {}
            }
        }
    }

    /// Counts the tasks of all open jobs. The scheduler may accept a submission long after it arrived, so the counts
    /// are taken only when they are needed.
    fn count_submitted(&mut self) {
        for view in self.scheduler.jobs() {
            if let Some(job) = self.summary.jobs.get_mut(&view.job) {
                job.tasks = u64::from(view.submitted);
            }
        }
    }

    /// The messages about a task among the last effects, in words.
    fn describe_effects(&self, task: TaskId) -> Vec<String> {
        let to_workers = self.outputs.to_workers.iter().filter_map(|(worker, message)| {
            let WorkerOrder::Base(message) = message else { return None };
            let name = || self.worker_name(*worker);
            Some(match message {
                ToWorker::Compute(assignment) if assignment.task == task => {
                    format!("{} is assigned attempt {}", name(), assignment.attempt.number())
                }
                ToWorker::Cancel { task: id, attempt } if *id == task => {
                    format!("{} is told to cancel attempt {}", name(), attempt.number())
                }
                ToWorker::Steal { task: id, attempt } if *id == task => {
                    format!("{} is sent a steal request for attempt {}", name(), attempt.number())
                }
                ToWorker::Free { task: id } if *id == task => format!("{} is told to free its output", name()),
                ToWorker::Acquire { inputs } if inputs.iter().any(|input| input.task == task) => {
                    format!("{} is told to fetch a replica", name())
                }
                _ => return None,
            })
        });
        let to_clients = self.outputs.to_clients.iter().filter_map(|(client, message)| {
            let ClientReply::Base(message) = message else { return None };
            let client = client.0;
            Some(match message {
                ToClient::Finished { task: id, .. } if *id == task => {
                    format!("client {client} is notified that it has finished")
                }
                ToClient::Failed { task: id, failure } if *id == task => {
                    format!("client {client} is notified that it has failed: {failure}")
                }
                ToClient::Recomputing { task: id } if *id == task => {
                    format!("client {client} is notified that it is computed again")
                }
                _ => return None,
            })
        });
        to_workers.chain(to_clients).collect()
    }

    /// Describes an event in words.
    fn describe(&self, event: &Input) -> String {
        match event {
            Input::Tick => "time passed".to_owned(),
            Input::OfProtocol(version) => format!("the recording is of protocol {version}"),
            Input::Restored(entry) => format!("the replicated metadata keeps {}", entry.name),
            Input::RestoredFireAndForget(entry) => {
                format!("the replicated metadata has fire-and-forget tasks of {}", entry.name)
            }
            Input::Recovered => "the recovery is over".to_owned(),
            Input::Logged(_) => "a metadata entry was committed".to_owned(),
            Input::NotLogged { problem, .. } => format!("a metadata entry was not committed: {problem}"),
            Input::RestoredLabels { labels, .. } => format!("the replicated metadata has labels for {}", labels.name),
            Input::WorkerKinds { worker, difference } => format!(
                "worker {} lacks {} of the scheduler, and has {} more",
                worker.number(),
                pluralize(difference.missing.len(), "function"),
                difference.extra.len()
            ),
            Input::WorkerBuild { worker, build } => {
                format!("worker {} runs build {:016x}", worker.number(), build.id.0)
            }
            Input::WorkerJoined { worker, info, .. } if info.name.is_empty() => {
                format!("worker {} joined", worker.number())
            }
            Input::WorkerJoined { worker, info, .. } => format!("{} (worker {}) joined", info.name, worker.number()),
            Input::WorkerLost { worker, blames_tasks: true } => format!("{} was lost", self.worker_name(*worker)),
            Input::WorkerLost { worker, .. } => format!("{} was lost together with others", self.worker_name(*worker)),
            Input::FromWorker { worker, message } => {
                format!("{} says: {}", self.worker_name(*worker), describe_from_worker(message))
            }
            Input::ClientJoined { client } => format!("client {} connected", client.0),
            Input::ClientLost { client } => format!("client {} is gone", client.0),
            Input::FromClient { client, message } => {
                format!("client {} {}", client.0, describe_from_client(message))
            }
        }
    }
}

impl Input {
    /// True if the event names this task.
    fn mentions(&self, task: TaskId) -> bool {
        match self {
            Input::FromWorker {
                message:
                    WorkerMessage::Pin { task: id, .. }
                    | WorkerMessage::ProcessEnded { task: id, .. }
                    | WorkerMessage::FailedStep { task: id, .. },
                ..
            } => *id == task,
            Input::FromWorker { message: WorkerMessage::ExchangeEvents(_), .. } => false,
            Input::FromWorker { message: WorkerMessage::Fingerprint(output), .. } => output.task == task,
            Input::FromWorker { message: WorkerMessage::Base(message), .. } => match message {
                FromWorker::Finished { task: id, .. }
                | FromWorker::Failed { task: id, .. }
                | FromWorker::InputsMissing { task: id, .. }
                | FromWorker::Replica { task: id, .. }
                | FromWorker::StealAnswer { task: id, .. }
                | FromWorker::Suspended { task: id, .. }
                | FromWorker::Resumed { task: id, .. }
                | FromWorker::NotAcquired { task: id } => *id == task,
                FromWorker::Inventory(inventory) => {
                    inventory.outputs.iter().any(|(id, ..)| *id == task)
                        || inventory.running.iter().any(|running| running.task == task)
                }
                FromWorker::Status(_) | FromWorker::Leaving | FromWorker::Stopping { .. } => false,
            },
            Input::FromClient { message: ClientMessage::CancelAnyJob { job, .. }, .. } => *job == task.job,
            Input::FromClient { message: ClientMessage::FireAndForget { tasks }, .. } => tasks.contains(&task),
            Input::FromClient { message: ClientMessage::Base(message), .. } => match message {
                FromClient::Submit { tasks, .. } => find_spec(tasks, task).is_some(),
                FromClient::Restore { job, tasks, values, .. } => {
                    find_spec(tasks, task).is_some()
                        || *job == task.job && values.iter().any(|(index, _)| *index == task.index)
                }
                FromClient::Keep { job, wanted, .. } => *job == task.job && wanted.contains(&task.index),
                FromClient::Watch { tasks } => tasks.contains(&task),
                FromClient::Scattered { job, values } => {
                    *job == task.job && values.iter().any(|(index, ..)| *index == task.index)
                }
                FromClient::Release { tasks }
                | FromClient::Cancel { tasks }
                | FromClient::Retry { tasks, .. }
                | FromClient::Replicate { tasks, .. } => tasks.contains(&task),
                FromClient::CancelJob { job } => *job == task.job,
                FromClient::Explain { task: id, .. } | FromClient::Unreachable { task: id, .. } => *id == task,
                FromClient::OpenJob { .. }
                | FromClient::Resume { .. }
                | FromClient::Forget { .. }
                | FromClient::Jobs { .. }
                | FromClient::Kept { .. }
                | FromClient::WhoHas { .. }
                | FromClient::Query { .. }
                | FromClient::Rebalance { .. }
                | FromClient::TaskStream { .. }
                | FromClient::EndTaskStream
                | FromClient::ForTasks
                | FromClient::Labels { .. }
                | FromClient::Retire { .. } => false,
            },
            Input::Tick
            | Input::FromClient { .. }
            | Input::OfProtocol(_)
            | Input::WorkerKinds { .. }
            | Input::WorkerBuild { .. }
            | Input::WorkerJoined { .. }
            | Input::WorkerLost { .. }
            | Input::ClientJoined { .. }
            | Input::ClientLost { .. }
            | Input::Recovered
            | Input::Logged(_)
            | Input::NotLogged { .. } => false,
            Input::RestoredLabels { labels, .. } => {
                labels.job == task.job && labels.tasks.iter().any(|(index, _)| *index == task.index)
            }
            Input::Restored(entry) | Input::RestoredFireAndForget(entry) => {
                entry.job == task.job && entry.tasks.iter().any(|spec| spec.task.index == task.index)
            }
        }
    }
}

fn find_spec(tasks: &[TaskSpec], task: TaskId) -> Option<&TaskSpec> {
    tasks.iter().find(|spec| spec.task == task)
}

fn opened_job(event: &Input) -> Option<(ClientId, String)> {
    match event {
        Input::FromClient {
            client,
            message: ClientMessage::Base(FromClient::OpenJob { name, .. } | FromClient::Resume { name, .. }),
        } => Some((*client, name.clone())),
        _ => None,
    }
}

fn describe_from_worker(message: &WorkerMessage) -> String {
    match message {
        WorkerMessage::Base(message) => describe_base_worker_message(message),
        WorkerMessage::ExchangeEvents(_) => "its bytes of exchanges".to_owned(),
        WorkerMessage::Fingerprint(output) => format!("{} has the fingerprint {:x}", output.task, output.fingerprint),
        WorkerMessage::FailedStep { task, step, .. } => format!("{task} has failed in its step {step}"),
        WorkerMessage::Pin { task, kind } => format!("has {} {task}", kind.map_or("unpinned", |_| "pinned")),
        WorkerMessage::ProcessEnded { task, attempt, message, .. } => {
            format!("{task} failed permanently: {message}, attempt {}", attempt.number())
        }
    }
}

fn describe_base_worker_message(message: &FromWorker) -> String {
    match message {
        FromWorker::Finished { task, attempt, nbytes, run_us, .. } => {
            let millis = Millis(*run_us);
            format!("{task} has finished, attempt {}, after {millis}: {nbytes} bytes", attempt.number())
        }
        FromWorker::Failed { task, attempt, failure } => {
            format!("{task} {}, attempt {}", failure.cause, attempt.number())
        }
        FromWorker::InputsMissing { task, attempt, missing } => {
            let inputs: Vec<String> = missing.iter().take(8).map(|(input, _)| input.to_string()).collect();
            format!("{task} cannot run, attempt {}, without its inputs {}", attempt.number(), inputs.join(", "))
        }
        FromWorker::Inventory(Inventory { outputs, running, .. }) => {
            format!("it has {} and runs {}", pluralize(outputs.len(), "output"), pluralize(running.len(), "task"))
        }
        FromWorker::Replica { task, .. } => format!("it holds a copy of {task}"),
        FromWorker::StealAnswer { task, attempt, given: true } => {
            format!("{task} is stolen, attempt {}", attempt.number())
        }
        FromWorker::StealAnswer { task, attempt, given: false } => {
            format!("{task} has started and cannot be stolen, attempt {}", attempt.number())
        }
        FromWorker::Suspended { task, attempt } => {
            format!("{task} waits for tasks that it has submitted, attempt {}", attempt.number())
        }
        FromWorker::Resumed { task, attempt } => format!("{task} continues, attempt {}", attempt.number()),
        FromWorker::NotAcquired { task } => format!("it could not get a copy of {task}"),
        FromWorker::Status(status) if status.paused => "its memory is low".to_owned(),
        FromWorker::Status(_) => "its memory and thread status".to_owned(),
        FromWorker::Leaving => "it requests its retirement".to_owned(),
        FromWorker::Stopping { slots } => {
            format!("cancelled tasks have not released {}", pluralize(*slots as usize, "thread"))
        }
    }
}

fn describe_from_client(message: &ClientMessage) -> String {
    match message {
        ClientMessage::Base(message) => describe_base_client_message(message),
        ClientMessage::Shrink { nodes } => format!("scales down by {}", pluralize(nodes.len(), "worker")),
        ClientMessage::SetWeight { job, weight } => format!("gave job {} the weight {}", job.0, weight.get()),
        ClientMessage::CancelAnyJob { job, .. } => format!("cancelled job {}", job.0),
        ClientMessage::Shares { .. } => "asked for the shares of jobs".to_owned(),
        ClientMessage::Exchanges { .. } => "asked for the totals of exchanges".to_owned(),
        ClientMessage::Demand { .. } => "asked for the demand for workers".to_owned(),
        ClientMessage::Versions { .. } => "reported the versions of outputs that it knows or has received".to_owned(),
        ClientMessage::LetCallsFinish { tasks, .. } => {
            format!("lets calls finish after a failure, or the release of {}", pluralize(tasks.len(), "task"))
        }
        ClientMessage::LetWritesFinish { tasks, .. } => format!("lets {} finish", pluralize(tasks.len(), "write")),
        ClientMessage::StopCalls { job } => format!("stopped the unneeded calls of job {}", job.0),
        ClientMessage::FinishingWorkers { .. } => "asked which workers are finishing calls".to_owned(),
        ClientMessage::DeclareFunctions { kinds } => format!("declared {}", pluralize(kinds.len(), "function")),
        ClientMessage::DeclareBuild { build } => format!("runs build {:016x}", build.id.0),
        ClientMessage::Trace { .. } => "named the trace of its next tasks".to_owned(),
        ClientMessage::OfferResend { .. } => "offers to send its values again".to_owned(),
        ClientMessage::FireAndForget { tasks } => {
            format!("marked {} as fire-and-forget", pluralize(tasks.len(), "task"))
        }
    }
}

fn describe_base_client_message(message: &FromClient) -> String {
    match message {
        FromClient::OpenJob { name, .. } => format!("opened a job, {name}"),
        FromClient::Submit { job, tasks, .. } => {
            format!("submitted {} of job {}", pluralize(tasks.len(), "task"), job.0)
        }
        FromClient::Resume { job, name, .. } => format!("resumed job {}, {name}", job.0),
        FromClient::Restore { job, tasks, values, .. } => {
            let (tasks, values) = (pluralize(tasks.len(), "task"), pluralize(values.len(), "value"));
            format!("restored {tasks} and {values} of job {}", job.0)
        }
        FromClient::Keep { name, .. } => format!("wants {name} to be kept"),
        FromClient::Forget { name, .. } => format!("wants {name} to be forgotten"),
        FromClient::Jobs { .. } => "asked for the jobs".to_owned(),
        FromClient::Kept { name, .. } => format!("asked for {name}"),
        FromClient::Watch { tasks } => format!("watches {}", pluralize(tasks.len(), "task")),
        FromClient::Scattered { job, values } => format!("put {} into job {}", pluralize(values.len(), "value"), job.0),
        FromClient::Release { tasks } => format!("released {}", pluralize(tasks.len(), "result")),
        FromClient::WhoHas { .. } => "requested the holders of outputs".to_owned(),
        FromClient::Cancel { tasks } => format!("cancelled {}", pluralize(tasks.len(), "task")),
        FromClient::Retry { tasks, .. } => format!("wants {} to run again", pluralize(tasks.len(), "task")),
        FromClient::Query { query, .. } => format!("asked: {query:?}"),
        FromClient::CancelJob { job } => format!("cancelled job {}", job.0),
        FromClient::Explain { task, .. } => format!("asked about {task}"),
        FromClient::Replicate { tasks, copies, .. } => {
            format!("wants {} to be on {}", pluralize(tasks.len(), "output"), pluralize(*copies as usize, "worker"))
        }
        FromClient::Rebalance { .. } => "requested a rebalance".to_owned(),
        FromClient::Retire { workers, .. } => format!("wants {} to leave", pluralize(workers.len(), "worker")),
        FromClient::TaskStream { .. } => "asked for its task stream".to_owned(),
        FromClient::EndTaskStream => "ended its task stream".to_owned(),
        FromClient::ForTasks => "submits on behalf of tasks".to_owned(),
        FromClient::Labels { labels } => format!("introduced {}", pluralize(labels.len(), "label")),
        FromClient::Unreachable { task, .. } => format!("could not fetch {task}"),
    }
}

fn pluralize(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

/// Microseconds, shown as milliseconds.
struct Millis(u64);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03} ms", self.0 / 1000, self.0 % 1000)
    }
}

impl fmt::Display for Moment {
    /// Writes one line, and another for each message of the scheduler, without a line break at the end.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6}.{:06} s  {}", self.at.0 / 1_000_000, self.at.0 % 1_000_000, self.cause)?;
        if self.is_change {
            write!(f, "\n{:16}-> {}", "", self.state)?;
            if let Some((worker, attempt)) = &self.place {
                write!(f, " on {worker}, attempt {}", attempt.number())?;
            }
        } else {
            write!(f, "\n{:16}   still {}", "", self.state)?;
        }
        self.said.iter().try_for_each(|said| write!(f, "\n{:19}{said}", ""))
    }
}
