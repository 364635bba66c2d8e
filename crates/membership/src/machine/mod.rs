//! The membership state machine: inputs, effects and message handling. `reports` updates the member table, and `timers`
//! does the periodic work.

mod reports;
#[cfg(test)]
mod tests;
mod timers;

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::ids::NodeId;

use crate::detector::{FailureDetector, SUSPECT_AFTER};
use crate::health::LocalHealth;
use crate::message::REPORTS_MAX;
use crate::news::GossipQueue;
use crate::scale::MeshSize;
use crate::table::{MemberEntry, MemberTable};
use crate::{Departure, Ident, Message, Overlay, Profile, Report, State};

/// The number of consecutive checksum mismatches after which a stable table is synced.
const MISMATCHES_MIN: u8 = 2;

/// The number of mismatches after which a table is synced even though it keeps changing.
const MISMATCHES_MAX: u8 = 20;

/// After a peer reports this node as down, a disconnect within this time is not evidence that the peer has exited.
const DOWN_REPORT_TTL: Duration = Duration::from_secs(3);

/// One node's view of the membership. Each input carries the time since the machine was created, and the caller drains
/// the [effects](Membership::take_effects) afterwards.
pub struct Membership<P> {
    me: MemberEntry<P>,
    table: MemberTable<P>,
    /// Exactly the connected nodes.
    peers: BTreeMap<NodeId, PeerState>,
    overlay: Overlay,
    /// The overlay over the members that went down without leaving. They are redialed to heal partitions.
    lost: Overlay,
    /// True if members or peers have changed since the overlay and the monitored members were selected.
    is_overlay_stale: bool,
    detector: FailureDetector,
    health: LocalHealth,
    news: GossipQueue<P>,
    /// The current input's timestamp, in active time. The next two fields are in active time too.
    now: Duration,
    next_check_at: Duration,
    settled_at: Duration,
    /// In real time, since the peers' clocks keep running while this node stalls.
    next_heartbeat_at: Duration,
    effects: Vec<Effect<P>>,
}

#[derive(Default)]
struct PeerState {
    /// From this time on, a closed connection means that the peer's process has exited. `None` before its `Hello`,
    /// since it may have aborted the handshake.
    committed_from: Option<Duration>,
    /// The number of consecutive heartbeats whose checksum differed from this node's.
    mismatches: u8,
}

/// An action or notification for the caller.
#[derive(Debug)]
pub enum Effect<P> {
    /// Send a message, or drop it if a queue is full.
    Send {
        /// The peers.
        to: Vec<NodeId>,
        /// The message for each of them.
        message: Message<P>,
    },
    /// A member, which may be this node, has joined, come back, or changed its identity.
    Up(Ident<P>),
    /// A member is down. Emitted again if it later turns out to have left gracefully.
    Down(NodeId, Departure),
    /// A client is no longer known here, because its idle connection was closed.
    ClientReleased(NodeId),
    /// This node is, as far as it knows, the first to suspect a member.
    Suspected(NodeId),
    /// This node was declared down, and has rejoined with a new incarnation.
    Rejoined,
    /// [`Membership::wanted`] may have changed.
    OverlayChanged,
}

/// The reason why the last connection with a peer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// The other side has closed it without notice.
    HungUp,
    /// Both sides have agreed that they do not need it.
    Released,
    /// The network failed, or this side closed the connection. This is no evidence about the peer.
    Broken,
}

impl<P: Profile> Membership<P> {
    /// Creates the state machine of a node with no peers.
    pub fn new(me: Ident<P>) -> Membership<P> {
        let mut membership = Membership {
            me: MemberEntry { ident: me.clone(), version: 0, departure: None },
            table: MemberTable::new(),
            peers: BTreeMap::new(),
            overlay: Overlay::default(),
            lost: Overlay::default(),
            is_overlay_stale: false,
            detector: FailureDetector::default(),
            health: LocalHealth::default(),
            news: GossipQueue::new(),
            now: Duration::ZERO,
            next_check_at: Duration::ZERO,
            next_heartbeat_at: Duration::ZERO,
            settled_at: Duration::ZERO,
            effects: Vec::new(),
        };
        membership.announce(me, 0);
        membership
    }

    /// This node, as others know it.
    pub fn me(&self) -> &Ident<P> {
        &self.me.ident
    }

    /// A live member.
    pub fn member(&self, node: NodeId) -> Option<&Ident<P>> {
        self.table.get_live(node).map(|entry| &entry.ident)
    }

    /// The number of live members without clients.
    pub fn node_count(&self) -> usize {
        self.table.live_nodes()
    }

    /// The memory size of the member table, excluding allocator overhead and the profiles' heap data.
    pub fn table_bytes(&self) -> usize {
        self.table.nbytes()
    }

    /// The live members with which this node stays connected.
    pub fn overlay(&self) -> &Overlay {
        &self.overlay
    }

    /// The nodes to dial: the overlay, and a few that may be alive across a network partition. May contain duplicates.
    pub fn wanted(&self) -> impl Iterator<Item = &Ident<P>> {
        let others = self.overlay.nodes().chain(self.lost.nodes()).filter(|node| *node != self.me().node());
        let entries = others.filter_map(|node| self.table.get(node));
        entries.filter(|entry| entry.departure != Some(Departure::Left)).map(|entry| &entry.ident)
    }

    /// The effects of the inputs since the last call, in order.
    pub fn take_effects(&mut self) -> Vec<Effect<P>> {
        std::mem::take(&mut self.effects)
    }

    /// Handles a new connection. If this node is joining through it, the peer's member table is always requested.
    pub fn connected(&mut self, time: Duration, peer: NodeId, is_join: bool) {
        self.advance(time);
        let was_partitioned =
            self.peers.is_empty() || self.table.get(peer).is_some_and(|entry| entry.departure.is_some());
        self.peers.entry(peer).or_default();
        self.is_overlay_stale = true;
        let hubs = self.overlay.hubs.iter().filter_map(|hub| self.table.get_live(*hub));
        let hello = std::iter::once(&self.me).chain(hubs).map(|entry| self.report(entry)).collect();
        self.send(peer, Message::Hello(hello));
        if self.announced_slowness() > 0 {
            // Send a heartbeat now, since the peer would time out before the next one.
            self.send(peer, self.heartbeat());
        }
        if is_join || was_partitioned {
            self.request_sync(peer);
        }
    }

    /// Handles the loss of the last connection to a peer.
    pub fn disconnected(&mut self, time: Duration, node: NodeId, reason: Disconnect) {
        self.advance(time);
        let Some(peer) = self.peers.remove(&node) else { return };
        self.is_overlay_stale = true;
        match reason {
            Disconnect::HungUp if peer.committed_from.is_some_and(|from| from <= self.now) => self.suspect(node, true),
            Disconnect::Released if self.member(node).is_some_and(Ident::is_client) => {
                self.detector.drop_suspicion(node);
                self.table.remove(node);
                self.effects.push(Effect::ClientReleased(node));
            }
            _ => {}
        }
    }

    /// Handles a message, which may arrive after its connection has closed.
    pub fn receive(&mut self, time: Duration, sender: NodeId, message: &Message<P>) {
        self.advance(time);
        if let Some(peer) = self.peers.get_mut(&sender) {
            peer.committed_from.get_or_insert(self.now);
            self.record_message(sender);
        }
        let me = self.me().node();
        match *message {
            Message::Hello(ref reports) | Message::News(ref reports) => {
                let corrections: Vec<_> = reports.iter().filter_map(|report| self.merge(sender, report)).collect();
                self.send_reports(sender, &corrections);
            }
            Message::Heartbeat { checksum, slowness } => self.on_heartbeat(sender, checksum, slowness),
            Message::Sync(ref digest) => {
                let reports: Vec<_> = self.table.differing_members(digest).map(|entry| self.report(entry)).collect();
                self.send_reports(sender, &reports);
                self.send(sender, Message::Synced);
            }
            Message::Ping { from, to } if to == me => self.send(sender, Message::Ack { from: me, to: from }),
            Message::Ack { from, to } if to == me => self.record_message(from),
            Message::Ping { from, to } | Message::Ack { from, to } if from == sender => self.send(to, message.clone()),
            Message::Ping { .. } | Message::Ack { .. } | Message::Synced => {}
        }
    }

    /// Changes the data that this node announces about itself.
    pub fn introduce(&mut self, time: Duration, profile: P) {
        self.advance(time);
        self.announce(Ident::new(self.me().node(), self.me().incarnation() + 1, profile), 0);
    }

    /// The leave message for all peers. The machine must get no further input after it is sent.
    pub fn goodbye_message(&self) -> Message<P> {
        Message::News(vec![Report { version: self.me.version + 1, ..self.me.report(State::Down(Departure::Left)) }])
    }

    fn size(&self) -> MeshSize {
        MeshSize(self.node_count())
    }

    /// True if this node relies on a hub to announce and monitor new members and members that it has never met.
    fn relies_on_hub(&self) -> bool {
        let hubs = &self.overlay.hubs;
        self.size().is_large()
            && !hubs.contains(&self.me().node())
            && hubs.iter().any(|hub| self.peers.contains_key(hub))
    }

    fn advance(&mut self, time: Duration) {
        let was_frozen = time >= self.health.real_time(self.next_check_at) + SUSPECT_AFTER;
        self.now = self.health.active_time(time, self.next_check_at);
        if was_frozen {
            // A disconnect may be noticed before the down report that was sent on that connection.
            let committed = self.peers.values_mut().filter_map(|peer| peer.committed_from.as_mut());
            committed.for_each(|from| *from = self.now + DOWN_REPORT_TTL);
        }
    }

    fn record_message(&mut self, node: NodeId) {
        self.detector.record_message(self.now, node);
        // No other node knows of a suspicion of a client, so it needs no refutation.
        if self.detector.state(node) != State::Alive && self.member(node).is_some_and(Ident::is_client) {
            self.detector.drop_suspicion(node);
        }
    }

    fn on_heartbeat(&mut self, sender: NodeId, checksum: u64, slowness: u8) {
        if self.peers.contains_key(&sender) && self.member(sender).is_some() {
            self.detector.set_slowness(self.now, sender, slowness);
        }
        // Resend any suspicion of the sender, which may have missed it and so cannot refute it.
        let report = self.table.get(sender).map(|entry| self.report(entry));
        self.send_reports(sender, report.filter(|report| report.state != State::Alive).as_slice());
        let Some(peer) = self.peers.get_mut(&sender) else { return };
        peer.mismatches = if checksum == self.table.checksum() { 0 } else { peer.mismatches + 1 };
        if peer.mismatches >= if self.now >= self.settled_at { MISMATCHES_MIN } else { MISMATCHES_MAX } {
            peer.mismatches = 0;
            self.request_sync(sender);
        }
    }

    fn request_sync(&mut self, peer: NodeId) {
        self.settled_at = self.now + self.size().settled_after();
        self.send(peer, Message::Sync(self.table.digest()));
    }

    fn send_reports(&mut self, peer: NodeId, reports: &[Report<P>]) {
        for reports in reports.chunks(REPORTS_MAX) {
            self.send(peer, Message::News(reports.to_vec()));
        }
    }

    fn send(&mut self, peer: NodeId, message: Message<P>) {
        if self.peers.contains_key(&peer) {
            self.effects.push(Effect::Send { to: vec![peer], message });
        }
    }

    fn send_to_all(&mut self, message: Message<P>) {
        self.effects.push(Effect::Send { to: self.peers.keys().copied().collect(), message });
    }
}
