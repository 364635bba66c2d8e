//! Runs entities on the mesh, and their handlers on threads of their own.

mod recovery;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, sink, stream};
use parking_lot::Mutex;
use starling_client::Cluster;
use starling_context::NodeResources;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::V16;
use starling_entities::embed::{
    ConnectError, Connection, EntityService, EntityType, Environment, Presence, RedbStorage, ServiceConfig,
    polled_handler,
};
use starling_entities::{AdminError, Backlog, Entities, EntityAdmin, EntityOverview, EntityRef, Registered};
use starling_link::question::{NotSpoken, ask, check_every_node_speaks};
use starling_link::{Hello, Leaders, NodeStatus, Welcome, encode_one, no_leader_reason};
use starling_quorum::{Quorum, TableStorage};
use starling_runtime::mesh::{Link, LinkSender, Mesh, MeshError, PREVIOUS_RELEASE};
use starling_runtime::os::crashes;
use starling_runtime::unix_time;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::recovery::{recover, restore, restore_replacing};
use super::departure::DRAIN_TIMEOUT;
use super::doc_examples::cart_example;
use super::{Node, NodeHandle, backup};
use crate::metrics::{FeedLag, backlog_metrics, entity_metrics, name_of, node_metrics};
use crate::node_config::{MeshOptions, NodeRole};

/// The file with the state of entities, in the quorum's directory.
const ENTITIES_FILE: &str = "entities.redb";
/// The duration of one search for the leader, and of the diagnosis after a failed one.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(200);
/// The longest wait for the leader's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// The least number of threads for handlers, so that one that blocks by mistake does not stop the others.
const HANDLER_THREADS_MIN: usize = 4;

impl Node {
    /// Returns the address of the entity of type `E` with this key, on whichever node the entity runs. The first message
    /// activates the entity.
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let cart = node.entity::<Cart>("user-42");
    /// let count = cart.send(Add("tea".into())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn entity<E: Registered>(&self, key: impl AsRef<str>) -> EntityRef<E> {
        self.entities().entity(key)
    }

    /// The node's handle on entities and topics.
    pub fn entities(&self) -> &Entities {
        self.parts().entities.service.entities()
    }

    /// The metrics of entities in the Prometheus text format, for the program's own HTTP server. Most describe the whole
    /// cluster. The latencies and the queued calls are those of this node.
    ///
    /// The oldest post, the idempotency keys and the feeds are omitted if the leader runs 0.5.0, or if this node has only
    /// a ticket.
    ///
    /// # Errors
    /// If no leader reports them within 2 seconds.
    pub async fn entity_metrics(&self) -> Result<String, AdminError> {
        self.handle().entity_metrics().await
    }
}

impl NodeHandle {
    /// Returns the address of the entity of type `E` with this key, as [`Node::entity`] does.
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let cart = node.entity::<Cart>("user-42");
    /// let count = cart.send(Add("tea".into())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn entity<E: Registered>(&self, key: impl AsRef<str>) -> EntityRef<E> {
        self.entities().entity(key)
    }

    /// As [`Node::entities`]. It also has the topics.
    pub fn entities(&self) -> &Entities {
        self.entities.entities()
    }

    /// As [`Node::entity_metrics`].
    ///
    /// # Errors
    /// If no leader reports them within 2 seconds.
    pub async fn entity_metrics(&self) -> Result<String, AdminError> {
        let status = self.status();
        let unavailable = |why: &str| AdminError::Unavailable(format!("entities have no metrics now: {why}"));
        let leader = status.leader.ok_or_else(|| unavailable("this node has no leader"))?;
        match timeout(METRICS_TIMEOUT, ask::<Option<EntityOverview>>(&self.mesh, leader, &Hello::EntityOverview)).await
        {
            Ok(Ok(Some(overview))) => {
                let backlog_text = self.entity_backlog_metrics().await;
                Ok([entity_metrics(&overview, &status), backlog_text, self.own_entity_metrics()].concat())
            }
            Ok(Ok(None)) => Err(unavailable("the leader does not serve entities yet")),
            Ok(Err(error)) => Err(unavailable(&error.to_string())),
            Err(_) => Err(unavailable("the leader does not answer")),
        }
    }

    /// The metrics that this node measures itself. They need no leader.
    #[doc(hidden)]
    pub fn own_entity_metrics(&self) -> String {
        node_metrics(&self.entities().node_metrics(), &self.status())
    }

    /// The metrics of the cluster's backlog, or an empty string if the leader does not report it within 2 seconds.
    ///
    /// The request would start the leader's coordinator, so call this only after the leader has reported an overview.
    #[doc(hidden)]
    pub async fn entity_backlog_metrics(&self) -> String {
        self.entity_backlog().await.map_or_else(String::new, |backlog| backlog_metrics(&backlog))
    }

    /// The change feeds, under the same conditions as [`NodeHandle::entity_backlog_metrics`].
    #[doc(hidden)]
    pub async fn entity_feeds(&self) -> Vec<FeedLag> {
        let feeds = self.entity_backlog().await.into_iter().flat_map(|backlog| backlog.feeds);
        feeds.map(|feed| FeedLag { type_name: feed.type_name, name: feed.name, pending: feed.pending }).collect()
    }

    async fn entity_backlog(&self) -> Option<Backlog> {
        if let Some(backlog) = self.entities.backlog() {
            return Some(backlog);
        }
        let admin = self.entities().admin();
        timeout(METRICS_TIMEOUT, admin.backlog()).await.ok()?.ok()
    }
}

/// Adds the nodes with wrong clocks to the problem of a status.
pub(super) fn with_clock_skews(mut status: NodeStatus, entities: &Entities) -> NodeStatus {
    for skew in entities.clock_skews() {
        let name = name_of(&status, skew.node).map_or_else(|| skew.node.to_string(), str::to_owned);
        let text = format!("the clock of {name} is {skew}: synchronize it");
        if let Some(quorum) = &mut status.quorum {
            quorum.problem = Some(match &quorum.problem {
                Some(earlier) => format!("{earlier}; {text}"),
                None => text,
            });
        }
    }
    status
}

/// The operations of an operator on the entities of a client's cluster, including scans and change feeds. They need the
/// cluster's secret.
///
/// A task passes [`Cluster::current`], and then has the rights of its worker. So a bag can read all states in parallel:
/// its items are the ranges from [`Scan::split`](starling_entities::Scan::split), and its closure reads
/// [one range](starling_entities::Scan::within) inside `starling::block_on`.
pub fn admin_of(cluster: &Cluster) -> EntityAdmin {
    admin_on(cluster.mesh())
}

pub(super) fn admin_on(mesh: &Mesh) -> EntityAdmin {
    let (mesh, backup_mesh, leaders) = (mesh.clone(), mesh.clone(), Leaders::new());
    EntityAdmin::new(
        move || connect_to_leader(mesh.clone(), leaders.clone(), Hello::EntityAdmin).boxed(),
        move |path| backup::write(backup_mesh.clone(), &path).err_into().boxed(),
    )
}

pub(super) fn storage_in(quorum_directory: &Path) -> Arc<dyn TableStorage> {
    Arc::new(RedbStorage::new(quorum_directory.join(ENTITIES_FILE)))
}

/// The entities of a node. Dropping this stops them.
pub(super) struct NodeEntities {
    pub(super) service: EntityService,
    handlers: Arc<HandlerThreads>,
    _crash_reporter: JoinSet<()>,
}

impl NodeEntities {
    /// Creates the entities, which run once their service [starts hosting](EntityService::start_hosting).
    pub(super) fn new(
        mesh: &Mesh,
        leaders: &Leaders,
        role: NodeRole,
        options: &MeshOptions,
        quorum: Option<Quorum>,
        resources: NodeResources,
    ) -> NodeEntities {
        let handlers = Arc::new(HandlerThreads::default());
        let environment = MeshEnvironment {
            mesh: mesh.clone(),
            leaders: leaders.clone(),
            quorum: quorum.clone(),
            runtime: Handle::current(),
            handlers: Arc::clone(&handlers),
        };
        let config = ServiceConfig {
            is_host: role != NodeRole::Scheduler && !options.hosts_no_entities,
            quorum,
            resources,
            drain_timeout: options.drain_timeout.unwrap_or(DRAIN_TIMEOUT),
            ..ServiceConfig::new(EntityType::linked())
        };
        let (service, mut crash_reporter) = (EntityService::new(Box::new(environment), config), JoinSet::new());
        let (reporting, mut crashes) = (service.clone(), crashes::subscribe());
        crash_reporter.spawn(async move {
            while let Ok(crash) = crashes.recv().await {
                reporting.report_crash(crash.work(), &crash.reason()).await;
            }
        });
        NodeEntities { service, handlers, _crash_reporter: crash_reporter }
    }
}

impl Drop for NodeEntities {
    fn drop(&mut self) {
        self.service.close();
        self.handlers.stop();
    }
}

/// Accepts a link as the leader of `term`.
pub(super) async fn welcome(link: Link, term: Term) -> Option<Connection> {
    link.tx.send(encode_one(&Welcome::Session { term }).ok()?).await.ok()?;
    Some(connection(link))
}

pub(super) fn connection(link: Link) -> Connection {
    let protocol = link.protocol();
    let send = |tx: LinkSender, frame| async move { tx.send(frame).await.map(|()| tx).map_err(drop) };
    let stream = stream::unfold(link.rx, |mut rx| async move { Some((rx.recv().await?, rx)) }).boxed();
    Connection { sink: Box::pin(sink::unfold(link.tx, send)), stream, protocol }
}

struct MeshEnvironment {
    mesh: Mesh,
    leaders: Leaders,
    quorum: Option<Quorum>,
    runtime: Handle,
    handlers: Arc<HandlerThreads>,
}

impl MeshEnvironment {
    fn open(&self, hello: Hello) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let view = self.quorum.as_ref().map(|quorum| quorum.view().borrow().clone());
        match view.filter(|view| view.is_halted).and_then(|view| view.problem) {
            Some(reason) => std::future::ready(Err(ConnectError::Unsupported(reason))).boxed(),
            None => connect_to_leader(self.mesh.clone(), self.leaders.clone(), hello).boxed(),
        }
    }
}

impl Environment for MeshEnvironment {
    fn node(&self) -> NodeId {
        self.mesh.node()
    }

    fn now_ms(&self) -> u64 {
        unix_time::now_ms()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.runtime.spawn(task);
    }

    fn spawn_handler(&self, task: BoxFuture<'static, ()>) {
        self.handlers.handle().unwrap_or(&self.runtime).spawn(task);
    }

    fn connect(&self, node: NodeId) -> BoxFuture<'static, Result<Connection, String>> {
        let mesh = self.mesh.clone();
        async move { Hello::Entities.open(&mesh, node).await.map(connection).map_err(|error| error.to_string()) }
            .boxed()
    }

    fn connect_to_leader(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        self.open(Hello::EntitySession)
    }

    fn connect_as_admin(&self) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        self.open(Hello::EntityAdmin)
    }

    fn back_up(&self, path: PathBuf) -> BoxFuture<'static, Result<u64, AdminError>> {
        backup::write(self.mesh.clone(), &path).err_into().boxed()
    }

    fn presence(&self, node: NodeId) -> Presence {
        match self.mesh.member(node) {
            Some(_) => Presence::Member,
            None if self.mesh.is_unresponsive(node) => Presence::Unresponsive,
            None => Presence::Ended,
        }
    }

    fn check_every_node_speaks_protocol_16(&self, feature: &'static str) -> BoxFuture<'static, Result<(), String>> {
        let mesh = self.mesh.clone();
        // A voter that is down may come back with the previous release, and the quorum would then lose its vote.
        let voters = self.quorum.as_ref().map_or_else(Vec::new, |quorum| quorum.view().borrow().voters.clone());
        Box::pin(async move {
            let checked = check_every_node_speaks(&mesh, voters, V16).await;
            checked.map_err(|error| describe_missing_upgrade(&mesh, feature, &error))
        })
    }
}

/// Tells the user why a feature cannot be used yet. `feature` is a plural, such as "change feeds".
fn describe_missing_upgrade(mesh: &Mesh, feature: &str, error: &NotSpoken) -> String {
    let name = |node: NodeId| mesh.member(node).map_or_else(|| node.to_string(), |member| member.info.name.clone());
    match error {
        NotSpoken::Earlier(node, _) => {
            format!("{feature} cannot be used while node {} runs {PREVIOUS_RELEASE}: upgrade that node", name(*node))
        }
        NotSpoken::Unknown(node, cause) => format!(
            "{feature} cannot be used yet, since node {} does not answer and may still run {PREVIOUS_RELEASE}: start \
             that node with this release, or replace it ({cause})",
            name(*node)
        ),
    }
}

async fn connect_to_leader(mesh: Mesh, leaders: Leaders, hello: Hello) -> Result<Connection, ConnectError> {
    let problem = match leaders.open(&mesh, &hello, SEARCH_TIMEOUT).await {
        Ok(Some((_, Welcome::Refused(refusal)))) => return Err(ConnectError::Unsupported(refusal.to_string())),
        Ok(Some((link, welcome))) => {
            let term = welcome.term().unwrap_or_default();
            let Connection { sink, stream, protocol } = connection(link);
            let next_leader = async move { leaders.later_than(term).await };
            return Ok(Connection { sink, stream: stream.take_until(next_leader).boxed(), protocol });
        }
        Err(error @ MeshError::NotAllowed { .. }) => return Err(ConnectError::Unsupported(error.to_string())),
        Err(error) => format!("no leader answers: {error}"),
        Ok(None) => {
            "no leader answers: this node is cut off from it, or no node has the role `auto` or `scheduler`".to_owned()
        }
    };
    let diagnosis = timeout(DIAGNOSIS_TIMEOUT, no_leader_reason(&mesh)).await.ok().flatten();
    Err(ConnectError::Unavailable(diagnosis.unwrap_or(problem)))
}

/// The runtime of handlers, which starts with the first one. A busy handler there cannot delay Raft's heartbeats.
#[derive(Default)]
struct HandlerThreads {
    /// `None` if the threads could not be started.
    handle: OnceLock<Option<Handle>>,
    runtime: Mutex<Option<Runtime>>,
}

impl HandlerThreads {
    fn handle(&self) -> Option<&Handle> {
        let start = || {
            let threads = std::thread::available_parallelism().map_or(1, usize::from).max(HANDLER_THREADS_MIN);
            if let Err(error) = crashes::watch(polled_handler) {
                tracing::warn!(%error, "a message that crashes this process will be tried on other nodes");
            }
            let mut builder = Builder::new_multi_thread();
            let built = builder
                .worker_threads(threads)
                .thread_name("entities")
                .on_thread_start(crashes::prepare_thread)
                .enable_all()
                .build();
            let runtime =
                built.inspect_err(|error| tracing::warn!(%error, "entities share the node's threads")).ok()?;
            Some(self.runtime.lock().insert(runtime).handle().clone())
        };
        self.handle.get_or_init(start).as_ref()
    }

    fn stop(&self) {
        self.handle.get_or_init(|| None);
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}
