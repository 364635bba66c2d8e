//! The leader's side: it serves the session of each node, grants leases, and publishes routes and topic filters.
//!
//! - `placement`: the owners of shards. `writer`: their loads and commits. `reminders`: wakes entities.

mod placement;
mod reminders;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_quorum::Quorum;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::placement::Placement;
use self::writer::QueuedBatch;
use crate::environment::Connection;
use crate::ids::{NAME_BYTES_MAX, SHARDS};
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::session::SILENCE_TIMEOUT;
use crate::topics::FILTER_BYTES;
use crate::wire::{self, FromCoordinator, Join, ToCoordinator};

/// The time after which a [lease](crate::session::LEASE) has ended even by a slow clock. A new coordinator waits this
/// long for the leases of its predecessor. The nodes join meanwhile.
const LEASE_EXPIRY: Duration = Duration::from_millis(900);
/// The interval at which leases are checked.
const TICK: Duration = Duration::from_millis(100);
/// The silence after which a session is closed. Its shards have moved long before.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest number of entity types of a cluster.
const TYPES_MAX: usize = 1024;
/// The largest number of batches that wait. Each session has at most one.
const QUEUED_BATCHES_MAX: usize = 1024;

/// Starts a coordinator for each term in which this node leads, when the first session arrives.
pub(crate) struct Coordinators {
    node: Arc<EntityNode>,
    quorum: Quorum,
    is_fencing: bool,
    /// The Raft term of the last coordinator. It ends with that term, and no other replaces it within the term.
    last: Mutex<(Term, std::sync::Weak<Coordinator>)>,
}

impl Coordinators {
    pub(crate) fn new(node: Arc<EntityNode>, quorum: Quorum, is_fencing: bool) -> Coordinators {
        Coordinators { node, quorum, is_fencing, last: Mutex::default() }
    }

    /// The coordinator of the current term. `None` unless this node leads.
    pub(crate) fn current(&self) -> Option<Arc<Coordinator>> {
        let raft_term = self.quorum.has_leader_lease()?;
        let terms_after = Some(self.quorum.ledger().terms_after).filter(|term| *term != Term::default())?;
        let mut last = self.last.lock();
        if last.0 >= raft_term {
            return last.1.upgrade().filter(|coordinator| !coordinator.ended.is_cancelled());
        }
        let (batches, queued_batches) = mpsc::channel(QUEUED_BATCHES_MAX);
        let coordinator = Arc::new(Coordinator {
            node: Arc::clone(&self.node),
            quorum: self.quorum.clone(),
            raft_term,
            is_fencing: self.is_fencing,
            state: Mutex::new(State::new(terms_after.after(raft_term.0))),
            wake: Notify::new(),
            batches,
            ended: CancellationToken::new(),
        });
        *last = (raft_term, Arc::downgrade(&coordinator));
        self.node.spawn(Arc::clone(&coordinator).run(queued_batches));
        Some(coordinator)
    }
}

/// The coordinator of one term.
pub(crate) struct Coordinator {
    node: Arc<EntityNode>,
    quorum: Quorum,
    raft_term: Term,
    is_fencing: bool,
    state: Mutex<State>,
    /// Signals that there is something to publish.
    wake: Notify,
    batches: mpsc::Sender<QueuedBatch>,
    ended: CancellationToken,
}

struct State {
    placement: Placement,
    /// The nodes that may have a lease.
    members: BTreeMap<NodeId, Member>,
    /// Counts the updates of topic filters.
    filters_version: u64,
    /// The nodes whose filters have changed since the last update.
    changed_filters: BTreeSet<NodeId>,
}

/// A node and its latest session.
struct Member {
    peer: Arc<Peer>,
    last_ping: Instant,
    /// The last ping, until it is answered.
    unanswered_ping: Option<u64>,
    /// True once the session has got all routes and filters.
    is_welcomed: bool,
    filter: Bytes,
    filters_seen: u64,
    /// The version of the filters that all nodes must see before this node's subscription is confirmed.
    awaited_filters: Option<u64>,
}

/// One session.
struct Peer {
    node: NodeId,
    /// The names of the node's types, to which its fences refer.
    type_names: Vec<String>,
    /// True while a batch of the session is unanswered.
    has_batch: AtomicBool,
    outbox: Arc<Outbox>,
}

impl Coordinator {
    /// Runs until the term ends.
    async fn run(self: Arc<Coordinator>, batches: mpsc::Receiver<QueuedBatch>) {
        let mut view = self.quorum.view();
        let next_term = async { drop(view.wait_for(|view| view.term > self.raft_term).await) };
        tokio::select! {
            biased;
            () = next_term => {}
            () = self.run_timer() => {}
            _ = writer::run(&self, batches) => {}
            () = reminders::run(&self) => {}
        }
        self.ended.cancel();
    }

    fn has_leader_lease(&self) -> bool {
        self.quorum.has_leader_lease() == Some(self.raft_term)
    }

    /// Expires leases and publishes changes.
    async fn run_timer(&self) {
        let started = Instant::now();
        tokio::time::sleep(LEASE_EXPIRY).await;
        let mut last_tick = started;
        loop {
            let now = Instant::now();
            let was_paused = now - std::mem::replace(&mut last_tick, now) > SILENCE_TIMEOUT / 2;
            let has_leader_lease = self.has_leader_lease();
            {
                let mut state = self.state.lock();
                if was_paused {
                    // The pings of the meantime have not been read yet.
                    state.members.values_mut().for_each(|member| member.last_ping = now);
                }
                if has_leader_lease {
                    state.expire_members(now);
                    state.publish();
                    self.answer_pings(&mut state, None);
                }
            }
            let _ = timeout(TICK, self.wake.notified()).await;
        }
    }

    /// Grants the lease that one node, or each, has asked for. The leader's own lease was held after the request.
    fn answer_pings(&self, state: &mut State, node: Option<NodeId>) {
        let members = state.members.range_mut(node.unwrap_or_default()..).take(node.map_or(usize::MAX, |_| 1));
        for (_, member) in members.filter(|(_, member)| member.is_welcomed && member.unanswered_ping.is_some()) {
            if let Some(sent_us) = member.unanswered_ping.take_if(|_| self.has_leader_lease()) {
                member.peer.outbox.push(&FromCoordinator::Pong { sent_us, disk_full: self.quorum.table_disk_full() });
            }
        }
    }

    /// Serves a session until it closes or the term ends.
    pub(crate) async fn serve(self: Arc<Coordinator>, node: NodeId, connection: Connection) {
        let outbox = Arc::new(Outbox::default());
        let receive = async { self.ended.run_until_cancelled(self.receive(node, &outbox, connection.stream)).await? };
        outbox.serve(connection.sink, receive).await;
        let mut state = self.state.lock();
        if state.members.get(&node).is_some_and(|member| Arc::ptr_eq(&member.peer.outbox, &outbox)) {
            state.placement.disconnect(node);
            self.wake.notify_one();
        }
    }

    /// Returns when the session is closed, malformed or expired.
    async fn receive(&self, node: NodeId, outbox: &Arc<Outbox>, mut stream: BoxStream<'static, Bytes>) -> Option<()> {
        let mut peer = None;
        loop {
            let frame = timeout(CLOSE_TIMEOUT, stream.next()).await.ok()??;
            let mut rest = &frame[..];
            while !rest.is_empty() {
                match (wire::take_item(&mut rest)?, &peer) {
                    (ToCoordinator::Join(join), None) => peer = Some(self.join(node, outbox, join)?),
                    (ToCoordinator::Batch(batch), Some(peer)) => {
                        self.batches.send(QueuedBatch::new(Arc::clone(peer), batch)?).await.ok()?;
                    }
                    (item, Some(peer)) => self.handle(peer, item)?,
                    (_, None) => return None,
                }
            }
        }
    }

    fn join(&self, node: NodeId, outbox: &Arc<Outbox>, join: Join) -> Option<Arc<Peer>> {
        let is_valid = join.types.len() <= TYPES_MAX
            && join.claims.len() <= join.types.len() * SHARDS
            && join.types.iter().all(|(name, _)| name.len() <= NAME_BYTES_MAX);
        is_valid.then_some(())?;
        let type_names = join.types.iter().map(|(name, _)| name.clone()).collect();
        let peer = Arc::new(Peer { node, type_names, has_batch: AtomicBool::new(false), outbox: Arc::clone(outbox) });
        let mut state = self.state.lock();
        if state.placement.count_types_with(&join) > TYPES_MAX {
            tracing::warn!(%node, "a node is refused: the cluster would have more than {TYPES_MAX} types of entities");
            return None;
        }
        let former = state.members.remove(&node).inspect(|former| former.peer.outbox.close());
        let member = Member {
            peer: Arc::clone(&peer),
            last_ping: Instant::now(),
            unanswered_ping: None,
            is_welcomed: false,
            filter: former.map(|former| former.filter).unwrap_or_default(),
            filters_seen: 0,
            awaited_filters: None,
        };
        state.members.insert(node, member);
        state.placement.join(node, join);
        self.wake.notify_one();
        Some(peer)
    }

    /// Handles an item of a session. `None` if the session has expired or the item is malformed.
    fn handle(&self, peer: &Arc<Peer>, item: ToCoordinator) -> Option<()> {
        let state = &mut *self.state.lock();
        let member = state.members.get_mut(&peer.node).filter(|member| Arc::ptr_eq(&member.peer, peer))?;
        match item {
            ToCoordinator::Ping { sent_us } => {
                (member.last_ping, member.unanswered_ping) = (Instant::now(), Some(sent_us));
                self.answer_pings(state, Some(peer.node));
                return Some(());
            }
            ToCoordinator::Released(fence) => {
                state.placement.release(peer.node, peer.type_names.get(fence.type_index as usize)?, fence);
            }
            ToCoordinator::Leave => state.placement.leave(peer.node),
            ToCoordinator::Subscribe(filter) if filter.len() == FILTER_BYTES => {
                (member.filter, member.awaited_filters) = (filter, Some(state.filters_version + 1));
                state.changed_filters.insert(peer.node);
            }
            ToCoordinator::FiltersSeen(version) => member.filters_seen = version,
            ToCoordinator::Subscribe(_) | ToCoordinator::Join(_) | ToCoordinator::Batch(_) => return None,
        }
        self.wake.notify_one();
        Some(())
    }
}

impl State {
    fn new(term: Term) -> State {
        State {
            placement: Placement::new(term.0),
            members: BTreeMap::new(),
            filters_version: 0,
            changed_filters: BTreeSet::new(),
        }
    }

    /// Removes the nodes whose leases have ended. One with an open session gets longer, since it may only be busy.
    fn expire_members(&mut self, now: Instant) {
        self.members.retain(|node, member| {
            let time_limit = if member.peer.outbox.is_closed() { LEASE_EXPIRY } else { SILENCE_TIMEOUT };
            let is_alive = now.saturating_duration_since(member.last_ping) < time_limit;
            if !is_alive {
                tracing::info!(%node, "the lease of a host of entities has ended");
                self.placement.remove(*node);
                self.changed_filters.extend((!member.filter.is_empty()).then_some(*node));
            }
            is_alive
        });
    }

    /// Sends the changed routes and filters to all nodes, and everything to new ones.
    fn publish(&mut self) {
        let (types, version) = (self.placement.rebalance(), self.placement.version());
        let routes = (!types.is_empty()).then_some(FromCoordinator::Routes { version, types });
        let changed_filters = std::mem::take(&mut self.changed_filters);
        self.filters_version += u64::from(!changed_filters.is_empty());
        let filters = (!changed_filters.is_empty()).then(|| self.filters_of(changed_filters));
        let welcome = self.members.values().any(|member| !member.is_welcomed).then(|| {
            let routes = FromCoordinator::Routes { version, types: self.placement.all_routes() };
            [routes, self.filters_of(self.members.keys().copied())]
        });
        let seen_by_all = self.members.values().map(|member| member.filters_seen).min();
        for member in self.members.values_mut() {
            let outbox = &member.peer.outbox;
            match std::mem::replace(&mut member.is_welcomed, true) {
                true => routes.iter().chain(&filters).for_each(|update| outbox.push(update)),
                false => welcome.iter().flatten().for_each(|update| outbox.push(update)),
            }
            if member.awaited_filters.take_if(|awaited| Some(*awaited) <= seen_by_all).is_some() {
                outbox.push(&FromCoordinator::Subscribed);
            }
        }
    }

    fn filters_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> FromCoordinator {
        let filter_of = |node| (node, self.members.get(&node).map(|member| member.filter.clone()).unwrap_or_default());
        FromCoordinator::Filters { version: self.filters_version, filters: nodes.into_iter().map(filter_of).collect() }
    }
}
