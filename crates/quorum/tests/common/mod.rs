//! A simulated network of in-process nodes, on tokio's paused clock.

#![allow(dead_code, unreachable_pub, reason = "each test file uses a part of it")]
#![allow(clippy::unwrap_used, reason = "all of it is tests")]

pub mod power;
pub mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use starling_core::ids::{JobId, NodeId};
use starling_core::protocol::LedgerEntry;
use starling_quorum::{
    Disk, MemoryDisk, Quorum, QuorumConfig, QuorumError, RaftTimeouts, Rank, Transport, TransportError, View,
};
use tokio::time::{sleep, timeout};

/// The first byte of the requests that protocol 10 accepts.
pub const VERSION_OF_V10: u8 = 2;

/// The number of variants of a request in protocol 15.
const REQUESTS_OF_V15: u8 = 11;
/// The position of a request's variant, after the version and the id of the cluster.
const VARIANT_OFFSET: usize = 17;
/// The variants of the answers that end with the member's protocol since protocol 16.
const ANSWERS_WITH_PROTOCOL: [u8; 3] = [0, 1, 4];

pub fn id(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// A rank by memory size. Nodes with higher numbers are preferred.
pub fn rank(memory_mib: u64) -> Rank {
    Rank { room: memory_mib, ..Rank::default() }
}

pub fn jobs_entry(below: u32) -> LedgerEntry {
    LedgerEntry::JobsBelow(JobId(below))
}

#[derive(Default)]
struct NetworkState {
    nodes: BTreeMap<NodeId, Quorum>,
    /// The pairs of a sender and a receiver between which requests are lost.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    /// The nodes that refuse requests as those of protocol 10 do.
    outdated: BTreeSet<NodeId>,
    /// The nodes that behave as those of protocol 15 do.
    previous_release: BTreeSet<NodeId>,
    /// The size of the requests that each node has got.
    received_bytes: BTreeMap<NodeId, usize>,
    /// The number of those requests.
    received_requests: BTreeMap<NodeId, usize>,
}

#[derive(Clone, Default)]
pub struct Net(Arc<Mutex<NetworkState>>);

struct SimTransport {
    net: Net,
    node: NodeId,
}

impl Transport for SimTransport {
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (net, from) = (self.net.clone(), self.node);
        async move {
            net.traverse_link(from, to).await?;
            let node = net.0.lock().unwrap().nodes.get(&to).cloned();
            let node = node.ok_or_else(|| TransportError("the node is not running".to_owned()))?;
            *net.0.lock().unwrap().received_bytes.entry(to).or_default() += request.len();
            *net.0.lock().unwrap().received_requests.entry(to).or_default() += 1;
            let is_refused = net.0.lock().unwrap().outdated.contains(&to) && request[0] != VERSION_OF_V10;
            let is_previous_release = net.0.lock().unwrap().previous_release.contains(&to);
            let is_refused = is_refused || (is_previous_release && request[VARIANT_OFFSET] >= REQUESTS_OF_V15);
            let mut answer = node.answer(from, if is_refused { Bytes::new() } else { request }).await;
            if is_previous_release && ANSWERS_WITH_PROTOCOL.contains(&answer[0]) {
                answer.truncate(answer.len() - 1);
            }
            net.traverse_link(to, from).await?;
            Ok(answer)
        }
        .boxed()
    }
}

impl Net {
    async fn traverse_link(&self, from: NodeId, to: NodeId) -> Result<(), TransportError> {
        sleep(Duration::from_millis(1)).await;
        if self.0.lock().unwrap().cut_links.contains(&(from, to)) {
            // A lost request gets neither an answer nor an error.
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    pub fn transport(&self, number: u8) -> Arc<dyn Transport> {
        Arc::new(SimTransport { net: self.clone(), node: id(number) })
    }

    pub async fn start(&self, number: u8, disk: Box<dyn Disk>) -> Result<Quorum, QuorumError> {
        self.start_with(config(number), disk).await
    }

    pub async fn start_with(&self, config: QuorumConfig, disk: Box<dyn Disk>) -> Result<Quorum, QuorumError> {
        let (node, transport) = (config.node, Arc::new(SimTransport { net: self.clone(), node: config.node }));
        let quorum = Quorum::start_on(config, transport, disk).await?;
        self.0.lock().unwrap().nodes.insert(node, quorum.clone());
        Ok(quorum)
    }

    /// Makes a node reachable that was started elsewhere.
    pub fn add(&self, number: u8, node: Quorum) {
        self.0.lock().unwrap().nodes.insert(id(number), node);
    }

    pub fn node(&self, number: u8) -> Quorum {
        self.0.lock().unwrap().nodes[&id(number)].clone()
    }

    pub fn all(&self) -> Vec<Quorum> {
        self.0.lock().unwrap().nodes.values().cloned().collect()
    }

    /// Makes the node unreachable and drops it without a shutdown.
    pub fn kill(&self, number: u8) {
        let dead = self.0.lock().unwrap().nodes.remove(&id(number));
        assert!(dead.is_some());
    }

    pub fn cut(&self, from: u8, to: u8) {
        self.0.lock().unwrap().cut_links.insert((id(from), id(to)));
    }

    /// Drops all requests from and to this node.
    pub fn isolate(&self, number: u8) {
        for other in (1..10).filter(|other| *other != number) {
            self.cut(number, other);
            self.cut(other, number);
        }
    }

    /// Sets whether a node simulates protocol 10, and refuses requests of later versions.
    pub fn set_outdated(&self, number: u8, is_outdated: bool) {
        let outdated = &mut self.0.lock().unwrap().outdated;
        if is_outdated {
            outdated.insert(id(number))
        } else {
            outdated.remove(&id(number))
        };
    }

    /// Sets whether a node simulates protocol 15: it refuses the later requests, and does not report its protocol.
    pub fn set_previous_release(&self, number: u8, is_previous_release: bool) {
        let previous_release = &mut self.0.lock().unwrap().previous_release;
        if is_previous_release {
            previous_release.insert(id(number))
        } else {
            previous_release.remove(&id(number))
        };
    }

    /// The size of the requests that a node has got since the last call.
    pub fn take_received_bytes(&self, number: u8) -> usize {
        self.0.lock().unwrap().received_bytes.remove(&id(number)).unwrap_or(0)
    }

    /// The number of requests that a node has got since the last call.
    pub fn take_received_requests(&self, number: u8) -> usize {
        self.0.lock().unwrap().received_requests.remove(&id(number)).unwrap_or(0)
    }

    pub fn heal(&self) {
        self.0.lock().unwrap().cut_links.clear();
    }

    /// Reports all running nodes to each of them as candidates.
    pub fn announce_candidates(&self) {
        let nodes: Vec<NodeId> = self.0.lock().unwrap().nodes.keys().copied().collect();
        self.announce_ranks(nodes.into_iter().map(|node| (node, rank(u64::from(node.0[0])))).collect());
    }

    pub fn announce_ranks(&self, live: Vec<(NodeId, Rank)>) {
        self.all().iter().for_each(|node| node.candidates(live.clone()));
    }

    /// Starts a cluster of the nodes 1 to `count`. All of them vote, and node 1 leads.
    pub async fn cluster(&self, count: u8) {
        for number in 1..=count {
            self.start(number, Box::new(MemoryDisk::new())).await.unwrap();
        }
        self.node(1).bootstrap().await.unwrap();
        self.announce_candidates();
        for number in 1..=count {
            self.wait_for_view(number, |view| view.voters.len() == usize::from(count) && view.learners.is_empty())
                .await;
        }
        // The change of voters has a second step, which no view shows.
        sleep(Duration::from_secs(1)).await;
    }

    /// Waits until the node's view meets the condition.
    pub async fn wait_for_view(&self, number: u8, condition: impl FnMut(&View) -> bool) -> View {
        wait_for_view(&self.node(number), condition).await
    }

    /// The nodes that lead.
    pub fn leaders(&self) -> Vec<Quorum> {
        self.all().into_iter().filter(|node| node.has_leader_lease().is_some()).collect()
    }

    /// Waits until one of these nodes leads, and returns its number.
    pub async fn wait_for_leader(&self, numbers: &[u8]) -> u8 {
        let leads = async {
            loop {
                let leading = numbers.iter().find(|number| self.node(**number).has_leader_lease().is_some());
                match leading {
                    Some(number) => break *number,
                    None => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        timeout(Duration::from_secs(60), leads).await.expect("a leader within a minute")
    }
}

pub fn config(number: u8) -> QuorumConfig {
    QuorumConfig { rank: rank(u64::from(number)), timeouts: RaftTimeouts::default(), ..QuorumConfig::new(id(number)) }
}

pub async fn wait_for_view(node: &Quorum, mut condition: impl FnMut(&View) -> bool) -> View {
    let mut view = node.view();
    let waited = timeout(Duration::from_secs(120), view.wait_for(|view| condition(view))).await;
    match waited {
        Ok(seen) => seen.unwrap().clone(),
        Err(_) => panic!("not within two minutes; the view is {:?}", node.view().borrow()),
    }
}
