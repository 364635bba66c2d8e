//! The entities of one node: [`Entities`] for the program, and [`EntityService`] for the node that runs them.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_context::NodeResources;
use starling_core::ids::NodeId;
use starling_core::protocol::EntityOverview;
use starling_quorum::Quorum;
use tokio_util::sync::CancellationToken;

use crate::admin::feeds::ChangeFeed;
use crate::admin::scan::Scan;
use crate::admin::{AdminError, Backlog, EntityAdmin};
use crate::clock::{ClockSkew, ClusterClock};
use crate::coordinator::{Coordinator, Coordinators};
use crate::entity::{Durable, Registered};
use crate::entity_ref::EntityRef;
use crate::environment::{Connection, Environment, Presence};
use crate::error::EntityError;
use crate::host::{self, Host};
use crate::ids::EntityId;
use crate::metrics::NodeTypeMetrics;
use crate::registry::EntityType;
use crate::roster::Process;
use crate::router::{self, Router};
use crate::session::{self, Session};
use crate::suspicions::Fate;
use crate::topics::{Topic, Topics};

/// The default of [`ServiceConfig::drain_timeout`].
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's handle on the entities and topics of its cluster. Clones are cheap, and do not keep the node running.
#[derive(Clone)]
pub struct Entities {
    pub(crate) node: Arc<EntityNode>,
}

/// The entities that a node hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntityStats {
    /// The number of shards that the node owns. Each type has 256 in the cluster.
    pub shards: usize,
    /// The number of entities in memory.
    pub active: usize,
    /// The size of their encoded states and stored answers.
    pub bytes: usize,
}

impl Entities {
    /// The address of the entity of type `E` with this key.
    pub fn entity<E: Registered>(&self, key: impl AsRef<str>) -> EntityRef<E> {
        EntityRef::new(self.clone(), key.as_ref().into())
    }

    /// The topic with this name, whose messages have the type `M`.
    pub fn topic<M: Serialize + DeserializeOwned>(&self, name: impl AsRef<str>) -> Topic<M> {
        self.node.start();
        Topic::new(Arc::clone(&self.node), name.as_ref().into())
    }

    /// Sets the limits of [`EntityStats::active`] and [`EntityStats::bytes`], above which this node passivates the
    /// least recently used entities. The defaults are 2,000,000 and 1 GiB.
    pub fn set_limits(&self, active_max: usize, bytes_max: usize) {
        *self.node.host.limits.lock() = (active_max, bytes_max);
    }

    /// Sets the total size of the cluster's [idempotency keys](EntityRef::idempotency_key), with their answers, at which
    /// the entities on this node refuse new keys. The default is 1 GiB. Set the same limit on all nodes.
    pub fn set_idempotency_limit(&self, bytes_max: u64) {
        self.node.host.key_bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// The keys and states of all entities of type `E`. See [`EntityAdmin::scan`].
    pub fn scan<E: Durable>(&self) -> Scan<E> {
        self.admin().scan()
    }

    /// Opens the change feed of type `E` with this name. See [`EntityAdmin::changes`].
    ///
    /// # Errors
    /// As `EntityAdmin::changes`.
    pub async fn changes<E: Durable>(&self, name: &str) -> Result<ChangeFeed<E>, AdminError> {
        self.admin().changes(name).await
    }

    /// The entities that this node hosts now.
    pub fn stats(&self) -> EntityStats {
        self.node.host.stats()
    }

    /// The operations of an operator: listing, showing and deleting states, dead letters, versions and backups.
    pub fn admin(&self) -> EntityAdmin {
        let (node, backup_node) = (Arc::clone(&self.node), Arc::clone(&self.node));
        EntityAdmin::new(move || node.environment.connect_as_admin(), move |path| backup_node.environment.back_up(path))
    }
}

/// What a node's status and probes need.
#[doc(hidden)]
impl Entities {
    /// The name of a type whose entities no other node could serve.
    pub fn last_hosted_type(&self) -> Option<String> {
        self.node.session.roster().last_hosts.get(&self.node.environment.node()).cloned()
    }

    /// Returns whether the caller is the handler of an entity.
    pub fn is_called_by_handler() -> bool {
        router::cycles::CURRENT_ENTITY.try_with(|_| ()).is_ok()
    }

    /// What this node has measured for each type.
    pub fn node_metrics(&self) -> Vec<NodeTypeMetrics> {
        let EntityNode { types, host, router, .. } = &*self.node;
        let metrics = |(type_index, definition): (usize, &&EntityType)| NodeTypeMetrics {
            type_name: definition.name,
            queued_calls: host.queued_calls(type_index),
            latency: router.latencies[type_index].read(),
        };
        types.iter().enumerate().map(metrics).collect()
    }

    /// The nodes whose clocks differ from the cluster's time.
    pub fn clock_skews(&self) -> Vec<ClockSkew> {
        self.node.session.clock_skews.lock().clone()
    }
}

impl fmt::Debug for Entities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entities").field("types", &self.node.types).finish_non_exhaustive()
    }
}

/// The state that all parts of a node share. A lock of the router may be held while one of the host is taken.
pub(crate) struct EntityNode {
    pub(crate) environment: Box<dyn Environment>,
    /// The types of this program. Other fields are indexed alike.
    pub(crate) types: Vec<&'static EntityType>,
    pub(crate) is_host: bool,
    pub(crate) router: Router,
    pub(crate) host: Host,
    pub(crate) session: Session,
    pub(crate) clock: ClusterClock,
    pub(crate) topics: Topics,
    pub(crate) resources: NodeResources,
    pub(crate) closed: CancellationToken,
    started: Once,
}

impl EntityNode {
    /// Starts the background tasks. A node that neither uses nor stores entities or topics has none.
    fn start(self: &Arc<EntityNode>) {
        self.started.call_once(|| {
            self.spawn(session::run(Arc::clone(self)));
            self.spawn(router::run_timer(Arc::clone(self)));
            self.spawn(host::passivation::run(Arc::clone(self)));
        });
    }

    /// Runs a task until it ends or the node is closed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.closed.clone().run_until_cancelled_owned(Box::pin(task));
        self.environment.spawn(Box::pin(async move {
            task.await;
        }));
    }

    /// The cluster's time.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms().unwrap_or_else(|| self.environment.now_ms())
    }

    pub(crate) fn process(&self) -> Process {
        Process { node: self.environment.node(), number: self.router.sender }
    }

    pub(crate) fn fate_of(&self, process: Process) -> Fate {
        let own = Some(self.process()).filter(|own| own.node == process.node);
        match own.or_else(|| self.session.roster().process_of(process.node)) {
            Some(current) if current == process => Fate::Running,
            Some(_) => Fate::Ended,
            None => match self.environment.presence(process.node) {
                Presence::Member => Fate::Undecided,
                Presence::Unresponsive => Fate::Unresponsive,
                Presence::Ended => Fate::Ended,
            },
        }
    }

    pub(crate) fn type_index(&self, definition: &'static EntityType) -> Result<usize, EntityError> {
        self.types.iter().position(|known| std::ptr::eq(*known, definition)).ok_or_else(|| {
            EntityError::Invalid(format!("two entity types have the NAME {:?}: change one", definition.name))
        })
    }

    pub(crate) fn find_type(&self, name: &str) -> Option<usize> {
        self.types.iter().position(|definition| definition.name == name)
    }

    pub(crate) fn entity_id(&self, type_index: usize, key: Arc<str>) -> EntityId {
        EntityId { type_name: self.types[type_index].name.into(), key }
    }
}

/// The settings of an [`EntityService`].
pub struct ServiceConfig {
    /// The entity types of the program.
    pub types: Vec<&'static EntityType>,
    /// False if the node only sends messages.
    pub is_host: bool,
    /// The node's quorum, if it may lead.
    pub quorum: Option<Quorum>,
    /// False lets former owners of a shard write. Only the simulator does that, to test its own checks.
    pub is_fencing: bool,
    /// The application's values for handlers.
    pub resources: NodeResources,
    /// The time that running handlers get before a planned move of their shard.
    pub drain_timeout: Duration,
}

impl ServiceConfig {
    /// The settings of a host that never leads.
    pub fn new(types: Vec<&'static EntityType>) -> ServiceConfig {
        ServiceConfig {
            types,
            is_host: true,
            quorum: None,
            is_fencing: true,
            resources: NodeResources::default(),
            drain_timeout: DRAIN_TIMEOUT,
        }
    }
}

/// Runs the entities of a node, and the coordinator while the node leads.
#[derive(Clone)]
pub struct EntityService {
    entities: Entities,
    coordinators: Option<Arc<Coordinators>>,
}

impl EntityService {
    /// Creates the service, and starts it if the program has entity types.
    pub fn start(environment: Box<dyn Environment>, config: ServiceConfig) -> EntityService {
        let service = EntityService::new(environment, config);
        service.start_hosting();
        service
    }

    /// Creates the service. It runs no handler before [`start_hosting`](EntityService::start_hosting).
    pub fn new(environment: Box<dyn Environment>, config: ServiceConfig) -> EntityService {
        let ServiceConfig { types: all_types, is_host, quorum, is_fencing, resources, drain_timeout } = config;
        let is_unique = |name| all_types.iter().filter(|other| other.name == name).count() == 1;
        let types: Vec<_> = all_types.iter().copied().filter(|definition| is_unique(definition.name)).collect();
        let node = Arc::new(EntityNode {
            environment,
            is_host,
            router: Router::new(types.len()),
            host: Host::new(&types, drain_timeout),
            session: Session::new(),
            clock: ClusterClock::default(),
            topics: Topics::default(),
            resources,
            closed: CancellationToken::new(),
            started: Once::new(),
            types,
        });
        if node.types.is_empty()
            && let Some(mut view) = quorum.as_ref().map(Quorum::view)
        {
            // The leader needs the clock of each voter, even of one without entity types.
            let voter = Arc::clone(&node);
            node.spawn(async move {
                if view.wait_for(|view| view.has_table && view.voters.len() > 1).await.is_ok() {
                    voter.start();
                }
            });
        }
        let coordinators = quorum.map(|quorum| Arc::new(Coordinators::new(Arc::clone(&node), quorum, is_fencing)));
        EntityService { entities: Entities { node }, coordinators }
    }

    /// Starts the service if the program has entity types.
    pub fn start_hosting(&self) {
        if !self.entities.node.types.is_empty() {
            self.entities.node.start();
        }
    }

    /// The program's handle.
    pub fn entities(&self) -> &Entities {
        &self.entities
    }

    /// Returns whether the program has a durable type.
    pub fn has_durable_types(&self) -> bool {
        self.entities.node.types.iter().any(|definition| definition.is_durable())
    }

    /// Serves the calls and publications of another node.
    pub fn serve_calls(&self, connection: Connection) {
        let node = &self.entities.node;
        node.spawn(host::serve::run(Arc::clone(node), connection));
    }

    /// Serves the session of a node, or closes the connection if this node does not lead.
    pub fn serve_session(&self, peer: NodeId, connection: Connection) {
        if let Some(coordinator) = self.coordinators.as_ref().and_then(|coordinators| coordinators.current()) {
            self.entities.node.spawn(coordinator.serve(peer, connection));
        }
    }

    /// Serves the request of an operator, or closes the connection if this node does not lead.
    pub fn serve_admin(&self, connection: Connection) {
        if let Some(coordinator) = self.coordinators.as_ref().and_then(|coordinators| coordinators.current()) {
            self.entities.node.spawn(coordinator.serve_admin(connection));
        }
    }

    /// The report for operators. `None` unless this node leads, and has been asked about entities in its term.
    pub fn overview(&self) -> Option<EntityOverview> {
        self.coordinator()?.overview()
    }

    /// The work that waits in the cluster. `None` in the same cases as [`overview`](EntityService::overview).
    pub fn backlog(&self) -> Option<Backlog> {
        self.coordinator()?.backlog()
    }

    /// The coordinator, if this node runs it.
    pub(crate) fn coordinator(&self) -> Option<Arc<Coordinator>> {
        self.coordinators.as_ref()?.running()
    }

    /// Sets aside the message of a [handler](crate::embed::polled_handler) whose thread has crashed, if it is one of this
    /// node. Returns when the process may die.
    pub async fn report_crash(&self, handler: u64, reason: &str) {
        self.entities.node.host.runs.end_crashed(handler, reason).await;
    }

    /// Stops all tasks and entities. Calls then fail with [`EntityError::Closed`].
    pub fn close(&self) {
        let node = &self.entities.node;
        node.closed.cancel();
        node.router.close();
        host::release_all(node, |_| true);
        node.host.committer.clear();
    }
}
