//! The simulated network. It delays, loses, repeats and reorders requests, and can cut a link in one direction.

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
    hosts: BTreeMap<NodeId, Host>,
    /// The cut links, each from its first node to its second.
    cuts: BTreeSet<(NodeId, NodeId)>,
    delay_ms: u64,
    lost_permille: u64,
    doubled_permille: u64,
    report: ElectionReport,
}

/// A running node with the answers that it prepares.
struct Host {
    start: u64,
    quorum: Quorum,
    answers: JoinSet<()>,
}

/// The access of one start of a node to the network.
pub(crate) struct NetworkPort {
    pub(crate) net: SimNetwork,
    pub(crate) node: NodeId,
    pub(crate) start: u64,
}

impl SimNetwork {
    pub(crate) fn new(rng: Rng, delay_ms: u64, lost_permille: u64, doubled_permille: u64) -> SimNetwork {
        let (hosts, cuts, report) = (BTreeMap::new(), BTreeSet::new(), ElectionReport::default());
        SimNetwork(Arc::new(Mutex::new(NetworkState {
            rng,
            hosts,
            cuts,
            delay_ms,
            lost_permille,
            doubled_permille,
            report,
        })))
    }

    pub(crate) fn plug_in(&self, node: NodeId, start: u64, quorum: Quorum) {
        self.state().hosts.insert(node, Host { start, quorum, answers: JoinSet::new() });
    }

    /// Removes a node, with the answers that it prepares.
    pub(crate) fn unplug(&self, node: NodeId) {
        let host = self.state().hosts.remove(&node);
        drop(host);
    }

    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.state().cuts.insert((from, to));
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.state().cuts.contains(&(from, to))
    }

    pub(crate) fn heal(&self) {
        self.state().cuts.clear();
    }

    /// Ends losses and repetitions and makes all delays short.
    pub(crate) fn calm(&self) {
        let mut state = self.state();
        (state.lost_permille, state.doubled_permille, state.delay_ms) = (0, 0, 10);
    }

    /// The number of lost and repeated messages.
    pub(crate) fn report(&self) -> ElectionReport {
        self.state().report.clone()
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock()
    }

    /// Waits for the travel time of a message; forever if it is lost.
    async fn pass(&self, from: NodeId, to: NodeId) {
        let (delay, is_lost) = {
            let mut state = self.state();
            let spike = if state.rng.chance(1) { 10 } else { 1 };
            let delay_ms = state.delay_ms * spike;
            let is_lost = state.rng.below(1_000) < state.lost_permille;
            if is_lost {
                state.report.fault("lost");
            }
            (state.rng.between(1, delay_ms.max(1)), is_lost)
        };
        sleep(Duration::from_millis(delay)).await;
        // A cut also loses the messages that are under way.
        if is_lost || self.is_cut(from, to) {
            std::future::pending::<()>().await;
        }
    }

    /// Has a node answer a request, in a task that ends with the node. `None` if the node is down.
    fn answer(&self, from: NodeId, to: NodeId, request: Bytes) -> Option<oneshot::Receiver<Bytes>> {
        let (answered, answer) = oneshot::channel();
        let mut state = self.state();
        let host = state.hosts.get_mut(&to)?;
        while host.answers.try_join_next().is_some() {}
        let quorum = host.quorum.clone();
        host.answers.spawn(async move {
            // The asking node may be gone.
            let _ = answered.send(quorum.answer(from, request).await);
        });
        Some(answer)
    }
}

impl Transport for NetworkPort {
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (net, from, start) = (self.net.clone(), self.node, self.start);
        async move {
            let is_alive = net.state().hosts.get(&from).is_some_and(|host| host.start == start);
            if !is_alive {
                std::future::pending::<()>().await;
            }
            let is_doubled = {
                let mut state = net.state();
                state.rng.below(1_000) < state.doubled_permille
            };
            if is_doubled {
                net.state().report.fault("doubled");
                let (net, request) = (net.clone(), request.clone());
                tokio::spawn(async move {
                    net.pass(from, to).await;
                    drop(net.answer(from, to, request));
                });
            }
            net.pass(from, to).await;
            let answer = net.answer(from, to, request);
            let answer = answer.ok_or_else(|| TransportError("nobody is there".to_owned()))?;
            let Ok(answer) = answer.await else { return std::future::pending().await };
            net.pass(to, from).await;
            Ok(answer)
        }
        .boxed()
    }
}
