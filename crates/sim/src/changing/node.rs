//! A store, threads and fetches around the worker state machine. Each of their operations takes several steps.

use std::collections::{BTreeMap, VecDeque};

use starling_core::failure::FailureCause;
use starling_core::ids::{Attempt, NodeId, TaskId, Time, WorkerId};
use starling_core::protocol::{
    OutputFingerprint, WorkerEffect, WorkerEffects, WorkerEvent, WorkerMessage, WorkerOrder,
};
use starling_core::splitmix::mix;
use starling_core::wire::WorkerInfo;
use starling_core::worker::{Config, Effect, Event, Execution, Outcome, Worker};

use super::Value;
use super::client::Graph;
use crate::cluster::node_id;
use crate::rng::Rng;

const NTHREADS: u32 = 2;
const MEMORY_LIMIT: u64 = 1_000_000;

/// The size of an output. Joins of the large ones wait for memory, and those of the small ones may be sent ahead.
fn nbytes_of(task: TaskId) -> u64 {
    if task.index % 3 == 2 { MEMORY_LIMIT } else { 1_000 }
}

/// The next step of a fetch or an execution.
enum Operation {
    Request { from: WorkerId, node: NodeId, tasks: Vec<TaskId> },
    Store { from: WorkerId, values: Vec<(TaskId, Option<Value>)> },
    Compute { task: TaskId, attempt: Attempt, inputs: Value, is_cancelled: bool },
    Report(Event),
}

pub(super) struct Node {
    number: u8,
    has_fingerprints: bool,
    machine: Worker,
    /// Effects that wait for the next step.
    effects: WorkerEffects,
    store: BTreeMap<TaskId, Value>,
    operations: Vec<Operation>,
    pub(super) worker: Option<WorkerId>,
    pub(super) inbox: VecDeque<WorkerOrder>,
    pub(super) outbox: VecDeque<WorkerMessage>,
}

impl Node {
    pub(super) fn new(number: u8, has_fingerprints: bool) -> Node {
        let (node, resources) = (node_id(number), Default::default());
        let config = Config { node, nthreads: NTHREADS, fetches_max: 2, fetch_bytes_max: 2_000, resources };
        Node {
            number,
            has_fingerprints,
            machine: Worker::new(config).with_memory_limit(MEMORY_LIMIT),
            effects: WorkerEffects::default(),
            store: BTreeMap::new(),
            operations: Vec::new(),
            worker: None,
            inbox: VecDeque::new(),
            outbox: VecDeque::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.store.is_empty() && self.operations.is_empty()
    }

    /// The answer of a node to a fetch.
    pub(super) fn serve(nodes: &[Node], node: NodeId, task: TaskId) -> Option<Value> {
        nodes.iter().find(|candidate| node_id(candidate.number) == node)?.store.get(&task.whole()).cloned()
    }

    pub(super) fn register(&mut self, now: Time, worker: WorkerId) -> WorkerInfo {
        self.worker = Some(worker);
        self.handle(now, Event::Registered);
        WorkerInfo { node: node_id(self.number), nthreads: NTHREADS, ..WorkerInfo::default() }
    }

    /// Ends the registration, and returns it.
    pub(super) fn disconnect(&mut self, now: Time, has_crashed: bool) -> Option<WorkerId> {
        let worker = self.worker.take();
        if has_crashed {
            *self = Node::new(self.number, self.has_fingerprints);
        } else if worker.is_some() {
            self.handle(now, Event::SchedulerLost);
            let is_message = |effect: &WorkerEffect| {
                matches!(
                    effect,
                    WorkerEffect::ToScheduler(_)
                        | WorkerEffect::Base(Effect::ToScheduler(_) | Effect::ToSchedulerSoon(_))
                )
            };
            self.effects.0.retain(|effect| !is_message(effect));
            self.inbox.clear();
            self.outbox.clear();
        }
        worker
    }

    fn handle(&mut self, now: Time, event: Event) {
        self.machine.apply(now, WorkerEvent::Base(event), &mut self.effects);
    }

    /// Handles the next order of the scheduler.
    pub(super) fn receive(&mut self, now: Time) -> Result<(), String> {
        if let Some(order) = self.inbox.pop_front() {
            self.machine.apply(now, WorkerEvent::FromScheduler(order), &mut self.effects);
        }
        self.perform(now)
    }

    /// Advances a random operation of the node with this number.
    pub(super) fn step(
        nodes: &mut [Node],
        number: usize,
        now: Time,
        graph: &Graph,
        rng: &mut Rng,
    ) -> Result<(), String> {
        nodes[number].perform(now)?;
        let operations = &mut nodes[number].operations;
        if operations.is_empty() {
            return Ok(());
        }
        let next = match operations.swap_remove(rng.below(operations.len() as u64) as usize) {
            Operation::Request { from, node, tasks } => {
                let values = tasks.into_iter().map(|task| (task, Node::serve(nodes, node, task))).collect();
                Operation::Store { from, values }
            }
            Operation::Store { from, values } => {
                let outcome =
                    values.iter().map(|(task, value)| (*task, value.as_ref().map(|_| nbytes_of(*task)))).collect();
                nodes[number].store.extend(values.into_iter().filter_map(|(task, value)| Some((task, value?))));
                Operation::Report(Event::Fetched { from, outcome })
            }
            Operation::Compute { task, attempt, is_cancelled: true, .. } => Operation::Report(cancelled(task, attempt)),
            Operation::Compute { task, attempt, inputs, .. } => {
                let value = graph.compute(task.index, inputs, rng);
                nodes[number].finish(now, task, attempt, value, graph.has_parts(task.index))
            }
            Operation::Report(event) => {
                nodes[number].handle(now, event);
                return nodes[number].perform(now);
            }
        };
        nodes[number].operations.push(next);
        nodes[number].perform(now)
    }

    fn finish(&mut self, now: Time, task: TaskId, attempt: Attempt, value: Value, has_parts: bool) -> Operation {
        if has_parts && self.has_fingerprints {
            let fingerprint = value.iter().fold(0, |sum, (_, number)| mix(sum ^ number));
            let output = OutputFingerprint { task, attempt, fingerprint };
            self.machine.apply(now, WorkerEvent::Fingerprint(output), &mut self.effects);
        }
        self.store.insert(task, value);
        let outcome = Outcome::Stored { nbytes: nbytes_of(task), inline: None };
        Operation::Report(Event::Executed { task, attempt, run_us: 5_000, outcome })
    }

    fn perform(&mut self, now: Time) -> Result<(), String> {
        while !self.effects.0.is_empty() {
            for effect in std::mem::take(&mut self.effects.0) {
                match effect {
                    WorkerEffect::ToScheduler(message) => self.outbox.push_back(message),
                    WorkerEffect::Base(effect) => self.perform_one(now, effect)?,
                }
            }
        }
        Ok(())
    }

    fn perform_one(&mut self, now: Time, effect: Effect) -> Result<(), String> {
        match effect {
            Effect::ToScheduler(message) | Effect::ToSchedulerSoon(message) => self.outbox.push_back(message.into()),
            Effect::Fetch { from, node, tasks } => self.operations.push(Operation::Request { from, node, tasks }),
            Effect::Execute(Execution { task, attempt, inputs, .. }) => {
                let values: Option<Vec<&Value>> = inputs.iter().map(|input| self.store.get(input)).collect();
                let values = values.ok_or_else(|| format!("{task} runs without its inputs"))?;
                let inputs = values.into_iter().flatten().copied().collect();
                self.operations.push(Operation::Compute { task, attempt, inputs, is_cancelled: false });
            }
            Effect::Free { task } => drop(self.store.remove(&task)),
            Effect::TakeBack { task, attempt } => self.handle(now, Event::TakenBack { task, attempt, execution: None }),
            Effect::Cancel { task, attempt } => {
                let position = self.position_of(task, attempt);
                if let Some(Operation::Compute { is_cancelled, .. }) = position.map(|it| &mut self.operations[it]) {
                    *is_cancelled = true;
                }
                self.handle(now, Event::TakenBack { task, attempt, execution: None });
            }
            Effect::Abandon { task, attempt } => {
                if let Some(position) = self.position_of(task, attempt) {
                    self.operations.swap_remove(position);
                    self.handle(now, cancelled(task, attempt));
                }
            }
            Effect::Leave | Effect::Seek { .. } | Effect::List { .. } | Effect::Unlist { .. } => {}
        }
        Ok(())
    }

    fn position_of(&self, running: TaskId, running_attempt: Attempt) -> Option<usize> {
        self.operations.iter().position(|operation| {
            matches!(operation, Operation::Compute { task, attempt, .. } if (*task, *attempt) == (running, running_attempt))
        })
    }
}

fn cancelled(task: TaskId, attempt: Attempt) -> Event {
    let outcome = Outcome::Failed { name: String::new(), cause: FailureCause::Cancelled };
    Event::Executed { task, attempt, run_us: 0, outcome }
}
