//! The cluster for the fair-share simulation, with closed-loop clients that submit a task for each one that finishes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::ids::{ClientId, JobId, KindId, NodeId, TaskId, Time, WorkerId};
use starling_core::protocol::{
    ClientMessage, ClientReply, Input, Outputs, WorkerEffect, WorkerEffects, WorkerEvent, WorkerOrder,
};
use starling_core::scheduler::{self, Scheduler};
use starling_core::spec::{Amount, Requirements, Resources, TaskOptions, TaskSpec};
use starling_core::wire::{FromClient, KindInfo, PROTOCOL_VERSION, ToClient, WorkerInfo};
use starling_core::worker::{self, Effect, Execution, Outcome, Worker};

use crate::rng::Rng;

/// The time that a message or a fetch takes, in microseconds.
pub(super) const DELAY_US: u64 = 100;
/// The size of each output. It is too large for a common input.
const NBYTES: u64 = 2 << 20;
const CLIENTS_MAX: u64 = 4;

/// A client's workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) weight: u32,
    /// The mean run time of a task.
    pub(super) run_us: u64,
    pub(super) shape: GraphShape,
}

impl Workload {
    pub(super) fn run_us_max(&self) -> u64 {
        self.run_us * 3 / 2
    }
}

/// The shape of a graph, which decides the queue in which its tasks wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GraphShape {
    /// One task.
    Single,
    /// Tasks without inputs.
    Map,
    /// Chains, whose links may be sent ahead.
    Chains,
    /// Tasks that take the output of the first one.
    OneInput,
    /// Tasks that use a resource of which there is plenty.
    Resource,
}

/// A client. Its index is also its job id and its task kind.
struct LoadClient {
    load: Workload,
    submitted: u32,
    /// The chain of each unfinished task, and the last task of each chain.
    chain_of: BTreeMap<u32, u64>,
    chain_tails: BTreeMap<u64, u32>,
    running: u64,
    used_us: u64,
}

enum Delivery {
    Scheduler(Input),
    Worker(WorkerId, worker::Event),
    Order(WorkerId, WorkerOrder),
}

pub(super) struct FairShareCluster {
    pub(super) threads: u64,
    rng: Rng,
    now: u64,
    /// The events to come, by time and number.
    event_queue: BTreeMap<(u64, u64), Delivery>,
    sequence: u64,
    scheduler: Scheduler,
    workers: Vec<Worker>,
    clients: Vec<LoadClient>,
}

fn licences(count: u64) -> Resources {
    [("licence".to_owned(), Amount::whole(count))].into()
}

impl FairShareCluster {
    pub(super) fn new(rng: Rng, workers: u32, nthreads: u32) -> FairShareCluster {
        let kind = |number| KindInfo { kind: KindId(number), name: "sleep".into(), signature: "()".into() };
        let kinds = (0..CLIENTS_MAX).map(kind).collect();
        let mut cluster = FairShareCluster {
            threads: u64::from(workers * nthreads),
            rng,
            now: 0,
            event_queue: BTreeMap::new(),
            sequence: 0,
            scheduler: Scheduler::new(scheduler::Config { kinds, ..scheduler::Config::default() }),
            workers: Vec::new(),
            clients: Vec::new(),
        };
        for worker in (0..workers).map(WorkerId) {
            let (node, resources) = (NodeId([worker.0 as u8; 32]), licences(100));
            let info = WorkerInfo { node, nthreads, resources: resources.clone(), ..WorkerInfo::default() };
            let config = worker::Config { node, nthreads, fetches_max: 4, fetch_bytes_max: u64::MAX, resources };
            cluster.workers.push(Worker::new(config));
            cluster.schedule(0, Delivery::Worker(worker, worker::Event::Registered));
            cluster.send_to_scheduler(Input::WorkerJoined { worker, info, protocol: PROTOCOL_VERSION });
        }
        cluster
    }

    pub(super) fn add_client(&mut self, load: Workload) {
        let job = JobId(self.clients.len() as u32);
        let (chain_of, chain_tails) = Default::default();
        self.clients.push(LoadClient { load, submitted: 0, chain_of, chain_tails, running: 0, used_us: 0 });
        self.send_to_scheduler(Input::ClientJoined { client: ClientId(job.0) });
        self.send(job, FromClient::OpenJob { name: String::new(), token: 0 });
        self.send(job, ClientMessage::SetWeight { job, weight: load.weight.try_into().unwrap_or_default() });
        let chains = 4 * self.threads;
        let tasks = if load.shape == GraphShape::Single { 1 } else { 3 * chains };
        (0..tasks).for_each(|number| self.submit(job, number % chains));
    }

    /// The time for which each client's tasks have been on threads.
    pub(super) fn used_us(&self) -> Vec<u64> {
        self.clients.iter().map(|client| client.used_us).collect()
    }

    pub(super) fn run_for(&mut self, span_us: u64) {
        let end = self.now + span_us;
        while let Some(next) = self.event_queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), delivery) = next.remove_entry();
            self.advance_to(at);
            match delivery {
                Delivery::Scheduler(event) => self.run_scheduler(event),
                Delivery::Worker(worker, event) => self.run_worker(worker, WorkerEvent::Base(event)),
                Delivery::Order(worker, order) => self.run_worker(worker, WorkerEvent::FromScheduler(order)),
            }
        }
        self.advance_to(end);
    }

    fn advance_to(&mut self, at: u64) {
        self.clients.iter_mut().for_each(|client| client.used_us += client.running * (at - self.now));
        self.now = at;
    }

    fn schedule(&mut self, after_us: u64, delivery: Delivery) {
        self.sequence += 1;
        self.event_queue.insert((self.now + after_us, self.sequence), delivery);
    }

    fn send_to_scheduler(&mut self, event: Input) {
        self.schedule(DELAY_US, Delivery::Scheduler(event));
    }

    fn send(&mut self, job: JobId, message: impl Into<ClientMessage>) {
        self.send_to_scheduler(Input::FromClient { client: ClientId(job.0), message: message.into() });
    }

    fn submit(&mut self, job: JobId, chain: u64) {
        let client = &mut self.clients[job.0 as usize];
        let (index, shape) = (client.submitted, client.load.shape);
        client.submitted += 1;
        client.chain_of.insert(index, chain);
        let input = match shape {
            GraphShape::Chains => client.chain_tails.insert(chain, index),
            GraphShape::OneInput if index > 0 => Some(0),
            _ => None,
        };
        let requirements_of_task = || Arc::new(Requirements { resources: licences(1), ..Requirements::default() });
        let spec = TaskSpec {
            task: TaskId::new(job, index),
            kind: KindId(job.0.into()),
            payload: Bytes::new(),
            inputs: input.into_iter().collect(),
            options: TaskOptions {
                requirements: (shape == GraphShape::Resource).then(requirements_of_task),
                ..TaskOptions::default()
            },
        };
        self.send(job, FromClient::Submit { job, token: 0, kinds: Vec::new(), tasks: vec![spec] });
    }

    fn run_scheduler(&mut self, event: Input) {
        let mut effects = Outputs::default();
        self.scheduler.apply(Time(self.now), event, &mut effects);
        for (worker, message) in effects.to_workers {
            self.schedule(DELAY_US, Delivery::Order(worker, message));
        }
        for (_, message) in effects.to_clients {
            if let ClientReply::Base(ToClient::Finished { task, .. }) = message
                && let Some(chain) = self.clients[task.job.0 as usize].chain_of.remove(&task.index)
                && self.clients[task.job.0 as usize].load.shape != GraphShape::Single
            {
                self.submit(task.job, chain);
                if task.index > 0 {
                    self.send(task.job, FromClient::Release { tasks: vec![task] });
                }
            }
        }
    }

    fn run_worker(&mut self, worker: WorkerId, event: WorkerEvent) {
        if let WorkerEvent::Base(worker::Event::Executed { task, .. }) = event {
            self.clients[task.job.0 as usize].running -= 1;
        }
        let mut effects = WorkerEffects::default();
        self.workers[worker.0 as usize].apply(Time(self.now), event, &mut effects);
        for effect in effects.0 {
            let effect = match effect {
                WorkerEffect::Base(effect) => effect,
                WorkerEffect::ToScheduler(message) => {
                    self.send_to_scheduler(Input::FromWorker { worker, message });
                    continue;
                }
            };
            match effect {
                Effect::ToScheduler(message) | Effect::ToSchedulerSoon(message) => {
                    self.send_to_scheduler(Input::FromWorker { worker, message: message.into() });
                }
                Effect::Fetch { from, tasks, .. } => {
                    let outcome = tasks.into_iter().map(|task| (task, Some(NBYTES))).collect();
                    self.schedule(DELAY_US, Delivery::Worker(worker, worker::Event::Fetched { from, outcome }));
                }
                Effect::Execute(Execution { task, attempt, .. }) => {
                    let client = &mut self.clients[task.job.0 as usize];
                    client.running += 1;
                    let run_us = self.rng.between(client.load.run_us / 2, client.load.run_us_max());
                    let outcome = Outcome::Stored { nbytes: NBYTES, inline: None };
                    self.schedule(
                        run_us,
                        Delivery::Worker(worker, worker::Event::Executed { task, attempt, run_us, outcome }),
                    );
                }
                _ => {}
            }
        }
    }
}
