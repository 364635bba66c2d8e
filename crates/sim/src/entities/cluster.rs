//! The simulated nodes. Some may vote, and the others only host entities.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_entities::embed::{EntityService, ServiceConfig};
use starling_quorum::{Quorum, QuorumConfig, Rank};
use tokio::time::sleep;

use super::environment::{Connections, Process, SimEnvironment};
use super::history::History;
use super::probes::{MineSite, program};
use super::storage::SimTable;
use crate::election::cluster::raft_timeouts;
use crate::election::disk::SimDisk;
use crate::election::net::{NetworkPort, SimNetwork};
use crate::rng::Rng;

/// A node, running or not.
pub(super) struct SimNode {
    pub(super) id: NodeId,
    pub(super) may_vote: bool,
    /// True if it runs the new program.
    pub(super) is_upgraded: bool,
    pub(super) disk: SimDisk,
    pub(super) table: SimTable,
    skew_ms: u64,
    incarnation: u64,
    pub(super) running: Option<RunningNode>,
}

pub(super) struct RunningNode {
    pub(super) process: Arc<Process>,
    pub(super) service: EntityService,
    pub(super) quorum: Option<Quorum>,
    site_service: Arc<Mutex<Option<EntityService>>>,
}

impl RunningNode {
    pub(super) fn kill(&self) {
        self.process.kill();
        self.service.close();
        self.site_service.lock().take();
    }
}

pub(super) struct EntityCluster {
    pub(super) net: SimNetwork,
    pub(super) connections: Connections,
    pub(super) nodes: Vec<SimNode>,
    /// The number of tables that removed nodes have got from a leader.
    pub(super) transfers: u64,
    rng: Rng,
    last_id: u8,
    is_fencing: bool,
}

impl EntityCluster {
    pub(super) fn new(rng: &mut Rng, is_fencing: bool) -> EntityCluster {
        let (delay_ms, drop_permille) = (*rng.pick(&[3, 20, 60]).unwrap_or(&3), *rng.pick(&[0, 20]).unwrap_or(&0));
        let net = SimNetwork::new(Rng::new(rng.bits()), delay_ms, drop_permille, drop_permille);
        let (candidates, services) = (*rng.pick(&[1, 3, 3, 3, 4]).unwrap_or(&3), rng.between(1, 2));
        let connections = Connections::new(net.clone(), Rng::new(rng.bits()), delay_ms);
        let mut cluster = EntityCluster {
            connections,
            net,
            nodes: Vec::new(),
            rng: Rng::new(rng.bits()),
            last_id: 0,
            transfers: 0,
            is_fencing,
        };
        (0..candidates + services).for_each(|number| _ = cluster.add_node(number < candidates));
        cluster
    }

    /// Adds a stopped node with an empty disk, and returns its number.
    pub(super) fn add_node(&mut self, may_vote: bool) -> usize {
        self.last_id += 1;
        self.nodes.push(SimNode {
            id: NodeId([self.last_id; 32]),
            may_vote,
            is_upgraded: false,
            disk: SimDisk::default(),
            table: SimTable::default(),
            skew_ms: self.rng.below(2_000),
            incarnation: 0,
            running: None,
        });
        self.nodes.len() - 1
    }

    /// Kills a node, and drops its disk. Later nodes get lower numbers.
    pub(super) async fn remove_node(&mut self, number: usize) {
        self.crash(number).await;
        let node = self.nodes.remove(number);
        self.connections.reset(node.id);
        self.transfers += node.table.transfers();
    }

    /// Starts a node on its disk.
    pub(super) async fn start(&mut self, number: usize, history: &Arc<Mutex<History>>) -> Result<&RunningNode, String> {
        let node = &mut self.nodes[number];
        node.incarnation += 1;
        let mut quorum = None;
        if node.may_vote {
            let config = QuorumConfig {
                voters_max: 3,
                timeouts: raft_timeouts(),
                // Members that were down then need the leader's table.
                log_bytes_max: 10_000,
                table: Some(Arc::new(node.table.open())),
                ..QuorumConfig::new(node.id)
            };
            let port = NetworkPort { net: self.net.clone(), node: node.id, incarnation: node.incarnation };
            let started = Quorum::start_on(config, Arc::new(port), Box::new(node.disk.mount())).await;
            let started = started.map_err(|error| format!("node {} does not start: {error}", node.id))?;
            self.net.attach(node.id, node.incarnation, started.clone());
            quorum = Some(started);
        }
        let running = self.start_process(number, quorum, history);
        let node = &mut self.nodes[number];
        self.connections.listen(node.id, running.service.clone(), running.quorum.clone());
        Ok(node.running.insert(running))
    }

    /// Starts a process with the identity of a node. It opens connections, but accepts none yet.
    pub(super) fn start_process(
        &self,
        number: usize,
        quorum: Option<Quorum>,
        history: &Arc<Mutex<History>>,
    ) -> RunningNode {
        let node = &self.nodes[number];
        let (process, connections) = (Process::start(), self.connections.clone());
        let environment =
            SimEnvironment { node: node.id, process: Arc::clone(&process), connections, skew_ms: node.skew_ms };
        let config = ServiceConfig {
            quorum: quorum.clone(),
            is_fencing: self.is_fencing,
            ..ServiceConfig::new(program(node.is_upgraded))
        };
        let site_service = Arc::new(Mutex::default());
        config.resources.insert(MineSite { process: Arc::clone(&process), service: Arc::clone(&site_service) });
        config.resources.insert(Arc::clone(history));
        config.resources.insert(self.connections.clock);
        let service = EntityService::start(Box::new(environment), config);
        *site_service.lock() = Some(service.clone());
        RunningNode { process, service, quorum, site_service }
    }

    /// Kills a node, which loses its memory.
    pub(super) async fn crash(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        let Some(running) = node.running.take() else { return };
        running.kill();
        node.disk.unmount();
        drop(node.table.open());
        self.net.detach(node.id);
        self.connections.stop_listening(node.id);
        drop(running);
        // Tokio drops aborted tasks only when it next polls them.
        sleep(Duration::from_millis(1)).await;
    }

    /// Reports the running candidates to each quorum, as the mesh does.
    pub(super) fn notify_membership(&self) {
        let quorums = || self.nodes.iter().filter_map(|node| Some((node.id, node.running.as_ref()?.quorum.as_ref()?)));
        for (node, quorum) in quorums() {
            let reachable = quorums().filter(|(other, _)| !self.net.is_cut(node, *other));
            quorum.candidates(reachable.map(|(other, _)| (other, Rank::default())).collect());
        }
    }

    /// Cuts a node off from those for which `is_cut` returns true.
    pub(super) fn isolate(&self, number: usize, mut is_cut: impl FnMut() -> bool) {
        let node = self.nodes[number].id;
        for other in self.nodes.iter().map(|other| other.id).filter(|other| *other != node && is_cut()) {
            self.net.cut(node, other);
            self.net.cut(other, node);
        }
    }
}
