//! The members of the mesh: the protocol SWIM by the crate foca, as a pure machine. Packets and time come in; packets,
//! changes and a view come out.
//!
//! It decides who is a member and who is down. It never touches a socket, a clock or a connection: the driver carries
//! its packets and tells it the time.
//!
//! **Stalls** of this node do not count toward any timeout: a node that gets no CPU time cannot read the answers that
//! it waits for. Timers run on the node's own time, which stands still while one of them is overdue.
//!
//! **Clients** come and go by the thousand, and only the nodes that they talk to need to know of them. So a node knows
//! a client only from the client itself, and ignores what others report of clients that it has not met. A client that
//! is down is soon forgotten, and clients have places of their own among the remembered nodes, so that any number of
//! them leaves room for the others.

use std::collections::{BTreeMap, HashMap};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use foca::{Codec, Foca, NoCustomBroadcast, Notification, PeriodicParams, PostcardCodec, State, Timer};
use libp2p::Multiaddr;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

use super::addr::ADDRS_MAX;
use super::{DownReason, Member, MemberInfo, Role};

/// The largest number of nodes that are remembered, members and those that went down lately, and also the largest
/// number of clients. Gossip about more is ignored.
const NODES_MAX: usize = 4096;

/// The time for which a client that is down is remembered: until its last packets have arrived, whatever their route.
const CLIENT_REMEMBERED: Duration = Duration::from_secs(5);

/// The lateness of a timer from which on the node counts as stalled.
const LATENESS_MAX: Duration = Duration::from_millis(50);

/// The longest name of a member, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// The longest address, in bytes. An IPv6 one with a port and a peer id has 61.
const ADDR_BYTES_MAX: usize = 128;

/// The largest packet in bytes, sent or received.
const PACKET_BYTES_MAX: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();

/// The settings with which members watch each other: a silent member is down after 3 to 5 seconds.
fn config() -> foca::Config {
    let some = |count| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
    let periodic =
        |millis, count| Some(PeriodicParams { frequency: Duration::from_millis(millis), num_members: some(count) });
    foca::Config {
        probe_period: Duration::from_millis(1000),
        probe_rtt: Duration::from_millis(350),
        num_indirect_probes: some(3),
        max_transmissions: const { NonZeroU8::new(10).unwrap() },
        suspect_to_down_after: Duration::from_millis(2000),
        // After a cut of minutes there is still time to dial a cut-off node, and for it to come back.
        remove_down_after: Some(Duration::from_secs(600)),
        max_packet_size: PACKET_BYTES_MAX,
        notify_down_members: true,
        periodic_announce: periodic(30_000, 1),
        periodic_announce_to_down_members: periodic(15_000, 2),
        periodic_gossip: periodic(200, 3),
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct IdentData {
    node: NodeId,
    /// The time when the node started, in milliseconds of the Unix epoch, counted up whenever the node has to come
    /// back. Of two identities of one node the higher is the later.
    incarnation: u64,
    /// True if the node leaves and will not come back under this identity.
    leaving: bool,
    info: MemberInfo,
    addrs: Vec<Multiaddr>,
}

/// A node as gossip knows it. Node id and incarnation determine the rest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ident(Arc<IdentData>);

impl Ident {
    pub(crate) fn new(node: NodeId, incarnation: u64, info: MemberInfo, addrs: Vec<Multiaddr>) -> Ident {
        Ident(Arc::new(IdentData { node, incarnation, leaving: false, info, addrs }))
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.node
    }

    pub(crate) fn leaving(&self) -> bool {
        self.0.leaving
    }

    pub(crate) fn addrs(&self) -> &[Multiaddr] {
        &self.0.addrs
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.0.incarnation
    }

    fn is_client(&self) -> bool {
        self.0.info.role == Role::Client
    }

    pub(crate) fn member(&self) -> Member {
        let IdentData { node, incarnation, info, addrs, .. } = &*self.0;
        Member { node: *node, info: info.clone(), addrs: addrs.clone(), incarnation: *incarnation }
    }

    fn later(&self, incarnation: u64, leaving: bool) -> Ident {
        let IdentData { node, info, addrs, .. } = &*self.0;
        Ident(Arc::new(IdentData { node: *node, incarnation, leaving, info: info.clone(), addrs: addrs.clone() }))
    }

    /// True if the identity keeps to the limits. One that does not is not even remembered.
    fn is_sane(&self) -> bool {
        let IdentData { info, addrs, incarnation, .. } = &*self.0;
        info.name.len() <= NAME_BYTES_MAX
            && addrs.len() <= ADDRS_MAX
            && addrs.iter().all(|addr| addr.len() <= ADDR_BYTES_MAX)
            // The incarnation can still be counted up.
            && *incarnation < u64::MAX / 2
    }
}

impl PartialEq for Ident {
    fn eq(&self, other: &Ident) -> bool {
        self.0.node == other.0.node && self.0.incarnation == other.0.incarnation
    }
}

impl Eq for Ident {}

impl foca::Identity for Ident {
    type Addr = NodeId;

    fn renew(&self) -> Option<Ident> {
        // A node that has left stays gone.
        (!self.0.leaving).then(|| self.later(self.0.incarnation + 1, false))
    }

    fn addr(&self) -> NodeId {
        self.0.node
    }

    fn win_addr_conflict(&self, adversary: &Ident) -> bool {
        self.0.incarnation > adversary.0.incarnation
    }
}

/// A member's state, as nodes report it to each other.
pub(crate) type MemberReport = foca::Member<Ident>;

/// All nodes that this one has heard of and not forgotten, with a flag for clients.
#[derive(Debug, Default)]
struct KnownNodes {
    nodes: HashMap<NodeId, bool>,
    clients: usize,
}

impl KnownNodes {
    /// Remembers a node, if there is room.
    fn insert(&mut self, ident: &Ident) -> Result<(), GossipCodecError> {
        let (node, is_client) = (ident.node(), ident.is_client());
        if !self.nodes.contains_key(&node) {
            let alike = if is_client { self.clients } else { self.nodes.len() - self.clients };
            if alike >= NODES_MAX {
                return Err(GossipCodecError::Full);
            }
        }
        self.remove(node);
        self.nodes.insert(node, is_client);
        self.clients += usize::from(is_client);
        Ok(())
    }

    fn remove(&mut self, node: NodeId) {
        if self.nodes.remove(&node) == Some(true) {
            self.clients -= 1;
        }
    }
}

/// The codec postcard, with a check of every identity that comes in.
#[derive(Clone)]
struct BoundedCodec {
    me: NodeId,
    /// The nodes that are remembered. The machine removes those that foca has forgotten.
    known: Arc<Mutex<KnownNodes>>,
    /// The sender of the packet that is being decoded.
    sender: Option<Ident>,
}

#[derive(Debug, thiserror::Error)]
enum GossipCodecError {
    #[error(transparent)]
    Postcard(#[from] postcard::Error),
    #[error("an identity is out of bounds")]
    Bounds,
    #[error("there are too many nodes")]
    Full,
}

impl BoundedCodec {
    fn lock(&self) -> MutexGuard<'_, KnownNodes> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks and remembers a node that speaks for itself.
    fn check(&self, ident: &Ident) -> Result<(), GossipCodecError> {
        check_bounds(ident)?;
        self.lock().insert(ident)
    }

    /// Checks and remembers a node that another one reports. Returns false if the report has to be ignored.
    fn check_reported(&self, ident: &Ident) -> Result<bool, GossipCodecError> {
        check_bounds(ident)?;
        let mut known = self.lock();
        if ident.is_client() && ident.node() != self.me && !known.nodes.contains_key(&ident.node()) {
            return Ok(false);
        }
        known.insert(ident).map(|()| true)
    }
}

fn check_bounds(ident: &Ident) -> Result<(), GossipCodecError> {
    if ident.is_sane() { Ok(()) } else { Err(GossipCodecError::Bounds) }
}

impl Codec<Ident> for BoundedCodec {
    type Error = GossipCodecError;

    fn encode_header(&mut self, header: &foca::Header<Ident>, buf: impl BufMut) -> Result<(), GossipCodecError> {
        Ok(PostcardCodec.encode_header(header, buf)?)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<foca::Header<Ident>, GossipCodecError> {
        let header: foca::Header<Ident> = PostcardCodec.decode_header(buf)?;
        self.check(&header.src)?;
        // These nodes are answered, and not remembered.
        check_bounds(&header.dst)?;
        use foca::Message;
        match &header.message {
            Message::PingReq { target: ident, .. }
            | Message::IndirectAck { target: ident, .. }
            | Message::IndirectPing { origin: ident, .. }
            | Message::ForwardedAck { origin: ident, .. } => check_bounds(ident)?,
            _ => {}
        }
        self.sender = Some(header.src.clone());
        Ok(header)
    }

    fn encode_member(&mut self, member: &MemberReport, buf: impl BufMut) -> Result<(), GossipCodecError> {
        Ok(PostcardCodec.encode_member(member, buf)?)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<MemberReport, GossipCodecError> {
        let member: MemberReport = PostcardCodec.decode_member(buf)?;
        if self.check_reported(member.id())? {
            return Ok(member);
        }
        // Something has to take the place of the ignored report, and that the sender is alive is no news.
        self.sender.clone().map(MemberReport::alive).ok_or(GossipCodecError::Bounds)
    }
}

/// The actions that the machine wants. The driver takes them after each call.
#[derive(Debug, Default)]
pub(crate) struct MembershipOutbox {
    /// Packets, each for one node.
    pub(crate) packets: Vec<(NodeId, Bytes)>,
    /// Members that went down, in order.
    pub(crate) down: Vec<(Ident, DownReason)>,
    /// Nodes that are known to have left, also if they were taken for silent before.
    pub(crate) left: Vec<NodeId>,
    /// True if the set of live members, or the data of one of them, has changed.
    pub(crate) changed: bool,
    /// True if this node has a new identity, which all connected nodes have to be told.
    pub(crate) renewed: bool,
    /// True if this node announces other data about itself.
    pub(crate) introduced: bool,
    timers: Vec<(Timer<Ident>, Duration)>,
}

impl foca::Runtime<Ident> for MembershipOutbox {
    fn notify(&mut self, notification: Notification<'_, Ident>) {
        match notification {
            Notification::MemberUp(_) => self.changed = true,
            Notification::Rename(_, ident) => {
                self.changed = true;
                if ident.leaving() {
                    self.left.push(ident.node());
                }
            }
            Notification::MemberDown(ident) => {
                self.changed = true;
                let reason = if ident.leaving() { DownReason::Left } else { DownReason::Silent };
                self.down.push((ident.clone(), reason));
            }
            Notification::Rejoin(_) => self.renewed = true,
            Notification::Active | Notification::Idle | Notification::Defunct => {}
        }
    }

    fn send_to(&mut self, to: Ident, data: &[u8]) {
        self.packets.push((to.node(), Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, event: Timer<Ident>, after: Duration) {
        self.timers.push((event, after));
    }
}

/// The machine that knows the members.
pub(crate) struct Membership {
    foca: Foca<Ident, BoundedCodec, StdRng, NoCustomBroadcast>,
    codec: BoundedCodec,
    /// The timers that foca has set, by own time, then in the order in which they were set.
    timers: BTreeMap<(Instant, u64), Timer<Ident>>,
    timer_next: u64,
    /// The length of all stalls so far.
    stalled: Duration,
    pub(crate) out: MembershipOutbox,
}

impl Membership {
    pub(crate) fn new(me: Ident, rng: StdRng) -> Membership {
        let codec = BoundedCodec { me: me.node(), known: Arc::default(), sender: None };
        let foca = Foca::new(me, config(), rng, codec.clone());
        let out = MembershipOutbox::default();
        Membership { foca, codec, timers: BTreeMap::new(), timer_next: 0, stalled: Duration::ZERO, out }
    }

    /// This node, as others know it.
    pub(crate) fn me(&self) -> &Ident {
        self.foca.identity()
    }

    /// The live members without this node.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Ident> {
        self.foca.iter_members().map(foca::Member::id)
    }

    /// Nodes that went silent, and may be alive behind a cut network.
    pub(crate) fn lost(&self) -> impl Iterator<Item = &Ident> {
        let lost = |report: &&MemberReport| report.state() == State::Down && !report.id().leaving();
        let me = self.me().node();
        self.foca.iter_membership_state().filter(lost).map(foca::Member::id).filter(move |ident| ident.node() != me)
    }

    /// The state of all known members, for a node that has just connected.
    pub(crate) fn reports(&self) -> Vec<MemberReport> {
        self.foca.iter_membership_state().cloned().collect()
    }

    /// Takes in the reports of a connected node about itself and others.
    pub(crate) fn apply_sync(&mut self, now: Instant, peer: Option<Ident>, reports: Vec<MemberReport>) {
        let me = self.me().node();
        let codec = &self.codec;
        let peer = peer.filter(|peer| codec.check(peer).is_ok()).map(MemberReport::alive);
        let reported = reports.into_iter().filter(|report| codec.check_reported(report.id()).unwrap_or(false));
        let reports: Vec<_> = peer.into_iter().chain(reported).collect();
        // An earlier run under the same key had a clock that was ahead. Others believe only a later identity.
        let mine =
            reports.iter().map(MemberReport::id).filter(|ident| ident.node() == me).map(Ident::incarnation).max();
        if let Some(seen) = mine.filter(|&seen| seen > self.me().incarnation()) {
            let later = self.me().later(seen + 1, false);
            let outcome = self.foca.change_identity(later, &mut self.out);
            self.out.renewed = true;
            self.note("change_identity", outcome);
        }
        let outcome = self.foca.apply_many(reports.into_iter(), true, &mut self.out);
        self.note("sync", outcome);
        self.schedule(now);
    }

    /// Changes the data that this node announces about itself.
    pub(crate) fn introduce(&mut self, now: Instant, info: MemberInfo) {
        let IdentData { node, incarnation, addrs, .. } = &*self.me().0;
        let me = Ident::new(*node, incarnation + 1, info, addrs.clone());
        let outcome = self.foca.change_identity(me, &mut self.out);
        self.out.introduced = true;
        self.note("introduce", outcome);
        self.schedule(now);
    }

    /// Takes in a packet of a member. A packet that cannot be decoded is ignored.
    pub(crate) fn packet(&mut self, now: Instant, data: &[u8]) {
        let outcome = self.foca.handle_data(data, &mut self.out);
        self.note("packet", outcome);
        self.schedule(now);
    }

    /// Handles the timers that are due at `now`. A suspect that `is_running` for certain gets more time.
    pub(crate) fn tick(&mut self, now: Instant, is_running: impl Fn(&Ident) -> bool) {
        let own_time = self.own_time(now);
        while let Some(entry) = self.timers.first_entry()
            && entry.key().0 <= own_time
        {
            let timer = entry.remove();
            if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer
                && let Some(member) = self.live_member(member_id)
            {
                // foca would tell a member that it is down even if it has refuted the suspicion.
                if member.incarnation() != *incarnation {
                    continue;
                }
                if is_running(member_id) {
                    self.out.timers.push((timer, config().suspect_to_down_after));
                    self.schedule(now);
                    continue;
                }
            }
            let forgotten = match &timer {
                Timer::RemoveDown(ident) => Some(ident.node()),
                _ => None,
            };
            let outcome = self.foca.handle_timer(timer, &mut self.out);
            self.note("timer", outcome);
            if let Some(node) = forgotten
                && !self.foca.iter_membership_state().any(|report| report.id().node() == node)
            {
                self.codec.lock().remove(node);
            }
            self.schedule(now);
        }
    }

    /// The time at which [`Membership::tick`] has to be called next.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.timers.first_key_value().map(|((at, _), _)| self.real_time(*at))
    }

    /// The present time without this node's stalls, including one that has just ended.
    pub(crate) fn own_time(&mut self, now: Instant) -> Instant {
        if let Some(due) = self.wake_at() {
            self.stalled += now.saturating_duration_since(due + LATENESS_MAX);
        }
        now - self.stalled
    }

    /// The moment at which an own time is reached, unless the node stalls before.
    pub(crate) fn real_time(&self, own_time: Instant) -> Instant {
        own_time + self.stalled
    }

    /// Declares a node down whose process is known to be gone, unless it has come back since.
    pub(crate) fn declare_down(&mut self, now: Instant, ident: &Ident) {
        if self.live().any(|live| live == ident) {
            let outcome = self.foca.apply_many(std::iter::once(MemberReport::down(ident.clone())), true, &mut self.out);
            self.note("declare_down", outcome);
            self.schedule(now);
        }
    }

    /// The report that this node leaves, for all connected nodes.
    pub(crate) fn farewell(&self) -> MemberReport {
        MemberReport::down(self.me().later(self.me().incarnation() + 1, true))
    }

    /// Drops all timers.
    pub(crate) fn stop(&mut self) {
        self.timers.clear();
        self.out.timers.clear();
    }

    fn live_member(&self, ident: &Ident) -> Option<&MemberReport> {
        self.foca.iter_members().find(|member| member.id() == ident)
    }

    fn schedule(&mut self, now: Instant) {
        let own_time = self.own_time(now);
        for (timer, after) in self.out.timers.drain(..) {
            let after = match &timer {
                Timer::RemoveDown(ident) if ident.is_client() => after.min(CLIENT_REMEMBERED),
                _ => after,
            };
            self.timers.insert((own_time + after, self.timer_next), timer);
            self.timer_next += 1;
        }
    }

    /// Logs an error of foca. It comes from a peer's bad input or a late timer, and leaves foca's state sound.
    fn note(&self, what: &'static str, outcome: Result<(), foca::Error>) {
        if let Err(error) = outcome {
            tracing::debug!(node = %self.me().node(), what, %error, "gossip ignored");
        }
    }
}

#[cfg(test)]
#[path = "membership_tests.rs"]
mod tests;
