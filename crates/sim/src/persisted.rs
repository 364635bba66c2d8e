//! Checks persisted results, which outlive their client. At the end of a run a new client, the verifier, looks
//! them up, checks each task's outcome, and deletes them.

use std::collections::BTreeMap;

use starling_core::ids::{ClientId, TaskId};
use starling_core::protocol::Input;
use starling_core::wire::{FromClient, ToClient};

use crate::check::data_locations;
use crate::client::{PersistRequest, SimClient};
use crate::cluster::{SimCluster, SimEvent, SimLink};

/// The client that checks persisted results.
#[derive(Debug)]
pub(crate) struct PersistenceVerifier {
    pub(crate) id: ClientId,
    /// The messages received since the last request.
    pub(crate) received: Vec<ToClient>,
}

impl SimCluster {
    /// Checks that all results which the scheduler agreed to persist exist with the right values, then deletes them.
    pub(crate) fn check_persisted(&mut self) -> Result<(), String> {
        let mut owners = std::mem::take(&mut self.departed_clients);
        owners.extend(std::mem::take(&mut self.clients).into_values());
        let persist_requests: Vec<(usize, PersistRequest)> = owners
            .iter()
            .enumerate()
            .flat_map(|(owner, client)| client.persist_requests.values().map(move |keep| (owner, keep.clone())))
            .collect();
        if persist_requests.is_empty() {
            return Ok(());
        }
        let id = ClientId(self.next_client_id);
        self.next_client_id += 1;
        self.verifier = Some(PersistenceVerifier { id, received: Vec::new() });
        let term = self.term;
        self.send(SimLink::FromClient(id), SimEvent::ClientConnected { client: id, term });
        let lookup =
            |token: usize, keep: &PersistRequest| FromClient::Kept { token: token as u64, name: keep.name.clone() };
        let responses = self.verifier_request(
            persist_requests.iter().enumerate().map(|(token, (_, keep))| lookup(token, keep)).collect(),
        )?;
        let mut to_delete = Vec::new();
        for message in responses {
            let ToClient::Kept { token, tasks } = message else { continue };
            let Some((owner, keep)) = persist_requests.get(token as usize) else { continue };
            match tasks {
                // A later request may have reused the name of an earlier one.
                Some(tasks) if to_delete.iter().all(|(_, name)| *name != keep.name) => {
                    to_delete.push((token, keep.name.clone()));
                    self.check_persisted_outcomes(&mut owners[*owner], keep, tasks)?;
                }
                None if keep.is_confirmed => {
                    return Err(format!("the scheduler has promised to keep {}, and has not kept it", keep.name));
                }
                _ => {}
            }
        }
        let count = to_delete.len();
        let messages = to_delete.into_iter().map(|(token, name)| FromClient::Forget { token, name }).collect();
        let delete_responses = self.verifier_request(messages)?;
        let is_done = |message: &&ToClient| matches!(message, ToClient::Done { problem, .. } if problem.is_empty());
        if delete_responses.iter().filter(is_done).count() != count {
            return Err(format!("{count} kept jobs or data sets should be forgotten: {delete_responses:?}"));
        }
        self.step_scheduler(Input::ClientLost { client: id })?;
        self.run_until_idle()
    }

    /// Sends the verifier's messages and returns the responses.
    fn verifier_request(&mut self, messages: Vec<FromClient>) -> Result<Vec<ToClient>, String> {
        let Some(id) = self.verifier.as_ref().map(|verifier| verifier.id) else { return Ok(Vec::new()) };
        self.send_from_client(id, messages);
        self.run_until_idle()?;
        Ok(self.verifier.as_mut().map(|verifier| std::mem::take(&mut verifier.received)).unwrap_or_default())
    }

    /// Checks that each persisted task has a valid outcome: its value in some store, or a permitted failure.
    fn check_persisted_outcomes(
        &mut self,
        owner: &mut SimClient,
        keep: &PersistRequest,
        tasks: Vec<TaskId>,
    ) -> Result<(), String> {
        let wanted: Vec<u32> = tasks.iter().map(|task| task.index).collect();
        if keep.is_confirmed && wanted != keep.wanted {
            return Err(format!("{} has the tasks {wanted:?} instead of {:?}", keep.name, keep.wanted));
        }
        let mut outcomes: BTreeMap<TaskId, ToClient> = BTreeMap::new();
        for message in self.verifier_request(vec![FromClient::Watch { tasks: tasks.clone() }])? {
            if let ToClient::Finished { task, .. } | ToClient::Failed { task, .. } = &message {
                outcomes.insert(*task, message);
            }
        }
        self.gossip_until_converged();
        for (task, output_index) in tasks.into_iter().zip(0..) {
            owner.oracle.release(task.index);
            match outcomes.get(&task) {
                Some(ToClient::Failed { failure, .. }) => {
                    owner.oracle.failed(task, failure).map_err(|error| format!("kept result: {error}"))?;
                    self.report.count("kept-failed");
                }
                Some(_) => {
                    let holders = self.scheduler.who_has(task);
                    let value = owner.oracle.value(task.index);
                    let has_output = |node: &usize| self.nodes[*node].store.get(&task).copied() == value;
                    if value.is_none() || !holders.iter().filter_map(|holder| self.workers.get(holder)).any(has_output)
                    {
                        return Err(format!("{task} is kept, but no worker of {holders:?} has it"));
                    }
                    // The scheduler trusts a bogus message until a fetch fails.
                    if self.plan.bogus_messages == 0 {
                        data_locations::check_placement(&self.nodes, &keep.name, output_index, task)?;
                    }
                    self.report.count("kept-output");
                }
                None if owner.oracle.is_blocked(task.index) => self.report.count("kept-stuck"),
                None => return Err(format!("{task} is kept, but has no outcome: {:?}", self.scheduler.state(task))),
            }
        }
        Ok(())
    }
}
