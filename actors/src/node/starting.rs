//! Starts a node: its mesh, its actors, and its part in the cluster.

use std::sync::Arc;
use std::time::Duration;

use starling_core::directory::NodeInfo;
use starling_core::scheduler;
use starling_core::wire::WorkerInfo;
use starling_core::worker::{self, Worker};
use starling_remote::TaskHost;
use starling_runtime::executor::Executor;
use starling_runtime::inbox::Inbox;
use starling_runtime::memory;
use starling_runtime::mesh::{Member, MemberInfo, Mesh, MeshConfig, MeshError, MeshEvent, Multiaddr, Role};
use starling_runtime::recorder;
use starling_runtime::spans::Spans;
use starling_runtime::store::Store;
use starling_runtime::task::Tasks;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::timeout;

use super::actor_host::ActorHost;
use super::coordination_actor::CoordinationActor;
use super::directory_actor::DirectoryActor;
use super::dismissal::watch_dismissal;
use super::join_retries::JoinRetries;
use super::leadership::{LeaderInboxes, Leadership};
use super::link_acceptor::LinkAcceptor;
use super::profiler::Profiler;
use super::quorum_member::QuorumMember;
use super::registry_actor::{Locations, Locator, RegistryActor};
use super::scheduler_actor::SchedulerActor;
use super::served_store::ServedStore;
use super::spawning::{ActorDef, Spawner};
use super::tally::ExecutionTally;
use super::vitals::VitalsTeller;
use super::worker_actor::WorkerActor;
use super::worker_loop::WorkerLoop;
use super::{LeaveHandle, Node, NodeParts, limits, worker_actor};
use crate::data_dir::{self, ClaimedDirectory, peers};
use crate::node_config::{MeshOptions, NTHREADS_MAX, NodeConfig, NodeRole, Stopped};
use starling_client::NodeClient;
use starling_client::NodeError;
use starling_link::background::spawn;
use starling_link::{DirectoryLink, Leaders, join_any, remote_actors};

/// The name of the file with the revoked tickets, in the data directory.
const ACCESS_FILE: &str = "access";
/// The number of waiting inputs at which an actor's peers have to wait.
const INBOX_FULL: usize = 4096;
/// The longest time that a worker looks for a scheduler in the mesh that it has joined.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for each attempt within a death timeout.
const SCHEDULER_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The longest time that a node waits for its former peers, if it can do nothing without them.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of bytes that are fetched from one worker at once, unless one output is larger.
const FETCH_BYTES_MAX: u64 = 64 << 20;
/// The largest saturation, in microseconds: one minute.
const SATURATION_US_MAX: u64 = 60_000_000;
/// The work that each thread of a worker has in advance, in microseconds. It covers a few wake-ups, and lets
/// the ends of small Python tasks be read together.
const RUN_AHEAD_US: u64 = 2_000;

impl Node {
    pub(super) async fn start_here(mut config: NodeConfig, options: MeshOptions) -> Result<Node, NodeError> {
        if config.role == NodeRole::Joining && config.secret.as_ref().is_some_and(|secret| secret.ticket().is_some()) {
            config.role = NodeRole::Worker;
        }
        if config.role == NodeRole::Worker && config.join.is_empty() {
            return Err(NodeError::NoJoin);
        }
        limits::raise_open_files();
        starling_runtime::os::signals::survive_file_size_limit();
        let store = if config.role.runs_tasks() { Store::start(&config.memory)? } else { Store::unlimited() };
        let claimed = match config.data_dir.as_ref().filter(|_| config.role.may_lead()) {
            Some(directory) => Some(data_dir::claim_soon(directory, options.cluster.as_ref()).await?),
            None => None,
        };
        let mesh_config = MeshConfig {
            keypair: claimed.as_ref().map(|claimed| claimed.keypair.clone()),
            listen: config.listen.clone(),
            secret: config.secret.clone(),
            member: member_info(&config),
            limits: options.limits.clone(),
        };
        let served = ServedStore::new(store.clone());
        let (mesh, events) = Mesh::start(mesh_config, served.clone()).await?;
        let started = Node::start_on(config, options, mesh.clone(), events, store, &served, claimed).await;
        if started.is_err() {
            mesh.shutdown().await;
        }
        started
    }

    async fn start_on(
        mut config: NodeConfig,
        options: MeshOptions,
        mesh: Mesh,
        events: mpsc::Receiver<MeshEvent>,
        store: Arc<Store>,
        served: &ServedStore,
        claimed: Option<ClaimedDirectory>,
    ) -> Result<Node, NodeError> {
        let retries = JoinRetries::new(options.death_timeout);
        if let Some(claimed) = &claimed {
            mesh.keep_access_in(claimed.path.join(ACCESS_FILE))?;
        }
        let host = ActorHost::start()?;
        let locations = Locations::new(mesh.node(), claimed.is_some());
        let registry = {
            let (mesh, locations) = (mesh.clone(), locations.clone());
            let runtime = tokio::runtime::Handle::current();
            host.spawn("registry", INBOX_FULL, move |inbox| RegistryActor::new(mesh, locations, inbox, runtime))?
        };
        let registry = Locator { inbox: registry, locations: locations.clone() };
        let leaders = Leaders::new();
        let actors = remote_actors(&mesh)?;
        let remembered = claimed.as_ref().map_or_else(Vec::new, |claimed| peers::read(&claimed.path));
        mesh.keep_dialing(remembered.iter().map(|peer| (peer.node, peer.addrs.clone())).collect());
        let had_peers = !remembered.is_empty();
        let mut joined = None;
        if config.role == NodeRole::Joining {
            joined = retries.run(|| join(&mesh, &config.join, had_peers)).await?;
            // The role depends on those that may lead, which may be restarting.
            let may_lead = |member: &Member| matches!(member.info.role, Role::Scheduler | Role::Auto);
            drop(timeout(retries.time_left(), mesh.met(may_lead)).await);
            let others = mesh.members();
            let is_pinned = others.iter().any(|member| member.info.role == Role::Scheduler);
            config.role = if is_pinned { NodeRole::Worker } else { NodeRole::Auto };
            mesh.introduce(member_info(&config)).await?;
        }
        let (stop, stopped) = watch::channel(None);
        let mut tasks = Vec::new();
        let quorum_member = if config.role.may_lead() {
            let (info, addrs) = (member_info(&config), mesh.listen_addrs());
            let own = Member { node: mesh.node(), info, addrs, incarnation: 0 };
            if let Some((claimed, cluster)) = claimed.as_ref().zip(options.cluster.as_ref()) {
                claimed.reserve_for(cluster);
            }
            let data = claimed.as_ref().map(|claimed| claimed.path.as_path());
            Some(QuorumMember::start(&mesh, data, config.voters, &own, remembered).await?)
        } else {
            None
        };
        let has_resumed = quorum_member.as_ref().is_some_and(|quorum_member| !quorum_member.quorum.is_new());
        let inboxes = match &quorum_member {
            Some(quorum_member) => {
                let leadership = prepare_to_lead(&host, &config, &mesh, &leaders, quorum_member)?;
                let inboxes = leadership.inboxes.clone();
                tasks.push(spawn(leadership.run()));
                Some(inboxes)
            }
            None => None,
        };
        let node_client = Arc::new(NodeClient::new(
            mesh.clone(),
            leaders.clone(),
            actors.clone(),
            config.name.clone(),
            config.memory.clone(),
            store.clone(),
            tokio::runtime::Handle::current(),
        ));
        let spawner = Arc::new(Spawner::new(host.arbiters(), node_client.clone()));
        let spawning = Arc::downgrade(&spawner);
        let directory_link = DirectoryLink::new(&mesh, &leaders, node_info(&config), Some(spawning));
        actors.set_directory(Arc::new(directory_link.clone()));
        directory_link.start(&actors);
        let profiler = Arc::new(Profiler::new(mesh.node()));
        let tally = Arc::<ExecutionTally>::default();
        let acceptor = LinkAcceptor {
            mesh: mesh.clone(),
            registry: registry.clone(),
            leaders: leaders.clone(),
            quorum_member: quorum_member.clone(),
            inboxes: inboxes.clone(),
            actors: actors.clone(),
            profiler: profiler.clone(),
            name: config.name.clone(),
            vitals: VitalsTeller::new(&config, &mesh, &store, &tally),
            node_client: Arc::downgrade(&node_client),
        };
        // This comes before joining, because other nodes may ask at once.
        tasks.push(spawn(acceptor.watch(events)));
        tasks.push(spawn({
            let actors = actors.clone();
            async move { actors.look_after().await }
        }));
        if joined.is_none() {
            let is_new = quorum_member.as_ref().is_none_or(|quorum_member| quorum_member.quorum.is_new());
            joined = if is_new {
                retries.run(|| join(&mesh, &config.join, had_peers)).await?
            } else {
                // This node has been part of a cluster before, whose other nodes may come back, too.
                join_any(&mesh, &config.join).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "no address answered; waiting for other nodes");
                    None
                })
            };
        }
        if let Some((quorum_member, inboxes)) = quorum_member.as_ref().zip(inboxes) {
            quorum_member.take_part(config.role, joined.is_none(), had_peers, &leaders, inboxes.term).await?;
        }
        let mut registering = None;
        let mut leaving = None;
        if config.role.runs_tasks() {
            let leave: Arc<Notify> = Arc::default();
            let inbox =
                spawn_worker(&host, &config, &mesh, &node_client, &store, registry, &profiler, leave.clone(), tally)?;
            served.tell(inbox.clone());
            let (registered, is_registered) = watch::channel(false);
            leaving = Some(LeaveHandle { inbox: inbox.clone(), is_registered });
            tasks.push(spawn(memory::watch(store.clone(), config.memory.counts_process, {
                let inbox = inbox.clone();
                move |status| inbox.push(worker_actor::WorkerInput::Event(worker::Event::Status(status)))
            })));
            let worker = WorkerLoop {
                inbox,
                registered,
                leave,
                info: WorkerInfo {
                    node: mesh.node(),
                    name: config.name.clone(),
                    nthreads: config.nthreads.clamp(1, NTHREADS_MAX),
                    memory_limit: config.memory.limit,
                    host: starling_runtime::os::host_name(),
                    resources: config.resources.clone(),
                },
                mesh: mesh.clone(),
                leaders: leaders.clone(),
                join: config.join.clone(),
                joined_by_file: options.joined_by_file,
                node_client: Arc::downgrade(&node_client),
            };
            node_client.set_worker_info(&worker.info);
            let register = || async {
                // A request that is given up and repeated only adds to the work of an overloaded scheduler.
                match worker.register(retries.time_left().clamp(SCHEDULER_TIMEOUT, SCHEDULER_TIMEOUT_MAX)).await {
                    // `joined` is set, since a worker has an address to join.
                    Ok(None) if config.role == NodeRole::Worker => {
                        Err(joined.clone().map_or(NodeError::NoJoin, NodeError::NoScheduler))
                    }
                    Err(NodeError::Mesh(MeshError::Timeout { .. })) if config.role.may_lead() => Ok(None),
                    first => first,
                }
            };
            let first = Box::pin(retries.run(register)).await?;
            registering = Some(spawn(worker.run(first, stop.clone())));
        }
        if config.role != NodeRole::Scheduler {
            directory_link.known().await;
        }
        // A worker joins again by itself.
        let join_again = if config.role.runs_tasks() { Vec::new() } else { config.join.clone() };
        tasks.push(spawn(watch_dismissal(stop.clone(), mesh.clone(), join_again)));
        tasks.push(spawn(watch_faults(host.fault(), stop, mesh.clone())));
        let (name, role) = (config.name, config.role);
        let parts = NodeParts {
            name,
            role,
            mesh,
            store,
            locations,
            actors,
            node_client,
            host,
            spawner,
            claimed,
            has_resumed,
            quorum_member,
            leaders,
            stopped,
            tasks,
            registering,
            leaving,
        };
        Ok(Node { running: Box::new(parts) })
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
            tracing::info!(node = %peer.node, name = %peer.info.name, "found the mesh by a former peer");
            Ok(peer.addrs.first().cloned())
        }
        Err(_) => joined,
    }
}

/// The node's memory in mebibytes, for other nodes.
fn room(config: &NodeConfig) -> u64 {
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
    MemberInfo { name: config.name.clone(), role, room: room(config), keeps: config.data_dir.is_some() }
}

/// The data that the node announces about itself to the directory.
fn node_info(config: &NodeConfig) -> NodeInfo {
    let can_host = config.role != NodeRole::Scheduler;
    NodeInfo { name: config.name.clone(), can_host, types: if can_host { ActorDef::types() } else { Vec::new() } }
}

/// Starts the actors that work while this node leads.
fn prepare_to_lead(
    host: &ActorHost,
    config: &NodeConfig,
    mesh: &Mesh,
    leaders: &Leaders,
    quorum_member: &QuorumMember,
) -> Result<Leadership, NodeError> {
    if let Some(record) = &config.record {
        recorder::check(&record.path)?;
    }
    let scheduler_config = scheduler::Config {
        kinds: Tasks::linked().infos(),
        allowed_failures: config.allowed_failures,
        saturation_us: u64::try_from(config.saturation.as_micros()).unwrap_or(u64::MAX).clamp(1, SATURATION_US_MAX),
        tasks_max: config.tasks_max,
        ..scheduler::Config::default()
    };
    let runtime = tokio::runtime::Handle::current();
    let directory = host.spawn("directory", INBOX_FULL, {
        let runtime = runtime.clone();
        move |inbox| DirectoryActor::new(inbox, runtime)
    })?;
    let spans = Spans::installed();
    let scheduler = host.spawn("scheduler", INBOX_FULL, move |inbox| SchedulerActor::new(inbox, runtime, spans))?;
    let runtime = tokio::runtime::Handle::current();
    let coordination = host.spawn("coordination", INBOX_FULL, move |inbox| CoordinationActor::new(inbox, runtime))?;
    let (term, seen) = watch::channel(None);
    Ok(Leadership {
        quorum_member: quorum_member.clone(),
        mesh: mesh.clone(),
        leaders: leaders.clone(),
        inboxes: LeaderInboxes { scheduler, coordination, directory, term: seen },
        config: scheduler_config,
        record: config.record.clone(),
        term,
    })
}

fn spawn_worker(
    host: &ActorHost,
    config: &NodeConfig,
    mesh: &Mesh,
    node_client: &Arc<NodeClient>,
    store: &Arc<Store>,
    registry: Locator,
    profiler: &Profiler,
    leave: Arc<Notify>,
    tally: Arc<ExecutionTally>,
) -> Result<Inbox<worker_actor::WorkerInput>, NodeError> {
    let nthreads = config.nthreads.clamp(1, NTHREADS_MAX);
    // Fetched outputs may wait in memory for room in the store, so they may take only a small part of it.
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
    let machine = Worker::new(machine_config).run_ahead(RUN_AHEAD_US).seeking();
    let runtime = tokio::runtime::Handle::current();
    // The executor's threads send to this inbox, which exists only after the actor.
    let inbox_slot: Arc<std::sync::OnceLock<Inbox<worker_actor::WorkerInput>>> = Arc::default();
    let owner: Arc<dyn std::any::Any + Send + Sync> = node_client.clone();
    let task_host = TaskHost { actors: node_client.actors().clone(), owner };
    let executor = Executor::start(nthreads, store.clone(), runtime.clone(), Some(Arc::new(task_host)), {
        let inbox_slot = Arc::clone(&inbox_slot);
        move |event| {
            tally.count(&event);
            if let Some(inbox) = inbox_slot.get() {
                inbox.push(worker_actor::WorkerInput::Event(event));
            }
        }
    })?;
    profiler.follow(executor.task_threads());
    let (mesh, store) = (mesh.clone(), store.clone());
    let (spans, name) = (Spans::installed(), config.name.clone());
    let inbox = host.spawn("worker", INBOX_FULL, move |inbox| {
        let actor = WorkerActor::new(machine, inbox, registry, executor, store, mesh, runtime);
        actor.told_to_leave(leave).described(spans, name)
    })?;
    // It is set before any task can be assigned, since registration follows.
    let _ = inbox_slot.set(inbox.clone());
    let pins = inbox.clone();
    node_client.on_pin_change(move |change| pins.push(worker_actor::WorkerInput::Pin(change)));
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
