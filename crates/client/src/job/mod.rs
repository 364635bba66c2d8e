//! Client-side job state: the submitted tasks, their outcomes, and the outgoing message queue.
//!
//! Submitting never blocks. A task gets an index and is appended to the queue, which one async task drains. The
//! scheduler receives messages in queue order, so it sees a task's inputs before the task, and a release after the last
//! use.
//!
//! When the link is lost, [`connect`](crate::connect) reconnects to the current leader. The job is resumed there
//! (`resume`), and everything that may still be needed is resent (`replay_log`).
//!
//! Work that outlives the client is submitted as a separate job (`detach`), published from this job
//! (`persisted_tasks`), or marked as fire-and-forget (`fire_and_forget`). The protocol calls the tasks of detached jobs
//! and data sets *kept*.
//!
//! This module depends on `link` and `locked`, and on `node_client` for a helper task that acts as a client itself
//! (`cross_job_inputs`).

mod ancestors;
mod cross_job_inputs;
mod detach;
mod disconnect;
mod fair_share;
mod fetch;
mod finishing;
mod fire_and_forget;
mod function_names;
mod gather;
mod handle;
mod input_sets;
mod labels;
mod listeners;
mod permissions;
mod persisted_tasks;
mod queries;
mod registry_lookup;
mod replay_log;
mod requests;
mod resend;
mod resume;
mod retry;
mod scatter;
mod task_stream;
#[cfg(test)]
mod tests;
mod traces;
mod unawaited_failures;
mod versions;
mod warnings;
mod workers;
mod writer;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::{Arc, OnceLock, Weak};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;
use starling_core::fixed::FixedMap;
use starling_core::ids::{JobId, KindId, NodeId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, VersionLog};
use starling_core::share::Weight;
use starling_core::spec::TaskSpec;
use starling_core::wire::{ResultAt, SubmitError, ToClient, WorkerInfo};
use starling_remote::Actors;
use starling_runtime::mesh::{Access, Mesh};
use starling_runtime::slots::Slots;
use starling_runtime::task::{CallParts, ClientError, FutureStatus, Graph, GraphParts, Input, ResultSource, TaskDef};
use starling_runtime::value::Value;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::locked::{Locked, Notifications, Notifies};
use starling_link::LeaderRoute;

pub use self::ancestors::Ancestor;
pub(crate) use self::fetch::FutureOrigin;
pub(crate) use self::handle::ClientHandle;
pub use self::listeners::{CompletionListener, TaskCompletion};
pub(crate) use self::permissions::NO_JOB;
pub(crate) use self::persisted_tasks::PersistedResults;
pub use self::resend::ResendableValue;
pub(crate) use self::task_stream::PendingPage;
pub(crate) use self::unawaited_failures::FailureClaim;

use self::detach::PendingDetach;
use self::fire_and_forget::UnawaitedTask;
use self::labels::TaskLabels;
use self::listeners::RegisteredListener;
use self::persisted_tasks::PersistedTask;
use self::replay_log::ReplayLog;
use self::resend::ResendState;
use self::unawaited_failures::UnawaitedFailures;
use self::warnings::WarningListener;
use self::writer::Queued;

/// The maximum number of ids in one message.
const IDS_MAX: usize = 64 * 1024;
/// The maximum size of a call's arguments, in bytes. They go through the scheduler, so large values should be
/// scattered.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The lowest index of a task that was never sent. Such tasks are numbered downwards from the top of the range, which
/// real tasks never reach.
const FIRST_UNSENT_INDEX: u32 = 1 << 31;

/// A client's connection to a cluster. Its futures keep it alive.
pub struct JobClient {
    job: JobId,
    mesh: Mesh,
    actors: Actors,
    /// True if the mesh shuts down with the client.
    owns_mesh: bool,
    /// True if the client has only a viewer ticket.
    is_viewer: bool,
    /// The task functions that the current scheduler accepts from this client.
    kinds: RwLock<HashSet<KindId>>,
    state: Mutex<JobState>,
    /// Notified when there is something to send.
    queued: Arc<Notify>,
    /// Notified when a worker joins or leaves.
    workers_changed: Notify,
    /// Limits concurrent registry lookups of output locations.
    lookup_permits: Semaphore,
    /// A weak self-reference, for futures that must keep the client alive.
    weak_self: Weak<JobClient>,
    /// The tasks and nodes that end with the client.
    connection: OnceLock<Connection>,
    /// Receives warnings for the user.
    warning_listener: OnceLock<WarningListener>,
    /// Per-client state of the collections.
    slots: Slots,
}

/// The tasks and nodes that a client keeps alive.
pub(crate) struct Connection {
    /// The tasks that read and write the client's links.
    pub(crate) tasks: Vec<JoinHandle<()>>,
    /// The nodes of an embedded cluster.
    pub(crate) nodes: Option<Box<dyn EmbeddedNodes>>,
    /// The client's route to the leader.
    pub(crate) route: LeaderRoute,
}

/// The nodes of an embedded cluster, which end with its client.
pub trait EmbeddedNodes: Any + Send + Sync {
    /// Shuts the nodes down gracefully. Called after the client has disconnected.
    fn leave(&self) -> BoxFuture<'_, ()>;

    /// Starts one more worker. `None` if this cluster has a fixed size.
    fn start_worker(&self, _name: String) -> Option<BoxFuture<'_, Result<(), String>>> {
        None
    }
}

#[derive(Default)]
struct JobState {
    /// The index of the next task.
    next: u32,
    /// The number of tasks that were never sent.
    unsent: u32,
    queue: VecDeque<Queued>,
    /// A message that bypasses the queue.
    urgent: Option<ClientMessage>,
    /// The weight that the program has set.
    weight: Option<Weight>,
    /// True once the scheduler was asked to let calls finish.
    lets_calls_finish: bool,
    /// The tasks that were named as writes, until the replay log drops them.
    writes: BTreeSet<u32>,
    tasks: FixedMap<u32, TaskEntry>,
    /// The listeners for tasks that have not ended.
    listeners: FixedMap<u32, RegisteredListener>,
    /// The ids of submitted functions, by the addresses of their definitions. Computing an id takes as long as the rest
    /// of a submission.
    kinds: FixedMap<usize, KindId>,
    labels: TaskLabels,
    last_span: traces::LastSpan,
    /// The scheduler has accepted all tasks below this index.
    accepted: u32,
    /// All tasks below this index were sent.
    sent: u32,
    replay_log: ReplayLog,
    versions: VersionLog,
    /// The tasks that the client has failed itself, until the scheduler does too. Their new outputs are ignored.
    conflicts: BTreeSet<u32>,
    /// The cancelled tasks that have not ended yet.
    cancelled: BTreeSet<u32>,
    /// The unfinished fire-and-forget tasks.
    fire_and_forget_tasks: BTreeMap<u32, UnawaitedTask>,
    unawaited_failures: UnawaitedFailures,
    /// The tasks being retried, with the tokens of the retry requests. Until a request is acknowledged, failures of its
    /// tasks are stale.
    retrying: BTreeMap<u32, u64>,
    /// The tasks that a restart has dropped from the cluster, and whose futures still exist.
    forgotten: BTreeSet<u32>,
    /// The tokens of the unacknowledged batches that restore the job.
    restoring: BTreeSet<u64>,
    /// The unacknowledged submissions, by token. The value is the index after the last task.
    submissions: BTreeMap<u64, u32>,
    next_token: u64,
    accept_waiters: Vec<(u32, oneshot::Sender<()>)>,
    /// The pending requests, by token.
    pending_requests: BTreeMap<u64, PendingRequest>,
    /// The detached jobs that the cluster has not recorded yet.
    detaching: Vec<PendingDetach>,
    /// The tokens of the unacknowledged batches of rejected detached jobs.
    rejected_tokens: BTreeSet<u64>,
    /// The persisted tasks whose outcome this client waits for, of any job.
    watched: FixedMap<TaskId, PersistedTask>,
    workers: BTreeMap<WorkerId, WorkerInfo>,
    /// The nodes whose workers have disconnected. A worker may return while its node is still in the mesh.
    missing_nodes: BTreeSet<NodeId>,
    next_scatter: usize,
    resending: ResendState,
    /// The notifications to send once the lock is free.
    notifications: Notifications,
    /// The reason, once no scheduler can be found.
    lost: Option<String>,
}

/// A request that is waiting for its reply.
struct PendingRequest {
    message: ClientMessage,
    answer: oneshot::Sender<ClientReply>,
}

/// A task whose outcome is wanted.
#[derive(Default)]
struct TaskEntry {
    /// The error is boxed, because it is large, and there may be millions of entries.
    outcome: Option<Result<ResultAt, Box<ClientError>>>,
    waiters: Vec<oneshot::Sender<()>>,
}

impl JobClient {
    pub(crate) fn new(
        job: JobId,
        mesh: Mesh,
        actors: Actors,
        kinds: HashSet<KindId>,
        owns_mesh: bool,
    ) -> Arc<JobClient> {
        Arc::new_cyclic(|weak_self| JobClient {
            job,
            is_viewer: mesh.access() == Access::Viewer,
            mesh,
            actors,
            owns_mesh,
            kinds: RwLock::new(kinds),
            state: Mutex::default(),
            queued: Arc::default(),
            workers_changed: Notify::new(),
            lookup_permits: Semaphore::new(registry_lookup::CONCURRENT_LOOKUPS_MAX),
            weak_self: weak_self.clone(),
            connection: OnceLock::new(),
            warning_listener: OnceLock::new(),
            slots: Slots::default(),
        })
    }

    /// Stores the tasks and nodes that end with the client. Called once.
    pub(crate) fn set_connection(&self, connection: Connection) {
        // An error would drop the second value at once, but no caller passes one.
        let _ = self.connection.set(connection);
    }

    pub(crate) fn actors(&self) -> &Actors {
        &self.actors
    }

    pub(crate) fn slots(&self) -> &Slots {
        &self.slots
    }

    pub(crate) fn embedded(&self) -> Option<&dyn EmbeddedNodes> {
        self.connection.get()?.nodes.as_deref()
    }

    pub(crate) fn route(&self) -> Option<LeaderRoute> {
        self.connection.get().map(|connection| connection.route.clone())
    }

    pub(crate) fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// The id of the client's job.
    pub fn job(&self) -> JobId {
        self.job
    }

    pub(crate) fn owns_mesh(&self) -> bool {
        self.owns_mesh
    }

    /// True if no scheduler can be found any more.
    pub(crate) fn is_lost(&self) -> bool {
        self.lock().lost.is_some()
    }

    /// True if the client has a scheduler, and is not close to running out of task indices.
    pub fn is_usable(&self) -> bool {
        let state = self.lock();
        state.lost.is_none() && state.next < FIRST_UNSENT_INDEX / 2
    }

    /// The number of submitted tasks, and whether the scheduler has accepted them all.
    pub(crate) fn submitted(&self) -> (u32, bool) {
        let state = self.lock();
        let is_waiting = state.queue.iter().any(|queued| matches!(queued, Queued::Task(_)));
        (state.next, !is_waiting && state.submissions.is_empty())
    }

    fn lock(&self) -> Locked<'_, JobState> {
        Locked::new(&self.state)
    }

    /// Queues a call and returns the task's id. `priority` is for calls without one. A call that cannot be sent gets an
    /// id as well, and fails.
    pub(crate) fn submit(&self, mut parts: CallParts, priority: i32) -> TaskId {
        if !parts.has_priority {
            parts.options.priority = priority;
        }
        let mut state = self.lock_for_submission();
        let (inputs, kind) = match self.validate_call(&mut state, &parts) {
            Ok(checked) => checked,
            Err(error) => return TaskId::new(self.job, state.fail_unsent(error)),
        };
        let task = TaskId::new(self.job, state.next_index());
        let spec = TaskSpec { task, kind, payload: parts.payload.into(), inputs, options: parts.options };
        state.queue.push_back(Queued::Task(spec));
        drop(state);
        self.queued.notify_one();
        task
    }

    /// Submits a graph as a whole, and returns the ids of the `wanted` tasks in order. `priority` is for calls without
    /// one. On an error nothing is submitted.
    pub(crate) fn submit_graph(
        &self,
        graph: Graph,
        wanted: &[String],
        priority: i32,
    ) -> Result<Vec<TaskId>, ClientError> {
        // The futures must outlive the lock guard, because dropping the last clone of one acquires the lock.
        let GraphParts { graph, defs, labels, with_priority, futures } = graph.into_parts();
        self.check_kinds(&defs)?;
        if let Some(foreign) = futures.iter().find(|future| !future.is_of(self)) {
            return Err(foreign.foreign_error());
        }
        let mut state = self.lock_for_submission();
        state.check_not_lost()?;
        if let Some(error) = futures.iter().find_map(|future| state.unsent_failure(future.task())) {
            return Err(error);
        }
        let mut lowered = graph.lower(self.job, state.next)?;
        let id_of = |name: &String| lowered.ids.get(name).copied().ok_or_else(|| ClientError::NoSuchKey(name.clone()));
        let ids = wanted.iter().map(id_of).collect::<Result<Vec<_>, _>>()?;
        let is_wanted: HashSet<TaskId> = ids.iter().copied().collect();
        let has_priority: HashSet<TaskId> =
            with_priority.iter().filter_map(|name| lowered.ids.get(name).copied()).collect();
        // A graph may be sent in several batches, and the scheduler drops unneeded tasks. So all tasks are marked as
        // wanted until the last batch is sent, and then the intermediate tasks are released.
        let mut intermediate = Vec::new();
        state.labels.add_to(&mut lowered.tasks, labels);
        for spec in &mut lowered.tasks {
            spec.options.wanted = true;
            if !is_wanted.contains(&spec.task) {
                intermediate.push(spec.task);
            }
            if !has_priority.contains(&spec.task) {
                spec.options.priority = priority;
            }
        }
        state.tasks.extend(is_wanted.iter().map(|task| (task.index, TaskEntry::default())));
        state.next += lowered.tasks.len() as u32;
        state.queue.extend(lowered.tasks.into_iter().map(Queued::Task));
        state.queue.extend(intermediate.into_iter().map(Queued::Release));
        drop(state);
        self.queued.notify_one();
        Ok(ids)
    }

    /// Checks whether a call can be sent. Returns the indices of its inputs and the id of its label or function.
    fn validate_call(
        &self,
        state: &mut JobState,
        parts: &CallParts,
    ) -> Result<(SmallVec<u32, 3>, KindId), ClientError> {
        let input_index = |input: &Input| match input {
            Input::Key(name, _) => Err(ClientError::KeyOutsideGraph(name.clone())),
            Input::Future(future) if future.is_of(self) => {
                state.argument_error(future.task()).map_or(Ok(future.task().index), Err)
            }
            Input::Future(future) if future.is_kept_for(self) => {
                self.copy_task_for(state, future.task(), parts.options.priority)
            }
            Input::Future(future) => Err(future.foreign_error()),
            Input::Delayed(_) => Err(ClientError::DelayedOutsideGraph(parts.def.name.to_owned())),
        };
        let inputs = parts.inputs.iter().map(input_index).collect::<Result<_, _>>()?;
        state.check_not_lost()?;
        let kind = self.known_kind(state, parts.def)?;
        if parts.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(ClientError::TooLarge { name: parts.def.name, nbytes: parts.payload.len() });
        }
        Ok((inputs, state.labels.kind_of(kind, parts.label.as_deref())))
    }

    /// The id of a function. Fails if the cluster does not have the function.
    fn known_kind(&self, state: &mut JobState, def: &'static TaskDef) -> Result<KindId, ClientError> {
        let address = std::ptr::from_ref(def).addr();
        if let Some(kind) = state.kinds.get(&address) {
            return Ok(*kind);
        }
        self.check_kinds(&[def])?;
        let kind = def.kind();
        state.kinds.insert(address, kind);
        Ok(kind)
    }

    /// Replaces the known functions with those of a new scheduler, which may run a different release.
    pub(crate) fn set_kinds(&self, kinds: HashSet<KindId>) {
        let mut state = self.lock();
        state.kinds.clear();
        *self.kinds.write() = kinds;
    }

    /// True if calls of this function can be submitted.
    pub(crate) fn has_kind(&self, kind: KindId) -> bool {
        self.kinds.read().contains(&kind)
    }

    /// Fails unless this client can submit calls of these functions.
    pub(crate) fn check_kinds(&self, defs: &[&'static TaskDef]) -> Result<(), ClientError> {
        self.check_not_viewer(defs.first().map_or("submit", |def| def.name))?;
        let kinds = self.kinds.read();
        let unknown = defs.iter().filter(|def| !kinds.contains(&def.kind()));
        let unknown: Vec<_> = unknown.map(|def| def.info()).collect();
        if unknown.is_empty() { Ok(()) } else { Err(ClientError::Rejected(SubmitError::UnknownKinds(unknown))) }
    }

    /// Creates a failed task for a call that could not be sent, and returns its id.
    pub(crate) fn fail(&self, error: ClientError) -> TaskId {
        TaskId::new(self.job, self.lock().fail_unsent(error))
    }

    /// The error of a task that was never sent. `None` if the task was sent.
    fn unsent_failure_of(&self, task: TaskId) -> Option<ClientError> {
        self.lock().unsent_failure(task)
    }

    fn scheduler_lost(&self) -> ClientError {
        ClientError::SchedulerLost(self.lock().lost.clone().unwrap_or_else(|| "the link is closed".into()))
    }

    /// Handles messages of the scheduler.
    pub(crate) fn handle(&self, messages: Vec<impl Into<ClientReply>>) {
        let mut rejected = None;
        let mut warnings = Vec::new();
        let mut have_workers_changed = false;
        let mut state = self.lock();
        for reply in messages.into_iter().map(Into::into) {
            let message = match reply {
                ClientReply::Base(message) => message,
                ClientReply::Shares { token, .. }
                | ClientReply::Demand { token, .. }
                | ClientReply::Exchanges { token, .. }
                | ClientReply::FinishingWorkers { token, .. }
                | ClientReply::Explained { token, .. } => {
                    state.answer(token, reply);
                    continue;
                }
                ClientReply::NewFunctions { kinds } => {
                    self.kinds.write().extend(kinds);
                    continue;
                }
                ClientReply::Version(update) => {
                    state.on_version_update(self.job, update);
                    continue;
                }
                ClientReply::Warning { text } => {
                    warnings.push(text);
                    continue;
                }
            };
            match message {
                ToClient::Finished { task, .. } | ToClient::Recomputing { task }
                    if task.job == self.job && state.conflicts.contains(&task.index) => {}
                ToClient::Finished { task, result, .. } => {
                    state.settle_watched(task, &Ok(result.clone()));
                    if task.job == self.job {
                        state.settle(task.index, Ok(result));
                    }
                }
                ToClient::Failed { task, failure } => {
                    let is_unknown_watch = state.is_unknown_watch(&failure);
                    let is_stale = state.retrying.contains_key(&task.index);
                    let outcome = Err(state.resending.error_of(function_names::name_in_failure(failure), self.job));
                    state.settle_watched(task, &outcome);
                    if task.job == self.job && !is_unknown_watch && !is_stale {
                        state.conflicts.remove(&task.index);
                        state.settle(task.index, outcome);
                    }
                }
                ToClient::Recomputing { task } => {
                    state.watched.get_mut(&task).into_iter().for_each(|watched| watched.entry.outcome = None);
                    let is_forgotten = state.forgotten.contains(&task.index);
                    if let Some(entry) =
                        state.tasks.get_mut(&task.index).filter(|_| task.job == self.job && !is_forgotten)
                    {
                        entry.outcome = None;
                    }
                    if task.job == self.job {
                        self.resend(&mut state, task);
                    }
                }
                ToClient::JobOpened { token, job, .. } => state.on_detached_opened(token, job),
                ToClient::Accepted { token } => {
                    state.on_detached_accepted(token);
                    state.accept(token);
                }
                ToClient::Rejected { token, error } => {
                    if let Some(error) = state.on_detached_rejected(token, error) {
                        rejected = Some(format!("it refused a submission: {error}"));
                        state.reject(token, &ClientError::Rejected(error));
                    }
                }
                ToClient::Done { token, ref problem, .. } if state.on_detached_persisted(token, problem) => {}
                ToClient::WhoHas { token, .. }
                | ToClient::Explained { token, .. }
                | ToClient::Report { token, .. }
                | ToClient::Jobs { token, .. }
                | ToClient::Kept { token, .. }
                | ToClient::TaskStream { token, .. }
                | ToClient::Done { token, .. } => {
                    state.finish_retry(token);
                    state.answer(token, message.into());
                }
                ToClient::Worker { worker, info } => {
                    state.missing_nodes.remove(&info.node);
                    state.workers.insert(worker, info);
                    have_workers_changed = true;
                }
                ToClient::WorkerGone { worker } => {
                    if let Some(WorkerInfo { node, .. }) = state.workers.remove(&worker)
                        && state.workers.values().all(|info| info.node != node)
                    {
                        state.missing_nodes.insert(node);
                    }
                    have_workers_changed = true;
                }
            }
        }
        let is_any_queued = !state.queue.is_empty();
        drop(state);
        warnings.iter().for_each(|text| self.warn(text));
        if have_workers_changed {
            self.workers_changed.notify_waiters();
        }
        // The queue may have waited for one of these messages.
        if is_any_queued {
            self.queued.notify_one();
        }
        // Submissions are validated before they are sent, and never exceed the limit. So a rejection is a bug in
        // Starling, and leaves all later task indices out of sequence.
        if let Some(reason) = rejected {
            self.fail_all(&reason);
        }
    }

    /// Fails everything that is unfinished, because no scheduler can be found.
    pub fn fail_all(&self, reason: &str) {
        let mut state = self.lock();
        // Keep the first reason, since later errors are its consequences.
        state.lost.get_or_insert_with(|| reason.to_owned());
        state.queue.clear();
        let unanswered = (std::mem::take(&mut state.pending_requests), std::mem::take(&mut state.accept_waiters));
        state.notifications.drop_later(unanswered);
        state.replay_log = ReplayLog::default();
        state.fire_and_forget_tasks.clear();
        state.retrying.clear();
        let error = ClientError::SchedulerLost(reason.to_owned());
        state.fail_pending_detaches(&error);
        state.fail_watched(&error);
        let pending: Vec<u32> =
            state.tasks.iter().filter(|(_, entry)| entry.outcome.is_none()).map(|(&index, _)| index).collect();
        for index in pending {
            state.settle(index, Err(error.clone()));
        }
        drop(state);
        self.workers_changed.notify_waiters();
        self.queued.notify_one();
    }
}

impl TaskEntry {
    fn settle(&mut self, outcome: Result<ResultAt, ClientError>, notifications: &mut Notifications) {
        self.outcome = Some(outcome.map_err(Box::new));
        notifications.wake(self.waiters.drain(..));
    }
}

impl Notifies for JobState {
    fn notifications(&mut self) -> &mut Notifications {
        &mut self.notifications
    }
}

impl JobState {
    fn check_not_lost(&self) -> Result<(), ClientError> {
        self.lost.as_ref().map_or(Ok(()), |lost| Err(ClientError::SchedulerLost(lost.clone())))
    }

    fn answer(&mut self, token: u64, reply: ClientReply) {
        if let Some(pending) = self.pending_requests.remove(&token) {
            self.notifications.answer(pending.answer, reply);
        }
    }

    fn next_index(&mut self) -> u32 {
        let index = self.next;
        self.next += 1;
        self.tasks.insert(index, TaskEntry::default());
        index
    }

    fn next_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Creates a failed entry for a task that is never sent. Returns its index.
    fn fail_unsent(&mut self, error: ClientError) -> u32 {
        self.unsent += 1;
        let index = u32::MAX - self.unsent;
        self.tasks.insert(index, TaskEntry { outcome: Some(Err(Box::new(error))), waiters: Vec::new() });
        index
    }

    /// The error of a task that was never sent. `None` if the task was sent.
    fn unsent_failure(&self, task: TaskId) -> Option<ClientError> {
        if task.index < FIRST_UNSENT_INDEX {
            return None;
        }
        self.tasks.get(&task.index)?.outcome.as_ref()?.as_ref().err().map(|error| (**error).clone())
    }

    fn settle(&mut self, index: u32, outcome: Result<ResultAt, ClientError>) {
        // If there is no entry, nobody holds the future, and the release is queued already.
        self.cancelled.remove(&index);
        if self.forgotten.contains(&index) {
            return;
        }
        self.notify_listener(index, &outcome);
        self.finish_fire_and_forget(index, &outcome);
        if let Some(entry) = self.tasks.get_mut(&index) {
            entry.settle(outcome, &mut self.notifications);
        }
    }

    fn accept(&mut self, token: u64) {
        if self.restoring.remove(&token) && self.restoring.is_empty() {
            // The scheduler knows all messages that were sent before, whether they had been accepted or not.
            self.submissions.clear();
            return self.accept_below(self.replay_log.end());
        }
        if let Some(end) = self.submissions.remove(&token) {
            self.accept_below(end);
        }
    }

    fn accept_below(&mut self, end: u32) {
        self.accepted = self.accepted.max(end);
        let accepted = self.accepted;
        let (done, waiting): (Vec<_>, Vec<_>) = self.accept_waiters.drain(..).partition(|(index, _)| *index < accepted);
        self.accept_waiters = waiting;
        self.notifications.wake(done.into_iter().map(|(_, waiter)| waiter));
    }

    /// Fails every task of a refused submission.
    fn reject(&mut self, token: u64, error: &ClientError) {
        let Some(&end) = self.submissions.get(&token) else { return };
        let start =
            self.submissions.range(..token).next_back().map_or(self.accepted, |(_, &previous_end)| previous_end);
        for index in start..end {
            self.settle(index, Err(error.clone()));
        }
        self.accept(token);
    }
}

impl ResultSource for JobClient {
    fn release(&self, task: TaskId) {
        let mut state = self.lock();
        if state.keeps_running(task.index) || !state.release_task(task) {
            return;
        }
        drop(state);
        self.queued.notify_one();
    }

    fn status(&self, task: TaskId) -> FutureStatus {
        let state = self.lock();
        let outcome = state.tasks.get(&task.index).and_then(|entry| entry.outcome.as_ref());
        FutureStatus::of(outcome.map(|outcome| outcome.as_ref().map_err(AsRef::as_ref)))
    }

    fn at_hand(&self, task: TaskId) -> Option<Value> {
        let generation = self.generation();
        let value = match self.lock().tasks.get(&task.index)?.outcome.as_ref()? {
            Ok(ResultAt::Inline(bytes)) => fetch::decode_inline(task, bytes).ok(),
            _ => None,
        };
        value.filter(|_| self.receive_all(generation, [task]))
    }

    fn cancel(&self, task: TaskId) {
        self.cancel_tasks([task]);
    }

    fn result(&self, task: TaskId) -> BoxFuture<'static, Result<Value, ClientError>> {
        let Some(client) = self.weak_self.upgrade() else { return client_closed() };
        async move {
            loop {
                let generation = client.generation();
                let value = client.fetch(FutureOrigin::Own, task).await?;
                if client.receive_all(generation, [task]) {
                    return Ok(value);
                }
            }
        }
        .boxed()
    }

    fn finished(&self, task: TaskId) -> BoxFuture<'static, Result<(), ClientError>> {
        let Some(client) = self.weak_self.upgrade() else { return client_closed() };
        async move { client.wait_for_outcome(FutureOrigin::Own, task).await.map(drop) }.boxed()
    }

    fn accepted(&self, task: TaskId) -> BoxFuture<'static, Result<(), ClientError>> {
        let Some(client) = self.weak_self.upgrade() else { return client_closed() };
        async move {
            let waiting = {
                let mut state = client.lock();
                match state.tasks.get(&task.index).and_then(|entry| entry.outcome.as_ref()) {
                    Some(Err(error)) => return Err((**error).clone()),
                    Some(Ok(_)) => return Ok(()),
                    None if task.index < state.accepted => return Ok(()),
                    None => {}
                }
                let (waiter, waiting) = oneshot::channel();
                state.accept_waiters.push((task.index, waiter));
                waiting
            };
            // This returns when the task is accepted, or when the link is lost.
            let _ = waiting.await;
            let state = client.lock();
            match state.tasks.get(&task.index).and_then(|entry| entry.outcome.as_ref()) {
                Some(Err(error)) => Err((**error).clone()),
                _ => Ok(()),
            }
        }
        .boxed()
    }
}

/// The error for callers that find the client about to be dropped.
fn client_closed<T: Send + 'static>() -> BoxFuture<'static, Result<T, ClientError>> {
    std::future::ready(Err(ClientError::SchedulerLost("the client is closed".into()))).boxed()
}

impl Drop for JobClient {
    fn drop(&mut self) {
        let connection = self.connection.take();
        connection.iter().flat_map(|connection| &connection.tasks).for_each(JoinHandle::abort);
        match connection {
            // The mesh has another owner, or is closed already.
            _ if !self.owns_mesh || self.mesh.is_closed() => {}
            Some(connection) if connection.nodes.is_none() => {
                disconnect::disconnect(self.mesh.clone(), &connection.route.runtime);
            }
            // No other process needs to be notified.
            _ => self.mesh.close(),
        }
    }
}
