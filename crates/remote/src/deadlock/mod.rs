//! Breaks cycles of asynchronous handlers that wait for each other.
//!
//! A flush waits for earlier handlers to end, and so does a sender whose window is full. Each such wait of a handler is
//! registered at its node. While there are any, the node collects the waits of all nodes that they lead to, and looks for
//! cycles. A wait that closes one is *broken*: it then waits only until the earlier handlers have started.
//!
//! - `caller`: the handler that runs on this thread. `graph`: chooses the waits to break.

pub(crate) mod caller;
mod graph;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, poll_immediate};
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_core::protocol::V12;
use starling_runtime::unix_time;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use self::caller::Caller;
pub(crate) use self::graph::{Blocked, Wait, WaitKind};
use crate::actors::Actors;
use crate::peer::RemotePeer;
use crate::wire::{ActorId, ActorInfo, ToHost};

/// The range of the pause between two searches. It doubles while they find nothing.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_millis(2);
const SEARCH_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The time after which a search continues without a node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest number of waits that a node reports, the oldest first. They fit into one answer.
const REPORTED_WAITS_MAX: usize = 100_000;

/// The waits of a node's handlers.
#[derive(Default)]
pub(crate) struct Waits(Mutex<WaitsState>);

#[derive(Default)]
struct WaitsState {
    by_id: BTreeMap<u64, RegisteredWait>,
    next_id: u64,
    is_searching: bool,
}

struct RegisteredWait {
    caller: Caller,
    wait: Wait,
    /// Dropping this breaks the wait.
    unbroken: Option<oneshot::Sender<()>>,
}

/// Keeps a wait registered.
pub(crate) struct WaitGuard<'a> {
    waits: &'a Waits,
    id: u64,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.waits.0.lock().by_id.remove(&self.id);
    }
}

impl Actors {
    /// Runs a future that waits for the handlers of `target`. `None` if the wait would close a cycle.
    pub(crate) async fn unless_deadlocked<T>(
        &self,
        target: (NodeId, ActorId),
        kind: WaitKind,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        if let Some(output) = poll_immediate(future.as_mut()).await {
            return Some(output);
        }
        // A handler that sends many messages would otherwise wait for a search before each.
        if kind == WaitKind::Window && caller::is_in_cycle_with(target.1) {
            return None;
        }
        let Some(caller) = Caller::current() else { return Some(future.await) };
        let (unbroken, broken) = oneshot::channel();
        let _wait = self.register_wait(caller, target, kind, Some(unbroken));
        tokio::select! {
            biased;
            output = future => Some(output),
            _ = broken => {
                caller::note_cycle_with(target.1);
                None
            }
        }
    }

    /// Registers a wait that cannot be broken, but may be a part of a cycle. `None` outside of actors.
    pub(crate) fn note_wait(&self, target: (NodeId, ActorId), kind: WaitKind) -> Option<WaitGuard<'_>> {
        Some(self.register_wait(Caller::current()?, target, kind, None))
    }

    fn register_wait(
        &self,
        caller: Caller,
        (node, actor): (NodeId, ActorId),
        kind: WaitKind,
        unbroken: Option<oneshot::Sender<()>>,
    ) -> WaitGuard<'_> {
        let since_us = unix_time::now_us();
        let waits = self.waits();
        let mut state = waits.0.lock();
        state.next_id += 1;
        let id = state.next_id;
        let starts_search = unbroken.is_some() && !std::mem::replace(&mut state.is_searching, true);
        state.by_id.insert(id, RegisteredWait { caller, wait: Wait { id, node, actor, kind, since_us }, unbroken });
        drop(state);
        if starts_search {
            self.runtime().spawn(self.clone().search_while_waiting());
        }
        WaitGuard { waits, id }
    }

    /// The waits of this node, each with what it blocks.
    pub(crate) fn report_waits(&self) -> Vec<(Blocked, Wait)> {
        let state = self.waits().0.lock();
        let waits: Vec<_> = state.by_id.values().take(REPORTED_WAITS_MAX).map(|it| (it.caller, it.wait)).collect();
        drop(state);
        let mut report = caller::attribute(self.table(), waits);
        report.truncate(REPORTED_WAITS_MAX);
        report
    }

    async fn search_while_waiting(self) {
        let (mut interval, mut peers) = (SEARCH_INTERVAL_MIN, HashMap::new());
        loop {
            sleep(interval).await;
            {
                let mut state = self.waits().0.lock();
                state.is_searching = state.by_id.values().any(|wait| wait.unbroken.is_some());
                if !state.is_searching {
                    return;
                }
            }
            let started = Instant::now();
            let broken = graph::waits_to_break(self.node(), &self.collect_reports(&mut peers).await);
            interval = if broken.is_empty() { (2 * interval).max(8 * started.elapsed()) } else { Duration::ZERO };
            interval = interval.clamp(SEARCH_INTERVAL_MIN, SEARCH_INTERVAL_MAX);
            let mut state = self.waits().0.lock();
            for id in broken {
                state.by_id.entry(id).and_modify(|wait| wait.unbroken = None);
            }
        }
    }

    /// The reports of this node, and of all nodes that its waits lead to. `peers` keeps the links open.
    async fn collect_reports(&self, peers: &mut HashMap<NodeId, Arc<RemotePeer>>) -> graph::Reports {
        let mut reports = graph::Reports::from([(self.node(), self.report_waits())]);
        loop {
            let targets = reports.values().flatten().flat_map(|(blocked, wait)| match blocked {
                Blocked::Handler((node, _), _) => [wait.node, *node],
                Blocked::Mailbox(_) => [wait.node; 2],
            });
            let missing: BTreeSet<NodeId> = targets.filter(|node| !reports.contains_key(node)).collect();
            if missing.is_empty() {
                peers.retain(|node, _| reports.contains_key(node));
                return reports;
            }
            peers.extend(missing.iter().map(|node| (*node, self.peer(*node))));
            let request = async |node| (node, timeout(REPORT_TIMEOUT, self.request_report(node)).await);
            let answers = join_all(missing.into_iter().map(request)).await;
            reports.extend(answers.into_iter().map(|(node, report)| (node, report.ok().flatten().unwrap_or_default())));
        }
    }

    async fn request_report(&self, node: NodeId) -> Option<Vec<(Blocked, Wait)>> {
        let peer = self.peer(node);
        if peer.protocol().is_none() {
            // Any answer shows the link's protocol.
            self.ask_node::<Option<ActorInfo>>(node, |ask| ToHost::WhoIs { ask, name: "" }).await.1.ok()?;
        }
        peer.protocol().filter(|protocol| *protocol >= V12)?;
        self.ask_node(node, |ask| ToHost::Waits { ask }).await.1.ok()
    }
}
