//! The task that drives a mesh: it runs the swarm and the membership machine, and decides who is dialed when.
//!
//! It never waits for another task: its messages go into queues that have room, or are dropped. Handshakes, links and
//! transfers run in tasks of their own, which report how they ended.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use foca::State;
use futures::StreamExt;
use futures::future::join_all;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionError, ConnectionId, DialError, Swarm, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};
use starling_core::ids::NodeId;
use tokio::sync::{Semaphore, mpsc};

use super::admission::{AdmitError, Parties, Plane, dial, listen};
use super::listen::EarlyEvents;
use super::membership::{Ident, MemberReport, Membership};
use super::net::{self, Behaviour, BehaviourEvent, Conn, OpenError};
use super::redial::{Redials, wanted};
use super::seeds::{self, SeedAddresses};
use super::shared::{Cmd, DialReply, Down, MembersView, MeshShared};
use super::siblings::Siblings;
use super::wire::{self, PeerMsg};
use super::{DownReason, MeshError, MeshEvent, bulk, dialing, link, node_of, peer_of, relay};

/// The time that a peer whose connection closed has to come back before its process is taken for gone.
const GRACE: Duration = Duration::from_secs(1);

/// The largest number of inbound streams that are served on one connection.
const STREAMS_SERVED: usize = 256;

/// The time that a refused peer has to read the reason.
const REFUSAL_LINGER: Duration = Duration::from_secs(1);

/// The time that a peer that leaves has to close the connection.
const FAREWELL_LINGER: Duration = Duration::from_secs(3);

/// The time that a silent node has to come back before its connections are closed.
const RETURN_LINGER: Duration = Duration::from_secs(1);

/// The time that all connections have to close in order when the mesh ends.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The number of relays that are given a packet for an unconnected node.
const PACKET_RELAYS: usize = 2;

/// The number of members that are remembered with the reason why they are down.
const DOWN_REMEMBERED: usize = 1024;

/// A dial in progress.
struct Dialing {
    plane: Plane,
    /// The node to reach; `None` if a person gave only the address.
    node: Option<NodeId>,
    addr: Multiaddr,
    reply: Option<DialReply>,
}

/// The time for which a peer's report that this node is down explains that the peer closes its connections.
const DOWN_REPORT_VALID: Duration = Duration::from_secs(3);

/// A member whose last control connection closed.
struct MissingMember {
    ident: Ident,
    /// In [`Membership::own_time`].
    deadline: Instant,
    /// True if only the end of the member's process explains that.
    has_ended: bool,
}

pub(crate) struct MeshDriver {
    shared: Arc<MeshShared>,
    swarm: Swarm<Behaviour>,
    membership: Membership,
    dials: HashMap<ConnectionId, Dialing>,
    /// Inbound connections whose admission stream has not come yet.
    unadmitted: HashMap<ConnectionId, Conn>,
    /// Joins whose connection is admitted, and that wait for the first message of the node there.
    syncing: HashMap<ConnectionId, DialReply>,
    streams: HashMap<ConnectionId, Arc<Semaphore>>,
    redials: Redials,
    missing: BTreeMap<NodeId, MissingMember>,
    /// Members that will be declared down because their processes have ended.
    ended: BTreeSet<NodeId>,
    /// Peers that have reported this node as down, and the time of the report.
    reported_us_down: BTreeMap<NodeId, Instant>,
    /// The relay through which packets of an unconnected node have come, by node.
    routes: BTreeMap<NodeId, NodeId>,
    seeds: SeedAddresses,
    siblings: Siblings,
    leaving: bool,
}

impl MeshDriver {
    pub(crate) fn new(shared: Arc<MeshShared>, swarm: Swarm<Behaviour>, membership: Membership) -> MeshDriver {
        let redials = Redials::new(shared.node, shared.dialable);
        MeshDriver {
            siblings: Siblings::join(shared.node),
            shared,
            swarm,
            membership,
            dials: HashMap::new(),
            unadmitted: HashMap::new(),
            syncing: HashMap::new(),
            streams: HashMap::new(),
            redials,
            missing: BTreeMap::new(),
            ended: BTreeSet::new(),
            reported_us_down: BTreeMap::new(),
            routes: BTreeMap::new(),
            seeds: SeedAddresses::default(),
            leaving: false,
        }
    }

    pub(crate) async fn run(mut self, mut cmds: mpsc::Receiver<Cmd>, early: EarlyEvents) {
        let cancel = self.shared.cancel.clone();
        let mut always_dialed = self.shared.always_dialed.subscribe();
        self.publish();
        for event in early {
            self.on_event(event);
        }
        loop {
            let wake = self.wake_at();
            tokio::select! {
                event = self.swarm.select_next_some() => self.on_event(event),
                Some(cmd) = cmds.recv() => self.on_cmd(cmd),
                // `shared` holds the sender, so the channel stays open.
                Ok(()) = always_dialed.changed() => self.publish(),
                () = tokio::time::sleep_until(wake.into()) => self.on_time(Instant::now()),
                () = cancel.cancelled() => break,
            }
            self.perform();
        }
        cmds.close();
        self.close().await;
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Up(conn)) => self.on_up(conn),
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
                self.dial(Dialing { plane: Plane::Control, node, addr: addr.clone(), reply: Some(reply) }, vec![addr]);
            }
            Cmd::JoinEnded { addr, outcome } => {
                self.seeds.join_ended(Instant::now(), &addr, outcome);
                self.publish();
            }
            Cmd::Dial { node, addrs, plane, reply } => {
                let addr = addrs.first().cloned().unwrap_or_else(Multiaddr::empty);
                self.dial(Dialing { plane, node: Some(node), addr, reply: Some(reply) }, addrs);
            }
            Cmd::Admitted { conn, plane, stream, reply } => self.on_admitted(conn, plane, stream, reply),
            Cmd::Message { conn, node, msg } => self.on_message(conn, node, msg),
            Cmd::Close { conn } => {
                self.swarm.close_connection(conn);
            }
            Cmd::Introduce { info, done } => {
                self.membership.introduce(Instant::now(), info);
                self.perform();
                done.send(()).ok();
            }
            Cmd::Leave { done } => {
                self.leaving = true;
                let farewell = self.farewell().encode();
                let neighbours: Vec<_> = self.shared.table().neighbours().map(|(_, sender)| sender.clone()).collect();
                // Unlike gossip, a farewell waits for room in a full queue. Nothing would replace it.
                self.shared.spawn(async move {
                    let telling = neighbours.into_iter().map(|sender| {
                        let farewell = farewell.clone();
                        async move { sender.send(farewell).await.ok() }
                    });
                    drop(join_all(telling).await);
                    done.send(()).ok();
                });
            }
        }
    }

    // ---- connections

    fn dial(&mut self, dialing: Dialing, addrs: Vec<Multiaddr>) {
        let opts = match dialing.node {
            None => DialOpts::unknown_peer_id().address(dialing.addr.clone()).allocate_new_port().build(),
            Some(node) => {
                let Some(peer) = peer_of(&node) else {
                    return self
                        .dialed(dialing, Err(MeshError::NoRoute { node, why: "no such key exists".to_owned() }));
                };
                DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addrs).allocate_new_port().build()
            }
        };
        let id = opts.connection_id();
        match self.swarm.dial(opts) {
            Ok(()) => drop(self.dials.insert(id, dialing)),
            Err(error) => {
                let error = dialing::error(&dialing.addr, &error);
                self.dialed(dialing, Err(error));
            }
        }
    }

    /// Handles the end of a dial that led to no admitted connection.
    fn dialed(&mut self, dialing: Dialing, outcome: Result<NodeId, MeshError>) {
        if let (Some(node), Plane::Control, Err(error)) = (dialing.node, dialing.plane, &outcome) {
            tracing::debug!(%node, %error, "a dial failed");
            self.redials.failed(Instant::now(), node);
        }
        if let Some(reply) = dialing.reply {
            drop(reply.send(outcome));
        }
    }

    fn on_dial_error(&mut self, id: ConnectionId, error: &DialError) {
        if let Some(dialing) = self.dials.remove(&id) {
            let error = dialing::error(&dialing.addr, error);
            self.dialed(dialing, Err(error));
        }
    }

    /// Handles a new connection, which is closed if it is not admitted in time.
    fn on_up(&mut self, conn: Conn) {
        self.streams.insert(conn.id, Arc::new(Semaphore::new(STREAMS_SERVED)));
        if conn.dialer {
            match self.dials.remove(&conn.id) {
                Some(dialing) => {
                    self.shared.spawn(admit_dialed(self.shared.clone(), conn, dialing.plane, dialing.reply))
                }
                None => drop(self.swarm.close_connection(conn.id)),
            }
            return;
        }
        self.unadmitted.insert(conn.id, conn.clone());
        let shared = self.shared.clone();
        self.shared.spawn(async move {
            tokio::select! {
                () = conn.closed.cancelled() => {}
                () = tokio::time::sleep(shared.limits.handshake_timeout) => {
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
        let Some(Ok(permit)) = self.streams.get(&id).map(|streams| streams.clone().try_acquire_owned()) else {
            tracing::debug!(%node, "a stream was dropped: too many are being served");
            return;
        };
        let (link, bulk, conn) = (*protocol == net::LINK, *protocol == net::BULK, conn.clone());
        self.shared.spawn(async move {
            match (link, bulk) {
                (true, _) => relay::accept_link(shared, node, stream).await,
                (_, true) => bulk::serve(shared, node, Some(conn), stream).await,
                _ => relay::serve(shared, node, stream).await,
            }
            drop(permit);
        });
    }

    fn on_admitted(&mut self, conn: Conn, plane: Plane, stream: Stream, reply: Option<DialReply>) {
        let Some(node) = node_of(&conn.peer) else { return };
        if self.leaving {
            if plane == Plane::Control {
                // The link is not one of those that the mesh is ending now. It closes once it has written the farewell.
                let end = self.shared.cancel.child_token();
                let link = link::spawn(stream, node, wire::LIMITS, end, &self.shared.links);
                link.tx.try_send(self.farewell().encode()).ok();
            }
            drop(reply.map(|reply| reply.send(Err(MeshError::Closed))));
            return;
        }
        let full = self.shared.table().peer_count() >= self.shared.limits.peers_max && !self.connected(node);
        if full || !conn.is_open() {
            self.swarm.close_connection(conn.id);
            let why = if full { "this node has reached its limit of peers" } else { "the connection closed at once" };
            drop(reply.map(|reply| reply.send(Err(MeshError::NoRoute { node, why: why.to_owned() }))));
            return;
        }
        tracing::debug!(%node, %plane, addr = %conn.remote, dialer = conn.dialer, "connected");
        match plane {
            Plane::Bulk => {
                self.shared.table().insert_bulk(node, conn);
                drop(reply.map(|reply| reply.send(Ok(node))));
            }
            Plane::Control => {
                let drain = self.shared.drain.clone();
                let link::Link { tx, rx, .. } = link::spawn(stream, node, wire::LIMITS, drain, &self.shared.links);
                self.redials.connected(node);
                self.missing.remove(&node);
                self.reported_us_down.remove(&node);
                if let Some(reply) = reply {
                    self.syncing.insert(conn.id, reply);
                }
                for msg in self.sync_msgs() {
                    tx.try_send(msg.encode()).ok();
                }
                self.shared.spawn(forward_messages(self.shared.clone(), conn.clone(), node, rx));
                self.shared.table().insert_control(node, conn, tx);
            }
        }
        self.shared.table_changed.send_replace(());
    }

    fn on_closed(&mut self, peer: PeerId, id: ConnectionId, cause: Option<&ConnectionError>) {
        self.unadmitted.remove(&id);
        self.streams.remove(&id);
        let Some(node) = node_of(&peer) else { return };
        if let Some(reply) = self.syncing.remove(&id) {
            let source = std::io::Error::from(std::io::ErrorKind::UnexpectedEof);
            drop(reply.send(Err(MeshError::Broken { node, source })));
        }
        let plane = self.shared.table().remove(node, id);
        if plane.is_some() {
            self.shared.table_changed.send_replace(());
        }
        if plane != Some(Plane::Control) || self.connected(node) || self.leaving {
            return;
        }
        tracing::debug!(%node, ?cause, "disconnected");
        let now = Instant::now();
        let Some(ident) = self.membership.live().find(|ident| ident.node() == node).cloned() else {
            // The node may be one that is always dialed.
            self.publish();
            self.redials.postpone(node, now + FAREWELL_LINGER);
            return;
        };
        self.redials.dial_now(now, node);
        // A timeout says something about the network, and nothing about the process. Then gossip has to find out.
        if !cause.is_some_and(dialing::is_network_failure) {
            // A peer that closes the connection because it has taken this node for down is alive, behind a cut network.
            let believes_us_down =
                self.reported_us_down.remove(&node).is_some_and(|since| now < since + DOWN_REPORT_VALID);
            // Without a cause, this node closed the connection.
            let has_ended = cause.is_some() && !believes_us_down;
            let deadline = self.membership.own_time(now) + GRACE;
            self.missing.insert(node, MissingMember { ident, deadline, has_ended });
        }
    }

    fn connected(&self, node: NodeId) -> bool {
        self.shared.table().has_control(node)
    }

    // ---- messages of peers

    fn on_message(&mut self, conn: ConnectionId, from: NodeId, msg: PeerMsg) {
        let now = Instant::now();
        match msg {
            PeerMsg::Sync { me, reports } => {
                if me.as_ref().is_some_and(|me| me.node() != from) {
                    tracing::warn!(node = %from, "a node claims the identity of another one");
                    self.swarm.close_connection(conn);
                    return;
                }
                let is_down_report = |report: &MemberReport| report.state() == State::Down && !report.id().leaving();
                if me.is_none()
                    && reports.iter().any(|report| report.id().node() == self.shared.node && is_down_report(report))
                {
                    self.reported_us_down.insert(from, now);
                }
                let is_farewell =
                    me.is_none() && reports.iter().any(|report| report.id().node() == from && report.id().leaving());
                self.membership.apply_sync(now, me, reports);
                // The reason why a member is down is published before the members without it.
                self.perform();
                self.publish();
                if let Some(reply) = self.syncing.remove(&conn) {
                    let leaves = || MeshError::NoRoute { node: from, why: "it is leaving the cluster".to_owned() };
                    drop(reply.send(if is_farewell { Err(leaves()) } else { Ok(from) }));
                }
            }
            PeerMsg::Packet { from: author, to, data } if to == self.shared.node => {
                if author != from && self.shared.view.borrow().members.contains_key(&author) {
                    self.routes.insert(author, from);
                }
                self.membership.packet(now, &data);
            }
            // A packet is passed on once, to a node that is connected with this one.
            PeerMsg::Packet { from: author, to, data } if author == from => {
                let msg = PeerMsg::Packet { from, to, data };
                if let Some(sender) = self.shared.table().sender_to(to) {
                    sender.try_send(msg.encode()).ok();
                }
            }
            PeerMsg::Packet { .. } => {}
            PeerMsg::DialBack => self.dial_back(from),
        }
    }

    /// Makes a bulk connection to a peer that cannot dial this node.
    fn dial_back(&mut self, node: NodeId) {
        let under_way = self.shared.pool.gate(node, Plane::Bulk).try_lock().is_err();
        if under_way || self.shared.table().conn(node, Plane::Bulk).is_some() {
            return;
        }
        let shared = self.shared.clone();
        self.shared.spawn(async move {
            if let Err(error) = shared.connection(node, Plane::Bulk).await {
                tracing::debug!(%node, %error, "a node could not be dialed back");
            }
        });
    }

    // ---- time

    fn wake_at(&self) -> Instant {
        let far = Instant::now() + Duration::from_secs(60);
        let deadlines = self.missing.values().map(|missing| self.membership.real_time(missing.deadline));
        self.membership
            .wake_at()
            .into_iter()
            .chain(self.redials.wake_at())
            .chain(self.seeds.wake_at())
            .chain(deadlines)
            .fold(far, Instant::min)
    }

    fn on_time(&mut self, now: Instant) {
        if self.leaving {
            // A node that leaves probes, dials and declares down nobody, so it needs no timer.
            self.membership.stop();
            self.missing.clear();
            self.redials.clear();
            self.seeds.clear();
            return;
        }
        // Two siblings without addresses depend on a relay, which may be gone.
        let can_connect = |ident: &Ident| self.shared.dialable || !ident.addrs().is_empty();
        let is_running = |ident: &Ident| can_connect(ident) && self.siblings.contains(ident.node());
        self.membership.tick(now, is_running);
        let own_time = self.membership.own_time(now);
        for missing in self.missing.values_mut().filter(|it| it.deadline <= own_time && is_running(&it.ident)) {
            missing.deadline = own_time + GRACE;
        }
        let over: Vec<_> =
            self.missing.iter().filter(|(_, missing)| missing.deadline <= own_time).map(|(node, _)| *node).collect();
        for node in over {
            if let Some(missing) = self.missing.remove(&node)
                && !self.connected(node)
            {
                tracing::info!(%node, "a member's connection closed and it did not come back");
                if missing.has_ended {
                    self.ended.insert(node);
                }
                self.membership.declare_down(now, &missing.ident);
            }
        }
        let room = self.shared.limits.peers_max.saturating_sub(self.shared.table().peer_count());
        for (node, addrs) in self.redials.due(now, room) {
            let addr = addrs.first().cloned().unwrap_or_else(Multiaddr::empty);
            self.dial(Dialing { plane: Plane::Control, node: Some(node), addr, reply: None }, addrs);
        }
        for (addr, node) in self.seeds.due(now) {
            let shared = self.shared.clone();
            // A node of another cluster may answer there. Only a node without any peer joins it, since it has nothing
            // to lose.
            let only = node.filter(|_| shared.table().peer_count() > 0);
            self.shared.spawn(async move {
                if let Err(error) = seeds::join(&shared, &addr, only).await {
                    tracing::debug!(%addr, %error, "no node answers where this node once joined");
                }
            });
        }
    }

    // ---- actions of the membership machine

    fn perform(&mut self) {
        let out = &mut self.membership.out;
        let (packets, down) = (std::mem::take(&mut out.packets), std::mem::take(&mut out.down));
        let (changed, renewed) = (std::mem::take(&mut out.changed), std::mem::take(&mut out.renewed));
        let (introduced, left) = (std::mem::take(&mut out.introduced), std::mem::take(&mut out.left));
        if self.leaving {
            return;
        }
        if renewed {
            tracing::warn!("the other members took this node for down, and it joins them again");
        }
        if renewed || introduced {
            let me = PeerMsg::Sync { me: Some(self.membership.me().clone()), reports: Vec::new() };
            self.tell_neighbours(&me);
        }
        for (to, data) in packets {
            self.send_packet(to, &PeerMsg::Packet { from: self.shared.node, to, data });
        }
        // Other members may have reported the end a moment earlier.
        let ended = self.missing.iter().filter(|(_, missing)| missing.has_ended).map(|(node, _)| *node);
        let ended: BTreeSet<NodeId> = std::mem::take(&mut self.ended).into_iter().chain(ended).collect();
        for (ident, reason) in &down {
            self.forget(ident, *reason);
        }
        if changed || renewed || introduced || !down.is_empty() {
            let reason_of = |(ident, reason): &(Ident, DownReason)| {
                let has_ended = *reason == DownReason::Left || ended.contains(&ident.node());
                (ident.node(), Down { reason: *reason, has_ended })
            };
            let left = left.into_iter().map(|node| (node, Down { reason: DownReason::Left, has_ended: true }));
            let reasons: Vec<_> = down.iter().map(reason_of).chain(left).collect();
            self.shared.view.send_if_modified(|view| {
                let view = Arc::make_mut(view);
                if view.down.len() + reasons.len() > DOWN_REMEMBERED {
                    view.down.clear();
                }
                view.down.extend(reasons);
                false
            });
            self.publish();
            let back = Instant::now() + FAREWELL_LINGER;
            for (ident, _) in down.iter().filter(|(_, reason)| *reason == DownReason::Left) {
                self.redials.postpone(ident.node(), back);
            }
        }
    }

    /// Sends a packet to a node directly, or through nodes that are likely to be connected with it.
    fn send_packet(&mut self, to: NodeId, msg: &PeerMsg) {
        let frame = msg.encode();
        if let Some(sender) = self.shared.table().sender_to(to) {
            // A full queue drops the packet, as a network would.
            sender.try_send(frame).ok();
            return;
        }
        let known = self.routes.get(&to).copied();
        let relays: Vec<_> = known.into_iter().chain(self.shared.relay_candidates(to)).take(PACKET_RELAYS).collect();
        for relay in relays {
            if let Some(sender) = self.shared.table().sender_to(relay) {
                sender.try_send(frame.clone()).ok();
            }
        }
    }

    fn tell_neighbours(&self, msg: &PeerMsg) {
        let frame = msg.encode();
        for (_, sender) in self.shared.table().neighbours() {
            sender.try_send(frame.clone()).ok();
        }
    }

    fn farewell(&self) -> PeerMsg {
        PeerMsg::Sync { me: None, reports: vec![self.membership.farewell()] }
    }

    fn sync_msgs(&self) -> Vec<PeerMsg> {
        let reports = self.membership.reports();
        let mut me = Some(self.membership.me().clone());
        let mut msgs: Vec<_> = reports
            .chunks(wire::REPORTS_MAX)
            .map(|reports| PeerMsg::Sync { me: me.take(), reports: reports.to_vec() })
            .collect();
        if let Some(me) = me {
            msgs.push(PeerMsg::Sync { me: Some(me), reports: Vec::new() });
        }
        msgs
    }

    /// Ends everything that depends on a node that is down, without waiting for the network to notice. A node that
    /// leaves ends its links itself, once it has written their frames. A silent node is told that it is taken for down,
    /// and keeps its connections if it comes back then: on an overloaded machine, making them again would only add to
    /// the load.
    fn forget(&mut self, ident: &Ident, reason: DownReason) {
        let node = ident.node();
        self.missing.remove(&node);
        self.reported_us_down.remove(&node);
        self.routes.remove(&node);
        self.routes.retain(|_, via| *via != node);
        self.shared.pool.forget(node);
        self.shared.end_links(node, reason);
        let conns = self.shared.table().conns(node);
        if reason != DownReason::Left
            && let Some(sender) = self.shared.table().sender_to(node)
        {
            sender.try_send(PeerMsg::Sync { me: None, reports: vec![MemberReport::down(ident.clone())] }.encode()).ok();
        }
        for conn in conns {
            self.shared.spawn(close_later(self.shared.clone(), conn, reason));
        }
    }

    /// Publishes the members that the machine knows, and has the unconnected ones dialed.
    fn publish(&mut self) {
        let live = self.membership.live().chain(std::iter::once(self.membership.me()));
        let members: BTreeMap<_, _> = live.map(|ident| (ident.node(), ident.member())).collect();
        self.shared.view.send_if_modified(|view| {
            let changed = view.members != members;
            if changed {
                *view = Arc::new(MembersView { members, down: view.down.clone() });
            }
            changed
        });
        let now = Instant::now();
        let table = self.shared.table();
        let always_dialed = self.shared.always_dialed.borrow();
        let wanted = wanted(&self.membership, &always_dialed);
        self.redials.want(now, wanted.filter(|(node, _)| *node != self.shared.node && !table.has_control(*node)));
        // Without any peer, the known members may be out of date.
        let alone = table.peer_count() == 0;
        let view = self.shared.view.borrow().clone();
        self.seeds.update(now, |node| table.has_control(node) || !alone && view.members.contains_key(&node));
    }

    /// Closes all connections in order, within [`CLOSE_TIMEOUT`].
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

/// Forwards the messages of a peer to the driver until the peer sends no more, and then closes the connection.
async fn forward_messages(shared: Arc<MeshShared>, conn: Conn, node: NodeId, mut rx: link::LinkReceiver) {
    let id = conn.id;
    loop {
        let Some(frame) = rx.recv().await else {
            return close_later(shared, conn, DownReason::Left).await;
        };
        match PeerMsg::decode(&frame) {
            Ok(msg) => drop(shared.cmds.send(Cmd::Message { conn: id, node, msg }).await),
            Err(error) => {
                tracing::warn!(%node, %error, "a node sent a message that this release does not know");
                break;
            }
        }
    }
    drop(shared.cmds.send(Cmd::Close { conn: id }).await);
}

/// Closes the connection with a node that is down. A node that leaves has some time to close it itself, and a silent
/// node has some time to come back.
async fn close_later(shared: Arc<MeshShared>, conn: Conn, reason: DownReason) {
    let patience = if reason == DownReason::Left { FAREWELL_LINGER } else { RETURN_LINGER };
    if tokio::time::timeout(patience, conn.closed.cancelled()).await.is_ok() {
        return;
    }
    let back = reason != DownReason::Left && node_of(&conn.peer).is_some_and(|node| shared.member(node).is_some());
    if !back {
        drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
    }
}

async fn admit_dialed(shared: Arc<MeshShared>, conn: Conn, plane: Plane, reply: Option<DialReply>) {
    let timeout = shared.limits.handshake_timeout;
    let handshake = async {
        let node = node_of(&conn.peer).ok_or_else(|| not_starling(&conn, "its key is not an ed25519 key"))?;
        let mut stream = conn.open(net::ADMIT).await.map_err(|error| match error {
            OpenError::Unsupported(_) => not_starling(&conn, "it does not know starling's admission protocol"),
            error => MeshError::Broken { node, source: std::io::Error::other(error) },
        })?;
        let parties = Parties { secret: shared.secret.as_ref(), me: shared.node, peer: node };
        let outcome = dial(&mut stream, &parties, plane, || conn.admit()).await;
        outcome.map(|()| stream).map_err(|error| match error {
            AdmitError::Refused(refusal) => MeshError::Refused { at: conn.remote.to_string(), refusal },
            AdmitError::Io(source) => MeshError::Broken { node, source },
        })
    };
    let late = || MeshError::Timeout { what: format!("admission at {}", conn.remote), ms: timeout.as_millis() as u64 };
    let outcome = tokio::time::timeout(timeout, handshake).await.unwrap_or_else(|_| Err(late()));
    match outcome {
        Ok(stream) => drop(shared.cmds.send(Cmd::Admitted { conn, plane, stream, reply }).await),
        Err(error) => {
            tracing::debug!(addr = %conn.remote, %error, "a connection was not admitted");
            drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
            drop(reply.map(|reply| reply.send(Err(error))));
        }
    }
}

fn not_starling(conn: &Conn, why: &str) -> MeshError {
    MeshError::NotStarling { addr: conn.remote.clone(), why: why.to_owned() }
}

async fn admit_inbound(shared: Arc<MeshShared>, conn: Conn, mut stream: Stream) {
    // The whole connection has a deadline, so a handshake that begins late has less time.
    let Some(node) = node_of(&conn.peer) else {
        drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
        return;
    };
    let parties = Parties { secret: shared.secret.as_ref(), me: shared.node, peer: node };
    let error = match listen(&mut stream, &parties, || conn.admit()).await {
        Ok(plane) => {
            drop(shared.cmds.send(Cmd::Admitted { conn, plane, stream, reply: None }).await);
            return;
        }
        Err(error) => error,
    };
    tracing::info!(addr = %conn.remote, %error, "a connection was refused");
    if let AdmitError::Refused(refusal) = error {
        drop(shared.arrivals.try_send(MeshEvent::Refused { addr: conn.remote.clone(), refusal }));
        // The peer closes the connection once it has read the reason.
        drop(tokio::time::timeout(REFUSAL_LINGER, conn.closed.cancelled()).await);
    }
    drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
}
