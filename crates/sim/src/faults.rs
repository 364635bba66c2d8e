//! Fault injection, plus two benign disruptions: memory pressure and graceful node departure.

use starling_core::failure::TaskFailure;
use starling_core::ids::{Attempt, ClientId, JobId, TaskId, WorkerId};
use starling_core::protocol::WorkerMessage;
use starling_core::wire::{FromClient, FromWorker, WorkerStatus};

use crate::cluster::{SimCluster, SimEvent, SimLink, encode};
use crate::plan::SimPlan;
use crate::work;

/// The latest start of a fault, in microseconds.
const FAULT_WINDOW_US: u64 = 60_000;

impl SimCluster {
    /// Schedules the faults, pauses and departures of the plan.
    pub(crate) fn schedule_faults(&mut self) {
        let SimPlan {
            crashes,
            worker_disconnects,
            client_crashes,
            client_disconnects,
            failovers,
            clock_jumps,
            bogus_messages,
            ..
        } = *self.plan;
        let SimPlan { pauses, leaves, .. } = *self.plan;
        for _ in 0..crashes
            + worker_disconnects
            + client_crashes
            + client_disconnects
            + failovers
            + clock_jumps
            + bogus_messages
        {
            let delay_us = self.rng.below(FAULT_WINDOW_US);
            self.schedule(delay_us, SimEvent::Fault);
        }
        for _ in 0..pauses {
            let (delay_us, node) = (self.rng.below(FAULT_WINDOW_US), self.random_node());
            self.schedule(delay_us, SimEvent::NodePauses { node, is_paused: true });
            let end = delay_us + self.rng.between(1, FAULT_WINDOW_US);
            self.schedule(end, SimEvent::NodePauses { node, is_paused: false });
        }
        for _ in 0..leaves {
            let (delay_us, node) = (self.rng.below(FAULT_WINDOW_US), self.random_node());
            self.schedule(delay_us, SimEvent::NodeRequestsLeave { node });
        }
    }

    fn random_node(&mut self) -> usize {
        self.rng.below(self.nodes.len() as u64) as usize
    }

    /// Injects a random fault of the plan.
    pub(crate) fn fault(&mut self) -> Result<(), String> {
        self.report.faults += 1;
        let SimPlan {
            crashes,
            worker_disconnects,
            client_crashes,
            client_disconnects,
            failovers,
            clock_jumps,
            bogus_messages,
            ..
        } = *self.plan;
        let failure_weight = crashes + worker_disconnects + client_crashes + client_disconnects + failovers;
        let roll = self.rng.below(failure_weight + clock_jumps + bogus_messages);
        let node = self.random_node();
        if roll < crashes {
            self.crash(node);
            Ok(())
        } else if roll < crashes + worker_disconnects {
            self.disconnect(node)
        } else if roll < crashes + worker_disconnects + client_crashes {
            self.crash_client();
            Ok(())
        } else if roll < crashes + worker_disconnects + client_crashes + client_disconnects {
            self.disconnect_client();
            Ok(())
        } else if roll < crashes + worker_disconnects + client_crashes + client_disconnects + failovers {
            self.fail_over()
        } else if roll < failure_weight + clock_jumps {
            self.jump_clock(node);
            Ok(())
        } else {
            self.inject_bogus_message(node)
        }
    }

    fn crash(&mut self, node: usize) {
        let registration = self.nodes[node].crash(&self.plan, &mut self.rng);
        self.term_fencing.node_crashes(node);
        self.schedule_reconnect(node, registration);
    }

    fn disconnect(&mut self, node: usize) -> Result<(), String> {
        let registration = self.break_link(node);
        self.perform_node_effects(node)?;
        self.schedule_reconnect(node, registration);
        Ok(())
    }

    pub(crate) fn break_link(&mut self, node: usize) -> Option<WorkerId> {
        let now = self.node_time(node);
        self.nodes[node].disconnect(now)
    }

    /// Stops a node that the scheduler has allowed to leave. It may restart later.
    pub(crate) fn leave(&mut self, node: usize) {
        self.report.count("left");
        let registration = self.nodes[node].crash(&self.plan, &mut self.rng);
        self.schedule_worker_down(registration);
        if self.is_healed || self.rng.chance(50) {
            let delay = self.rng.between(1, 20 * self.plan.delay_max_us);
            self.schedule(delay, SimEvent::NodeRegisters { node });
        }
    }

    /// The scheduler notices the loss, and the node registers again. Either may come first.
    fn schedule_reconnect(&mut self, node: usize, registration: Option<WorkerId>) {
        self.schedule_worker_down(registration);
        let delay = self.rng.between(1, 20 * self.plan.delay_max_us);
        self.schedule(delay, SimEvent::NodeRegisters { node });
    }

    fn schedule_worker_down(&mut self, lost: Option<WorkerId>) {
        if let Some(worker) = lost {
            let delay = self.rng.between(1, 5 * self.plan.delay_max_us);
            self.schedule(delay, SimEvent::WorkerDisconnected { worker });
        }
    }

    fn crash_client(&mut self) {
        let ids: Vec<ClientId> = self.clients.keys().copied().collect();
        if let Some(client) = self.rng.pick(&ids).copied() {
            self.departed_clients.extend(self.clients.remove(&client));
            let delay = self.rng.between(1, self.plan.delay_max_us);
            self.schedule(delay, SimEvent::ClientDisconnected { client });
            self.connect_client();
        }
    }

    /// Injects a bogus message from a faulty peer.
    fn inject_bogus_message(&mut self, node: usize) -> Result<(), String> {
        let task = TaskId::new(JobId(self.rng.below(4) as u32), self.rng.below(300) as u32);
        let attempt = Attempt(1_000_000 + self.rng.below(9) as u32);
        if self.rng.chance(30) {
            let clients: Vec<ClientId> = self.clients.keys().copied().collect();
            let Some(client) = self.rng.pick(&clients).copied() else { return Ok(()) };
            // The job belongs to no client.
            let job = JobId(1_000_000);
            let message = match self.rng.below(5) {
                0 => FromClient::Release { tasks: vec![TaskId::new(job, task.index)] },
                1 => FromClient::Unreachable { task: TaskId::new(job, task.index), holders: vec![WorkerId(u32::MAX)] },
                2 => FromClient::Cancel { tasks: vec![TaskId::new(job, task.index)] },
                3 => FromClient::CancelJob { job },
                _ => FromClient::Scattered { job, values: vec![(u32::MAX, u64::MAX, vec![WorkerId(0)])] },
            };
            self.send_from_client(client, vec![message]);
            return Ok(());
        }
        let Some(worker) = self.nodes[node].registration else { return Ok(()) };
        let failure = TaskFailure { task, name: String::new(), node: None, cause: work::failure() };
        let message = match self.rng.below(10) {
            0 => FromWorker::Replica { task, attempt, frees_heard: 0 },
            1 => FromWorker::Failed { task, attempt, failure },
            2 => FromWorker::InputsMissing { task, attempt, missing: vec![(task, [worker].into_iter().collect())] },
            3 => FromWorker::StealAnswer { task, attempt, given: true },
            4 => FromWorker::Suspended { task, attempt },
            5 => FromWorker::Resumed { task, attempt },
            6 => FromWorker::NotAcquired { task },
            8 => FromWorker::Stopping { slots: u32::MAX },
            7 => FromWorker::Status(WorkerStatus { memory_bytes: u64::MAX, ..WorkerStatus::default() }),
            _ => FromWorker::Finished { task, attempt, nbytes: u64::MAX, run_us: u64::MAX, inline: None },
        };
        let batch = encode(&vec![WorkerMessage::Base(message)])?;
        self.send(SimLink::FromWorker(worker), SimEvent::FromWorker { worker, batch });
        Ok(())
    }
}
