//! Property test: the worker agrees with its store under arbitrary events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::env::{Env, assignment, needs, part_of_8, task};
use crate::failure::FailureCause;
use crate::ids::{Attempt, TaskId, WorkerId};
use crate::wire::{Assignment, FromWorker, Inventory};
use crate::worker::{Effect, Event, Execution, Outcome};

/// An action of the scheduler, the peers or the executor. Actions come in any order, but each fetch and execution that
/// has started ends exactly once, and every request to the executor is answered.
#[derive(Clone, Debug)]
enum FuzzStep {
    Compute(u32, u32, Vec<(u32, Vec<u32>)>),
    Cancel(u32, u32),
    Steal(u32, u32),
    Acquire(u32, Vec<u32>),
    Free(u32),
    List(u32),
    PeerLost(u32),
    Peer(u32),
    Stored(u32),
    NoRoom(u32),
    SchedulerLost,
    Registered,
    Pause(bool),
    Tick(u64),
    /// One of the in-flight fetches ends. The bit mask selects the outputs that arrived.
    EndFetch(usize, u32),
    /// One of the running executions ends.
    EndExecution(usize, bool),
    /// One of the running executions is suspended, or continues.
    ToggleSuspension(usize),
    /// The executor answers a request: it abandons a task unless it has just ended, or returns an unstarted one.
    Answer(usize, bool),
    /// A fetch and an execution end that never started.
    SpuriousEvents(u32),
}

fn step() -> impl Strategy<Value = FuzzStep> {
    let inputs = vec((0..8u32, vec(0..5u32, 0..3)), 0..4);
    prop_oneof![
        8 => (0..8u32, 1..5u32, inputs).prop_map(|(index, attempt, inputs)| FuzzStep::Compute(index, attempt, inputs)),
        3 => (0..8u32, 1..5u32).prop_map(|(index, attempt)| FuzzStep::Cancel(index, attempt)),
        3 => (0..8u32, 1..5u32).prop_map(|(index, attempt)| FuzzStep::Steal(index, attempt)),
        3 => (0..8u32, vec(0..5u32, 0..3)).prop_map(|(index, holders)| FuzzStep::Acquire(index, holders)),
        3 => (0..8u32).prop_map(FuzzStep::Free),
        2 => (0..8u32).prop_map(FuzzStep::List),
        1 => (0..5u32).prop_map(FuzzStep::PeerLost),
        1 => (0..5u32).prop_map(FuzzStep::Peer),
        1 => (0..8u32).prop_map(FuzzStep::Stored),
        1 => (0..8u32).prop_map(FuzzStep::NoRoom),
        1 => Just(FuzzStep::SchedulerLost),
        2 => Just(FuzzStep::Registered),
        2 => any::<bool>().prop_map(FuzzStep::Pause),
        2 => prop_oneof![9 => 0..3_000u64, 1 => Just(60_000_000)].prop_map(FuzzStep::Tick),
        5 => (any::<usize>(), any::<u32>()).prop_map(|(choice, bits)| FuzzStep::EndFetch(choice, bits)),
        5 => (any::<usize>(), any::<bool>()).prop_map(|(choice, fails)| FuzzStep::EndExecution(choice, fails)),
        3 => any::<usize>().prop_map(FuzzStep::ToggleSuspension),
        4 => (any::<usize>(), any::<bool>()).prop_map(|(choice, bit)| FuzzStep::Answer(choice, bit)),
        1 => (0..8u32).prop_map(FuzzStep::SpuriousEvents),
    ]
}

/// An assignment whose constraints depend on its index: a timeout of one millisecond, one of the worker's two `gpu`,
/// or partitioned inputs.
fn constrained_assignment(index: u32, attempt: u32, inputs: &[(u32, &[u32])]) -> Assignment {
    let mut assignment = Assignment { attempt: Attempt(attempt), ..assignment(index, inputs) };
    assignment.timeout_ms = u32::from(index % 4 == 1);
    assignment.requirements = (index % 4 == 2).then(|| Arc::new(needs("gpu", 1)));
    assignment.part = (index >= 4).then(|| part_of_8(index % 2, attempt % 2));
    // Such joins need a reservation.
    assignment.inputs.iter_mut().filter(|_| index >= 5).for_each(|input| input.nbytes = 100_000);
    assignment
}

#[derive(Debug)]
enum ExecutorRequest {
    TakeBack(TaskId, Attempt),
    Cancel(TaskId, Attempt),
    Abandon(TaskId, Attempt),
}

#[derive(Debug)]
struct RunningExecution {
    task: TaskId,
    attempt: Attempt,
    is_suspended: bool,
    is_cancelled: bool,
}

#[derive(Default)]
struct FuzzModel {
    nthreads: usize,
    fetches: Vec<(WorkerId, Vec<TaskId>)>,
    lookups: Vec<TaskId>,
    /// The outputs that the worker has listed in the registry.
    listed: BTreeSet<TaskId>,
    queue: Vec<Execution>,
    threads: Vec<RunningExecution>,
    executor_requests: Vec<ExecutorRequest>,
    /// The number of unanswered requests for copies, at most one for each output.
    acquired: BTreeMap<TaskId, u32>,
    /// The outputs in the store. Once nothing is in progress, the machine must know exactly these.
    store: BTreeSet<TaskId>,
    has_scheduler: bool,
    /// The outputs that were reported to a scheduler and not freed. They must be in the next inventory.
    reported: BTreeSet<TaskId>,
}

impl FuzzModel {
    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Fetch { from, tasks, .. } => self.fetches.push((from, tasks)),
                Effect::Execute(execution) => self.queue.push(execution),
                Effect::Free { task } => {
                    self.store.remove(&task);
                    self.listed.remove(&task);
                }
                Effect::Seek { task, .. } => self.lookups.push(task),
                Effect::List { task, .. } => {
                    assert!(self.store.contains(&task), "{task} is reported as stored");
                    self.listed.insert(task);
                }
                Effect::Unlist { task } => assert!(self.listed.remove(&task), "{task} was not listed"),
                Effect::ToScheduler(message) | Effect::ToSchedulerSoon(message) => self.receive(message),
                Effect::TakeBack { task, attempt } => {
                    self.executor_requests.push(ExecutorRequest::TakeBack(task, attempt))
                }
                Effect::Cancel { task, attempt } => self.executor_requests.push(ExecutorRequest::Cancel(task, attempt)),
                Effect::Abandon { task, attempt } => {
                    self.executor_requests.push(ExecutorRequest::Abandon(task, attempt))
                }
                Effect::Leave => {}
            }
        }
        while !self.queue.is_empty() && self.threads.iter().filter(|it| !it.is_suspended).count() < self.nthreads {
            let execution = self.queue.remove(0);
            let (task, attempt) = (execution.task, execution.attempt);
            let has_inputs = execution.inputs.iter().all(|input| self.store.contains(input));
            assert!(has_inputs, "{task} runs without its inputs");
            self.threads.push(RunningExecution { task, attempt, is_suspended: false, is_cancelled: false });
        }
    }

    fn receive(&mut self, message: FromWorker) {
        assert!(self.has_scheduler, "{message:?} is sent without a scheduler");
        match message {
            FromWorker::Replica { task, .. } => {
                self.acquired.remove(&task);
                self.reported.insert(task);
            }
            FromWorker::NotAcquired { task } => drop(self.acquired.remove(&task)),
            FromWorker::Finished { task, .. } => drop(self.reported.insert(task)),
            FromWorker::Inventory(inventory) => self.check_inventory(&inventory),
            _ => {}
        }
    }

    /// Checks an inventory, which has one chunk because there are so few tasks.
    fn check_inventory(&mut self, inventory: &Inventory) {
        let outputs: BTreeSet<TaskId> = inventory.outputs.iter().map(|output| output.0).collect();
        let running: BTreeSet<TaskId> = inventory.running.iter().map(|running| running.task).collect();
        assert!(inventory.is_last && outputs.is_disjoint(&running), "{inventory:?}");
        assert!(outputs.is_subset(&self.store), "{inventory:?} is not here");
        for it in &inventory.running {
            let is_waiting = |on: &RunningExecution| on.task == it.task && on.is_suspended == it.is_suspended;
            let is_queued = !it.is_suspended && self.queue.iter().any(|queued| queued.task == it.task);
            assert!(is_queued || self.threads.iter().any(is_waiting), "{it:?} does not run");
        }
        let unreported = self.reported.iter().find(|task| !outputs.contains(*task) && !running.contains(*task));
        assert_eq!(unreported, None, "{inventory:?} lacks something");
        self.reported.extend(outputs);
    }

    fn end_fetch(&mut self, env: &mut Env, choice: usize, bits: u32) {
        if self.lookups.len() > choice % 4 {
            let task = self.lookups.swap_remove(choice % 4);
            let nbytes = (bits & 1 == 1).then_some(10);
            self.store.extend(nbytes.map(|_| task));
            return env.event(Event::Sought { task, nbytes });
        }
        if self.fetches.is_empty() {
            return;
        }
        let (from, tasks) = self.fetches.swap_remove(choice % self.fetches.len());
        let arrives = |position: usize| bits >> (position % 32) & 1 == 1;
        let outcome: Vec<_> =
            tasks.iter().enumerate().map(|(position, task)| (*task, arrives(position).then_some(10))).collect();
        self.store.extend(outcome.iter().filter(|entry| entry.1.is_some()).map(|entry| entry.0));
        env.event(Event::Fetched { from, outcome });
    }

    fn end_execution(&mut self, env: &mut Env, choice: usize, fails: bool) {
        if self.threads.is_empty() {
            return;
        }
        let RunningExecution { task, attempt, is_cancelled, .. } =
            self.threads.swap_remove(choice % self.threads.len());
        self.report_executed(env, task, attempt, fails || is_cancelled);
    }

    fn report_executed(&mut self, env: &mut Env, task: TaskId, attempt: Attempt, fails: bool) {
        let outcome = if fails {
            Outcome::Failed { name: "work".into(), cause: FailureCause::UnknownKind }
        } else {
            self.store.insert(task);
            Outcome::Stored { nbytes: 10, inline: None }
        };
        env.event(Event::Executed { task, attempt, run_us: 1, outcome });
    }

    fn toggle_suspension(&mut self, env: &mut Env, choice: usize) {
        if self.threads.is_empty() {
            return;
        }
        let position = choice % self.threads.len();
        let thread = &mut self.threads[position];
        thread.is_suspended = !thread.is_suspended;
        let (task, attempt) = (thread.task, thread.attempt);
        let waits = thread.is_suspended;
        env.event(if waits { Event::Suspended { task, attempt } } else { Event::Resumed { task, attempt } });
    }

    fn answer(&mut self, env: &mut Env, choice: usize, has_ended: bool) {
        if self.executor_requests.is_empty() {
            return;
        }
        match self.executor_requests.remove(choice % self.executor_requests.len()) {
            ExecutorRequest::TakeBack(task, attempt) => {
                let position = self.queue.iter().position(|it| it.task == task && it.attempt == attempt);
                let execution = position.map(|position| self.queue.remove(position));
                env.event(Event::TakenBack { task, attempt, execution });
            }
            ExecutorRequest::Cancel(task, attempt) => {
                let position = self.queue.iter().position(|it| it.task == task && it.attempt == attempt);
                let execution = position.map(|position| self.queue.remove(position));
                let is_match = |it: &&mut RunningExecution| it.task == task && it.attempt == attempt;
                if let Some(thread) = self.threads.iter_mut().find(is_match) {
                    thread.is_cancelled = true;
                }
                env.event(Event::TakenBack { task, attempt, execution });
            }
            ExecutorRequest::Abandon(task, attempt) => {
                if let Some(position) = self.queue.iter().position(|it| it.task == task && it.attempt == attempt) {
                    self.queue.remove(position);
                    self.report_executed(env, task, attempt, true);
                } else if let Some(position) =
                    self.threads.iter().position(|it| it.task == task && it.attempt == attempt)
                {
                    self.threads.remove(position);
                    self.report_executed(env, task, attempt, !has_ended);
                }
            }
        }
    }

    fn step(&mut self, env: &mut Env, step: FuzzStep) {
        match step {
            FuzzStep::Compute(index, attempt, inputs) => {
                let inputs = inputs.iter().filter(|input| input.0 != index);
                let inputs: Vec<_> = inputs.map(|(input, holders)| (*input, holders.as_slice())).collect();
                env.assign(constrained_assignment(index, attempt, &inputs));
            }
            FuzzStep::Cancel(index, attempt) => env.cancel(index, attempt),
            FuzzStep::Steal(index, attempt) => env.steal(index, attempt),
            FuzzStep::Acquire(index, holders) => {
                if self.has_scheduler {
                    self.acquired.insert(task(index), 1);
                }
                env.acquire(&[(index, &holders)]);
            }
            FuzzStep::Free(index) => {
                if self.has_scheduler {
                    self.reported.remove(&task(index));
                }
                env.free(index);
            }
            FuzzStep::List(index) => env.list(&[index]),
            FuzzStep::PeerLost(peer) => env.lose_peer(peer),
            FuzzStep::Peer(peer) => env.peer(peer),
            FuzzStep::Stored(index) => {
                if env.worker.accepts(task(index)) {
                    self.store.insert(task(index));
                    self.reported.insert(task(index));
                    env.stored(index);
                }
            }
            FuzzStep::NoRoom(index) => {
                for task in [task(index), task(index).part(index % 2)] {
                    env.event(Event::NoRoom { task, message: "full".into() });
                }
            }
            FuzzStep::SchedulerLost => {
                self.acquired.clear();
                self.has_scheduler = false;
                env.event(Event::SchedulerLost);
            }
            FuzzStep::Registered => {
                self.acquired.clear();
                self.has_scheduler = true;
                env.event(Event::Registered);
            }
            FuzzStep::Pause(paused) => env.pause(paused),
            FuzzStep::Tick(micros) => env.tick(micros),
            FuzzStep::EndFetch(choice, bits) => self.end_fetch(env, choice, bits),
            FuzzStep::EndExecution(choice, fails) => self.end_execution(env, choice, fails),
            FuzzStep::ToggleSuspension(choice) => self.toggle_suspension(env, choice),
            FuzzStep::Answer(choice, bit) => self.answer(env, choice, bit),
            FuzzStep::SpuriousEvents(index) => {
                env.fetched(77, &[(index, Some(10))]);
                env.fetched_parts(77, &[(index, 0, Some(10))]);
                env.failed(index, 1_000);
                for (task, attempt) in [(task(index), Attempt(1_000)), (task(99), Attempt(1))] {
                    env.event(Event::Suspended { task, attempt });
                    env.event(Event::Resumed { task, attempt });
                    env.event(Event::TakenBack { task, attempt, execution: None });
                }
            }
        }
        self.perform(env.take_effects());
    }

    /// Cancels all assignments, and ends everything that is in progress.
    fn settle(&mut self, env: &mut Env) {
        if !self.has_scheduler {
            self.step(env, FuzzStep::Registered);
        }
        self.step(env, FuzzStep::Pause(false));
        for (index, attempt) in (0..8).flat_map(|index| (1..5).map(move |attempt| (index, attempt))) {
            self.step(env, FuzzStep::Cancel(index, attempt));
        }
        while self.fetches.len()
            + self.lookups.len()
            + self.queue.len()
            + self.threads.len()
            + self.executor_requests.len()
            > 0
        {
            self.step(env, FuzzStep::Answer(0, true));
            self.step(env, FuzzStep::EndFetch(0, u32::MAX));
            self.step(env, FuzzStep::EndExecution(0, false));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    /// `Env` checks the invariants after every event.
    #[test]
    fn store_and_state_agree_under_arbitrary_events(
        steps in vec(step(), 0..80),
        nthreads in 1..3u32,
        fetches in 1..3usize,
        ahead in prop_oneof![Just(0), Just(3)],
        uses_registry in any::<bool>(),
    ) {
        let mut env = Env::with(nthreads, fetches, 25);
        env.run_ahead(ahead);
        env.limit_memory(400_000);
        if uses_registry {
            env.enable_lookups();
        }
        let mut model = FuzzModel { nthreads: nthreads as usize, has_scheduler: true, ..FuzzModel::default() };
        for step in steps {
            model.step(&mut env, step);
        }
        model.settle(&mut env);
        prop_assert_eq!(env.worker.executing_len() + env.worker.fetches_len() + env.worker.assignments_len(), 0);
        prop_assert_eq!(&model.acquired, &BTreeMap::new(), "unanswered");
        let held: BTreeSet<_> = env.worker.has_what().into_iter().map(|entry| entry.0).collect();
        prop_assert_eq!(&held, &model.store);
        prop_assert_eq!(env.worker.parts_len(), 0);
        prop_assert!(model.listed.is_subset(&held), "an absent output is listed");
        prop_assert_eq!(&held, &model.reported, "a scheduler could not have freed it");
        (0..8).for_each(|index| model.step(&mut env, FuzzStep::Free(index)));
        prop_assert_eq!(&model.store, &BTreeSet::new());
    }
}
