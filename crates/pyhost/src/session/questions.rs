//! Dispatches a client's JSON requests: introspection, administration and coordination.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::PartitionLayout;
use starling_client::coordination::{CoordinationError, LEASE_DEFAULT};
use starling_runtime::task::Future;

use super::coordination::SharedRequest;
use super::logs::{self, TopicRequest};
use super::scaling::{self, ScaleRequest};
use super::shared_futures::ShareRequest;
use super::{ClientLocation, Session, debugging, metrics, plugins};
use crate::address;
use crate::cluster_shutdown;
use crate::requests::Request;
use crate::value::PyValue;

/// A JSON request from Python's `client.py`. With `leases`, `Acquire` acquires a semaphore of that size, not a lock.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub(super) enum JsonRequest {
    Workers,
    WaitForWorkers { count: usize },
    WhoHas { tasks: Vec<u64> },
    Nbytes { tasks: Vec<u64> },
    Processing { tasks: Vec<u64> },
    Scheduler,
    GetMetadata { path: Vec<String> },
    SetMetadata { path: Vec<String>, value: Value },
    Retry { tasks: Vec<u64> },
    FireAndForget { tasks: Vec<u64> },
    Restart,
    StartProcesses,
    RetireProcesses,
    UnregisterPlugin { name: String },
    Topic { request: TopicRequest },
    WorkerLogs { workers: Vec<String> },
    SchedulerLog,
    PublishNativeCalls,
    Exchanges,
    TaskStream { since: Option<u64> },
    Tallies { computations: Vec<u64> },
    TallyAncestors { computation: u64, tasks: Vec<u64> },
    RetireWorkers { workers: Vec<String> },
    Replicate { tasks: Vec<u64>, copies: Option<u32> },
    Rebalance,
    SetWeight { weight: u32 },
    Scale { request: ScaleRequest },
    Demand { target_ms: u64 },
    StartWorker { name: String },
    Dashboard,
    Publish { name: String, tasks: Vec<u64> },
    DataSet { name: String, tasks: Vec<u64> },
    DataSets,
    QueryPartitions { query: u64, layout: PartitionLayout, tasks: Vec<u64> },
    Unpublish { name: String },
    Share { request: ShareRequest },
    ReplaceVariable { name: String, value: Option<String> },
    BeginReport { path: PathBuf },
    EndReport { token: u64 },
    Acquire { name: String, wait: Option<f64>, leases: Option<u32>, lease_ms: Option<u64> },
    Release { token: u64 },
    Holders { name: String, leases: Option<u32> },
    Shared { request: SharedRequest },
    Stalls { tasks: Vec<u64> },
    IsIdle,
    FinishingCalls,
    UnneededCalls { is_closing: bool, ends_cluster: Option<bool> },
    StopCalls,
    ReadyTasks { worker: String, limit: usize },
    CountsSteps,
    SpeaksV13,
    SpeaksV15,
    WaitUntilIdle { timeout_ms: u64 },
    ShutDownCluster,
    Services,
    Metrics { workers: Option<Vec<String>> },
    Inspect { workers: Vec<String>, query: Value },
    RestartWorkers { workers: Vec<String>, timeout: Option<f64> },
    SetDebugger { is_attached: bool },
    Dependencies { tasks: Vec<u64> },
    Recreate { task: u64, of_cause: bool, collector: u64, call: Vec<u8> },
}

impl Session {
    /// The response to the request with this id.
    pub(super) async fn answer(
        self: Arc<Session>,
        number: u64,
        json_request: serde_json::Result<JsonRequest>,
    ) -> Value {
        let result = match json_request {
            Ok(json_request) => self.dispatch_request(number, json_request).await,
            Err(error) => Err(format!("this release does not support the request: {error}")),
        };
        match result {
            Ok(answer) => json!({"ok": answer}),
            Err(error) => json!({"error": error}),
        }
    }

    async fn dispatch_request(self: Arc<Session>, number: u64, json_request: JsonRequest) -> Result<Value, String> {
        let cluster = self.cluster();
        let to_message = |error: starling_runtime::task::ClientError| error.to_string();
        match json_request {
            JsonRequest::Workers => self.describe_workers().await.map_err(to_message),
            JsonRequest::WaitForWorkers { count } => {
                cluster.wait_for_workers(count).await.map_err(to_message)?;
                Ok(Value::Null)
            }
            JsonRequest::WhoHas { tasks } => self.who_has(&self.futures(&tasks)?, tasks).await.map_err(to_message),
            JsonRequest::Nbytes { tasks } => self.nbytes(&self.futures(&tasks)?, tasks).await.map_err(to_message),
            JsonRequest::Processing { tasks } => {
                self.processing(&self.futures(&tasks)?, tasks).await.map_err(to_message)
            }
            JsonRequest::Stalls { tasks } => {
                let tasks = tasks.into_iter().filter_map(|number| Some((number, self.future(number).ok()?.task())));
                Ok(json!(crate::stalls::find(&cluster, tasks.collect()).await.map_err(to_message)?))
            }
            JsonRequest::IsIdle => Ok(crate::stalls::is_idle(&cluster).await.map_err(to_message)?.into()),
            JsonRequest::FinishingCalls => self.finishing_calls().await,
            JsonRequest::UnneededCalls { is_closing, ends_cluster } => {
                self.unneeded_calls(is_closing, ends_cluster == Some(true)).await.map_err(to_message)
            }
            JsonRequest::ReadyTasks { worker, limit } => {
                Ok(self.count_ready_tasks(&worker, limit).await.map_err(to_message)?.into())
            }
            JsonRequest::StopCalls => {
                cluster.stop_calls();
                Ok(Value::Null)
            }
            // The package of 0.5.0 asks these, and stops fusing or batching tasks unless the answer is true.
            JsonRequest::CountsSteps | JsonRequest::SpeaksV13 | JsonRequest::SpeaksV15 => Ok(true.into()),
            JsonRequest::Services => Ok(metrics::services(&cluster).await),
            JsonRequest::Metrics { workers } => Ok(metrics::worker_metrics(&cluster, workers).await),
            JsonRequest::Inspect { workers, query } => debugging::inspect(&cluster, workers, query).await,
            JsonRequest::RestartWorkers { workers, timeout } => {
                debugging::restart_workers(&cluster, workers, timeout).await
            }
            JsonRequest::SetDebugger { .. } if self.location == ClientLocation::Task => {
                Err("only the program that has started the workers can debug them".to_owned())
            }
            JsonRequest::SetDebugger { is_attached } => {
                crate::debugger::set_attached(is_attached);
                Ok(Value::Null)
            }
            JsonRequest::Dependencies { tasks } => Ok(self.dependencies(&self.futures(&tasks)?)),
            JsonRequest::Recreate { task, of_cause, collector, call } => {
                Ok(self.recreate(task, of_cause, collector, call).await?.into())
            }
            JsonRequest::WaitUntilIdle { timeout_ms } => {
                cluster_shutdown::wait_until_idle(&cluster, Duration::from_millis(timeout_ms)).await;
                Ok(Value::Null)
            }
            JsonRequest::ShutDownCluster => {
                Ok(json!(cluster_shutdown::request(&cluster).await.map_err(|error| error.to_string())?))
            }
            JsonRequest::Scheduler => Ok(self.describe_scheduler().await),
            JsonRequest::GetMetadata { path } => {
                let value = cluster.metadata().get::<Value>(path).await.map_err(|error| error.to_string())?;
                Ok(value.into_iter().collect())
            }
            JsonRequest::SetMetadata { path, value } => {
                Ok(cluster.metadata().set(path, &value).await.map_err(|error| error.to_string())?.into())
            }
            JsonRequest::Retry { tasks } => {
                let futures = self.futures(&tasks)?;
                for future in &futures {
                    // The client knows of its own cancellation before the cluster confirms it.
                    let _ = future.wait().await;
                }
                cluster.retry(&futures).map_err(to_message)?;
                for (number, future) in tasks.into_iter().zip(futures) {
                    self.watch_completion(number, future);
                }
                Ok(Value::Null)
            }
            // `Session::ask` has done this.
            JsonRequest::FireAndForget { .. } => Ok(Value::Null),
            JsonRequest::StartProcesses => Ok(self.start_processes().await?.into()),
            JsonRequest::RetireProcesses => Ok(plugins::broadcast(&cluster, &Request::RetireProcesses).await?.into()),
            JsonRequest::UnregisterPlugin { name } => Ok(plugins::unregister(&cluster, &name).await?.into()),
            JsonRequest::Topic { request } => request.answer(&cluster).await.map_err(|error| error.to_string()),
            JsonRequest::WorkerLogs { workers } => Ok(logs::worker_logs(&cluster, workers).await),
            JsonRequest::SchedulerLog => Ok(logs::scheduler_log(&cluster).await),
            JsonRequest::PublishNativeCalls => {
                let job = cluster.job();
                plugins::broadcast(&cluster, &Request::PublishNativeCalls { job }).await?;
                Ok(job.0.into())
            }
            JsonRequest::Exchanges => Ok(json!(cluster.exchanges().await.map_err(to_message)?)),
            JsonRequest::TaskStream { since } => self.task_stream(since).await.map_err(to_message),
            JsonRequest::Tallies { computations } => {
                self.tallies.report(&cluster, &computations).await.map_err(to_message)
            }
            JsonRequest::TallyAncestors { computation, tasks } => {
                // A call that was refused has no task.
                let futures: Vec<_> = tasks.into_iter().filter_map(|number| self.future(number).ok()).collect();
                self.tallies.open_for_ancestors(&cluster, computation, &futures).await;
                Ok(Value::Null)
            }
            JsonRequest::Restart => Ok(self.restart().await?.into()),
            JsonRequest::RetireWorkers { workers } => {
                cluster.retire_workers(address::resolve_worker_names(&cluster, &workers)).await.map_err(to_message)?;
                Ok(Value::Null)
            }
            JsonRequest::Replicate { tasks, copies } => {
                let futures = self.futures(&tasks)?;
                Ok(cluster.replicate(&futures, copies.unwrap_or(u32::MAX)).await.map_err(to_message)?.into())
            }
            JsonRequest::Rebalance => Ok(cluster.rebalance().await.map_err(to_message)?.into()),
            JsonRequest::SetWeight { weight } => {
                Ok(cluster.set_weight(weight).map_err(|error| error.to_string())?.into())
            }
            JsonRequest::Scale { request } => request.answer(&cluster).await,
            JsonRequest::Demand { target_ms } => scaling::demand(&cluster, target_ms).await,
            JsonRequest::StartWorker { name } => {
                let starting = cluster.embedded().and_then(|nodes| nodes.start_worker(name));
                Ok(starting.ok_or("only a local cluster starts workers itself")?.await?.into())
            }
            JsonRequest::Dashboard => Ok(json!(address::dashboard_address(&cluster).await)),
            JsonRequest::Publish { name, tasks } => self.publish(name, &tasks).await,
            JsonRequest::DataSet { name, tasks } => self.data_set(name, tasks).await.map_err(to_message),
            JsonRequest::DataSets => Ok(cluster.data_sets().await.map_err(to_message)?.into()),
            JsonRequest::QueryPartitions { query, layout, tasks } => self.query_partitions(query, layout, tasks).await,
            JsonRequest::Unpublish { name } => self.unpublish(name).await.map_err(to_message),
            JsonRequest::Share { request } => self.share(request).await.map_err(|error| error.to_string()),
            JsonRequest::ReplaceVariable { name, value } => {
                self.replace_variable(name, value).await.map_err(|error| error.to_string())?;
                Ok(true.into())
            }
            JsonRequest::BeginReport { path } => {
                self.begin_report(number, path).await;
                Ok(number.into())
            }
            JsonRequest::EndReport { token } => Ok(self.end_report(token).await?.into()),
            JsonRequest::Acquire { name, wait, leases, lease_ms } => {
                let lease = lease_ms.map_or(LEASE_DEFAULT, Duration::from_millis);
                let wait = wait.map(Duration::try_from_secs_f64).transpose().map_err(|error| error.to_string())?;
                let guard = match (leases, wait) {
                    (None, None) => cluster.lock(name).lease(lease).acquire().await.map(Some),
                    (None, Some(wait)) => cluster.lock(name).lease(lease).acquire_timeout(wait).await,
                    (Some(leases), None) => cluster.semaphore(name, leases).lease(lease).acquire().await.map(Some),
                    (Some(leases), Some(wait)) => {
                        cluster.semaphore(name, leases).lease(lease).acquire_timeout(wait).await
                    }
                };
                let Some(guard) = guard.map_err(|error| error.to_string())? else { return Ok(Value::Null) };
                self.locks.lock().insert(number, guard);
                Ok(number.into())
            }
            JsonRequest::Shared { request } => request.answer(&cluster).await.map_err(|error| error.to_string()),
            JsonRequest::Holders { name, leases } => {
                let holders = match leases {
                    None => cluster.lock(name).is_locked().await.map(u64::from),
                    Some(leases) => cluster.semaphore(name, leases).held().await,
                };
                Ok(holders.map_err(|error| error.to_string())?.into())
            }
            JsonRequest::Release { token } => {
                let guard = self.locks.lock().remove(&token);
                let guard = guard.ok_or("this client does not hold the lock")?;
                match guard.release().await {
                    Ok(_) => Ok(Value::Null),
                    Err(CoordinationError::LockLost(_)) => {
                        Err("the lock was lost before it was released: others may have had it meanwhile".to_owned())
                    }
                    Err(error) => Err(error.to_string()),
                }
            }
        }
    }

    fn futures(&self, numbers: &[u64]) -> Result<Vec<Future<PyValue>>, String> {
        self.inputs(numbers).map(|(futures, _)| futures).map_err(|failure| failure.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_read_by_its_name() {
        let json_request: JsonRequest = serde_json::from_str(r#"{"ask": "wait_for_workers", "count": 3}"#).unwrap();
        assert_eq!(json_request, JsonRequest::WaitForWorkers { count: 3 });
    }

    #[test]
    fn a_lock_may_be_awaited_forever() {
        let json_request: JsonRequest =
            serde_json::from_str(r#"{"ask": "acquire", "name": "a", "wait": null}"#).unwrap();
        assert_eq!(
            json_request,
            JsonRequest::Acquire { name: "a".to_owned(), wait: None, leases: None, lease_ms: None }
        );
    }
}
