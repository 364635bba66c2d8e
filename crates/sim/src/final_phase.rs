//! The final phase of a run: heals all faults, checks liveness, and releases all results for the leak check.

use starling_core::ids::{ClientId, WorkerId};
use starling_core::scheduler::TaskState;
use starling_core::wire::FromClient;

use crate::check::{data_locations, durability};
use crate::client::{ClientEffect, SimClient};
use crate::cluster::{ALL_TIMEOUTS_US, SimCluster, SimEvent};

impl SimCluster {
    /// Ends all faults and restarts every node that is down.
    pub(crate) fn heal(&mut self) -> Result<(), String> {
        self.is_healed = true;
        for node in 0..self.nodes.len() {
            self.schedule(0, SimEvent::NodeRegisters { node });
            self.schedule(0, SimEvent::NodePauses { node, is_paused: false });
        }
        self.run_until_idle()?;
        // Expire the waits for inputs that no task has requested again, so that workers with copies of them can retire.
        self.now += ALL_TIMEOUTS_US;
        self.run_and_fetch()
    }

    fn run_and_fetch(&mut self) -> Result<(), String> {
        self.run_until_idle()?;
        // Clients have not yet fetched all scattered values and announced results.
        for _ in 0..1_000 {
            let mut effects = Vec::new();
            for client in self.clients.values() {
                let pending = client.unresolved().into_iter();
                effects.extend(
                    pending.filter_map(|(task, from)| from.map(|from| (client.id, ClientEffect::Fetch(task, from)))),
                );
            }
            if effects.is_empty() {
                return Ok(());
            }
            for (client, effect) in effects {
                self.perform_client_effect(client, Some(effect))?;
            }
            self.run_until_idle()?;
        }
        Err("a client fails to fetch a result although nothing fails any more".to_owned())
    }

    /// Makes clients cancel their unschedulable tasks. Fails if any other task has no outcome.
    pub(crate) fn cancel_unschedulable(&mut self) -> Result<(), String> {
        // A cancellation may admit delayed submissions that are unschedulable too.
        for _ in 0..1_000 {
            let mut messages = Vec::new();
            for client in self.clients.values_mut() {
                if let Some((task, _)) =
                    client.unresolved().iter().find(|(task, _)| !client.oracle.is_blocked(task.index))
                {
                    return Err(format!("{task} has no outcome: {}", self.scheduler.explain(*task)));
                }
                messages.extend(client.cancel_unschedulable_tasks().map(|message| (client.id, message)));
            }
            if messages.is_empty() {
                return Ok(());
            }
            for (client, message) in messages {
                if let FromClient::Cancel { tasks } = &message {
                    for task in tasks {
                        let state = self.scheduler.state(*task);
                        if matches!(state, TaskState::Queued | TaskState::Processing | TaskState::Memory) {
                            return Err(format!("no node may run {task}, but it is {state:?}"));
                        }
                    }
                }
                self.report.count("given-up");
                self.send_from_client(client, vec![message]);
            }
            self.run_and_fetch()?;
        }
        Err("tasks that no node may run remain after 1000 cancellations".to_owned())
    }

    pub(crate) fn check_liveness(&mut self) -> Result<(), String> {
        for client in self.clients.values() {
            client.check_answered()?;
            if let Some((task, _)) = client.unresolved().first() {
                let state = self.scheduler.state(*task);
                return Err(format!("{task} has no outcome; its state at the scheduler is {state:?}"));
            }
            self.report.tasks += client.tasks_len() as u64;
        }
        if let Some(parent) = self.waiting_parents.first() {
            return Err(format!("{} still waits for the nested task {}", parent.task, parent.nested_index));
        }
        Ok(())
    }

    /// Checks that every result announced to a client, and every output that the scheduler lists, is in a store.
    pub(crate) fn check_data_locations(&mut self) -> Result<(), String> {
        let node_of = |worker: WorkerId| {
            let node = self.workers.get(&worker)?;
            Some(&self.nodes[*node]).filter(|node| node.registration == Some(worker))
        };
        let checked = durability::check(&self.scheduler, self.clients.values(), node_of)?;
        self.report.count_many("acknowledged", checked);
        // The scheduler trusts a bogus message until a fetch fails.
        if self.plan.bogus_messages == 0 {
            let checked = data_locations::check(&self.scheduler, &self.nodes, |task| self.orphans.contains(&task))?;
            self.report.count_many("agreed", checked);
        }
        self.gossip_until_converged();
        let checked = data_locations::check_registries(&self.nodes)?;
        self.report.count_many("registries-agree", checked);
        Ok(())
    }

    /// Gossips data locations until all registries agree.
    pub(crate) fn gossip_until_converged(&mut self) {
        let count = self.nodes.len();
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            for pair in 0..count * count {
                has_changed |= self.gossip(pair / count, pair % count);
            }
        }
    }

    pub(crate) fn release_all(&mut self) -> Result<(), String> {
        let clients: Vec<ClientId> = self.clients.keys().copied().collect();
        for id in clients {
            if self.rng.chance(20) {
                self.departed_clients.extend(self.clients.remove(&id));
                self.schedule(1, SimEvent::ClientDisconnected { client: id });
            } else if let Some(message) = self.clients.get_mut(&id).and_then(SimClient::release_all) {
                self.send_from_client(id, vec![message]);
            }
        }
        self.run_until_idle()
    }
}
