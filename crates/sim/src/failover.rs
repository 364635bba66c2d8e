//! Scheduler failover: the scheduler dies, and its successor rebuilds its state from the ledger, the nodes and the
//! clients.
//!
//! A random prefix of the uncommitted ledger entries is committed and the rest is lost. All links break, dropping their
//! messages. Nodes and clients reconnect after a delay, which may exceed the new scheduler's recovery period.

use std::collections::VecDeque;

use starling_core::ids::{ClientId, JobId, Time};
use starling_core::protocol::{Input, LedgerEntry, LedgerState};
use starling_core::scheduler::Scheduler;

use crate::cluster::{SimCluster, SimEvent, SimLink, new_scheduler};

/// The state of the simulated quorum.
#[derive(Debug)]
pub(crate) struct SimQuorum {
    pub(crate) ledger: LedgerState,
    /// The proposed entries that are not yet committed.
    proposed: VecDeque<LedgerEntry>,
}

impl SimQuorum {
    pub(crate) fn new() -> SimQuorum {
        let mut ledger = LedgerState::default();
        ledger.apply(LedgerEntry::JobsBelow(Scheduler::jobs_below(JobId(0))));
        SimQuorum { ledger, proposed: VecDeque::new() }
    }
}

impl SimCluster {
    /// Sends an entry of the scheduler to the ledger.
    pub(crate) fn propose(&mut self, entry: LedgerEntry) {
        self.report.count("proposed");
        self.quorum.proposed.push_back(entry);
        let term = self.term;
        self.send(SimLink::Ledger, SimEvent::Logged { term });
    }

    /// Commits the next entry and notifies the scheduler.
    pub(crate) fn logged(&mut self) -> Result<(), String> {
        let Some(entry) = self.quorum.proposed.pop_front() else { return Ok(()) };
        self.quorum.ledger.apply(entry.clone());
        self.step_scheduler(Input::Logged(entry))
    }

    /// A reading of a node's clock, which may be earlier than the one before.
    pub(crate) fn node_time(&mut self, node: usize) -> Time {
        let (clock, now) = (self.nodes[node].clock, self.now);
        if self.clock_regresses() { clock.time_with_regression(now, &mut self.rng) } else { clock.time(now) }
    }

    /// A reading of the scheduler's clock, which may be earlier than the one before.
    pub(crate) fn scheduler_time(&mut self) -> Time {
        let (clock, now) = (self.clock, self.now);
        if self.clock_regresses() { clock.time_with_regression(now, &mut self.rng) } else { clock.time(now) }
    }

    fn clock_regresses(&mut self) -> bool {
        let clock_regresses = self.plan.clock_regression_percent > 0
            && !self.is_healed
            && self.rng.chance(self.plan.clock_regression_percent);
        if clock_regresses {
            self.report.count("clock-slip");
        }
        clock_regresses
    }

    /// Moves the clock of the scheduler or of this node ahead.
    pub(crate) fn jump_clock(&mut self, node: usize) {
        self.report.count("clock-jump");
        if self.rng.chance(40) {
            self.clock.jump(&mut self.rng);
        } else {
            self.nodes[node].clock.jump(&mut self.rng);
        }
    }

    /// Kills the scheduler and starts the one of the next term.
    pub(crate) fn fail_over(&mut self) -> Result<(), String> {
        self.report.count("fail-over");
        let committed_count = self.rng.below(self.quorum.proposed.len() as u64 + 1) as usize;
        for entry in self.quorum.proposed.drain(..).take(committed_count) {
            self.quorum.ledger.apply(entry);
        }
        let first_job_id = self.quorum.ledger.jobs_below;
        let next = new_scheduler(&self.plan, self.term + 1).first_job(first_job_id).recovering();
        let previous = std::mem::replace(&mut self.scheduler, next);
        self.depose(previous);
        self.term += 1;
        self.is_recovering = true;
        let restored = self.quorum.ledger.restored();
        self.quorum.ledger.apply(LedgerEntry::JobsBelow(Scheduler::jobs_below(first_job_id)));
        self.orphans.clear();
        self.durability.on_scheduler_lost();
        self.read_consistency.begin_term();
        for input in restored {
            self.step_scheduler(input)?;
        }
        let recovery_max_us = *self.rng.pick(&[5, 30, 100]).unwrap_or(&30) * self.plan.delay_max_us;
        let (term, delay) = (self.term, self.rng.between(1, recovery_max_us));
        self.schedule(delay, SimEvent::Recovered { term });
        for node in 0..self.nodes.len() {
            let was_connected = self.break_link(node).is_some();
            self.perform_node_effects(node)?;
            if was_connected {
                let delay = self.rng.between(1, 5 * self.plan.delay_max_us);
                self.schedule(delay, SimEvent::NodeRegisters { node });
            }
        }
        for client in self.clients.keys().copied().collect::<Vec<_>>() {
            self.reconnect(client);
        }
        Ok(())
    }

    /// Connects a client again after the loss of its link, to the same scheduler or the next one. It resumes its job.
    fn reconnect(&mut self, old: ClientId) {
        let Some(mut client) = self.clients.remove(&old) else { return };
        let id = ClientId(self.next_client_id);
        self.next_client_id += 1;
        let messages = client.resume(id, &mut self.rng);
        if client.has_weight() {
            self.report.count("weight-resent");
        }
        self.clients.insert(id, client);
        self.change_client_of_parents(old, id);
        self.term_fencing.rename_client(old, id);
        let term = self.term;
        // The client's messages arrive only after a pause.
        let pause = self.rng.between(1, 10 * self.plan.delay_max_us);
        self.links.insert(SimLink::FromClient(id), self.now + pause);
        self.send(SimLink::FromClient(id), SimEvent::ClientConnected { client: id, term });
        self.send_from_client(id, messages);
    }

    /// Breaks the link of a client. It returns before or after the scheduler notices.
    pub(crate) fn disconnect_client(&mut self) {
        let ids: Vec<ClientId> = self.clients.keys().copied().collect();
        let Some(old) = self.rng.pick(&ids).copied() else { return };
        self.report.count("client-link");
        self.reconnect(old);
        let delay = self.rng.between(1, 60 * self.plan.delay_max_us);
        let term = self.term;
        self.schedule(delay, SimEvent::StaleClientDisconnected { client: old, term });
    }
}
