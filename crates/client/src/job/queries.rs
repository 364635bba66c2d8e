//! Scheduler queries about workers, tasks and outputs. Long replies are paginated.

use std::time::Duration;

use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, ExchangeStats};
use starling_core::query::{FunctionProgress, JobGraph, NbytesOf, Query, Report, WorkerReport};
use starling_core::scaling::Demand;
use starling_core::share::JobShare;
use starling_core::task_state::TaskState;
use starling_core::wire::{FromClient, ToClient};
use starling_runtime::task::ClientError;

use super::JobClient;
use super::requests::unexpected_reply;

impl JobClient {
    async fn query(&self, query: Query) -> Result<Report, ClientError> {
        match self.ask(|token| FromClient::Query { token, query }).await? {
            ToClient::Report { report, .. } => Ok(report),
            _ => Err(unexpected_reply()),
        }
    }

    /// Sends a query that protocol 15 lacks. `None` if the scheduler speaks only that.
    pub(crate) async fn query_if_supported(&self, query: Query) -> Result<Option<Report>, ClientError> {
        match self.ask(|token| FromClient::Query { token, query }).await? {
            ToClient::Report { report, .. } => Ok(Some(report)),
            ToClient::Done { .. } => Ok(None),
            _ => Err(unexpected_reply()),
        }
    }

    /// Answers a query that the scheduler could not decode. Only the writer knows which scheduler would get it, since a
    /// request is sent again after a failover.
    pub(super) fn decline_query(&self, token: u64) {
        self.lock().answer(token, ToClient::Done { token, moved: 0, problem: String::new() }.into());
    }

    /// The outputs that a worker holds, of one job or of all.
    pub(crate) async fn has_what(
        &self,
        worker: WorkerId,
        job: Option<JobId>,
    ) -> Result<Vec<(TaskId, u64)>, ClientError> {
        let mut items = Vec::new();
        loop {
            let after = items.last().map(|last: &(TaskId, u64)| last.0);
            match self.query(Query::HasWhat { worker, job, after }).await? {
                Report::Outputs { outputs, more } => {
                    let is_last = !more || outputs.is_empty();
                    items.extend(outputs);
                    if is_last {
                        return Ok(items);
                    }
                }
                _ => return Err(unexpected_reply()),
            }
        }
    }

    /// The unfinished tasks of a worker, of one job or of all.
    pub(crate) async fn processing(
        &self,
        worker: WorkerId,
        job: Option<JobId>,
    ) -> Result<Vec<(TaskId, String)>, ClientError> {
        let mut items = Vec::new();
        loop {
            let after = items.last().map(|last: &(TaskId, String)| last.0);
            match self.query(Query::Processing { worker, job, after }).await? {
                Report::Tasks { tasks, more } => {
                    let is_last = !more || tasks.is_empty();
                    items.extend(tasks);
                    if is_last {
                        return Ok(items);
                    }
                }
                _ => return Err(unexpected_reply()),
            }
        }
    }

    pub(crate) async fn nbytes(&self, job: Option<JobId>) -> Result<Vec<NbytesOf>, ClientError> {
        match self.query(Query::Nbytes { job }).await? {
            Report::Nbytes(by_name) => Ok(by_name),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn progress(&self, job: Option<JobId>) -> Result<Vec<FunctionProgress>, ClientError> {
        match self.query(Query::Progress { job }).await? {
            Report::Progress(functions) => Ok(functions),
            _ => Err(unexpected_reply()),
        }
    }

    /// Up to `limit` tasks in a state, and whether the list was truncated.
    pub(crate) async fn tasks_in(
        &self,
        state: TaskState,
        job: Option<JobId>,
        limit: u32,
    ) -> Result<(Vec<(TaskId, String)>, bool), ClientError> {
        match self.query(Query::InState { state, job, limit }).await? {
            Report::Tasks { tasks, more } => Ok((tasks, more)),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn graph(&self, job: JobId, tasks_max: u32) -> Result<JobGraph, ClientError> {
        match self.query(Query::Graph { job, tasks_max }).await? {
            Report::Graph(graph) => Ok(graph),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn demand(&self, target: Duration) -> Result<Demand, ClientError> {
        let target_us = target.as_micros().try_into().unwrap_or(u64::MAX);
        match self.request(|token| ClientMessage::Demand { token, target_us }).await? {
            ClientReply::Demand { demand, .. } => Ok(*demand),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn shares(&self) -> Result<Vec<JobShare>, ClientError> {
        match self.request(|token| ClientMessage::Shares { token }).await? {
            ClientReply::Shares { shares, .. } => Ok(shares),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn exchanges(&self) -> Result<Vec<ExchangeStats>, ClientError> {
        match self.request(|token| ClientMessage::Exchanges { token }).await? {
            ClientReply::Exchanges { exchanges, .. } => Ok(exchanges),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn worker_reports(&self) -> Result<Vec<WorkerReport>, ClientError> {
        let mut reports: Vec<WorkerReport> = Vec::new();
        loop {
            match self.query(Query::Workers { after: reports.last().map(|last| last.worker) }).await? {
                Report::Workers { workers, more } => {
                    let is_last = !more || workers.is_empty();
                    reports.extend(workers);
                    if is_last {
                        return Ok(reports);
                    }
                }
                _ => return Err(unexpected_reply()),
            }
        }
    }
}
