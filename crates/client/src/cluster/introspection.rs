//! Cluster introspection (workers, tasks and outputs), and running a call on every worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{join_all, select};
use starling_core::ids::{JobId, NodeId, TaskId, WorkerId};
use starling_core::query::{FunctionProgress, JobGraph, NbytesOf, WorkerReport};
use starling_core::task_state::TaskState;
use starling_core::wire::{JobSummary, WorkerInfo};
use starling_runtime::task::{Call, ClientError, Future};
use starling_runtime::value::Data;

use super::Cluster;

/// The tasks that a report is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// The tasks that this client has submitted and not detached.
    #[default]
    Own,
    /// The tasks of all clients.
    All,
}

/// The workers and jobs of a cluster, as its scheduler knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchedulerInfo {
    /// The workers, with their tasks and outputs.
    pub workers: Vec<WorkerReport>,
    /// The jobs, with the numbers of their tasks by state.
    pub jobs: Vec<JobSummary>,
}

impl Cluster {
    /// The outputs that each worker holds, with their sizes in bytes, keyed by node id.
    ///
    /// ```no_run
    /// # use starling_client::{Cluster, Scope};
    /// # use starling_runtime::task::ClientError;
    /// # async fn run(cluster: Cluster) -> Result<(), ClientError> {
    /// for (node, outputs) in cluster.has_what(Scope::Own).await? {
    ///     println!("{node}: {} outputs, {} bytes", outputs.len(), outputs.iter().map(|(_, nbytes)| nbytes).sum::<u64>());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn has_what(&self, scope: Scope) -> Result<BTreeMap<NodeId, Vec<(TaskId, u64)>>, ClientError> {
        let mut by_node = BTreeMap::new();
        for (worker, info) in self.client.workers() {
            by_node.insert(info.node, self.client.has_what(worker, self.job_of(scope)).await?);
        }
        Ok(by_node)
    }

    /// The unfinished tasks of each worker, with their function names, keyed by node id. This includes tasks that are
    /// waiting on the worker for a thread or for inputs.
    ///
    /// # Errors
    /// See [`Cluster::has_what`].
    pub async fn processing(&self, scope: Scope) -> Result<BTreeMap<NodeId, Vec<(TaskId, String)>>, ClientError> {
        let mut by_node = BTreeMap::new();
        for (worker, info) in self.client.workers() {
            by_node.insert(info.node, self.client.processing(worker, self.job_of(scope)).await?);
        }
        Ok(by_node)
    }

    /// The number and size of the outputs of each function. Copies of an output count once. The name is empty for
    /// scattered values. [`Cluster::who_has`] gives the sizes of single outputs.
    ///
    /// # Errors
    /// See [`Cluster::has_what`].
    pub async fn nbytes(&self, scope: Scope) -> Result<Vec<NbytesOf>, ClientError> {
        self.client.nbytes(self.job_of(scope)).await
    }

    /// The number of tasks in each state, by job and function. The scheduler scans every task to answer, so call this
    /// rarely if there are millions.
    ///
    /// # Errors
    /// See [`Cluster::has_what`].
    pub async fn progress(&self, scope: Scope) -> Result<Vec<FunctionProgress>, ClientError> {
        self.client.progress(self.job_of(scope)).await
    }

    /// Lists up to `limit` tasks in a state, from one job or all jobs, with their function names. The second value is
    /// true if the list was truncated.
    ///
    /// # Errors
    /// See [`Cluster::has_what`].
    pub async fn tasks_in(
        &self,
        state: TaskState,
        job: Option<JobId>,
        limit: u32,
    ) -> Result<(Vec<(TaskId, String)>, bool), ClientError> {
        self.client.tasks_in(state, job, limit).await
    }

    /// The task graph of any job. If the job has more than `tasks_max` tasks or too many edges, the tasks of each
    /// function are collapsed into one node.
    ///
    /// # Errors
    /// See [`Cluster::has_what`].
    pub async fn job_graph(&self, job: JobId, tasks_max: u32) -> Result<JobGraph, ClientError> {
        self.client.graph(job, tasks_max).await
    }

    /// The workers, with their load and memory, and the jobs.
    ///
    /// # Errors
    /// See [`Cluster::has_what`].
    pub async fn scheduler_info(&self) -> Result<SchedulerInfo, ClientError> {
        Ok(SchedulerInfo { workers: self.client.worker_reports().await?, jobs: self.client.jobs().await? })
    }

    /// The workers of [`Cluster::scheduler_info`].
    #[doc(hidden)]
    pub async fn worker_reports(&self) -> Result<Vec<WorkerReport>, ClientError> {
        self.client.worker_reports().await
    }

    /// The thread count of each worker, keyed by node id.
    pub fn ncores(&self) -> BTreeMap<NodeId, u32> {
        self.client.workers().into_values().map(|info| (info.node, info.nthreads)).collect()
    }

    /// The node of each worker that the scheduler has now.
    #[doc(hidden)]
    pub fn worker_ids(&self) -> impl Iterator<Item = (WorkerId, NodeId)> {
        self.client.workers().into_iter().map(|(worker, info)| (worker, info.node))
    }

    fn job_of(&self, scope: Scope) -> Option<JobId> {
        match scope {
            Scope::Own => Some(self.job()),
            Scope::All => None,
        }
    }

    /// Runs a call once on every current worker, and returns the results keyed by node id. A call without a priority
    /// runs before all queued tasks. It needs a thread, so it waits if all threads of a worker are busy.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, free_disk: fn() -> Call<u64>) -> Result<(), ClientError> {
    /// for (node, bytes) in cluster.run(free_disk()).await? {
    ///     println!("{node}: {}", bytes?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// An error of the call itself. An error on one worker is that worker's result: [`ClientError::NoSuchWorker`] if
    /// the worker is lost, and its node does not come back within 15 seconds.
    pub async fn run<R: Data>(&self, call: Call<R>) -> Result<BTreeMap<NodeId, Result<R, ClientError>>, ClientError> {
        self.run_on_workers(call, self.client.workers().into_values().collect()).await
    }

    /// Like [`Cluster::run`], on some workers only, each given by name or node id prefix.
    ///
    /// # Errors
    /// As [`Cluster::run`]. [`ClientError::NoSuchWorker`] or [`ClientError::AmbiguousWorker`] if a name fits no worker
    /// or several. In that case nothing was run.
    pub async fn run_on<R: Data>(
        &self,
        call: Call<R>,
        workers: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<BTreeMap<NodeId, Result<R, ClientError>>, ClientError> {
        let names: Vec<String> = workers.into_iter().map(Into::into).collect();
        let selected: Vec<WorkerId> = self.client.find(&names)?;
        let infos = self.client.workers();
        self.run_on_workers(call, selected.iter().filter_map(|worker| infos.get(worker).cloned()).collect()).await
    }

    async fn run_on_workers<R: Data>(
        &self,
        call: Call<R>,
        workers: Vec<WorkerInfo>,
    ) -> Result<BTreeMap<NodeId, Result<R, ClientError>>, ClientError> {
        let mut parts = call.into_parts()?;
        if !parts.has_priority {
            (parts.options.priority, parts.has_priority) = (i32::MAX, true);
        }
        let mut requirements = parts.options.requirements.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        requirements.allow_other_workers = false;
        let runs = workers.into_iter().map(|info| {
            let mut parts = parts.clone();
            requirements.workers = vec![info.node.hex()];
            parts.options.requirements = Some(Arc::new(requirements.clone()));
            let future: Future<R> = Future::new(self.client.submit(parts, self.priority), self.source());
            async move {
                let (result, gone) =
                    (std::pin::pin!(future.result()), std::pin::pin!(self.client.wait_for_worker_loss(info.node)));
                let result = match select(result, gone).await {
                    futures::future::Either::Left((result, _)) => result,
                    futures::future::Either::Right(_) => Err(self.client.no_such_worker(&info.name)),
                };
                (info.node, result)
            }
        });
        // All calls are submitted before the first result is awaited.
        let runs: Vec<_> = runs.collect();
        Ok(join_all(runs).await.into_iter().collect())
    }
}
