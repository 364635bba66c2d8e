//! In-process clusters, like Dask's `LocalCluster`. The nodes shut down with the client.

mod processes;

use std::any::Any;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_client::embed::{Embed, EmbeddedNodes, RECONNECT_TIMEOUT};
use starling_client::{Cluster, ClusterError, LocalOptions, ProcessesError};
use starling_runtime::mesh::parse_addr;
use starling_runtime::secret::ClusterSecret;

use self::processes::WorkerProcesses;
use crate::node::Node;
use crate::node_config::{MeshOptions, NodeConfig, NodeRole};

/// The address on which the nodes of an embedded cluster listen, with a port that the system chooses.
const LOOPBACK: &str = "/ip4/127.0.0.1/tcp/0";

/// The nodes of an embedded cluster.
struct LocalNodes {
    /// The nodes in this process, the scheduler's first.
    nodes: Vec<Node>,
    /// The workers in processes of their own.
    processes: Arc<WorkerProcesses>,
}

impl EmbeddedNodes for LocalNodes {
    fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The workers leave first, so that they do not look for another scheduler.
            self.processes.leave().await;
            for node in self.nodes.iter().rev() {
                node.leave().await;
            }
        })
    }
}

impl Embed<Node> for Cluster {
    #[inline(never)]
    fn start_in_process(options: LocalOptions) -> BoxFuture<'static, Result<Cluster, ClusterError>> {
        Box::pin(start(options, ClusterSecret::generate(), Arc::default()))
    }

    #[inline(never)]
    fn start_processes(workers: usize) -> BoxFuture<'static, Result<Cluster, ProcessesError>> {
        Box::pin(processes::start(workers))
    }

    fn embedded_nodes(&self) -> &[Node] {
        let local = self.embedded().and_then(|nodes| (nodes as &dyn Any).downcast_ref::<LocalNodes>());
        local.map_or(&[], |local| &local.nodes)
    }
}

/// Starts the nodes and connects to them. The caller may add more workers, which have processes of their own, to
/// `processes`.
async fn start(
    options: LocalOptions,
    secret: ClusterSecret,
    processes: Arc<WorkerProcesses>,
) -> Result<Cluster, ClusterError> {
    let secret = Some(secret);
    let loopback = parse_addr(LOOPBACK)?;
    let config = NodeConfig {
        name: "scheduler".into(),
        listen: vec![loopback.clone()],
        secret: secret.clone(),
        tasks_max: options.tasks_max,
        ..NodeConfig::new(NodeRole::Scheduler)
    };
    let scheduler = Node::start_with(config, MeshOptions::default().in_memory()).await?;
    let join = scheduler.listen_addrs();
    let mut nodes = vec![scheduler];
    for number in 0..options.workers {
        let config = NodeConfig {
            name: format!("worker-{number}"),
            listen: vec![loopback.clone()],
            join: join.clone(),
            secret: secret.clone(),
            nthreads: options.nthreads,
            memory: options.memory.clone(),
            resources: options.resources.clone(),
            ..NodeConfig::new(NodeRole::Worker)
        };
        nodes.push(Node::start(config).await?);
    }
    let nodes = Box::new(LocalNodes { nodes, processes });
    let cluster = Cluster::connect_to(&join, secret, "local".into(), Some(nodes), RECONNECT_TIMEOUT).await?;
    cluster.wait_for_workers(options.workers).await?;
    Ok(cluster)
}
