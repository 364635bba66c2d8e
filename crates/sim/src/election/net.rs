//! The simulated network. It delays, drops, duplicates and reorders requests, and supports asymmetric partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use starling_quorum::{Quorum, Transport, TransportError};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::ElectionReport;
use crate::rng::Rng;

/// The network, shared by all nodes.
#[derive(Clone)]
pub(crate) struct SimNetwork(Arc<Mutex<NetworkState>>);

struct NetworkState {
    rng: Rng,
    attached: BTreeMap<NodeId, AttachedNode>,
    /// The cut links, each from its first node to its second.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    delay_ms: u64,
    drop_permille: u64,
    duplicate_permille: u64,
    report: ElectionReport,
}

/// A running node with its in-flight request handlers.
struct AttachedNode {
    incarnation: u64,
    quorum: Quorum,
    handlers: JoinSet<()>,
}

/// The network endpoint of one incarnation of a node.
pub(crate) struct NetworkPort {
    pub(crate) net: SimNetwork,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
}

impl SimNetwork {
    pub(crate) fn new(rng: Rng, delay_ms: u64, drop_permille: u64, duplicate_permille: u64) -> SimNetwork {
        let (attached, cut_links, report) = (BTreeMap::new(), BTreeSet::new(), ElectionReport::default());
        SimNetwork(Arc::new(Mutex::new(NetworkState {
            rng,
            attached,
            cut_links,
            delay_ms,
            drop_permille,
            duplicate_permille,
            report,
        })))
    }

    pub(crate) fn attach(&self, node: NodeId, incarnation: u64, quorum: Quorum) {
        self.state().attached.insert(node, AttachedNode { incarnation, quorum, handlers: JoinSet::new() });
    }

    /// Removes a node and aborts its request handlers.
    pub(crate) fn detach(&self, node: NodeId) {
        let host = self.state().attached.remove(&node);
        drop(host);
    }

    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.state().cut_links.insert((from, to));
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.state().cut_links.contains(&(from, to))
    }

    pub(crate) fn heal(&self) {
        self.state().cut_links.clear();
    }

    /// Stops dropping and duplicating messages, and shortens all delays.
    pub(crate) fn disable_faults(&self) {
        let mut state = self.state();
        (state.drop_permille, state.duplicate_permille, state.delay_ms) = (0, 0, 10);
    }

    /// The number of lost and repeated messages.
    pub(crate) fn report(&self) -> ElectionReport {
        self.state().report.clone()
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock()
    }

    /// Waits for the travel time of a message; forever if it is lost.
    async fn transit(&self, from: NodeId, to: NodeId) {
        let (delay, is_lost) = {
            let mut state = self.state();
            let spike = if state.rng.chance(1) { 10 } else { 1 };
            let delay_ms = state.delay_ms * spike;
            let is_lost = state.rng.below(1_000) < state.drop_permille;
            if is_lost {
                state.report.fault("lost");
            }
            (state.rng.between(1, delay_ms.max(1)), is_lost)
        };
        sleep(Duration::from_millis(delay)).await;
        // A partition also drops in-flight messages.
        if is_lost || self.is_cut(from, to) {
            std::future::pending::<()>().await;
        }
    }

    /// Handles a request on node `to`, in a task that is aborted if the node crashes. `None` if the node is down.
    fn answer(&self, from: NodeId, to: NodeId, request: Bytes) -> Option<oneshot::Receiver<Bytes>> {
        let (response_sender, answer) = oneshot::channel();
        let mut state = self.state();
        let host = state.attached.get_mut(&to)?;
        while host.handlers.try_join_next().is_some() {}
        let quorum = host.quorum.clone();
        host.handlers.spawn(async move {
            // The asking node may be gone.
            let _ = response_sender.send(quorum.answer(from, request).await);
        });
        Some(answer)
    }
}

impl Transport for NetworkPort {
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (net, from, incarnation) = (self.net.clone(), self.node, self.incarnation);
        async move {
            let is_alive = net.state().attached.get(&from).is_some_and(|host| host.incarnation == incarnation);
            if !is_alive {
                std::future::pending::<()>().await;
            }
            let is_duplicated = {
                let mut state = net.state();
                state.rng.below(1_000) < state.duplicate_permille
            };
            if is_duplicated {
                net.state().report.fault("doubled");
                let (net, request) = (net.clone(), request.clone());
                tokio::spawn(async move {
                    net.transit(from, to).await;
                    drop(net.answer(from, to, request));
                });
            }
            net.transit(from, to).await;
            let answer = net.answer(from, to, request);
            let answer = answer.ok_or_else(|| TransportError("the node is down".to_owned()))?;
            let Ok(answer) = answer.await else { return std::future::pending().await };
            net.transit(to, from).await;
            Ok(answer)
        }
        .boxed()
    }
}
