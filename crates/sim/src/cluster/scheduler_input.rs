//! Delivers worker and client messages to the scheduler, and feeds them to the property checks.

use starling_core::failure::FailureCause;
use starling_core::ids::{Attempt, ClientId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, Input, V16, WorkerMessage};
use starling_core::scheduler::TaskState;
use starling_core::wire::{FromClient, FromWorker};

use super::{SimCluster, SimEvent, decode, encode};
use crate::check::requests;
use crate::report::from_worker_counter;
use crate::work;

/// The probability in percent that the loss of a worker does not count against its tasks.
const BLAMELESS_LOSS_PERCENT: u64 = 25;

impl SimCluster {
    pub(super) fn deliver_from_worker(&mut self, worker: WorkerId, batch: &[u8]) -> Result<(), String> {
        if self.scheduler.worker(worker).is_none() {
            return self.deliver_stale_from_worker(worker, batch);
        }
        for message in decode::<WorkerMessage>(batch)? {
            let WorkerMessage::Base(message) = message else {
                self.step_scheduler(Input::FromWorker { worker, message })?;
                continue;
            };
            let carries_attempt = matches!(
                message,
                FromWorker::Finished { .. }
                    | FromWorker::Failed { .. }
                    | FromWorker::InputsMissing { .. }
                    | FromWorker::StealAnswer { .. }
                    | FromWorker::Suspended { .. }
                    | FromWorker::Resumed { .. }
            );
            let deliveries = self.delivery_count(carries_attempt, |cluster| {
                let batch = encode(&vec![WorkerMessage::Base(message.clone())])?;
                cluster.schedule_delayed(SimEvent::FromWorker { worker, batch });
                Ok(())
            })?;
            if message == FromWorker::Leaving {
                self.retirement.request(worker);
            }
            for _ in 0..deliveries {
                self.report.count(from_worker_counter(&message));
                self.handle_worker_message(worker, message.clone())?;
            }
        }
        Ok(())
    }

    fn handle_worker_message(&mut self, worker: WorkerId, message: FromWorker) -> Result<(), String> {
        let node = self.workers.get(&worker).map(|node| &self.nodes[*node]);
        // A worker that is gone had the output when it sent the message.
        let is_present =
            |task| node.is_none_or(|node| node.registration != Some(worker) || node.store.contains_key(&task));
        self.durability.on_worker_message(worker, &message, is_present);
        self.read_consistency.on_worker_message(worker, &message);
        if let FromWorker::Failed { task, .. } = &message {
            self.failed.insert(*task);
        }
        let is_known_holder = |cluster: &SimCluster, task| cluster.scheduler.who_has(task).contains(&worker);
        match &message {
            FromWorker::Finished { task, attempt, inline, .. } => {
                let (task, is_inline) = (*task, inline.is_some());
                let is_accepted = self.scheduler.processing_on(task) == Some((worker, *attempt));
                self.step_scheduler(Input::FromWorker { worker, message: message.into() })?;
                if is_accepted { self.on_task_finished(worker, task, is_inline) } else { Ok(()) }
            }
            FromWorker::Inventory(inventory) => {
                let tasks = inventory.outputs.iter().map(|output| output.0);
                let without_holders: Vec<TaskId> =
                    tasks.filter(|task| self.scheduler.who_has(*task).is_empty()).collect();
                self.step_scheduler(Input::FromWorker { worker, message: message.into() })?;
                for task in without_holders {
                    if is_known_holder(self, task) {
                        self.read_consistency.adopt_output(task);
                    }
                }
                Ok(())
            }
            FromWorker::Replica { task, .. } => {
                let task = *task;
                self.step_scheduler(Input::FromWorker { worker, message: message.into() })?;
                if !is_known_holder(self, task) {
                    self.durability.drop_holder(task, worker);
                }
                Ok(())
            }
            _ => self.step_scheduler(Input::FromWorker { worker, message: message.into() }),
        }
    }

    /// The scheduler has accepted the completion of a task.
    fn on_task_finished(&mut self, worker: WorkerId, task: TaskId, is_inline: bool) -> Result<(), String> {
        self.read_consistency.finish(task);
        let node = self.workers.get(&worker).map(|node| &self.nodes[*node]);
        let Some(node) = node.filter(|node| node.registration == Some(worker) && node.store.contains_key(&task)) else {
            return Ok(());
        };
        let (consumed, exempt) = self.read_consistency.check_inputs(node.origin(task))?;
        self.report.count_many("consumed", consumed);
        self.report.count_many("consumed-own", exempt);
        if is_inline { self.read_consistency.observe(task, node.origin(task)) } else { Ok(()) }
    }

    /// Reports a lost worker to the scheduler. Some losses are blameless: they do not count against the worker's tasks,
    /// as when several workers are lost together.
    pub(super) fn report_worker_lost(&mut self, worker: WorkerId) -> Result<(), String> {
        if self.scheduler.worker(worker).is_some() && self.rng.chance(BLAMELESS_LOSS_PERCENT) {
            self.remove_blameless_worker(worker)?;
        }
        self.step_scheduler(Input::WorkerLost { worker, blames_tasks: true })
    }

    /// Fails if the scheduler retains the worker, or fails one of its tasks because of this loss.
    fn remove_blameless_worker(&mut self, worker: WorkerId) -> Result<(), String> {
        let mut tasks = Vec::new();
        for client in self.clients.values().chain(&self.departed_clients) {
            let Some(job) = client.job() else { continue };
            tasks.extend(client.oracle.indices().into_iter().map(|index| TaskId::new(job, index)));
        }
        tasks.retain(|task| self.scheduler.processing_on(*task).is_some_and(|(assignee, _)| assignee == worker));
        self.report.count("lost-without-blame");
        self.report.count_many("task-without-blame", tasks.len() as u64);
        self.step_scheduler(Input::WorkerLost { worker, blames_tasks: false })?;
        if self.scheduler.worker(worker).is_some() {
            return Err(format!("{worker:?} is lost without blame, and the scheduler still has it"));
        }
        for task in tasks {
            let own_failure = self.scheduler.failure(task).filter(|failure| failure.task == task);
            if own_failure.is_some_and(|failure| matches!(failure.cause, FailureCause::WorkersLost { .. })) {
                return Err(format!("{task} has failed although {worker:?} was lost without blame"));
            }
        }
        Ok(())
    }

    /// Reports a lost client to the scheduler. Its jobs end, and their results are no longer checked.
    pub(super) fn report_client_lost(&mut self, client: ClientId) -> Result<(), String> {
        let jobs = self.scheduler.jobs();
        jobs.iter().filter(|job| job.client == client).for_each(|job| self.durability.forget_job(job.job));
        self.step_scheduler(Input::ClientLost { client })
    }

    pub(super) fn deliver_from_client(&mut self, client: ClientId, batch: &[u8]) -> Result<(), String> {
        for message in decode::<ClientMessage>(batch)? {
            let message = match message {
                ClientMessage::Base(message) => message,
                other => {
                    self.handle_sharing_message(client, other)?;
                    continue;
                }
            };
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
                FromClient::Retire { workers, .. } => {
                    workers.iter().for_each(|worker| self.retirement.request(*worker))
                }
                _ => {}
            }
            let may_duplicate = matches!(
                message,
                FromClient::Release { .. } | FromClient::Cancel { .. } | FromClient::Unreachable { .. }
            );
            let deliveries = self.delivery_count(may_duplicate, |cluster| {
                if let FromClient::Unreachable { task, .. } = &message {
                    // A late duplicate may blame holders that are healthy by then.
                    cluster.report.faults += 1;
                    if let Some(client_state) = cluster.clients.get_mut(&client) {
                        client_state.oracle.record_duplicate_unreachable(task.index);
                    }
                }
                let (batch, term) = (encode(&vec![ClientMessage::Base(message.clone())])?, cluster.term);
                cluster.schedule_delayed(SimEvent::FromClient { client, batch, term });
                Ok(())
            })?;
            if deliveries > 1
                && let FromClient::Unreachable { task, .. } = &message
                && let Some(client_state) = self.clients.get_mut(&client)
            {
                client_state.oracle.record_duplicate_unreachable(task.index);
            }
            for _ in 0..deliveries {
                self.handle_client_message(client, message.clone())?;
            }
        }
        Ok(())
    }

    fn handle_client_message(&mut self, client: ClientId, message: FromClient) -> Result<(), String> {
        if let FromClient::Explain { task, .. } = message {
            requests::check_explanation(&self.scheduler, &self.scheduler.explain(task))?;
        }
        let nodes = (&self.workers, &self.nodes);
        let is_present = |worker: WorkerId, task: TaskId| {
            let node = nodes.0.get(&worker).map(|node| &nodes.1[*node]);
            let is_staying = !self.retirement.is_granted(worker);
            is_staying && node.is_some_and(|node| node.registration == Some(worker) && node.store.contains_key(&task))
        };
        self.durability.on_client_message(&message, is_present);
        let adoptable = match &message {
            FromClient::Restore { tasks, .. } => self.adoptable(tasks.iter().map(|spec| spec.task)),
            _ => Vec::new(),
        };
        let values: Vec<TaskId> = match &message {
            FromClient::Scattered { job, values } => values.iter().map(|value| TaskId::new(*job, value.0)).collect(),
            _ => Vec::new(),
        };
        let is_cancel = matches!(message, FromClient::Cancel { .. } | FromClient::CancelJob { .. });
        // A scheduler that recovers defers the cancellations of resumed jobs.
        let cancelled =
            (is_cancel && !self.is_recovering && self.clients.contains_key(&client)).then(|| message.clone());
        self.step_scheduler(Input::FromClient { client, message: message.into() })?;
        let accepted = values.into_iter().filter(|task| !self.scheduler.who_has(*task).is_empty());
        accepted.for_each(|task| self.durability.on_scattered(task));
        self.check_adopted(adoptable)?;
        cancelled.map_or(Ok(()), |message| requests::check_cancelled(&self.scheduler, &message))
    }

    /// Selects the tasks that the scheduler does not know but whose outputs workers have reported, each with its latest
    /// attempt and the number of attempts.
    fn adoptable(&self, tasks: impl Iterator<Item = TaskId>) -> Vec<(TaskId, Attempt, usize)> {
        let unknown = tasks.filter(|task| self.scheduler.state(*task) == TaskState::Forgotten);
        unknown
            .filter_map(|task| {
                self.read_consistency.last_attempt_reported(task).map(|(last, attempts)| (task, last, attempts))
            })
            .collect()
    }

    /// The scheduler takes over the jobs that clients have resumed so far.
    pub(super) fn recovered(&mut self) -> Result<(), String> {
        let adoptable = self.adoptable(self.read_consistency.reported().into_iter());
        self.is_recovering = false;
        self.step_scheduler(Input::Recovered)?;
        self.check_adopted(adoptable)
    }

    fn check_adopted(&mut self, adoptable: Vec<(TaskId, Attempt, usize)>) -> Result<(), String> {
        for (task, last, attempts) in adoptable {
            let holders = self.scheduler.who_has(task);
            self.read_consistency.check_adopted(task, last, &holders)?;
            if !holders.is_empty() {
                self.report.count(if attempts > 1 { "claimed-last" } else { "claimed" });
            }
        }
        Ok(())
    }

    pub(super) fn on_worker_connected(&mut self, worker: WorkerId, term: u32) -> Result<(), String> {
        let Some(node) = self.workers.get(&worker).copied().filter(|_| term == self.term) else { return Ok(()) };
        let (info, protocol) = (self.nodes[node].info(), self.worker_protocols[&worker]);
        if self.plan.has_two_builds() && protocol >= V16 {
            self.step_scheduler(Input::WorkerBuild { worker, build: work::build(node as u64 / 2 % 2) })?;
        }
        self.step_scheduler(Input::WorkerJoined { worker, info, protocol })
    }
}
