//! Autoscaling simulation: the real scheduler and autoscaler under minutes of bursty and steady load. Model workers
//! take time to start, to run tasks and to copy outputs. There are no faults, so any loss is caused by scaling.
//!
//! A run checks that each task runs exactly once, that no worker leaves with a task or an output, that the maximum size
//! holds, that the size does not flap under steady load, and that an idle cluster shrinks to its minimum.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use starling_core::ids::{ClientId, JobId, KindId, NodeId, TaskId, Time, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, Input, Outputs, WorkerOrder};
use starling_core::scaling::{Autoscaler, Demand, ScalingPolicy};
use starling_core::scheduler::{Config, Scheduler};
use starling_core::spec::{TaskOptions, TaskSpec};
use starling_core::wire::{
    Assignment, FromClient, FromWorker, InputAt, KindInfo, PROTOCOL_VERSION, ToClient, ToWorker, WorkerInfo,
};

use crate::rng::Rng;

/// The length of one step, which is also the delay of each message, in microseconds.
const STEP_US: u64 = 100_000;
/// A second in steps.
const SECOND: u64 = 1_000_000 / STEP_US;
const CLIENT: ClientId = ClientId(0);
const KIND: KindId = KindId(1);
/// The number of latest tasks whose results the client holds.
const HELD_TASKS: u32 = 20;
/// The maximum number of retired groups that may be replaced within five minutes of steady load. Most seeds have none,
/// but random arrivals cause gaps and bursts.
const FLAPS_MAX: usize = 5;

/// Runs one seed, and returns the number of groups replaced under steady load. An error describes the violated
/// property.
pub fn run_seed(seed: u64) -> Result<usize, String> {
    let mut cluster = ElasticCluster::new(seed);
    for _ in 0..5 {
        (0..cluster.rng.between(1, 80)).for_each(|_| cluster.submit());
        if cluster.rng.chance(50) {
            cluster.first_held_index = cluster.submitted;
        }
        let pause = cluster.rng.between(1, 40);
        cluster.run(pause, 0)?;
    }
    // The load needs up to two thirds of the largest cluster.
    let threads_max = cluster.autoscaler.policy.maximum as u64 * cluster.group_workers * u64::from(cluster.nthreads);
    let load = (cluster.rng.between(10, 66) * threads_max / cluster.run_steps).clamp(5, 100);
    cluster.run(180, load)?;
    let (started, stopped) = (cluster.started, cluster.stopped);
    cluster.run(300, load)?;
    let flaps = (cluster.started - started).min(cluster.stopped - stopped);
    if flaps > FLAPS_MAX {
        return Err(format!("a steady load has replaced {flaps} groups"));
    }
    cluster.first_held_index = cluster.submitted;
    cluster.run(200, 0)?;
    let (not_executed, size) = (cluster.submitted as usize - cluster.executed.len(), cluster.started - cluster.stopped);
    if not_executed > 0 || size != cluster.autoscaler.policy.minimum {
        return Err(format!("at the end, {not_executed} tasks have not run and {size} groups are left"));
    }
    Ok(flaps)
}

#[derive(Default)]
struct ModelWorker {
    group: String,
    queue: VecDeque<Assignment>,
    /// The running tasks, each with the steps of its beginning and its end.
    running: Vec<(Assignment, u64, u64)>,
    copying: VecDeque<InputAt>,
    outputs: BTreeSet<TaskId>,
    frees_heard: u32,
}

struct ElasticCluster {
    rng: Rng,
    step: u64,
    scheduler: Scheduler,
    autoscaler: Autoscaler,
    /// The events that the scheduler gets in the next step.
    inbox: Vec<Input>,
    group_workers: u64,
    nthreads: u32,
    /// The mean run time of a task.
    run_steps: u64,
    /// The workers that are starting, each with its group and the step at which it joins.
    starting: Vec<(String, u64)>,
    workers: BTreeMap<WorkerId, ModelWorker>,
    joined: u32,
    started: usize,
    stopped: usize,
    submitted: u32,
    executed: BTreeSet<TaskId>,
    /// The finished tasks that the client has not released.
    results: BTreeSet<TaskId>,
    /// The first task whose result the client keeps.
    first_held_index: u32,
}

impl ElasticCluster {
    fn new(seed: u64) -> ElasticCluster {
        let mut rng = Rng::new(seed);
        let kinds = vec![KindInfo { kind: KIND, name: "sleep".into(), signature: "()".into() }];
        let policy = ScalingPolicy::between(rng.below(2) as usize, rng.between(3, 12) as usize);
        let open = FromClient::OpenJob { name: "elastic".into(), token: 0 };
        ElasticCluster {
            step: 0,
            scheduler: Scheduler::new(Config { kinds, send_ahead: false, ..Config::default() }),
            autoscaler: Autoscaler::new("group", 0, policy),
            inbox: vec![
                Input::ClientJoined { client: CLIENT },
                Input::FromClient { client: CLIENT, message: open.into() },
            ],
            group_workers: rng.between(1, 3),
            nthreads: rng.between(1, 2) as u32,
            run_steps: rng.between(3, 3 * SECOND),
            starting: Vec::new(),
            workers: BTreeMap::new(),
            joined: 0,
            started: 0,
            stopped: 0,
            submitted: 0,
            executed: BTreeSet::new(),
            results: BTreeSet::new(),
            first_held_index: 0,
            rng,
        }
    }

    fn send(&mut self, message: impl Into<ClientMessage>) {
        self.inbox.push(Input::FromClient { client: CLIENT, message: message.into() });
    }

    fn submit(&mut self) {
        let task = TaskId::new(JobId(0), self.submitted);
        let input = self.results.first().filter(|_| self.rng.chance(20));
        let inputs = input.iter().map(|input| input.index).collect();
        let spec = TaskSpec { task, kind: KIND, payload: Bytes::new(), inputs, options: TaskOptions::default() };
        self.send(FromClient::Submit { job: task.job, token: 0, kinds: Vec::new(), tasks: vec![spec] });
        self.submitted += 1;
        self.first_held_index = self.first_held_index.max(self.submitted.saturating_sub(HELD_TASKS));
    }

    /// Advances time. In each step, a task is submitted with a probability of `load_percent`.
    fn run(&mut self, seconds: u64, load_percent: u64) -> Result<(), String> {
        for _ in 0..seconds {
            let tasks = self.results.extract_if(.., |task| task.index < self.first_held_index).collect();
            self.send(FromClient::Release { tasks });
            let target_us = self.autoscaler.policy.target_duration.as_micros() as u64;
            self.send(ClientMessage::Demand { token: 0, target_us });
            for _ in 0..SECOND {
                self.step += 1;
                if self.rng.chance(load_percent) {
                    self.submit();
                }
                self.run_scheduler()?;
                self.run_workers()?;
            }
        }
        Ok(())
    }

    fn run_scheduler(&mut self) -> Result<(), String> {
        let mut effects = Outputs::default();
        for event in self.take_joining().into_iter().chain(self.inbox.drain(..)) {
            self.scheduler.apply(Time(self.step * STEP_US), event, &mut effects);
        }
        effects.to_workers.into_iter().try_for_each(|(worker, message)| self.deliver_to_worker(worker, message))?;
        for (_, message) in effects.to_clients {
            match message {
                ClientReply::Base(ToClient::Finished { task, .. }) => drop(self.results.insert(task)),
                ClientReply::Demand { demand, .. } => self.scale(&demand)?,
                ClientReply::Base(
                    ToClient::Recomputing { .. } | ToClient::Failed { .. } | ToClient::Rejected { .. },
                ) => {
                    return Err(format!("the client has received {message:?}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn take_joining(&mut self) -> Vec<Input> {
        let join = |(group, _)| {
            self.joined += 1;
            let (worker, name, mut node) = (WorkerId(self.joined), format!("{group}-{}", self.joined), [0; 32]);
            node[..4].copy_from_slice(&self.joined.to_le_bytes());
            self.workers.insert(worker, ModelWorker { group, ..ModelWorker::default() });
            let info = WorkerInfo { node: NodeId(node), name, nthreads: self.nthreads, ..WorkerInfo::default() };
            Input::WorkerJoined { worker, info, protocol: PROTOCOL_VERSION }
        };
        self.starting.extract_if(.., |(_, join_step)| *join_step <= self.step).map(join).collect()
    }

    fn scale(&mut self, demand: &Demand) -> Result<(), String> {
        // No link is lost here, so a worker that is not listed has left.
        self.autoscaler.nodes_ended(|node| demand.workers.iter().all(|worker| worker.node != node));
        let plan = self.autoscaler.decide(Time(self.step * STEP_US), demand);
        if let Some(worker) = self.workers.values().find(|worker| plan.stop.contains(&worker.group)) {
            return Err(format!("{} is stopped with a worker", worker.group));
        }
        self.starting.retain(|(group, _)| !plan.stop.contains(group));
        (self.started, self.stopped) = (self.started + plan.start.len(), self.stopped + plan.stop.len());
        let retiring = demand.workers.iter().filter(|worker| worker.is_retiring).count();
        if !plan.start.is_empty() && self.started - self.stopped > self.autoscaler.policy.maximum + retiring {
            return Err(format!("{:?} are started above the maximum", plan.start));
        }
        for group in plan.start {
            let join_step = self.step + self.rng.below(8 * SECOND);
            self.starting.extend((0..self.group_workers).map(|_| (group.clone(), join_step + self.rng.below(SECOND))));
        }
        // The decision is out of date when it arrives.
        self.send(ClientMessage::Shrink { nodes: plan.retire });
        Ok(())
    }

    fn deliver_to_worker(&mut self, id: WorkerId, order: WorkerOrder) -> Result<(), String> {
        let (Some(worker), WorkerOrder::Base(message)) = (self.workers.get_mut(&id), order) else { return Ok(()) };
        match message {
            ToWorker::Compute(assignment) => worker.queue.push_back(assignment),
            ToWorker::Acquire { inputs } => worker.copying.extend(inputs),
            ToWorker::Free { task } => {
                worker.outputs.remove(&task);
                worker.frees_heard += 1;
            }
            ToWorker::Steal { task, attempt } => {
                let index = worker.queue.iter().position(|queued| queued.task == task);
                let given = index.and_then(|index| worker.queue.remove(index)).is_some();
                let message = FromWorker::StealAnswer { task, attempt, given };
                self.inbox.push(Input::FromWorker { worker: id, message: message.into() });
            }
            ToWorker::Leave if worker.queue.is_empty() && worker.running.is_empty() && worker.outputs.is_empty() => {
                self.workers.remove(&id);
                self.inbox.push(Input::WorkerLost { worker: id, blames_tasks: true });
            }
            ToWorker::Leave => return Err(format!("a worker of {} leaves with tasks or outputs", worker.group)),
            _ => {}
        }
        Ok(())
    }

    fn run_workers(&mut self) -> Result<(), String> {
        for (id, worker) in &mut self.workers {
            let mut report =
                |message: FromWorker| self.inbox.push(Input::FromWorker { worker: *id, message: message.into() });
            if let Some(InputAt { task, attempt, .. }) = worker.copying.pop_front() {
                worker.outputs.insert(task);
                report(FromWorker::Replica { task, attempt, frees_heard: worker.frees_heard });
            }
            for (completed, begin, end) in worker.running.extract_if(.., |(.., end)| *end <= self.step) {
                let (task, attempt, run_us) = (completed.task, completed.attempt, (end - begin) * STEP_US);
                worker.outputs.insert(task);
                report(FromWorker::Finished { task, attempt, nbytes: 100, run_us, inline: None });
            }
            while worker.running.len() < self.nthreads as usize
                && let Some(next) = worker.queue.pop_front()
            {
                if !self.executed.insert(next.task) {
                    return Err(format!("task {} runs twice", next.task));
                }
                let steps = self.rng.between(self.run_steps / 2, self.run_steps * 3 / 2);
                worker.running.push((next, self.step, self.step + steps));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::run_seed;

    #[test]
    fn scaling_loses_nothing_and_settles() {
        let failures: Vec<_> = (0..12).filter_map(|seed| Some((seed, run_seed(seed).err()?))).collect();
        assert_eq!(failures, [], "replay: sim elastic --seed SEED");
    }
}
