//! Hosting of spawned actors, and the replication of their snapshots.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use starling_core::directory::{HeldName, Incarnation};
use starling_core::ids::NodeId;
use tokio::time::timeout;

use crate::actors::Actors;
use crate::error::RegisterError;
use crate::hosting::snapshots::Snapshot;
use crate::hosting::table::NameTaken;
use crate::mailbox::delivery::Control;
use crate::mailbox::kinds::MailboxSender;
use crate::mailbox::lease::NodeLease;
use crate::mailbox::pausing::ActorLease;
use crate::mailbox::snapshot_gate::{SnapshotGate, TakeSnapshot};
use crate::protocol::wire::{ActorId, ToHost, Version};

/// The number of other nodes that store a snapshot.
const SNAPSHOT_REPLICAS: usize = 2;
/// The number of nodes that are queried for a snapshot concurrently.
const CONCURRENT_QUERIES: usize = 8;
/// The time limit for a slow node to accept more data.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(5);

/// The functions for the node that runs spawned actors.
impl Actors {
    /// Hosts a spawned actor under its name, at the directory's request. Returns the actor's id.
    ///
    /// # Errors
    /// An actor of this node holds the name, or the actor cannot be hosted.
    pub fn host(
        &self,
        name: &str,
        addr: impl MailboxSender,
        spec: u64,
        incarnation: Incarnation,
    ) -> Result<u64, RegisterError> {
        match self.table().register(name, addr, Some((spec, incarnation)))? {
            Ok(hosted) => Ok(hosted.id),
            Err(NameTaken) => Err(RegisterError::NameTaken { name: name.to_owned(), node: self.node() }),
        }
    }

    /// Lets a spawned actor handle messages from the next renewal on. Call this after its start was reported.
    #[doc(hidden)]
    pub fn confirm_start(&self, actor: ActorId) {
        if let Some(hosted) = self.hosted(actor)
            && let Some(lease) = &hosted.status.lease
        {
            lease.confirm_by_next_renewal();
        }
    }

    /// The lease that covers all names of this node.
    #[doc(hidden)]
    pub fn lease(&self) -> &NodeLease {
        &self.table().lease
    }

    /// The lease of one actor's name.
    #[doc(hidden)]
    pub fn lease_of(&self, actor: ActorId) -> ActorLease {
        ActorLease { status: self.hosted(actor).map(|hosted| hosted.status.clone()) }
    }

    /// Makes a hosted actor take snapshots, before it handles its first message. With `holds_answers`, its answers wait
    /// at the returned gate.
    #[doc(hidden)]
    pub fn add_snapshot_gate(&self, actor: ActorId, holds_answers: bool, take: TakeSnapshot) -> Arc<SnapshotGate> {
        let gate = Arc::new(SnapshotGate::new(holds_answers, take));
        if let Some(hosted) = self.hosted(actor) {
            hosted.status.snapshot_gate.get_or_init(|| gate.clone());
        }
        gate
    }

    /// Makes an actor take a snapshot after its running handler, or at once if it is idle.
    #[doc(hidden)]
    pub fn request_snapshot(&self, actor: ActorId) {
        if let Some(hosted) = self.hosted(actor)
            && let Some(gate) = hosted.status.snapshot_gate.get()
            && gate.request()
        {
            hosted.send_control(Control::Snapshot(gate.clone()));
        }
    }

    /// Stops hosting the actor, which drops its backlog. Senders then learn that it has stopped.
    pub fn let_go(&self, actor: ActorId) {
        self.table().remove(actor);
    }

    /// The names that actors of this node hold.
    pub fn held_names(&self) -> Vec<HeldName> {
        self.table().holders().map(|hosted| hosted.held_name()).collect()
    }

    /// Up to `count` of those names for the directory, from the one behind `name` on. Pending claims are left out.
    #[doc(hidden)]
    pub fn held_names_after(&self, name: &str, count: usize) -> Vec<HeldName> {
        self.table().next_batch_to_report(name, count).iter().map(|hosted| hosted.held_name()).collect()
    }

    /// Suspends or resumes all named actors. They are suspended while they may have lost their names, and receive no
    /// messages meanwhile.
    pub fn suspend(&self, is_suspended: bool) {
        self.table().suspend(is_suspended);
    }

    /// Returns whether the named actors are [suspended](Actors::suspend).
    #[doc(hidden)]
    pub fn is_suspended(&self) -> bool {
        self.table().is_suspended()
    }

    /// The other nodes that store the snapshots of an actor of this node.
    pub fn keepers(&self, name: &str) -> Vec<NodeId> {
        let weight = |node: &NodeId| {
            let mut hasher = DefaultHasher::new();
            (name, node).hash(&mut hasher);
            hasher.finish()
        };
        let mut nodes = self.remote_hosts();
        nodes.sort_by_key(|node| std::cmp::Reverse(weight(node)));
        nodes.truncate(SNAPSHOT_REPLICAS);
        nodes
    }

    /// Stores a local actor's snapshot here, and replicates it. Returns the other nodes that stored it.
    pub async fn keep_snapshot(&self, name: &str, version: Version, state: Bytes) -> Vec<NodeId> {
        self.keep_snapshot_boxed(name, version, state).await
    }

    #[inline(never)]
    fn keep_snapshot_boxed<'a>(&'a self, name: &'a str, version: Version, state: Bytes) -> BoxFuture<'a, Vec<NodeId>> {
        Box::pin(self.store_snapshot(name, version, state))
    }

    async fn store_snapshot(&self, name: &str, version: Version, state: Bytes) -> Vec<NodeId> {
        self.snapshots().put(name, version, state.clone());
        let mut stored_on = Vec::new();
        for node in self.keepers(name) {
            // The link lives only as long as this value.
            let peer = self.peer(node);
            if timeout(BACKPRESSURE_TIMEOUT, peer.wait_for_capacity()).await.is_err() {
                tracing::warn!(actor = name, %node, "a node reads too slowly to receive a snapshot");
                continue;
            }
            let (_, answer) =
                self.ask_node(node, |ask| ToHost::StoreSnapshot { ask, name, version, state: &state }).await;
            match answer {
                Ok(true) => stored_on.push(node),
                Ok(false) => {
                    tracing::error!(actor = name, %node, bytes = state.len(), "a snapshot is too large to be stored")
                }
                Err(error) => tracing::warn!(actor = name, %node, error, "a node did not store a snapshot"),
            }
        }
        stored_on
    }

    /// Stores a snapshot in this node's memory, unless a later one is there.
    #[doc(hidden)]
    pub fn cache_snapshot(&self, name: &str, version: Version, state: Bytes) {
        self.snapshots().put(name, version, state);
    }

    /// The snapshot of an actor in this node's memory.
    #[doc(hidden)]
    pub fn cached_snapshot(&self, name: &str, spec: u64) -> Option<Snapshot> {
        self.snapshots().get(name, Some(spec))
    }

    /// Removes the snapshot of an actor from this node's memory.
    #[doc(hidden)]
    pub fn uncache_snapshot(&self, spec: u64) {
        self.snapshots().remove_by_spec(spec);
    }

    /// As [`Actors::latest_snapshot`], with the nodes that did not answer.
    #[doc(hidden)]
    pub fn search_snapshot_caches<'a>(
        &'a self,
        name: &'a str,
        spec: u64,
    ) -> BoxFuture<'a, (Option<Snapshot>, Vec<NodeId>)> {
        Box::pin(self.find_latest(name, Some(spec)))
    }

    /// The latest snapshot of an actor that any node has in memory.
    pub async fn latest_snapshot(&self, name: &str, spec: u64) -> Option<Snapshot> {
        self.latest_snapshot_boxed(name, Some(spec)).await
    }

    #[inline(never)]
    fn latest_snapshot_boxed<'a>(&'a self, name: &'a str, spec: Option<u64>) -> BoxFuture<'a, Option<Snapshot>> {
        Box::pin(async move { self.find_latest(name, spec).await.0 })
    }

    async fn find_latest(&self, name: &str, spec: Option<u64>) -> (Option<Snapshot>, Vec<NodeId>) {
        let (mut latest, mut silent) = (self.snapshots().get(name, spec), Vec::new());
        let ask = |node| self.ask_node::<Option<Snapshot>>(node, move |ask| ToHost::LatestSnapshot { ask, name, spec });
        let mut answers = futures::stream::iter(self.remote_hosts()).map(ask).buffer_unordered(CONCURRENT_QUERIES);
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(Some(found)) if spec.is_none_or(|spec| found.version.spec == spec) => {
                    if latest.as_ref().is_none_or(|latest| latest.version < found.version) {
                        latest = Some(found);
                    }
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%node, error, "could not query a node for its snapshot");
                    silent.push(node);
                }
            }
        }
        (latest, silent)
    }

    /// The latest snapshot of an actor with this name, whatever its spec. Meant for tools that inspect a cluster.
    pub async fn latest_snapshot_of(&self, name: &str) -> Option<Snapshot> {
        self.latest_snapshot_boxed(name, None).await
    }

    /// Deletes the snapshots of an actor that will not be restarted.
    pub async fn drop_snapshots(&self, name: &str, spec: u64) {
        self.snapshots().remove(name, spec);
        for node in self.keepers(name) {
            // An unreachable node evicts the snapshot when it needs the memory.
            let _ = self.ask_node::<()>(node, |ask| ToHost::DropSnapshot { ask, name, spec }).await;
        }
    }
}
