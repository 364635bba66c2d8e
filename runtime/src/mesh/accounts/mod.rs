//! Per-peer resource accounting: rate limits, memory and stream quotas, and bans for misbehaving peers.
//!
//! Each connected node has an account that all its connections and streams share. High volume is only throttled, since
//! it may be legitimate: the reader waits for a rate limit (`rate_limit`) or for memory, which applies backpressure to
//! the sender. Only protocol violations lead to a ban (`offences`); timeouts never do.
//!
//! Streams that a node relays use a second account. It is never banned, since the fault could be the relay's or the
//! origin's.

mod offences;
mod rate_limit;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use libp2p::swarm::ConnectionId;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub use self::offences::Offence;
use self::offences::{BAN_DURATION, OffenceRecord};
pub use self::rate_limit::Budget;
pub(crate) use self::rate_limit::RateLimit;
use super::MeshLimits;
use super::net::Conn;
use super::shared::MembersView;

/// The maximum number of connections per node. It needs two, and briefly has more after simultaneous dials.
const CONNS_MAX: usize = 8;

/// The largest number of streams with one node, on all connections together. It is more than one connection carries.
const STREAMS_MAX: usize = 768;

/// The number of streams at which a warning is logged. It is slightly below the limit that breaks a connection.
const STREAMS_WARNING: usize = 448;

/// The rate at which a connection accepts streams. A node that sustains half of it is logged.
pub(crate) const STREAMS_PER_SECOND: u32 = 500;

/// The rate limit for log lines, across all nodes.
const LOG_LINES_PER_SECOND: u32 = 10;

/// The memory quota of one node's links, in frames of the maximum size.
const FRAME_QUOTA: usize = 2;

/// The maximum number of characters of peer-supplied text in a log line.
const DETAIL_CHARS_MAX: usize = 2000;

/// The number of accounts below which none are pruned.
const PRUNE_THRESHOLD_MIN: usize = 64;

/// The accounts of the connected nodes, and of those with a recent offence.
pub(crate) struct PeerAccounts {
    table: Mutex<AccountTable>,
    log: Arc<OffenceLog>,
    limits: MeshLimits,
}

#[derive(Default)]
struct AccountTable {
    /// By node, and by whether the account is for relayed streams.
    accounts: HashMap<(NodeId, bool), Arc<Account>>,
    /// The number of accounts at which the unused ones are dropped.
    prune_at: usize,
}

struct OffenceLog {
    view: watch::Receiver<Arc<MembersView>>,
    /// The rate limit for log lines, across all nodes.
    lines: Mutex<RateLimit>,
}

struct Account {
    node: NodeId,
    is_relayed: bool,
    log: Arc<OffenceLog>,
    state: Mutex<AccountState>,
    /// A permit for each KiB of large frames that are being read, or wait for their receiver.
    frame_memory: Arc<Semaphore>,
    /// A permit for each request for blocks that is being served.
    transfers: Arc<Semaphore>,
    /// Cloned into each link's receiver, whose frames may still be processed after its connection has closed.
    receivers: Arc<()>,
    /// Notified when a ban begins.
    bans: watch::Sender<()>,
}

struct AccountState {
    offences: OffenceRecord,
    /// By [`Budget`].
    rate_limits: [RateLimit; Budget::ALL.len()],
    /// The rate of new streams above which a warning is logged. It does not throttle.
    new_streams: RateLimit,
    /// The admitted connections, the oldest first. Some may be closed.
    conns: Vec<Conn>,
    /// The node's name and address when they were last known.
    name: String,
    addr: String,
}

/// The account of the node at the other end of a stream. The default is that of this process, and has no limits.
#[derive(Clone, Default)]
pub struct PeerAccount {
    account: Option<Arc<Account>>,
    /// The node on whose behalf a relay claims to act.
    origin: Option<NodeId>,
}

impl PeerAccounts {
    pub(crate) fn new(limits: MeshLimits, view: watch::Receiver<Arc<MembersView>>) -> PeerAccounts {
        let log = Arc::new(OffenceLog { view, lines: Mutex::new(RateLimit::new(LOG_LINES_PER_SECOND)) });
        PeerAccounts { table: Mutex::default(), log, limits }
    }

    /// The account for the streams that come from `node` itself, or else for those that it relays.
    pub(crate) fn open(&self, conn: &Conn, node: NodeId, is_relayed: bool) -> PeerAccount {
        let mut table = self.table.lock();
        if table.accounts.len() >= table.prune_at {
            let now = Instant::now();
            table.accounts.retain(|_, it| Arc::strong_count(it) > 1 || it.state.lock().offences.is_recent(now));
            table.prune_at = PRUNE_THRESHOLD_MIN.max(2 * table.accounts.len());
        }
        let account = table.accounts.entry((node, is_relayed)).or_insert_with(|| self.create(conn, node, is_relayed));
        PeerAccount { account: Some(account.clone()), origin: None }
    }

    fn create(&self, conn: &Conn, node: NodeId, is_relayed: bool) -> Arc<Account> {
        let MeshLimits { frame_bytes_max, bulk_streams_per_node, relays_max, .. } = self.limits;
        let state = AccountState {
            offences: OffenceRecord::default(),
            rate_limits: Budget::ALL.map(Budget::rate_limit),
            new_streams: RateLimit::new(STREAMS_PER_SECOND / 2),
            conns: Vec::new(),
            name: String::new(),
            addr: conn.remote.to_string(),
        };
        // Requests that the node has abandoned may still be in progress.
        let transfers_max = if is_relayed { relays_max } else { bulk_streams_per_node }.saturating_mul(2);
        Arc::new(Account {
            node,
            is_relayed,
            log: self.log.clone(),
            state: Mutex::new(state),
            frame_memory: Arc::new(Semaphore::new(FRAME_QUOTA * frame_permits(frame_bytes_max) as usize)),
            transfers: Arc::new(Semaphore::new(transfers_max.clamp(1, Semaphore::MAX_PERMITS))),
            receivers: Arc::default(),
            bans: watch::Sender::new(()),
        })
    }

    /// The account of a node that has one. For any other, the result has no limits.
    pub(crate) fn existing(&self, node: NodeId) -> PeerAccount {
        PeerAccount { account: self.table.lock().accounts.get(&(node, false)).cloned(), origin: None }
    }

    pub(crate) fn is_banned(&self, node: NodeId) -> bool {
        self.existing(node).account.is_some_and(|account| account.state.lock().offences.is_banned(Instant::now()))
    }
}

/// The number of permits for the memory of a frame.
pub(super) fn frame_permits(frame_bytes: usize) -> u32 {
    u32::try_from(frame_bytes).unwrap_or(u32::MAX).div_ceil(1024)
}

impl PeerAccount {
    /// Records an offence, and logs it unless one of its kind was logged recently. Repeated
    /// [violations](Offence::is_violation) get the node banned.
    pub fn report(&self, offence: Offence, detail: &dyn fmt::Display) {
        let Some(account) = &self.account else { return tracing::warn!(%detail, "a node of this process {offence}") };
        let (now, mut state) = (Instant::now(), account.state.lock());
        let is_ban = offence.is_violation() && !account.is_relayed && state.offences.strike(now);
        let count = state.offences.count(now, offence, || account.log.lines.lock().try_take(now));
        if count.is_none() && !is_ban {
            return;
        }
        let node = self.origin.unwrap_or(account.node);
        let name = account.log.view.borrow().members.get(&node).map(|member| member.info.name.clone());
        if let Some(name) = name.as_ref().filter(|_| self.origin.is_none()) {
            state.name.clone_from(name);
        }
        let name = name.or_else(|| self.origin.is_none().then(|| state.name.clone()));
        let addr = state.addr.clone();
        drop(state);
        if let Some(count) = count {
            let detail: String = detail.to_string().chars().take(DETAIL_CHARS_MAX).collect();
            // The address is then that of the relay.
            let relay = self.origin.map(|_| tracing::field::display(account.node));
            tracing::warn!(%node, name, relay, %addr, count, detail, "a node {offence}");
        }
        if is_ban {
            let seconds = BAN_DURATION.as_secs();
            tracing::warn!(%node, name, %addr, "a node keeps breaking the protocol, and is banned for {seconds} s");
            account.bans.send_replace(());
        }
    }

    /// Spends units of a budget, waiting while it is exceeded. The units stay spent if the future is cancelled.
    pub async fn spend(&self, budget: Budget, units: usize) {
        let Some(account) = &self.account else { return };
        let delay = account.state.lock().rate_limits[budget as usize].take(Instant::now(), units);
        if let Some(delay) = delay {
            self.report(budget.offence(), &"it is slowed down");
            tokio::time::sleep(delay).await;
        }
    }

    /// The same account, for a stream relayed from or to `origin`.
    pub(super) fn relaying_for(self, origin: NodeId) -> PeerAccount {
        PeerAccount { origin: Some(origin), ..self }
    }

    /// Counts a link among the node's streams until the result is dropped.
    pub(super) fn count_link(&self) -> Option<Arc<()>> {
        self.account.as_ref().map(|account| account.receivers.clone())
    }

    /// Waits until the node's links may take the memory of another large frame.
    pub(super) async fn reserve_frame(&self, frame_bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.account.as_ref()?.frame_memory.clone().acquire_many_owned(frame_permits(frame_bytes)).await.ok()
    }

    /// Waits until another request for blocks may be served.
    pub(super) async fn reserve_transfer(&self) -> Option<OwnedSemaphorePermit> {
        let transfers = &self.account.as_ref()?.transfers;
        if transfers.available_permits() == 0 {
            self.report(Offence::TooManyTransfers, &"further ones wait");
        }
        transfers.clone().acquire_owned().await.ok()
    }

    /// Registers an admitted connection. If there are too many, returns the one to close: the oldest without a stream,
    /// which may be dead, or else the new one.
    pub(super) fn add_conn(&self, conn: &Conn) -> Option<ConnectionId> {
        let mut state = self.account.as_ref()?.state.lock();
        state.addr = conn.remote.to_string();
        state.conns.retain(Conn::is_open);
        state.conns.push(conn.clone());
        if state.conns.len() <= CONNS_MAX {
            return None;
        }
        let surplus = state.conns.iter().position(|conn| conn.usage.open_streams() == 0).unwrap_or(CONNS_MAX);
        let surplus = state.conns.remove(surplus).id;
        drop(state);
        self.report(Offence::TooManyConnections, &"one is closed");
        Some(surplus)
    }

    /// Counts a stream that the node has opened. Returns false if it exceeds the limit.
    pub(super) fn add_stream(&self) -> bool {
        let Some(account) = &self.account else { return true };
        let mut state = account.state.lock();
        let streams: usize = state.conns.iter().map(|conn| conn.usage.open_streams()).sum();
        let streams = streams.max(Arc::strong_count(&account.receivers) - 1);
        let is_rate_exceeded = !state.new_streams.try_take(Instant::now());
        drop(state);
        if is_rate_exceeded || streams >= STREAMS_WARNING {
            self.report(Offence::TooManyStreams, &format_args!("{streams} are open, and further ones may wait"));
        }
        streams < STREAMS_MAX
    }

    /// Returns once the node is banned.
    pub(super) async fn banned(&self) {
        let Some(account) = &self.account else { return std::future::pending().await };
        let mut bans = account.bans.subscribe();
        if !account.state.lock().offences.is_banned(Instant::now()) {
            // This cannot fail, since the account holds the sender.
            let _ = bans.changed().await;
        }
    }
}

impl fmt::Debug for PeerAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerAccount({:?})", self.account.as_ref().map(|account| account.node))
    }
}
