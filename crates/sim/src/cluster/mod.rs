//! A whole cluster in one thread: the real machines and a simulated world around them, all from one seed.
//!
//! **Messages.** A link is a stream: it keeps the order of its messages, and a late message delays those behind it.
//! Messages of different links overtake each other. All are encoded on the way. After a link is lost, its last messages
//! still arrive under the old id until the scheduler notices the loss, which may be after the same node has registered
//! again.
//!
//! **Repeated messages.** No stream repeats a message, but a faulty peer may, and the machines must bear it. The
//! simulation repeats messages that name an attempt, in both directions, and a client's `Release`, `Cancel` and
//! `Unreachable`, at once or much later. It does not repeat submissions and requests, which a token or an index
//! protects, nor `Free`, `Acquire` and `Replica`: these name an output without an attempt, so a late repetition would
//! mean another copy of it.
//!
//! **Stores and threads.** A fetch and an execution write to the store some time before the machine receives their
//! event, as in a real node. A task that exceeds its time loses its thread, and its later result is dropped.
//!
//! **Time.** The machines receive ticks while anything is under way. Faults come at random until the cluster is healed;
//! afterwards every promise must come true. Clients then cancel the tasks that no node may ever run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::ids::{Attempt, ClientId, NodeId, TaskId, Term, WorkerId};
use starling_core::scheduler::{self, Scheduler, TaskState};
use starling_core::wire::{FromClient, FromWorker, ToClient, ToWorker};
use starling_core::worker;

use crate::check::acknowledged_is_kept::Acknowledged;
use crate::check::leaving::LeavingWorkers;
use crate::check::one_attempt::{OneAttempt, ValueOrigin};
use crate::check::requests::{self, ClientRequest};
use crate::check::terms_grow::Terms;
use crate::check::{emptiness, resources};
use crate::client::{ClientEffect, SimClient};
use crate::clock::Clock;
use crate::deposed::Deposed;
use crate::failover::SimQuorum;
use crate::keep::Watcher;
use crate::node::{NodeAction, ScheduledAction, SimNode, Thread};
use crate::plan::SimPlan;
pub use crate::report::SimReport;
use crate::report::{name_from_worker, name_to_client, name_to_worker};
use crate::rng::Rng;
use crate::work;

/// A run with more events than this is taken for an endless loop.
const EVENTS_MAX: u64 = 3_000_000;

/// The simulated time after which the machines have given up every wait, in microseconds.
pub(crate) const LONG_US: u64 = 60_000_000;

/// An event of the simulated world.
#[derive(Debug)]
pub(crate) enum SimEvent {
    WorkerSays {
        worker: WorkerId,
        batch: Vec<u8>,
    },
    WorkerHears {
        worker: WorkerId,
        batch: Vec<u8>,
        term: u32,
    },
    ClientSays {
        client: ClientId,
        batch: Vec<u8>,
        term: u32,
    },
    ClientHears {
        client: ClientId,
        batch: Vec<u8>,
        term: u32,
    },
    WorkerIsUp {
        worker: WorkerId,
        term: u32,
    },
    WorkerIsDown {
        worker: WorkerId,
    },
    ClientIsUp {
        client: ClientId,
        term: u32,
    },
    ClientIsDown {
        client: ClientId,
    },
    /// The scheduler notices the loss of a link that its client has replaced by another one.
    OldClientIsDown {
        client: ClientId,
        term: u32,
    },
    /// The quorum has taken the next entry into the ledger.
    Logged {
        term: u32,
    },
    /// The new scheduler stops waiting for nodes and clients to return.
    Recovered {
        term: u32,
    },
    NodeRegisters {
        node: usize,
    },
    NodeActs {
        node: usize,
        life: u32,
        action: NodeAction,
    },
    NodePauses {
        node: usize,
        is_paused: bool,
    },
    NodeWantsToLeave {
        node: usize,
    },
    ClientActs {
        client: ClientId,
    },
    ClientFetches {
        client: ClientId,
        task: TaskId,
        from: WorkerId,
    },
    Fault,
    SchedulerTick,
    /// A deposed scheduler, which does not know yet that it is deposed, receives an event.
    DeposedActs {
        term: u32,
    },
    NodeTick {
        node: usize,
    },
}

impl SimEvent {
    fn is_tick(&self) -> bool {
        matches!(self, SimEvent::SchedulerTick | SimEvent::NodeTick { .. })
    }

    /// A readable description, with the decoded messages.
    fn describe(&self) -> String {
        match self {
            SimEvent::WorkerSays { worker, batch } => format!("{worker:?} says {:?}", decode::<FromWorker>(batch)),
            SimEvent::WorkerHears { worker, batch, .. } => format!("{worker:?} hears {:?}", decode::<ToWorker>(batch)),
            SimEvent::ClientSays { client, batch, .. } => format!("{client:?} says {:?}", decode::<FromClient>(batch)),
            SimEvent::ClientHears { client, batch, .. } => format!("{client:?} hears {:?}", decode::<ToClient>(batch)),
            other => format!("{other:?}"),
        }
    }
}

/// One direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SimLink {
    FromWorker(WorkerId),
    ToWorker(WorkerId),
    FromClient(ClientId),
    ToClient(ClientId),
    Ledger,
    /// From the threads and fetches of a node to its machine.
    Within(usize),
}

/// A running task that waits for a nested task, which its client has submitted for it.
#[derive(Debug)]
pub(crate) struct WaitingParent {
    node: usize,
    life: u32,
    thread: Thread,
    pub(crate) task: TaskId,
    client: ClientId,
    pub(crate) awaited: u32,
}

/// The simulated cluster.
#[derive(Debug)]
pub struct SimCluster {
    pub(crate) plan: Arc<SimPlan>,
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    sequence: u64,
    /// The future events, by time and sequence number.
    agenda: BTreeMap<(u64, u64), SimEvent>,
    /// The number of future events that are not ticks.
    open: u64,
    /// The arrival time of the last message of each link.
    pub(crate) links: BTreeMap<SimLink, u64>,
    pub(crate) scheduler: Scheduler,
    pub(crate) quorum: SimQuorum,
    /// The clock of the scheduler.
    pub(crate) clock: Clock,
    /// The scheduler of the previous term, which still acts until it notices that it is deposed.
    pub(crate) deposed: Option<Deposed>,
    /// The term of the current scheduler; 0 is the first.
    pub(crate) term: u32,
    pub(crate) nodes: Vec<SimNode>,
    /// The node of each worker id, until the scheduler notices the loss of that worker.
    pub(crate) workers: BTreeMap<WorkerId, usize>,
    workers_next: u32,
    pub(crate) clients: BTreeMap<ClientId, SimClient>,
    pub(crate) clients_next: u32,
    pub(crate) waiting_parents: Vec<WaitingParent>,
    /// Clients that have left, with the results that they asked to keep.
    pub(crate) departed_clients: Vec<SimClient>,
    /// The client that checks kept results at the end of a run.
    pub(crate) watcher: Option<Watcher>,
    /// The number of executions of each task.
    pub(crate) runs: BTreeMap<TaskId, u8>,
    /// Values that a client has put into stores without telling the scheduler yet.
    pub(crate) orphans: BTreeSet<TaskId>,
    pub(crate) leaving: LeavingWorkers,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) attempts: OneAttempt,
    pub(crate) terms: Terms,
    pub(crate) is_healed: bool,
    pub(crate) report: SimReport,
    /// Receives a line about every event.
    tracer: Option<fn(&str)>,
}

impl SimCluster {
    /// The cluster of a seed, before the first event.
    pub fn new(seed: u64) -> SimCluster {
        let mut rng = Rng::new(seed);
        let plan = Arc::new(SimPlan::new(&mut rng));
        let nodes = (0..plan.nodes).map(|number| SimNode::new(number as u8, &plan, &mut rng)).collect();
        let mut cluster = SimCluster {
            scheduler: new_scheduler(&plan, 0).recovering(),
            quorum: SimQuorum::new(),
            clock: Clock::default(),
            plan,
            rng,
            now: 0,
            sequence: 0,
            agenda: BTreeMap::new(),
            open: 0,
            links: BTreeMap::new(),
            deposed: None,
            term: 0,
            nodes,
            workers: BTreeMap::new(),
            workers_next: 0,
            clients: BTreeMap::new(),
            clients_next: 0,
            waiting_parents: Vec::new(),
            departed_clients: Vec::new(),
            watcher: None,
            runs: BTreeMap::new(),
            orphans: BTreeSet::new(),
            leaving: LeavingWorkers::default(),
            acknowledged: Acknowledged::default(),
            attempts: OneAttempt::default(),
            terms: Terms::default(),
            is_healed: false,
            report: SimReport::default(),
            tracer: None,
        };
        cluster.prepare();
        cluster
    }

    /// This cluster, which passes a line about every event to `tell`.
    pub fn traced(self, tell: fn(&str)) -> SimCluster {
        SimCluster { tracer: Some(tell), ..self }
    }

    fn prepare(&mut self) {
        for node in 0..self.nodes.len() {
            let at = if self.rng.chance(70) { self.rng.below(100) } else { self.rng.below(50_000) };
            self.at(at, SimEvent::NodeRegisters { node });
        }
        for _ in 0..self.plan.clients {
            self.connect_client();
        }
        self.plan_troubles();
        self.at(0, SimEvent::Recovered { term: 0 });
    }

    /// Runs the cluster to its end. An error names the broken promise.
    pub fn run(mut self) -> Result<SimReport, String> {
        self.run_until_quiet()?;
        self.heal()?;
        self.give_up_the_impossible()?;
        self.check_promises()?;
        self.check_where_things_are()?;
        self.release_all()?;
        self.check_kept()?;
        // Afterwards no machine waits for an input that nobody has requested again.
        self.now += LONG_US;
        self.run_until_quiet()?;
        emptiness::check(&self.scheduler, &self.nodes, |task| self.orphans.contains(&task))?;
        Ok(self.report)
    }

    pub(crate) fn at(&mut self, delay: u64, event: SimEvent) {
        self.sequence += 1;
        self.open += u64::from(!event.is_tick());
        self.agenda.insert((self.now + delay, self.sequence), event);
    }

    /// Sends a message along a link. It arrives after all earlier ones of that link.
    pub(crate) fn send(&mut self, link: SimLink, event: SimEvent) {
        let mut delay = self.rng.between(1, self.plan.delay_max_us);
        if matches!(link, SimLink::Within(_)) {
            delay /= 10;
        }
        if self.rng.below(1_000) < self.plan.stalls_permille {
            delay *= 20;
        }
        let due = self.now + delay;
        let last = self.links.entry(link).or_default();
        *last = due.max(*last);
        let delay = *last - self.now;
        self.at(delay, event);
    }

    pub(crate) fn run_until_quiet(&mut self) -> Result<(), String> {
        self.start_ticking();
        while let Some(((time, _), event)) = self.next_event() {
            self.now = time;
            self.open -= u64::from(!event.is_tick());
            self.report.events += 1;
            if self.report.events > EVENTS_MAX {
                return Err(format!("the run does not end after {EVENTS_MAX} events: {event:?}"));
            }
            if let Some(tell) = self.tracer {
                tell(&format!("{} {}", self.now, event.describe()));
            }
            self.handle_event(event)?;
        }
        Ok(())
    }

    fn start_ticking(&mut self) {
        self.at(scheduler::TICK_US, SimEvent::SchedulerTick);
        for node in 0..self.nodes.len() {
            let delay = self.rng.below(worker::TICK_US);
            self.at(delay, SimEvent::NodeTick { node });
        }
    }

    /// Takes the next event. If there is none, tasks that the scheduler has given up stop waiting for their nested
    /// tasks.
    fn next_event(&mut self) -> Option<((u64, u64), SimEvent)> {
        if self.agenda.is_empty() {
            let nodes = &self.nodes;
            let scheduler = &self.scheduler;
            let is_wanted = |it: &WaitingParent| {
                let on = scheduler.processing_on(it.task);
                on.is_some_and(|(worker, attempt)| {
                    nodes[it.node].registration == Some(worker) && nodes[it.node].attempt(it.thread) == Some(attempt)
                })
            };
            let (wanted, idle): (Vec<WaitingParent>, Vec<WaitingParent>) =
                std::mem::take(&mut self.waiting_parents).into_iter().partition(is_wanted);
            self.waiting_parents = wanted;
            if !idle.is_empty() {
                self.start_ticking();
            }
            for WaitingParent { node, life, thread, .. } in idle {
                self.resume_parent(node, life, thread);
            }
        }
        self.agenda.pop_first()
    }

    /// True while an event other than a tick is due, or a node waits for ticks.
    fn is_busy(&self) -> bool {
        self.open > 0 || self.nodes.iter().any(SimNode::waits_for_time)
    }

    fn handle_event(&mut self, event: SimEvent) -> Result<(), String> {
        match event {
            SimEvent::WorkerSays { worker, batch } => self.worker_says(worker, &batch)?,
            SimEvent::WorkerHears { worker, batch, term } => self.worker_hears(worker, &batch, term)?,
            SimEvent::ClientSays { client, batch, term } if term == self.term => self.client_said(client, &batch)?,
            SimEvent::ClientSays { client, batch, .. } => self.deposed_hears_client(client, &batch)?,
            SimEvent::ClientHears { client, batch, term } => {
                self.client_hears(client, &batch, term)?;
                self.wake_parents();
            }
            SimEvent::WorkerIsUp { worker, term } => self.worker_is_up(worker, term)?,
            SimEvent::WorkerIsDown { worker } => {
                let node = self.workers.remove(&worker);
                if let Some(node) = node.filter(|node| !self.nodes[*node].is_alive) {
                    self.announce_node(node);
                }
                self.leaving.check_lost(&self.scheduler, worker, self.report.faults)?;
                self.acknowledged.lose_worker(worker);
                self.attempts.drop_at(worker, None);
                self.tell_scheduler(scheduler::Event::WorkerLost { worker })?;
            }
            SimEvent::ClientIsUp { client, term } => {
                let is_watcher = self.watcher.as_ref().is_some_and(|watcher| watcher.id == client);
                if term == self.term && (is_watcher || self.clients.contains_key(&client)) {
                    self.tell_scheduler(scheduler::Event::ClientJoined { client })?;
                }
            }
            SimEvent::ClientIsDown { client } => {
                self.scheduler_loses_client(client)?;
                self.wake_parents();
            }
            SimEvent::OldClientIsDown { client, term } => {
                if term == self.term {
                    self.scheduler_loses_client(client)?;
                }
            }
            SimEvent::Logged { term } if term == self.term => self.logged()?,
            SimEvent::Recovered { term } if term == self.term => self.recovered()?,
            SimEvent::Logged { .. } | SimEvent::Recovered { .. } => {}
            SimEvent::NodeRegisters { node } => self.register(node)?,
            SimEvent::NodeActs { node, life, action } => self.node_does(node, life, action)?,
            SimEvent::NodePauses { node, is_paused } => {
                let now = self.node_time(node);
                self.nodes[node].set_paused(now, is_paused);
                self.after_node(node)?;
            }
            SimEvent::NodeWantsToLeave { node } => {
                if self.nodes[node].is_alive {
                    let now = self.node_time(node);
                    self.nodes[node].handle(now, worker::Event::LeaveWanted);
                    self.after_node(node)?;
                }
            }
            SimEvent::ClientActs { client } => self.client_acts(client)?,
            SimEvent::ClientFetches { client, task, from } => {
                self.client_fetches(client, task, from)?;
                self.wake_parents();
            }
            SimEvent::Fault => self.fault()?,
            SimEvent::DeposedActs { term } => self.deposed_acts(term)?,
            SimEvent::SchedulerTick => {
                self.tell_scheduler(scheduler::Event::Tick)?;
                if self.is_busy() {
                    self.at(scheduler::TICK_US, SimEvent::SchedulerTick);
                }
            }
            SimEvent::NodeTick { node } => {
                let now = self.nodes[node].clock.time(self.now);
                self.nodes[node].tick(now)?;
                self.after_node(node)?;
                let other = self.rng.below(self.nodes.len() as u64) as usize;
                self.gossip(node, other);
                if self.is_busy() {
                    self.at(worker::TICK_US, SimEvent::NodeTick { node });
                }
            }
        }
        Ok(())
    }

    /// The number of times that a message is handled now: 2 if it is repeated at once. For a later repetition, `again`
    /// sends it once more.
    fn times_taken(
        &mut self,
        may_be_doubled: bool,
        again: impl FnOnce(&mut SimCluster) -> Result<(), String>,
    ) -> Result<u32, String> {
        if !may_be_doubled || self.is_healed || !self.rng.chance(self.plan.doubled_percent) {
            return Ok(1);
        }
        self.report.count("doubled");
        if self.rng.chance(40) {
            return Ok(2);
        }
        again(self)?;
        Ok(1)
    }

    fn later(&mut self, event: SimEvent) {
        let delay = self.rng.between(1, 20 * self.plan.delay_max_us);
        self.at(delay, event);
    }

    fn worker_says(&mut self, worker: WorkerId, batch: &[u8]) -> Result<(), String> {
        if self.scheduler.worker(worker).is_none() {
            return self.deposed_hears_worker(worker, batch);
        }
        for message in decode::<FromWorker>(batch)? {
            let names_attempt = matches!(
                message,
                FromWorker::Finished { .. }
                    | FromWorker::Failed { .. }
                    | FromWorker::InputsMissing { .. }
                    | FromWorker::StealAnswer { .. }
                    | FromWorker::Suspended { .. }
                    | FromWorker::Resumed { .. }
            );
            let times = self.times_taken(names_attempt, |cluster| {
                let batch = encode(&vec![&message])?;
                cluster.later(SimEvent::WorkerSays { worker, batch });
                Ok(())
            })?;
            if message == FromWorker::Leaving {
                self.leaving.ask(worker);
            }
            for _ in 0..times {
                self.report.count(name_from_worker(&message));
                self.scheduler_hears_worker(worker, message.clone())?;
            }
        }
        Ok(())
    }

    fn scheduler_hears_worker(&mut self, worker: WorkerId, message: FromWorker) -> Result<(), String> {
        let node = self.workers.get(&worker).map(|node| &self.nodes[*node]);
        // A worker that is gone had the output when it sent the message.
        let is_there =
            |task| node.is_none_or(|node| node.registration != Some(worker) || node.store.contains_key(&task));
        self.acknowledged.hear_worker(worker, &message, is_there);
        self.attempts.hear(worker, &message);
        let is_there_for_scheduler = |cluster: &SimCluster, task| cluster.scheduler.who_has(task).contains(&worker);
        match &message {
            FromWorker::Finished { task, attempt, inline, .. } => {
                let (task, is_inline) = (*task, inline.is_some());
                let is_taken = self.scheduler.processing_on(task) == Some((worker, *attempt));
                self.tell_scheduler(scheduler::Event::FromWorker { worker, message })?;
                if is_taken { self.task_has_ended(worker, task, is_inline) } else { Ok(()) }
            }
            FromWorker::Inventory(inventory) => {
                let tasks = inventory.outputs.iter().map(|output| output.0);
                let lacking: Vec<TaskId> = tasks.filter(|task| self.scheduler.who_has(*task).is_empty()).collect();
                self.tell_scheduler(scheduler::Event::FromWorker { worker, message })?;
                for task in lacking {
                    if is_there_for_scheduler(self, task) {
                        self.attempts.take_in(task);
                    }
                }
                Ok(())
            }
            FromWorker::Replica { task, .. } => {
                let task = *task;
                self.tell_scheduler(scheduler::Event::FromWorker { worker, message })?;
                if !is_there_for_scheduler(self, task) {
                    self.acknowledged.drop_holder(task, worker);
                }
                Ok(())
            }
            _ => self.tell_scheduler(scheduler::Event::FromWorker { worker, message }),
        }
    }

    /// The scheduler has accepted the completion of a task.
    fn task_has_ended(&mut self, worker: WorkerId, task: TaskId, is_inline: bool) -> Result<(), String> {
        self.attempts.finish(task);
        let node = self.workers.get(&worker).map(|node| &self.nodes[*node]);
        let Some(node) = node.filter(|node| node.registration == Some(worker) && node.store.contains_key(&task)) else {
            return Ok(());
        };
        let (consumed, own) = self.attempts.count(node.origin(task))?;
        self.report.count_many("consumed", consumed);
        self.report.count_many("consumed-own", own);
        if is_inline { self.attempts.see(task, node.origin(task)) } else { Ok(()) }
    }

    /// The scheduler notices the loss of a client. The client's jobs end, and with them the promises about their
    /// results.
    fn scheduler_loses_client(&mut self, client: ClientId) -> Result<(), String> {
        let jobs = self.scheduler.jobs();
        jobs.iter().filter(|job| job.client == client).for_each(|job| self.acknowledged.leave(job.job));
        self.tell_scheduler(scheduler::Event::ClientLost { client })
    }

    fn worker_hears(&mut self, worker: WorkerId, batch: &[u8], term: u32) -> Result<(), String> {
        let Some(node) = self.workers.get(&worker).copied() else { return Ok(()) };
        for message in decode::<ToWorker>(batch)? {
            if self.nodes[node].registration != Some(worker) {
                if term < self.term {
                    self.report.count("late-to-worker");
                }
                break;
            }
            self.terms.node_takes(node, term)?;
            let names_attempt =
                matches!(message, ToWorker::Compute(_) | ToWorker::Cancel { .. } | ToWorker::Steal { .. });
            let times = self.times_taken(names_attempt, |cluster| {
                let batch = encode(&vec![&message])?;
                cluster.later(SimEvent::WorkerHears { worker, batch, term });
                Ok(())
            })?;
            for _ in 0..times {
                let now = self.node_time(node);
                self.nodes[node].hear(now, message.clone());
                self.after_node(node)?;
            }
        }
        Ok(())
    }

    fn client_said(&mut self, client: ClientId, batch: &[u8]) -> Result<(), String> {
        for message in decode::<FromClient>(batch)? {
            // The scheduler ignores messages of a client whose loss it has noticed.
            let is_known = self.clients.contains_key(&client);
            // A client resumes its job only over its newest link.
            if !is_known && matches!(message, FromClient::Resume { .. }) {
                break;
            }
            match &message {
                FromClient::Scattered { job, values } if is_known => values.iter().for_each(|value| {
                    self.orphans.remove(&TaskId::new(*job, value.0));
                }),
                FromClient::Retire { workers, .. } => workers.iter().for_each(|worker| self.leaving.ask(*worker)),
                _ => {}
            }
            let may_be_doubled = matches!(
                message,
                FromClient::Release { .. } | FromClient::Cancel { .. } | FromClient::Unreachable { .. }
            );
            let times = self.times_taken(may_be_doubled, |cluster| {
                if let FromClient::Unreachable { task, .. } = &message {
                    // A late repetition may accuse holders that are good by then.
                    cluster.report.faults += 1;
                    if let Some(client_state) = cluster.clients.get_mut(&client) {
                        client_state.oracle.complain_again(task.index);
                    }
                }
                let (batch, term) = (encode(&vec![&message])?, cluster.term);
                cluster.later(SimEvent::ClientSays { client, batch, term });
                Ok(())
            })?;
            if times > 1
                && let FromClient::Unreachable { task, .. } = &message
                && let Some(client_state) = self.clients.get_mut(&client)
            {
                client_state.oracle.complain_again(task.index);
            }
            for _ in 0..times {
                self.scheduler_hears_client(client, message.clone())?;
            }
        }
        Ok(())
    }

    fn scheduler_hears_client(&mut self, client: ClientId, message: FromClient) -> Result<(), String> {
        if let FromClient::Explain { task, .. } = message {
            requests::check_explanation(&self.scheduler, &self.scheduler.explain(task))?;
        }
        let nodes = (&self.workers, &self.nodes);
        let is_there = |worker: WorkerId, task: TaskId| {
            let node = nodes.0.get(&worker).map(|node| &nodes.1[*node]);
            node.is_some_and(|node| node.registration == Some(worker) && node.store.contains_key(&task))
        };
        self.acknowledged.hear_client(&message, is_there);
        let claimed = match &message {
            FromClient::Restore { tasks, .. } => self.claimed(tasks.iter().map(|spec| spec.task)),
            _ => Vec::new(),
        };
        let values: Vec<TaskId> = match &message {
            FromClient::Scattered { job, values } => values.iter().map(|value| TaskId::new(*job, value.0)).collect(),
            _ => Vec::new(),
        };
        let is_cancel = matches!(message, FromClient::Cancel { .. } | FromClient::CancelJob { .. });
        let cancelled = (is_cancel && self.clients.contains_key(&client)).then(|| message.clone());
        self.tell_scheduler(scheduler::Event::FromClient { client, message })?;
        let taken = values.into_iter().filter(|task| !self.scheduler.who_has(*task).is_empty());
        taken.for_each(|task| self.acknowledged.take_value(task));
        self.check_claimed(claimed)?;
        cancelled.map_or(Ok(()), |message| requests::check_cancelled(&self.scheduler, &message))
    }

    /// The tasks among these that the scheduler does not know and whose outputs workers have reported, each with the
    /// last attempt and the number of attempts.
    fn claimed(&self, tasks: impl Iterator<Item = TaskId>) -> Vec<(TaskId, Attempt, usize)> {
        let unknown = tasks.filter(|task| self.scheduler.state(*task) == TaskState::Forgotten);
        unknown
            .filter_map(|task| self.attempts.last_attempt_reported(task).map(|(last, attempts)| (task, last, attempts)))
            .collect()
    }

    /// The scheduler takes over the jobs that clients have resumed so far.
    fn recovered(&mut self) -> Result<(), String> {
        let claimed = self.claimed(self.attempts.reported().into_iter());
        self.tell_scheduler(scheduler::Event::Recovered)?;
        self.check_claimed(claimed)
    }

    fn check_claimed(&mut self, claimed: Vec<(TaskId, Attempt, usize)>) -> Result<(), String> {
        for (task, last, attempts) in claimed {
            let holders = self.scheduler.who_has(task);
            self.attempts.check_claimed(task, last, &holders)?;
            if !holders.is_empty() {
                self.report.count(if attempts > 1 { "claimed-last" } else { "claimed" });
            }
        }
        Ok(())
    }

    fn client_hears(&mut self, client: ClientId, batch: &[u8], term: u32) -> Result<(), String> {
        if let Some(watcher) = self.watcher.as_mut().filter(|watcher| watcher.id == client) {
            watcher.heard.extend(decode::<ToClient>(batch)?);
            return Ok(());
        }
        for message in decode::<ToClient>(batch)? {
            let Some(client_state) = self.clients.get_mut(&client) else {
                if term < self.term {
                    self.report.count("late-to-client");
                }
                break;
            };
            self.terms.client_takes(client, term)?;
            let opens = matches!(message, ToClient::JobOpened { .. });
            let effect = client_state.hear(message, &mut self.rng)?;
            self.perform_client_effect(client, effect)?;
            if opens {
                self.at(1, SimEvent::ClientActs { client });
            }
        }
        Ok(())
    }

    fn worker_is_up(&mut self, worker: WorkerId, term: u32) -> Result<(), String> {
        let Some(node) = self.workers.get(&worker).copied().filter(|_| term == self.term) else { return Ok(()) };
        let info = self.nodes[node].info();
        self.tell_scheduler(scheduler::Event::WorkerJoined { worker, info })
    }

    /// Passes an event to the scheduler and sends the messages that follow.
    pub(crate) fn tell_scheduler(&mut self, event: scheduler::Event) -> Result<(), String> {
        let mut effects = scheduler::Effects::default();
        let now = self.scheduler_time();
        self.scheduler.handle(now, event, &mut effects);
        // Debug builds check the invariants themselves. The check takes long with very many tasks.
        if !cfg!(debug_assertions) && (self.scheduler.counts().total() < 1_000 || self.report.events.is_multiple_of(16))
        {
            self.scheduler.check_invariants();
        }
        for entry in effects.to_log {
            self.propose(entry);
        }
        let mut to_workers: BTreeMap<WorkerId, Vec<ToWorker>> = BTreeMap::new();
        for (worker, message) in effects.to_workers {
            self.report.count(name_to_worker(&message));
            match &message {
                ToWorker::Compute(assignment) => {
                    resources::check_assignment(&self.scheduler, worker, assignment)?;
                    self.attempts.assign(assignment.task, worker);
                }
                ToWorker::Free { task, .. } => {
                    let clients = &self.clients;
                    let is_held = |task: TaskId| {
                        let owner = clients.values().find(|client| client.job() == Some(task.job));
                        let job = self.scheduler.jobs().into_iter().find(|job| job.job == task.job);
                        owner.is_some_and(|client| {
                            // The next scheduler may restore a kept job before its client returns.
                            let has_come = job.is_none_or(|job| job.client == client.id);
                            has_come && client.oracle.is_held(task.index)
                        })
                    };
                    if self.acknowledged.free(*task, worker, is_held) {
                        self.report.count("acknowledged-given-up-early");
                    }
                    self.attempts.drop_at(worker, Some(*task));
                }
                ToWorker::Leave => {
                    self.leaving.grant(&self.scheduler, worker, self.report.faults, self.term > 0)?;
                }
                _ => {}
            }
            to_workers.entry(worker).or_default().push(message);
        }
        for (worker, batch) in to_workers {
            let batch = encode(&batch)?;
            let term = self.term;
            self.send(SimLink::ToWorker(worker), SimEvent::WorkerHears { worker, batch, term });
        }
        let mut to_clients: BTreeMap<ClientId, Vec<ToClient>> = BTreeMap::new();
        for (client, message) in effects.to_clients {
            self.report.count(name_to_client(&message));
            self.check_message(client, &message)?;
            if let Some(name) = self.acknowledged.tell_client(&message) {
                self.report.count(name);
            }
            to_clients.entry(client).or_default().push(message);
        }
        for (client, batch) in to_clients {
            let batch = encode(&batch)?;
            let term = self.term;
            self.send(SimLink::ToClient(client), SimEvent::ClientHears { client, batch, term });
        }
        Ok(())
    }

    /// Fails if the scheduler tells a client something untrue.
    fn check_message(&self, client: ClientId, message: &ToClient) -> Result<(), String> {
        match message {
            ToClient::Done { token, problem, .. } if problem.is_empty() => {
                let request = self.clients.get(&client).and_then(|client_state| client_state.requests.get(*token));
                let Some(ClientRequest::Retire(workers)) = request else { return Ok(()) };
                let is_there = |worker: &&WorkerId| self.scheduler.worker(**worker).is_some();
                match workers.iter().filter(is_there).find(|worker| !self.leaving.is_granted(**worker)) {
                    Some(worker) => {
                        Err(format!("the scheduler reports that {worker:?} may leave, and has not let it go"))
                    }
                    None => Ok(()),
                }
            }
            ToClient::Explained { explanation, .. } => requests::check_explanation(&self.scheduler, explanation),
            ToClient::Recomputing { task } if self.plan.is_calm && !self.leaving.has_lost() => {
                Err(format!("{task} is computed again although nothing has failed"))
            }
            _ => Ok(()),
        }
    }

    /// Performs the effects of a node's machine.
    pub(crate) fn after_node(&mut self, node: usize) -> Result<(), String> {
        let now = self.nodes[node].clock.time(self.now);
        let (messages, actions) = self.nodes[node].take_effects(now, &self.plan, &mut self.rng)?;
        if let Some(worker) = self.nodes[node].registration.filter(|_| !messages.is_empty()) {
            let batch = encode(&messages)?;
            self.send(SimLink::FromWorker(worker), SimEvent::WorkerSays { worker, batch });
        }
        self.schedule_actions(node, actions)?;
        if self.nodes[node].may_leave {
            self.leave(node);
        }
        Ok(())
    }

    fn schedule_actions(&mut self, node: usize, actions: Vec<ScheduledAction>) -> Result<(), String> {
        let life = self.nodes[node].life;
        for (delay, action) in actions {
            self.at(delay, SimEvent::NodeActs { node, life, action });
        }
        for (execution, inputs) in self.nodes[node].take_consumed() {
            self.attempts.take(execution, inputs);
        }
        Ok(())
    }

    /// Starts queued tasks on free threads of the node.
    fn begin(&mut self, node: usize) -> Result<(), String> {
        let actions = self.nodes[node].begin(&self.plan, &mut self.rng)?;
        self.schedule_actions(node, actions)
    }

    fn node_does(&mut self, node: usize, life: u32, action: NodeAction) -> Result<(), String> {
        if self.nodes[node].life != life {
            return Ok(());
        }
        let delay = self.rng.between(1, self.plan.delay_max_us);
        let next = match action {
            NodeAction::Ask { from, peer, tasks } => {
                let fails = if self.is_healed { 0 } else { self.plan.fetch_failures_percent };
                let peer =
                    self.nodes.iter().position(|node| node.id() == peer).filter(|peer| self.nodes[*peer].is_alive);
                let values = tasks
                    .into_iter()
                    .map(|task| {
                        let value = peer.and_then(|peer| self.nodes[peer].serve(task));
                        if task.is_part() && value.is_some() {
                            self.report.count("part");
                        }
                        (task, value.filter(|_| !self.rng.chance(fails)))
                    })
                    .collect();
                Some(NodeAction::Store { from, values })
            }
            NodeAction::Store { from, values } => Some(self.nodes[node].store_fetched(from, values)),
            NodeAction::Seek { task, attempt, nodes } => {
                let value = nodes.into_iter().find_map(|peer| self.serve_search(peer, task, attempt));
                self.report.count(if value.is_some() { "found" } else { "not-found" });
                Some(NodeAction::Found { task, value })
            }
            NodeAction::Found { task, value } => Some(self.nodes[node].store_found(task, value)),
            NodeAction::Compute { thread } => {
                let ended = self.nodes[node].compute(thread, &mut self.runs)?;
                self.begin(node)?;
                ended
            }
            NodeAction::Wait { thread, waits } => {
                let event = self.nodes[node].wait(thread, waits);
                self.begin(node)?;
                event
            }
            NodeAction::Nest { thread } => {
                let event = self.nodes[node].wait(thread, true);
                if let Some(task) = self.nodes[node].runs(thread) {
                    self.submit_nested_task(node, thread, task);
                }
                self.begin(node)?;
                event
            }
            NodeAction::Report(events) => {
                for event in events {
                    if matches!(event, worker::Event::NoRoom { .. }) {
                        self.report.count("no-room");
                    }
                    let now = self.node_time(node);
                    self.nodes[node].handle(now, event);
                    self.after_node(node)?;
                }
                None
            }
        };
        if let Some(action) = next {
            // The machine learns of changes in its store a little later.
            match action {
                // Reports keep their order, like messages in a mailbox.
                NodeAction::Report(_) => self.send(SimLink::Within(node), SimEvent::NodeActs { node, life, action }),
                _ => self.at(delay, SimEvent::NodeActs { node, life, action }),
            }
        }
        Ok(())
    }

    /// The copy of an output that a search finds on the node `peer`.
    fn serve_search(&mut self, peer: NodeId, task: TaskId, attempt: Attempt) -> Option<(u64, ValueOrigin)> {
        let fails = if self.is_healed { 0 } else { self.plan.fetch_failures_percent };
        let node = self.nodes.iter().find(|node| node.id() == peer && node.is_alive)?;
        node.serve_try(task, attempt).filter(|_| !self.rng.chance(fails))
    }

    /// Has the client of a running task submit a nested task, for which the running task waits.
    fn submit_nested_task(&mut self, node: usize, thread: Thread, task: TaskId) {
        let life = self.nodes[node].life;
        let client = self.clients.values_mut().find(|client| client.job() == Some(task.job));
        let submitted = client.and_then(|client| Some((client.id, client.submit_nested(&mut self.rng)?)));
        match submitted {
            Some((client, (awaited, message))) => {
                self.report.count("nested");
                self.client_says(client, vec![message]);
                self.waiting_parents.push(WaitingParent { node, life, thread, task, client, awaited });
            }
            // Its client is gone, so nobody needs the task.
            None => self.resume_parent(node, life, thread),
        }
    }

    /// Updates the waiting tasks of a client that has a new id.
    pub(crate) fn change_client_of_parents(&mut self, old: ClientId, new: ClientId) {
        self.waiting_parents.iter_mut().filter(|parent| parent.client == old).for_each(|parent| parent.client = new);
    }

    /// Continues a task that has waited. It ends a little later.
    fn resume_parent(&mut self, node: usize, life: u32, thread: Thread) {
        let delay = self.rng.between(1, self.plan.delay_max_us);
        self.at(delay, SimEvent::NodeActs { node, life, action: NodeAction::Wait { thread, waits: false } });
        let delay = delay + self.rng.between(1, self.plan.run_max_us);
        self.at(delay, SimEvent::NodeActs { node, life, action: NodeAction::Compute { thread } });
    }

    /// Continues the tasks whose nested task has an outcome, or whose client no longer wants it.
    pub(crate) fn wake_parents(&mut self) {
        let clients = &self.clients;
        let is_over = |parent: &WaitingParent| {
            clients.get(&parent.client).is_none_or(|client| client.oracle.is_resolved(parent.awaited))
        };
        let (over, waiting) = std::mem::take(&mut self.waiting_parents).into_iter().partition(is_over);
        self.waiting_parents = waiting;
        let over: Vec<WaitingParent> = over;
        for WaitingParent { node, life, thread, .. } in over {
            self.resume_parent(node, life, thread);
        }
    }

    fn register(&mut self, node: usize) -> Result<(), String> {
        if self.nodes[node].registration.is_some() {
            return Ok(());
        }
        let worker = WorkerId(self.workers_next);
        self.workers_next += 1;
        self.workers.insert(worker, node);
        let term = self.term;
        self.send(SimLink::FromWorker(worker), SimEvent::WorkerIsUp { worker, term });
        let now = self.node_time(node);
        self.nodes[node].register(now, worker);
        self.announce_node(node);
        self.after_node(node)
    }

    pub(crate) fn connect_client(&mut self) {
        let id = ClientId(self.clients_next);
        self.clients_next += 1;
        let client = SimClient::new(id, &self.plan);
        let hello = client.hello();
        self.clients.insert(id, client);
        let term = self.term;
        self.send(SimLink::FromClient(id), SimEvent::ClientIsUp { client: id, term });
        self.client_says(id, vec![hello]);
    }

    pub(crate) fn client_says(&mut self, client: ClientId, messages: Vec<FromClient>) {
        if let Ok(batch) = encode(&messages) {
            let term = self.term;
            self.send(SimLink::FromClient(client), SimEvent::ClientSays { client, batch, term });
        }
    }

    fn client_acts(&mut self, id: ClientId) -> Result<(), String> {
        let Some(client) = self.clients.get_mut(&id) else { return Ok(()) };
        if client.actions_left == 0 {
            return Ok(());
        }
        for effect in client.act(&mut self.rng) {
            self.perform_client_effect(id, Some(effect))?;
        }
        let pause = self.rng.between(1, 5 * self.plan.delay_max_us);
        self.at(pause, SimEvent::ClientActs { client: id });
        self.wake_parents();
        Ok(())
    }

    pub(crate) fn perform_client_effect(
        &mut self,
        client: ClientId,
        effect: Option<ClientEffect>,
    ) -> Result<(), String> {
        match effect {
            None => {}
            Some(ClientEffect::Send(message)) => self.client_says(client, vec![message]),
            Some(ClientEffect::Fetch(task, from)) => {
                let delay = self.rng.between(1, self.plan.delay_max_us);
                self.at(delay, SimEvent::ClientFetches { client, task, from });
            }
            Some(ClientEffect::Put(task, value, workers)) => {
                for worker in workers {
                    let node = self.workers.get(&worker).copied();
                    if let Some(node) = node.filter(|node| self.nodes[*node].registration == Some(worker)) {
                        self.orphans.insert(task);
                        let now = self.node_time(node);
                        self.nodes[node].put(now, task, value);
                        self.after_node(node)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn client_fetches(&mut self, client: ClientId, task: TaskId, from: WorkerId) -> Result<(), String> {
        let node = self.workers.get(&from).copied().filter(|node| self.nodes[*node].registration == Some(from));
        let fails = if self.is_healed { 0 } else { self.plan.fetch_failures_percent };
        let value = node.and_then(|node| self.nodes[node].store.get(&task).copied());
        let value = value.filter(|_| !self.rng.chance(fails));
        let origin = node.map(|node| self.nodes[node].origin(task));
        let mut found = value.zip(origin);
        let attempt = self.clients.get(&client).and_then(|client_state| client_state.oracle.attempt(task.index));
        if let Some(attempt) = attempt.filter(|_| found.is_none()) {
            found = self.client_seeks(task, attempt);
        }
        let Some(client_state) = self.clients.get_mut(&client) else { return Ok(()) };
        if let Some((_, origin)) = found.filter(|_| client_state.oracle.is_held(task.index)) {
            self.attempts.see(task, origin)?;
        }
        let effect = client_state.fetched(task, from, found.map(|found| found.0))?;
        self.perform_client_effect(client, effect)
    }
}

impl SimCluster {
    /// A client asks a random node for other copies of an output.
    fn client_seeks(&mut self, task: TaskId, attempt: Attempt) -> Option<(u64, ValueOrigin)> {
        let asked_node = self.rng.below(self.nodes.len() as u64) as usize;
        let named = self.nodes.get(asked_node).filter(|node| node.is_alive)?.registry.who_has_try(task, attempt);
        let found = named.into_iter().find_map(|peer| self.serve_search(peer, task, attempt));
        self.report.count(if found.is_some() { "client-found" } else { "client-not-found" });
        found
    }

    /// Copies news about data locations from one node to another. Returns true if there was any.
    pub(crate) fn gossip(&mut self, to: usize, from: usize) -> bool {
        const CHANGES_MAX: usize = 20;
        if to == from || !self.nodes[to].is_alive || !self.nodes[from].is_alive {
            return false;
        }
        let deltas = self.nodes[from].registry.lacking(&self.nodes[to].registry.digest(), CHANGES_MAX);
        let registry = &mut self.nodes[to].registry;
        deltas.iter().filter(|delta| registry.merge(delta)).count() > 0
    }

    /// Tells all other nodes that a node is up or down, as the mesh does.
    fn announce_node(&mut self, node: usize) {
        let (id, is_alive) = (self.nodes[node].id(), self.nodes[node].is_alive);
        let alive: Vec<NodeId> = self.nodes.iter().filter(|node| node.is_alive).map(SimNode::id).collect();
        for (other, other_node) in self.nodes.iter_mut().enumerate() {
            match (other == node, is_alive) {
                (true, _) => alive.iter().for_each(|id| other_node.registry.node_up(*id)),
                (false, true) => other_node.registry.node_up(id),
                (false, false) => other_node.registry.node_down(id),
            }
        }
    }
}

pub(crate) fn new_scheduler(plan: &SimPlan, term: u32) -> Scheduler {
    let config = scheduler::Config {
        kinds: work::kinds(),
        allowed_failures: plan.allowed_failures,
        saturation_us: plan.saturation_us,
        tasks_max: plan.known_tasks_max,
        send_ahead: plan.sends_ahead,
        stealing: plan.steals,
    };
    Scheduler::new(config).in_term(Term(u64::from(term)))
}

/// The id of the node with this number.
pub(crate) fn node_id(number: u8) -> NodeId {
    NodeId([number; 32])
}

pub(crate) fn encode<T: Serialize>(batch: &Vec<T>) -> Result<Vec<u8>, String> {
    postcard::to_allocvec(batch).map_err(|error| format!("a batch cannot be encoded: {error}"))
}

pub(crate) fn decode<T: DeserializeOwned>(batch: &[u8]) -> Result<Vec<T>, String> {
    postcard::from_bytes(batch).map_err(|error| format!("a batch cannot be decoded: {error}"))
}
