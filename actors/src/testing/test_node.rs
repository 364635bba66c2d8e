//! One node of a test cluster, across its restarts.
//!
//! Each run has a tokio runtime of its own, which stands for its process. A kill therefore ends all of the node's
//! tasks, and failure detection does not exempt the node as a sibling of the others.

use std::io;
use std::panic::resume_unwind;
use std::time::Duration;

use starling_client::NodeError;
use starling_runtime::mesh::{MeshError, Multiaddr, NetworkSwitch};
use tokio::runtime::{Builder, Handle, Runtime};

use super::TestClusterError;
use crate::node::Node;
use crate::node_config::{MeshOptions, NodeConfig};

/// The number of threads of a node's runtime.
const RUNTIME_THREADS: usize = 2;
/// The longest wait for the blocking calls of a node that has stopped.
const BLOCKING_CALLS_TIMEOUT: Duration = Duration::from_secs(10);

/// The arguments of [`Node::start_with`] for one node of a [`TestCluster`](super::TestCluster).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeSetup {
    /// By default, the node has the role `Auto`, two threads for tasks, a port on loopback, a temporary data directory
    /// and the cluster's random secret. While `join` is empty, it joins the nodes that are connected when it starts.
    pub config: NodeConfig,
    /// The default options, at first.
    pub options: MeshOptions,
}

pub(super) struct TestNode {
    index: usize,
    setup: NodeSetup,
    pub(super) switch: NetworkSwitch,
    /// The addresses of the last run, unless the setup has asked for others since.
    last_addrs: Option<Vec<Multiaddr>>,
    running: Option<RunningNode>,
}

struct RunningNode {
    node: Node,
    runtime: NodeRuntime,
}

/// How a node stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Kill,
    Shutdown,
}

impl TestNode {
    pub(super) fn new(index: usize, setup: NodeSetup) -> TestNode {
        TestNode { index, setup, switch: NetworkSwitch::default(), last_addrs: None, running: None }
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.running.as_ref().map(|running| &running.node)
    }

    /// True if the node finds its cluster again by its data directory.
    pub(super) fn can_resume(&self) -> bool {
        self.node().map_or(self.setup.config.role, Node::role).may_lead() && self.setup.config.data_dir.is_some()
    }

    pub(super) fn voters_max(&self) -> usize {
        self.setup.config.voters
    }

    pub(super) fn configure(&mut self, configure: impl FnOnce(NodeSetup) -> NodeSetup) {
        let setup = configure(self.setup.clone());
        if setup.config.listen != self.setup.config.listen {
            self.last_addrs = None;
        }
        self.setup = setup;
    }

    /// Starts the node, which must not be running. `peers` are the default of its join addresses.
    pub(super) async fn start(&mut self, peers: Vec<Multiaddr>) -> Result<(), TestClusterError> {
        let mut setup = self.setup.clone();
        if setup.config.join.is_empty() {
            setup.config.join = peers;
        }
        self.switch.heal();
        setup.options.switch = Some(self.switch.clone());
        // A test may take the data directories away.
        setup.options.is_in_memory = true;
        let runtime = NodeRuntime::new(self.index)?;
        let started = runtime.run(start_at_last_addrs(setup, self.last_addrs.clone())).await;
        let node = started.map_err(|error| TestClusterError::Start { index: self.index, source: Box::new(error) })?;
        self.last_addrs = Some(node.listen_addrs());
        self.running = Some(RunningNode { node, runtime });
        Ok(())
    }

    /// Takes the running node. The returned function stops it, and blocks until its port and its files are free.
    pub(super) fn prepare_stop(&mut self, stop: Stop) -> Option<impl FnOnce() + Send + use<>> {
        let RunningNode { node, runtime } = self.running.take()?;
        let switch = self.switch.clone();
        // Nothing that a killed node's destructors send may reach the others.
        let is_muted = stop == Stop::Kill && !switch.is_isolated();
        if is_muted {
            switch.isolate();
        }
        Some(move || {
            match stop {
                Stop::Kill => runtime.handle.block_on(node.crash()),
                Stop::Shutdown => runtime.handle.block_on(node.shutdown()),
            }
            runtime.shut_down();
            if is_muted {
                // The others now see the connections close, as they do when a process ends.
                switch.heal();
            }
        })
    }
}

/// Starts a node at its former addresses, or as configured if another program has taken one of those meanwhile.
async fn start_at_last_addrs(setup: NodeSetup, last_addrs: Option<Vec<Multiaddr>>) -> Result<Node, NodeError> {
    let NodeSetup { config, options } = setup;
    if let Some(listen) = last_addrs {
        match Node::start_with(NodeConfig { listen, ..config.clone() }, options.clone()).await {
            Err(NodeError::Mesh(MeshError::PortInUse { .. })) => {}
            started => return started,
        }
    }
    Node::start_with(config, options).await
}

/// A runtime that may be dropped in asynchronous code.
struct NodeRuntime {
    /// `None` once it is shut down.
    runtime: Option<Runtime>,
    handle: Handle,
}

impl NodeRuntime {
    fn new(index: usize) -> io::Result<NodeRuntime> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(RUNTIME_THREADS).thread_name(format!("test-node-{index}")).enable_all();
        let runtime = builder.build()?;
        Ok(NodeRuntime { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        // The runtime outlives this call, so the task is not cancelled.
        self.handle.spawn(future).await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }

    fn shut_down(mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(BLOCKING_CALLS_TIMEOUT);
        }
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
