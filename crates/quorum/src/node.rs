//! The public handle of a Raft node: [`Quorum`].

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use openraft::error::{ClientWriteError, RaftError};
use parking_lot::{Mutex, RwLock};
use starling_core::election::Rank;
use starling_core::ids::{NodeId, Term};
use starling_core::ledger::ENTRY_BYTES_MAX;
use starling_core::protocol::{LedgerEntry, LedgerState};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::answer::IncomingSnapshot;
use crate::config::QuorumConfig;
use crate::conflict::ServiceRecord;
use crate::disk::{Disk, MemoryDisk, lock_directory};
use crate::driver::{self, DriverEnd};
use crate::error::{ProposeError, QuorumError};
use crate::health::Health;
use crate::lease::LeaderLease;
use crate::log::Log;
use crate::machine::{AppliedLedger, LedgerStateMachine};
use crate::network::{CallError, QuorumRpc, RaftPeerFactory, Transport};
use crate::raft::{Metrics, Raft};
use crate::rollback::{AcknowledgedEntries, describe_rollback};
use crate::shared::{MeshHints, QuorumShared};
use crate::store::{ClusterId, QuorumStore, files};
use crate::table::Table;
use crate::view::View;
use crate::wire::{QuorumAnswer, QuorumRefusal, QuorumRequest};

/// The number of attempts to reach a voter that times out.
const PROBE_ATTEMPTS: usize = 3;

/// A Raft node. Clones refer to the same node. When the last one is dropped, the node stops as if it had crashed.
#[derive(Clone)]
pub struct Quorum {
    current: Current,
    driver: Arc<DriverHandle>,
}

/// The node's state. It is replaced when the node abandons its cluster.
type Current = Arc<RwLock<Arc<QuorumShared>>>;

/// Stops the driver, and cancels all waits for disk space, when the last handle is dropped.
struct DriverHandle(JoinHandle<()>, Current);

impl Drop for DriverHandle {
    fn drop(&mut self) {
        self.0.abort();
        self.1.read().store.cancel_disk_waits();
    }
}

impl Quorum {
    /// Starts a node from the files in its directory. A node without a log waits until it
    /// [bootstraps](Self::bootstrap) a cluster, or until the leader of a cluster sends it the log. A leader does so for
    /// each of its [candidates](Quorum::candidates).
    ///
    /// # Errors
    /// Each error names the file and the remedy.
    pub async fn start(config: QuorumConfig, transport: Arc<dyn Transport>) -> Result<Quorum, QuorumError> {
        Quorum::start_boxed(config, transport, None).await
    }

    /// Starts a node on the files of `disk`, and ignores `config.data`.
    pub async fn start_on(
        config: QuorumConfig,
        transport: Arc<dyn Transport>,
        disk: Box<dyn Disk>,
    ) -> Result<Quorum, QuorumError> {
        Quorum::start_boxed(config, transport, Some(disk)).await
    }

    async fn start_raft(
        config: QuorumConfig,
        transport: Arc<dyn Transport>,
        disk: Option<Box<dyn Disk>>,
    ) -> Result<Quorum, QuorumError> {
        let disk = match disk {
            Some(disk) => disk,
            None => open_disk(config.data.clone()).await?,
        };
        if ![1, 3, 5].contains(&config.voters_max) {
            return Err(QuorumError::Config("the number of voters must be 1, 3 or 5"));
        }
        if !config.timeouts.is_valid() {
            return Err(QuorumError::Config(
                "the lease must be at least two heartbeats and at most an hour, heartbeat and rank_delay at least 10 ms",
            ));
        }
        let shared = open_raft(config, transport, disk, watch::Sender::default(), watch::Sender::default()).await?;
        let current = Arc::new(RwLock::new(shared));
        let driver = tokio::spawn(drive(Arc::clone(&current)));
        Ok(Quorum { driver: Arc::new(DriverHandle(driver, Arc::clone(&current))), current })
    }

    pub(crate) fn shared(&self) -> Arc<QuorumShared> {
        Arc::clone(&self.current.read())
    }

    /// Returns whether this node has no log yet and has voted for nobody.
    pub fn is_new(&self) -> bool {
        self.shared().store.is_new()
    }

    /// Bootstraps a cluster with this node as the only voter, and waits until it is the leader.
    pub async fn bootstrap(&self) -> Result<(), QuorumError> {
        let shared = self.shared();
        // Read the problem before dropping the future: that cancels the wait for disk space, which clears the problem.
        let mut bootstrap = self.bootstrap_boxed();
        let bootstrapped = timeout(shared.config.timeouts.lease * 8, bootstrap.as_mut()).await;
        let reason = || shared.problem().unwrap_or_else(|| "this node was not elected in time".to_owned());
        bootstrapped.unwrap_or_else(|_| Err(QuorumError::Stopped(reason())))
    }

    async fn bootstrap_and_lead(&self) -> Result<(), QuorumError> {
        let shared = self.shared();
        {
            let _bootstrap_guard = shared.bootstrap_lock.lock().await;
            if !self.is_new() {
                return Err(QuorumError::NotNew);
            }
            let saved = shared.store.save_cluster(ClusterId(rand::random())).await;
            saved.map_err(|source| QuorumError::Io { place: shared.store.path().to_owned(), source })?;
            let bootstrapped = shared.raft.initialize(BTreeSet::from([shared.config.node])).await;
            bootstrapped.map_err(|error| match error {
                RaftError::APIError(_) => QuorumError::NotNew,
                RaftError::Fatal(error) => QuorumError::Stopped(shared.problem().unwrap_or_else(|| error.to_string())),
            })?;
        }
        let mut view = self.view();
        let leads = timeout(shared.config.timeouts.lease * 4, view.wait_for(|view| view.is_leader)).await;
        match leads {
            Ok(Ok(_)) => Ok(()),
            _ => Err(QuorumError::Stopped(
                shared.problem().unwrap_or_else(|| "this node was not elected in time".to_owned()),
            )),
        }
    }

    /// The healthy ones of `voters`: they respond, and can write to their files. The call probes each of them
    /// with a short timeout. `None` if this node belongs to no cluster yet.
    pub async fn voting(&self, voters: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        self.voting_boxed(voters).await
    }

    pub(crate) async fn probe_voters(&self, voters: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        self.shared().store.hard_state().cluster?;
        let answers = join_all(voters.iter().map(|node| self.is_voting(*node))).await;
        Some(voters.iter().zip(answers).filter(|(_, votes)| *votes).map(|(node, _)| *node).collect())
    }

    async fn is_voting(&self, node: NodeId) -> bool {
        let shared = self.shared();
        if node == shared.config.node {
            return shared.problem().is_none() && !shared.is_write_hung();
        }
        if shared.rpc.acknowledged.lost(shared.metrics().current_term, node).is_some() {
            return false;
        }
        for _ in 0..PROBE_ATTEMPTS {
            // The probe has no effect on the receiver.
            match shared.rpc.exchange(node, QuorumRequest::PreVote(None)).await {
                Err(CallError::TimedOut(_)) => {}
                Ok(QuorumAnswer::Refused(refusal)) => {
                    shared.rpc.report_refusal(node, &refusal);
                    if matches!(refusal, QuorumRefusal::RolledBack) {
                        self.wait_until_shown(&describe_rollback(node)).await;
                    }
                    return false;
                }
                answer => return matches!(answer, Ok(QuorumAnswer::PreVote(_))),
            }
        }
        false
    }

    /// Waits briefly until the view has this problem, so that a status which counts a voter as lost also says why.
    async fn wait_until_shown(&self, problem: &str) {
        let (shared, mut view) = (self.shared(), self.view());
        shared.wake.notify_one();
        let shown = view.wait_for(|view| view.problem.as_ref().is_some_and(|all| all.contains(problem)));
        drop(timeout(shared.config.timeouts.heartbeat, shown).await);
    }

    /// Handles a request from the node `from`. The transport must have authenticated the sender. A request
    /// that cannot be decoded is refused.
    pub async fn answer(&self, from: NodeId, request: Bytes) -> Bytes {
        self.answer_boxed(from, request).await
    }

    /// The state of the quorum as this node sees it, and its changes. The fields about leadership may be out of date by
    /// a quarter of a lease, or by the time for which this process was stopped: see
    /// [`has_leader_lease`](Quorum::has_leader_lease).
    pub fn view(&self) -> watch::Receiver<View> {
        self.shared().view.subscribe()
    }

    /// The term in which this node currently holds the leader lease. No other node leads meanwhile, in any term. `None`
    /// if this node is not the leader, or its lease has expired.
    pub fn has_leader_lease(&self) -> Option<Term> {
        self.shared().has_leader_lease(Instant::now())
    }

    /// The ledger with all entries that this node has applied. Only on the leader is it sure to have all committed
    /// entries.
    pub fn ledger(&self) -> Arc<LedgerState> {
        self.shared().applied.ledger()
    }

    /// The number of log entries that this node has applied. When it changes, the ledger may have changed.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.shared().applied.count.subscribe()
    }

    /// Adds an entry to the ledger. When this returns, a quorum has the entry on disk and this node's ledger contains
    /// it.
    ///
    /// Only the leader can add entries. Dropping the future does not cancel the entry, which may still be added.
    ///
    /// # Errors
    /// [`ProposeError`] says for each case whether the entry may still be added.
    pub async fn propose(&self, entry: impl Into<LedgerEntry>) -> Result<(), ProposeError> {
        self.propose_boxed(entry.into()).await
    }

    async fn commit_entry(&self, entry: LedgerEntry) -> Result<(), ProposeError> {
        let shared = self.shared();
        let bytes = postcard::experimental::serialized_size(&entry).unwrap_or(usize::MAX);
        if bytes > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes });
        }
        if self.has_leader_lease().is_none() {
            return Err(shared.not_leader_error());
        }
        let time_limit = shared.config.timeouts.lease * 4 + Duration::from_secs(bytes as u64 / (1024 * 1024));
        // An entry that is not proposed in time must not be added later.
        if timeout(time_limit, shared.store.wait_for_disk_space()).await.is_err() {
            return Err(shared.store.disk_full().map_or(ProposeError::NoQuorum, ProposeError::Full));
        }
        match timeout(time_limit, shared.raft.client_write(entry)).await {
            Err(_) => Err(shared.store.disk_full().map_or(ProposeError::NoQuorum, ProposeError::Full)),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotLeader { leader: to.leader_id.filter(|leader| *leader != shared.config.node) })
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_)))) => Err(ProposeError::NoQuorum),
            Ok(Err(RaftError::Fatal(_))) => Err(ProposeError::Closed),
        }
    }

    /// Sets the live nodes that could vote, as the mesh sees them. The leader replicates to all of them and promotes
    /// the highest-ranked to voters; followers campaign in order of rank. Call this whenever the nodes change. This
    /// node itself may be omitted.
    ///
    /// Every node named here gets heartbeats and the log, so name only nodes that may become schedulers, dozens at
    /// most.
    pub fn candidates(&self, live: Vec<(NodeId, Rank)>) {
        self.shared().set_candidates(live);
    }

    /// Reports that the [candidates](Quorum::candidates) include all nodes that the
    /// [search](QuorumConfig::searches_for_peers) has found.
    pub fn end_search(&self) {
        self.shared().hints.lock().is_searching = false;
    }

    /// The reason why this node takes no part in the quorum until it is restarted, such as a disk error. A full disk
    /// is not such a reason, and neither is a [halt](View::is_halted), which a restart does not end.
    pub fn failure(&self) -> Option<String> {
        self.shared().failure()
    }

    /// Returns whether this node's cluster was restored or recovered, and has not served since.
    pub fn is_unused(&self) -> bool {
        self.shared().store.is_unused()
    }

    /// What this cluster shares with all that are restored or recovered from it. `None` on a new node.
    pub fn lineage(&self) -> Option<[u8; 4]> {
        self.shared().store.hard_state().cluster.map(ClusterId::lineage)
    }

    /// Reports that the mesh has lost another node. If that was the leader, its followers start an election as
    /// soon as its lease is over. The node counts as live again once it is among the [candidates](Quorum::candidates).
    pub fn on_member_down(&self, node: NodeId) {
        self.shared().set_down(node);
    }

    /// Stops the node. When this returns, all its tasks have finished and its directory is unlocked. Other handles see
    /// a stopped node. If the disk hangs, this returns earlier, and the directory stays locked until the write returns.
    pub async fn shutdown(self) {
        self.driver.0.abort();
        let shared = self.shared();
        shared.store.cancel_disk_waits();
        let close = async {
            if let Err(error) = shared.raft.shutdown().await {
                tracing::warn!(%error, "openraft did not stop cleanly");
            }
            // After a failure, the entries were never applied.
            drop(shared.store.finish_background_append().await);
            if let Some(table) = &shared.rpc.table {
                table.close().await;
            }
            while shared.store.is_writing() {
                sleep(Duration::from_millis(1)).await;
            }
            drop(shared.store.close());
        };
        tokio::select! {
            () = close => {}
            () = shared.store.hangs_for(shared.config.timeouts.stalled_commit()) => {
                tracing::warn!(path = shared.store.path(), "this node stops during a write, since its disk hangs");
                shared.store.mark_failed("it was stopped".to_owned());
            }
        }
        shared.update_view();
    }
}

/// Boxed futures of the public methods, so that they are compiled in this crate and not in the caller's.
impl Quorum {
    #[inline(never)]
    fn start_boxed(
        config: QuorumConfig,
        transport: Arc<dyn Transport>,
        disk: Option<Box<dyn Disk>>,
    ) -> BoxFuture<'static, Result<Quorum, QuorumError>> {
        Box::pin(Quorum::start_raft(config, transport, disk))
    }

    #[inline(never)]
    fn bootstrap_boxed(&self) -> BoxFuture<'_, Result<(), QuorumError>> {
        Box::pin(self.bootstrap_and_lead())
    }

    #[inline(never)]
    fn voting_boxed<'a>(&'a self, voters: &'a BTreeSet<NodeId>) -> BoxFuture<'a, Option<BTreeSet<NodeId>>> {
        Box::pin(self.probe_voters(voters))
    }

    #[inline(never)]
    fn answer_boxed(&self, from: NodeId, request: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move { self.shared().answer(from, &request).await })
    }

    #[inline(never)]
    fn propose_boxed(&self, entry: LedgerEntry) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(self.commit_entry(entry))
    }
}

/// Starts openraft on the files of `disk`. The node reports to the two channels.
async fn open_raft(
    config: QuorumConfig,
    transport: Arc<dyn Transport>,
    disk: Box<dyn Disk>,
    view: watch::Sender<View>,
    applied_count: watch::Sender<u64>,
) -> Result<Arc<QuorumShared>, QuorumError> {
    let (node, timeouts, is_fast) = (config.node, config.timeouts, disk.is_fast());
    let table = config.table.clone().map(|storage| Arc::new(Table::new(storage)));
    let checked_table = table.clone();
    let open = move || {
        let (store, snapshot) = QuorumStore::open(node, disk)?;
        let applied = AppliedLedger::new(&store, snapshot, applied_count)?;
        applied.check_table(&store, checked_table.as_deref())?;
        Ok((Arc::new(store), Arc::new(applied)))
    };
    let opened = if is_fast { Ok(open()) } else { tokio::task::spawn_blocking(open).await };
    let (store, applied) = opened.map_err(|error| QuorumError::Stopped(error.to_string()))??;
    let rpc = Arc::new(QuorumRpc {
        store: Arc::clone(&store),
        table: table.clone(),
        transport,
        lease: LeaderLease::new(Instant::now()),
        health: Health::default(),
        service: ServiceRecord::new(timeouts.outage()),
        request_timeout: timeouts.heartbeat * 2,
        retry_interval: timeouts.heartbeat,
        problems: Mutex::default(),
        lagging: Mutex::default(),
        strangers: Mutex::default(),
        protocols: Mutex::default(),
        acknowledged: AcknowledgedEntries::default(),
    });
    let machine = LedgerStateMachine { store: Arc::clone(&store), applied: Arc::clone(&applied), table };
    let raft = Raft::new(
        node,
        Arc::new(raft_config(&config)),
        RaftPeerFactory(Arc::clone(&rpc)),
        Log(Arc::clone(&store)),
        machine,
    )
    .await
    .map_err(|error| QuorumError::Stopped(error.to_string()))?;
    let shared = Arc::new(QuorumShared {
        metrics: raft.metrics(),
        raft,
        rpc,
        store,
        applied,
        view,
        hints: Mutex::new(MeshHints { is_searching: config.searches_for_peers, ..MeshHints::default() }),
        wake: tokio::sync::Notify::new(),
        transfer_deadline: Mutex::new(None),
        responsive_voters: Mutex::new(None),
        bootstrap_lock: tokio::sync::Mutex::new(()),
        membership_lock: tokio::sync::Mutex::new(()),
        incoming_snapshot: tokio::sync::Mutex::new(IncomingSnapshot::default()),
        leaving: Mutex::default(),
        is_leaving: AtomicBool::new(false),
        retiring: Mutex::default(),
        resolution: Mutex::default(),
        rival: Mutex::default(),
        started_at: Instant::now(),
        config,
    });
    shared.update_view();
    Ok(shared)
}

/// Runs the driver, and starts the node anew whenever it abandons its cluster.
async fn drive(current: Current) {
    let mut shared = Arc::clone(&current.read());
    while driver::run(Arc::clone(&shared)).await == DriverEnd::Abandoned {
        let next = match abandon_cluster(&shared).await {
            Ok(next) => next,
            Err(error) => return tracing::error!(%error, "this node could not leave its cluster: restart it"),
        };
        let mut current = current.write();
        *next.hints.lock() = shared.hints.lock().clone();
        (*current, shared) = (Arc::clone(&next), next);
    }
}

/// Stops openraft, and starts it again without a log, unless an entry with data has come meanwhile. An unused
/// cluster has only the data of its backup.
async fn abandon_cluster(shared: &QuorumShared) -> Result<Arc<QuorumShared>, QuorumError> {
    shared.raft.shutdown().await.map_err(|error| QuorumError::Stopped(error.to_string()))?;
    let io_error = |source| QuorumError::Io { place: shared.store.path().to_owned(), source };
    shared.store.finish_background_append().await.map_err(io_error)?;
    let mut disk = shared.store.close();
    let is_unused = shared.store.is_unused();
    if is_unused && let Some(table) = &shared.rpc.table {
        table.run(Table::clear).await.map_err(io_error)?;
    }
    if is_unused || !shared.store.has_data() {
        files::erase(shared.store.hard_state(), &mut *disk).map_err(io_error)?;
    }
    let transport = Arc::clone(&shared.rpc.transport);
    open_raft(shared.config.clone(), transport, disk, shared.view.clone(), shared.applied.count.clone()).await
}

/// Opens the files in a directory, or creates in-memory storage if there is none.
async fn open_disk(data: Option<PathBuf>) -> Result<Box<dyn Disk>, QuorumError> {
    let Some(path) = data else { return Ok(Box::new(MemoryDisk::new())) };
    let opened = tokio::task::spawn_blocking(move || lock_directory(&path)).await;
    let directory = opened.map_err(|error| QuorumError::Stopped(error.to_string()))??;
    Ok(Box::new(directory))
}

/// Openraft's settings. The driver starts elections, heartbeats and snapshots, so openraft's own timers are off.
fn raft_config(config: &QuorumConfig) -> openraft::Config {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let timeouts = config.timeouts;
    openraft::Config {
        cluster_name: "starling".to_owned(),
        // The lease that voters grant a leader, which is also the time limit of a request for votes.
        election_timeout_max: millis(timeouts.follower_lease()),
        election_timeout_min: millis(timeouts.lease / 2),
        // Upper limits only: the time limits of `QuorumRpc` end small requests sooner.
        heartbeat_interval: 60_000,
        install_snapshot_timeout: 60_000,
        snapshot_max_chunk_size: 1024 * 1024,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        // `Compaction` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 1_000,
        enable_heartbeat: false,
        enable_elect: false,
        ..openraft::Config::default()
    }
}

/// The effective voter sets: one, or two during joint consensus.
pub(crate) fn configs(metrics: &Metrics) -> &[BTreeSet<NodeId>] {
    metrics.membership_config.membership().get_joint_config()
}
