//! The registry actor: gossips about output locations, and maintains a registry that any thread can read.
//!
//! Each anti-entropy round compares the registry with a few peers, more often while it is changing. Nodes publish only
//! outputs that the scheduler has listed, since most outputs of a running job are never looked up here.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::{Deserialize, Serialize};
use starling_core::ids::{NodeId, TaskId, Term};
use starling_core::registry::{Delta, Digest, Holding, Registry};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Link, Mesh, Role};
use starling_runtime::unix_time;
use tokio::runtime::Handle;

use super::actor_host::NodeActor;
use starling_link::background::spawn_on;
use starling_link::{DataReport, Hello, MessageReceiver, Outbox, next_messages};

/// The gossip interval while the registry is changing, in a small mesh.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);
/// The gossip interval while the registry is changing, in a large mesh, which has large digests.
const GOSSIP_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The gossip interval while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The idle gossip interval while nodes keep joining a large mesh. Gossip peers change then, so links would not last.
const GROWING_MESH_INTERVAL: Duration = Duration::from_secs(30);
/// The time after the last change in which rounds are frequent.
const ACTIVE_PERIOD: Duration = Duration::from_secs(2);
/// The number of peers contacted in each round.
const FANOUT: usize = 2;
/// The mesh size up to which a joining node counts as a change.
const SMALL_MESH: usize = 16;
/// The placeholder term of registry links, which survive leader changes.
const NO_TERM: Term = Term(0);
/// The largest number of changes in one message.
const CHANGES_MAX: usize = 20_000;

/// The gossip messages about data locations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Gossip {
    /// Requests the changes that the sender lacks, given its digest. The peer replies with `News` and, if `answer` is
    /// true, with an `Ask` of its own.
    Ask { digest: Digest, answer: bool },
    /// The changes that the peer lacks.
    News(Vec<Delta>),
    /// The hash of the sender's digest, which saves sending the digest. A peer whose hash differs replies with `Ask`.
    Compare(u64),
}

/// Identifies the inbound or the outbound link to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PeerLink {
    node: NodeId,
    /// True if this node has opened the link, and so decides when it ends.
    is_outbound: bool,
}

/// The inputs of [`RegistryActor`].
pub(crate) enum RegistryInput {
    /// A node that may hold values is up.
    NodeUp(NodeId),
    NodeDown(NodeId),
    /// This node has gained or dropped these published outputs.
    LocalChanges(Vec<(TaskId, Option<Holding>)>),
    /// A link to a peer is open.
    Link {
        peer: PeerLink,
        outbox: Outbox<Gossip>,
    },
    LinkClosed {
        peer: PeerLink,
    },
    FromPeer {
        peer: PeerLink,
        messages: Vec<Gossip>,
    },
}

/// The data locations known to this node, readable from any thread. Clones share their state.
#[derive(Clone)]
pub(crate) struct Locations {
    registry: Arc<RwLock<Registry>>,
    /// The number of gossip bytes that this node has sent.
    bytes_sent: Arc<AtomicU64>,
}

impl Locations {
    /// A node with a persistent identity must continue with higher version numbers after a restart. Other nodes appear
    /// in no digest until they hold an output.
    pub(crate) fn new(node: NodeId, has_persistent_identity: bool) -> Locations {
        let now_us = unix_time::now_us();
        let first_version = if has_persistent_identity { now_us } else { 0 };
        Locations { registry: Arc::new(RwLock::new(Registry::new(node, first_version))), bytes_sent: Arc::default() }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Registry> {
        self.registry.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Registry> {
        self.registry.write()
    }

    /// A human-readable report of the data known to this node.
    pub(crate) fn report(&self, mesh: &Mesh) -> DataReport {
        let members = mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
        let registry = self.read();
        DataReport {
            node: mesh.node(),
            sets: registry.data_sets(),
            left_out: registry.left_out(),
            names: members.map(|member| (member.node, member.info.name)).collect(),
        }
    }

    pub(crate) fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Relaxed)
    }
}

/// A worker's handle on the registry. It reports the worker's outputs, and finds other holders.
#[derive(Clone)]
pub(crate) struct Locator {
    pub(crate) inbox: Inbox<RegistryInput>,
    pub(crate) locations: Locations,
}

pub(crate) struct RegistryActor {
    locations: Locations,
    /// True once the warning about unpublished outputs has been logged.
    has_warned: bool,
    inbox: Inbox<RegistryInput>,
    mesh: Mesh,
    /// Runs the links.
    runtime: Handle,
    /// The open links, and `None` for those that are being opened or closed.
    links: HashMap<PeerLink, Option<Outbox<Gossip>>>,
    last_change: Instant,
    last_join: Instant,
    last_round: Instant,
}

impl RegistryActor {
    pub(crate) fn new(mesh: Mesh, locations: Locations, inbox: Inbox<RegistryInput>, runtime: Handle) -> RegistryActor {
        let now = Instant::now();
        RegistryActor {
            locations,
            has_warned: false,
            inbox,
            mesh,
            runtime,
            links: HashMap::new(),
            last_change: now,
            last_join: now,
            last_round: now,
        }
    }

    fn on_message(&mut self, peer: PeerLink, message: Gossip) {
        match message {
            Gossip::Ask { digest, answer: wants_digest } => {
                let registry = self.locations.read();
                let deltas = registry.lacking(&digest, CHANGES_MAX);
                let local_digest = wants_digest.then(|| registry.sparse_digest());
                drop(registry);
                let delta_message = (!deltas.is_empty()).then_some(Gossip::News(deltas));
                let digest_request = local_digest.map(|digest| Gossip::Ask { digest, answer: false });
                self.send_gossip(peer, delta_message.into_iter().chain(digest_request).collect());
            }
            Gossip::Compare(hash) => {
                let digest = self.locations.read().sparse_digest();
                if hash != hash_digest(&digest) {
                    self.send_gossip(peer, vec![Gossip::Ask { digest, answer: true }]);
                }
            }
            Gossip::News(deltas) => {
                let mut registry = self.locations.write();
                let is_small = registry.node_count() <= SMALL_MESH;
                let merged = deltas.iter().filter(|delta| registry.merge(delta));
                let is_new = merged.filter(|delta| is_small || !delta.changes.is_empty()).count() > 0;
                drop(registry);
                if is_new {
                    self.last_change = Instant::now();
                }
            }
        }
    }

    /// Records that this node has gained or dropped outputs.
    fn update_holdings(&mut self, changes: Vec<(TaskId, Option<Holding>)>) {
        let mut registry = self.locations.write();
        for (task, holding) in changes {
            match holding {
                Some(holding) => registry.hold(task, holding),
                None => registry.withdraw(task),
            }
        }
        let left_out = registry.left_out().get(&self.mesh.node()).copied().unwrap_or(0);
        drop(registry);
        if left_out > 0 && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                left_out,
                "this node has more outputs than it announces: datasets and the largest ones are announced first"
            );
        }
        self.last_change = Instant::now();
    }

    fn send_gossip(&mut self, peer: PeerLink, messages: Vec<Gossip>) {
        let Some(Some(outbox)) = self.links.get(&peer) else { return };
        let size = |message| postcard::serialize_with_flavor(message, postcard::ser_flavors::Size::default());
        let bytes: usize = messages.iter().map(|message| size(message).unwrap_or(0)).sum();
        self.locations.bytes_sent.fetch_add(bytes as u64, Relaxed);
        if outbox.send(messages).is_err() {
            self.links.remove(&peer);
        }
    }

    fn round_interval(&self, now: Instant) -> Duration {
        let nodes = self.locations.read().node_count();
        if now - self.last_change < ACTIVE_PERIOD {
            (GOSSIP_INTERVAL * nodes.div_ceil(SMALL_MESH) as u32).min(GOSSIP_INTERVAL_MAX)
        } else if nodes > SMALL_MESH && now - self.last_join < IDLE_INTERVAL {
            GROWING_MESH_INTERVAL
        } else {
            IDLE_INTERVAL
        }
    }

    fn close_links(&mut self, is_unused: impl Fn(&PeerLink) -> bool) {
        let unused = self.links.iter_mut().filter(|(peer, _)| is_unused(peer));
        unused.filter_map(|(_, outbox)| outbox.take()).for_each(|outbox| outbox.close());
    }

    fn open(&mut self, peer: PeerLink) {
        self.links.insert(peer, None);
        let (mesh, inbox) = (self.mesh.clone(), self.inbox.clone());
        spawn_on(&self.runtime, async move {
            let opened = Hello::Registry.open(&mesh, peer.node).await;
            // The link lasts until the mesh shuts down, so it must not keep the mesh alive.
            drop(mesh);
            match opened {
                Ok(link) => read_link(link, peer, inbox).await,
                Err(error) => {
                    tracing::debug!(peer = %peer.node, %error, "a link to the data registry could not be opened");
                    inbox.push(RegistryInput::LinkClosed { peer });
                }
            }
        });
    }
}

impl NodeActor for RegistryActor {
    type Input = RegistryInput;
    const TICK: Option<Duration> = Some(GOSSIP_INTERVAL);
    // The threads that report to this actor have other work.
    const RUNS_INLINE: bool = false;

    fn input(&mut self, input: RegistryInput) {
        match input {
            RegistryInput::NodeUp(node) => {
                self.locations.write().node_up(node);
                self.last_join = Instant::now();
                if self.locations.read().node_count() <= SMALL_MESH {
                    self.last_change = self.last_join;
                }
            }
            RegistryInput::NodeDown(node) => {
                self.locations.write().node_down(node);
                self.close_links(|peer| peer.node == node);
            }
            RegistryInput::LocalChanges(changes) => self.update_holdings(changes),
            RegistryInput::Link { peer, outbox } => {
                self.links.insert(peer, Some(outbox));
            }
            RegistryInput::LinkClosed { peer } => {
                // A newer link may have replaced the closed one. Its peer opens another.
                if let Some(Some(outbox)) = self.links.remove(&peer) {
                    outbox.close();
                }
            }
            RegistryInput::FromPeer { peer, messages } => {
                for message in messages {
                    self.on_message(peer, message);
                }
            }
        }
    }

    fn needs_ticks(&self) -> bool {
        self.last_change.elapsed() < ACTIVE_PERIOD
    }

    /// Runs a gossip round, if one is due.
    fn tick(&mut self) {
        let now = Instant::now();
        if now - self.last_round < self.round_interval(now) {
            return;
        }
        self.last_round = now;
        let selected = self.mesh.gossip_peers();
        // A link to any other node would keep a connection open.
        self.close_links(|peer| peer.is_outbound && !selected.contains(&peer.node));
        for node in selected {
            if [true, false].into_iter().all(|is_outbound| !self.links.contains_key(&PeerLink { node, is_outbound })) {
                self.open(PeerLink { node, is_outbound: true });
            }
        }
        let mut open: Vec<_> =
            self.links.iter().filter(|(_, outbox)| outbox.is_some()).map(|(peer, _)| *peer).collect();
        let hash = hash_digest(&self.locations.read().sparse_digest());
        for _ in 0..FANOUT.min(open.len()) {
            let peer = open.swap_remove(rand::random_range(0..open.len()));
            self.send_gossip(peer, vec![Gossip::Compare(hash)]);
        }
    }
}

/// Builds by different compilers may disagree on this hash. They then exchange their digests in each round.
fn hash_digest(digest: &Digest) -> u64 {
    let mut hasher = DefaultHasher::new();
    digest.hash(&mut hasher);
    hasher.finish()
}

/// Reads a link that a peer has opened, until it is closed.
pub(crate) async fn serve(link: Link, inbox: Inbox<RegistryInput>) {
    let peer = PeerLink { node: link.peer, is_outbound: false };
    read_link(link, peer, inbox).await;
}

async fn read_link(link: Link, peer: PeerLink, inbox: Inbox<RegistryInput>) {
    let outbox = Outbox::new();
    outbox.start(link.tx, NO_TERM);
    inbox.extend_when_free([RegistryInput::Link { peer, outbox: outbox.clone() }]).await;
    let mut messages = MessageReceiver::new(link.rx, NO_TERM);
    while let Some(messages) = next_messages(&mut messages, peer.node).await {
        inbox.extend_when_free([RegistryInput::FromPeer { peer, messages }]).await;
    }
    outbox.close();
    inbox.push(RegistryInput::LinkClosed { peer });
}

#[cfg(test)]
mod tests {
    use starling_core::wire::PROTOCOL_VERSION;
    use starling_testing::layouts::{assert_layouts, layout_of};

    #[test]
    fn messages_keep_their_layouts() {
        use crate::node::snapshots::wire::{SnapshotRequest, SnapshotResponse};
        let layouts = [layout_of::<super::Gossip>(), layout_of::<SnapshotRequest>(), layout_of::<SnapshotResponse>()];
        assert_layouts("actors", PROTOCOL_VERSION, layouts);
    }
}
