//! The client's side of embedded clusters, whose nodes run in this process or in its children.
//!
//! Nodes depend on this crate, so it cannot name the node type. `starling-actors` implements [`Embed`] for its `Node`.
//! That is the only implementation, so the compiler infers `N`, and callers write `Cluster::local(2)`.

use std::process::ExitStatus;

use futures::future::BoxFuture;
use starling_core::spec::Resources;
use starling_runtime::store::MemoryConfig;

use crate::cluster::Cluster;
use crate::cluster_error::ClusterError;
#[doc(hidden)]
pub use crate::connect::RECONNECT_TIMEOUT;
#[doc(hidden)]
pub use crate::job::EmbeddedNodes;

/// The default limit on the number of tasks that the scheduler tracks. Their records take 6 GB.
#[doc(hidden)]
pub const TASKS_MAX: u64 = 20_000_000;

/// Starts embedded clusters of nodes of type `N`. The futures are boxed, so that the crate that awaits them need not
/// compile them.
pub trait Embed<N> {
    /// Implements [`Cluster::local_with`].
    fn start_in_process(options: LocalOptions) -> BoxFuture<'static, Result<Cluster, ClusterError>>;

    /// Implements [`Cluster::local_processes`].
    fn start_processes(workers: usize) -> BoxFuture<'static, Result<Cluster, ProcessesError>>;

    /// Implements [`Cluster::nodes`].
    fn embedded_nodes(&self) -> &[N];
}

impl Cluster {
    /// Starts a cluster inside this process and connects to it: one scheduler node and `workers` worker nodes, on a
    /// mesh over the loopback interface. The cluster has a secret of its own. The compiler infers `N`.
    #[doc(alias = "LocalCluster")]
    pub async fn local<N>(workers: usize) -> Result<Cluster, ClusterError>
    where
        Cluster: Embed<N>,
    {
        Cluster::start_in_process(LocalOptions::new(workers)).await
    }

    /// Like [`Cluster::local`], with options.
    pub async fn local_with<N>(options: LocalOptions) -> Result<Cluster, ClusterError>
    where
        Cluster: Embed<N>,
    {
        Cluster::start_in_process(options).await
    }

    /// Like [`Cluster::local`], with each worker in a separate process. So a crash ends only one worker, and the
    /// workers share no memory. The processes end with the cluster.
    ///
    /// Each process runs this program again with the same arguments, and becomes a worker at this call. Everything
    /// before the call runs in all processes, so the call should come first in `main`. A test that uses it needs a test
    /// file of its own.
    ///
    /// ```no_run
    /// # use starling_actors::Cluster;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = Cluster::local_processes(4).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn local_processes<N>(workers: usize) -> Result<Cluster, ProcessesError>
    where
        Cluster: Embed<N>,
    {
        Cluster::start_processes(workers).await
    }

    /// The nodes of an embedded cluster, the scheduler's first. Empty for a cluster that this program has connected to.
    /// `N` is `starling::Node`.
    pub fn nodes<N>(&self) -> &[N]
    where
        Cluster: Embed<N>,
    {
        self.embedded_nodes()
    }
}

/// The options of an embedded cluster.
#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The number of worker nodes.
    pub workers: usize,
    /// The number of tasks that each worker runs at the same time.
    pub nthreads: u32,
    /// The memory limit of each worker, and its thresholds.
    pub memory: MemoryConfig,
    /// The abstract resources of each worker.
    pub resources: Resources,
    /// The number of tracked tasks at which the scheduler delays further submissions; 0 for no limit.
    pub tasks_max: u64,
}

impl LocalOptions {
    /// The options for this number of workers. They share the machine's cores, and the memory that this process may
    /// use.
    pub fn new(workers: usize) -> LocalOptions {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        LocalOptions {
            workers,
            nthreads: (cores / workers.max(1)).max(1) as u32,
            memory: MemoryConfig::of_each(workers),
            resources: Resources::new(),
            tasks_max: TASKS_MAX,
        }
    }
}

/// The reasons why a cluster of processes could not be started. None of the processes is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessesError {
    /// The scheduler could not be started or connected to.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The program could not be started again.
    #[error("this program could not be started again as a worker: {0}")]
    Start(#[from] std::io::Error),
    /// A process exited before it became a worker.
    #[error(
        "a worker's process exited during startup ({0}): it runs this program up to `local_processes`, so call that \
         first in `main`"
    )]
    Ended(ExitStatus),
    /// Some processes have not become workers in time.
    #[error(
        "only {there} of {wanted} processes have become workers in a minute: each runs this program up to `local_processes`, so \
         call that first in `main`"
    )]
    Late {
        /// The number of processes that have become workers.
        there: usize,
        /// The number of processes that were started.
        wanted: usize,
    },
    /// The call was made by a task of such a worker.
    #[error("a worker started by this call cannot start further workers: use the cluster that the task runs on")]
    InWorker,
}
