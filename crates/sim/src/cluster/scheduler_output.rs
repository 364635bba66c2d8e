//! Steps the scheduler state machine, checks its effects and sends its messages.

use std::collections::BTreeMap;

use starling_core::ids::{ClientId, TaskId, WorkerId};
use starling_core::protocol::{ClientReply, Input, Outputs, WorkerOrder};
use starling_core::wire::{PROTOCOL_VERSION, ToClient, ToWorker};

use super::{SimCluster, SimEvent, SimLink, encode};
use crate::check::requests::ClientRequest;
use crate::check::{protocols, requests, resources};
use crate::report::{to_client_counter, to_worker_counter};

impl SimCluster {
    /// Passes an input to the scheduler and sends the messages that follow.
    pub(crate) fn step_scheduler(&mut self, input: Input) -> Result<(), String> {
        let mut effects = Outputs::default();
        let now = self.scheduler_time();
        self.scheduler.apply(now, input, &mut effects);
        // Debug builds check the invariants themselves. The check takes long with very many tasks.
        if !cfg!(debug_assertions) && (self.scheduler.counts().total() < 1_000 || self.report.events.is_multiple_of(16))
        {
            self.scheduler.check_invariants();
        }
        for entry in effects.to_log {
            self.propose(entry);
        }
        let mut to_workers: BTreeMap<WorkerId, Vec<WorkerOrder>> = BTreeMap::new();
        for (worker, order) in effects.to_workers {
            protocols::check_order(&order, self.worker_protocols[&worker])?;
            let WorkerOrder::Base(message) = order else {
                self.report.count(if matches!(order, WorkerOrder::UpdateSet { .. }) { "set-update" } else { "set" });
                to_workers.entry(worker).or_default().push(order);
                continue;
            };
            self.report.count(to_worker_counter(&message));
            match &message {
                ToWorker::Compute(assignment) => {
                    resources::check_assignment(
                        &self.scheduler,
                        worker,
                        assignment,
                        self.failed.contains(&assignment.task) || self.plan.has_two_builds(),
                    )?;
                    self.read_consistency.assign(assignment.task, worker);
                    self.count_mixed_assignment(worker);
                }
                ToWorker::Free { task, .. } => {
                    let clients = &self.clients;
                    let is_held = |task: TaskId| {
                        let owner = clients.values().find(|client| client.job() == Some(task.job));
                        let job = self.scheduler.jobs().into_iter().find(|job| job.job == task.job);
                        owner.is_some_and(|client| {
                            // The next scheduler may restore a kept job before its client returns.
                            let has_reconnected = job.is_none_or(|job| job.client == client.id);
                            has_reconnected && client.oracle.is_held(task.index)
                        })
                    };
                    if self.durability.free(*task, worker, is_held) {
                        self.report.count("acknowledged-given-up-early");
                    }
                    self.read_consistency.forget_outputs(worker, Some(*task));
                }
                ToWorker::Leave => {
                    self.retirement.grant(&self.scheduler, worker, self.report.faults, self.term > 0)?;
                }
                _ => {}
            }
            to_workers.entry(worker).or_default().push(message.into());
        }
        for (worker, batch) in to_workers {
            let batch = encode(&batch)?;
            let term = self.term;
            self.send(SimLink::ToWorker(worker), SimEvent::ToWorker { worker, batch, term });
        }
        let mut to_clients: BTreeMap<ClientId, Vec<ClientReply>> = BTreeMap::new();
        for (client, reply) in effects.to_clients {
            self.report.count(to_client_counter(&reply));
            match &reply {
                ClientReply::Base(message) => {
                    self.check_message(client, message)?;
                    self.record_cancel_response(client, message);
                    if let Some(name) = self.durability.on_message_to_client(message) {
                        self.report.count(name);
                    }
                }
                ClientReply::Explained { explanation, .. } => {
                    requests::check_explanation(&self.scheduler, &explanation.clone().into())?;
                }
                _ => {}
            }
            to_clients.entry(client).or_default().push(reply);
        }
        for (client, batch) in to_clients {
            let batch = encode(&batch)?;
            let term = self.term;
            self.send(SimLink::ToClient(client), SimEvent::ToClient { client, batch, term });
        }
        Ok(())
    }

    /// Counts an assignment if the oldest protocol among the scheduler's workers is the previous one.
    fn count_mixed_assignment(&mut self, worker: WorkerId) {
        if self.scheduler.workers_protocol() == Some(PROTOCOL_VERSION - 1) {
            let is_upgraded = self.worker_protocols[&worker] == PROTOCOL_VERSION;
            self.report.count(if is_upgraded { "compute-beside-previous" } else { "compute-on-previous" });
        }
    }

    /// Fails if a message to a client contradicts the actual state.
    fn check_message(&self, client: ClientId, message: &ToClient) -> Result<(), String> {
        match message {
            ToClient::Done { token, problem, .. } if problem.is_empty() => {
                let request = self.clients.get(&client).and_then(|client_state| client_state.requests.get(*token));
                let Some(ClientRequest::Retire(workers)) = request else { return Ok(()) };
                let is_present = |worker: &&WorkerId| self.scheduler.worker(**worker).is_some();
                match workers.iter().filter(is_present).find(|worker| !self.retirement.is_granted(**worker)) {
                    Some(worker) => {
                        Err(format!("the scheduler reports that {worker:?} may leave, but has not sent `Leave`"))
                    }
                    None => Ok(()),
                }
            }
            ToClient::Recomputing { task } if self.plan.is_fault_free && !self.retirement.has_lost_data() => {
                Err(format!("{task} is computed again although nothing has failed"))
            }
            _ => Ok(()),
        }
    }
}
