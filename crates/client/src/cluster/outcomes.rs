//! How the tasks of all jobs have ended, for the dashboard and the command line.

use starling_core::outcomes::Outcomes;
use starling_core::query::{FailurePage, FunctionProgress, Query, Report};
use starling_core::task_state::TaskState;
use starling_core::wire::JobSummary;
use starling_runtime::task::ClientError;

use super::Cluster;

#[doc(hidden)]
impl Cluster {
    /// As [`Cluster::jobs`], with the outcomes of each job's tasks.
    pub async fn job_outcomes(&self) -> Result<Vec<(JobSummary, Outcomes)>, ClientError> {
        if let Some(Report::JobOutcomes(jobs)) = self.client.query_if_supported(Query::JobOutcomes).await? {
            return Ok(jobs);
        }
        let with_outcomes = |job: JobSummary| {
            let outcomes = Outcomes::from_states(job.memory, job.erred, job.released);
            (job, outcomes)
        };
        Ok(self.client.jobs().await?.into_iter().map(with_outcomes).collect())
    }

    /// As [`Cluster::progress`] for all jobs, with the outcomes of each function's tasks.
    pub async fn function_outcomes(&self) -> Result<Vec<(FunctionProgress, Outcomes)>, ClientError> {
        let report = self.client.query_if_supported(Query::FunctionOutcomes).await?;
        if let Some(Report::FunctionOutcomes(functions)) = report {
            return Ok(functions);
        }
        let with_outcomes = |function: FunctionProgress| {
            let count = |wanted| function.states.iter().find(|(state, _)| *state == wanted).map_or(0, |entry| entry.1);
            let released = count(TaskState::Released) + function.forgotten;
            let outcomes = Outcomes::from_states(count(TaskState::Memory), count(TaskState::Erred), released);
            (function, outcomes)
        };
        Ok(self.client.progress(None).await?.into_iter().map(with_outcomes).collect())
    }

    /// The latest failures of tasks, from number `since` on. `None` if the scheduler speaks only protocol 15.
    pub async fn recent_failures(&self, since: u64) -> Result<Option<FailurePage>, ClientError> {
        match self.client.query_if_supported(Query::Failures { since }).await? {
            Some(Report::Failures(page)) => Ok(Some(page)),
            _ => Ok(None),
        }
    }
}
