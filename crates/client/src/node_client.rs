//! The client that the tasks and actors of a node share, and [`Cluster::current`], which gives it to a task.

use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_context::NodeResources;
use starling_core::ids::NodeId;
use starling_core::wire::WorkerInfo;
use starling_core::worker::PinChange;
use starling_remote::{Actors, TaskHost};
use starling_runtime::executor::{TaskContext, current_task};
use starling_runtime::mesh::{Mesh, MeshError};
use starling_runtime::slots::Slots;
use starling_runtime::store::{MemoryConfig, Store};
use tokio::runtime::Handle;

use super::allocations::TaskAllocations;
use super::cluster::Cluster;
use super::cluster_error::ClusterError;
use super::connect::{MeshOwnership, RECONNECT_TIMEOUT, open_client};
use super::job::JobClient;
use super::pinning::PinListener;
use starling_link::background::spawn_on;
use starling_link::{Leaders, ServedDashboard};

/// The beginning of the name of the job into which a node's tasks submit.
pub(crate) const NODE_JOB_PREFIX: &str = "tasks on ";

/// The client that the tasks and actors of a node share. It connects when it is used for the first time.
#[doc(hidden)]
pub struct NodeClient {
    mesh: Mesh,
    leaders: Leaders,
    actors: Actors,
    name: String,
    /// Runs the links.
    runtime: Handle,
    memory: MemoryConfig,
    store: Arc<Store>,
    client: Mutex<Option<Arc<JobClient>>>,
    /// Values that the node's tasks share.
    slots: Slots,
    resources: NodeResources,
    /// Set if the node is a worker.
    pub(crate) pin_listener: OnceLock<PinListener>,
    /// Set before the node registers as a worker.
    worker_info: OnceLock<WorkerInfo>,
}

#[doc(hidden)]
impl NodeClient {
    pub fn new(
        mesh: Mesh,
        leaders: Leaders,
        actors: Actors,
        name: String,
        memory: MemoryConfig,
        store: Arc<Store>,
        runtime: Handle,
        resources: NodeResources,
    ) -> NodeClient {
        let (client, slots) = (Mutex::default(), Slots::default());
        let (pin_listener, worker_info) = (OnceLock::new(), OnceLock::new());
        NodeClient {
            mesh,
            leaders,
            actors,
            name,
            runtime,
            memory,
            store,
            client,
            slots,
            resources,
            pin_listener,
            worker_info,
        }
    }

    /// Sets the callback for pin changes by the node's tasks. It must not block.
    pub fn on_pin_change(&self, listener: impl Fn(PinChange) + Send + Sync + 'static) {
        self.pin_listener.get_or_init(|| Arc::new(listener));
    }

    /// Makes the worker's description available to the node's tasks.
    pub fn set_worker_info(&self, info: &WorkerInfo) {
        self.worker_info.get_or_init(|| info.clone());
    }

    fn ownership(&self) -> MeshOwnership {
        MeshOwnership::Shared { has_worker: self.worker_info.get().is_some() }
    }

    /// Returns the client, and connects first if necessary. This blocks, so only the executor's threads may call it.
    pub fn client(&self) -> Result<Arc<JobClient>, ClusterError> {
        let mut connected = self.client.lock();
        if let Some(client) = connected.as_ref().filter(|client| client.is_usable()) {
            return Ok(Arc::clone(client));
        }
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let (mesh, leaders, name) = (self.mesh.clone(), self.leaders.clone(), self.label());
        let (actors, ownership) = (self.actors.clone(), self.ownership());
        spawn_on(&self.runtime, async move {
            // The caller waits for this message.
            let _ = sender
                .send(open_client(&mesh, &leaders, &actors, ownership, String::new(), name, RECONNECT_TIMEOUT).await);
        });
        let client = receiver.recv().map_err(|_| ClusterError::Mesh(MeshError::Closed))??;
        let previous = connected.replace(Arc::clone(&client));
        drop(connected);
        // This may be the last handle on the lost client. Dropping it may run code that asks for the node's client.
        drop(previous);
        Ok(client)
    }

    /// A handle on the client, for callers outside of tasks.
    #[inline(never)]
    pub fn cluster(self: &Arc<NodeClient>) -> BoxFuture<'_, Result<Cluster, ClusterError>> {
        Box::pin(self.connected())
    }

    async fn connected(self: &Arc<NodeClient>) -> Result<Cluster, ClusterError> {
        let node_client = Arc::clone(self);
        let connecting = self.runtime.spawn_blocking(move || node_client.client());
        let client = connecting.await.unwrap_or(Err(ClusterError::Mesh(MeshError::Closed)))?;
        Ok(Cluster::of_node(client, self.label(), 0))
    }

    pub fn actors(&self) -> &Actors {
        &self.actors
    }

    /// The node's dashboard, once it has one.
    pub fn dashboard(&self) -> Arc<OnceLock<ServedDashboard>> {
        self.slots.get_or_init(OnceLock::new)
    }

    /// The values that the program has given to the node.
    pub fn resources(&self) -> &NodeResources {
        &self.resources
    }

    /// The cores and devices of the node's tasks.
    pub fn allocations(&self) -> Arc<TaskAllocations> {
        self.slots.get_or_init(TaskAllocations::default)
    }

    /// The client's display name.
    pub(crate) fn label(&self) -> String {
        format!("{NODE_JOB_PREFIX}{}", self.name)
    }

    /// The node's display name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// The node on which the current task runs.
#[derive(Clone)]
pub struct CurrentNode(pub(crate) Arc<NodeClient>);

impl CurrentNode {
    /// The node whose task runs on this thread. `None` on threads that are not the executor's.
    pub fn get() -> Option<CurrentNode> {
        CurrentNode::of(current_task()?)
    }

    fn of(context: TaskContext) -> Option<CurrentNode> {
        let host = context.extension?.downcast::<TaskHost>().ok()?;
        Arc::clone(&host.owner).downcast().ok().map(CurrentNode)
    }

    pub(crate) fn client(&self) -> Result<Arc<JobClient>, ClusterError> {
        self.0.client()
    }

    /// Like [`Cluster::current`], on any thread that may block.
    #[doc(hidden)]
    pub fn cluster(&self) -> Result<Cluster, ClusterError> {
        Ok(Cluster::of_node(self.client()?, self.0.label(), 0))
    }

    /// Connects a separate, short-lived client. Unlike the shared client, it disconnects when its last handle is
    /// dropped.
    #[doc(hidden)]
    #[inline(never)]
    pub fn connect_apart(&self) -> BoxFuture<'_, Result<Cluster, ClusterError>> {
        Box::pin(async move {
            let NodeClient { mesh, leaders, actors, .. } = &*self.0;
            let client = open_client(
                mesh,
                leaders,
                actors,
                self.0.ownership(),
                String::new(),
                self.0.label(),
                RECONNECT_TIMEOUT,
            )
            .await?;
            Ok(Cluster::of_node(client, self.0.label(), 0))
        })
    }

    /// The node's id.
    pub fn node(&self) -> NodeId {
        self.0.mesh.node()
    }

    /// The node's display name.
    #[doc(hidden)]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The node's remote actors.
    #[doc(hidden)]
    pub fn actors(&self) -> &Actors {
        &self.0.actors
    }

    /// The description of the node's worker. `None` if the node runs no tasks.
    #[doc(hidden)]
    pub fn worker_info(&self) -> Option<&WorkerInfo> {
        self.0.worker_info.get()
    }

    /// The node's handle on the mesh.
    #[doc(hidden)]
    pub fn mesh(&self) -> &Mesh {
        &self.0.mesh
    }

    /// The node's memory limit, and its thresholds.
    pub fn memory(&self) -> &MemoryConfig {
        &self.0.memory
    }

    /// The node's store. It holds outputs, and temporary data that does not fit into memory.
    pub fn store(&self) -> &Arc<Store> {
        &self.0.store
    }

    /// The node's value of this type, created by `make` if there is none. The node's tasks share it.
    pub fn extension<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Arc<T> {
        self.0.slots.get_or_init(make)
    }
}

impl Cluster {
    /// The cluster that runs the current task, for tasks that submit others. The first call on each node connects, and
    /// later ones are cheap. Calls without a priority get the current task's priority plus one, so that work that has
    /// begun goes before new work.
    ///
    /// An `async` task awaits the futures. A synchronous task must wait with `starling::block_on`, which releases its
    /// slot while it waits. Blocking in any other way may leave no slot for the awaited tasks, and deadlock.
    ///
    /// ```
    /// use starling_client::{Cluster, ClusterError};
    /// assert!(matches!(Cluster::current(), Err(ClusterError::NotInTask)));
    /// ```
    ///
    /// # Errors
    /// [`ClusterError::NotInTask`] outside of a task, and on threads that a task has started. There, use a clone of the
    /// task's handle. Otherwise an error of connecting.
    #[doc(alias("get_client", "worker_client"))]
    pub fn current() -> Result<Cluster, ClusterError> {
        let context = current_task().ok_or(ClusterError::NotInTask)?;
        let priority = context.user_priority.saturating_add(1);
        let node = CurrentNode::of(context).ok_or(ClusterError::NotInTask)?;
        Ok(Cluster::of_node(node.client()?, node.0.label(), priority))
    }
}
