//! A node's session with the coordinator. It brings the routes and the lease, and carries the node's commits.
//!
//! When a session ends, the outcome of its last batches is unknown. So the node drops all durable entities, and the
//! coordinator gives their shards new epochs.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::clock::ClockSkew;
use crate::environment::{ConnectError, Connection};
use crate::error::EntityError;
use crate::gate::{self, Gate};
use crate::host::BatchAnswer;
use crate::ids::{Epoch, SHARDS};
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::roster::Roster;
use crate::wire::{self, ClockReport, FoundKeys, FromCoordinator, Join, Loan, MailState, ToCoordinator, TypeRoutes};
use crate::{host, router};

/// The time from a ping for which the node may answer for volatile entities and publish.
pub(crate) const LEASE: Duration = Duration::from_millis(800);
/// The silence after which either side gives a session up.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_millis(2_500);
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// The number of pings after which the node reports its load again.
const PINGS_PER_REPORT: u32 = 5;
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// The time until a leader that has refused the node is asked again.
const REFUSED_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a node's sessions.
pub(crate) struct Session {
    /// The end of the lease.
    lease: watch::Sender<Instant>,
    /// The outbox of the current session.
    outbox: Mutex<Option<Arc<Outbox>>>,
    /// The protocol of the current session.
    protocol: Mutex<Option<u32>>,
    pub(crate) gate: Gate,
    /// The end of the last session.
    ended_at: Mutex<Option<Instant>>,
    /// The reason why the last attempt to connect has failed.
    problem: Mutex<Option<ConnectError>>,
    /// The error of the leader's disk, while it is full.
    disk_full: Mutex<Option<String>>,
    /// What the coordinator of the current session has said last.
    mail: Mutex<MailState>,
    pub(crate) clock_skews: Mutex<Vec<ClockSkew>>,
    /// It stays between sessions, so that a last host does not seem safe to stop during an election.
    roster: RwLock<Arc<Roster>>,
    is_leaving: AtomicBool,
}

impl Session {
    pub(crate) fn new() -> Session {
        Session {
            lease: watch::Sender::new(Instant::now()),
            outbox: Mutex::default(),
            protocol: Mutex::default(),
            gate: Gate::default(),
            ended_at: Mutex::default(),
            problem: Mutex::default(),
            disk_full: Mutex::default(),
            mail: Mutex::default(),
            clock_skews: Mutex::default(),
            roster: RwLock::default(),
            is_leaving: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.outbox.lock().is_some()
    }

    /// `None` between sessions.
    pub(crate) fn protocol(&self) -> Option<u32> {
        *self.protocol.lock()
    }

    pub(crate) fn has_lease(&self) -> bool {
        *self.lease.borrow() > Instant::now()
    }

    pub(crate) fn had_leader_within(&self, duration: Duration) -> bool {
        self.is_connected() || self.ended_at.lock().is_some_and(|end| end.elapsed() < duration)
    }

    pub(crate) async fn wait_for_lease(&self) {
        if !self.has_lease() {
            // The sender lives as long as `self`.
            let _ = self.lease.subscribe().wait_for(|end| *end > Instant::now()).await;
        }
    }

    /// Sends an item if there is a session.
    pub(crate) fn send(&self, item: &ToCoordinator) {
        if let Some(outbox) = &*self.outbox.lock() {
            outbox.push(item);
        }
    }

    pub(crate) fn leave(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
        self.send(&ToCoordinator::Leave);
    }

    /// Closes the current session. The node opens another.
    pub(crate) fn end(&self) {
        self.outbox.lock().iter().for_each(|outbox| outbox.close());
    }

    /// Fails unless the cluster takes posts.
    pub(crate) fn check_mail(&self) -> Result<(), EntityError> {
        match *self.mail.lock() {
            MailState::Open | MailState::Unsupported => Ok(()),
            MailState::Full => Err(EntityError::Full),
        }
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.read())
    }

    pub(crate) fn disk_full(&self) -> Option<String> {
        self.disk_full.lock().clone()
    }

    /// The reason why the leader refuses this node, if it does.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.problem.lock() {
            Some(ConnectError::Unsupported(reason)) => Some(reason.clone()),
            _ => None,
        }
    }

    /// The reason why calls make no progress, if it concerns the whole node.
    pub(crate) fn problem(&self) -> Option<String> {
        match &*self.problem.lock() {
            Some(ConnectError::Unsupported(reason) | ConnectError::Unavailable(reason)) => Some(reason.clone()),
            None if !self.has_lease() => Some("no leader answers this node".to_owned()),
            None => self.disk_full().map(|reason| format!("the leader's disk is full: {reason}")),
        }
    }
}

/// Keeps a session with each leader.
pub(crate) async fn run(node: Arc<EntityNode>) {
    loop {
        let connected = node.environment.connect_to_leader().await;
        *node.session.problem.lock() = connected.as_ref().err().cloned();
        match connected {
            Ok(connection) => serve(&node, connection).await,
            Err(ConnectError::Unsupported(_)) => {
                // Calls then fail at once, instead of waiting for former owners.
                router::clear_routes(&node);
                sleep(REFUSED_INTERVAL).await;
            }
            Err(ConnectError::Unavailable(_)) => {}
        }
        sleep(RECONNECT_INTERVAL).await;
    }
}

async fn serve(node: &Arc<EntityNode>, connection: Connection) {
    let (session, outbox) = (&node.session, Arc::new(Outbox::default()));
    let hosted_types = node.types.iter().filter(|_| node.is_host);
    let types = hosted_types.map(|definition| (definition.name.to_owned(), definition.version())).collect();
    outbox.push(&ToCoordinator::Join(Join { types, claims: node.host.claims() }));
    outbox.push(&ToCoordinator::Process(node.router.sender));
    *session.outbox.lock() = Some(Arc::clone(&outbox));
    *session.protocol.lock() = Some(connection.protocol);
    if session.is_leaving.load(Ordering::SeqCst) {
        outbox.push(&ToCoordinator::Leave);
    }
    let (batches_done, done) = mpsc::channel(host::batches_in_flight_max(connection.protocol));
    let receiver = Receiver { node, outbox: &outbox, started: Instant::now(), batches_done, subscribed: Notify::new() };
    let exchange = async {
        tokio::select! {
            biased;
            _ = receiver.run(connection.stream) => {}
            () = ping(node, &outbox, receiver.started) => {}
            _ = node.host.committer.run(node, &outbox, connection.protocol, done) => {}
            () = node.topics.announce(&outbox, &receiver.subscribed) => {}
        }
        None
    };
    outbox.serve(connection.sink, exchange).await;
    tracing::debug!("the session with the coordinator of entities has ended");
    *session.ended_at.lock() = Some(Instant::now());
    *session.protocol.lock() = None;
    *session.outbox.lock() = None;
    session.gate.reset();
    *session.disk_full.lock() = None;
    node.router.hold.release();
    session.clock_skews.lock().clear();
    host::release_all(node, |definition| definition.is_durable());
    node.host.committer.clear();
    *session.mail.lock() = MailState::default();
}

async fn ping(node: &EntityNode, outbox: &Outbox, started: Instant) {
    let mut reported_shards = Vec::new();
    for count in (0..PINGS_PER_REPORT).cycle() {
        outbox.push(&ToCoordinator::Ping { sent_us: started.elapsed().as_micros() as u64 });
        if node.is_host && count == 0 {
            outbox.push(&ToCoordinator::Loads(node.host.loads()));
        }
        let busy_shards = node.host.runs.busy_shards();
        if busy_shards != reported_shards && node.session.protocol() >= Some(gate::PROTOCOL) {
            outbox.push(&ToCoordinator::BusyShards(busy_shards.clone()));
            reported_shards = busy_shards;
        }
        sleep(PING_INTERVAL).await;
    }
}

/// Handles the coordinator's items of one session.
struct Receiver<'a> {
    node: &'a Arc<EntityNode>,
    outbox: &'a Outbox,
    /// The origin of the times in pings.
    started: Instant,
    batches_done: mpsc::Sender<BatchAnswer>,
    subscribed: Notify,
}

impl Receiver<'_> {
    /// Returns when the session is closed, silent or malformed.
    async fn run(&self, mut stream: BoxStream<'static, Bytes>) -> Option<()> {
        let node = self.node;
        let (mut has_routes, mut has_filters) = (false, false);
        // The loans that the next routes assign.
        let mut loans = HashMap::new();
        // The keys that belong to the next answer to a batch.
        let mut found_keys = FoundKeys::default();
        loop {
            let frame = timeout(SILENCE_TIMEOUT, stream.next()).await.ok()??;
            let mut rest = &frame[..];
            while !rest.is_empty() {
                match wire::take_item(&mut rest)? {
                    FromCoordinator::Routes { version, types } => {
                        self.apply_routes(
                            &types,
                            !std::mem::replace(&mut has_routes, true),
                            std::mem::take(&mut loans),
                        )?;
                        node.host.routes_version.send_replace(version);
                    }
                    FromCoordinator::Filters { version, filters } => {
                        node.topics.set_filters(filters, !std::mem::replace(&mut has_filters, true));
                        self.outbox.push(&ToCoordinator::FiltersSeen(version));
                    }
                    FromCoordinator::Pong { sent_us, disk_full } => {
                        *node.session.disk_full.lock() = disk_full;
                        node.session
                            .lease
                            .send_replace(self.started.checked_add(Duration::from_micros(sent_us) + LEASE)?);
                    }
                    FromCoordinator::FoundKeys(keys) => found_keys = keys,
                    FromCoordinator::BatchDone(done) => {
                        let keys = std::mem::take(&mut found_keys);
                        self.batches_done.try_send(BatchAnswer { done, pages: Vec::new(), keys }).ok()?;
                    }
                    FromCoordinator::MailBatchDone(..) => return None,
                    FromCoordinator::MailBatchDoneWithOrigins(done, mut pages, origins) => {
                        for ((_, post), origin) in pages.iter_mut().flat_map(|page| &mut page.posts).zip(origins) {
                            post.origin = origin;
                        }
                        let keys = std::mem::take(&mut found_keys);
                        self.batches_done.try_send(BatchAnswer { done, pages, keys }).ok()?;
                    }
                    FromCoordinator::Clock { ping_us, sent_us, now_ms, skews } => {
                        *node.session.clock_skews.lock() = skews;
                        self.exchange_time(ping_us, sent_us, now_ms);
                    }
                    FromCoordinator::Roster(roster) => *node.session.roster.write() = Arc::new(roster),
                    FromCoordinator::Loan(epoch, loan) => drop(loans.insert(epoch, loan)),
                    FromCoordinator::HoldCalls(true) => router::hold::begin(node),
                    FromCoordinator::HoldCalls(false) => node.router.hold.release(),
                    FromCoordinator::Mail(entity) => host::wake_for_mail(node, &entity),
                    FromCoordinator::MailState(state) => *node.session.mail.lock() = state,
                    FromCoordinator::Verdict(feature, verdict) => node.session.gate.decide(feature, &verdict),
                    FromCoordinator::Subscribed => self.subscribed.notify_one(),
                    FromCoordinator::Wake { entity, now_ms } => host::wake(node, &entity, now_ms),
                }
            }
        }
    }

    /// Follows the coordinator's time, and reports this node's clocks.
    fn exchange_time(&self, ping_us: u64, asked_us: u64, now_ms: Option<u64>) {
        let EntityNode { clock, environment, .. } = &**self.node;
        if let Some(now_ms) = now_ms {
            clock.follow(now_ms, self.started.elapsed().saturating_sub(Duration::from_micros(ping_us)));
        }
        let report = ClockReport { asked_us, wall_ms: environment.now_ms(), cluster_ms: clock.now_ms() };
        self.outbox.push(&ToCoordinator::Clock(report));
    }

    /// If the update is complete, types that it lacks have no owners.
    fn apply_routes(&self, types: &[TypeRoutes], is_complete: bool, mut loans: HashMap<Epoch, Loan>) -> Option<()> {
        let node = self.node;
        for (type_index, definition) in node.types.iter().enumerate() {
            let routes = types.iter().find(|routes| routes.name == definition.name);
            if routes.is_none() && !is_complete {
                continue;
            }
            for shard in 0..SHARDS {
                let route = match routes {
                    Some(routes) => match routes.shards.get(shard)? {
                        Some(route) => Some((*routes.nodes.get(route.node as usize)?, *route)),
                        None => None,
                    },
                    None => None,
                };
                // The host comes first, since the router delivers to it directly.
                let local_route = route.filter(|(owner, _)| *owner == node.environment.node());
                let loan = local_route.and_then(|(_, route)| loans.remove(&route.epoch));
                host::assign(node, type_index, shard as u8, local_route.map(|(_, route)| route), loan);
                let target = route.filter(|(_, route)| !route.is_draining).map(|(owner, route)| (owner, route.epoch));
                router::set_route(node, type_index, shard as u8, target, route.is_some() && target.is_none());
            }
        }
        Some(())
    }
}
