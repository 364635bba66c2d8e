//! Node startup: starts the mesh and the actors, joins the cluster, and registers the worker.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use starling_context::NodeResources;
use starling_core::directory::NodeInfo;
use starling_core::protocol::WorkerEvent;
use starling_core::scheduler;
use starling_core::wire::WorkerInfo;
use starling_core::worker::{self, Worker};
use starling_remote::{Actors, TaskHost};
use starling_runtime::executor::Executor;
use starling_runtime::inbox::Inbox;
use starling_runtime::memory;
use starling_runtime::mesh::{Member, MemberInfo, Mesh, MeshConfig, MeshError, MeshEvent, Multiaddr, Role};
use starling_runtime::recorder;
use starling_runtime::spans::Spans;
use starling_runtime::store::Store;
use starling_runtime::task::Tasks;
use tokio::sync::{Notify, OnceCell, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::actor_host::ActorHost;
use super::coordination_actor::CoordinationActor;
use super::default_directory::Claim;
use super::departure::{DRAIN_TIMEOUT, Departure};
use super::directory_actor::DirectoryActor;
use super::execution_counters::ExecutionCounters;
use super::handle::{NodeHandle, ResourcesOwner};
use super::join_retries::JoinRetries;
use super::leader_health::LeaderHealth;
use super::leadership::{LeaderInboxes, Leadership};
use super::lease_holders::LeaseHolders;
use super::link_acceptor::LinkAcceptor;
use super::node_secret;
use super::older_directories::OlderDirectories;
use super::profiler::Profiler;
use super::quorum_member::{LEADER_TIMEOUT, QuorumMember};
use super::registry_actor::{Locations, Locator, RegistryActor};
use super::scheduler_actor::SchedulerActor;
use super::served_store::ServedStore;
use super::shutdown::Shutdown;
use super::snapshots::{SnapshotClient, SnapshotServer};
use super::spawning::{ActorDef, Spawner};
use super::threads::StopRequest;
use super::ticket_expiry::watch_ticket_validity;
use super::vitals::VitalsServer;
use super::worker_actor::WorkerActor;
use super::worker_loop::{RegisteredLink, WorkerLoop};
use super::{
    Node, NodeParts, RetirementHandle, default_directory, duplicates, founding, limits, missing_voters, retirement,
    worker_actor,
};
use crate::data_dir::addresses::RecordedAddresses;
use crate::data_dir::stored::StoredDirectory;
use crate::data_dir::{ACCESS_FILE, ClaimedDirectory, DataDir, peers};
use crate::node_config::{MeshOptions, NTHREADS_MAX, NodeConfig, NodeRole, Stopped};
use starling_client::NodeClient;
use starling_client::NodeError;
use starling_link::background::spawn;
use starling_link::{DirectoryLink, Leaders, join_any, remote_actors};

/// The inbox length at which an actor applies backpressure.
const INBOX_FULL: usize = 4096;
/// The longest time that a worker looks for a scheduler in the mesh that it has joined.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);
/// The upper bound of that search in each attempt, if there is a death timeout.
const SCHEDULER_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The longest time that a node waits for its former peers, if it can do nothing without them.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of bytes that are fetched from one worker at once, unless one output is larger.
const FETCH_BYTES_MAX: u64 = 64 << 20;
/// The largest saturation, in microseconds: one minute.
const SATURATION_US_MAX: u64 = 60_000_000;
/// The work queued ahead on each worker thread, in microseconds. It hides a few wake-ups, and lets the results of small
/// Python tasks be read in batches.
const RUN_AHEAD_US: u64 = 2_000;

impl Node {
    pub(super) async fn start_mesh_and_actors(mut config: NodeConfig, options: MeshOptions) -> Result<Node, NodeError> {
        config.secret = node_secret::choose(&config, &options)?;
        if config.role == NodeRole::Joining && config.secret.as_ref().is_some_and(|secret| secret.ticket().is_some()) {
            config.role = NodeRole::Worker;
        }
        if config.role == NodeRole::Joining && options.bootstraps_together {
            config.role = NodeRole::Auto;
        }
        if (config.role == NodeRole::Worker || options.bootstraps_together) && config.join.is_empty() {
            return Err(NodeError::NoJoin);
        }
        let started_at = Instant::now();
        limits::raise_open_files();
        starling_runtime::os::signals::survive_file_size_limit();
        let store = match &options.shared_limit {
            _ if !config.role.runs_tasks() => Store::unlimited(),
            Some((limit, _)) => limit.new_store(),
            None => Store::start(&config.memory)?,
        };
        let claim = match config.data_dir.as_ref().filter(|_| config.role.may_lead()) {
            Some(directory) => Some(Box::pin(default_directory::claim(directory, &config, &options)).await?),
            None => None,
        };
        let is_voter = matches!(claim, Some(Claim::Voter(_)));
        let resumes_vote = is_voter && config.role == NodeRole::Joining;
        let claimed = match claim {
            Some(Claim::Voter(claimed) | Claim::Other(claimed)) => Some(claimed),
            Some(Claim::Unwritable) => {
                (config.role, config.data_dir) = (NodeRole::Worker, None);
                None
            }
            None => None,
        };
        if resumes_vote {
            config.role = NodeRole::Auto;
        }
        if let Some(claimed) = &claimed {
            Box::pin(duplicates::check_join_addresses(claimed, &config)).await?;
        }
        // If the cluster answers already, this is done before anybody can see that the node has joined.
        if let Some(older) = OlderDirectories::of(&config, &options) {
            Box::pin(older.mark(Duration::ZERO)).await;
        }
        let served_store = ServedStore::new(store.clone());
        let start_mesh = |listen| {
            let mesh_config = MeshConfig {
                keypair: claimed.as_ref().map(|claimed| claimed.keypair.clone()),
                listen,
                secret: config.secret.clone(),
                member: member_info(&config),
                limits: options.limits.clone(),
            };
            Mesh::start_with_switch(mesh_config, served_store.clone(), options.switch.clone())
        };
        let listen = match &claimed {
            Some(claimed) if is_voter => RecordedAddresses::read(&claimed.path).restore_ports(&config.listen),
            _ => config.listen.clone(),
        };
        let (mesh, events) = match start_mesh(listen.clone()).await {
            Err(MeshError::PortInUse { addr } | MeshError::Listen { addr, .. }) if listen != config.listen => {
                tracing::info!(
                    %addr,
                    "the port of this node's last run is in use, so the node listens on another port"
                );
                start_mesh(config.listen.clone()).await?
            }
            started => started?,
        };
        let startup = async {
            let startup = Startup::new(config, options, mesh.clone(), store, claimed, started_at)?;
            Startup { resumes_vote, ..startup }.run(events, &served_store).await
        };
        let started = tokio::select! {
            biased;
            error = mesh.refused_as_duplicate() => Err(error.into()),
            started = Box::pin(startup) => started,
        };
        if started.is_err() {
            mesh.shutdown().await;
        }
        started
    }
}

/// The state that the steps of a node's startup share, once its mesh is running.
struct Startup {
    config: NodeConfig,
    options: MeshOptions,
    retries: JoinRetries,
    actors: Actors,
    leaders: Leaders,
    registry: Locator,
    host: ActorHost,
    mesh: Mesh,
    store: Arc<Store>,
    claimed: Option<ClaimedDirectory>,
    profiler: Arc<Profiler>,
    counters: Arc<ExecutionCounters>,
    /// What the data directory is to record, if there is one.
    addresses: Option<RecordedAddresses>,
    /// True if a node without a role has found its vote, so that it waits for its peers.
    resumes_vote: bool,
    worker_inbox: Arc<OnceLock<Inbox<worker_actor::WorkerInput>>>,
    retirement_requested: Arc<Notify>,
    /// True if the data directory lists peers from an earlier run.
    had_peers: bool,
    /// The address through which the node has joined the mesh, once it has.
    joined: Option<Multiaddr>,
    /// Set by `start_quorum`, on a node that can lead.
    quorum_member: Option<QuorumMember>,
    /// Set by `start_quorum`, on a node that can lead.
    inboxes: Option<LeaderInboxes>,
    /// True if the quorum has resumed from stored state.
    has_resumed: bool,
    /// Set before links are accepted.
    #[cfg(feature = "entities")]
    entities: Option<starling_entities::embed::EntityService>,
    tasks: Vec<JoinHandle<()>>,
}

impl Startup {
    /// Starts the actix system and the registry actor.
    fn new(
        config: NodeConfig,
        options: MeshOptions,
        mesh: Mesh,
        store: Arc<Store>,
        claimed: Option<ClaimedDirectory>,
        started_at: Instant,
    ) -> Result<Startup, NodeError> {
        let retries = JoinRetries::new(started_at, options.death_timeout);
        let default = config.data_dir.as_ref().filter(|_| options.cluster.is_some());
        let addresses = claimed.as_ref().map(|claimed| DataDir::addresses_in(&claimed.path, default));
        if let Some(claimed) = &claimed {
            mesh.keep_access_in(claimed.path.join(ACCESS_FILE))?;
        }
        let host = ActorHost::start()?;
        let locations = Locations::new(mesh.node(), claimed.is_some());
        let inbox = {
            let (mesh, locations) = (mesh.clone(), locations.clone());
            let runtime = tokio::runtime::Handle::current();
            host.spawn("registry", INBOX_FULL, move |inbox| RegistryActor::new(mesh, locations, inbox, runtime))?
        };
        Ok(Startup {
            config,
            options,
            retries,
            actors: remote_actors(&mesh)?,
            leaders: Leaders::new(),
            registry: Locator { inbox, locations },
            host,
            profiler: Arc::new(Profiler::new(mesh.node())),
            mesh,
            store,
            claimed,
            counters: Arc::default(),
            addresses,
            resumes_vote: false,
            worker_inbox: Arc::default(),
            retirement_requested: Arc::default(),
            had_peers: false,
            joined: None,
            quorum_member: None,
            inboxes: None,
            has_resumed: false,
            #[cfg(feature = "entities")]
            entities: None,
            tasks: Vec::new(),
        })
    }

    /// Runs the remaining steps in order.
    async fn run(mut self, events: mpsc::Receiver<MeshEvent>, served_store: &ServedStore) -> Result<Node, NodeError> {
        let saved_peers = self.dial_saved_peers();
        if self.resumes_vote {
            self.join_if_anybody_answers().await?;
        } else if self.config.role == NodeRole::Joining {
            self.join_and_choose_role(&saved_peers).await?;
        }
        self.record_addresses();
        if self.config.role.may_lead() {
            self.start_quorum(saved_peers).await?;
        }
        let (stop, stopped) = watch::channel(None);
        let quorum = self.quorum_member.as_ref().map(|member| member.quorum.clone());
        self.tasks.push(spawn(duplicates::stop_when_refused(self.mesh.refused_as_duplicate(), quorum, stop.clone())));
        let resources = ResourcesOwner(NodeResources::new(std::mem::take(&mut self.options.resources)));
        let node_client = self.create_node_client(&resources.0);
        let (snapshot_client, snapshots) = self.start_snapshots()?;
        let drain_timeout = self.options.drain_timeout.unwrap_or(DRAIN_TIMEOUT);
        let spawner =
            Spawner::new(self.host.threads.clone(), node_client.clone(), snapshot_client.clone(), drain_timeout);
        let spawner = Arc::new(spawner);
        let directory_link = self.link_to_directory(&spawner);
        #[cfg(feature = "entities")]
        let entities = {
            let quorum = self.quorum_member.as_ref().map(|member| member.quorum.clone());
            let entities = super::entities::NodeEntities::new(
                &self.mesh,
                &self.leaders,
                self.config.role,
                &self.options,
                quorum,
                resources.0.clone(),
            );
            self.entities = Some(entities.service.clone());
            entities
        };
        let departure = Arc::new(Departure {
            actors: self.actors.clone(),
            directory_link: directory_link.clone(),
            spawner,
            threads: self.host.threads.clone(),
            #[cfg(feature = "entities")]
            entities: entities.service.clone(),
            drain_timeout,
            deadlines: OnceLock::new(),
        });
        let shutdown = Arc::new(Shutdown {
            departure: departure.clone(),
            registration_task: OnceLock::new(),
            snapshots: snapshots.clone(),
            quorum_member: self.quorum_member.clone(),
            directory: self.inboxes.as_ref().map(|inboxes| inboxes.directory.clone()),
            mesh: self.mesh.clone(),
            store: self.store.clone(),
            runtime: tokio::runtime::Handle::current(),
            stop: stop.clone(),
            finished: OnceCell::new(),
        });
        let handle = NodeHandle {
            mesh: self.mesh.clone(),
            #[cfg(feature = "entities")]
            entities: entities.service.clone(),
            leaders: self.leaders.clone(),
            leader_health: LeaderHealth::new(directory_link.clone()),
            quorum_member: self.quorum_member.clone(),
            node_client: node_client.clone(),
            threads: self.host.threads.clone(),
            shutdown: Arc::downgrade(&shutdown),
            stopped,
        };
        // Spawned actors and entities may ask for the handle as soon as they start.
        resources.0.insert(handle.clone());
        directory_link.start(&self.actors);
        #[cfg(feature = "entities")]
        entities.service.start_hosting();
        // This comes before joining, because other nodes may open links immediately.
        self.accept_links(events, &node_client, &snapshots);
        let founding = self.start_founding(&stop);
        self.join_unless_secret_is_weak(&stop).await?;
        let (registration_task, retirement) = if self.config.role.runs_tasks() {
            let (worker, retirement) = self.start_worker(&node_client, served_store, &departure)?;
            let first_link = self.register_worker(&worker).await?;
            let registration_task = spawn(worker.run(first_link, stop.clone()));
            shutdown.registration_task.get_or_init(|| registration_task.abort_handle());
            (Some(registration_task), Some(retirement))
        } else {
            let (requested, before_leaving) = (self.retirement_requested.clone(), self.before_leaving(&departure)());
            self.tasks.push(spawn(retirement::retire_node(requested, before_leaving, self.mesh.clone(), stop.clone())));
            (None, None)
        };
        if self.config.role != NodeRole::Scheduler {
            directory_link.known().await;
        }
        self.watch_stop_conditions(stop);
        // These never end by themselves, so they start when nothing can fail any more.
        self.tasks.extend([spawn(snapshot_client.follow_voters()), spawn(snapshots.clone().delete_obsolete())]);
        if let Some(older) = OlderDirectories::of(&self.config, &self.options) {
            self.tasks.push(spawn(older.mark_for_each_cluster(self.leaders.clone())));
        }
        // Workers are many, and run their tasks without commits.
        if self.quorum_member.is_none() && (self.config.role == NodeRole::Service || self.has_durable_types()) {
            self.tasks.push(spawn(handle.leader_health.clone().poll(self.mesh.clone(), self.leaders.clone())));
        }
        self.tasks.push(spawn(shutdown.clone().run_on_system_stop()));
        let parts = NodeParts {
            name: self.config.name,
            role: self.config.role,
            mesh: self.mesh,
            store: self.store,
            locations: self.registry.locations,
            actors: self.actors,
            #[cfg(feature = "entities")]
            entities,
            handle,
            shutdown,
            _host: self.host,
            _resources: resources,
            claimed: self.claimed,
            has_resumed: self.has_resumed,
            quorum_member: self.quorum_member,
            leaders: self.leaders,
            tasks: self.tasks,
            _founding: founding,
            registration_task,
            retirement,
        };
        Ok(Node { running: Box::new(parts) })
    }

    /// Makes the mesh dial the peers that are saved in the data directory, and returns them.
    fn dial_saved_peers(&mut self) -> Vec<Member> {
        let saved = self.claimed.as_ref().map_or_else(Vec::new, |claimed| peers::read(&claimed.path));
        self.mesh.keep_dialing(saved.iter().map(|peer| (peer.node, peer.addrs.clone())).collect());
        self.had_peers = !saved.is_empty();
        saved
    }

    async fn join_with_retries(&self) -> Result<Option<Multiaddr>, NodeError> {
        self.retries.run(|| join(&self.mesh, &self.config.join, self.had_peers)).await
    }

    /// For a voter, whose peers may start later. The mesh goes on dialling the addresses.
    async fn join_if_anybody_answers(&mut self) -> Result<(), NodeError> {
        for addr in &self.config.join {
            self.mesh.join_later(addr).await?;
        }
        match timeout(self.retries.at_most(PEERS_TIMEOUT), join_any(&self.mesh, &self.config.join)).await {
            Ok(Ok(joined)) => self.joined = joined,
            Ok(Err(error @ (MeshError::Refused { .. } | MeshError::Duplicate { .. }))) => return Err(error.into()),
            Ok(Err(_)) | Err(_) => {}
        }
        Ok(())
    }

    /// Records the node's ports in its data directory, and its join addresses once one of them has answered.
    fn record_addresses(&mut self) {
        let (Some(addresses), Some(claimed)) = (&mut self.addresses, &self.claimed) else { return };
        addresses.set_ports(&self.mesh.listen_addrs());
        if self.joined.as_ref().is_some_and(|joined| self.config.join.contains(joined)) {
            addresses.add_joined(&self.config.join);
        }
        if let Err(error) = addresses.write(&claimed.path) {
            tracing::warn!(%error, "this node's addresses could not be written to the data directory");
        }
    }

    /// Resolves the role `Joining`: to `Worker` if the mesh has a dedicated scheduler, and otherwise to `Auto`. A voter
    /// that meets its cluster at a new address stays a voter.
    async fn join_and_choose_role(&mut self, saved_peers: &[Member]) -> Result<(), NodeError> {
        self.joined = self.join_with_retries().await?;
        // The role depends on the nodes that can lead, which may be restarting.
        let may_lead = |member: &Member| matches!(member.info.role, Role::Scheduler | Role::Auto);
        drop(timeout(self.retries.time_left(), self.mesh.met(may_lead)).await);
        let is_pinned = self.mesh.members().iter().any(|member| member.info.role == Role::Scheduler);
        let is_back = saved_peers.iter().any(|peer| may_lead(peer) && self.mesh.member(peer.node).is_some());
        let stored = self.claimed.as_ref().and_then(|claimed| StoredDirectory::at(&claimed.path));
        let keeps_vote = || is_back && stored.is_some_and(|stored| stored.has_vote());
        self.config.role = if is_pinned && !keeps_vote() { NodeRole::Worker } else { NodeRole::Auto };
        self.mesh.introduce(member_info(&self.config)).await?;
        Ok(())
    }

    /// Starts the Raft node, and the actors that it activates when it is elected.
    async fn start_quorum(&mut self, saved_peers: Vec<Member>) -> Result<(), NodeError> {
        let (info, addrs) = (member_info(&self.config), self.mesh.listen_addrs());
        let local_member = Member { node: self.mesh.node(), info, addrs, incarnation: 0 };
        let default_dir = self.claimed.as_ref().zip(self.options.cluster.as_ref());
        if let Some((claimed, cluster)) = default_dir {
            claimed.reserve_for(cluster);
        }
        let data = self.claimed.as_ref().map(|claimed| claimed.path.as_path());
        let voters = if self.options.bootstraps_together { self.config.join.len() } else { 1 }..=self.config.voters;
        let member = QuorumMember::start(&self.mesh, data, voters, &local_member, saved_peers).await?;
        if let Some((claimed, _)) = default_dir {
            self.tasks
                .push(spawn(default_directory::record_bootstrap_time(claimed.path.clone(), member.quorum.clone())));
        }
        self.has_resumed = !member.quorum.is_new();
        let lease_holders = LeaseHolders::load(self.claimed.as_ref().map(|claimed| claimed.path.as_path()));
        let leadership = prepare_to_lead(
            &self.host,
            &self.config,
            &self.options,
            &self.mesh,
            &self.leaders,
            &member,
            lease_holders,
        )?;
        self.inboxes = Some(leadership.inboxes.clone());
        self.quorum_member = Some(member);
        self.tasks.push(spawn(leadership.run()));
        Ok(())
    }

    fn create_node_client(&self, resources: &NodeResources) -> Arc<NodeClient> {
        Arc::new(NodeClient::new(
            self.mesh.clone(),
            self.leaders.clone(),
            self.actors.clone(),
            self.config.name.clone(),
            self.config.memory.clone(),
            self.store.clone(),
            tokio::runtime::Handle::current(),
            resources.clone(),
        ))
    }

    /// Opens the node's store of snapshots.
    fn start_snapshots(&mut self) -> Result<(Arc<SnapshotClient>, Arc<SnapshotServer>), NodeError> {
        let client = Arc::new(SnapshotClient::new(&self.mesh, &self.actors, &self.leaders));
        let data_dir = self.claimed.as_ref().map(|claimed| claimed.path.as_path());
        let voter = self.quorum_member.clone().zip(self.inboxes.as_ref().map(|inboxes| inboxes.directory.clone()));
        let server = Arc::new(SnapshotServer::open(client.clone(), data_dir, voter, self.options.is_in_memory)?);
        Ok((client, server))
    }

    /// Creates the link from the node's remote actors and its spawner to the leader's directory.
    fn link_to_directory(&self, spawner: &Arc<Spawner>) -> DirectoryLink {
        let spawner = Arc::downgrade(spawner);
        let link = DirectoryLink::new(&self.mesh, &self.leaders, node_info(&self.config), Some(spawner));
        self.actors.set_directory(Arc::new(link.clone()));
        link
    }

    /// Starts serving incoming links, and removing hosted actors that have stopped.
    fn accept_links(
        &mut self,
        events: mpsc::Receiver<MeshEvent>,
        node_client: &Arc<NodeClient>,
        snapshots: &Arc<SnapshotServer>,
    ) {
        let acceptor = LinkAcceptor {
            mesh: self.mesh.clone(),
            registry: self.registry.clone(),
            leaders: self.leaders.clone(),
            quorum_member: self.quorum_member.clone(),
            inboxes: self.inboxes.clone(),
            actors: self.actors.clone(),
            snapshots: snapshots.clone(),
            #[cfg(feature = "entities")]
            entities: self.entities.clone(),
            profiler: self.profiler.clone(),
            name: self.config.name.clone(),
            vitals: VitalsServer::new(&self.config, &self.mesh, &self.store, &self.counters),
            node_client: Arc::downgrade(node_client),
            worker: self.worker_inbox.clone(),
            retirement_requested: self.retirement_requested.clone(),
        };
        self.tasks.push(spawn(acceptor.watch(events)));
        let actors = self.actors.clone();
        self.tasks.push(spawn(async move { actors.look_after().await }));
    }

    /// Starts the tasks of [`founding`] and [`missing_voters`], on a node that can lead. They end with the set.
    fn start_founding(&self, stop: &watch::Sender<Option<Stopped>>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let Some(member) = &self.quorum_member else { return tasks };
        tasks.spawn(missing_voters::report(self.mesh.clone(), member.clone()));
        if self.resumes_vote && self.joined.is_none() {
            let refused = missing_voters::wait_for_refusal(self.mesh.clone(), member.clone(), self.config.join.clone());
            tasks.spawn(duplicates::stop_when_refused(refused, Some(member.quorum.clone()), stop.clone()));
        }
        if self.options.bootstraps_together {
            tasks.spawn(founding::bootstrap_together(
                self.mesh.clone(),
                member.quorum.clone(),
                self.config.join.clone(),
                stop.clone(),
            ));
        }
        tasks.spawn(member.clone().follow_lineage());
        tasks.spawn(founding::search_for_peers(self.mesh.clone(), member.clone(), self.config.join.clone()));
        tasks.spawn(founding::dial_lost_members(
            self.mesh.clone(),
            member.clone(),
            self.config.join.clone(),
            self.has_durable_types(),
        ));
        tasks
    }

    fn has_durable_types(&self) -> bool {
        #[cfg(feature = "entities")]
        if let Some(entities) = &self.entities {
            return entities.has_durable_types();
        }
        false
    }

    /// Runs [`Startup::join_cluster`], but fails instead of bootstrapping a cluster with a weak secret.
    async fn join_unless_secret_is_weak(&mut self, stop: &watch::Sender<Option<Stopped>>) -> Result<(), NodeError> {
        let is_first_node = self.config.join.is_empty() && !self.had_peers && !self.has_resumed;
        let weakness = match node_secret::check_for_bootstrap(self.config.secret.as_ref()) {
            Err(weakness) if is_first_node => weakness,
            // Nodes that bootstrap together learn only later whether their cluster is new.
            _ => tokio::select! {
                joined = self.join_cluster() => return joined,
                weakness = node_secret::wait_for_refusal(stop.subscribe()) => weakness,
            },
        };
        // These tasks would log the quorum's stop as a problem.
        self.tasks.iter().for_each(JoinHandle::abort);
        if let Some(member) = &self.quorum_member {
            member.quorum.clone().shutdown().await;
        }
        Err(weakness.into())
    }

    /// Joins the mesh, unless the node already has. A node that can lead then bootstraps a cluster or awaits a leader.
    async fn join_cluster(&mut self) -> Result<(), NodeError> {
        if self.joined.is_none() && !self.resumes_vote {
            let needs_others = |member: &QuorumMember| member.quorum.is_new() && !self.options.bootstraps_together;
            self.joined = if self.quorum_member.as_ref().is_none_or(needs_others) {
                self.join_with_retries().await?
            } else {
                // The other nodes of its cluster may be starting too.
                join_any(&self.mesh, &self.config.join).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "no address answered; waiting for other nodes");
                    None
                })
            };
            self.record_addresses();
        }
        if let Some((member, inboxes)) = self.quorum_member.as_ref().zip(self.inboxes.take()) {
            member
                .bootstrap_or_await_leader(
                    self.config.role,
                    self.joined.is_none(),
                    !self.had_peers && !self.options.bootstraps_together && !self.resumes_vote,
                    &self.leaders,
                    inboxes.term,
                    if self.resumes_vote { self.retries.at_most(LEADER_TIMEOUT) } else { LEADER_TIMEOUT },
                )
                .await?;
        }
        Ok(())
    }

    /// Starts the worker actor and its memory monitor. The worker is not registered yet.
    fn start_worker(
        &mut self,
        node_client: &Arc<NodeClient>,
        served_store: &ServedStore,
        departure: &Arc<Departure>,
    ) -> Result<(WorkerLoop, RetirementHandle), NodeError> {
        let retired: Arc<Notify> = Arc::default();
        let inbox = spawn_worker(self, node_client, retired.clone())?;
        served_store.set_worker(inbox.clone());
        self.worker_inbox.get_or_init(|| inbox.clone());
        let requested = self.retirement_requested.clone();
        self.tasks.push(spawn(retirement::retire_worker(requested, inbox.clone(), retired.clone())));
        let (registered, is_registered) = watch::channel(false);
        let retirement = RetirementHandle { inbox: inbox.clone(), is_registered };
        self.tasks.push(spawn(memory::watch(self.store.clone(), self.config.memory.counts_process, {
            let inbox = inbox.clone();
            move |status| inbox.push(worker_actor::WorkerInput::Event(worker::Event::Status(status)))
        })));
        let worker = WorkerLoop {
            inbox,
            registered,
            retired,
            before_leaving: self.before_leaving(departure),
            info: worker_info(&self.config, &self.options, &self.mesh),
            mesh: self.mesh.clone(),
            leaders: self.leaders.clone(),
            join: self.config.join.clone(),
            joined_by_file: self.options.joined_by_file.take(),
            node_client: Arc::downgrade(node_client),
        };
        node_client.set_worker_info(&worker.info);
        Ok((worker, retirement))
    }

    /// Hands over the node's actors, its entities and its vote.
    fn before_leaving(&self, departure: &Arc<Departure>) -> Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync> {
        let (departure, member) = (departure.clone(), self.quorum_member.clone());
        Box::new(move || {
            let (departure, member) = (departure.clone(), member.clone());
            Box::pin(async move {
                departure.drain().await;
                departure.finish(StopRequest::default()).await;
                if let Some(member) = member {
                    departure.hand_over(&member).await;
                }
            })
        })
    }

    /// Registers the worker for the first time. `None` if a node that can lead has found no scheduler yet.
    async fn register_worker(&self, worker: &WorkerLoop) -> Result<Option<RegisteredLink>, NodeError> {
        if self.resumes_vote && self.leaders.known().is_none() {
            return Ok(None);
        }
        let register = || async {
            // Cancelling and repeating a request only adds to the load of an overloaded scheduler.
            match worker.register(self.retries.time_left().clamp(SCHEDULER_TIMEOUT, SCHEDULER_TIMEOUT_MAX)).await {
                // `joined` is set, since a worker has an address to join.
                Ok(None) if self.config.role == NodeRole::Worker => {
                    Err(self.joined.clone().map_or(NodeError::NoJoin, NodeError::NoScheduler))
                }
                // The error is that of any node that was asked, which may be gone for good.
                Err(NodeError::Mesh(error)) if self.config.role.may_lead() && !matches!(error, MeshError::Closed) => {
                    Ok(None)
                }
                first_link => first_link,
            }
        };
        Box::pin(self.retries.run(register)).await
    }

    /// Stops the node when its ticket becomes invalid or one of its actors panics.
    fn watch_stop_conditions(&mut self, stop: watch::Sender<Option<Stopped>>) {
        // A worker rejoins in its own loop.
        let rejoin = if self.config.role.runs_tasks() { Vec::new() } else { self.config.join.clone() };
        self.tasks.push(spawn(watch_ticket_validity(stop.clone(), self.mesh.clone(), rejoin)));
        self.tasks.push(spawn(watch_faults(self.host.fault(), stop, self.mesh.clone())));
    }
}

/// Joins the first address that answers. If none does, the mesh dials the node's former peers, and the first that
/// answers is joined.
async fn join(mesh: &Mesh, addrs: &[Multiaddr], had_peers: bool) -> Result<Option<Multiaddr>, NodeError> {
    let joined = join_any(mesh, addrs).await.map_err(NodeError::from);
    if !had_peers || matches!(joined, Ok(Some(_))) {
        return joined;
    }
    let is_peer = |member: &Member| member.node != mesh.node() && member.info.role != Role::Client;
    match timeout(PEERS_TIMEOUT, mesh.met(is_peer)).await {
        Ok(peer) => {
            tracing::info!(node = %peer.node, name = %peer.info.name, "rejoined the mesh through a saved peer");
            Ok(peer.addrs.first().cloned())
        }
        Err(_) => joined,
    }
}

/// The node's memory in mebibytes, for other nodes.
fn memory_mib(config: &NodeConfig) -> u64 {
    let limit = if config.memory.limit == 0 { memory::of_machine() } else { config.memory.limit };
    limit >> 20
}

/// The data that the node announces about itself to the mesh.
fn member_info(config: &NodeConfig) -> MemberInfo {
    let role = match config.role {
        NodeRole::Scheduler => Role::Scheduler,
        NodeRole::Auto => Role::Auto,
        NodeRole::Service => Role::Service,
        // A joining node is a worker until it knows its role.
        NodeRole::Joining | NodeRole::Worker => Role::Worker,
    };
    MemberInfo { name: config.name.clone(), role, room: memory_mib(config), keeps: config.data_dir.is_some() }
}

/// The data that the node announces about itself to the directory.
fn node_info(config: &NodeConfig) -> NodeInfo {
    let can_host = config.role != NodeRole::Scheduler;
    NodeInfo { name: config.name.clone(), can_host, types: if can_host { ActorDef::types() } else { Vec::new() } }
}

/// The worker's memory limit, or its share of a limit that several workers have together.
fn memory_share(config: &NodeConfig, options: &MeshOptions) -> u64 {
    options.shared_limit.as_ref().map_or(config.memory.limit, |(_, share_bytes)| *share_bytes)
}

/// The data that the worker announces about itself to the scheduler.
fn worker_info(config: &NodeConfig, options: &MeshOptions, mesh: &Mesh) -> WorkerInfo {
    WorkerInfo {
        node: mesh.node(),
        name: config.name.clone(),
        nthreads: config.nthreads.clamp(1, NTHREADS_MAX),
        memory_limit: memory_share(config, options),
        host: starling_runtime::os::host_name(),
        resources: config.resources.clone(),
    }
}

/// Starts the actors that are active while this node is the leader.
fn prepare_to_lead(
    host: &ActorHost,
    config: &NodeConfig,
    options: &MeshOptions,
    mesh: &Mesh,
    leaders: &Leaders,
    quorum_member: &QuorumMember,
    lease_holders: LeaseHolders,
) -> Result<Leadership, NodeError> {
    if let Some(record) = &config.record {
        recorder::check(&record.path)?;
    }
    let scheduler_config = scheduler::Config {
        kinds: Tasks::linked().infos(),
        allowed_failures: config.allowed_failures,
        saturation_us: u64::try_from(config.saturation.as_micros()).unwrap_or(u64::MAX).clamp(1, SATURATION_US_MAX),
        tasks_max: config.tasks_max,
        stealing: !options.is_stealing_disabled,
        ..scheduler::Config::default()
    };
    let runtime = tokio::runtime::Handle::current();
    let directory = host.spawn("directory", INBOX_FULL, {
        let runtime = runtime.clone();
        move |inbox| DirectoryActor::new(inbox, runtime, lease_holders)
    })?;
    let spans = Spans::installed();
    let scheduler = host.spawn("scheduler", INBOX_FULL, move |inbox| SchedulerActor::new(inbox, runtime, spans))?;
    let runtime = tokio::runtime::Handle::current();
    let coordination = host.spawn("coordination", INBOX_FULL, move |inbox| CoordinationActor::new(inbox, runtime))?;
    let (term, term_rx) = watch::channel(None);
    Ok(Leadership {
        quorum_member: quorum_member.clone(),
        mesh: mesh.clone(),
        leaders: leaders.clone(),
        inboxes: LeaderInboxes { scheduler, coordination, directory, term: term_rx },
        config: scheduler_config,
        record: config.record.clone(),
        term,
    })
}

/// Starts the executor and the worker actor.
fn spawn_worker(
    startup: &Startup,
    node_client: &Arc<NodeClient>,
    retired: Arc<Notify>,
) -> Result<Inbox<worker_actor::WorkerInput>, NodeError> {
    let Startup { host, config, options, mesh, store, profiler, .. } = startup;
    let (registry, counters) = (startup.registry.clone(), startup.counters.clone());
    let nthreads = config.nthreads.clamp(1, NTHREADS_MAX);
    // Fetched outputs may wait in memory until the store has capacity, so they get only a fraction of the limit.
    let fetch_bytes_max = match config.memory.limit {
        0 => FETCH_BYTES_MAX,
        limit => (limit / 16).clamp(1 << 20, FETCH_BYTES_MAX),
    };
    let machine_config = worker::Config {
        node: mesh.node(),
        nthreads,
        fetches_max: 8,
        fetch_bytes_max,
        resources: config.resources.clone(),
    };
    let machine =
        Worker::new(machine_config).run_ahead(RUN_AHEAD_US).seeking().with_memory_limit(memory_share(config, options));
    let runtime = tokio::runtime::Handle::current();
    // The executor's threads send to this inbox, which exists only after the actor.
    let inbox_slot: Arc<OnceLock<Inbox<worker_actor::WorkerInput>>> = Arc::default();
    let owner: Arc<dyn std::any::Any + Send + Sync> = node_client.clone();
    let task_host = TaskHost { actors: node_client.actors().clone(), owner };
    let executor = Executor::start(nthreads, store.clone(), runtime.clone(), Some(Arc::new(task_host)), {
        let inbox_slot = Arc::clone(&inbox_slot);
        move |event| {
            counters.count(&event);
            if let Some(inbox) = inbox_slot.get() {
                inbox.push(worker_actor::WorkerInput::Event(event));
            }
        }
    })?;
    let report = {
        let inbox_slot = Arc::clone(&inbox_slot);
        move |event| {
            if let Some(inbox) = inbox_slot.get() {
                inbox.push(worker_actor::WorkerInput::FromTask(event));
            }
        }
    };
    let report_step = report.clone();
    executor.on_step(move |task, attempt, step| report_step(WorkerEvent::Step { task, attempt, step }));
    executor.on_fingerprint(move |output| report(WorkerEvent::Fingerprint(output)));
    profiler.set_threads(executor.task_threads());
    let (mesh, store) = (mesh.clone(), store.clone());
    let (spans, name) = (Spans::installed(), config.name.clone());
    let allocations = node_client.allocations();
    let inbox = host.spawn("worker", INBOX_FULL, move |inbox| {
        let actor = WorkerActor::new(machine, inbox, registry, executor, store, mesh, runtime);
        actor.with_allocations(allocations).with_retirement_signal(retired).with_spans(spans, name)
    })?;
    // It is set before any task can be assigned, since registration follows.
    let _ = inbox_slot.set(inbox.clone());
    let pin_inbox = inbox.clone();
    node_client.on_pin_change(move |change| pin_inbox.push(worker_actor::WorkerInput::Pin(change)));
    Ok(inbox)
}

/// Closes the mesh when an actor has panicked, so that peers see closed links instead of silence.
async fn watch_faults(
    mut fault: watch::Receiver<Option<&'static str>>,
    stop: watch::Sender<Option<Stopped>>,
    mesh: Mesh,
) {
    if let Ok(name) = fault.wait_for(Option::is_some).await
        && let Some(name) = *name
    {
        tracing::error!(actor = name, "an actor crashed with an internal error");
        stop.send_replace(Some(Stopped::Fault(name)));
        mesh.close();
    }
}
