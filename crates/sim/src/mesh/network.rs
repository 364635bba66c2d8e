//! The network model for membership: dials, ordered delivery, TCP retransmission, and the release of unneeded
//! connections. CPU time and bandwidth are free.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde::Serialize;
use starling_core::ids::NodeId;
use starling_membership::{Departure, Disconnect, Effect, Ident, MemberKind, Membership, Message, Profile};

use crate::rng::Rng;

const LATENCY: Duration = Duration::from_millis(1);
/// TCP's first retransmission timeout. It doubles with each further loss.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
/// The time between two rounds of a node's dials and releases.
const DIAL_INTERVAL: Duration = Duration::from_millis(500);
/// The time after which a partitioned or unneeded connection is closed.
const CLOSE_AFTER: Duration = Duration::from_secs(30);
/// How long the connection to a member that is down stays open for its return.
const RETURN_LINGER: Duration = Duration::from_secs(1);
/// The bytes that the link, yamux and Noise add to a message.
const FRAMING_BYTES: usize = 5 + 12 + 18;

#[derive(Clone, Debug, Serialize)]
pub(super) struct SimProfile {
    kind: MemberKind,
    is_dialable: bool,
    /// Stands for a name and an address.
    padding: [u8; 32],
}

impl Profile for SimProfile {
    fn kind(&self) -> MemberKind {
        self.kind
    }

    fn is_dialable(&self) -> bool {
        self.is_dialable
    }

    fn is_valid(&self) -> bool {
        true
    }
}

pub(super) struct MeshNode {
    pub(super) machine: Membership<SimProfile>,
    pub(super) is_running: bool,
    /// The node handles nothing before this time.
    pub(super) stalled_until: Duration,
    /// The node's side of a network partition. Only nodes on the same side reach each other.
    pub(super) side: u8,
    pub(super) conns: BTreeMap<usize, ConnectionState>,
    pub(super) sent_bytes: u64,
    started: Duration,
    tick_at: Option<Duration>,
}

pub(super) struct ConnectionState {
    /// The arrival of the last message, which no later one overtakes.
    arrival: Duration,
    last_needed: Duration,
}

enum NetEvent {
    Tick,
    Dial,
    Message(usize, Rc<Message<SimProfile>>),
    HangUp(usize),
    CloseUnlessRejoined(usize),
}

pub(super) struct SimMesh {
    pub(super) rng: Rng,
    pub(super) now: Duration,
    /// All nodes join at the first one.
    pub(super) nodes: Vec<MeshNode>,
    /// The share of packets that are lost and retransmitted.
    pub(super) loss_percent: u64,
    /// The share of messages that are lost for good, as in a full queue.
    pub(super) drop_percent: u64,
    /// Pairs of nodes that do not reach each other, the lower number first.
    pub(super) cut_pairs: BTreeSet<(usize, usize)>,
    pub(super) suspicions: u64,
    /// The down verdicts, as (observer, member, reason).
    pub(super) verdicts: Vec<(usize, usize, Departure)>,
    events: BTreeMap<(Duration, u64), (usize, NetEvent)>,
    event_count: u64,
}

impl SimMesh {
    pub(super) fn new(seed: u64) -> SimMesh {
        SimMesh {
            rng: Rng::new(seed),
            now: Duration::ZERO,
            nodes: Vec::new(),
            loss_percent: 0,
            drop_percent: 0,
            cut_pairs: BTreeSet::new(),
            suspicions: 0,
            verdicts: Vec::new(),
            events: BTreeMap::new(),
            event_count: 0,
        }
    }

    /// A scheduler and workers, `count` in all, that have started within a second.
    pub(super) fn cluster(seed: u64, count: u32) -> SimMesh {
        let mut mesh = SimMesh::new(seed);
        mesh.start(MemberKind::Scheduler, true);
        for _ in 1..count {
            mesh.run(Duration::from_secs(1) / count);
            mesh.start(MemberKind::Follower, true);
        }
        mesh
    }

    pub(super) fn start(&mut self, kind: MemberKind, is_dialable: bool) -> usize {
        let number = self.nodes.len();
        let mut id = [0; 32];
        id[..8].copy_from_slice(&self.rng.bits().to_le_bytes());
        id[28..].copy_from_slice(&(number as u32).to_le_bytes());
        let unix_ms = 1_800_000_000_000 + self.now.as_millis() as u64;
        let ident = Ident::new(NodeId(id), unix_ms, SimProfile { kind, is_dialable, padding: [0; 32] });
        self.nodes.push(MeshNode {
            machine: Membership::new(ident),
            is_running: true,
            stalled_until: Duration::ZERO,
            side: 0,
            conns: BTreeMap::new(),
            sent_bytes: 0,
            started: self.now,
            tick_at: None,
        });
        self.schedule(self.now, number, NetEvent::Dial);
        number
    }

    /// Stops a node, with the given kind of departure.
    pub(super) fn end(&mut self, node: usize, departure: Departure) {
        let peers: Vec<_> = self.nodes[node].conns.keys().copied().collect();
        if departure == Departure::Left {
            self.send(node, peers.iter().copied(), self.nodes[node].machine.goodbye_message());
        }
        if departure != Departure::Silent {
            peers.into_iter().for_each(|peer| self.transmit(node, peer, NetEvent::HangUp(node)));
        }
        self.nodes[node].is_running = false;
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, order), (node, event)) = next.remove_entry();
            self.now = at;
            if at < self.nodes[node].stalled_until {
                self.events.insert((self.nodes[node].stalled_until, order), (node, event));
            } else if self.nodes[node].is_running {
                self.handle(node, event);
                self.apply_effects(node);
            }
        }
        self.now = end;
    }

    /// Runs until every running node knows the running nodes and no others. Returns the time that this took.
    pub(super) fn converge(&mut self) -> Result<Duration, String> {
        let start_time = self.now;
        while let Some(node) = self.find_wrong_view() {
            if self.now - start_time > Duration::from_secs(180) {
                return Err(format!("node {node} has a wrong view after three minutes"));
            }
            self.run(Duration::from_millis(50));
        }
        Ok(self.now - start_time)
    }

    fn find_wrong_view(&self) -> Option<usize> {
        let is_node = |node: &usize| self.nodes[*node].machine.me().profile().kind != MemberKind::Client;
        let (live, ended): (Vec<_>, Vec<_>) = (0..self.nodes.len()).partition(|node| self.nodes[*node].is_running);
        let count = live.iter().copied().filter(is_node).count();
        live.into_iter().find(|&node| {
            self.nodes[node].machine.node_count() != count || ended.iter().any(|other| self.knows(node, *other))
        })
    }

    pub(super) fn knows(&self, node: usize, other: usize) -> bool {
        self.nodes[node].machine.member(self.id(other)).is_some()
    }

    fn id(&self, node: usize) -> NodeId {
        self.nodes[node].machine.me().node()
    }

    fn handle(&mut self, node: usize, event: NetEvent) {
        let time = self.now - self.nodes[node].started;
        match event {
            NetEvent::Tick => {
                if self.nodes[node].tick_at.take_if(|at| *at <= self.now).is_some() {
                    self.nodes[node].machine.tick(time, |_| false);
                }
            }
            NetEvent::Dial => {
                self.dial_wanted(node);
                self.close_unneeded(node);
                self.schedule(self.now + DIAL_INTERVAL, node, NetEvent::Dial);
            }
            NetEvent::Message(sender, message) if self.nodes[node].conns.contains_key(&sender) => {
                let sender = self.id(sender);
                self.nodes[node].machine.receive(time, sender, &message);
            }
            // TCP resets a connection that it does not know.
            NetEvent::Message(sender, _) => self.schedule(self.now + LATENCY, sender, NetEvent::HangUp(node)),
            NetEvent::HangUp(peer) => self.close(node, peer, Disconnect::HungUp),
            NetEvent::CloseUnlessRejoined(peer) if !self.knows(node, peer) => {
                self.transmit(node, peer, NetEvent::HangUp(node));
                self.close(node, peer, Disconnect::Broken);
            }
            NetEvent::CloseUnlessRejoined(_) => {}
        }
    }

    fn apply_effects(&mut self, node: usize) {
        for effect in self.nodes[node].machine.take_effects() {
            match effect {
                Effect::Send { to, message } => self.send(node, to.into_iter().map(node_index), message),
                Effect::Down(member, departure) => {
                    self.verdicts.push((node, node_index(member), departure));
                    self.schedule(self.now + RETURN_LINGER, node, NetEvent::CloseUnlessRejoined(node_index(member)));
                }
                Effect::Suspected(_) => self.suspicions += 1,
                Effect::Up(_) | Effect::ClientReleased(_) | Effect::Rejoined | Effect::OverlayChanged => {}
            }
        }
        let due = self.now.max(self.nodes[node].started + self.nodes[node].machine.wake_at());
        if self.nodes[node].tick_at.is_none_or(|at| due < at) {
            self.nodes[node].tick_at = Some(due);
            self.schedule(due, node, NetEvent::Tick);
        }
    }

    fn wanted(&self, node: usize) -> impl Iterator<Item = usize> {
        self.nodes[node].machine.wanted().map(|ident| node_index(ident.node())).chain((node != 0).then_some(0))
    }

    fn dial_wanted(&mut self, node: usize) {
        for peer in self.wanted(node).collect::<Vec<_>>() {
            let is_responsive = self.reaches(node, peer) && self.nodes[peer].stalled_until <= self.now;
            if !is_responsive || self.nodes[node].conns.contains_key(&peer) {
                continue;
            }
            let is_join = peer == 0 && !self.knows(node, peer);
            for (local, remote) in [(node, peer), (peer, node)] {
                let (id, end) = (self.id(remote), &mut self.nodes[local]);
                end.conns.insert(remote, ConnectionState { arrival: self.now, last_needed: self.now });
                end.machine.connected(self.now - end.started, id, is_join && local == node);
                self.apply_effects(local);
            }
        }
    }

    fn close_unneeded(&mut self, node: usize) {
        let old = self.nodes[node].conns.iter().filter(|(_, end)| end.last_needed + CLOSE_AFTER <= self.now);
        for peer in old.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            if !self.reaches(node, peer) {
                self.close(node, peer, Disconnect::Broken);
            } else if self.wanted(node).any(|wanted_peer| wanted_peer == peer)
                || self.wanted(peer).any(|wanted_peer| wanted_peer == node)
            {
                self.nodes[node].conns.entry(peer).and_modify(|end| end.last_needed = self.now);
            } else if self.nodes[peer].stalled_until <= self.now {
                self.close(node, peer, Disconnect::Released);
                self.close(peer, node, Disconnect::Released);
            }
        }
    }

    fn close(&mut self, node: usize, peer: usize, reason: Disconnect) {
        let (id, end) = (self.id(peer), &mut self.nodes[node]);
        end.conns.remove(&peer);
        end.machine.disconnected(self.now - end.started, id, reason);
    }

    fn reaches(&self, node: usize, peer: usize) -> bool {
        self.nodes[peer].is_running
            && self.nodes[node].side == self.nodes[peer].side
            && !self.cut_pairs.contains(&(node.min(peer), node.max(peer)))
    }

    fn send(&mut self, node: usize, to: impl Iterator<Item = usize>, message: Message<SimProfile>) {
        let size = postcard::serialize_with_flavor(&message, postcard::ser_flavors::Size::default()).unwrap_or(0);
        let message = Rc::new(message);
        for peer in to {
            self.nodes[node].sent_bytes += (size + FRAMING_BYTES) as u64;
            if matches!(*message, Message::Hello(_)) || !self.rng.chance(self.drop_percent) {
                self.transmit(node, peer, NetEvent::Message(node, message.clone()));
            }
        }
    }

    fn transmit(&mut self, node: usize, peer: usize, event: NetEvent) {
        let (mut arrival, mut timeout) = (self.now + LATENCY, RETRANSMIT_AFTER);
        while self.rng.chance(self.loss_percent) {
            arrival += timeout;
            timeout *= 2;
        }
        if self.reaches(node, peer)
            && let Some(end) = self.nodes[node].conns.get_mut(&peer)
        {
            arrival = arrival.max(end.arrival);
            end.arrival = arrival;
            self.schedule(arrival, peer, event);
        }
    }

    fn schedule(&mut self, at: Duration, node: usize, event: NetEvent) {
        self.event_count += 1;
        self.events.insert((at, self.event_count), (node, event));
    }
}

fn node_index(node: NodeId) -> usize {
    let [.., a, b, c, d] = node.0;
    u32::from_le_bytes([a, b, c, d]) as usize
}
