//! The actor that drives the worker's state machine, and connects it to the scheduler, the executor and the mesh.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use starling_client::TaskAllocations;
use starling_core::failure::FailureCause;
use starling_core::fixed::{FixedMap, FixedSet};
use starling_core::ids::{Attempt, NodeId, TaskId, Time, WorkerId};
use starling_core::protocol::{WorkerEffect, WorkerEffects, WorkerEvent, WorkerMessage, WorkerOrder};
use starling_core::registry::Holding;
use starling_core::wire::{FromWorker, WorkerStatus};
use starling_core::worker::{Effect, Event, Execution, Outcome, PinChange, TICK_US, Worker};
use starling_runtime::deep::on_deep_stack;
use starling_runtime::executor::Executor;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::Mesh;
use starling_runtime::spans::Spans;
use starling_runtime::store::{Admitted, Removed, Store, StoreError};
use starling_runtime::value::Value;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::actor_host::NodeActor;
use super::draining::{Activity, DrainCommand, DrainState};
use super::registry_actor::{self, Locator};
use super::spans::WorkerSpans;
use starling_link::background::spawn_on;
use starling_link::{Outbox, TRY_AGAIN, find};

/// The maximum delay for batching completions while other tasks are running.
const BATCH_DELAY: Duration = Duration::from_millis(2);
/// The maximum number of completions in a batch.
const BATCH_LEN_MAX: usize = 64;
/// The longest run time of a tiny task, in microseconds. Waking a thread to report such a task takes longer than the
/// task.
const TINY_TASK_US: u64 = 20;
/// The maximum delay for batching completions of tiny tasks, even if other tasks need their outputs.
const TINY_BATCH_DELAY: Duration = Duration::from_micros(100);
/// The maximum number of nodes to try when searching for an output.
const SEARCHED_NODES_MAX: usize = 4;

/// The inputs of [`WorkerActor`].
pub(crate) enum WorkerInput {
    /// The worker is registered at a scheduler, which gets its messages by this outbox.
    Registered { outbox: Outbox<WorkerMessage> },
    /// Messages from the scheduler, in order.
    FromScheduler(Vec<WorkerOrder>),
    /// An event of the machine, such as the end of an execution or a fetch.
    Event(Event),
    /// An output was pinned or unpinned. A pinned output represents state that lives on this node.
    Pin(PinChange),
    /// A running task has begun a step, or has produced an output with a fingerprint.
    FromTask(WorkerEvent),
    /// A peer has a value for the store, and waits for the answer. An error gives the reason why the worker refuses it.
    Put { task: TaskId, value: Admitted, answer: SyncSender<Result<(), String>> },
    /// A peer asks whether this worker holds the output of this attempt, and will not replace it. It waits for the
    /// answer.
    Holds { task: TaskId, attempt: Attempt, answer: SyncSender<bool> },
    /// The link to the scheduler is closed. Outputs stay here, and other nodes still find them.
    SchedulerLost,
    /// The worker is to leave after its running tasks.
    Drain(DrainCommand),
    /// Asks for the running tasks, each with the time since its start.
    RunningTimes(tokio::sync::oneshot::Sender<Vec<(TaskId, Duration)>>),
    /// The batching delay has expired.
    Flush,
}

pub(crate) struct WorkerActor {
    machine: Worker,
    inbox: Inbox<WorkerInput>,
    registry: Locator,
    /// The outputs whose location has been published to the registry.
    published: FixedSet<TaskId>,
    started: Instant,
    executor: Executor,
    allocations: Arc<TaskAllocations>,
    store: Arc<Store>,
    mesh: Mesh,
    /// Runs fetches.
    runtime: Handle,
    /// Notified when the scheduler has retired this worker.
    retired: Arc<Notify>,
    /// Decides whether a draining worker postpones its retirement.
    draining: DrainState,
    /// `None` while there is no scheduler.
    outbox: Option<Outbox<WorkerMessage>>,
    /// The last known state of the worker's memory and threads.
    status: WorkerStatus,
    /// The effects of the last events. The list is reused.
    effects: WorkerEffects,
    /// An empty buffer that is swapped with `effects` while they are performed.
    spare_effects: WorkerEffects,
    to_scheduler: Vec<WorkerMessage>,
    /// True if a message in `to_scheduler` must be sent without batching delay.
    is_urgent: bool,
    /// True while a [`WorkerInput::Flush`] is due.
    is_flush_due: bool,
    /// The time at which messages last went to the scheduler.
    last_sent: Instant,
    to_registry: Vec<(TaskId, Option<Holding>)>,
    /// Traces tasks, if spans are exported.
    spans: Option<WorkerSpans>,
}

impl WorkerActor {
    pub(crate) fn new(
        mut machine: Worker,
        inbox: Inbox<WorkerInput>,
        registry: Locator,
        executor: Executor,
        store: Arc<Store>,
        mesh: Mesh,
        runtime: Handle,
    ) -> WorkerActor {
        machine.let_kinds_finish(starling_runtime::profile::foreign_kinds());
        WorkerActor {
            machine,
            inbox,
            registry,
            published: FixedSet::default(),
            started: Instant::now(),
            executor,
            allocations: Arc::default(),
            store,
            mesh,
            runtime,
            retired: Arc::default(),
            draining: DrainState::default(),
            outbox: None,
            status: WorkerStatus::default(),
            effects: WorkerEffects::default(),
            spare_effects: WorkerEffects::default(),
            to_scheduler: Vec::new(),
            is_urgent: false,
            is_flush_due: false,
            last_sent: Instant::now(),
            to_registry: Vec::new(),
            spans: None,
        }
    }

    /// Sets the signal to notify when the scheduler has retired the worker.
    pub(crate) fn with_retirement_signal(self, retired: Arc<Notify>) -> WorkerActor {
        WorkerActor { retired, ..self }
    }

    /// Publishes the cores and devices of tasks in this table.
    pub(crate) fn with_allocations(self, allocations: Arc<TaskAllocations>) -> WorkerActor {
        WorkerActor { allocations, ..self }
    }

    /// Traces tasks to `spans`, under the worker's name.
    pub(crate) fn with_spans(self, spans: Option<Spans>, name: String) -> WorkerActor {
        let spans = spans.map(|spans| WorkerSpans::new(spans, self.started, name));
        WorkerActor { spans, ..self }
    }

    fn event(&mut self, event: Event) {
        let now = self.now();
        if let Some(spans) = &mut self.spans {
            spans.event(now, &event);
        }
        if matches!(event, Event::Executed { .. } | Event::Status(_)) {
            self.report_exchanges();
        }
        if let Event::Executed { task, attempt, outcome: Outcome::Failed { .. }, .. } = event {
            let is_lost = |input| self.store.should_recompute(input);
            self.machine.give_back_if_inputs_lost(task, attempt, is_lost, &mut self.effects);
        }
        self.machine.apply(now, WorkerEvent::Base(event), &mut self.effects);
    }

    /// Reports the bytes of exchanges. That must precede a join's completion, after which the scheduler may forget it.
    fn report_exchanges(&mut self) {
        let mut events = Vec::new();
        self.store.take_exchange_events(&mut events);
        self.machine.take_exchange_events(&mut events);
        if !events.is_empty() {
            self.to_scheduler.push(WorkerMessage::ExchangeEvents(events));
        }
    }

    fn drain(&mut self, command: DrainCommand) {
        // An error of a sender means that nobody waits any longer.
        match command {
            DrainCommand::RequestRetirement { keep_alive, activity } => {
                self.draining.keep_alive = Some(keep_alive);
                self.machine.drain(&mut self.effects);
                self.event(Event::LeaveWanted);
                let _ = activity.send(self.draining.activity(&self.machine));
            }
            DrainCommand::Finish { activity } => {
                self.machine.drain(&mut self.effects);
                let _ = activity.send(if self.machine.is_busy() { Activity::Running } else { Activity::Stalled });
            }
            DrainCommand::Stop => self.draining.keep_alive = None,
        }
    }

    /// The timestamp for a batch of events. Reading the clock costs as much as handling a small event.
    fn now(&self) -> Time {
        Time(self.started.elapsed().as_micros() as u64)
    }

    /// Adds the number of abandoned threads to the status that the memory monitor reports.
    fn on_status(&mut self, status: WorkerStatus) {
        self.status = WorkerStatus { threads_abandoned: self.executor.abandoned(), ..status };
        self.event(Event::Status(self.status));
    }

    fn put(&mut self, task: TaskId, value: Admitted) -> Result<(), String> {
        // Earlier events may free an output with this id, which must not remove the new value.
        self.perform();
        if self.outbox.is_none() {
            return Err(format!("the worker has no scheduler: {TRY_AGAIN}"));
        }
        if !self.machine.accepts(task) {
            return Err(format!("task {task} still runs or is fetched on this worker: {TRY_AGAIN}"));
        }
        let nbytes = self.store.place(task, value);
        self.event(Event::Stored { task, nbytes });
        Ok(())
    }

    /// Drops values. Their `Drop` may be the user's code. Large values are dropped on another thread, because that
    /// takes time.
    fn drop_values(&self, values: Vec<Removed>) {
        const LARGE_BYTES: u64 = 64 * 1024;
        if values.is_empty() {
            return;
        }
        let nbytes = values.iter().map(Removed::memory_bytes).sum::<u64>();
        let is_large = nbytes > LARGE_BYTES;
        let drop_all = move || {
            if catch_unwind(AssertUnwindSafe(|| on_deep_stack(nbytes, || drop(values)))).is_err() {
                tracing::warn!("a value panicked when it was dropped");
            }
        };
        if is_large {
            self.runtime.spawn_blocking(drop_all);
        } else {
            drop_all();
        }
    }

    /// Fetches outputs in a background task, which stores them and then notifies the state machine.
    fn fetch(&self, from: WorkerId, node: NodeId, tasks: Vec<TaskId>) {
        let (mesh, store, inbox) = (self.mesh.clone(), Arc::clone(&self.store), self.inbox.clone());
        spawn_on(&self.runtime, async move {
            let mut outcome: FixedMap<TaskId, Option<u64>> = tasks.iter().map(|&task| (task, None)).collect();
            // Values that have to wait for the disk do so on another thread. The size of a fetch bounds them.
            let mut deferred = Vec::new();
            let mut rejected = Vec::new();
            let fetched = mesh
                .fetch(node, &tasks, &mut |task, block| {
                    let Some(encoded) = block else { return };
                    match store.admit_now(Value::Encoded(encoded)) {
                        Ok(Ok(admitted)) => drop(outcome.insert(task, Some(store.place(task, admitted)))),
                        Ok(Err(value)) => deferred.push((task, value)),
                        Err(error) => rejected.push((task, error)),
                    }
                })
                .await;
            if !deferred.is_empty() {
                let store = Arc::clone(&store);
                let insert_all = move || -> Vec<(TaskId, Result<u64, StoreError>)> {
                    deferred.into_iter().map(|(task, value)| (task, store.insert(task, value))).collect()
                };
                // This fails only when the node shuts down.
                for (task, inserted) in tokio::task::spawn_blocking(insert_all).await.unwrap_or_default() {
                    match inserted {
                        Ok(nbytes) => drop(outcome.insert(task, Some(nbytes))),
                        Err(error) => rejected.push((task, error)),
                    }
                }
            }
            for (task, error) in rejected {
                tracing::warn!(%task, %error, "a fetched value could not be stored");
                inbox.push(WorkerInput::Event(Event::NoRoom { task, message: error.to_string() }));
            }
            if let Err(error) = fetched {
                tracing::warn!(%node, %error, "a fetch failed");
            }
            inbox.push(WorkerInput::Event(Event::Fetched { from, outcome: outcome.into_iter().collect() }));
        });
    }

    /// Looks for an output at the nodes that the registry names, one after the other.
    fn search_output(&mut self, task: TaskId, attempt: Attempt) {
        let local_node = self.mesh.node();
        let mut nodes = self.registry.locations.read().who_has_try(task, attempt);
        nodes.retain(|node| *node != local_node);
        nodes.truncate(SEARCHED_NODES_MAX);
        if nodes.is_empty() {
            return self.event(Event::Sought { task, nbytes: None });
        }
        let (mesh, store, inbox) = (self.mesh.clone(), Arc::clone(&self.store), self.inbox.clone());
        spawn_on(&self.runtime, async move {
            let nbytes = match find(&mesh, &nodes, task, attempt).await {
                // This may wait for the disk, and fails only when the node shuts down.
                Some(found) => {
                    tokio::task::spawn_blocking(move || store.insert(task, Value::Encoded(found))).await.ok()
                }
                None => None,
            };
            let nbytes = nbytes.and_then(|stored| {
                stored
                    .inspect_err(|error| {
                        tracing::warn!(%task, %error, "a fetched value could not be stored");
                        inbox.push(WorkerInput::Event(Event::NoRoom { task, message: error.to_string() }));
                    })
                    .ok()
            });
            inbox.push(WorkerInput::Event(Event::Sought { task, nbytes }));
        });
    }

    fn perform_one(&mut self, effect: Effect, freed: &mut Vec<Removed>) {
        if self.spans.is_some() {
            let now = self.now();
            self.spans.iter_mut().for_each(|spans| spans.effect(now, &effect));
        }
        match effect {
            Effect::ToScheduler(message) => {
                self.is_urgent |= !matches!(message, FromWorker::Finished { .. }) || !self.has_tiny_tasks();
                self.to_scheduler.push(message.into());
            }
            Effect::ToSchedulerSoon(message) => self.to_scheduler.push(message.into()),
            Effect::Fetch { from, node, tasks } => self.fetch(from, node, tasks),
            Effect::Execute(execution) => self.execute(execution),
            Effect::TakeBack { task, attempt } => {
                let execution = self.executor.take_back(task, attempt);
                self.event(Event::TakenBack { task, attempt, execution });
            }
            Effect::Cancel { task, attempt } => {
                let execution = match self.machine.allowed_call(task) {
                    Some(allowed) => self.executor.let_call_finish(task, attempt, allowed),
                    None => self.executor.cancel(task, attempt),
                };
                self.event(Event::TakenBack { task, attempt, execution });
            }
            Effect::Abandon { task, attempt } => {
                // If the task has finished meanwhile, its end is reported as usual.
                if self.executor.abandon(task, attempt) {
                    tracing::warn!(%task, attempt = attempt.0, "a task was abandoned after its timeout");
                    self.fail_task(task, attempt, FailureCause::Cancelled);
                }
            }
            Effect::Leave if self.draining.postpones_retirement(&self.machine) => {}
            Effect::Leave => self.retired.notify_one(),
            Effect::Seek { task, attempt } => self.search_output(task, attempt),
            Effect::List { task, holding } => {
                self.published.insert(task);
                self.to_registry.push((task, Some(holding)));
            }
            Effect::Unlist { task } => self.unpublish(task),
            Effect::Free { task } => {
                freed.extend(self.store.remove(task));
                self.unpublish(task);
            }
        }
    }

    fn unpublish(&mut self, task: TaskId) {
        if self.published.remove(&task) {
            self.to_registry.push((task, None));
        }
    }

    /// True if most tasks here take less time than waking a thread to report them.
    fn has_tiny_tasks(&self) -> bool {
        self.machine.mean_us().is_some_and(|mean_us| mean_us <= TINY_TASK_US)
    }

    /// True if the messages can be held for batching, because other running tasks will finish soon.
    fn may_batch(&self) -> bool {
        let batch_delay = if self.has_tiny_tasks() { TINY_BATCH_DELAY } else { BATCH_DELAY };
        !self.is_urgent
            && self.machine.is_busy()
            && self.to_scheduler.len() < BATCH_LEN_MAX
            && self.last_sent.elapsed() < batch_delay
    }

    /// Schedules a flush of the batched messages, in case no other input arrives.
    fn schedule_flush(&mut self) {
        if std::mem::replace(&mut self.is_flush_due, true) {
            return;
        }
        let inbox = self.inbox.clone();
        spawn_on(&self.runtime, async move {
            tokio::time::sleep(BATCH_DELAY).await;
            inbox.push(WorkerInput::Flush);
        });
    }

    /// Sends the batched messages to the scheduler.
    fn send(&mut self) {
        self.is_urgent = false;
        self.last_sent = Instant::now();
        if let Some(outbox) = &self.outbox {
            // If the outbox is closed, the reader of the same link reports that.
            let _ = outbox.send(self.to_scheduler.drain(..));
        }
        self.to_scheduler.clear();
    }

    fn execute(&mut self, execution: Execution) {
        if let Some(allocation) = self.machine.allocation(execution.task, execution.attempt) {
            self.allocations.insert(execution.task, execution.attempt, allocation.clone());
        }
        if let Err(execution) = self.executor.execute(execution) {
            // The state machine counts free threads, so this is an internal error. Fail the task, so that its client
            // does not wait forever.
            tracing::error!(task = %execution.task, "no thread is free for a task");
            let cause = FailureCause::Store { message: "no thread is free".into() };
            self.fail_task(execution.task, execution.attempt, cause);
        }
    }

    fn fail_task(&mut self, task: TaskId, attempt: Attempt, cause: FailureCause) {
        let outcome = Outcome::Failed { name: String::new(), cause };
        self.event(Event::Executed { task, attempt, run_us: 0, outcome });
    }
}

impl NodeActor for WorkerActor {
    type Input = WorkerInput;
    const TICK: Option<Duration> = Some(Duration::from_micros(TICK_US));

    fn input(&mut self, input: WorkerInput) {
        match input {
            WorkerInput::Registered { outbox } => {
                // First collect the tasks that have started or finished.
                self.perform();
                self.outbox = Some(outbox);
                self.event(Event::Registered);
            }
            WorkerInput::FromScheduler(messages) => {
                let now = self.now();
                for message in messages {
                    match message {
                        WorkerOrder::Warning { text } => tracing::warn!(warning = text),
                        WorkerOrder::Trace { task, context } => self.executor.set_trace(task, *context),
                        order => self.machine.apply(now, WorkerEvent::FromScheduler(order), &mut self.effects),
                    }
                }
            }
            WorkerInput::Event(Event::Status(status)) => self.on_status(status),
            WorkerInput::Event(event) => self.event(event),
            WorkerInput::Pin(change) => self.machine.apply(self.now(), WorkerEvent::Pin(change), &mut self.effects),
            WorkerInput::FromTask(event) => self.machine.apply(self.now(), event, &mut self.effects),
            WorkerInput::Put { task, value, answer } => {
                // An error means that the peer waits no longer.
                let _ = answer.send(self.put(task, value));
            }
            WorkerInput::Holds { task, attempt, answer } => {
                // An error means that the peer waits no longer.
                let _ = answer.send(self.machine.holds_try(task, attempt));
            }
            WorkerInput::Drain(command) => self.drain(command),
            WorkerInput::RunningTimes(answer) => drop(answer.send(self.executor.running_times())),
            WorkerInput::Flush => (self.is_flush_due, self.is_urgent) = (false, true),
            WorkerInput::SchedulerLost => {
                self.perform();
                self.outbox = None;
                // The next scheduler learns of unsent results from the worker's inventory.
                self.to_scheduler.clear();
                self.event(Event::SchedulerLost);
            }
        }
    }

    fn perform(&mut self) {
        let mut effects = std::mem::take(&mut self.spare_effects);
        let mut freed = Vec::new();
        // Performing an effect may produce further ones.
        while !self.effects.0.is_empty() {
            std::mem::swap(&mut effects, &mut self.effects);
            for effect in effects.0.drain(..) {
                match effect {
                    WorkerEffect::Base(effect) => self.perform_one(effect, &mut freed),
                    WorkerEffect::ToScheduler(message) => {
                        self.is_urgent = true;
                        self.to_scheduler.push(message);
                    }
                }
            }
        }
        self.spare_effects = effects;
        self.allocations.retain(|task, attempt| self.machine.allocation(task, attempt).is_some());
        self.drop_values(freed);
        if !self.to_registry.is_empty() {
            self.registry
                .inbox
                .push(registry_actor::RegistryInput::LocalChanges(std::mem::take(&mut self.to_registry)));
        }
        if self.to_scheduler.is_empty() {
            return;
        }
        if self.may_batch() {
            self.schedule_flush();
        } else {
            self.send();
        }
    }

    fn needs_ticks(&self) -> bool {
        self.machine.needs_ticks() || self.status.threads_abandoned > 0
    }

    fn tick(&mut self) {
        let threads_abandoned = self.executor.abandoned();
        if threads_abandoned != self.status.threads_abandoned {
            self.on_status(self.status);
        }
        for (task, attempt) in self.executor.take_preparing() {
            self.machine.restart_time_limit(self.now(), task, attempt);
        }
        self.event(Event::Tick);
    }
}
