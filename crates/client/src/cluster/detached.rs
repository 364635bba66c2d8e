//! Detached jobs and published data sets, which outlive their client.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use starling_core::ids::{JobId, TaskId};
use starling_core::wire::{JobSummary, KeptName};
use starling_runtime::task::{Call, ClientError, Future, Graph, ResultSource};
use starling_runtime::value::{OutputType, TaskOutput};

use super::Cluster;
use crate::job::PersistedResults;

/// A handle on a job that continues without its client. The cluster keeps the results, of type `R`, until the job is
/// forgotten. Dropping the handle has no effect: any client that knows the job id can call [`Cluster::detached`].
pub struct Detached<R> {
    job: JobId,
    result: PhantomData<fn() -> R>,
}

impl<R> Detached<R> {
    fn new(job: JobId) -> Detached<R> {
        Detached { job, result: PhantomData }
    }

    /// The job's id.
    pub fn job(&self) -> JobId {
        self.job
    }
}

impl<R> Clone for Detached<R> {
    fn clone(&self) -> Detached<R> {
        Detached::new(self.job)
    }
}

impl<R> fmt::Debug for Detached<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Detached({})", self.job.0)
    }
}

impl Cluster {
    /// Submits a call as a detached job, which continues without this client. Once this resolves, the job is in the
    /// ledger and survives the exit of the client and the loss of the scheduler, provided that a majority of the voters
    /// recovers. The ledger entry holds everything needed to compute the result, including arguments, and is limited to
    /// 8 MiB.
    ///
    /// If this future is dropped before it resolves, the job may or may not be submitted. After a failover, the whole
    /// job is resubmitted to the new scheduler.
    ///
    /// ```no_run
    /// # use starling_client::{Cluster, ClusterError};
    /// # use starling_runtime::task::Call;
    /// # async fn run(count: fn(&str) -> Call<u64>) -> Result<(), ClusterError> {
    /// let cluster = Cluster::connect("10.12.0.10:8786").await?;
    /// let job = cluster.submit_detached(count("a.txt")).await?.job();
    /// cluster.shutdown().await;
    ///
    /// let cluster = Cluster::connect("10.12.0.11:8786").await?; // later, elsewhere
    /// println!("{}", cluster.detached::<u64>(job).await?[0].result().await?);
    /// cluster.forget(job).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::FutureInDetached`] if an argument is a future, and other errors of submitting: then nothing was
    /// submitted. [`ClientError::NotKept`] if the voters do not record the job: then it is cancelled. After
    /// [`ClientError::SchedulerLost`] the job may be recorded or not, and [`Cluster::jobs`] shows it.
    pub async fn submit_detached<R: TaskOutput>(&self, call: Call<R>) -> Result<Detached<R>, ClientError> {
        self.submit_all_detached([call]).await
    }

    /// Like [`Cluster::submit_detached`], with many calls in one job. [`Cluster::detached`] returns the results in the
    /// order of the calls.
    ///
    /// # Errors
    /// As [`Cluster::submit_detached`]. Either all calls are submitted, or none.
    pub async fn submit_all_detached<R: TaskOutput>(
        &self,
        calls: impl IntoIterator<Item = Call<R>>,
    ) -> Result<Detached<R>, ClientError> {
        let calls = calls.into_iter().map(Call::into_parts).collect::<Result<Vec<_>, _>>()?;
        // A call by name has no type, but its task has.
        let types: Vec<_> = calls.iter().map(|parts| R::TYPE.or_else(|| parts.def.json.as_ref()?.output)).collect();
        let job = self.client.detach_calls(self.name.to_string(), calls, self.priority).await?;
        self.record_types(&KeptName::Job(job), &[], &types).await;
        Ok(Detached::new(job))
    }

    /// Like [`Cluster::submit_detached`], with a named graph, which is checked as a whole. The cluster keeps the
    /// outputs of the `wanted` tasks, and [`Cluster::detached`] returns them in this order. Other outputs are dropped
    /// when no task needs them any more.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError, Graph, Key, key};
    /// # async fn run(
    /// #     cluster: Cluster,
    /// #     load: fn(&str) -> Call<String>,
    /// #     count: fn(Key<String>) -> Call<u64>,
    /// # ) -> Result<(), ClientError> {
    /// let mut graph = Graph::new();
    /// graph.add("text", load("a.txt"))?;
    /// graph.add("count", count(key("text")))?;
    /// let job = cluster.submit_graph_detached::<u64>(graph, ["count"]).await?.job();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Cluster::submit_graph`] and [`Cluster::submit_detached`].
    pub async fn submit_graph_detached<T>(
        &self,
        mut graph: Graph,
        wanted: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Detached<T>, ClientError> {
        let wanted: Vec<String> = wanted.into_iter().map(Into::into).collect();
        let graph_types = graph.take_types();
        graph_types.check_arguments()?;
        let types: Vec<Option<OutputType>> = wanted.iter().map(|name| graph_types.output(name)).collect();
        let job = self.client.detach_graph(self.name.to_string(), graph, &wanted, self.priority).await?;
        self.record_types(&KeptName::Job(job), &[], &types).await;
        Ok(Detached::new(job))
    }

    /// All jobs of the cluster, ordered by id: the jobs of connected clients (including this client's
    /// [`Cluster::job`]), detached jobs, and the jobs that own data sets.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::ClientError;
    /// # async fn run(cluster: Cluster) -> Result<(), ClientError> {
    /// for job in cluster.jobs().await?.iter().filter(|job| job.is_detached) {
    ///     println!("{} ({}): {} done, {} failed", job.job.0, job.name, job.memory, job.erred);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn jobs(&self) -> Result<Vec<JobSummary>, ClientError> {
        self.client.jobs().await
    }

    /// The job of the tasks that this client submits without detaching them.
    pub fn job(&self) -> JobId {
        self.client.job()
    }

    /// Futures of the results of any client's detached job, in the order of its calls or wanted names. The job need not
    /// have finished. If `T` is not the type of a result, its future returns an error.
    ///
    /// Dropping or cancelling these futures does not end the job; use [`Cluster::forget`]. They can be arguments of
    /// this client's calls, in which case the output is copied once into the client's job. Methods that inspect this
    /// client's futures, such as [`Cluster::who_has`], ignore them.
    ///
    /// # Errors
    /// [`ClientError::NoSuchJob`] if there is no such job, or if it was forgotten. [`ClientError::SchedulerLost`] if no
    /// scheduler can be found.
    pub async fn detached<T: TaskOutput>(&self, job: JobId) -> Result<Vec<Future<T>>, ClientError> {
        let tasks = self.client.persisted_tasks(KeptName::Job(job)).await?.ok_or(ClientError::NoSuchJob(job))?;
        self.check_types(&KeptName::Job(job), self.watch(&tasks)?).await
    }

    /// Ends a detached job, and drops its results. Tasks that are still running are cancelled.
    ///
    /// # Errors
    /// [`ClientError::NoSuchJob`] if there is no such job. [`ClientError::NotForgotten`] if the voters do not record
    /// it. After [`ClientError::SchedulerLost`] the job may be forgotten or not.
    pub async fn forget(&self, job: JobId) -> Result<(), ClientError> {
        if self.forget_kept(KeptName::Job(job)).await? { Ok(()) } else { Err(ClientError::NoSuchJob(job)) }
    }

    /// Publishes the outputs of these futures as a data set under a name. The cluster keeps them, with everything that
    /// is needed to compute them again, until the data set is [withdrawn](Cluster::unpublish). It outlives this client
    /// and the loss of the scheduler. Resolves when the voters have recorded that. The tasks have to be submitted, but
    /// not finished. A scattered value lasts as long as one of its workers.
    ///
    /// ```no_run
    /// # use starling_client::{Cluster, ClusterError};
    /// # use starling_runtime::task::Call;
    /// # async fn run(load: fn(i64) -> Call<Vec<f64>>) -> Result<(), ClusterError> {
    /// let cluster = Cluster::connect("10.12.0.10:8786").await?;
    /// let months = cluster.map((1..=12).map(load));
    /// cluster.publish("prices-2026", &months).await?;
    /// cluster.shutdown().await;
    ///
    /// let cluster = Cluster::connect("10.12.0.10:8786").await?; // another client, another day
    /// let january: Vec<f64> = cluster.data_set("prices-2026").await?[0].result().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first known failure among the futures. [`ClientError::ForeignFuture`] if one is not of this client's job.
    /// [`ClientError::NotKept`] if the name is taken, empty, or longer than 256 bytes, or if the voters do not record
    /// the data set. After [`ClientError::SchedulerLost`] it may be published or not.
    #[doc(alias = "publish_dataset")]
    pub async fn publish<'a, T: TaskOutput + 'a>(
        &self,
        name: impl Into<String>,
        futures: impl IntoIterator<Item = &'a Future<T>>,
    ) -> Result<(), ClientError> {
        let futures: Vec<&Future<T>> = futures.into_iter().collect();
        self.check_own_futures(futures.iter().copied())?;
        let tasks: Vec<TaskId> = futures.iter().map(|future| future.task()).collect();
        let name = KeptName::DataSet(name.into());
        // A reader may find the data set as soon as it is kept.
        self.record_types(&name, &tasks, &vec![T::TYPE; tasks.len()]).await;
        let kept = self.client.persist_tasks(name.clone(), &tasks, false).await;
        if kept.as_ref().is_err_and(|error| !matches!(error, ClientError::SchedulerLost(_))) {
            self.forget_types_unless_kept(&name, &tasks).await;
        }
        kept
    }

    /// Futures of the outputs of a data set, in the order in which they were published. They behave as those of
    /// [`Cluster::detached`].
    ///
    /// # Errors
    /// [`ClientError::NoSuchDataSet`] if there is no data set of this name. [`ClientError::SchedulerLost`] if no
    /// scheduler can be found.
    #[doc(alias = "get_dataset")]
    pub async fn data_set<T: TaskOutput>(&self, name: impl Into<String>) -> Result<Vec<Future<T>>, ClientError> {
        let name = name.into();
        let kept_name = KeptName::DataSet(name.clone());
        let tasks = self.client.persisted_tasks(kept_name.clone()).await?.ok_or(ClientError::NoSuchDataSet(name))?;
        self.check_types(&kept_name, self.watch(&tasks)?).await
    }

    /// The names of all data sets, in alphabetical order.
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    #[doc(alias = "list_datasets")]
    pub async fn data_sets(&self) -> Result<Vec<String>, ClientError> {
        let mut names: Vec<String> = self.jobs().await?.into_iter().flat_map(|job| job.data_sets).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Unpublishes a data set. Its unfinished tasks are cancelled unless something else needs them.
    ///
    /// # Errors
    /// [`ClientError::NoSuchDataSet`] if there is no data set of this name. [`ClientError::NotForgotten`] and
    /// [`ClientError::SchedulerLost`] as for [`Cluster::forget`].
    #[doc(alias = "unpublish_dataset")]
    pub async fn unpublish(&self, name: impl Into<String>) -> Result<(), ClientError> {
        let name = name.into();
        let existed = self.forget_kept(KeptName::DataSet(name.clone())).await?;
        if existed { Ok(()) } else { Err(ClientError::NoSuchDataSet(name)) }
    }

    /// Like [`Cluster::publish`], also for tasks that have failed.
    #[doc(hidden)]
    pub async fn publish_outcomes<T>(&self, name: String, futures: &[Future<T>]) -> Result<(), ClientError> {
        self.check_own_futures(futures)?;
        let tasks: Vec<TaskId> = futures.iter().map(Future::task).collect();
        self.client.persist_tasks(KeptName::DataSet(name), &tasks, true).await
    }

    /// True if this client has submitted the future's task, and so can publish it.
    #[doc(hidden)]
    pub fn owns<T>(&self, future: &Future<T>) -> bool {
        self.check_own_futures([future]).is_ok()
    }

    /// Ends a detached job or data set. Returns false if it did not exist.
    async fn forget_kept(&self, name: KeptName) -> Result<bool, ClientError> {
        let Some(tasks) = self.client.forget(name.clone()).await? else { return Ok(false) };
        self.forget_types(&name, &tasks).await;
        Ok(true)
    }

    fn watch<T>(&self, tasks: &[TaskId]) -> Result<Vec<Future<T>>, ClientError> {
        self.client.watch(tasks)?;
        let results: Arc<dyn ResultSource> = Arc::new(PersistedResults(self.client.shared()));
        Ok(tasks.iter().map(|task| Future::new(*task, Arc::clone(&results))).collect())
    }
}
