//! The leader's side: it serves the session of each node, grants leases, and publishes routes and topic filters.
//!
//! - `placement`: the owners of shards. `writer`: their loads and commits. `reminders`: wakes entities.
//! - `versions`: the hosted version of each type. `post_office`: posts and dead letters. `admin`: requests of operators.
//! - `rollouts`: types with hosts of several versions. `timekeeper`: the cluster's time. `pause`: the leader's stop.
//! - `keys`: idempotency keys. `scans`, `feeds`: reading many states. `gate`: the first use of protocol 16.
//! - `dead_letters`, `backups`: jobs of operators.

mod admin;
mod backups;
mod dead_letters;
pub(crate) mod feeds;
mod gate;
mod keys;
mod pause;
mod placement;
pub(crate) mod post_office;
mod reminders;
mod rollouts;
mod scans;
pub(crate) mod timekeeper;
pub(crate) mod versions;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::EntityLoad;
use starling_quorum::{Quorum, View};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::admin::AdminJob;
use self::feeds::{FEED_KEYS, Feeds};
use self::keys::KeyTotal;
use self::placement::Placement;
use self::post_office::PostOffice;
use self::timekeeper::Timekeeper;
use self::versions::{VERSION_KEYS, Versions};
use self::writer::QueuedBatch;
use crate::environment::Connection;
use crate::host::PIPELINED_OPERATIONS_MAX;
use crate::idempotency::TOTAL_KEY;
use crate::ids::{EntityId, MessageId, NAME_BYTES_MAX, SHARDS, shard_of};
use crate::mail::COUNTS_KEY;
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::roster::Roster;
use crate::session::SILENCE_TIMEOUT;
use crate::topics::FILTER_BYTES;
use crate::wire::{self, Batch, BatchMail, FromCoordinator, Join, MailState, ToCoordinator};

/// The time after which a [lease](crate::session::LEASE) has ended even by a slow clock. A new coordinator waits this
/// long for the leases of its predecessor. The nodes join meanwhile.
const LEASE_EXPIRY: Duration = Duration::from_millis(900);
/// The interval at which leases are checked.
const TICK: Duration = Duration::from_millis(100);
/// The silence after which a session is closed. Its shards have moved long before.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest number of entity types of a cluster.
const TYPES_MAX: usize = 1024;
/// The largest number of batches that wait. It is enough for 1,024 sessions. A host sends further batches only behind small
/// ones, so they take little more memory than one batch for each session.
const QUEUED_BATCHES_MAX: usize = 1024 * PIPELINED_OPERATIONS_MAX;
/// The largest number of jobs of operators that wait for the writer. Further ones wait on their connections.
const QUEUED_ADMIN_JOBS_MAX: usize = 16;
/// The pause before the table is read again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a coordinator for each term in which this node leads, when the first session arrives.
pub(crate) struct Coordinators {
    node: Arc<EntityNode>,
    quorum: Quorum,
    is_fencing: bool,
    /// The term of the last coordinator. It ends with that term, and no other replaces it within the term.
    last: Mutex<(Term, std::sync::Weak<Coordinator>)>,
}

impl Coordinators {
    pub(crate) fn new(node: Arc<EntityNode>, quorum: Quorum, is_fencing: bool) -> Coordinators {
        Coordinators { node, quorum, is_fencing, last: Mutex::default() }
    }

    /// The coordinator of the current term. `None` unless this node leads.
    pub(crate) fn current(&self) -> Option<Arc<Coordinator>> {
        // The lease is read under the lock, so that no coordinator of an earlier term replaces a later one.
        let mut last = self.last.lock();
        let raft_term = self.quorum.has_leader_lease()?;
        let terms_after = Some(self.quorum.ledger().terms_after).filter(|term| *term != Term::default())?;
        let term = terms_after.after(raft_term.0);
        if last.0 == term {
            drop(last);
            return self.running();
        }
        let (batches, queued_batches) = mpsc::channel(QUEUED_BATCHES_MAX);
        let (admin_jobs, queued_admin_jobs) = mpsc::channel(QUEUED_ADMIN_JOBS_MAX);
        let coordinator = Arc::new(Coordinator {
            node: Arc::clone(&self.node),
            quorum: self.quorum.clone(),
            founded: terms_after,
            raft_term,
            is_fencing: self.is_fencing,
            state: Mutex::new(State::new(&self.node, terms_after, term)),
            wake: Notify::new(),
            batches,
            admin_jobs,
            metadata_changed: Notify::new(),
            feeds_changed: Notify::new(),
            gate: tokio::sync::Mutex::default(),
            is_serving: CancellationToken::new(),
            ended: CancellationToken::new(),
        });
        *last = (term, Arc::downgrade(&coordinator));
        self.node.spawn(Arc::clone(&coordinator).run(queued_batches, queued_admin_jobs));
        Some(coordinator)
    }

    /// The last coordinator, unless it has ended.
    pub(crate) fn running(&self) -> Option<Arc<Coordinator>> {
        self.last.lock().1.upgrade().filter(|coordinator| !coordinator.ended.is_cancelled())
    }
}

/// The coordinator of one term.
pub(crate) struct Coordinator {
    node: Arc<EntityNode>,
    quorum: Quorum,
    /// The term with which the cluster was founded.
    founded: Term,
    raft_term: Term,
    is_fencing: bool,
    state: Mutex<State>,
    /// Signals that there is something to publish.
    wake: Notify,
    batches: mpsc::Sender<QueuedBatch>,
    admin_jobs: mpsc::Sender<AdminJob>,
    /// Signals that the writer has rows of versions or counts to write.
    metadata_changed: Notify,
    /// Wakes the consumers of feeds.
    feeds_changed: Notify,
    /// Held while the first use of protocol 16 is checked and recorded.
    gate: tokio::sync::Mutex<()>,
    /// Cancelled once the first routes are published.
    is_serving: CancellationToken,
    ended: CancellationToken,
}

struct State {
    placement: Placement,
    versions: Versions,
    mail: PostOffice,
    keys: KeyTotal,
    feeds: Feeds,
    timekeeper: Timekeeper,
    /// What the nodes were last told about each other.
    roster: Roster,
    /// The entities for which shards were handed over since the last routes.
    handed_over: Vec<EntityId>,
    /// The number of log entries that this coordinator has committed.
    commits: u64,
    /// The nodes that may have a lease.
    members: BTreeMap<NodeId, Member>,
    /// Counts the updates of topic filters.
    filters_version: u64,
    /// The nodes whose filters have changed since the last update.
    changed_filters: BTreeSet<NodeId>,
    /// The time since which nodes hold back their work, because the leader is about to stop.
    held_since: Option<Instant>,
    /// Set when the leader is about to stop. Until then, no shard is served.
    paused_until: Option<Instant>,
}

/// A node and its latest session.
struct Member {
    peer: Arc<Peer>,
    /// The number of its process. The node sends it right after it has joined.
    process: Option<u64>,
    last_ping: Instant,
    /// The last ping, until it is answered.
    unanswered_ping: Option<u64>,
    /// True once the session has got all routes and filters.
    is_welcomed: bool,
    filter: Bytes,
    filters_seen: u64,
    /// The version of the filters that all nodes must see before this node's subscription is confirmed.
    awaited_filters: Option<u64>,
    /// What the node was last told.
    mail_state: Option<MailState>,
    /// Its last report, indexed as its types.
    loads: Vec<EntityLoad>,
    /// True while the node holds back its work.
    is_held: bool,
    /// True from the request to hold back calls until the node reports that its earlier ones are answered.
    has_open_calls: bool,
}

/// One session.
struct Peer {
    node: NodeId,
    protocol: u32,
    /// The names of the node's types, to which its fences refer.
    type_names: Vec<String>,
    /// The number of the session's batches that are not answered yet.
    unanswered_batches: AtomicUsize,
    outbox: Arc<Outbox>,
}

impl Coordinator {
    /// Runs until the term ends.
    async fn run(self: Arc<Coordinator>, batches: mpsc::Receiver<QueuedBatch>, admin_jobs: mpsc::Receiver<AdminJob>) {
        let mut view = self.quorum.view();
        // The view may be behind at first. It changes to another cluster if this node abandons its own.
        let mut has_begun = false;
        let has_ended = |view: &View| {
            has_begun |= view.founded == self.founded;
            view.term > self.raft_term || (has_begun && view.founded != self.founded)
        };
        let serve = async {
            while let Err(error) = self.load_metadata().await {
                tracing::error!(%error, "entities are not served yet");
                sleep(RETRY_INTERVAL).await;
            }
            tokio::select! {
                biased;
                () = self.run_timer() => {}
                _ = writer::run(&self, batches, admin_jobs) => {}
                () = reminders::run(&self) => {}
                () = reminders::correct_distant(&self) => {}
                () = post_office::run(&self) => {}
                () = feeds::reading::count_lags(&self) => {}
            }
        };
        tokio::select! {
            biased;
            () = view.wait_for(has_ended).map(drop) => {}
            () = serve => {}
        }
        self.ended.cancel();
    }

    async fn load_metadata(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        if !self.quorum.ledger().has_table() {
            return Ok(());
        }
        let (after, end) = (Bytes::from_static(VERSION_KEYS.0), Bytes::from_static(VERSION_KEYS.1));
        let (versions, _) = self.quorum.scan_table(after, end, usize::MAX).await?;
        let (after, end) = (Bytes::from_static(FEED_KEYS.0), Bytes::from_static(FEED_KEYS.1));
        let (feeds, _) = self.quorum.scan_table(after, end, usize::MAX).await?;
        let counts = self.quorum.read_table(vec![Bytes::from_static(COUNTS_KEY)], 0).await?;
        let key_total = self.quorum.read_table(vec![Bytes::from_static(TOTAL_KEY)], 0).await?;
        let voters = self.quorum.view().borrow().voters.clone();
        let mut state = self.state.lock();
        state.feeds.load(&feeds)?;
        key_total.iter().flatten().for_each(|row| state.keys.load(row));
        state.versions.load(&versions, &voters);
        counts.iter().flatten().for_each(|row| state.mail.load(row));
        Ok(())
    }

    fn has_leader_lease(&self) -> bool {
        self.quorum.has_leader_lease() == Some(self.raft_term)
    }

    /// Expires leases and publishes changes.
    async fn run_timer(&self) {
        let started = Instant::now();
        sleep(LEASE_EXPIRY).await;
        let mut last_tick = started;
        loop {
            let now = Instant::now();
            let was_paused = now - std::mem::replace(&mut last_tick, now) > SILENCE_TIMEOUT / 2;
            let (has_leader_lease, voters) = (self.has_leader_lease(), self.quorum.view().borrow().voters.clone());
            {
                let state = &mut *self.state.lock();
                if was_paused {
                    // The pings of the meantime have not been read yet.
                    state.members.values_mut().for_each(|member| member.last_ping = now);
                }
                self.update_time(state, &voters);
                if has_leader_lease && state.now_ms().is_some() {
                    state.versions.update(&state.placement.hosts, &voters, now);
                    state.expire_members(now);
                    state.expire_hold(now);
                    state.placement.is_paused = state.paused_until.is_some_and(|end| now < end);
                    state.publish();
                    self.answer_pings(state, None);
                    self.is_serving.cancel();
                    if state.versions.has_changes() || state.mail.has_changes() {
                        self.metadata_changed.notify_one();
                    }
                }
            }
            let _ = timeout(TICK, self.wake.notified()).await;
        }
    }

    fn update_time(&self, state: &mut State, voters: &[NodeId]) {
        // A voter without entity types has a session only once there is a table.
        let may_report = |voter: &NodeId| state.members.contains_key(voter) || self.quorum.ledger().has_table();
        state.timekeeper.update(self.node.environment.now_ms(), voters, may_report, Instant::now());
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
        let receive = self.receive(node, connection.protocol, &outbox, connection.stream);
        let receive = async { self.ended.run_until_cancelled(receive).await? };
        outbox.serve(connection.sink, receive).await;
        let mut state = self.state.lock();
        if state.members.get(&node).is_some_and(|member| Arc::ptr_eq(&member.peer.outbox, &outbox)) {
            state.placement.disconnect(node);
            self.wake.notify_one();
        }
    }

    /// Returns when the session is closed, malformed or expired.
    async fn receive(
        self: &Arc<Coordinator>,
        node: NodeId,
        protocol: u32,
        outbox: &Arc<Outbox>,
        mut stream: BoxStream<'static, Bytes>,
    ) -> Option<()> {
        let mut peer = None;
        loop {
            let frame = timeout(CLOSE_TIMEOUT, stream.next()).await.ok()??;
            let mut rest = &frame[..];
            while !rest.is_empty() {
                match (wire::take_item(&mut rest)?, &peer) {
                    (ToCoordinator::Join(join), None) => peer = Some(self.join(node, protocol, outbox, join)?),
                    (ToCoordinator::Batch(batch), Some(peer)) => {
                        self.queue_batch(peer, batch, BatchMail::default(), Vec::new()).await?;
                    }
                    (ToCoordinator::MailBatch(batch, mail), Some(peer)) => {
                        self.queue_batch(peer, batch, mail, Vec::new()).await?;
                    }
                    (ToCoordinator::KeyBatch(batch, mail, keys), Some(peer)) => {
                        self.queue_batch(peer, batch, mail, keys).await?;
                    }
                    (ToCoordinator::Require(feature), Some(peer)) => self.answer_requirement(peer, feature),
                    (item, Some(peer)) => self.handle(peer, item)?,
                    (_, None) => return None,
                }
            }
        }
    }

    async fn queue_batch(&self, peer: &Arc<Peer>, batch: Batch, mail: BatchMail, keys: Vec<MessageId>) -> Option<()> {
        self.batches.send(QueuedBatch::new(Arc::clone(peer), batch, mail, keys)?).await.ok()
    }

    fn join(&self, node: NodeId, protocol: u32, outbox: &Arc<Outbox>, join: Join) -> Option<Arc<Peer>> {
        let is_valid = join.types.len() <= TYPES_MAX
            && join.claims.len() <= join.types.len() * SHARDS
            && join.types.iter().all(|(name, _)| name.len() <= NAME_BYTES_MAX);
        is_valid.then_some(())?;
        let type_names = join.types.iter().map(|(name, _)| name.clone()).collect();
        let peer = Arc::new(Peer {
            node,
            protocol,
            type_names,
            unanswered_batches: AtomicUsize::new(0),
            outbox: Arc::clone(outbox),
        });
        let mut state = self.state.lock();
        if protocol < crate::gate::PROTOCOL && self.is_gate_open() {
            return None;
        }
        if state.placement.count_types_with(&join) > TYPES_MAX {
            tracing::warn!(%node, "a node is refused: the cluster would have more than {TYPES_MAX} types of entities");
            return None;
        }
        let former = state.members.remove(&node).inspect(|former| former.peer.outbox.close());
        let member = Member {
            peer: Arc::clone(&peer),
            process: None,
            last_ping: Instant::now(),
            unanswered_ping: None,
            is_welcomed: false,
            filter: former.map(|former| former.filter).unwrap_or_default(),
            filters_seen: 0,
            awaited_filters: None,
            mail_state: None,
            loads: Vec::new(),
            is_held: false,
            has_open_calls: false,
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
                // A leader without a lease stays silent, so that the node looks for another.
                if self.has_leader_lease() {
                    peer.outbox.push(&state.timekeeper.message(sent_us, Instant::now()));
                }
                self.answer_pings(state, Some(peer.node));
                return Some(());
            }
            ToCoordinator::Released(fence) => {
                state.placement.release(peer.node, peer.type_names.get(fence.type_index as usize)?, fence);
            }
            ToCoordinator::Draining(fence) => {
                state.placement.drain(peer.node, peer.type_names.get(fence.type_index as usize)?, fence);
            }
            ToCoordinator::Clock(report) => {
                state.timekeeper.record(peer.node, report, Instant::now());
                return Some(());
            }
            ToCoordinator::Process(number) => member.process = Some(number),
            ToCoordinator::Handover(handover) => state.hand_over(peer, handover)?,
            ToCoordinator::CallsAnswered => member.has_open_calls = false,
            ToCoordinator::Leave => state.placement.leave(peer.node),
            ToCoordinator::Subscribe(filter) if filter.len() == FILTER_BYTES => {
                (member.filter, member.awaited_filters) = (filter, Some(state.filters_version + 1));
                state.changed_filters.insert(peer.node);
            }
            ToCoordinator::FiltersSeen(version) => member.filters_seen = version,
            ToCoordinator::Loads(loads) => {
                member.loads = Some(loads).filter(|loads| loads.len() == peer.type_names.len())?;
                return Some(());
            }
            ToCoordinator::BusyShards(shards) => {
                let is_valid = shards.len() <= peer.type_names.len() * SHARDS;
                state.placement.hosts.get_mut(&peer.node).filter(|_| is_valid)?.busy_shards = shards;
                return Some(());
            }
            ToCoordinator::Subscribe(_)
            | ToCoordinator::Require(_)
            | ToCoordinator::KeyBatch(..)
            | ToCoordinator::Join(_)
            | ToCoordinator::Batch(_)
            | ToCoordinator::MailBatch(..) => return None,
        }
        self.wake.notify_one();
        Some(())
    }
}

impl State {
    fn new(node: &EntityNode, founded: Term, term: Term) -> State {
        State {
            placement: Placement::new(term.0),
            versions: Versions::new(founded),
            mail: PostOffice::new(term.0),
            keys: KeyTotal::default(),
            feeds: Feeds::new(founded, term),
            timekeeper: Timekeeper::new(node.environment.node(), node.clock.now_ms(), Instant::now()),
            roster: Roster::default(),
            handed_over: Vec::new(),
            commits: 0,
            members: BTreeMap::new(),
            filters_version: 0,
            changed_filters: BTreeSet::new(),
            held_since: None,
            paused_until: None,
        }
    }

    /// The cluster's time. Nothing is served before it is known.
    fn now_ms(&self) -> Option<u64> {
        self.timekeeper.time_ms(Instant::now())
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

    /// The session of the node that owns an entity.
    fn owner_of(&self, entity: &EntityId) -> Option<&Peer> {
        let (node, _) = self.placement.owner(&entity.type_name, shard_of(&entity.key))?;
        Some(&self.members.get(&node)?.peer)
    }

    /// Tells the nodes whether the cluster takes posts, if that has changed.
    fn publish_mail_state(&mut self) {
        let state = self.mail.state();
        for member in self.members.values_mut().filter(|member| member.mail_state != Some(state)) {
            member.mail_state = Some(state);
            member.peer.outbox.push(&FromCoordinator::MailState(state));
        }
    }

    /// Sends the changed routes and filters to all nodes, and everything to new ones.
    fn publish(&mut self) {
        self.publish_mail_state();
        self.publish_roster();
        // A type whose version is not decided yet gets no owners.
        let hosted = |name: &str| self.versions.types().get(name).map_or(u32::MAX, |versions| versions.hosted());
        let (types, version) = (self.placement.rebalance(hosted), self.placement.version());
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
            if !member.is_welcomed {
                // The node needs the time before its first handler.
                outbox.push(&self.timekeeper.message(member.unanswered_ping.unwrap_or(0), Instant::now()));
            }
            match std::mem::replace(&mut member.is_welcomed, true) {
                true => routes.iter().chain(&filters).for_each(|update| outbox.push(update)),
                false => welcome.iter().flatten().for_each(|update| outbox.push(update)),
            }
            if member.awaited_filters.take_if(|awaited| Some(*awaited) <= seen_by_all).is_some() {
                outbox.push(&FromCoordinator::Subscribed);
            }
        }
        self.wake_handed_over();
    }

    fn filters_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> FromCoordinator {
        let filter_of = |node| (node, self.members.get(&node).map(|member| member.filter.clone()).unwrap_or_default());
        FromCoordinator::Filters { version: self.filters_version, filters: nodes.into_iter().map(filter_of).collect() }
    }
}
