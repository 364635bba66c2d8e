//! A simulated node: the real worker state machine with a simulated store and threads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use starling_core::failure::FailureCause;
use starling_core::ids::{Attempt, NodeId, TaskId, Time, WorkerId};
use starling_core::protocol::{WorkerEffect, WorkerEffects, WorkerEvent, WorkerMessage, WorkerOrder};
use starling_core::registry::{Holding, Registry};
use starling_core::spec::Requirements;
use starling_core::wire::{FromWorker, PROTOCOL_VERSION, ToWorker, WorkerInfo, WorkerStatus};
use starling_core::worker::{Config, Effect, Event, Execution, Outcome, TICK_US, Worker};

use crate::check::inventory::ExpectedInventory;
use crate::check::read_consistency::ValueOrigin;
use crate::check::resources;
use crate::clock::Clock;
use crate::cluster::node_id;
use crate::plan::{self, SimPlan};
use crate::rng::Rng;
use crate::work::{self, FAIL, FLAKY, HANG, HANG_TIMEOUT_MS, Payload};

/// A delayed action of a node, caused by an effect of its worker state machine.
#[derive(Debug)]
pub(crate) enum NodeAction {
    /// A fetch request arrives at a peer.
    FetchRequest { from: WorkerId, peer: NodeId, tasks: Vec<TaskId> },
    /// The peer's response arrives.
    Store { from: WorkerId, values: Vec<(TaskId, Option<(u64, ValueOrigin)>)> },
    /// The node searches for an output on the peers that its registry lists.
    Seek { task: TaskId, attempt: Attempt, nodes: Vec<NodeId> },
    /// The search has ended.
    Found { task: TaskId, value: Option<(u64, ValueOrigin)> },
    /// A thread finishes its task, unless the task has been abandoned.
    Compute { thread: ThreadId },
    /// A running task begins to wait, or continues.
    Wait { thread: ThreadId, waits: bool },
    /// A running task submits a nested task through its client and waits for it.
    Nest { thread: ThreadId },
    /// The worker receives these events.
    Report(Vec<Event>),
}

/// The number of one execution on a node. The same attempt may be executed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ThreadId(u64);

/// A delay in microseconds, and the action that follows it.
pub(crate) type ScheduledAction = (u64, NodeAction);

/// An execution that the worker has dispatched, with its limits and start time.
#[derive(Debug)]
struct TimedExecution {
    execution: Execution,
    requirements: Option<Arc<Requirements>>,
    timeout_us: u64,
    dispatched_at: u64,
}

/// A task on a thread. It took its inputs out of the store when it began.
#[derive(Debug)]
struct RunningTask {
    thread: ThreadId,
    timed: TimedExecution,
    /// The input values; `None` if one was missing.
    inputs: Option<Vec<u64>>,
    run_us: u64,
    is_suspended: bool,
    /// True once the task has been cancelled.
    is_cancelled: bool,
}

/// The limits of an assignment, which `Execution` does not carry.
#[derive(Debug, Default)]
struct AssignmentLimits {
    requirements: Option<Arc<Requirements>>,
    timeout_us: u64,
}

/// A simulated node.
#[derive(Debug)]
pub(crate) struct SimNode {
    number: u8,
    config: Config,
    machine: Worker,
    effects: WorkerEffects,
    /// Messages to the scheduler that wait for the next batch.
    outbox: Vec<WorkerMessage>,
    should_flush: bool,
    assignment_limits: BTreeMap<(TaskId, Attempt), AssignmentLimits>,
    /// Executions that wait for a thread.
    queue: VecDeque<TimedExecution>,
    threads: Vec<RunningTask>,
    next_thread_id: u64,
    pub(crate) store: BTreeMap<TaskId, u64>,
    /// The execution that produced each output that is, or was, in the store.
    origins: BTreeMap<TaskId, ValueOrigin>,
    /// The inputs of executions that have begun since the last call of `take_consumed`.
    consumed: Vec<(ValueOrigin, Vec<(TaskId, ValueOrigin)>)>,
    expected_inventory: ExpectedInventory,
    /// The node's view of data locations.
    pub(crate) registry: Registry,
    store_bytes_max: u64,
    pub(crate) is_paused: bool,
    pub(crate) clock: Clock,
    /// True if the clock may regress, so that the worker records start times that are too early.
    clock_may_regress: bool,
    /// True once the scheduler has let the node leave.
    pub(crate) may_leave: bool,
    pub(crate) is_alive: bool,
    /// The incarnation number, incremented at each crash. Actions of earlier incarnations are ignored.
    pub(crate) incarnation: u32,
    /// The worker id of the current registration.
    pub(crate) registration: Option<WorkerId>,
}

impl SimNode {
    pub(crate) fn new(number: u8, plan: &SimPlan, rng: &mut Rng) -> SimNode {
        let config = Config {
            node: node_id(number),
            nthreads: rng.between(1, plan.nthreads_max) as u32,
            fetches_max: plan.fetches_max,
            fetch_bytes_max: plan.fetch_bytes_max,
            resources: plan.resources[usize::from(number)].clone(),
        };
        SimNode {
            number,
            machine: Worker::new(config.clone())
                .run_ahead(plan.run_ahead_us)
                .seeking()
                .with_memory_limit(config.fetch_bytes_max.saturating_mul(16)),
            config,
            effects: WorkerEffects::default(),
            outbox: Vec::new(),
            should_flush: false,
            assignment_limits: BTreeMap::new(),
            queue: VecDeque::new(),
            threads: Vec::new(),
            next_thread_id: 0,
            store: BTreeMap::new(),
            origins: BTreeMap::new(),
            consumed: Vec::new(),
            expected_inventory: ExpectedInventory::default(),
            registry: Registry::new(node_id(number), 0),
            store_bytes_max: plan.store_bytes_max,
            is_paused: false,
            clock: Clock::default(),
            clock_may_regress: plan.clock_regression_percent > 0,
            may_leave: false,
            is_alive: false,
            incarnation: 0,
            registration: None,
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.node
    }

    pub(crate) fn number(&self) -> u8 {
        self.number
    }

    /// The protocol that the node speaks. As in a rolling upgrade, every second node has the previous one until its
    /// first restart.
    pub(crate) fn protocol(&self) -> u32 {
        if self.number % 2 == 1 && self.incarnation == 0 { PROTOCOL_VERSION - 1 } else { PROTOCOL_VERSION }
    }

    pub(crate) fn machine(&self) -> &Worker {
        &self.machine
    }

    pub(crate) fn threads_len(&self) -> usize {
        self.threads.len() + self.queue.len()
    }

    /// True if ticks alone can change something here: a message waits for the next batch, or a task has a time limit.
    pub(crate) fn needs_ticks(&self) -> bool {
        let has_deadlines = self
            .threads
            .iter()
            .map(|candidate| &candidate.timed)
            .chain(&self.queue)
            .any(|candidate| candidate.timeout_us > 0);
        has_deadlines || !self.outbox.is_empty()
    }

    pub(crate) fn info(&self) -> WorkerInfo {
        let [name, host, _] = plan::names(self.number);
        WorkerInfo {
            node: self.config.node,
            name,
            host,
            nthreads: self.config.nthreads,
            memory_limit: self.store_bytes_max,
            resources: self.config.resources.clone(),
        }
    }

    pub(crate) fn handle(&mut self, now: Time, event: Event) {
        if let Event::Executed { task, .. } | Event::TakenBack { task, execution: Some(_), .. } = &event {
            self.expected_inventory.end(*task);
        }
        self.apply(now, WorkerEvent::Base(event));
    }

    fn apply(&mut self, now: Time, event: WorkerEvent) {
        self.machine.apply(now, event, &mut self.effects);
        if !cfg!(debug_assertions) && self.machine.assignments_len() < 500 {
            self.machine.check_invariants();
        }
    }

    pub(crate) fn on_scheduler_message(&mut self, now: Time, order: WorkerOrder) {
        if let WorkerOrder::Base(ToWorker::Compute(assignment)) = &order {
            let timeout_us = u64::from(assignment.timeout_ms) * 1000;
            let limits = AssignmentLimits { requirements: assignment.requirements.clone(), timeout_us };
            self.assignment_limits.insert((assignment.task, assignment.attempt), limits);
        }
        if let WorkerOrder::Base(message) = &order {
            self.expected_inventory.on_scheduler_message(message);
        }
        self.apply(now, WorkerEvent::FromScheduler(order));
    }

    /// Passes a tick. Fails if a task runs much longer than its time limit.
    pub(crate) fn tick(&mut self, now: Time) -> Result<(), String> {
        self.should_flush = true;
        if self.machine.needs_ticks() {
            self.handle(now, Event::Tick);
        }
        let abandoned = |candidate: &RunningTask| {
            self.effects.0.iter().any(|effect| {
                let (task, attempt) = (candidate.timed.execution.task, candidate.timed.execution.attempt);
                matches!(effect, WorkerEffect::Base(effect) if *effect == Effect::Abandon { task, attempt })
            })
        };
        let is_overdue = |candidate: &&RunningTask| {
            candidate.timed.timeout_us > 0
                && now.0 >= candidate.timed.dispatched_at + candidate.timed.timeout_us + TICK_US
        };
        match self.threads.iter().filter(is_overdue).find(|candidate| !abandoned(candidate)) {
            Some(candidate) => {
                Err(format!("node {}: {} still runs after its time limit", self.number, candidate.timed.execution.task))
            }
            None => Ok(()),
        }
    }

    /// Notifies the worker that memory pressure has started or ended.
    pub(crate) fn set_paused(&mut self, now: Time, is_paused: bool) {
        self.is_paused = is_paused;
        let status = WorkerStatus { paused: is_paused, memory_bytes: self.stored_bytes(), ..WorkerStatus::default() };
        self.handle(now, Event::Status(status));
    }

    fn stored_bytes(&self) -> u64 {
        self.store.values().map(|value| work::nbytes(*value)).sum()
    }

    /// Stores a value. Returns false if the store would exceed `bytes_max`.
    fn store_value(&mut self, task: TaskId, value: u64, origin: ValueOrigin, bytes_max: u64) -> bool {
        if self.store_bytes_max > 0 && !self.store.contains_key(&task) {
            let bytes = self.stored_bytes().saturating_add(work::nbytes(value));
            if bytes > bytes_max {
                return false;
            }
        }
        self.store.insert(task, value);
        self.origins.insert(task, origin);
        true
    }

    /// Stores a value that a client puts on this node.
    pub(crate) fn put(&mut self, now: Time, task: TaskId, value: u64) {
        if self.machine.accepts(task) && self.store_value(task, value, ValueOrigin::default(), self.store_bytes_max) {
            self.expected_inventory.put(task);
            self.handle(now, Event::Stored { task, nbytes: work::nbytes(value) });
        }
    }

    /// Performs the worker's effects. Returns the messages for the scheduler and the scheduled actions.
    pub(crate) fn take_effects(
        &mut self,
        now: Time,
        plan: &SimPlan,
        rng: &mut Rng,
    ) -> Result<(Vec<WorkerMessage>, Vec<ScheduledAction>), String> {
        let mut actions = Vec::new();
        // Handling an effect may produce more effects.
        while !self.effects.0.is_empty() {
            for effect in std::mem::take(&mut self.effects.0) {
                let effect = match effect {
                    WorkerEffect::Base(effect) => effect,
                    WorkerEffect::ToScheduler(message) => {
                        self.send_to_scheduler(message)?;
                        self.should_flush = true;
                        continue;
                    }
                };
                match effect {
                    Effect::ToScheduler(message) => {
                        self.send_to_scheduler(message.into())?;
                        self.should_flush = true;
                    }
                    Effect::ToSchedulerSoon(message) => self.send_to_scheduler(message.into())?,
                    Effect::Fetch { .. } if self.is_paused => {
                        return Err(format!("node {} fetches while it is paused", self.number));
                    }
                    Effect::Fetch { from, node, tasks } => {
                        let delay = rng.between(1, plan.delay_max_us) * self.slowdown(plan);
                        actions.push((delay, NodeAction::FetchRequest { from, peer: node, tasks }));
                    }
                    Effect::Execute(execution) => self.dispatch(now, execution)?,
                    Effect::TakeBack { task, attempt } => {
                        let execution = self.take_from_queue(task, attempt);
                        self.handle(now, Event::TakenBack { task, attempt, execution });
                    }
                    Effect::Cancel { task, attempt } => {
                        let execution = self.take_from_queue(task, attempt);
                        // Most tasks stop soon; some never check whether they are cancelled.
                        if let Some(thread) = self.cancel_running(task, attempt).filter(|_| rng.chance(70)) {
                            actions.push((rng.between(0, plan.run_max_us), NodeAction::Compute { thread }));
                        }
                        self.handle(now, Event::TakenBack { task, attempt, execution });
                    }
                    Effect::Abandon { task, attempt } => self.abandon(now, task, attempt)?,
                    Effect::Leave => self.may_leave = true,
                    Effect::Seek { .. } if self.is_paused => {
                        return Err(format!("node {} searches while it is paused", self.number));
                    }
                    Effect::Seek { task, attempt } => {
                        let mut nodes = self.registry.who_has_try(task, attempt);
                        nodes.retain(|node| *node != self.config.node);
                        if nodes.is_empty() {
                            self.handle(now, Event::Sought { task, nbytes: None });
                        } else {
                            let delay = rng.between(1, plan.delay_max_us) * self.slowdown(plan);
                            actions.push((delay, NodeAction::Seek { task, attempt, nodes }));
                        }
                    }
                    Effect::List { task, holding } => self.registry.hold(task, holding),
                    Effect::Unlist { task } => self.registry.withdraw(task),
                    Effect::Free { task } => {
                        self.store.remove(&task);
                        self.registry.withdraw(task);
                    }
                }
            }
        }
        self.publish_random_outputs(rng);
        actions.extend(self.begin(plan, rng)?);
        // Batched messages are flushed by an urgent one, by a tick, or at random.
        let should_flush = std::mem::take(&mut self.should_flush) || rng.chance(30);
        let messages = if should_flush { std::mem::take(&mut self.outbox) } else { Vec::new() };
        Ok((messages, actions))
    }

    /// Lists more outputs in the registry than the scheduler asks for, so that searches find something.
    fn publish_random_outputs(&mut self, rng: &mut Rng) {
        for message in &self.outbox {
            let WorkerMessage::Base(
                FromWorker::Finished { task, attempt, .. } | FromWorker::Replica { task, attempt, .. },
            ) = message
            else {
                continue;
            };
            if self.machine.holds_try(*task, *attempt) && rng.chance(60) {
                let nbytes = self.store.get(task).map_or(0, |value| work::nbytes(*value));
                self.registry.hold(*task, Holding { attempt: *attempt, nbytes, places: Default::default() });
            }
        }
    }

    fn send_to_scheduler(&mut self, message: WorkerMessage) -> Result<(), String> {
        if self.registration.is_none() {
            return Err(format!("node {} has no scheduler, but sends {message:?}", self.number));
        }
        if let WorkerMessage::Base(message) = &message {
            self.expected_inventory
                .on_worker_message(message, &self.store)
                .map_err(|error| format!("node {}: {error}", self.number))?;
        }
        self.outbox.push(message);
        Ok(())
    }

    fn slowdown(&self, plan: &SimPlan) -> u64 {
        plan.slowdown[usize::from(self.number)]
    }

    fn dispatch(&mut self, now: Time, execution: Execution) -> Result<(), String> {
        if self.is_paused {
            return Err(format!("node {} begins {} while it is paused", self.number, execution.task));
        }
        self.expected_inventory.dispatch(execution.task, execution.attempt);
        let limits = self.assignment_limits.remove(&(execution.task, execution.attempt)).unwrap_or_default();
        let AssignmentLimits { requirements, timeout_us } = limits;
        self.queue.push_back(TimedExecution { execution, requirements, timeout_us, dispatched_at: now.0 });
        Ok(())
    }

    fn take_from_queue(&mut self, task: TaskId, attempt: Attempt) -> Option<Execution> {
        let index = self
            .queue
            .iter()
            .position(|candidate| candidate.execution.task == task && candidate.execution.attempt == attempt)?;
        let TimedExecution { execution, requirements, timeout_us, .. } = self.queue.remove(index)?;
        // The worker may hand the task out again.
        self.assignment_limits.insert((task, attempt), AssignmentLimits { requirements, timeout_us });
        Some(execution)
    }

    /// Marks a running task as cancelled. Returns its thread.
    fn cancel_running(&mut self, task: TaskId, attempt: Attempt) -> Option<ThreadId> {
        let is_match = |candidate: &&mut RunningTask| {
            candidate.timed.execution.task == task && candidate.timed.execution.attempt == attempt
        };
        let running = self.threads.iter_mut().find(is_match)?;
        running.is_cancelled = true;
        Some(running.thread)
    }

    /// Abandons the thread of a task that has timed out. If the task has already finished, its report is in flight.
    fn abandon(&mut self, now: Time, task: TaskId, attempt: Attempt) -> Result<(), String> {
        self.expected_inventory.abandon(task);
        let is_match =
            |candidate: &TimedExecution| candidate.execution.task == task && candidate.execution.attempt == attempt;
        let queued = self.queue.iter().position(is_match).and_then(|index| self.queue.remove(index));
        let running = || self.threads.iter().position(|candidate| is_match(&candidate.timed));
        let abandoned = match queued {
            Some(timed) => Some((timed, false)),
            None => running()
                .map(|index| self.threads.remove(index))
                .map(|candidate| (candidate.timed, candidate.is_cancelled)),
        };
        if let Some((TimedExecution { timeout_us, dispatched_at, .. }, is_cancelled)) = abandoned {
            if is_cancelled {
                // The task was cancelled and did not stop in time, or it is wanted again.
            } else if timeout_us == 0 || now.0 < dispatched_at + timeout_us && !self.clock_may_regress {
                return Err(format!("node {}: {task} was abandoned before its time limit", self.number));
            }
            let outcome = Outcome::Failed { name: String::new(), cause: FailureCause::Cancelled };
            self.handle(now, Event::Executed { task, attempt, run_us: 0, outcome });
        }
        Ok(())
    }

    /// The task on a thread; `None` once it is abandoned.
    pub(crate) fn runs(&self, thread: ThreadId) -> Option<TaskId> {
        let running = self.threads.iter().find(|candidate| candidate.thread == thread)?;
        Some(running.timed.execution.task)
    }

    /// The attempt on a thread; `None` once it is abandoned.
    pub(crate) fn attempt(&self, thread: ThreadId) -> Option<Attempt> {
        let running = self.threads.iter().find(|candidate| candidate.thread == thread)?;
        Some(running.timed.execution.attempt)
    }

    /// Starts queued tasks on free threads. Returns the actions that will end them.
    pub(crate) fn begin(&mut self, plan: &SimPlan, rng: &mut Rng) -> Result<Vec<ScheduledAction>, String> {
        let mut actions = Vec::new();
        while self.threads.iter().filter(|candidate| !candidate.is_suspended).count() < self.config.nthreads as usize {
            let Some(timed) = self.queue.pop_front() else { break };
            let execution = &timed.execution;
            let thread = ThreadId(self.next_thread_id);
            self.next_thread_id += 1;
            let payload = Payload::decode(&execution.payload).ok_or("a payload was corrupted in transit")?;
            let inputs = self.inputs_of(thread, execution, payload)?;
            let mut run_us = rng.between(0, plan.run_max_us) * self.slowdown(plan);
            if rng.chance(plan.straggler_percent) {
                run_us *= 50;
            }
            if execution.kind == HANG {
                // It ends long after its time limit, or never.
                if rng.chance(50) {
                    let late_us = u64::from(HANG_TIMEOUT_MS) * 1000 + 3 * TICK_US + run_us;
                    actions.push((late_us, NodeAction::Compute { thread }));
                }
            } else if payload.nests {
                actions.push((run_us / 2, NodeAction::Nest { thread }));
            } else {
                actions.push((run_us, NodeAction::Compute { thread }));
                if rng.chance(plan.suspend_percent) {
                    actions.push((run_us / 4, NodeAction::Wait { thread, waits: true }));
                    actions.push((run_us / 2, NodeAction::Wait { thread, waits: false }));
                }
            }
            self.threads.push(RunningTask { thread, timed, inputs, run_us, is_suspended: false, is_cancelled: false });
            let required = self.threads.iter().filter_map(|candidate| candidate.timed.requirements.as_deref());
            resources::check_threads(self.number, &self.config.resources, required)?;
        }
        Ok(actions)
    }

    /// The input values, or parts of them, that a task takes; `None` if one is missing.
    fn inputs_of(
        &mut self,
        thread: ThreadId,
        execution: &Execution,
        payload: Payload,
    ) -> Result<Option<Vec<u64>>, String> {
        let (mut input_values, mut consumed) = (Vec::new(), Vec::new());
        for (index, input) in execution.inputs.iter().enumerate() {
            if input.is_part() && input.part_number() != payload.part_at(index) {
                return Err(format!("{} was given {input} as its input {index}", execution.task));
            }
            let Some(value) = self.store.get(input) else { return Ok(None) };
            input_values.push(if input.is_part() { *value } else { payload.take(index, *value) });
            consumed.push((input.whole(), self.origin(*input)));
        }
        self.consumed.push((self.origin_of(thread), consumed));
        Ok(Some(input_values))
    }

    /// The value that a peer receives when it fetches an output or a part of one.
    pub(crate) fn serve(&self, task: TaskId) -> Option<(u64, ValueOrigin)> {
        if let Some(value) = self.store.get(&task) {
            return Some((*value, self.origin(task)));
        }
        let whole = task.whole();
        Some((work::part(*self.store.get(&whole)?, task.part_number()?), self.origin(whole)))
    }

    /// The value that a peer receives when it searches for the output of one attempt.
    pub(crate) fn serve_attempt(&self, task: TaskId, attempt: Attempt) -> Option<(u64, ValueOrigin)> {
        if self.machine.holds_try(task, attempt) { self.serve(task) } else { None }
    }

    /// The execution that produced an output in the store.
    pub(crate) fn origin(&self, task: TaskId) -> ValueOrigin {
        self.origins.get(&task).copied().unwrap_or_default()
    }

    /// Takes the inputs of the executions that have begun since the last call.
    pub(crate) fn take_consumed(&mut self) -> Vec<(ValueOrigin, Vec<(TaskId, ValueOrigin)>)> {
        std::mem::take(&mut self.consumed)
    }

    /// The unique origin of the output of a thread.
    fn origin_of(&self, thread: ThreadId) -> ValueOrigin {
        ValueOrigin::of(self.number, self.incarnation, thread.0)
    }

    /// A running task begins to wait, or continues. Returns the report for the worker; `None` if the task is abandoned
    /// or its state does not change.
    pub(crate) fn wait(&mut self, thread: ThreadId, waits: bool) -> Option<NodeAction> {
        let running = self.threads.iter_mut().find(|candidate| candidate.thread == thread)?;
        let (task, attempt) = (running.timed.execution.task, running.timed.execution.attempt);
        if std::mem::replace(&mut running.is_suspended, waits) == waits {
            return None;
        }
        let event = if waits { Event::Suspended { task, attempt } } else { Event::Resumed { task, attempt } };
        Some(NodeAction::Report(vec![event]))
    }

    /// Finishes the task of a thread: stores the result and returns the report for the worker; `None` if the task is
    /// abandoned. `runs` counts the executions of each task on all nodes, for tasks that fail at first.
    pub(crate) fn compute(
        &mut self,
        thread: ThreadId,
        runs: &mut BTreeMap<TaskId, u8>,
    ) -> Result<Option<NodeAction>, String> {
        let Some(index) = self.threads.iter().position(|candidate| candidate.thread == thread) else { return Ok(None) };
        let running = self.threads.remove(index);
        let execution = running.timed.execution;
        let (task, attempt) = (execution.task, execution.attempt);
        let payload = Payload::decode(&execution.payload).ok_or("a payload was corrupted in transit")?;
        let runs = runs.entry(task).or_default();
        *runs = runs.saturating_add(1);
        let fails = execution.kind == FAIL || (execution.kind == FLAKY && *runs <= payload.failures);
        let outcome = match running.inputs {
            // The result of a cancelled task is dropped.
            Some(_) if running.is_cancelled => Outcome::Failed { name: String::new(), cause: FailureCause::Cancelled },
            Some(_) if execution.kind == HANG => {
                return Err(format!("{task} ended long after its time limit and was not abandoned"));
            }
            Some(inputs) if !fails => {
                let value = work::result(payload, &inputs);
                if self.store_value(task, value, self.origin_of(thread), self.store_bytes_max) {
                    let is_inline = execution.inline_result && payload.is_small;
                    let inline = is_inline.then(|| Bytes::copy_from_slice(&value.to_le_bytes()));
                    Outcome::Stored { nbytes: work::nbytes(value), inline }
                } else {
                    Outcome::Failed {
                        name: "mix".to_owned(),
                        cause: FailureCause::Store { message: work::store_full_message() },
                    }
                }
            }
            Some(_) => Outcome::Failed { name: "fail".to_owned(), cause: work::failure() },
            None => return Err(format!("{task} ran without its inputs")),
        };
        Ok(Some(NodeAction::Report(vec![Event::Executed { task, attempt, run_us: running.run_us, outcome }])))
    }

    /// Stores the answer to a fetch.
    pub(crate) fn store_fetched(
        &mut self,
        from: WorkerId,
        values: Vec<(TaskId, Option<(u64, ValueOrigin)>)>,
    ) -> NodeAction {
        let mut events = Vec::new();
        let mut outcome = Vec::new();
        for (task, value) in values {
            // Simultaneous fetches hold their values twice for a moment, so a store may seem full too early.
            let bytes_max = self.store_bytes_max / 4;
            let is_stored = value.is_some_and(|(value, origin)| self.store_value(task, value, origin, bytes_max));
            if value.is_some() && !is_stored {
                events.push(Event::NoRoom { task, message: work::store_full_message() });
            }
            outcome.push((task, value.filter(|_| is_stored).map(|(value, _)| work::nbytes(value))));
        }
        events.push(Event::Fetched { from, outcome });
        NodeAction::Report(events)
    }

    /// Stores the result of a search.
    pub(crate) fn store_found(&mut self, task: TaskId, value: Option<(u64, ValueOrigin)>) -> NodeAction {
        let bytes_max = self.store_bytes_max / 4;
        let is_stored = value.is_some_and(|(value, origin)| self.store_value(task, value, origin, bytes_max));
        let nbytes = value.filter(|_| is_stored).map(|(value, _)| work::nbytes(value));
        let store_full_message =
            (value.is_some() && !is_stored).then(|| Event::NoRoom { task, message: work::store_full_message() });
        NodeAction::Report(store_full_message.into_iter().chain([Event::Sought { task, nbytes }]).collect())
    }

    /// Kills the node's process, or ends it. Returns the lost registration.
    pub(crate) fn crash(&mut self, plan: &SimPlan, rng: &mut Rng) -> Option<WorkerId> {
        let registration = self.registration.take();
        let incarnation = self.incarnation + 1;
        let clock = self.clock;
        // The registry's counter starts above every value that an earlier incarnation can have reached.
        let registry = Registry::new(self.config.node, u64::from(incarnation) << 32);
        *self = SimNode { incarnation, clock, registry, ..SimNode::new(self.number, plan, rng) };
        registration
    }

    /// Connects the node to the scheduler, which knows it by this worker id.
    pub(crate) fn register(&mut self, now: Time, worker: WorkerId) {
        self.is_alive = true;
        self.registration = Some(worker);
        self.handle(now, Event::Registered);
    }

    /// Breaks the link to the scheduler. The node keeps its data. Returns the lost registration.
    pub(crate) fn disconnect(&mut self, now: Time) -> Option<WorkerId> {
        let registration = self.registration.take();
        if registration.is_some() {
            self.handle(now, Event::SchedulerLost);
        }
        self.may_leave = false;
        self.outbox.clear();
        registration
    }
}
