//! The end of a run: everything is healed, all promises are checked, and after the release of all results nothing may
//! be left.

use starling_core::ids::{ClientId, WorkerId};
use starling_core::scheduler::TaskState;
use starling_core::wire::FromClient;

use crate::check::{acknowledged_is_kept, registry_converges};
use crate::client::{ClientEffect, SimClient};
use crate::cluster::{LONG_US, SimCluster, SimEvent};

impl SimCluster {
    /// Ends all faults and restarts every node that is down.
    pub(crate) fn heal(&mut self) -> Result<(), String> {
        self.is_healed = true;
        for node in 0..self.nodes.len() {
            self.at(0, SimEvent::NodeRegisters { node });
            self.at(0, SimEvent::NodePauses { node, is_paused: false });
        }
        self.run_until_quiet()?;
        // After this time no machine waits for an input that nobody has requested again, and workers that held copies
        // of it may leave.
        self.now += LONG_US;
        self.run_and_fetch()
    }

    fn run_and_fetch(&mut self) -> Result<(), String> {
        self.run_until_quiet()?;
        // Clients have not fetched yet all that they have scattered or were told of.
        for _ in 0..1_000 {
            let mut effects = Vec::new();
            for client in self.clients.values() {
                let open = client.unresolved().into_iter();
                effects.extend(
                    open.filter_map(|(task, from)| from.map(|from| (client.id, ClientEffect::Fetch(task, from)))),
                );
            }
            if effects.is_empty() {
                return Ok(());
            }
            for (client, effect) in effects {
                self.perform_client_effect(client, Some(effect))?;
            }
            self.run_until_quiet()?;
        }
        Err("a client fails to fetch a result although nothing fails any more".to_owned())
    }

    /// Has clients cancel the tasks that no node may ever run. Fails if any other task has no outcome.
    pub(crate) fn give_up_the_impossible(&mut self) -> Result<(), String> {
        // A cancelled task may make room for submissions that no node may run either.
        for _ in 0..1_000 {
            let mut messages = Vec::new();
            for client in self.clients.values_mut() {
                if let Some((task, _)) =
                    client.unresolved().iter().find(|(task, _)| !client.oracle.is_blocked(task.index))
                {
                    return Err(format!("{task} has no outcome: {}", self.scheduler.explain(*task)));
                }
                messages.extend(client.cancel_stuck().map(|message| (client.id, message)));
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
                self.client_says(client, vec![message]);
            }
            self.run_and_fetch()?;
        }
        Err("tasks that no node may run remain after 1000 cancellations".to_owned())
    }

    pub(crate) fn check_promises(&mut self) -> Result<(), String> {
        for client in self.clients.values() {
            client.check_answered()?;
            if let Some((task, _)) = client.unresolved().first() {
                let state = self.scheduler.state(*task);
                return Err(format!("{task} has no outcome; its state at the scheduler is {state:?}"));
            }
            self.report.tasks += client.tasks_len() as u64;
        }
        if let Some(parent) = self.waiting_parents.first() {
            return Err(format!("{} still waits for the nested task {}", parent.task, parent.awaited));
        }
        Ok(())
    }

    /// Fails unless everything that clients were told of, and everything that the scheduler lists, is in a store.
    pub(crate) fn check_where_things_are(&mut self) -> Result<(), String> {
        let node_of = |worker: WorkerId| {
            let node = self.workers.get(&worker)?;
            Some(&self.nodes[*node]).filter(|node| node.registration == Some(worker))
        };
        let checked = acknowledged_is_kept::check(&self.scheduler, self.clients.values(), node_of)?;
        self.report.count_many("acknowledged", checked);
        // The scheduler believes a node that lies until a fetch fails.
        if self.plan.lies == 0 {
            let checked = registry_converges::check(&self.scheduler, &self.nodes, |task| self.orphans.contains(&task))?;
            self.report.count_many("agreed", checked);
        }
        self.spread_news();
        let checked = registry_converges::check_registries(&self.nodes)?;
        self.report.count_many("registries-agree", checked);
        Ok(())
    }

    /// Lets nodes exchange data locations until all know the same.
    pub(crate) fn spread_news(&mut self) {
        let count = self.nodes.len();
        let mut is_new = true;
        while is_new {
            is_new = false;
            for pair in 0..count * count {
                is_new |= self.gossip(pair / count, pair % count);
            }
        }
    }

    pub(crate) fn release_all(&mut self) -> Result<(), String> {
        let clients: Vec<ClientId> = self.clients.keys().copied().collect();
        for id in clients {
            if self.rng.chance(20) {
                self.departed_clients.extend(self.clients.remove(&id));
                self.at(1, SimEvent::ClientIsDown { client: id });
            } else if let Some(message) = self.clients.get_mut(&id).and_then(SimClient::release_all) {
                self.client_says(id, vec![message]);
            }
        }
        self.run_until_quiet()
    }
}
