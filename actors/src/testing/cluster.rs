//! A cluster in one process, whose nodes a test can isolate, kill and restart.

use std::fmt;
use std::panic::resume_unwind;
use std::time::Duration;

use futures::future::join_all;
use starling_runtime::mesh::{Multiaddr, Protocol};
use starling_runtime::secret::ClusterSecret;
use tempfile::TempDir;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::TestClusterError;
use super::test_node::{NodeSetup, Stop, TestNode};
use crate::data_dir::DataDir;
use crate::node::Node;
use crate::node_config::{MeshOptions, NodeConfig, NodeRole};

/// The longest wait for a state of the cluster. Elections take seconds, but tests share their machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The default number of a node's threads for tasks.
const TASK_THREADS: u32 = 2;

/// Real nodes in this process, which talk through sockets on loopback. They are numbered from 0, and are *connected*
/// while they run and are not isolated. Dropping the cluster kills them, and deletes their temporary directories.
///
/// The nodes run in real time, on runtimes of their own, so do not pause the test's clock. Methods that take an index
/// panic if the cluster has no such node.
pub struct TestCluster {
    nodes: Vec<TestNode>,
    secret: ClusterSecret,
    directory: TempDir,
}

impl TestCluster {
    /// Starts `count` nodes with the default [`NodeSetup`], and [waits until they are ready](Self::wait_until_ready).
    /// A cluster needs three to survive the loss of any one.
    ///
    /// # Errors
    /// A node has not started, or has not become ready.
    pub async fn start(count: usize) -> Result<TestCluster, TestClusterError> {
        TestCluster::start_with(count, |_, setup| setup).await
    }

    /// As [`start`](Self::start). `configure` gets the index and the default setup of each node, and returns its setup.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_with(
        count: usize,
        mut configure: impl FnMut(usize, NodeSetup) -> NodeSetup,
    ) -> Result<TestCluster, TestClusterError> {
        let directory = tempfile::Builder::new().prefix("starling-test-").tempdir()?;
        let mut cluster = TestCluster { nodes: Vec::new(), secret: ClusterSecret::generate(), directory };
        for index in 0..count {
            cluster.add_node(|setup| configure(index, setup)).await?;
        }
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// Starts one more node, and returns its index. `configure` gets the default setup.
    ///
    /// # Errors
    /// The node has not started, and is not added.
    pub async fn add_node(
        &mut self,
        configure: impl FnOnce(NodeSetup) -> NodeSetup,
    ) -> Result<usize, TestClusterError> {
        let index = self.nodes.len();
        let mut node = TestNode::new(index, configure(self.default_setup(index)));
        Box::pin(node.start(self.connected_addrs())).await?;
        self.nodes.push(node);
        Ok(index)
    }

    /// A running node.
    ///
    /// # Panics
    /// If the node was killed or shut down, and has not been restarted.
    #[track_caller]
    pub fn node(&self, index: usize) -> &Node {
        self.check_index(index);
        let Some(node) = self.nodes[index].node() else { panic!("node {index} is not running: restart it first") };
        node
    }

    /// The indexes of the nodes that run and are not isolated.
    pub fn connected(&self) -> Vec<usize> {
        self.connected_nodes().map(|(index, _)| index).collect()
    }

    /// Cuts all traffic between a node and all other nodes and clients, as a pulled cable does. The node keeps running.
    /// Nobody is told, so both sides notice only by their timeouts. Sockets of your own code are not affected.
    #[track_caller]
    pub fn isolate(&self, index: usize) {
        self.check_index(index);
        self.nodes[index].switch.isolate();
    }

    /// Ends a node's isolation. [`wait_until_ready`](Self::wait_until_ready) waits until it has rejoined.
    #[track_caller]
    pub fn heal(&self, index: usize) {
        self.check_index(index);
        self.nodes[index].switch.heal();
    }

    /// Stops a node as if its process had been killed: it sends nothing more, hands nothing over, and its connections
    /// close. To lose its whole machine, [`isolate`](Self::isolate) it first. Does nothing if it is not running.
    ///
    /// Threads cannot be killed, so a task or a handler that blocks its thread runs on, and destructors run.
    pub async fn kill(&mut self, index: usize) {
        self.stop(index, Stop::Kill).await;
    }

    /// Stops a node gracefully, by [`Node::shutdown`]. Does nothing if it is not running.
    pub async fn shutdown(&mut self, index: usize) {
        self.stop(index, Stop::Shutdown).await;
    }

    /// Starts a node again with its setup and its data directory, and on its port if that is still free. A running node
    /// is killed first, and an isolated one is healed.
    ///
    /// # Errors
    /// The node has not started.
    pub async fn restart(&mut self, index: usize) -> Result<(), TestClusterError> {
        self.restart_with(index, |setup| setup).await
    }

    /// As [`restart`](Self::restart). `configure` gets the node's last setup, and returns the one that it has from now
    /// on.
    ///
    /// # Errors
    /// The node has not started.
    pub async fn restart_with(
        &mut self,
        index: usize,
        configure: impl FnOnce(NodeSetup) -> NodeSetup,
    ) -> Result<(), TestClusterError> {
        self.kill(index).await;
        self.nodes[index].configure(configure);
        let peers = self.connected_addrs();
        Box::pin(self.nodes[index].start(peers)).await
    }

    /// Kills all nodes at once, as a power cut does, restarts them, and waits until they are ready.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn restart_all(&mut self) -> Result<(), TestClusterError> {
        let can_resume: Vec<bool> = self.nodes.iter().map(TestNode::can_resume).collect();
        let stops: Vec<_> = self.nodes.iter_mut().filter_map(|node| node.prepare_stop(Stop::Kill)).collect();
        join_all(stops.into_iter().map(run_blocking)).await;
        // Voters start together, since each waits for a majority.
        let resuming =
            self.nodes.iter_mut().zip(can_resume).filter_map(|(node, can_resume)| can_resume.then_some(node));
        let starts: Vec<_> = resuming.map(|node| Box::pin(node.start(Vec::new()))).collect();
        join_all(starts).await.into_iter().collect::<Result<(), _>>()?;
        for index in 0..self.nodes.len() {
            if self.nodes[index].node().is_none() {
                self.restart(index).await?;
            }
        }
        self.wait_until_ready().await
    }

    /// The index of the leader, if it is connected, has a quorum, and all connected nodes follow it.
    pub fn leader(&self) -> Option<usize> {
        let (index, leader) = self.connected_nodes().find(|(_, node)| is_leading(node))?;
        self.connected_nodes().all(|(_, node)| node.status().leader == Some(leader.id())).then_some(index)
    }

    /// Waits until there is a [`leader`](Self::leader), and returns its index. After the leader was isolated or killed,
    /// that is its successor.
    ///
    /// # Errors
    /// There is none after two minutes.
    pub async fn wait_for_leader(&self) -> Result<usize, TestClusterError> {
        wait_for(|| self.require_leader()).await
    }

    /// Waits until the connected nodes know each other, follow one leader, and are [ready](Node::check_ready). Nodes of
    /// which none may lead need only know each other.
    ///
    /// # Errors
    /// They are not ready after two minutes.
    pub async fn wait_until_ready(&self) -> Result<(), TestClusterError> {
        wait_for(|| self.check_ready()).await
    }

    fn require_leader(&self) -> Result<usize, String> {
        self.leader().ok_or_else(|| format!("the connected nodes {:?} have no common leader", self.connected()))
    }

    fn check_ready(&self) -> Result<(), String> {
        for (index, node) in self.connected_nodes() {
            let unknown = self.connected_nodes().find(|(_, other)| node.mesh().member(other.id()).is_none());
            if let Some((other, _)) = unknown {
                return Err(format!("node {index} does not know node {other}"));
            }
        }
        if !self.connected_nodes().any(|(_, node)| node.role().may_lead()) {
            return Ok(());
        }
        self.check_voters(self.require_leader()?)?;
        for (index, node) in self.connected_nodes() {
            node.check_ready().map_err(|reason| format!("node {index} is not ready ({reason})"))?;
        }
        Ok(())
    }

    /// A node may count as ready while another one lags, and get its vote only afterwards. A test that killed the leader
    /// in between would lose the only voter.
    fn check_voters(&self, leader: usize) -> Result<(), String> {
        let candidates = self.connected_nodes().filter(|(index, _)| self.nodes[*index].can_resume()).count();
        let possible = candidates.min(self.nodes[leader].voters_max());
        let voters = self.node(leader).status().quorum.map_or(0, |quorum| quorum.voters.len());
        // Voters are added in pairs.
        if possible >= voters + 2 {
            return Err(format!("only {voters} of {possible} nodes vote"));
        }
        Ok(())
    }

    fn default_setup(&self, index: usize) -> NodeSetup {
        let name = format!("node-{index}");
        let config = NodeConfig {
            listen: vec![Multiaddr::from(std::net::Ipv4Addr::LOCALHOST).with(Protocol::Tcp(0))],
            secret: Some(self.secret.clone()),
            nthreads: TASK_THREADS,
            data_dir: Some(DataDir::At(self.directory.path().join(&name))),
            name,
            ..NodeConfig::new(NodeRole::Auto)
        };
        NodeSetup { config, options: MeshOptions::default() }
    }

    async fn stop(&mut self, index: usize, stop: Stop) {
        self.check_index(index);
        if let Some(stop_node) = self.nodes[index].prepare_stop(stop) {
            run_blocking(stop_node).await;
        }
    }

    fn connected_nodes(&self) -> impl Iterator<Item = (usize, &Node)> {
        let reachable = self.nodes.iter().enumerate().filter(|(_, node)| !node.switch.is_isolated());
        reachable.filter_map(|(index, node)| Some((index, node.node()?)))
    }

    fn connected_addrs(&self) -> Vec<Multiaddr> {
        self.connected_nodes().flat_map(|(_, node)| node.listen_addrs()).collect()
    }

    #[track_caller]
    fn check_index(&self, index: usize) {
        let count = self.nodes.len();
        assert!(index < count, "there is no node {index}: the cluster has {count} nodes, numbered from 0");
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut cluster = f.debug_struct("TestCluster");
        cluster.field("nodes", &self.nodes.len()).field("connected", &self.connected()).finish_non_exhaustive()
    }
}

impl Drop for TestCluster {
    /// Waits for the nodes, so that none writes to its directory once that is deleted.
    fn drop(&mut self) {
        let stops: Vec<_> = self.nodes.iter_mut().filter_map(|node| node.prepare_stop(Stop::Kill)).collect();
        // This thread may belong to a runtime, which forbids blocking on another one.
        let threads: Vec<_> = stops.into_iter().map(std::thread::spawn).collect();
        for thread in threads {
            // A panic has been printed, and a second one here could abort the test.
            drop(thread.join());
        }
    }
}

fn is_leading(node: &Node) -> bool {
    let status = node.status();
    status.leader == Some(node.id()) && status.quorum.is_some_and(|quorum| quorum.has_quorum)
}

async fn run_blocking(function: impl FnOnce() + Send + 'static) {
    if let Err(error) = spawn_blocking(function).await
        && error.is_panic()
    {
        resume_unwind(error.into_panic());
    }
}

/// Polls until `check` succeeds. Its error says what is missing.
async fn wait_for<T>(check: impl Fn() -> Result<T, String>) -> Result<T, TestClusterError> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match check() {
            Ok(value) => return Ok(value),
            Err(problem) if Instant::now() >= deadline => {
                return Err(TestClusterError::Timeout { waited: WAIT_TIMEOUT, problem });
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
