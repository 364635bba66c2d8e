//! Fair sharing between clients: weights, usage, and cancelling a job.

use starling_core::ids::JobId;
use starling_core::share::{JobShare, WeightError};
use starling_core::wire::KeptName;
use starling_runtime::task::ClientError;

use super::Cluster;

impl Cluster {
    /// Sets this client's weight, which is 1 at first. Jobs whose tasks have the same priority share the threads in
    /// proportion to their weights. It applies to the client's queued and later tasks, and to jobs that it detaches
    /// later.
    ///
    /// # Errors
    /// If `weight` is not from 1 to 1,000.
    pub fn set_weight(&self, weight: u32) -> Result<(), WeightError> {
        self.client.set_weight(weight.try_into()?);
        Ok(())
    }

    /// The weight and usage of all jobs, ordered by id.
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn shares(&self) -> Result<Vec<JobShare>, ClientError> {
        self.client.shares().await
    }

    /// Cancels the unfinished tasks of any client's job, and returns their number; `None` if there is no such job. Its
    /// client stays connected. A detached job with unfinished tasks is also [forgotten](Cluster::forget).
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found. [`ClientError::NotForgotten`] if the voters may
    /// still have a detached job. Then the job continues, and may be cancelled again.
    pub async fn cancel_job(&self, job: JobId) -> Result<Option<u64>, ClientError> {
        let was_detached = self.client.persisted_tasks(KeptName::Job(job)).await?.is_some();
        let cancelled = self.client.cancel_any_job(job).await?;
        if was_detached {
            self.forget_types_unless_kept(&KeptName::Job(job), &[]).await;
        }
        Ok(cancelled)
    }
}
