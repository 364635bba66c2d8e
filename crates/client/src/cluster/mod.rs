//! [`Cluster`], the public client handle. It builds on `job` and `connect`, and other modules add methods to it.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use starling_core::explain::Explanation;
use starling_core::ids::{NodeId, TaskId, WorkerId};
use starling_core::wire::WorkerInfo;
use starling_remote::{Actors, RemoteAddr, RemoteError};
use starling_runtime::mesh::{MemberInfo, Mesh, MeshConfig, MeshError, MeshLimits, Multiaddr, Role, parse_addr};
use starling_runtime::secret::{ClusterSecret, SecretError, Ticket, TicketError, defaults};
use starling_runtime::task::{
    Call, CallParts, ClientError, Delayed, Future, Graph, GraphClient, Input, IntoCall, ResultSource,
};
use starling_runtime::value::TaskOutput;

use crate::access::AccessControl;
use crate::cluster_error::ClusterError;
use crate::connect::{MeshOwnership, RECONNECT_TIMEOUT, connect};
use crate::job::{Ancestor, ClientHandle, CompletionListener, EmbeddedNodes, JobClient};
use crate::submission_scope::SubmissionScope;
use crate::visit::{JoinedMesh, join_mesh};
use starling_link::NoOutputs;
use starling_link::{DataReport, Hello, LeaderRoute, NodeStatus, question};

mod actor_metrics;
mod detached;
mod fair_share;
mod finishing;
mod introspection;
mod kept_types;
mod nested;
mod outcomes;
mod profiling;
mod results;
mod retirement;
mod scaling;
mod scatter;
mod task_stream;
mod vitals;

pub use self::detached::Detached;
pub use self::introspection::{SchedulerInfo, Scope};
pub use self::kept_types::TYPE_RECORD_PREFIX;
pub use self::profiling::ProfileError;
pub use self::scatter::ScatterOptions;
pub use self::task_stream::TaskRecording;
pub use starling_core::task_stream::TaskStream;

/// Backpressure for [`Cluster::submit_all`]: the maximum number of calls that the scheduler has not yet accepted.
pub(crate) const UNACCEPTED_MAX: usize = 64 * 1024;
/// The number of calls submitted between two backpressure checks.
pub(crate) const UNACCEPTED_STEP: usize = 4 * 1024;

/// The options of connecting to a running cluster.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    /// An explicit cluster secret or [ticket](Ticket::to_secret).
    pub secret: Option<ClusterSecret>,
    /// The secret file. By default the secret comes from `STARLING_SECRET` or the default secret file.
    pub secret_file: Option<PathBuf>,
    /// True to connect without a secret, to a cluster that has none.
    pub insecure: bool,
    /// The client's display name.
    pub name: Option<String>,
    /// The reconnect timeout: how long the client looks for a new scheduler after losing one, before its futures fail.
    /// The default is one minute.
    pub patience: Option<Duration>,
}

impl ConnectOptions {
    /// Resolves an address or ticket to addresses and connection options. A ticket replaces the secret.
    pub(crate) fn resolve_address(self, addr: &str) -> Result<(Vec<Multiaddr>, ConnectOptions), MeshError> {
        if !Ticket::is_meant(addr) {
            return Ok((vec![parse_addr(addr)?], self));
        }
        let bad_address =
            |error: TicketError| MeshError::BadAddress { text: "starling://...".into(), why: error.to_string() };
        let ticket: Ticket = addr.parse().map_err(bad_address)?;
        Ok((ticket.addrs().to_vec(), ConnectOptions { secret: Some(ticket.to_secret()), insecure: false, ..self }))
    }

    /// The secret with which to connect to these addresses; `None` for a cluster without one.
    pub(crate) fn secret(&self, addrs: &[Multiaddr]) -> Result<Option<ClusterSecret>, SecretError> {
        match (self.insecure, &self.secret, &self.secret_file) {
            (true, ..) => Ok(None),
            (false, Some(secret), _) => Ok(Some(secret.clone())),
            (false, None, Some(path)) => Ok(Some(ClusterSecret::read(path)?)),
            (false, None, None) => Ok(Some(defaults::for_connecting(addrs)?)),
        }
    }
}

/// A client's handle on a cluster. Clones share one client. The client disconnects, and an embedded cluster shuts down,
/// when the last clone and the last [`Future`] are dropped.
#[doc(alias = "Client")]
#[derive(Clone)]
pub struct Cluster {
    client: ClientHandle,
    /// The client's display name.
    name: Arc<str>,
    /// The default priority of calls.
    priority: i32,
}

/// A weak reference to a [`Cluster`], for values that are stored in the client itself.
#[derive(Clone, Debug)]
pub struct WeakCluster {
    client: Weak<JobClient>,
    name: Arc<str>,
    priority: i32,
}

impl WeakCluster {
    /// The cluster, or `None` if its client has ended.
    pub fn upgrade(&self) -> Option<Cluster> {
        self.client.upgrade().map(|client| Cluster {
            client: client.into(),
            name: Arc::clone(&self.name),
            priority: self.priority,
        })
    }
}

impl GraphClient for Cluster {
    fn submit_graph<T>(
        &self,
        graph: Graph,
        wanted: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Vec<Future<T>>, ClientError> {
        self.submit_unchecked_graph(graph, wanted.into_iter().map(Into::into).collect())
    }
}

impl Cluster {
    #[cfg(test)]
    pub(crate) fn of(client: Arc<JobClient>) -> Cluster {
        Cluster { client: client.into(), name: "client".into(), priority: 0 }
    }

    /// A handle on a node's client, for the tasks and actors of that node.
    pub(crate) fn of_node(client: Arc<JobClient>, name: String, priority: i32) -> Cluster {
        Cluster { client: client.into(), name: name.into(), priority }
    }

    /// Connects to the cluster of the node at `addr`, such as `/ip4/10.12.0.10/tcp/8786`, `10.12.0.10:8786` or
    /// `10.12.0.10`. See [`ClusterSecret::find`] for how the secret is located. A [`Ticket`] string supplies both the
    /// address and the secret, and is accepted wherever a client takes an address as a string.
    pub async fn connect(addr: &str) -> Result<Cluster, ClusterError> {
        Cluster::connect_with(addr, ConnectOptions::default()).await
    }

    /// Like [`Cluster::connect`], with options.
    pub async fn connect_with(addr: &str, options: ConnectOptions) -> Result<Cluster, ClusterError> {
        let (addrs, options) = options.resolve_address(addr)?;
        Cluster::connect_any(&addrs, options).await
    }

    /// Like [`Cluster::connect_with`], with the first of these addresses that answers.
    pub async fn connect_any(addrs: &[Multiaddr], options: ConnectOptions) -> Result<Cluster, ClusterError> {
        Cluster::connect_boxed(addrs, options).await
    }

    /// The implementation of [`Cluster::connect_any`], boxed so that it is not compiled again in the calling crate.
    /// Other methods of this crate are split for the same reason.
    #[inline(never)]
    fn connect_boxed(addrs: &[Multiaddr], options: ConnectOptions) -> BoxFuture<'_, Result<Cluster, ClusterError>> {
        Box::pin(Cluster::connect_inner(addrs, options))
    }

    async fn connect_inner(addrs: &[Multiaddr], options: ConnectOptions) -> Result<Cluster, ClusterError> {
        if addrs.is_empty() {
            return Err(ClusterError::NoAddress);
        }
        let secret = options.secret(addrs)?;
        let name = options.name.unwrap_or_else(|| format!("client-{}", std::process::id()));
        Cluster::connect_to(addrs, secret, name, None, options.patience.unwrap_or(RECONNECT_TIMEOUT)).await
    }

    /// Connects over a mesh that the client owns. The mesh and any embedded nodes shut down with the client.
    #[doc(hidden)]
    pub async fn connect_to(
        addrs: &[Multiaddr],
        secret: Option<ClusterSecret>,
        name: String,
        nodes: Option<Box<dyn EmbeddedNodes>>,
        search_timeout: Duration,
    ) -> Result<Cluster, ClusterError> {
        let member = MemberInfo { name: name.clone(), role: Role::Client, room: 0, keeps: false };
        let config = MeshConfig { keypair: None, listen: Vec::new(), secret, member, limits: MeshLimits::default() };
        let (mesh, events) = Mesh::start(config, Arc::new(NoOutputs)).await?;
        match connect(&mesh, MeshOwnership::Owned { events, nodes }, addrs, name.clone(), search_timeout).await {
            Ok(client) => Ok(Cluster { client: client.into(), name: name.into(), priority: 0 }),
            Err(error) => {
                mesh.shutdown().await;
                Err(error)
            }
        }
    }

    /// Submits a call without waiting. If anything fails, the future has the error.
    pub fn submit<R>(&self, call: impl IntoCall<R>) -> Future<R> {
        Future::new(self.submit_parts(call.into_call().into_parts()), self.source())
    }

    /// Submits an input set for [`Call::input_sets`]. Its future has no value, and may only fail. Used by the Python
    /// host.
    #[doc(hidden)]
    pub fn submit_input_set<T>(&self, members: &[Future<T>]) -> Future<T> {
        let submitted = self.client.submit_input_set(members, self.priority);
        if let (Ok(set), Some(listener)) = (&submitted, SubmissionScope::listener()) {
            listener.on_submit_input_set(*set, &members.iter().map(Future::task).collect::<Vec<_>>());
        }
        Future::new(submitted.unwrap_or_else(|error| self.client.fail(error)), self.source())
    }

    /// Like [`submit`](Cluster::submit), and notifies `listener` once when the task finishes, unless the future is
    /// dropped first. Used by the Python host.
    #[doc(hidden)]
    pub fn submit_with_listener<R>(
        &self,
        call: Call<R>,
        listener: Arc<dyn CompletionListener>,
        token: u64,
    ) -> Future<R> {
        let future = self.submit(call);
        self.client.listen(future.task(), listener, token);
        future
    }

    /// Submits a call. This function has no type parameters, so that it is compiled only once.
    fn submit_parts(&self, parts: Result<CallParts, ClientError>) -> TaskId {
        let submitted = match parts {
            Ok(parts) if parts.inputs.iter().any(|input| matches!(input, Input::Delayed(_))) => {
                self.submit_delayed(parts)
            }
            Ok(parts) => Ok(self.submit_in_scope(parts)),
            Err(error) => Err(error),
        };
        submitted.unwrap_or_else(|error| self.client.fail(error))
    }

    /// Submits a call, and tells the listener of the current [`SubmissionScope`].
    fn submit_in_scope(&self, parts: CallParts) -> TaskId {
        let Some(listener) = SubmissionScope::listener() else { return self.client.submit(parts, self.priority) };
        let (label, function) = (parts.label.clone(), parts.def.name);
        let task_of = |input: &Input| if let Input::Future(future) = input { Some(future.task()) } else { None };
        let inputs: Vec<TaskId> = parts.inputs.iter().filter_map(task_of).collect();
        let task = self.client.submit(parts, self.priority);
        listener.on_submit(task, label.as_deref().unwrap_or(function), &inputs);
        task
    }

    /// Submits a call together with the delayed calls among its arguments.
    fn submit_delayed(&self, parts: CallParts) -> Result<TaskId, ClientError> {
        let mut graph = Graph::new();
        let key = graph.add_untyped_delayed(&Delayed::<()>::of_parts(parts))?;
        let tasks = self.client.submit_graph(graph, std::slice::from_ref(&key), self.priority)?;
        tasks.first().copied().ok_or(ClientError::NoSuchKey(key))
    }

    /// Submits many calls, and returns their futures in order. For very many calls prefer
    /// [`submit_all`](Cluster::submit_all), whose backpressure keeps them from piling up in this process.
    #[must_use = "dropping the futures cancels their tasks: hold them, or pass each to `Cluster::fire_and_forget`"]
    pub fn map<R>(&self, calls: impl IntoIterator<Item = Call<R>>) -> Vec<Future<R>> {
        calls.into_iter().map(|call| self.submit(call)).collect()
    }

    /// Submits calls with backpressure: it pauses while more than 65,536 of them are not yet accepted, so an iterator
    /// of millions of calls advances only as fast as the scheduler accepts them. The futures are in call order and
    /// carry any errors. Dropping this future stops submitting and releases the calls submitted so far.
    ///
    /// ```no_run
    /// # use starling_client::{Cluster, ClusterError};
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, square: fn(i64) -> Call<i64>) -> Result<(), ClientError> {
    /// let squares = cluster.submit_all((0..10_000_000).map(square)).await;
    /// println!("{}", squares[17].result().await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn submit_all<R>(&self, calls: impl IntoIterator<Item = Call<R>>) -> Vec<Future<R>> {
        let mut futures = Vec::new();
        for call in calls {
            futures.push(self.submit(call));
            let excess = futures.len().saturating_sub(UNACCEPTED_MAX);
            if excess > 0 && futures.len().is_multiple_of(UNACCEPTED_STEP) {
                // An error is in the future itself.
                let _ = self.client.accepted(futures[excess - 1].task()).await;
            }
        }
        futures
    }

    /// Submits a named graph, which is checked as a whole. Returns futures of the `wanted` outputs, in this order.
    /// Other outputs are dropped when no task needs them any more.
    ///
    /// # Errors
    /// The graph has a cycle, an input or a wanted name is not in the graph, an input has another type than its task
    /// takes, or the cluster does not have one of the functions. In that case nothing was submitted. If `T` is not the
    /// type of an output, its future says so.
    pub fn submit_graph<T: TaskOutput>(
        &self,
        mut graph: Graph,
        wanted: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Vec<Future<T>>, ClientError> {
        let (types, wanted) = (graph.take_types(), Vec::from_iter(wanted.into_iter().map(Into::into)));
        types.check_arguments()?;
        let errors = Vec::from_iter(wanted.iter().map(|name| types.check_read(name, T::TYPE?).err()));
        let checked = |(future, error): (Future<T>, _)| match error {
            Some(error) => future.mistyped(error),
            None => future,
        };
        Ok(self.submit_unchecked_graph(graph, wanted)?.into_iter().zip(errors).map(checked).collect())
    }

    /// As [`Cluster::submit_graph`], for a graph whose types the compiler has checked.
    fn submit_unchecked_graph<T>(&self, graph: Graph, wanted: Vec<String>) -> Result<Vec<Future<T>>, ClientError> {
        let (tasks, indices) = self.submit_named(graph, wanted)?;
        // Each task gets one reference, even if its name is requested several times.
        let futures: Vec<Future<T>> = tasks.into_iter().map(|task| Future::new(task, self.source())).collect();
        Ok(indices.into_iter().filter_map(|index| futures.get(index).cloned()).collect())
    }

    /// Submits a graph. Returns the distinct wanted tasks, and for each wanted name the index of its task.
    fn submit_named(&self, graph: Graph, wanted: Vec<String>) -> Result<(Vec<TaskId>, Vec<usize>), ClientError> {
        let mut names = wanted.clone();
        names.sort_unstable();
        names.dedup();
        let tasks = self.client.submit_graph(graph, &names, self.priority)?;
        Ok((tasks, wanted.iter().filter_map(|name| names.binary_search(name).ok()).collect()))
    }

    /// The state of the cluster as one of its nodes sees it. Any node can be asked, so this works without a scheduler.
    ///
    /// # Errors
    /// The node cannot be joined, or does not answer.
    pub async fn status_of(addr: &str, options: ConnectOptions) -> Result<NodeStatus, ClusterError> {
        Cluster::status_boxed(addr, options).await
    }

    #[inline(never)]
    fn status_boxed(addr: &str, options: ConnectOptions) -> BoxFuture<'_, Result<NodeStatus, ClusterError>> {
        Box::pin(query_node(addr, options, Hello::Status))
    }

    /// The data in the cluster according to one node's registry: data sets with their partitions, holders and sizes,
    /// and other long-lived outputs that are worth fetching. Any node can answer, so this works without a scheduler.
    ///
    /// # Errors
    /// The node cannot be joined, or does not answer.
    pub async fn data_of(addr: &str, options: ConnectOptions) -> Result<DataReport, ClusterError> {
        Cluster::data_boxed(addr, options).await
    }

    #[inline(never)]
    fn data_boxed(addr: &str, options: ConnectOptions) -> BoxFuture<'_, Result<DataReport, ClusterError>> {
        Box::pin(query_node(addr, options, Hello::Data))
    }

    /// The nodes that hold each future's output, and its size in bytes. Futures without an output are omitted.
    pub async fn who_has<'a, T: 'a>(
        &self,
        futures: impl IntoIterator<Item = &'a Future<T>>,
    ) -> Result<Vec<(TaskId, Vec<NodeId>, u64)>, ClientError> {
        let tasks: Vec<TaskId> = futures.into_iter().map(Future::task).collect();
        let holders = self.client.who_has(&tasks).await?;
        let workers = self.client.workers();
        let nodes_of = |holders: Vec<WorkerId>| {
            holders.iter().filter_map(|holder| workers.get(holder)).map(|info| info.node).collect()
        };
        Ok(holders.into_iter().map(|(task, holders, nbytes)| (task, nodes_of(holders), nbytes)).collect())
    }

    /// The tasks of these futures, and all that they depend on. Waits until the scheduler has accepted them. Used by
    /// the Python host.
    #[doc(hidden)]
    pub async fn ancestors<T>(&self, futures: &[Future<T>]) -> Vec<Ancestor> {
        let tasks: Vec<TaskId> = futures.iter().map(Future::task).filter(|task| task.job == self.job()).collect();
        for task in &tasks {
            // An error is in the future itself.
            let _ = self.client.accepted(*task).await;
        }
        self.client.ancestors(&tasks)
    }

    /// Cancels tasks, and every task that needs one of them, as [`Future::cancel`] does. Does not wait.
    pub fn cancel<'a, T: 'a>(&self, futures: impl IntoIterator<Item = &'a Future<T>>) {
        let (local, foreign): (Vec<_>, Vec<_>) = futures.into_iter().partition(|future| future.is_of(&*self.client));
        self.client.cancel_tasks(local.iter().map(|future| future.task()));
        foreign.into_iter().for_each(Future::cancel);
    }

    /// Cancels all unfinished tasks of this client. Does not wait, and does not affect later submissions. Does nothing
    /// on a handle from [`Cluster::current`], which other tasks use as well. There, cancel the futures.
    pub fn cancel_all(&self) {
        if self.client.owns_mesh() {
            self.client.cancel_job();
        }
    }

    /// Explains the current state of a task: what it waits for, or which workers are full.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, call: Call<i64>) -> Result<(), ClientError> {
    /// let future = cluster.submit(call.resource("gpu", 1.0));
    /// // task my::train (3141592653.0) could run, but no worker may run it:
    /// //   worker-1: has 0 of the resource gpu, and the task takes 1
    /// println!("{}", cluster.explain(&future).await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of a task that could not be submitted. [`ClientError::ForeignFuture`] if the future belongs to another
    /// client.
    pub async fn explain<T>(&self, future: &Future<T>) -> Result<Explanation, ClientError> {
        self.check_own_futures([future])?;
        self.client.explain(future.task()).await
    }

    /// Like [`Cluster::explain`], for any task of any client.
    pub async fn explain_task(&self, task: TaskId) -> Result<Explanation, ClientError> {
        self.client.explain(task).await
    }

    /// Waits until these futures have outputs, and until `copies` workers hold each of them, or all workers if there
    /// are fewer. Returns the number of new copies. The cluster may drop copies later if memory is short.
    ///
    /// # Errors
    /// The first failure among the futures. [`ClientError::NotDone`] if an output could not be copied.
    pub async fn replicate<'a, T: 'a>(
        &self,
        futures: impl IntoIterator<Item = &'a Future<T>>,
        copies: u32,
    ) -> Result<u64, ClientError> {
        let futures: Vec<&Future<T>> = futures.into_iter().collect();
        self.check_own_futures(futures.iter().copied())?;
        for future in &futures {
            future.wait().await?;
        }
        let tasks: Vec<TaskId> = futures.iter().map(|future| future.task()).collect();
        self.client.replicate(&tasks, copies).await
    }

    /// Moves outputs from full workers to empty ones, and returns the number of moved outputs.
    ///
    /// # Errors
    /// [`ClientError::NotDone`] if an output could not be moved.
    pub async fn rebalance(&self) -> Result<u64, ClientError> {
        self.client.rebalance().await
    }

    /// Retires workers gracefully, each given by name or node id prefix. Outputs that only they hold are moved to other
    /// workers, their tasks finish, and then they stop. Waits for that, and returns the number of moved outputs.
    ///
    /// A voter first hands its vote to another node. If there is none, the voters shrink.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::ClientError;
    /// # async fn run(cluster: Cluster) -> Result<(), ClientError> {
    /// let moved = cluster.retire_workers(["rack1-a", "9f3c"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::NoSuchWorker`] or [`ClientError::AmbiguousWorker`] if a name fits no worker or several. Then
    /// nothing was done. [`ClientError::NotDone`] if a worker could not leave, or the cluster needs its vote.
    pub async fn retire_workers(
        &self,
        workers: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<u64, ClientError> {
        let names: Vec<String> = workers.into_iter().map(Into::into).collect();
        self.retire_with_votes(names).await
    }

    fn check_own_futures<'a, T: 'a>(
        &self,
        futures: impl IntoIterator<Item = &'a Future<T>>,
    ) -> Result<(), ClientError> {
        match futures.into_iter().find(|future| !future.is_of(&*self.client)) {
            Some(foreign) => Err(ClientError::ForeignFuture(foreign.task())),
            None => Ok(()),
        }
    }

    fn source(&self) -> Arc<dyn ResultSource> {
        self.client.shared()
    }

    /// Returns the client's extension of type `T`, creating it with `make` on first use. Collections store per-client
    /// state here. The value must not hold a [`Cluster`], which would be a reference cycle: use [`Cluster::downgrade`].
    pub fn extension<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Arc<T> {
        self.client.slots().get_or_init(make)
    }

    /// A handle that does not keep the client alive.
    pub fn downgrade(&self) -> WeakCluster {
        WeakCluster {
            client: Arc::downgrade(&self.client.shared()),
            name: Arc::clone(&self.name),
            priority: self.priority,
        }
    }

    /// The data that each worker has announced about itself.
    pub fn worker_infos(&self) -> Vec<WorkerInfo> {
        self.client.workers().into_values().collect()
    }

    /// Like [`Cluster::worker_infos`], for callers that need every worker. While the cluster has no scheduler, and
    /// until its workers have registered at the next one, this waits, as tasks do. Empty if the cluster has no workers.
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler is found within [`ConnectOptions::patience`].
    pub async fn settled_workers(&self) -> Result<Vec<WorkerInfo>, ClientError> {
        Ok(self.client.settled_workers().await?.into_values().collect())
    }

    /// The number of workers.
    pub fn workers(&self) -> usize {
        self.client.workers().len()
    }

    /// The total number of worker threads.
    pub fn nthreads(&self) -> u32 {
        self.client.workers().values().map(|info| info.nthreads).sum()
    }

    /// The smallest amount of memory, in bytes, that a worker has for each of its threads. `None` if no worker has a
    /// limit.
    pub fn memory_per_thread(&self) -> Option<u64> {
        let workers = self.client.workers();
        let limited = workers.values().filter(|info| info.memory_limit > 0);
        limited.map(|info| info.memory_limit / u64::from(info.nthreads.max(1))).min()
    }

    /// Waits until the cluster has at least `workers` workers.
    pub async fn wait_for_workers(&self, workers: usize) -> Result<(), ClientError> {
        self.client.wait_for_workers(workers).await
    }

    /// The last known leader.
    #[doc(hidden)]
    pub fn leader(&self) -> Option<NodeId> {
        self.route()?.leaders.known().map(|(_, node)| node)
    }

    /// The client's route to the leader. `None` before the client is connected.
    pub(crate) fn route(&self) -> Option<LeaderRoute> {
        self.client.route()
    }

    /// The nodes of an embedded cluster. The client only keeps them alive.
    #[doc(hidden)]
    pub fn embedded(&self) -> Option<&dyn EmbeddedNodes> {
        self.client.embedded()
    }

    /// The client's handle on remote actors. It finds actors and sends to them, and hosts none.
    pub fn actors(&self) -> &Actors {
        self.client.actors()
    }

    /// The address of the actor that holds a name, on whatever node it is: [`Actors::lookup`].
    ///
    /// # Errors
    /// See [`Actors::lookup`].
    pub async fn actor<A: actix::Actor>(&self, name: impl Into<String>) -> Result<RemoteAddr<A>, RemoteError> {
        self.actors().lookup(name).await
    }

    /// Issues and revokes this cluster's tickets, and rotates its secret.
    pub fn access_control(&self) -> AccessControl {
        AccessControl::of(self.mesh())
    }

    /// The client's handle on the mesh.
    #[doc(hidden)]
    pub fn mesh(&self) -> &Mesh {
        self.client.mesh()
    }

    /// Sends the cluster's warnings to `listener` instead of the log. It must not block, and returns false if it could
    /// not show the warning.
    #[doc(hidden)]
    pub fn listen_for_warnings(&self, listener: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.client.listen_for_warnings(Box::new(listener));
    }

    /// Disconnects, after the cluster has accepted all [fire-and-forget](Cluster::fire_and_forget) tasks, and the
    /// nodes of actors have all tells. Remaining futures fail from then on, and an embedded cluster shuts down. Does nothing on a handle from
    /// [`Cluster::current`], which belongs to the node.
    #[doc(alias = "close")]
    pub async fn shutdown(self) {
        self.shutdown_boxed().await;
    }

    #[inline(never)]
    fn shutdown_boxed(self) -> BoxFuture<'static, ()> {
        Box::pin(self.leave())
    }

    async fn leave(self) {
        if !self.client.owns_mesh() {
            return;
        }
        self.client.hand_over_tasks().await;
        self.client.fail_all("the client was shut down");
        self.actors().deliver_outgoing().await;
        self.actors().close();
        self.client.mesh().shutdown().await;
        if let Some(nodes) = self.embedded() {
            nodes.leave().await;
        }
    }
}

/// Sends a node a request that it can answer without a scheduler.
async fn query_node<T: DeserializeOwned>(addr: &str, options: ConnectOptions, hello: Hello) -> Result<T, ClusterError> {
    let (addrs, options) = options.resolve_address(addr)?;
    let JoinedMesh { mesh, node, .. } = join_mesh(&addrs, options.secret(&addrs)?, "status").await?;
    let reply = question::ask(&mesh, node, &hello).await;
    mesh.shutdown().await;
    Ok(reply?)
}
