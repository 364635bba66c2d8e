//! The event loop: pops events in time order and dispatches them.
//!
//! The state machines receive ticks while any work is pending. Faults are injected at random until the cluster is
//! healed; then all liveness properties must hold, and clients cancel their unschedulable tasks.

use starling_core::protocol::{ClientMessage, Input};
use starling_core::{scheduler, worker};

use super::{SimCluster, SimEvent, WaitingParent};
use crate::node::SimNode;
use crate::work;

/// A run with more events than this counts as a livelock.
const EVENTS_MAX: u64 = 3_000_000;

impl SimCluster {
    pub(crate) fn schedule(&mut self, delay: u64, event: SimEvent) {
        self.sequence += 1;
        self.pending_events += u64::from(!event.is_tick());
        self.event_queue.insert((self.now + delay, self.sequence), event);
    }

    pub(crate) fn run_until_idle(&mut self) -> Result<(), String> {
        self.start_ticking();
        while let Some(((time, _), event)) = self.next_event() {
            self.now = time;
            self.pending_events -= u64::from(!event.is_tick());
            self.report.events += 1;
            if self.report.events > EVENTS_MAX {
                return Err(format!("the run does not end after {EVENTS_MAX} events: {event:?}"));
            }
            if let Some(emit) = self.tracer {
                emit(&format!("{} {}", self.now, event.describe()));
            }
            self.handle_event(event)?;
        }
        Ok(())
    }

    fn start_ticking(&mut self) {
        self.schedule(scheduler::TICK_US, SimEvent::SchedulerTick);
        for node in 0..self.nodes.len() {
            let delay = self.rng.below(worker::TICK_US);
            self.schedule(delay, SimEvent::NodeTick { node });
        }
    }

    /// Pops the next event. If there is none, parents that the scheduler no longer runs stop waiting for their nested
    /// tasks.
    fn next_event(&mut self) -> Option<((u64, u64), SimEvent)> {
        if self.event_queue.is_empty() {
            let nodes = &self.nodes;
            let scheduler = &self.scheduler;
            let is_still_assigned = |parent: &WaitingParent| {
                let assignment = scheduler.processing_on(parent.task);
                assignment.is_some_and(|(worker, attempt)| {
                    nodes[parent.node].registration == Some(worker)
                        && nodes[parent.node].attempt(parent.thread) == Some(attempt)
                })
            };
            let (still_assigned, orphaned): (Vec<WaitingParent>, Vec<WaitingParent>) =
                std::mem::take(&mut self.waiting_parents).into_iter().partition(is_still_assigned);
            self.waiting_parents = still_assigned;
            if !orphaned.is_empty() {
                self.start_ticking();
            }
            for WaitingParent { node, incarnation, thread, .. } in orphaned {
                self.resume_parent(node, incarnation, thread);
            }
        }
        self.event_queue.pop_first()
    }

    /// True while an event other than a tick is due, or a node waits for ticks.
    fn is_busy(&self) -> bool {
        self.pending_events > 0 || self.nodes.iter().any(SimNode::needs_ticks)
    }

    fn handle_event(&mut self, event: SimEvent) -> Result<(), String> {
        match event {
            SimEvent::FromWorker { worker, batch } => self.deliver_from_worker(worker, &batch)?,
            SimEvent::ToWorker { worker, batch, term } => self.deliver_to_worker(worker, &batch, term)?,
            SimEvent::FromClient { client, batch, term } if term == self.term => {
                self.deliver_from_client(client, &batch)?
            }
            SimEvent::FromClient { client, batch, .. } => self.deliver_stale_from_client(client, &batch)?,
            SimEvent::ToClient { client, batch, term } => {
                self.deliver_to_client(client, &batch, term)?;
                self.wake_parents();
            }
            SimEvent::WorkerConnected { worker, term } => self.on_worker_connected(worker, term)?,
            SimEvent::WorkerDisconnected { worker } => {
                let node = self.workers.remove(&worker);
                if let Some(node) = node.filter(|node| !self.nodes[*node].is_alive) {
                    self.announce_node(node);
                }
                self.retirement.check_lost(&self.scheduler, worker, self.report.faults)?;
                self.durability.on_worker_lost(worker);
                self.read_consistency.forget_outputs(worker, None);
                self.report_worker_lost(worker)?;
            }
            SimEvent::ClientConnected { client, term } => {
                let is_verifier = self.verifier.as_ref().is_some_and(|verifier| verifier.id == client);
                if term == self.term && (is_verifier || self.clients.contains_key(&client)) {
                    self.step_scheduler(Input::ClientJoined { client })?;
                    if self.plan.has_two_builds() {
                        let message = ClientMessage::DeclareBuild { build: work::build(0) };
                        self.step_scheduler(Input::FromClient { client, message })?;
                    }
                }
            }
            SimEvent::ClientDisconnected { client } => {
                self.report_client_lost(client)?;
                self.wake_parents();
            }
            SimEvent::StaleClientDisconnected { client, term } => {
                if term == self.term {
                    self.report_client_lost(client)?;
                }
            }
            SimEvent::Logged { term } if term == self.term => self.logged()?,
            SimEvent::Recovered { term } if term == self.term => self.recovered()?,
            SimEvent::Logged { .. } | SimEvent::Recovered { .. } => {}
            SimEvent::NodeRegisters { node } => self.register(node)?,
            SimEvent::NodeActs { node, incarnation, action } => self.run_node_action(node, incarnation, action)?,
            SimEvent::NodePauses { node, is_paused } => {
                let now = self.node_time(node);
                self.nodes[node].set_paused(now, is_paused);
                self.perform_node_effects(node)?;
            }
            SimEvent::NodeRequestsLeave { node } => {
                if self.nodes[node].is_alive {
                    let now = self.node_time(node);
                    self.nodes[node].handle(now, worker::Event::LeaveWanted);
                    self.perform_node_effects(node)?;
                }
            }
            SimEvent::ClientActs { client } => self.run_client_action(client)?,
            SimEvent::ClientFetches { client, task, from } => {
                self.run_client_fetch(client, task, from)?;
                self.wake_parents();
            }
            SimEvent::Fault => self.fault()?,
            SimEvent::DeposedActs { term } => self.run_deposed_event(term)?,
            SimEvent::SchedulerTick => {
                self.step_scheduler(Input::Tick)?;
                if self.is_busy() {
                    self.schedule(scheduler::TICK_US, SimEvent::SchedulerTick);
                }
            }
            SimEvent::NodeTick { node } => {
                let now = self.nodes[node].clock.time(self.now);
                self.nodes[node].tick(now)?;
                self.perform_node_effects(node)?;
                let other = self.rng.below(self.nodes.len() as u64) as usize;
                self.gossip(node, other);
                if self.is_busy() {
                    self.schedule(worker::TICK_US, SimEvent::NodeTick { node });
                }
            }
        }
        Ok(())
    }
}
