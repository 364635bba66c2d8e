//! A blocking client, for programs without an async runtime: a synchronous `fn main`, a script, a test, or a binding to
//! another language.
//!
//! This module's [`Cluster`] owns a multi-threaded runtime. Each method runs the method of the same name of the async
//! [`Cluster`](crate::Cluster) on that runtime and blocks on it. Use [`Cluster::run`] for methods that have no blocking
//! version.

use std::future::Future as StdFuture;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::stream::FuturesUnordered;
use starling_core::explain::Explanation;
use starling_core::ids::JobId;
use starling_core::share::WeightError;
use starling_core::wire::JobSummary;
use starling_runtime::task::{Call, ClientError, Delayed, Future, Graph, IntoCall, delayed};
use starling_runtime::value::{Data, TaskOutput};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::cluster::{Cluster as AsyncCluster, ConnectOptions, Detached};
use crate::cluster_error::ClusterError;
use crate::embed::{Embed, LocalOptions};

/// The timeout for leaving the cluster when the last handle is dropped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The errors of a blocking client.
#[derive(Debug, thiserror::Error)]
pub enum BlockingError {
    /// The call was made on a tokio runtime thread, where it would block other tasks and could deadlock. Nothing was
    /// done.
    #[error(
        "a blocking call inside an asynchronous runtime could deadlock: use starling::Cluster and await there, or in \
         a task Cluster::current() with starling::block_on"
    )]
    InsideRuntime,
    /// The client's runtime could not be started.
    #[error("the client's threads could not be started: {0}")]
    Runtime(#[from] std::io::Error),
    /// The cluster could not be started or connected to.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The error of the asynchronous client.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// A blocking cluster client. Clones share one client. When the last clone is dropped, the client disconnects, its
/// futures stop returning results, and an embedded cluster shuts down.
///
/// Every blocking call fails with [`BlockingError::InsideRuntime`] on a tokio runtime thread. That includes the threads
/// of `spawn_blocking` and those that run Starling tasks.
///
/// ```no_run
/// # use starling_runtime::task::Call;
/// # use starling_actors as _;
/// use starling_client::blocking::Cluster;
///
/// # fn run(square: fn(i64) -> Call<i64>) -> Result<(), starling_client::blocking::BlockingError> {
/// let cluster = Cluster::local(2)?;
/// let squares = cluster.map((0..10).map(square));
/// println!("{:?}", cluster.gather(&squares)?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<ClientRuntime>,
}

/// The client's runtime, and the asynchronous client on it.
struct ClientRuntime {
    /// Both fields are taken when this value is dropped.
    cluster: Option<AsyncCluster>,
    runtime: Option<Runtime>,
}

impl Drop for ClientRuntime {
    fn drop(&mut self) {
        let (Some(runtime), cluster) = (self.runtime.take(), self.cluster.take()) else { return };
        match cluster {
            Some(cluster) if !is_inside_runtime() => {
                // A timeout is harmless: unresponsive nodes notice the closed links.
                let _ = runtime.block_on(async { tokio::time::timeout(SHUTDOWN_TIMEOUT, cluster.shutdown()).await });
            }
            cluster => {
                let _entered = runtime.enter();
                drop(cluster);
            }
        }
        runtime.shutdown_background();
    }
}

fn is_inside_runtime() -> bool {
    Handle::try_current().is_ok()
}

/// Waits for a future of any type, so that tokio's code for it is compiled only once.
fn wait_for(runtime: &Runtime, future: LocalBoxFuture<'_, ()>) {
    runtime.block_on(future);
}

impl Cluster {
    /// Like [`local`](AsyncCluster::local): starts a cluster inside this process, one scheduler node and `workers`
    /// worker nodes.
    pub fn local<N>(workers: usize) -> Result<Cluster, BlockingError>
    where
        AsyncCluster: Embed<N>,
    {
        Cluster::local_with(LocalOptions::new(workers))
    }

    /// Like [`Cluster::local`], with options.
    pub fn local_with<N>(options: LocalOptions) -> Result<Cluster, BlockingError>
    where
        AsyncCluster: Embed<N>,
    {
        Cluster::start(AsyncCluster::local_with(options))
    }

    /// Like [`connect`](AsyncCluster::connect): connects to the cluster that the node at `addr` belongs to.
    pub fn connect(addr: &str) -> Result<Cluster, BlockingError> {
        Cluster::connect_with(addr, ConnectOptions::default())
    }

    /// Like [`Cluster::connect`], with options.
    pub fn connect_with(addr: &str, options: ConnectOptions) -> Result<Cluster, BlockingError> {
        Cluster::start(AsyncCluster::connect_with(addr, options))
    }

    fn start(connect: impl StdFuture<Output = Result<AsyncCluster, ClusterError>>) -> Result<Cluster, BlockingError> {
        if is_inside_runtime() {
            return Err(BlockingError::InsideRuntime);
        }
        let runtime = Builder::new_multi_thread().thread_name("starling-client").enable_all().build()?;
        let connected = runtime.block_on(Box::pin(connect));
        // `inner` owns the runtime from here on, so the runtime is shut down properly even if connecting fails.
        let mut inner = ClientRuntime { cluster: None, runtime: Some(runtime) };
        inner.cluster = Some(connected?);
        Ok(Cluster { inner: Arc::new(inner) })
    }

    /// Runs `work` with the async client on this client's runtime, and blocks on it. Use this for methods that have no
    /// blocking version.
    ///
    /// ```no_run
    /// # use starling_client::blocking::{BlockingError, Cluster};
    /// # fn run(cluster: Cluster) -> Result<(), BlockingError> {
    /// let moved = cluster.run(|cluster| async move { cluster.retire_workers(["worker-1"]).await })??;
    /// # Ok(())
    /// # }
    /// ```
    pub fn run<F: StdFuture>(&self, work: impl FnOnce(AsyncCluster) -> F) -> Result<F::Output, BlockingError> {
        if is_inside_runtime() {
            return Err(BlockingError::InsideRuntime);
        }
        match (&self.inner.runtime, &self.inner.cluster) {
            (Some(runtime), Some(cluster)) => {
                let future = Box::pin(work(cluster.clone()));
                let mut output = None;
                wait_for(runtime, Box::pin(async { output = Some(future.await) }));
                output.ok_or_else(|| disconnected_error().into())
            }
            _ => Err(disconnected_error().into()),
        }
    }

    /// Like [`Cluster::run`], for work that fails with a [`ClientError`].
    fn run_fallible<T, F: StdFuture<Output = Result<T, ClientError>>>(
        &self,
        work: impl FnOnce(AsyncCluster) -> F,
    ) -> Result<T, BlockingError> {
        Ok(self.run(work)??)
    }

    /// The async client. Its non-blocking methods may be called on any thread.
    pub fn client(&self) -> Option<&AsyncCluster> {
        self.inner.cluster.as_ref()
    }
}

/// Calls that run tasks.
impl Cluster {
    /// Submits a call without waiting. If the submission fails, [`Cluster::result`] returns the error.
    ///
    /// # Errors
    /// Fails only while the client is shutting down.
    pub fn submit<R>(&self, call: impl IntoCall<R>) -> Result<Future<R>, BlockingError> {
        Ok(self.client().ok_or_else(disconnected_error)?.submit(call))
    }

    /// Submits many calls without waiting. The futures are in the order of the calls.
    pub fn map<R>(&self, calls: impl IntoIterator<Item = Call<R>>) -> Vec<Future<R>> {
        self.client().map(|client| client.map(calls)).unwrap_or_default()
    }

    /// Like [`submit_all`](AsyncCluster::submit_all): submits very many calls, as fast as the scheduler takes them.
    pub fn submit_all<R>(&self, calls: impl IntoIterator<Item = Call<R>>) -> Result<Vec<Future<R>>, BlockingError> {
        self.run(|cluster| async move { cluster.submit_all(calls).await })
    }

    /// As [`submit_graph`](AsyncCluster::submit_graph). Does not wait.
    pub fn submit_graph<T: TaskOutput>(
        &self,
        graph: Graph,
        wanted: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Vec<Future<T>>, BlockingError> {
        Ok(self.client().ok_or_else(disconnected_error)?.submit_graph(graph, wanted)?)
    }

    /// Computes a delayed call, and returns its output.
    pub fn compute<R: Data>(&self, delayed: &Delayed<R>) -> Result<R, BlockingError> {
        self.run_fallible(|cluster| async move { delayed.compute(&cluster).await })
    }

    /// Computes delayed calls, and returns their outputs in order. Calls that they share are computed once.
    pub fn compute_all<'a, R: Data>(
        &self,
        calls: impl IntoIterator<Item = &'a Delayed<R>>,
    ) -> Result<Vec<R>, BlockingError> {
        self.run_fallible(|cluster| async move { delayed::compute_all(&cluster, calls).await })
    }

    /// Waits for a future's output, and fetches it.
    pub fn result<T: Data>(&self, future: &Future<T>) -> Result<T, BlockingError> {
        self.run_fallible(|_| future.result())
    }

    /// Like [`Cluster::result`], but shares the output instead of copying it if it is in this process.
    pub fn shared<T: Data>(&self, future: &Future<T>) -> Result<Arc<T>, BlockingError> {
        self.run_fallible(|_| future.shared())
    }

    /// Waits for the results of all these futures, and returns them in order. The first failure ends the wait, but not
    /// the tasks.
    pub fn gather<'a, T: Data>(
        &self,
        futures: impl IntoIterator<Item = &'a Future<T>>,
    ) -> Result<Vec<T>, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.gather(futures).await })
    }

    /// Waits until all these tasks have finished, without fetching their outputs. The first failure ends the wait.
    pub fn wait<'a, T: 'a>(&self, futures: impl IntoIterator<Item = &'a Future<T>>) -> Result<(), BlockingError> {
        self.run_fallible(|_| async move {
            futures::future::try_join_all(futures.into_iter().map(Future::wait)).await.map(|_| ())
        })
    }

    /// Iterates over the results in completion order, each with the index of its future in `futures`.
    ///
    /// ```no_run
    /// # use starling_runtime::task::Call;
    /// # use starling_client::blocking::{BlockingError, Cluster};
    /// # fn run(cluster: Cluster, calls: Vec<Call<i64>>) -> Result<(), BlockingError> {
    /// for (number, result) in cluster.as_completed(cluster.map(calls)) {
    ///     println!("call {number} gave {}", result?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn as_completed<T: Data>(&self, futures: impl IntoIterator<Item = Future<T>>) -> Completed<T> {
        let waits = futures.into_iter().enumerate().map(|(index, future)| -> BoxFuture<'static, _> {
            Box::pin(async move { (index, future.result().await) })
        });
        Completed { cluster: self.clone(), pending: waits.collect() }
    }

    /// Sends a value to one worker, chosen round-robin. The returned future can be an argument of tasks.
    pub fn scatter<T: Data>(&self, value: T) -> Result<Future<T>, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.scatter(value).await })
    }

    /// Cancels tasks, and every task that needs one of them. Does not wait.
    pub fn cancel<'a, T: 'a>(&self, futures: impl IntoIterator<Item = &'a Future<T>>) {
        if let Some(client) = self.client() {
            client.cancel(futures);
        }
    }

    /// Cancels all unfinished tasks of this client. Does not wait.
    pub fn cancel_all(&self) {
        if let Some(client) = self.client() {
            client.cancel_all();
        }
    }
}

/// Calls about the cluster and its data.
impl Cluster {
    /// Explains the current state of a task: what it waits for, or which workers are full.
    pub fn explain<T>(&self, future: &Future<T>) -> Result<Explanation, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.explain(future).await })
    }

    /// Copies these outputs to `copies` workers, and returns the number of new copies.
    pub fn replicate<'a, T: 'a>(
        &self,
        futures: impl IntoIterator<Item = &'a Future<T>>,
        copies: u32,
    ) -> Result<u64, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.replicate(futures, copies).await })
    }

    /// Moves outputs from full workers to empty ones, and returns the number of moved outputs.
    pub fn rebalance(&self) -> Result<u64, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.rebalance().await })
    }

    /// Submits a call as a detached job, which continues without this client.
    pub fn submit_detached<R: TaskOutput>(&self, call: Call<R>) -> Result<Detached<R>, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.submit_detached(call).await })
    }

    /// Futures of the outputs of a detached job.
    pub fn detached<T: TaskOutput>(&self, job: JobId) -> Result<Vec<Future<T>>, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.detached(job).await })
    }

    /// All jobs of the cluster.
    pub fn jobs(&self) -> Result<Vec<JobSummary>, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.jobs().await })
    }

    /// Sets this client's [weight](AsyncCluster::set_weight). Does not wait.
    pub fn set_weight(&self, weight: u32) -> Result<(), WeightError> {
        self.client().map_or(Ok(()), |client| client.set_weight(weight))
    }

    /// Ends a detached job, and drops its outputs.
    pub fn forget(&self, job: JobId) -> Result<(), BlockingError> {
        self.run_fallible(|cluster| async move { cluster.forget(job).await })
    }

    /// Publishes these outputs as a data set under a name.
    pub fn publish<'a, T: TaskOutput + 'a>(
        &self,
        name: impl Into<String>,
        futures: impl IntoIterator<Item = &'a Future<T>>,
    ) -> Result<(), BlockingError> {
        self.run_fallible(|cluster| async move { cluster.publish(name, futures).await })
    }

    /// Futures of the outputs of a data set.
    pub fn data_set<T: TaskOutput>(&self, name: impl Into<String>) -> Result<Vec<Future<T>>, BlockingError> {
        self.run_fallible(|cluster| async move { cluster.data_set(name).await })
    }

    /// Withdraws a data set.
    pub fn unpublish(&self, name: impl Into<String>) -> Result<(), BlockingError> {
        self.run_fallible(|cluster| async move { cluster.unpublish(name).await })
    }

    /// Waits until the cluster has at least `workers` workers.
    pub fn wait_for_workers(&self, workers: usize) -> Result<(), BlockingError> {
        self.run_fallible(|cluster| async move { cluster.wait_for_workers(workers).await })
    }

    /// The number of workers.
    pub fn workers(&self) -> usize {
        self.client().map_or(0, AsyncCluster::workers)
    }

    /// The total number of worker threads.
    pub fn nthreads(&self) -> u32 {
        self.client().map_or(0, AsyncCluster::nthreads)
    }
}

/// Results in the order in which they finish: see [`Cluster::as_completed`].
pub struct Completed<T> {
    cluster: Cluster,
    pending: FuturesUnordered<BoxFuture<'static, (usize, Result<T, ClientError>)>>,
}

impl<T: Data> Iterator for Completed<T> {
    type Item = (usize, Result<T, BlockingError>);

    /// Waits for the next result. Inside a runtime it returns the error once, with the number of remaining futures,
    /// and then ends.
    fn next(&mut self) -> Option<Self::Item> {
        let pending = &mut self.pending;
        match self.cluster.run(|_| pending.next()) {
            Ok(next) => next.map(|(index, result)| (index, result.map_err(BlockingError::from))),
            Err(error) => {
                let remaining = self.pending.len();
                self.pending.clear();
                (remaining > 0).then_some((remaining, Err(error)))
            }
        }
    }
}

fn disconnected_error() -> ClientError {
    ClientError::SchedulerLost("the client has left".to_owned())
}
