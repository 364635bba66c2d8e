//! Multi-tenant client actions: setting fair-share weights, and cancelling other clients' jobs.

use std::collections::BTreeMap;

use starling_core::ids::{ClientId, JobId};
use starling_core::protocol::{ClientMessage, Input};
use starling_core::wire::ToClient;

use super::SimCluster;
use crate::check::requests;
use crate::client::SimClient;

/// The probability in percent that a client sets its weight before an action.
const SET_WEIGHT_PERCENT: u64 = 10;

/// The probability in percent that a client cancels another one's job before an action.
const CANCEL_OTHER_PERCENT: u64 = 8;

/// The requests to cancel another client's job that a scheduler has received and not refused, by client and token.
pub(super) type CancelRequests = BTreeMap<(ClientId, u64), CancelRequest>;

/// A request to cancel another client's job.
#[derive(Clone, Copy, Debug)]
pub(super) struct CancelRequest {
    job: JobId,
    is_granted: bool,
}

impl SimCluster {
    /// With some probability, makes a client set its weight or cancel another client's job.
    pub(super) fn run_sharing_actions(&mut self, id: ClientId) {
        let other_jobs: Vec<JobId> =
            self.clients.values().filter(|client| client.id != id).filter_map(SimClient::job).collect();
        let Some(client) = self.clients.get_mut(&id) else { return };
        let mut messages = Vec::new();
        if self.rng.chance(SET_WEIGHT_PERCENT) {
            messages.extend(client.set_weight(&mut self.rng));
        }
        if self.rng.chance(CANCEL_OTHER_PERCENT) {
            messages.extend(self.rng.pick(&other_jobs).map(|job| client.cancel_other(*job)));
        }
        if !messages.is_empty() {
            self.send_from_client(id, messages);
        }
    }

    /// Passes a weight, a request for the shares or a cancel request to the scheduler. A recovering scheduler responds
    /// later. These messages are never duplicated, since a late duplicate would overwrite a newer weight.
    pub(super) fn handle_sharing_message(&mut self, client: ClientId, message: ClientMessage) -> Result<(), String> {
        let ClientMessage::CancelAnyJob { token, job } = message else {
            return self.step_scheduler(Input::FromClient { client, message });
        };
        self.cancel_requests.insert((client, token), CancelRequest { job, is_granted: false });
        self.step_scheduler(Input::FromClient { client, message })?;
        self.check_cancel_request(client, token)
    }

    /// If a message grants a request to cancel a job, the tasks that the job has by now may fail as cancelled.
    pub(super) fn record_cancel_response(&mut self, client: ClientId, message: &ToClient) {
        let ToClient::Done { token, moved: cancelled, problem } = message else { return };
        let Some(request) = self.cancel_requests.get_mut(&(client, *token)) else { return };
        if !problem.is_empty() {
            self.cancel_requests.remove(&(client, *token));
            self.report.count("cancel-other-refused");
            return;
        }
        request.is_granted = true;
        let job = request.job;
        if *cancelled > 0 {
            self.report.count("cancel-other");
            let mut clients = self.clients.values_mut().chain(&mut self.departed_clients);
            if let Some(owner) = clients.find(|owner| owner.job() == Some(job)) {
                owner.oracle.cancel_by_other();
            }
        }
    }

    /// Fails if the scheduler has just granted this request, and the job still has a pending task.
    fn check_cancel_request(&self, client: ClientId, token: u64) -> Result<(), String> {
        match self.cancel_requests.get(&(client, token)) {
            Some(request) if request.is_granted && requests::has_pending_tasks(&self.scheduler, request.job) => {
                Err(format!("{client:?} has cancelled {:?}, which still has pending tasks", request.job))
            }
            _ => Ok(()),
        }
    }
}
