//! The worker state machine. It decides what is fetched from which peer, and which assigned task runs next.
//!
//! The machine never sees a value and performs no I/O. Its caller performs the effects in order, and returns an event
//! for each fetch and each execution.
//!
//! ```text
//!  an assignment:  waiting --> ready --> executing --> finished or failed (and removed)
//!                     |          |           |
//!                     |          |           +--- cancelled: its thread is signalled, and its result is dropped;
//!                     |          |           |    timed out: it is abandoned; not started yet: it is ready again
//!                     +----------+--- cancelled, stolen, or an input has no holder: removed
//!
//!  an input:       fetch --> flight --> memory --> (freed)
//!                    ^         |
//!                    +---------+ not found: try the next holder, then the nodes in the registry
//! ```
//!
//! **Send-ahead.** A task may depend on an input that is also assigned to this worker. It waits for that input as for
//! any other, even if no peer holds it. If the input's assignment ends without an output, its dependents are handed
//! back to the scheduler, unless a peer can supply the input.
//!
//! **Replicas.** The scheduler knows every output in this worker's store. The worker reports each one on arrival
//! (`Finished` if computed, `Replica` if fetched), and all of them when it registers. An output is dropped when the
//! scheduler frees it, but not while a local assignment needs it, nor while a fetch or execution may still write it. An
//! output that arrives after its assignment was removed is dropped without a report. A replica that the scheduler
//! requested ([`ToWorker::Acquire`]) is always kept and reported.
//!
//! **Parts.** A task may read one part (a shuffle partition) of an input. Only that part is then fetched, under its own
//! key, unless the whole output is here, is assigned here, or has this worker among its holders. Parts are invisible to
//! the scheduler. A fetched part is not a replica, and is dropped with the last assignment that needs it. A missing
//! part is reported as the whole output.
//!
//! **Slots.** A task occupies a slot from its dispatch to the executor until it ends, except while it is suspended. A
//! cancelled task keeps its slot and resources until its thread returns, and the worker reports the number of such
//! slots ([`FromWorker::Stopping`]). Without resources, it loses its slot after a few seconds. A task that timed out
//! keeps neither, because its thread may never return. The result of a cancelled task is never used: if the task is
//! needed again, it runs again.
//!
//! **Failover.** If the connection to the scheduler is lost, outputs stay and running tasks continue. All other
//! requests are dropped, because the next scheduler, or the same one after a reconnect, does not know them. Fetches in
//! flight become stale: their data is dropped, unless it replaced an output that stays, and nothing with the same id is
//! fetched or run until they end. The worker reports nothing until it has registered again. It then first sends an
//! inventory ([`FromWorker::Inventory`]) of its outputs and running tasks, with their attempts. Tasks that finished in
//! the meantime count as outputs. Tasks that failed or timed out are omitted, and the scheduler assigns them again.
//! Running tasks become assignments of the new scheduler.
//!
//! - `scheduler_messages`: the handlers; `failover`: reconnecting; `hand_back`: draining and lost inputs.
//! - `inputs`: dependency tracking; `fetch`: transfers from peers; `registry_lookup`: publishing and finding outputs;
//!   `pins`: outputs that are bound to this worker; `shuffle_reads`: memory for the parts of a task;
//!   `input_sets`: the members of the sets that tasks name;
//!   `stale_outputs`: fingerprints, and outputs that have changed.
//! - `ready`: the ready queue; `execute`: running tasks; `limits`: timeouts, resources and memory;
//!   `allocations`: cores and devices.
//! - `invariants`: the checks that hold between events.

mod allocations;
mod execute;
mod failover;
mod fetch;
mod finishing;
mod hand_back;
mod input_sets;
mod inputs;
mod invariants;
mod limits;
mod pins;
mod ready;
mod registry_lookup;
mod scheduler_messages;
mod shuffle_reads;
mod stale_outputs;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::failure::FailureCause;
use crate::fixed::FixedMap;
use crate::ids::{Attempt, KindId, NodeId, TaskId, Time, WorkerId};
use crate::protocol::{AllowedCall, WorkerEffects, WorkerEvent, WorkerOrder};
use crate::registry::Holding;
use crate::spec::{PartOf, Requirements, Resources};
use crate::wire::{FromWorker, PinKind, Priority, ToWorker, WorkerStatus};

use self::allocations::Allocations;
pub use self::execute::HANDED_OUT_PER_THREAD_MAX;
use self::execute::{DispatchBudget, RunningTask};
use self::failover::discard_scheduler_messages;
use self::fetch::{FetchBatch, PeerWorker};
use self::input_sets::InputSets;
use self::inputs::{MissingInput, StoredOutput, ValueInfo};
use self::limits::{ResourcesInUse, StatusReports};
pub use self::pins::PinChange;
use self::ready::{ReadyEntry, ReadyTasks};
use self::registry_lookup::RegistryLookup;
use self::shuffle_reads::ShuffleReads;
use self::stale_outputs::StaleOutputs;

/// An event of the worker's own node.
#[derive(Clone, Debug)]
pub enum Event {
    /// A fetch has ended. Fetched outputs are in the store.
    Fetched {
        /// The worker that was asked.
        from: WorkerId,
        /// For each task the size of the fetched output in bytes; `None` if that worker did not have it.
        outcome: Vec<(TaskId, Option<u64>)>,
    },
    /// The store cannot hold an output that is being fetched. Sent before the fetch has ended.
    NoRoom {
        /// The task whose output it is.
        task: TaskId,
        /// The store's message.
        message: String,
    },
    /// A registry lookup ([`Effect::Seek`]) has completed.
    Sought {
        /// The task whose output it is.
        task: TaskId,
        /// The output's size in bytes; `None` if it was not found.
        nbytes: Option<u64>,
    },
    /// An execution has ended. Its result is in the store already.
    Executed {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
        /// The run time, in microseconds.
        run_us: u64,
        /// The result.
        outcome: Outcome,
    },
    /// A client has put a value into this worker's store, and is about to report it to the scheduler
    /// ([`FromClient::Scattered`](crate::wire::FromClient::Scattered)).
    Stored {
        /// The id that the client gave the value.
        task: TaskId,
        /// The value's size in bytes.
        nbytes: u64,
    },
    /// The link to the scheduler is lost. Tasks that have not started are dropped, outputs stay, and running tasks
    /// continue.
    SchedulerLost,
    /// A link to a scheduler is open. Sent before any message that comes over it.
    Registered,
    /// Some time has passed. Sent about every [`TICK_US`] microseconds.
    Tick,
    /// A running task waits for tasks that it has submitted, so another one may run beside it.
    Suspended {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// A suspended task runs again.
    Resumed {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// The answer to [`Effect::TakeBack`] and [`Effect::Cancel`].
    TakenBack {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
        /// The execution, if it had not started and never will; `None` if it had started, and will end with
        /// [`Event::Executed`].
        execution: Option<Execution>,
    },
    /// A report on this node's memory. A paused worker starts nothing.
    Status(WorkerStatus),
    /// The node was asked to leave. The worker notifies the scheduler, which moves its data first.
    LeaveWanted,
}

/// The attempt of a value that no task has computed.
const SCATTERED: Attempt = Attempt(0);

/// The time between two [`Event::Tick`]s, in microseconds.
pub const TICK_US: u64 = 20_000;

/// The result of an execution.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The output is in the store.
    Stored {
        /// The output's size in bytes.
        nbytes: u64,
        /// The encoded output, if it was asked for and is small.
        inline: Option<Bytes>,
    },
    /// There is no output.
    Failed {
        /// The function's name.
        name: String,
        /// The reason.
        cause: FailureCause,
    },
}

/// An action that the worker wants its caller to perform, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Sends a message to the scheduler.
    ToScheduler(FromWorker),
    /// Sends a message to the scheduler within a few milliseconds, together with later ones. The order of messages is
    /// kept.
    ToSchedulerSoon(FromWorker),
    /// Fetches outputs from another worker into the store. Answered by [`Event::Fetched`].
    Fetch {
        /// The worker to ask.
        from: WorkerId,
        /// That worker's node.
        node: NodeId,
        /// The outputs to ask for.
        tasks: Vec<TaskId>,
    },
    /// Runs a task on a thread. Answered by [`Event::Executed`]. A thread is free, or will be soon if
    /// [`Worker::run_ahead`] is set.
    Execute(Execution),
    /// Drops an output from the store.
    Free {
        /// The task whose output it is.
        task: TaskId,
    },
    /// Recalls a task that has not started. Always answered by [`Event::TakenBack`].
    TakeBack {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Cancels a task: takes it back if it has not started, otherwise signals its thread to stop and drops the result.
    /// Answered immediately by [`Event::TakenBack`], and by [`Event::Executed`] with a failure when the thread returns.
    /// If the task has just finished and its output may be in the store, [`Event::Executed`] reports that output
    /// instead.
    Cancel {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Abandons a task that timed out. Its thread no longer counts, whatever it still does, and its result is dropped.
    /// Answered immediately by [`Event::Executed`] with a failure. If the task has just finished and its output may be
    /// in the store, the event reports that output instead.
    Abandon {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Lets the node leave, as the scheduler allows: no data would be lost.
    Leave,
    /// A registry lookup: tries the nodes that the registry lists for an output, in turn, and fetches it into the
    /// store. Answered by [`Event::Sought`]. The output of another attempt must not be accepted.
    Seek {
        /// The task whose output, or part of an output, is wanted.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Lists an output in the registry for other nodes, until it is freed.
    List {
        /// The task whose output it is.
        task: TaskId,
        /// The output's description in the registry.
        holding: Holding,
    },
    /// Removes an output from the registry.
    Unlist {
        /// The task whose output it is.
        task: TaskId,
    },
}

/// A task whose inputs are all in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Execution {
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: Attempt,
    /// The function to run.
    pub kind: KindId,
    /// The encoded arguments.
    pub payload: Bytes,
    /// The outputs that are arguments. The payload refers to them by position. Each is in the store, as a whole or as
    /// the part that the task takes.
    pub inputs: SmallVec<TaskId, 3>,
    /// The part that the task takes of its inputs. Of an input that is here as a whole, the task reads only that part.
    pub part: Option<PartOf>,
    /// True if a small result shall be encoded as well.
    pub inline_result: bool,
    /// The user's priority of the task. Tasks that it submits itself go before it.
    pub user_priority: i32,
}

/// The settings of a worker.
#[derive(Clone, Debug)]
pub struct Config {
    /// The worker's node.
    pub node: NodeId,
    /// The number of tasks that run concurrently, at least 1.
    pub nthreads: u32,
    /// The maximum number of fetches at a time, over all peers.
    pub fetches_max: usize,
    /// The maximum number of bytes that one fetch asks for. A single larger output is fetched too.
    pub fetch_bytes_max: u64,
    /// The worker's abstract resources.
    pub resources: Resources,
}

/// A task that the scheduler has given to this worker.
#[derive(Debug)]
struct AssignedTask {
    attempt: Attempt,
    /// Distinguishes this assignment from earlier ones of the same task.
    serial: u64,
    kind: KindId,
    /// The encoded arguments, until the task starts.
    payload: Bytes,
    inputs: SmallVec<TaskId, 3>,
    priority: Priority,
    inline_result: bool,
    may_be_told_late: bool,
    timeout_ms: u32,
    requirements: Option<Arc<Requirements>>,
    part: Option<PartOf>,
    /// The step that runs, once a fused task has reported one.
    step: Option<u32>,
    state: AssignedState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AssignedState {
    /// This many inputs are missing. A stale fetch or execution with the task's own id counts as one. It is 0 only
    /// within an event.
    Waiting { missing: u32 },
    /// The task may run. All and only such tasks have a valid entry in `ready` or `constrained`.
    Ready,
    /// The task was dispatched to the executor.
    Executing,
}

/// The worker state machine. See the [module documentation](self).
#[derive(Debug)]
pub struct Worker {
    config: Config,
    /// This worker's id at the scheduler, once the scheduler has named it.
    own_id: Option<WorkerId>,
    /// The other workers.
    peers: BTreeMap<WorkerId, PeerWorker>,
    /// The fetches in progress, at most one from each worker.
    batches: BTreeMap<WorkerId, FetchBatch>,
    /// The peers with something to fetch and no fetch in flight, each with the priority of its most urgent output.
    fetchable_peers: BTreeSet<(Priority, WorkerId)>,
    /// True if the registry is searched for inputs that the known holders do not have.
    uses_registry: bool,
    /// The inputs that wait for a registry lookup. Entries may be stale.
    pending_lookups: BTreeSet<TaskId>,
    /// The registry lookups in progress.
    lookups: BTreeMap<TaskId, RegistryLookup>,
    assignments: FixedMap<TaskId, AssignedTask>,
    /// The outputs and parts of outputs in the store.
    memory: FixedMap<TaskId, StoredOutput>,
    /// The pinned outputs, each with the attempt that created its state.
    pins: BTreeMap<TaskId, (Attempt, PinKind)>,
    stale_outputs: StaleOutputs,
    /// The missing inputs of assignments, and outputs that are being fetched.
    missing: FixedMap<TaskId, MissingInput>,
    shuffle_reads: ShuffleReads,
    input_sets: InputSets,
    ready: ReadyTasks,
    /// The ready tasks that wait for a resource which a running task uses.
    constrained: Vec<ReadyEntry>,
    /// The tasks on the threads, including cancelled ones.
    running: FixedMap<TaskId, RunningTask>,
    /// The functions whose tasks may finish their calls after a cancellation.
    finishing_kinds: Vec<KindId>,
    /// The number of running tasks that are suspended and have no slot.
    suspended: usize,
    /// The deadlines of running tasks that have one and were not abandoned.
    deadlines: BTreeSet<(Time, TaskId)>,
    /// The resources that running tasks use.
    resources_in_use: ResourcesInUse,
    allocations: Allocations,
    /// For each task the number of stale fetches, searches and abandoned executions that have not ended.
    stale: FixedMap<TaskId, u32>,
    /// The assignments that ended without an output in this event. Their dependents must be rechecked.
    withdrawn: Vec<TaskId>,
    serial: u64,
    /// The amount of work that is dispatched beyond the free threads.
    dispatch_budget: DispatchBudget,
    /// No task that waits for a thread has a larger [`Priority::user`], unless it is being recalled.
    dispatched_user_max: i32,
    /// True if the tasks that wait for a thread were recalled for another job, and none was dispatched since.
    has_recalled_for_job: bool,
    status: StatusReports,
    /// The number of slots that cancelled tasks occupy, as last reported to the scheduler.
    stopping_reported: u32,
    /// True if there is a link to a scheduler. Otherwise nothing is received or sent, and all assignments are
    /// executing.
    is_registered: bool,
    /// The number of [`ToWorker::Free`] messages since this worker registered; wraps around.
    frees_heard: u32,
    /// The number of registrations, counted from 1.
    registrations: u32,
    /// The time when outputs that only an earlier scheduler has listed are removed from the registry.
    unlist_at: Option<Time>,
    /// True if the node was asked to leave. That cannot be undone.
    wants_to_leave: bool,
    /// True if the worker starts no further task.
    is_draining: bool,
    /// The time of the last event.
    now: Time,
}

impl Worker {
    /// Creates a worker without tasks and without a scheduler.
    pub fn new(config: Config) -> Worker {
        let config = Config { nthreads: config.nthreads.max(1), fetches_max: config.fetches_max.max(1), ..config };
        Worker {
            allocations: Allocations::new(&config.resources),
            config,
            own_id: None,
            peers: BTreeMap::new(),
            batches: BTreeMap::new(),
            fetchable_peers: BTreeSet::new(),
            uses_registry: false,
            pending_lookups: BTreeSet::new(),
            lookups: BTreeMap::new(),
            assignments: FixedMap::default(),
            memory: FixedMap::default(),
            pins: BTreeMap::new(),
            finishing_kinds: Vec::new(),
            stale_outputs: StaleOutputs::default(),
            missing: FixedMap::default(),
            shuffle_reads: ShuffleReads::default(),
            input_sets: InputSets::default(),
            ready: ReadyTasks::default(),
            constrained: Vec::new(),
            running: FixedMap::default(),
            suspended: 0,
            deadlines: BTreeSet::new(),
            resources_in_use: ResourcesInUse::default(),
            stale: FixedMap::default(),
            withdrawn: Vec::new(),
            serial: 0,
            dispatch_budget: DispatchBudget::default(),
            dispatched_user_max: i32::MIN,
            has_recalled_for_job: false,
            status: StatusReports::default(),
            stopping_reported: 0,
            is_registered: false,
            frees_heard: 0,
            registrations: 0,
            unlist_at: None,
            wants_to_leave: false,
            is_draining: false,
            now: Time(0),
        }
    }

    /// Makes the worker queue about `micros` microseconds of work per thread in the executor, because waking a thread
    /// costs more than a small task. A queued task is taken back if it is cancelled or stolen, or if a task with a
    /// higher user priority becomes ready. A task with a timeout is dispatched only to a free thread, so that queueing
    /// does not count against it. Without this call, that applies to every task.
    pub fn run_ahead(mut self, micros: u64) -> Worker {
        self.dispatch_budget.micros = micros;
        self
    }

    /// Handles an event and appends its effects. Time never runs backwards here: a `now` that is earlier than in a
    /// previous event is ignored.
    pub fn apply(&mut self, now: Time, event: WorkerEvent, effects: &mut WorkerEffects) {
        self.now = self.now.max(now);
        match event {
            WorkerEvent::FromScheduler(order) if self.stale_outputs.defers_orders() => {
                return self.stale_outputs.defer(order);
            }
            WorkerEvent::FromScheduler(WorkerOrder::Discard { outputs }) => self.on_discard(outputs, effects),
            WorkerEvent::Fingerprint(output) => self.on_fingerprint(output, effects),
            WorkerEvent::Step { task, attempt, step } => self.on_step(task, attempt, step),
            WorkerEvent::Base(event) => self.on_event(event, effects),
            WorkerEvent::FromScheduler(WorkerOrder::Base(message)) => self.on_base_order(message, effects),
            WorkerEvent::FromScheduler(WorkerOrder::DescribeSet { set, members }) => {
                self.input_sets.insert(set, members);
            }
            WorkerEvent::FromScheduler(WorkerOrder::UpdateSet { set, members }) => {
                self.input_sets.update(set, &members)
            }
            WorkerEvent::FromScheduler(WorkerOrder::ForgetSet { set }) => self.input_sets.remove(set),
            WorkerEvent::FromScheduler(WorkerOrder::LetCallFinish { task, attempt }) => {
                self.on_let_call_finish(task, attempt, AllowedCall::Any);
            }
            WorkerEvent::FromScheduler(WorkerOrder::LetWriteFinish { task, attempt }) => {
                self.on_let_call_finish(task, attempt, AllowedCall::Write);
            }
            // The actor logs it.
            WorkerEvent::FromScheduler(WorkerOrder::Warning { .. } | WorkerOrder::Trace { .. }) => {}
            WorkerEvent::FromScheduler(WorkerOrder::StopCalls { job }) => self.on_stop_calls(job, effects),
            WorkerEvent::Pin(change) => {
                self.on_pin_change(change, effects);
                if self.allocations.has_devices() {
                    self.update_pinned_devices(change.task);
                    self.start_executions(effects);
                }
            }
        }
        if self.stale_outputs.defers_orders() {
            self.discard_stale_outputs(effects);
        }
    }

    fn on_base_order(&mut self, message: ToWorker, effects: &mut WorkerEffects) {
        let effects_before = effects.0.len();
        // Only a bug in the caller can deliver a message without a connection.
        if self.is_registered {
            self.on_scheduler_message(message, effects);
        }
        self.finish_event(effects_before, effects);
    }

    fn on_event(&mut self, event: Event, effects: &mut WorkerEffects) {
        let effects_before = effects.0.len();
        match event {
            Event::Fetched { from, outcome } => self.on_fetched(from, outcome, effects),
            Event::Sought { task, nbytes } => self.on_lookup_done(task, nbytes, effects),
            Event::NoRoom { task, message } => self.on_store_full(task, &message, effects),
            Event::Executed { task, attempt, run_us, outcome } => {
                self.on_executed(task, attempt, run_us, outcome, effects);
            }
            Event::Stored { task, nbytes } => self.on_stored(task, nbytes, effects),
            Event::SchedulerLost => self.on_scheduler_lost(effects),
            Event::Registered => self.on_registered(effects),
            Event::Tick => {
                self.on_tick(effects);
                self.unlist_expired(effects);
            }
            Event::Suspended { task, attempt } => self.on_suspended(task, attempt, effects),
            Event::Resumed { task, attempt } => self.on_resumed(task, attempt, effects),
            Event::TakenBack { task, attempt, execution } => self.on_recall_reply(task, attempt, execution, effects),
            Event::Status(status) => self.on_status(status, effects),
            Event::LeaveWanted => {
                self.wants_to_leave = true;
                effects.push(Effect::ToScheduler(FromWorker::Leaving));
            }
        }
        self.finish_event(effects_before, effects);
    }

    /// Starts the work that an event has made possible. The event's effects begin at the position `effects_before`.
    fn finish_event(&mut self, effects_before: usize, effects: &mut WorkerEffects) {
        self.hand_back_if_draining(effects);
        self.hand_back_withdrawn(effects);
        self.admit_reads(effects);
        self.start_fetches(effects);
        self.start_executions(effects);
        if self.stopping_reported > 0 {
            self.report_stopping(effects);
        }
        if !self.is_registered {
            discard_scheduler_messages(effects, effects_before);
        }
        #[cfg(debug_assertions)]
        if self.assignments.len() + self.memory.len() + self.missing.len() < 200 {
            self.check_invariants();
        }
    }

    /// Hands back the dependents of withdrawn assignments, which may withdraw others. It iterates rather than recurses,
    /// because chains may be long.
    fn hand_back_withdrawn(&mut self, effects: &mut WorkerEffects) {
        while let Some(task) = self.withdrawn.pop() {
            self.hand_back_if_unavailable(task, effects);
        }
    }

    /// The number of assigned tasks that have not ended.
    pub fn assignments_len(&self) -> usize {
        self.assignments.len()
    }

    /// The number of tasks on threads, including cancelled ones.
    pub fn executing_len(&self) -> usize {
        self.running.len()
    }

    /// True if some task has a slot: it runs, or is about to, and is not suspended.
    pub fn is_busy(&self) -> bool {
        self.occupied_slots() > 0
    }

    /// The running mean of the tasks' run times, in microseconds; `None` before the first task has ended.
    pub fn mean_us(&self) -> Option<u64> {
        self.dispatch_budget.mean_us()
    }

    /// The number of fetches and searches in progress.
    pub fn fetches_len(&self) -> usize {
        self.batches.len() + self.lookups.len()
    }

    /// The whole outputs in the store, in order, with their sizes in bytes.
    pub fn has_what(&self) -> Vec<(TaskId, u64)> {
        let whole_outputs = self.memory.iter().filter(|entry| !entry.0.is_part());
        let mut outputs: Vec<_> = whole_outputs.map(|(task, output)| (*task, output.value.nbytes)).collect();
        outputs.sort_unstable();
        outputs
    }

    /// The number of parts of outputs in the store.
    pub fn parts_len(&self) -> usize {
        self.memory.keys().filter(|task| task.is_part()).count()
    }

    /// True if an output, or a part of one, is in the store.
    pub fn holds(&self, task: TaskId) -> bool {
        self.memory.contains_key(&task)
    }

    /// True if a client may put a value into the store under this id. It may not while a stale fetch or execution may
    /// still write there, or while a task with that id is assigned here.
    pub fn accepts(&self, task: TaskId) -> bool {
        !task.is_part()
            && !self.stale.contains_key(&task)
            && !self.assignments.contains_key(&task)
            && !self.running.contains_key(&task)
    }

    /// Counts a value that a client has put into the store. A value that should have been refused is not counted, and
    /// so is lost.
    fn on_stored(&mut self, task: TaskId, nbytes: u64, effects: &mut WorkerEffects) {
        if self.accepts(task) {
            self.put_in_memory(task, ValueInfo { attempt: SCATTERED, nbytes }, false, effects);
        }
    }

    /// Handles the end of a stale fetch or execution, and frees what it left in the store if nobody needs it.
    fn end_stale(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        let Some(count) = self.stale.get_mut(&task) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.stale.remove(&task);
        self.satisfy_input(task, None);
        self.unblock(task, effects);
        self.free_if_released(task, effects);
    }
}
