//! The mesh's event loop: polls the libp2p swarm, runs the membership state machine, and schedules dials.
//!
//! It never waits for another task: a message to a full queue is dropped. Handshakes, links and transfers run in their
//! own tasks, which report their results back.
//!
//! Its clock is that of its timer, tokio's. With any other, it would spin while a test has paused tokio's clock.

mod access;
mod accounts;
mod binding;
mod duplicates;
mod handshake;
mod idle;
mod members;
mod outdated;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionError, ConnectionId, DialError, Swarm, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};
use starling_core::ids::NodeId;
use starling_membership::{Departure, Disconnect, Membership, Message, Profile, State};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use self::access::UnverifiedLeaders;
use self::binding::EarlierPeers;
use self::handshake::{admit_dialed, admit_inbound};
use super::access::Access;
use super::access::guard::guard;
use super::admission::{Plane, Refusal};
use super::isolation::NetworkSwitch;
use super::listen::StartupEvents;
use super::net::{self, Behaviour, BehaviourEvent, Conn};
use super::profile::MemberProfile;
use super::redial::DialScheduler;
use super::seeds::{self, SeedAddresses};
use super::shared::{Cmd, DialReply, MeshShared};
use super::siblings::Siblings;
use super::wire::{self, PeerMsg};
use super::{Budget, DownReason, MeshError, Offence, bulk, dial_errors, link, node_of, peer_of, relay};
use crate::secret::Authority;

/// The largest number of inbound streams that are served on one connection.
const INBOUND_STREAMS_MAX: usize = 256;

/// The grace period in which a leaving peer can close the connection itself.
const LEAVE_GRACE: Duration = Duration::from_secs(3);

/// The grace period in which an unresponsive node can recover before its connections are closed.
const RECOVERY_GRACE: Duration = Duration::from_secs(1);

/// The timeout for closing all connections gracefully at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

const PEER_LIMIT_MESSAGE: &str = "this node has reached its limit of peers: raise --peers-max";

/// A dial in progress.
struct PendingDial {
    plane: Plane,
    /// The node to reach; `None` if the user gave only an address.
    node: Option<NodeId>,
    addr: Multiaddr,
    reply: Option<DialReply>,
}

pub(crate) struct MeshDriver {
    shared: Arc<MeshShared>,
    swarm: Swarm<Behaviour>,
    membership: Membership<MemberProfile>,
    /// The origin of the state machine's clock.
    started: Instant,
    dials: HashMap<ConnectionId, PendingDial>,
    /// Inbound connections whose admission stream has not come yet.
    unadmitted: HashMap<ConnectionId, Conn>,
    /// The connections by which this node joins.
    join_conns: HashSet<ConnectionId>,
    /// Admitted dials that are waiting for the peer's hello or, for a join, its member list.
    pending_syncs: HashMap<ConnectionId, (NodeId, DialReply)>,
    streams: HashMap<ConnectionId, Arc<Semaphore>>,
    dial_scheduler: DialScheduler,
    /// The time of the next search for idle connections.
    sweep_at: Instant,
    seeds: SeedAddresses,
    siblings: Siblings,
    unverified_leaders: UnverifiedLeaders,
    earlier_peers: EarlierPeers,
    leaving: bool,
}

impl MeshDriver {
    pub(crate) fn new(
        shared: Arc<MeshShared>,
        swarm: Swarm<Behaviour>,
        membership: Membership<MemberProfile>,
    ) -> MeshDriver {
        let dial_scheduler = DialScheduler::new(shared.node, shared.dialable);
        MeshDriver {
            siblings: Siblings::join(shared.node),
            shared,
            swarm,
            membership,
            dials: HashMap::new(),
            unadmitted: HashMap::new(),
            pending_syncs: HashMap::new(),
            streams: HashMap::new(),
            dial_scheduler,
            started: Instant::now(),
            join_conns: HashSet::new(),
            sweep_at: Instant::now(),
            seeds: SeedAddresses::default(),
            unverified_leaders: UnverifiedLeaders::default(),
            earlier_peers: EarlierPeers::default(),
            leaving: false,
        }
    }

    pub(crate) async fn run(mut self, mut cmds: mpsc::Receiver<Cmd>, startup_events: StartupEvents) {
        let cancel = self.shared.cancel.clone();
        let mut always_dialed = self.shared.always_dialed.subscribe();
        self.apply_effects();
        for event in startup_events {
            self.on_event(event);
        }
        loop {
            let wake = self.wake_at();
            tokio::select! {
                event = self.swarm.select_next_some() => self.on_event(event),
                Some(cmd) = cmds.recv() => self.on_cmd(cmd),
                // `shared` holds the sender, so the channel stays open.
                Ok(()) = always_dialed.changed() => self.plan_dials(),
                // A leaving node does not probe, dial or declare others down.
                () = tokio::time::sleep_until(wake), if !self.leaving => {}
                () = cancel.cancelled() => break,
            }
            // A timer that was recreated after each input could starve under load.
            let now = Instant::now();
            if !self.leaving && wake <= now {
                self.on_timer(now);
            }
            self.apply_effects();
        }
        cmds.close();
        self.close().await;
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Up(conn)) => self.on_connection_established(conn),
            SwarmEvent::Behaviour(BehaviourEvent::Stream { id, protocol, stream }) => {
                self.on_stream(id, &protocol, stream)
            }
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => {
                self.on_dial_error(connection_id, &error)
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, cause, .. } => {
                self.on_closed(peer_id, connection_id, cause.as_ref());
            }
            SwarmEvent::ListenerClosed { addresses, reason, .. } => {
                tracing::error!(?addresses, ?reason, "a listener closed: no new node can dial this one there");
            }
            SwarmEvent::ListenerError { error, .. } => tracing::warn!(%error, "an inbound connection was not accepted"),
            _ => {}
        }
    }

    fn on_cmd(&mut self, cmd: Cmd) {
        match cmd {
            Cmd::Join { addr, peer, reply } => {
                let node = peer.as_ref().and_then(node_of);
                let pending = PendingDial { plane: Plane::Control, node, addr: addr.clone(), reply: Some(reply) };
                let id = self.dial(pending, vec![addr]);
                self.join_conns.extend(id);
            }
            Cmd::JoinEnded { addr, outcome } => {
                self.seeds.join_ended(Instant::now(), &addr, outcome);
                self.plan_dials();
            }
            Cmd::Dial { node, addrs, plane, reply } => {
                let addr = addrs.first().cloned().unwrap_or_else(Multiaddr::empty);
                self.dial(PendingDial { plane, node: Some(node), addr, reply: Some(reply) }, addrs);
            }
            Cmd::Admitted { conn, plane, authority, stream, reply } => {
                self.on_admitted(conn, plane, authority, stream, reply)
            }
            Cmd::Message { conn, node, access, msg } => self.on_message(conn, node, access, msg),
            Cmd::Close { conn } => {
                self.swarm.close_connection(conn);
            }
            Cmd::Introduce { info, done } => {
                let addrs = self.membership.me().profile().addrs.clone();
                self.membership.introduce(self.started.elapsed(), MemberProfile { info, addrs });
                self.apply_effects();
                done.send(()).ok();
            }
            Cmd::Leave { done } => {
                self.leaving = true;
                let frame = self.leave_message().encode();
                let neighbours: Vec<_> = self.shared.table().neighbours().map(|(_, sender)| sender.clone()).collect();
                // Unlike gossip, the leave message is never repeated, so it waits if the queue is full.
                self.shared.spawn(async move {
                    let sends = neighbours.into_iter().map(|sender| {
                        let frame = frame.clone();
                        async move { sender.send(frame).await.ok() }
                    });
                    drop(join_all(sends).await);
                    done.send(()).ok();
                });
            }
        }
    }

    // ---- connections

    /// Begins a dial. Returns the id of its connection, unless it has failed at once.
    fn dial(&mut self, pending: PendingDial, addrs: Vec<Multiaddr>) -> Option<ConnectionId> {
        if self.shared.switch.as_ref().is_some_and(NetworkSwitch::is_isolated) {
            let error = MeshError::Unreachable { addr: pending.addr.clone(), why: "this node is isolated".to_owned() };
            self.finish_dial(pending, Err(error));
            return None;
        }
        let opts = match pending.node {
            None => DialOpts::unknown_peer_id().address(pending.addr.clone()).allocate_new_port().build(),
            Some(node) => {
                let Some(peer) = peer_of(&node) else {
                    self.finish_dial(pending, Err(MeshError::NoRoute { node, why: "no such key exists".to_owned() }));
                    return None;
                };
                DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addrs).allocate_new_port().build()
            }
        };
        let id = opts.connection_id();
        if let Err(error) = self.swarm.dial(opts) {
            let error = dial_errors::error(&pending.addr, &error);
            self.finish_dial(pending, Err(error));
            return None;
        }
        self.dials.insert(id, pending);
        Some(id)
    }

    /// Completes a dial that did not produce an admitted connection.
    fn finish_dial(&mut self, pending: PendingDial, outcome: Result<NodeId, MeshError>) {
        if let (Some(node), Plane::Control, Err(error)) = (pending.node, pending.plane, &outcome) {
            tracing::debug!(%node, %error, "a dial failed");
            self.dial_scheduler.failed(Instant::now(), node);
        }
        if let Some(reply) = pending.reply {
            drop(reply.send(outcome));
        }
    }

    fn on_dial_error(&mut self, id: ConnectionId, error: &DialError) {
        self.join_conns.remove(&id);
        if let Some(pending) = self.dials.remove(&id) {
            let error = dial_errors::error(&pending.addr, error);
            self.finish_dial(pending, Err(error));
        }
    }

    /// Handles a new connection, which is closed if it is not admitted in time.
    fn on_connection_established(&mut self, conn: Conn) {
        self.streams.insert(conn.id, Arc::new(Semaphore::new(INBOUND_STREAMS_MAX)));
        if conn.dialer {
            match self.dials.remove(&conn.id) {
                Some(pending) => {
                    self.shared.spawn(admit_dialed(self.shared.clone(), conn, pending.plane, pending.reply))
                }
                None => drop(self.swarm.close_connection(conn.id)),
            }
            return;
        }
        if node_of(&conn.peer).is_some_and(|node| self.shared.accounts.is_banned(node)) {
            self.swarm.close_connection(conn.id);
            return;
        }
        self.unadmitted.insert(conn.id, conn.clone());
        let shared = self.shared.clone();
        self.shared.spawn(async move {
            tokio::select! {
                () = conn.closed.cancelled() => {}
                () = tokio::time::sleep(shared.limits.slow_handshake_timeout()) => {
                    if !conn.is_admitted() {
                        tracing::debug!(addr = %conn.remote, "a connection was not admitted in time");
                        drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
                    }
                }
            }
        });
    }

    fn on_stream(&mut self, id: ConnectionId, protocol: &StreamProtocol, stream: Stream) {
        let shared = self.shared.clone();
        if *protocol == net::ADMIT {
            // A connection has one handshake; another stream for it is dropped.
            if let Some(conn) = self.unadmitted.remove(&id) {
                self.shared.spawn(admit_inbound(shared, conn, stream));
            }
            return;
        }
        let Some(conn) = self.swarm.behaviour().conn(id).filter(|conn| conn.is_admitted()) else { return };
        let Some(node) = node_of(&conn.peer) else { return };
        let (link, bulk, conn) = (*protocol == net::LINK, *protocol == net::BULK, conn.clone());
        let direct_account = shared.accounts.open(&conn, node, false);
        let is_within_limit = direct_account.add_stream();
        let account = if link || bulk { direct_account } else { shared.accounts.open(&conn, node, true) };
        let streams = self.streams.get(&id).filter(|_| is_within_limit);
        let Some(Ok(permit)) = streams.map(|streams| streams.clone().try_acquire_owned()) else {
            return account.report(Offence::TooManyStreams, &"further ones are reset");
        };
        let (stream, admitted) = (conn.usage.count(stream), conn.admitted());
        self.shared.spawn(async move {
            match (link, bulk) {
                (true, _) => relay::accept_link(shared, node, admitted, account, stream).await,
                (_, true) => bulk::serve(shared, node, admitted, account, Some(conn), stream).await,
                _ => relay::serve(shared, node, admitted, account, stream).await,
            }
            drop(permit);
        });
    }

    fn on_admitted(
        &mut self,
        conn: Conn,
        plane: Plane,
        authority: Authority,
        stream: Stream,
        reply: Option<DialReply>,
    ) {
        let Some(node) = node_of(&conn.peer) else { return };
        if self.leaving {
            if plane == Plane::Control {
                send_last(&self.shared, stream, node, &conn, &self.leave_message());
            }
            self.shared.spawn(guard(self.shared.clone(), conn, authority, None));
            drop(reply.map(|reply| reply.send(Err(MeshError::Closed))));
            return;
        }
        if let Some(incumbent) = duplicates::find_incumbent(&self.shared, node, conn.admitted()) {
            let newcomer = duplicates::Newcomer { conn, plane, authority, stream, reply };
            return self.shared.spawn(duplicates::arbitrate(self.shared.clone(), node, incumbent, newcomer));
        }
        conn.admit(conn.admitted());
        let is_full = !self.shared.table().can_admit(node, self.shared.limits.peers_max);
        if is_full || !conn.is_open() {
            if is_full && plane == Plane::Control {
                tracing::warn!(%node, "a node was rejected: {PEER_LIMIT_MESSAGE}");
                send_last(&self.shared, stream, node, &conn, &PeerMsg::Full);
                self.shared.spawn(close_later(self.shared.clone(), conn, DownReason::Left));
            } else {
                self.swarm.close_connection(conn.id);
            }
            let why = if is_full { PEER_LIMIT_MESSAGE } else { "the connection closed at once" };
            drop(reply.map(|reply| reply.send(Err(MeshError::NoRoute { node, why: why.to_owned() }))));
            return;
        }
        if let Err(why) = self.register_connection(&conn, node) {
            self.swarm.close_connection(conn.id);
            drop(reply.map(|reply| reply.send(Err(MeshError::NoRoute { node, why: why.to_owned() }))));
            return;
        }
        tracing::debug!(%node, %plane, addr = %conn.remote, dialer = conn.dialer, "connected");
        match plane {
            Plane::Bulk => {
                self.shared.spawn(guard(self.shared.clone(), conn.clone(), authority, None));
                self.shared.table().insert_bulk(node, conn);
                drop(reply.map(|reply| reply.send(Ok(node))));
            }
            Plane::Control => {
                let (drain, account) = (self.shared.drain.clone(), self.shared.account_on(&conn, node));
                let link::Link { tx, rx, .. } =
                    link::spawn(stream, node, conn.admitted(), account, wire::LIMITS, drain, &self.shared.links);
                self.begin_cluster_news(&conn, node, &tx);
                self.shared.spawn(guard(self.shared.clone(), conn.clone(), authority, Some(tx.clone())));
                self.dial_scheduler.connected(node);
                self.pending_syncs.extend(reply.map(|reply| (conn.id, (node, reply))));
                self.membership.connected(self.started.elapsed(), node, self.join_conns.contains(&conn.id));
                self.shared.spawn(forward_messages(self.shared.clone(), conn.clone(), node, rx));
                self.shared.table().insert_control(node, conn, tx);
            }
        }
        self.shared.table_changed.send_replace(());
    }

    fn on_closed(&mut self, peer: PeerId, id: ConnectionId, cause: Option<&ConnectionError>) {
        self.unadmitted.remove(&id);
        self.streams.remove(&id);
        self.end_cluster_news(id);
        self.join_conns.remove(&id);
        let Some(node) = node_of(&peer) else { return };
        if let Some((_, reply)) = self.pending_syncs.remove(&id) {
            let source = std::io::Error::from(std::io::ErrorKind::UnexpectedEof);
            drop(reply.send(Err(MeshError::Broken { node, source })));
        }
        let plane = self.shared.table().remove(node, id);
        match plane {
            Some(_) => self.shared.table_changed.send_replace(()),
            None => self.dial_scheduler.failed(Instant::now(), node),
        }
        if plane != Some(Plane::Control) || self.connected(node) || self.leaving {
            return;
        }
        tracing::debug!(%node, ?cause, "disconnected");
        // Without a cause, this node has closed the connection.
        let hung_up = cause.is_some_and(|cause| !dial_errors::is_network_failure(cause));
        let reason = if hung_up { Disconnect::HungUp } else { Disconnect::Broken };
        self.membership.disconnected(self.started.elapsed(), node, reason);
        self.plan_dials();
        match self.membership.member(node) {
            Some(_) if hung_up => self.dial_scheduler.dial_now(Instant::now(), node),
            Some(_) => {}
            None => self.dial_scheduler.postpone(node, Instant::now() + LEAVE_GRACE),
        }
    }

    fn connected(&self, node: NodeId) -> bool {
        self.shared.table().has_control(node)
    }

    // ---- messages of peers

    fn on_message(&mut self, conn: ConnectionId, sender: NodeId, access: Access, msg: PeerMsg) {
        match msg {
            _ if self.leaving => {}
            PeerMsg::Gossip(message) => {
                if self.earlier_peers.contains(conn) {
                    self.check_earlier_hello(sender, &message);
                }
                if !self.shared.is_outdated_node(sender) {
                    let message = self.filter_authorized(message, sender, access);
                    self.on_gossip(conn, sender, &message);
                }
            }
            PeerMsg::Revoked(_) | PeerMsg::Rotated(_) | PeerMsg::TicketInvalid(_) => {
                self.on_access_update(conn, sender, access, msg)
            }
            PeerMsg::DialBack { from, to, plane } if to == self.shared.node => self.dial_back(from, plane),
            PeerMsg::DialBack { from, to, .. } if from == sender => self.send(&[to], &msg),
            PeerMsg::DialBack { .. } => {}
            PeerMsg::Duplicate { original } if access == Access::Full => duplicates::give_way(&self.shared, &original),
            PeerMsg::Duplicate { .. } => {}
            PeerMsg::HasEarlierPeer(true) if access >= Access::Worker => self.refuse_outdated_cluster(conn, sender),
            PeerMsg::HasEarlierPeer(_) => {}
            PeerMsg::Cluster(news) if access == Access::Full => self.on_cluster_news(conn, sender, news),
            PeerMsg::Cluster(_) => {}
            PeerMsg::Release => self.on_release_request(sender, conn),
            PeerMsg::Released => self.release(sender, conn),
            PeerMsg::Full => {
                self.fail_dial(conn, "it has reached its limit of peers: start it with a larger --peers-max");
            }
        }
    }

    fn on_gossip(&mut self, conn: ConnectionId, sender: NodeId, message: &Message<MemberProfile>) {
        self.membership.receive(self.started.elapsed(), sender, message);
        // The members are published before a dial is answered.
        self.apply_effects();
        match message {
            Message::Hello(_) | Message::Synced => {
                let is_done = |id: &ConnectionId| matches!(message, Message::Synced) || !self.join_conns.contains(id);
                for (_, (node, reply)) in self.pending_syncs.extract_if(|id, (node, _)| *node == sender && is_done(id))
                {
                    drop(reply.send(Ok(node)));
                }
            }
            Message::News(reports)
                if reports.iter().any(|it| it.ident.node() == sender && it.state == State::Down(Departure::Left)) =>
            {
                self.fail_dial(conn, "it is leaving the cluster");
            }
            _ => {}
        }
    }

    /// Refuses to join a peer that still works with nodes of protocol 14, since a scheduler could give those nodes
    /// values that they would misread. A node that has joined already stays, so that one stray process cannot stop it.
    fn refuse_outdated_cluster(&mut self, conn: ConnectionId, sender: NodeId) {
        let error = MeshError::Refused { at: format!("node {sender}"), refusal: Refusal::OutdatedCluster };
        match self.pending_syncs.remove(&conn) {
            Some((_, reply)) => {
                drop(reply.send(Err(error)));
                self.swarm.close_connection(conn);
            }
            None => tracing::warn!(node = %sender, "{}", Refusal::OutdatedCluster),
        }
    }

    fn fail_dial(&mut self, conn: ConnectionId, why: &str) {
        if let Some((node, reply)) = self.pending_syncs.remove(&conn) {
            drop(reply.send(Err(MeshError::NoRoute { node, why: why.to_owned() })));
        }
    }

    /// Dials a member that cannot dial this node.
    fn dial_back(&mut self, node: NodeId, plane: Plane) {
        let is_known = self.membership.member(node).is_some() || self.connected(node);
        let in_flight = || self.shared.pool.gate(node, plane).try_lock().is_err();
        if !is_known || in_flight() || self.shared.table().conn(node, plane).is_some() {
            return;
        }
        let shared = self.shared.clone();
        self.shared.spawn(async move {
            if let Err(error) = shared.connection(node, plane).await {
                tracing::debug!(%node, %error, "a node could not be dialed back");
            }
        });
    }

    // ---- time

    fn wake_at(&self) -> Instant {
        let dials = self.dial_scheduler.wake_at().into_iter().chain(self.seeds.wake_at());
        dials.fold(self.started + self.membership.wake_at(), Instant::min)
    }

    fn on_timer(&mut self, now: Instant) {
        // Two siblings without addresses depend on a relay, which may be gone.
        self.membership.tick(now - self.started, |ident| {
            (self.shared.dialable || ident.profile().is_dialable()) && self.siblings.contains(ident.node())
        });
        if self.unverified_leaders.expire(now) {
            self.plan_dials();
        }
        if now >= self.sweep_at {
            self.sweep_idle(now);
        }
        let capacity = self.shared.limits.peers_max.saturating_sub(self.shared.table().peer_count());
        for (node, addrs) in self.dial_scheduler.due(now, capacity) {
            let addr = addrs.first().cloned().unwrap_or_else(Multiaddr::empty);
            self.dial(PendingDial { plane: Plane::Control, node: Some(node), addr, reply: None }, addrs);
        }
        for (addr, node) in self.seeds.due(now) {
            let shared = self.shared.clone();
            // The address may now belong to another cluster, so only a node without any peers joins it.
            let expected_node = node.filter(|_| shared.table().peer_count() > 0);
            self.shared.spawn(async move {
                if let Err(error) = seeds::join(&shared, &addr, expected_node).await {
                    tracing::debug!(%addr, %error, "no node answers at a seed address");
                }
            });
        }
    }

    fn leave_message(&self) -> PeerMsg {
        PeerMsg::Gossip(self.membership.goodbye_message())
    }

    /// Closes all connections gracefully, within [`CLOSE_TIMEOUT`].
    async fn close(mut self) {
        let open: Vec<_> = self.swarm.behaviour().ids().collect();
        for id in open {
            self.swarm.close_connection(id);
        }
        let closing = async {
            while self.swarm.behaviour().ids().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        drop(tokio::time::timeout(CLOSE_TIMEOUT, closing).await);
    }
}

/// Sends the only message of a control connection. Its link is not drained when the mesh shuts down.
fn send_last(shared: &MeshShared, stream: Stream, node: NodeId, conn: &Conn, msg: &PeerMsg) {
    let (cancel, account) = (shared.cancel.child_token(), shared.account_on(conn, node));
    let link = link::spawn(stream, node, conn.admitted(), account, wire::LIMITS, cancel, &shared.links);
    link.tx.try_send(msg.encode()).ok();
}

/// Forwards the messages of a peer to the driver until the peer sends no more, and then closes the connection.
async fn forward_messages(shared: Arc<MeshShared>, conn: Conn, node: NodeId, mut rx: link::LinkReceiver) {
    let (id, access) = (conn.id, conn.admitted().access());
    loop {
        let Some(frame) = rx.recv().await else {
            return close_later(shared, conn, DownReason::Left).await;
        };
        match PeerMsg::decode(&frame) {
            Ok(msg) => {
                // All peers share the driver's queue, so each is throttled here.
                let units = accounts::gossip_units(&shared, &msg, frame.len());
                tokio::select! {
                    biased;
                    () = rx.account().spend(Budget::Gossip, units) => {}
                    // Throttling ends with the connection.
                    () = conn.closed.cancelled() => return,
                }
                drop(shared.cmds.send(Cmd::Message { conn: id, node, access, msg }).await);
            }
            Err(error) => {
                rx.account().report(Offence::Malformed, &format_args!("its gossip cannot be read: {error}"));
                break;
            }
        }
    }
    drop(shared.cmds.send(Cmd::Close { conn: id }).await);
}

/// Closes the connection to a node that is down, after a grace period in which a leaving node can close it itself and
/// an unresponsive node can recover.
async fn close_later(shared: Arc<MeshShared>, conn: Conn, reason: DownReason) {
    let linger = if reason == DownReason::Left { LEAVE_GRACE } else { RECOVERY_GRACE };
    if tokio::time::timeout(linger, conn.closed.cancelled()).await.is_ok() {
        return;
    }
    let has_recovered =
        reason != DownReason::Left && node_of(&conn.peer).is_some_and(|node| shared.member(node).is_some());
    if !has_recovered {
        drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
    }
}
