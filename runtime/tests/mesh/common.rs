//! Test fixtures: nodes, an in-memory store, and polling helpers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::ids::{JobId, NodeId, TaskId};
use starling_runtime::mesh::{
    BlockStore, Link, MemberInfo, Mesh, MeshConfig, MeshError, MeshEvent, MeshLimits, Multiaddr, Role, identity,
};
use starling_runtime::secret::ClusterSecret;
use starling_runtime::value::Encoded;
use tokio::sync::mpsc;

/// The time after which a wait fails the test.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// A store that is a map.
#[derive(Default)]
pub(crate) struct MapStore {
    pub(crate) blocks: Mutex<BTreeMap<TaskId, Encoded>>,
}

impl BlockStore for MapStore {
    fn get(&self, task: TaskId) -> Option<Encoded> {
        if task.index == 666 {
            panic!("this block's encoding panics");
        }
        self.blocks.lock().unwrap().get(&task).cloned()
    }

    fn put(&self, task: TaskId, value: Encoded) -> Result<(), String> {
        if task.job == JobId(13) {
            return Err("job 13 is not taken".to_owned());
        }
        self.blocks.lock().unwrap().insert(task, value);
        Ok(())
    }
}

pub(crate) fn task(index: u32) -> TaskId {
    TaskId::new(JobId(1), index)
}

pub(crate) fn value(seed: u32, head: usize, buffers: &[usize]) -> Encoded {
    let fill =
        |length: usize| Bytes::from((0..length).map(|at| (at as u32).wrapping_mul(seed | 1) as u8).collect::<Vec<_>>());
    Encoded { head: fill(head), buffers: buffers.iter().map(|&length| fill(length)).collect() }
}

/// An address on loopback that no other test takes, not even while nobody listens there.
pub(crate) fn reserve_addr() -> Multiaddr {
    format!("/ip4/127.0.0.1/tcp/{}", starling_testing::reserve_port()).parse().unwrap()
}

/// The settings of a node. By default it listens on loopback, runs without a secret and is a worker.
pub(crate) struct NodeSetup {
    pub(crate) listen: Vec<Multiaddr>,
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) role: Role,
    pub(crate) keypair: Option<identity::Keypair>,
    pub(crate) limits: MeshLimits,
}

impl Default for NodeSetup {
    fn default() -> NodeSetup {
        NodeSetup {
            listen: vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()],
            secret: None,
            role: Role::Worker,
            keypair: None,
            // Blocks cross the network, as between two hosts.
            limits: MeshLimits { shared_bytes_min: u64::MAX, ..MeshLimits::default() },
        }
    }
}

impl NodeSetup {
    pub(crate) fn scheduler() -> NodeSetup {
        NodeSetup { role: Role::Scheduler, ..NodeSetup::default() }
    }

    pub(crate) fn dial_out_only() -> NodeSetup {
        NodeSetup { listen: Vec::new(), ..NodeSetup::default() }
    }

    pub(crate) fn secret(self, secret: &ClusterSecret) -> NodeSetup {
        NodeSetup { secret: Some(secret.clone()), ..self }
    }

    pub(crate) async fn try_start(self) -> Result<Node, MeshError> {
        let NodeSetup { listen, secret, role, keypair, limits } = self;
        let store = Arc::new(MapStore::default());
        let member = MemberInfo { name: format!("{role:?}"), role, room: 0, keeps: false };
        let config = MeshConfig { keypair, listen, secret, member, limits };
        let (mesh, events) = Mesh::start(config, store.clone()).await?;
        Ok(Node { mesh, events, store })
    }

    pub(crate) async fn start(self) -> Node {
        self.try_start().await.unwrap()
    }
}

pub(crate) struct Node {
    pub(crate) mesh: Mesh,
    pub(crate) events: mpsc::Receiver<MeshEvent>,
    pub(crate) store: Arc<MapStore>,
}

impl Node {
    pub(crate) fn id(&self) -> NodeId {
        self.mesh.node()
    }

    pub(crate) fn addr(&self) -> Multiaddr {
        self.mesh.listen_addrs()[0].clone()
    }

    pub(crate) async fn join(&self, other: &Node) -> NodeId {
        self.mesh.join(&other.addr()).await.unwrap()
    }

    /// Waits for the first event that `pick` maps to `Some`.
    pub(crate) async fn event<T>(&mut self, mut pick: impl FnMut(MeshEvent) -> Option<T>) -> T {
        with_deadline("an event", async {
            loop {
                if let Some(found) = pick(self.events.recv().await.expect("the mesh has ended")) {
                    return found;
                }
            }
        })
        .await
    }

    pub(crate) async fn link(&mut self) -> (Link, Bytes) {
        self.event(|event| match event {
            MeshEvent::Link { link, hello } => Some((link, hello)),
            _ => None,
        })
        .await
    }

    /// Waits until the node knows these members and no others.
    pub(crate) async fn wait_for_members(&self, nodes: &[NodeId]) {
        let mut expected = nodes.to_vec();
        expected.sort_unstable();
        wait_until(&format!("{} members", nodes.len()), || {
            self.mesh.members().iter().map(|member| member.node).collect::<Vec<_>>() == expected
        })
        .await;
    }
}

/// The output of a future. The test fails if there is none in time.
pub(crate) async fn with_deadline<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Waits until a condition holds.
pub(crate) async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    with_deadline(what, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Starts nodes that join the first one, and waits until each knows all.
pub(crate) async fn cluster(setups: Vec<NodeSetup>) -> Vec<Node> {
    let mut nodes = Vec::new();
    for setup in setups {
        nodes.push(setup.start().await);
    }
    for node in &nodes[1..] {
        node.join(&nodes[0]).await;
    }
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        node.wait_for_members(&ids).await;
    }
    nodes
}
