//! The worker machine. It decides what is fetched from which worker, and which assigned task runs next.
//!
//! The machine never sees a value, never fetches and never runs anything. Its caller performs the effects in order, and
//! returns an event for each fetch and each execution.
//!
//! ```text
//!  an assignment:  waiting --> ready --> executing --> finished or failed (and gone)
//!                     |          |           |
//!                     |          |           +--- cancelled: its thread is told, and what comes of it is dropped;
//!                     |          |           |    out of time: it is abandoned; not begun after all: as if it were ready
//!                     +----------+--- cancelled, stolen, or an input is nowhere to be had: gone
//!
//!  an input:       fetch --> flight --> memory --> (freed)
//!                    ^         |
//!                    +---------+ not to be had there: the next holder; nobody left: whoever the registry names
//! ```
//!
//! **Sent ahead.** A task may wait for an input that is assigned to this worker too. It waits for that input as for any
//! other, even if no other worker can be asked for it. If the assignment of the input goes without an output, the tasks
//! that wait for it are given back, unless another worker can be asked.
//!
//! **Copies.** The scheduler knows all outputs in this worker's store. The worker reports each one when it comes
//! (`Finished` for a computed one, `Replica` for a fetched one), and all of them when it registers. An output is
//! dropped when the scheduler says so, but not while an assignment here needs it, nor while a fetch or an execution may
//! still write it. If an output arrives for an assignment that has gone meanwhile, it is dropped without a report. A
//! copy that the scheduler has asked for ([`ToWorker::Acquire`]) stays and is reported in any case.
//!
//! **Parts.** A task may take one part of an input. Then only that part is fetched, under a key of its own, unless the
//! whole output is here, is assigned here, or is said to be here. The scheduler never hears of parts. A fetched part is
//! no copy of the output, and is dropped with the last assignment that needs it. A missing part is reported as the
//! whole output.
//!
//! **Slots.** A task takes a slot from the time when it is handed out until it has ended, except while it is suspended.
//! A cancelled task keeps its slot and its resources until its thread, which is told to stop, is done with it. The
//! worker reports how many slots that takes ([`FromWorker::Stopping`]). A task that ran out of time keeps neither slot
//! nor resources, because its thread may never be done. A cancelled task without resources loses its slot after some
//! seconds. Nobody uses the result of a task that was told to stop: if the task is wanted again, it runs again.
//!
//! **Without a scheduler.** If the link to the scheduler is lost, outputs stay and running tasks go on. Everything else
//! that the scheduler asked for is dropped, because the next scheduler, or the same one over a new link, knows nothing
//! of it. The fetches under way are stale. What they bring is dropped, unless it has replaced an output that stays, and
//! until they end nothing with the same id is fetched or run. The worker reports nothing until it is registered again.
//! Then it first sends an inventory ([`FromWorker::Inventory`]) of its outputs and running tasks, with their attempts.
//! Tasks that finished meanwhile count as outputs. Tasks that failed or ran out of time are not named, and the
//! scheduler will assign them again. The running tasks become assignments of the new scheduler.
//!
//! - `orders`: the scheduler's messages; `inputs`: the store and the missing inputs; `fetch`: the requests to other
//!   workers; `seek`: the registry, both for other nodes and for inputs that the named holders do not have; `run`: the
//!   running tasks; `limits`: time, resources and memory; `failover`: the loss of the scheduler, and the report to the
//!   next one; `pins`: outputs that stand for state on this worker; `ready`: the order of ready tasks.
//! - `give_back`: tasks that the worker returns unasked.
//! - `invariants`: the conditions that hold between events.

mod failover;
mod fetch;
mod give_back;
mod inputs;
mod invariants;
mod limits;
mod orders;
mod pins;
mod ready;
mod run;
mod seek;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::failure::FailureCause;
use crate::fixed::FixedMap;
use crate::ids::{Attempt, KindId, NodeId, TaskId, Time, WorkerId};
use crate::protocol::{WorkerEffect, WorkerEffects, WorkerEvent, WorkerOrder};
use crate::registry::Holding;
use crate::spec::{PartOf, Requirements, Resources};
use crate::wire::{FromWorker, PinKind, Priority, ToWorker, WorkerStatus};

use self::failover::leave_unsaid;
use self::fetch::{FetchBatch, PeerWorker};
use self::inputs::{MissingInput, StoredOutput, ValueInfo};
use self::limits::{ResourcesInUse, StatusReports};
pub use self::pins::PinChange;
use self::ready::{ReadyEntry, ReadyTasks};
pub use self::run::HANDED_OUT_PER_THREAD_MAX;
use self::run::{HandOutBudget, RunningTask};
use self::seek::Search;

/// An event that the worker reacts to.
#[derive(Clone, Debug)]
pub enum Event {
    /// The scheduler has sent a message.
    FromScheduler(ToWorker),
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
    /// The search for an output ([`Effect::Seek`]) has ended.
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
    /// The link to the scheduler is lost. Tasks that have not begun are dropped, outputs stay, and running tasks go on.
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
        /// The execution, if it had not begun and never will; `None` if it had begun, and will end with
        /// [`Event::Executed`].
        execution: Option<Execution>,
    },
    /// A report on this node's memory. A paused worker begins nothing.
    Status(WorkerStatus),
    /// The node was asked to leave. The scheduler is told, and moves this worker's data first.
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
    /// Takes back a task that has not begun. Answered by [`Event::TakenBack`] in any case.
    TakeBack {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Stops a task that nobody wants: takes it back if it has not begun, otherwise tells its thread to stop and drops
    /// the result. Answered by [`Event::TakenBack`] at once, and by [`Event::Executed`] with a failure when the thread
    /// is done. If the task has just ended and its output may be in the store, [`Event::Executed`] reports that output
    /// instead.
    Cancel {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Gives up a task that ran out of time. Its thread no longer counts, whatever it still does, and its result is
    /// dropped. Answered by [`Event::Executed`] with a failure at once. If the task has just ended and its output may
    /// be in the store, the event reports that output instead.
    Abandon {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// Lets the node leave, as the scheduler allows: no data would be lost.
    Leave,
    /// Looks for an output at the nodes that the registry names, one after the other, and fetches it into the store.
    /// Answered by [`Event::Sought`]. The output of another attempt must not be taken.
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
    pub inputs: SmallVec<[TaskId; 3]>,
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
    /// The number of tasks that run at once, at least 1.
    pub nthreads: u32,
    /// The largest number of fetches at a time, over all peers.
    pub fetches_max: usize,
    /// The largest number of bytes that one fetch asks for. A single larger output is fetched too.
    pub fetch_bytes_max: u64,
    /// The worker's abstract resources.
    pub resources: Resources,
}

/// A task that the scheduler has given to this worker.
#[derive(Debug)]
struct AssignedTask {
    attempt: Attempt,
    /// A number that tells this assignment from earlier ones of the same task.
    serial: u64,
    kind: KindId,
    /// The encoded arguments, until the task begins.
    payload: Bytes,
    inputs: SmallVec<[TaskId; 3]>,
    priority: Priority,
    inline_result: bool,
    may_be_told_late: bool,
    timeout_ms: u32,
    requirements: Option<Arc<Requirements>>,
    part: Option<PartOf>,
    state: AssignedState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AssignedState {
    /// This many inputs are missing. A stale fetch or execution with the task's own id counts as one. It is 0 only
    /// within an event.
    Waiting { missing: u32 },
    /// The task may run. All and only such tasks have a valid entry in `ready` or `held_back`.
    Ready,
    /// The task was handed out to the threads.
    Executing,
}

/// The worker machine, described in the module's text.
#[derive(Debug)]
pub struct Worker {
    config: Config,
    /// This worker's id at the scheduler, once the scheduler has named it.
    own_id: Option<WorkerId>,
    /// The other workers.
    peers: BTreeMap<WorkerId, PeerWorker>,
    /// The fetches under way, at most one from each worker.
    batches: BTreeMap<WorkerId, FetchBatch>,
    /// The peers that a fetch could ask now, each with the priority of its most urgent output.
    askable: BTreeSet<(Priority, WorkerId)>,
    /// True if the registry is asked for inputs that the named holders do not have.
    may_seek: bool,
    /// The inputs that will be looked for next. Some may have been found, or may not be needed any more.
    to_seek: BTreeSet<TaskId>,
    /// The searches under way.
    searches: BTreeMap<TaskId, Search>,
    assignments: FixedMap<TaskId, AssignedTask>,
    /// The outputs and parts of outputs in the store.
    memory: FixedMap<TaskId, StoredOutput>,
    /// The outputs that stand for state here, each with the attempt that has made it.
    pins: BTreeMap<TaskId, (Attempt, PinKind)>,
    /// The missing inputs of assignments, and outputs that are being fetched.
    missing: FixedMap<TaskId, MissingInput>,
    ready: ReadyTasks,
    /// The ready tasks that wait for a resource which a running task uses.
    held_back: Vec<ReadyEntry>,
    /// The tasks on the threads, including cancelled ones.
    running: FixedMap<TaskId, RunningTask>,
    /// The number of running tasks that are suspended and have no slot.
    suspended: usize,
    /// The deadlines of running tasks that have one and were not abandoned.
    deadlines: BTreeSet<(Time, TaskId)>,
    /// The resources that running tasks use.
    resources_in_use: ResourcesInUse,
    /// For each task the number of stale fetches, searches and abandoned executions that have not ended.
    stale: FixedMap<TaskId, u32>,
    /// The assignments that went without an output in this event. The tasks that wait for them must be looked at.
    withdrawn: Vec<TaskId>,
    serial: u64,
    /// The amount of work that is handed out beyond the free threads.
    hand_out_budget: HandOutBudget,
    /// No task that waits for a thread has a larger [`Priority::user`], unless it was asked back.
    handed_out_user_max: i32,
    /// True if the tasks that wait for a thread were asked back for another job, and none was handed out since.
    has_made_way: bool,
    status: StatusReports,
    /// The number of slots that cancelled tasks take, as the scheduler was told last.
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
    /// True if the worker begins no further task.
    is_draining: bool,
    /// The time of the last event.
    now: Time,
}

impl Worker {
    /// Creates a worker without tasks and without a scheduler.
    pub fn new(config: Config) -> Worker {
        let config = Config { nthreads: config.nthreads.max(1), fetches_max: config.fetches_max.max(1), ..config };
        Worker {
            config,
            own_id: None,
            peers: BTreeMap::new(),
            batches: BTreeMap::new(),
            askable: BTreeSet::new(),
            may_seek: false,
            to_seek: BTreeSet::new(),
            searches: BTreeMap::new(),
            assignments: FixedMap::default(),
            memory: FixedMap::default(),
            pins: BTreeMap::new(),
            missing: FixedMap::default(),
            ready: ReadyTasks::default(),
            held_back: Vec::new(),
            running: FixedMap::default(),
            suspended: 0,
            deadlines: BTreeSet::new(),
            resources_in_use: ResourcesInUse::default(),
            stale: FixedMap::default(),
            withdrawn: Vec::new(),
            serial: 0,
            hand_out_budget: HandOutBudget::default(),
            handed_out_user_max: i32::MIN,
            has_made_way: false,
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

    /// Makes the worker hand out tasks for about `micros` microseconds of each thread's time before the thread is free,
    /// because waking a thread costs more than a small task. A task that was handed out and has not begun is taken back
    /// if it is cancelled or stolen, or if one with a higher user priority is ready. A task with a time limit is handed
    /// out only to a free thread, so that its time is its own. Without this call, that applies to every task.
    pub fn run_ahead(mut self, micros: u64) -> Worker {
        self.hand_out_budget.micros = micros;
        self
    }

    /// Handles an event and appends its effects. Time never runs backwards here: a `now` that is earlier than in a
    /// previous event is ignored.
    pub fn handle(&mut self, now: Time, event: Event, effects: &mut Vec<Effect>) {
        self.apply_released(now, WorkerEvent::Released(event), effects);
    }

    fn apply_released(&mut self, now: Time, event: WorkerEvent, effects: &mut Vec<Effect>) {
        let mut outputs = WorkerEffects::default();
        self.apply(now, event, &mut outputs);
        effects.extend(outputs.0.into_iter().filter_map(WorkerEffect::into_v10));
    }

    /// As [`Worker::handle`], in the current protocol.
    #[doc(hidden)]
    pub fn apply(&mut self, now: Time, event: WorkerEvent, effects: &mut WorkerEffects) {
        self.now = self.now.max(now);
        match event {
            WorkerEvent::Released(event) => self.on_event(event, effects),
            WorkerEvent::FromScheduler(WorkerOrder::Released(message)) => {
                self.on_event(Event::FromScheduler(message), effects);
            }
            WorkerEvent::Pin(change) => self.on_pin_change(change, effects),
        }
    }

    fn on_event(&mut self, event: Event, effects: &mut WorkerEffects) {
        let effects_before = effects.0.len();
        match event {
            // Only a fault of the caller can send a message without a link.
            Event::FromScheduler(_) if !self.is_registered => {}
            Event::FromScheduler(message) => self.on_order(message, effects),
            Event::Fetched { from, outcome } => self.on_fetched(from, outcome, effects),
            Event::Sought { task, nbytes } => self.on_sought(task, nbytes, effects),
            Event::NoRoom { task, message } => self.on_no_room(task, &message, effects),
            Event::Executed { task, attempt, run_us, outcome } => {
                self.on_executed(task, attempt, run_us, outcome, effects);
            }
            Event::Stored { task, nbytes } => self.on_stored(task, nbytes, effects),
            Event::SchedulerLost => self.on_scheduler_lost(effects),
            Event::Registered => self.on_registered(effects),
            Event::Tick => {
                self.on_tick(effects);
                self.unlist_old(effects);
            }
            Event::Suspended { task, attempt } => self.on_suspended(task, attempt, effects),
            Event::Resumed { task, attempt } => self.on_resumed(task, attempt, effects),
            Event::TakenBack { task, attempt, execution } => self.on_taken_back(task, attempt, execution, effects),
            Event::Status(status) => self.on_status(status, effects),
            Event::LeaveWanted => {
                self.wants_to_leave = true;
                effects.push(Effect::ToScheduler(FromWorker::Leaving));
            }
        }
        self.give_back_if_draining(effects);
        // Giving back one task may withdraw others. This is a loop and no recursion, because chains may be long.
        while let Some(task) = self.withdrawn.pop() {
            self.give_up_if_nowhere(task, effects);
        }
        self.start_fetches(effects);
        self.start_executions(effects);
        if self.stopping_reported > 0 {
            self.tell_stopping(effects);
        }
        if !self.is_registered {
            leave_unsaid(effects, effects_before);
        }
        #[cfg(debug_assertions)]
        if self.assignments.len() + self.memory.len() + self.missing.len() < 200 {
            self.check_invariants();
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
        self.slots_taken() > 0
    }

    /// The running mean of the tasks' run times, in microseconds; `None` before the first task has ended.
    pub fn mean_us(&self) -> Option<u64> {
        self.hand_out_budget.mean_us()
    }

    /// The number of fetches and searches under way.
    pub fn fetches_len(&self) -> usize {
        self.batches.len() + self.searches.len()
    }

    /// The whole outputs in the store, in order, with their sizes in bytes.
    pub fn has_what(&self) -> Vec<(TaskId, u64)> {
        let wholes = self.memory.iter().filter(|entry| !entry.0.is_part());
        let mut outputs: Vec<_> = wholes.map(|(task, output)| (*task, output.value.nbytes)).collect();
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
            self.take_in(task, ValueInfo { attempt: SCATTERED, nbytes }, false, effects);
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
        self.come_nearer(task, None);
        self.unblock(task, effects);
        self.free_if_doomed(task, effects);
    }
}
