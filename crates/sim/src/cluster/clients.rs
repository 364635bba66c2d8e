//! Connects the clients, delivers messages to them and performs their effects.

use starling_core::ids::{Attempt, ClientId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_core::wire::ToClient;

use super::{SimCluster, SimEvent, SimLink, decode, encode};
use crate::check::read_consistency::ValueOrigin;
use crate::client::{ClientEffect, SimClient};

impl SimCluster {
    pub(crate) fn connect_client(&mut self) {
        let id = ClientId(self.next_client_id);
        self.next_client_id += 1;
        let client = SimClient::new(id, &self.plan);
        let hello = client.hello();
        self.clients.insert(id, client);
        let term = self.term;
        self.send(SimLink::FromClient(id), SimEvent::ClientConnected { client: id, term });
        self.send_from_client(id, vec![hello]);
    }

    pub(crate) fn send_from_client(&mut self, client: ClientId, messages: Vec<impl Into<ClientMessage>>) {
        let messages: Vec<ClientMessage> = messages.into_iter().map(Into::into).collect();
        if let Ok(batch) = encode(&messages) {
            let term = self.term;
            self.send(SimLink::FromClient(client), SimEvent::FromClient { client, batch, term });
        }
    }

    pub(super) fn deliver_to_client(&mut self, client: ClientId, batch: &[u8], term: u32) -> Result<(), String> {
        if let Some(verifier) = self.verifier.as_mut().filter(|verifier| verifier.id == client) {
            for reply in decode::<ClientReply>(batch)? {
                if let ClientReply::Base(message) = reply {
                    verifier.received.push(message);
                }
            }
            return Ok(());
        }
        for message in decode::<ClientReply>(batch)? {
            let Some(client_state) = self.clients.get_mut(&client) else {
                if term < self.term {
                    self.report.count("late-to-client");
                }
                break;
            };
            self.term_fencing.client_accepts(client, term)?;
            let is_job_opened = matches!(message, ClientReply::Base(ToClient::JobOpened { .. }));
            let effect = client_state.on_reply(message, &mut self.rng)?;
            self.perform_client_effect(client, effect)?;
            if is_job_opened {
                self.schedule(1, SimEvent::ClientActs { client });
            }
        }
        Ok(())
    }

    pub(super) fn run_client_action(&mut self, id: ClientId) -> Result<(), String> {
        if self.clients.get(&id).is_none_or(|client| client.actions_left == 0) {
            return Ok(());
        }
        self.run_sharing_actions(id);
        let Some(client) = self.clients.get_mut(&id) else { return Ok(()) };
        for effect in client.act(&mut self.rng) {
            self.perform_client_effect(id, Some(effect))?;
        }
        let pause = self.rng.between(1, 5 * self.plan.delay_max_us);
        self.schedule(pause, SimEvent::ClientActs { client: id });
        self.wake_parents();
        Ok(())
    }

    pub(crate) fn perform_client_effect(
        &mut self,
        client: ClientId,
        effect: Option<ClientEffect>,
    ) -> Result<(), String> {
        match effect {
            None => {}
            Some(ClientEffect::Send(message)) => self.send_from_client(client, vec![message]),
            Some(ClientEffect::Fetch(task, from)) => {
                let delay = self.rng.between(1, self.plan.delay_max_us);
                self.schedule(delay, SimEvent::ClientFetches { client, task, from });
            }
            Some(ClientEffect::Put(task, value, workers)) => {
                for worker in workers {
                    let node = self.workers.get(&worker).copied();
                    if let Some(node) = node.filter(|node| self.nodes[*node].registration == Some(worker)) {
                        self.orphans.insert(task);
                        let now = self.node_time(node);
                        self.nodes[node].put(now, task, value);
                        self.perform_node_effects(node)?;
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn run_client_fetch(&mut self, client: ClientId, task: TaskId, from: WorkerId) -> Result<(), String> {
        let node = self.workers.get(&from).copied().filter(|node| self.nodes[*node].registration == Some(from));
        let failure_percent = if self.is_healed { 0 } else { self.plan.fetch_failures_percent };
        let value = node.and_then(|node| self.nodes[node].store.get(&task).copied());
        let value = value.filter(|_| !self.rng.chance(failure_percent));
        let origin = node.map(|node| self.nodes[node].origin(task));
        let mut found = value.zip(origin);
        let attempt = self.clients.get(&client).and_then(|client_state| client_state.oracle.attempt(task.index));
        if let Some(attempt) = attempt.filter(|_| found.is_none()) {
            found = self.find_replica(task, attempt);
        }
        let Some(client_state) = self.clients.get_mut(&client) else { return Ok(()) };
        if let Some((_, origin)) = found.filter(|_| client_state.oracle.is_held(task.index)) {
            self.read_consistency.observe(task, origin)?;
        }
        let effect = client_state.fetched(task, from, found.map(|found| found.0))?;
        self.perform_client_effect(client, effect)
    }

    /// Looks up other replicas of an output in a random node's registry, as a client does after a failed fetch.
    fn find_replica(&mut self, task: TaskId, attempt: Attempt) -> Option<(u64, ValueOrigin)> {
        let registry_node = self.rng.below(self.nodes.len() as u64) as usize;
        let holders = self.nodes.get(registry_node).filter(|node| node.is_alive)?.registry.who_has_try(task, attempt);
        let found = holders.into_iter().find_map(|peer| self.serve_search(peer, task, attempt));
        self.report.count(if found.is_some() { "client-found" } else { "client-not-found" });
        found
    }
}
