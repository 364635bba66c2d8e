//! Measures the real scheduler on large jobs and clusters: its memory, messages and time.
//!
//! A worker is only a queue. In each round it finishes one task for each thread, and it reports the replicas and
//! answers the steal requests that a real worker would. The whole job is submitted before the first task ends, which is
//! the worst case for memory. All messages are encoded, and that counts as the scheduler's time.

mod heap;
mod workload;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_core::ids::{Attempt, ClientId, JobId, TaskId, Time, WorkerId};
use starling_core::protocol::{Input, Outputs, WorkerOrder};
use starling_core::scheduler::{Config, Scheduler, TICK_US, TaskState};
use starling_core::wire::{Assignment, FromClient, FromWorker, PROTOCOL_VERSION, ToWorker, WorkerInfo};

pub use self::heap::CountingAllocator;
use self::workload::COMMON_INPUT;
pub use self::workload::Workload;
use crate::work;

const CLIENT: ClientId = ClientId(0);
const THREADS: usize = 4;

/// The run time of every task, and the length of a round, in microseconds.
const RUN_US: u64 = TICK_US;

/// The size of the common input, and of every other output, in bytes.
const COMMON_BYTES: u64 = 10_000;
const OUTPUT_BYTES: u64 = 100_000_000;

/// The cost of a job for the scheduler. Only the memory includes the registration of the workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct ScaleFigures {
    /// The number of submitted tasks.
    pub tasks: u64,
    /// The number of times that a task has run.
    pub runs: u64,
    /// The peak of the heap, in bytes.
    pub peak_bytes: u64,
    /// The messages that the scheduler has received and sent.
    pub messages: u64,
    /// The size of these messages in bytes.
    pub message_bytes: u64,
    /// The time in the scheduler and in the encoding of messages, in seconds.
    pub scheduler_s: f64,
    /// The largest number of joins that one worker has run.
    pub joins_per_worker_max: u64,
    /// The messages that introduced the workers to each other.
    pub registration_messages: u64,
}

/// Runs a job from its submission to the release of its result. With `loses_worker`, one is lost halfway through the
/// joins.
///
/// # Errors
/// If the job stalls, or leaves something behind.
pub fn measure(workload: Workload, workers: u32, loses_worker: bool) -> Result<ScaleFigures, String> {
    heap::reset();
    let mut cluster = ScaleCluster::new(workers);
    let result = workload.submit(JobId(0), |message| cluster.send_from_client(message));
    let mut loss_at_joins = match workload {
        Workload::Shuffle(count) if loses_worker => Some(u64::from(count.get() / 2)),
        _ => None,
    };
    while cluster.scheduler.state(result) != TaskState::Memory {
        if !cluster.run_round() {
            return Err(format!("the job has stalled: {:?}", cluster.scheduler.counts()));
        }
        if loss_at_joins.take_if(|joins| cluster.workers.iter().map(|it| it.joins).sum::<u64>() >= *joins).is_some() {
            cluster.workers[0].queue.clear();
            cluster.step(Input::WorkerLost { worker: WorkerId(0), blames_tasks: true });
        }
    }
    cluster.send_from_client(FromClient::Release { tasks: vec![result] });
    if cluster.scheduler.counts().total() > 0 || cluster.workers.iter().skip(1).any(|worker| worker.knows_set) {
        return Err(format!("tasks or sets are left: {:?}", cluster.scheduler.counts()));
    }
    Ok(ScaleFigures {
        tasks: u64::from(result.index) + 1,
        peak_bytes: heap::peak_bytes(),
        scheduler_s: cluster.scheduler_time.as_secs_f64(),
        joins_per_worker_max: cluster.workers.iter().map(|worker| worker.joins).max().unwrap_or(0),
        ..cluster.figures
    })
}

#[derive(Default)]
struct ModelWorker {
    /// The assigned tasks, each with whether it is a join. The first [`THREADS`] are running.
    queue: VecDeque<(TaskId, Attempt, bool)>,
    has_common_input: bool,
    frees_heard: u32,
    /// True if the worker knows the job's input set.
    knows_set: bool,
    /// The number of finished joins.
    joins: u64,
}

struct ScaleCluster {
    scheduler: Scheduler,
    outputs: Outputs,
    workers: Vec<ModelWorker>,
    /// The inputs that the scheduler gets before time passes.
    inbox: VecDeque<Input>,
    now: Time,
    /// The buffer into which messages are encoded.
    frame: Vec<u8>,
    scheduler_time: Duration,
    figures: ScaleFigures,
}

impl ScaleCluster {
    fn new(workers: u32) -> ScaleCluster {
        let mut cluster = ScaleCluster {
            scheduler: Scheduler::new(Config { kinds: work::kinds(), ..Config::default() }),
            outputs: Outputs::default(),
            workers: (0..workers).map(|_| ModelWorker::default()).collect(),
            inbox: VecDeque::new(),
            now: Time(0),
            frame: Vec::new(),
            scheduler_time: Duration::ZERO,
            figures: ScaleFigures::default(),
        };
        for number in 0..workers {
            let mut info =
                WorkerInfo { name: format!("worker-{number}"), nthreads: THREADS as u32, ..Default::default() };
            info.node.0[..4].copy_from_slice(&number.to_le_bytes());
            cluster.step(Input::WorkerJoined { worker: WorkerId(number), info, protocol: PROTOCOL_VERSION });
        }
        cluster.step(Input::ClientJoined { client: CLIENT });
        cluster.send_from_client(FromClient::OpenJob { name: "scale".to_owned(), token: 0 });
        cluster.figures = ScaleFigures { registration_messages: cluster.figures.messages, ..ScaleFigures::default() };
        cluster.scheduler_time = Duration::ZERO;
        cluster
    }

    fn send_from_client(&mut self, message: FromClient) {
        self.step(Input::FromClient { client: CLIENT, message: message.into() });
    }

    /// Finishes the running tasks. Returns false if there were none.
    fn run_round(&mut self) -> bool {
        let runs_before = self.figures.runs;
        let running: Vec<usize> = self.workers.iter().map(|worker| worker.queue.len().min(THREADS)).collect();
        let start = self.now;
        for (number, running) in running.into_iter().enumerate() {
            // The workers' reports are spread over the round.
            self.now = Time(start.0 + RUN_US * (number as u64 + 1) / self.workers.len() as u64);
            for _ in 0..running {
                let Some((task, attempt, is_join)) = self.workers[number].queue.pop_front() else { break };
                self.workers[number].joins += u64::from(is_join);
                self.figures.runs += 1;
                let nbytes = if task.index == COMMON_INPUT { COMMON_BYTES } else { OUTPUT_BYTES };
                let message = FromWorker::Finished { task, attempt, nbytes, run_us: RUN_US, inline: None };
                self.step(Input::FromWorker { worker: WorkerId(number as u32), message: message.into() });
            }
        }
        self.step(Input::Tick);
        self.figures.runs > runs_before
    }

    /// Passes an input to the scheduler, and then the immediate replies of the workers.
    fn step(&mut self, input: Input) {
        self.inbox.push_back(input);
        while let Some(input) = self.inbox.pop_front() {
            let mut outputs = std::mem::take(&mut self.outputs);
            let started = Instant::now();
            match &input {
                Input::FromWorker { message, .. } => self.count_message(message),
                Input::FromClient { message, .. } => self.count_message(message),
                _ => {}
            }
            self.scheduler.apply(self.now, input, &mut outputs);
            outputs.to_workers.iter().for_each(|(_, order)| self.count_message(order));
            outputs.to_clients.drain(..).for_each(|(_, reply)| self.count_message(&reply));
            self.scheduler_time += started.elapsed();
            outputs.to_workers.drain(..).for_each(|(worker, order)| self.deliver(worker, order));
            self.outputs = outputs;
        }
    }

    fn count_message(&mut self, message: &impl Serialize) {
        self.frame.clear();
        // Every message can be encoded.
        self.frame = postcard::to_extend(message, std::mem::take(&mut self.frame)).unwrap_or_default();
        self.figures.messages += 1;
        self.figures.message_bytes += self.frame.len() as u64;
    }

    fn deliver(&mut self, id: WorkerId, order: WorkerOrder) {
        let worker = &mut self.workers[id.0 as usize];
        let mut reply = |message: FromWorker| {
            self.inbox.push_back(Input::FromWorker { worker: id, message: message.into() });
        };
        match order {
            WorkerOrder::Base(ToWorker::Compute(Assignment { task, attempt, inputs, part, .. })) => {
                worker.queue.push_back((task, attempt, part.is_some()));
                for input in inputs.iter().take(part.map_or(usize::MAX, |part| part.from as usize)) {
                    let is_local = match input.task.index {
                        COMMON_INPUT => std::mem::replace(&mut worker.has_common_input, true),
                        _ => false,
                    };
                    if !is_local && !input.holders.contains(&id) {
                        let (task, attempt, frees_heard) = (input.task, input.attempt, worker.frees_heard);
                        reply(FromWorker::Replica { task, attempt, frees_heard });
                    }
                }
            }
            WorkerOrder::Base(ToWorker::Cancel { task, .. }) => worker.queue.retain(|entry| entry.0 != task),
            WorkerOrder::Base(ToWorker::Steal { task, attempt }) => {
                let position = worker.queue.iter().position(|entry| entry.0 == task).filter(|at| *at >= THREADS);
                let given = position.and_then(|position| worker.queue.remove(position)).is_some();
                reply(FromWorker::StealAnswer { task, attempt, given });
            }
            WorkerOrder::Base(ToWorker::Free { .. }) => worker.frees_heard += 1,
            WorkerOrder::DescribeSet { .. } => worker.knows_set = true,
            WorkerOrder::ForgetSet { .. } => worker.knows_set = false,
            _ => {}
        }
    }
}
