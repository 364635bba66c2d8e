//! Fair sharing: setting the client's weight, and cancelling other clients' jobs.

use std::time::Duration;

use starling_core::ids::JobId;
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_core::share::Weight;
use starling_core::wire::{KeptName, ToClient};
use starling_runtime::task::ClientError;

use super::requests::unexpected_reply;
use super::writer::Queued;
use super::{JobClient, JobState};

/// The pause between two requests to cancel a job that its client is restoring.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl JobClient {
    pub(crate) fn set_weight(&self, weight: Weight) {
        if self.is_viewer {
            return;
        }
        let mut state = self.lock();
        state.weight = Some(weight);
        state.queue.push_back(Queued::Message(ClientMessage::SetWeight { job: self.job, weight }));
        drop(state);
        self.queued.notify_one();
    }

    /// Cancels the unfinished tasks of any job, and returns their number; `None` if there is no such job.
    pub(crate) async fn cancel_any_job(&self, job: JobId) -> Result<Option<u64>, ClientError> {
        let forgotten = self.forget_if_unfinished(job).await?;
        loop {
            let reply = self.request(|token| ClientMessage::CancelAnyJob { token, job }).await?;
            let ClientReply::Base(ToClient::Done { moved: cancelled, problem, .. }) = reply else {
                return Err(unexpected_reply());
            };
            if cancelled > 0 && forgotten.is_none() {
                // The job may have been detached or restored in between.
                self.forget(KeptName::Job(job)).await?;
            }
            if problem.is_empty() {
                return Ok(forgotten.max(Some(cancelled)));
            }
            if self.jobs().await?.iter().all(|listed| listed.job != job) {
                return Ok(forgotten);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Forgets a detached job that has unfinished tasks, and returns their number. This must precede the cancellation,
    /// which is not recorded in the ledger: a cancelled job looks finished, but the next scheduler would run it again.
    async fn forget_if_unfinished(&self, job: JobId) -> Result<Option<u64>, ClientError> {
        let detached = self.jobs().await?.into_iter().find(|listed| listed.job == job && listed.is_detached);
        let unfinished =
            detached.map_or(0, |summary| summary.waiting + summary.queued + summary.no_worker + summary.processing);
        Ok((unfinished > 0 && self.forget(KeptName::Job(job)).await?.is_some()).then_some(unfinished))
    }
}

impl JobState {
    /// The message that gives a job the client's weight, if one was set.
    pub(super) fn weight_message(&self, job: JobId) -> Option<ClientMessage> {
        self.weight.map(|weight| ClientMessage::SetWeight { job, weight })
    }
}
