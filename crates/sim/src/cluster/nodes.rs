//! Delivers messages to the nodes, and performs their effects: fetches, searches and executions.
//!
//! As in a real node, a fetch or an execution writes to the store some time before the worker state machine receives
//! its event. A task that times out loses its thread, and its late result is dropped.

use starling_core::ids::{Attempt, NodeId, TaskId, WorkerId};
use starling_core::protocol::WorkerOrder;
use starling_core::wire::ToWorker;
use starling_core::worker;

use super::{SimCluster, SimEvent, SimLink, decode, encode};
use crate::check::read_consistency::ValueOrigin;
use crate::node::{NodeAction, ScheduledAction};

impl SimCluster {
    pub(super) fn register(&mut self, node: usize) -> Result<(), String> {
        if self.nodes[node].registration.is_some() {
            return Ok(());
        }
        let worker = WorkerId(self.next_worker_id);
        self.next_worker_id += 1;
        self.workers.insert(worker, node);
        self.worker_protocols.insert(worker, self.nodes[node].protocol());
        let term = self.term;
        self.send(SimLink::FromWorker(worker), SimEvent::WorkerConnected { worker, term });
        let now = self.node_time(node);
        self.nodes[node].register(now, worker);
        self.announce_node(node);
        self.perform_node_effects(node)
    }

    pub(super) fn deliver_to_worker(&mut self, worker: WorkerId, batch: &[u8], term: u32) -> Result<(), String> {
        let Some(node) = self.workers.get(&worker).copied() else { return Ok(()) };
        for message in decode::<WorkerOrder>(batch)? {
            if self.nodes[node].registration != Some(worker) {
                if term < self.term {
                    self.report.count("late-to-worker");
                }
                break;
            }
            self.term_fencing.node_accepts(node, term)?;
            let carries_attempt = matches!(
                message,
                WorkerOrder::Base(ToWorker::Compute(_) | ToWorker::Cancel { .. } | ToWorker::Steal { .. })
            );
            let deliveries = self.delivery_count(carries_attempt, |cluster| {
                let batch = encode(&vec![&message])?;
                cluster.schedule_delayed(SimEvent::ToWorker { worker, batch, term });
                Ok(())
            })?;
            for _ in 0..deliveries {
                let now = self.node_time(node);
                self.nodes[node].on_scheduler_message(now, message.clone());
                self.perform_node_effects(node)?;
            }
        }
        Ok(())
    }

    /// Performs the effects of a node's worker state machine.
    pub(crate) fn perform_node_effects(&mut self, node: usize) -> Result<(), String> {
        let now = self.nodes[node].clock.time(self.now);
        let (messages, actions) = self.nodes[node].take_effects(now, &self.plan, &mut self.rng)?;
        if let Some(worker) = self.nodes[node].registration.filter(|_| !messages.is_empty()) {
            let batch = encode(&messages)?;
            self.send(SimLink::FromWorker(worker), SimEvent::FromWorker { worker, batch });
        }
        self.schedule_actions(node, actions)?;
        if self.nodes[node].may_leave {
            self.leave(node);
        }
        Ok(())
    }

    fn schedule_actions(&mut self, node: usize, actions: Vec<ScheduledAction>) -> Result<(), String> {
        let incarnation = self.nodes[node].incarnation;
        for (delay, action) in actions {
            self.schedule(delay, SimEvent::NodeActs { node, incarnation, action });
        }
        for (execution, inputs) in self.nodes[node].take_consumed() {
            self.read_consistency.record_inputs(execution, inputs);
        }
        Ok(())
    }

    /// Starts queued tasks on free threads of the node.
    fn begin(&mut self, node: usize) -> Result<(), String> {
        let actions = self.nodes[node].begin(&self.plan, &mut self.rng)?;
        self.schedule_actions(node, actions)
    }

    pub(super) fn run_node_action(&mut self, node: usize, incarnation: u32, action: NodeAction) -> Result<(), String> {
        if self.nodes[node].incarnation != incarnation {
            return Ok(());
        }
        let delay = self.rng.between(1, self.plan.delay_max_us);
        let next = match action {
            NodeAction::FetchRequest { from, peer, tasks } => {
                let failure_percent = if self.is_healed { 0 } else { self.plan.fetch_failures_percent };
                let peer =
                    self.nodes.iter().position(|node| node.id() == peer).filter(|peer| self.nodes[*peer].is_alive);
                let values = tasks
                    .into_iter()
                    .map(|task| {
                        let value = peer.and_then(|peer| self.nodes[peer].serve(task));
                        if task.is_part() && value.is_some() {
                            self.report.count("part");
                        }
                        (task, value.filter(|_| !self.rng.chance(failure_percent)))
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
                let report_action = self.nodes[node].compute(thread, &mut self.runs)?;
                self.begin(node)?;
                report_action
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
                    self.perform_node_effects(node)?;
                }
                None
            }
        };
        if let Some(action) = next {
            // The worker learns of changes in its store a little later.
            match action {
                // Reports keep their order, like messages in a mailbox.
                NodeAction::Report(_) => {
                    self.send(SimLink::NodeLocal(node), SimEvent::NodeActs { node, incarnation, action })
                }
                _ => self.schedule(delay, SimEvent::NodeActs { node, incarnation, action }),
            }
        }
        Ok(())
    }

    /// The copy of an output that a search finds on the node `peer`.
    pub(super) fn serve_search(&mut self, peer: NodeId, task: TaskId, attempt: Attempt) -> Option<(u64, ValueOrigin)> {
        let failure_percent = if self.is_healed { 0 } else { self.plan.fetch_failures_percent };
        let node = self.nodes.iter().find(|node| node.id() == peer && node.is_alive)?;
        node.serve_attempt(task, attempt).filter(|_| !self.rng.chance(failure_percent))
    }
}
