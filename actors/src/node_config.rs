//! The configuration of a node, and the reasons why a node has stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_client::embed::TASKS_MAX;
use starling_core::spec::Resources;
use starling_runtime::mesh::{Mesh, MeshLimits, Multiaddr, NetworkSwitch};
use starling_runtime::secret::{ClusterSecret, Ticket, WeakSecret};
use starling_runtime::store::{MemoryConfig, SharedLimit};

use crate::data_dir::{ClusterLabel, DataDir};
use starling_link::LinkRefusal;

/// The largest number of threads of a worker.
pub(crate) const NTHREADS_MAX: u32 = 4096;

/// The role of a node in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// The node runs the scheduler, and has priority in elections.
    Scheduler,
    /// The node runs tasks, and holds the scheduler if it is elected.
    Auto,
    /// The node runs tasks, and holds the scheduler if it is elected. If it joins a mesh with a node of the role
    /// `Scheduler`, or has a ticket, it only runs tasks.
    Joining,
    /// The node runs tasks.
    Worker,
    /// The node hosts actors. It runs no tasks and never holds the scheduler. It can be the first node of a mesh, and
    /// needs no scheduler there.
    Service,
}

impl NodeRole {
    /// True if a node of this role may hold the scheduler.
    pub fn may_lead(self) -> bool {
        !matches!(self, NodeRole::Worker | NodeRole::Service)
    }

    /// True if a node of this role runs tasks.
    pub fn runs_tasks(self) -> bool {
        !matches!(self, NodeRole::Scheduler | NodeRole::Service)
    }
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// A human-readable name.
    pub name: String,
    /// The node's role in the cluster.
    pub role: NodeRole,
    /// The addresses on which the node listens. If there is none, it only dials other nodes.
    pub listen: Vec<Multiaddr>,
    /// Addresses of nodes in the mesh to join. The first that answers is joined. Empty only for the first node of a
    /// mesh.
    pub join: Vec<Multiaddr>,
    /// The cluster's secret, or a [ticket](NodeConfig::with_ticket). A node that listens beyond loopback needs one.
    ///
    /// With `None`, the node takes the user's default secret, as the command line and clients do: that of
    /// `STARLING_SECRET`, or `~/.config/starling/secret`, which is created for a cluster on loopback. If the file cannot be
    /// created, the loopback nodes and clients of this process share a generated secret. A node that neither listens nor
    /// joins touches no secret file. Only [`MeshOptions::insecure`] makes a node run without a secret.
    pub secret: Option<ClusterSecret>,
    /// The number of tasks that a worker runs at the same time, at least 1.
    pub nthreads: u32,
    /// The memory limit of a worker, and its thresholds.
    pub memory: MemoryConfig,
    /// The abstract resources that a worker offers to tasks.
    pub resources: Resources,
    /// The number of workers that may die while running a task. After one more, the scheduler fails the task.
    pub allowed_failures: u32,
    /// The amount of work that a scheduler queues on each worker thread. More hides longer round trips; less defers
    /// more placement decisions.
    pub saturation: Duration,
    /// The number of known tasks at which a scheduler lets further submissions wait; 0 for no limit. Each task takes
    /// about 300 bytes.
    pub tasks_max: u64,
    /// The file in which a scheduler records its events; `None` for no recording.
    pub record: Option<RecordConfig>,
    /// The directory in which a node that may hold the scheduler keeps its identity, the quorum's log and the snapshots
    /// of spawned actors. With `None` they stay in memory, and the node has a new identity at each start. A cluster of such
    /// nodes refuses actors with snapshots, unless it is [in-memory](MeshOptions::in_memory).
    pub data_dir: Option<DataDir>,
    /// The largest number of nodes that vote for the leader: 1, 3 or 5.
    pub voters: usize,
}

/// True for a loopback address.
#[doc(hidden)]
pub fn is_loopback(addr: &Multiaddr) -> bool {
    ["/ip4/127.", "/ip6/::1/"].iter().any(|prefix| addr.to_string().starts_with(prefix))
}

/// Options for joining the mesh, for [`Node::start_with`](crate::Node::start_with).
#[derive(Clone, Debug, Default)]
pub struct MeshOptions {
    pub(crate) death_timeout: Option<Duration>,
    pub(crate) limits: MeshLimits,
    /// Set on the nodes of a test cluster.
    pub(crate) switch: Option<NetworkSwitch>,
    pub(crate) cluster: Option<ClusterLabel>,
    /// The parent of the user's default data directories.
    pub(crate) state_directory: Option<PathBuf>,
    pub(crate) joined_by_file: Option<JoinedByFile>,
    pub(crate) is_stealing_disabled: bool,
    pub(crate) bootstraps_together: bool,
    pub(crate) drain_timeout: Option<Duration>,
    pub(crate) is_insecure: bool,
    pub(crate) is_in_memory: bool,
    pub(crate) resources: starling_context::Resources,
    #[cfg(feature = "entities")]
    pub(crate) hosts_no_entities: bool,
    /// The limit, and the worker's share of it in bytes.
    pub(crate) shared_limit: Option<(SharedLimit, u64)>,
}

/// The scheduler file by which a worker has joined.
#[derive(Clone, Debug)]
pub(crate) struct JoinedByFile {
    pub(crate) path: PathBuf,
    pub(crate) is_written_by_member: fn(&Path, &Mesh) -> bool,
}

impl MeshOptions {
    /// Retries joining, and a worker's registration, for this long. By default, startup fails immediately if no node
    /// responds. A refusal, for example of a wrong secret, is never retried.
    #[must_use]
    pub fn death_timeout(mut self, timeout: Duration) -> MeshOptions {
        self.death_timeout = Some(timeout);
        self
    }

    /// Lets all nodes have the same configuration, in which [`NodeConfig::join`] lists the nodes that start the cluster,
    /// this one included. They found it once all of them answer and none has a cluster's state. So a node that has lost
    /// its disk never founds a second one. A node that is not listed, or may not lead, only joins.
    #[must_use]
    pub fn bootstrap_together(mut self) -> MeshOptions {
        self.bootstraps_together = true;
        self
    }

    /// Sets the time that the queued and running handlers of this node's actors get to finish, at
    /// [`shutdown`](crate::Node::shutdown) and `stop_actor`. The default is 5 seconds. A handler that blocks its actor gets
    /// 10 seconds more. The running handlers of entities get the same time before each planned move. A shutdown spends it
    /// once, for actors and entities together.
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> MeshOptions {
        self.drain_timeout = Some(timeout);
        self
    }

    /// Runs the node without a secret, as `--insecure` does, unless [`NodeConfig::secret`] is set. Anybody who can reach
    /// the node may then run its tasks, call its actors and read its entities. On loopback, that is every user of the machine.
    #[must_use]
    pub fn insecure(mut self) -> MeshOptions {
        self.is_insecure = true;
        self
    }

    /// Passes all connections of the node through a switch, by which a test can isolate it.
    #[doc(hidden)]
    #[must_use]
    pub fn network_switch(mut self, switch: NetworkSwitch) -> MeshOptions {
        self.switch = Some(switch);
        self
    }

    /// Lets the cluster spawn actors with snapshots although its voters have no data directories. The state of those
    /// actors is lost when the voters stop. Set this on every node that may lead.
    #[must_use]
    pub fn in_memory(mut self) -> MeshOptions {
        self.is_in_memory = true;
        self
    }

    /// Gives the node a value, such as a pool of connections. Spawned actors get it by its type from `ActorEnv::resource`,
    /// and entities from `Context::resource`. It replaces an earlier value of that type.
    #[must_use]
    pub fn resource<T: Send + Sync + 'static>(mut self, value: T) -> MeshOptions {
        self.resources.insert(value);
        self
    }

    /// With `false`, the node calls entities but hosts none, as suits a script. By default, every role but `Scheduler`
    /// hosts the program's types.
    #[cfg(feature = "entities")]
    #[must_use]
    pub fn host_entities(mut self, is_host: bool) -> MeshOptions {
        self.hosts_no_entities = !is_host;
        self
    }

    /// Treats the data directory as a default, from which each cluster derives its own. `label` identifies the
    /// cluster's scheduler file, and becomes part of a file name.
    #[doc(hidden)]
    #[must_use]
    pub fn default_data_dir_of(mut self, label: Option<String>) -> MeshOptions {
        self.cluster = Some(ClusterLabel(label));
        self
    }

    /// Makes the node mark the default data directories below `state_directory` as superseded, if they have recorded its
    /// join address and belong to another cluster than the one that answers there.
    #[doc(hidden)]
    #[must_use]
    pub fn supersede_directories_in(mut self, state_directory: PathBuf) -> MeshOptions {
        self.state_directory = Some(state_directory);
        self
    }

    /// Makes a worker stop instead of joining a new cluster that did not write this scheduler file.
    #[doc(hidden)]
    #[must_use]
    pub fn joined_by_file(mut self, path: PathBuf, is_written_by_member: fn(&Path, &Mesh) -> bool) -> MeshOptions {
        self.joined_by_file = Some(JoinedByFile { path, is_written_by_member });
        self
    }

    /// Turns work stealing on or off for the terms in which this node leads. It is on by default.
    #[doc(hidden)]
    #[must_use]
    pub fn work_stealing(mut self, is_enabled: bool) -> MeshOptions {
        self.is_stealing_disabled = !is_enabled;
        self
    }

    /// Makes a worker share the limit of [`NodeConfig::memory`] with others in its process. It may use all of it, but
    /// announces only `share_bytes`, so that the workers' limits add up.
    #[doc(hidden)]
    #[must_use]
    pub fn shared_limit(mut self, limit: SharedLimit, share_bytes: u64) -> MeshOptions {
        self.shared_limit = Some((limit, share_bytes));
        self
    }

    /// Sets [`MeshLimits::peers_max`]. On a node that leads, it limits the size of the cluster.
    #[must_use]
    pub fn peers_max(mut self, count: usize) -> MeshOptions {
        self.limits.peers_max = count;
        self
    }
}

/// The file in which a scheduler records its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordConfig {
    /// The file.
    pub path: PathBuf,
    /// The largest size of the file in bytes. The recording ends there, since a replay needs the beginning.
    pub limit_bytes: u64,
}

impl RecordConfig {
    /// The default of `limit_bytes`.
    pub const LIMIT_BYTES_DEFAULT: u64 = 1 << 30;
    /// The least useful value of `limit_bytes`.
    pub const LIMIT_BYTES_MIN: u64 = 1 << 20;
}

impl NodeConfig {
    /// The defaults for this role: no listen address, no join address, and one thread per core.
    pub fn new(role: NodeRole) -> NodeConfig {
        let nthreads = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let name = format!("{role:?}-{}", std::process::id()).to_lowercase();
        NodeConfig {
            name,
            role,
            listen: Vec::new(),
            join: Vec::new(),
            secret: None,
            nthreads,
            memory: MemoryConfig::default(),
            resources: Resources::new(),
            allowed_failures: 3,
            saturation: Duration::from_millis(10),
            tasks_max: TASKS_MAX,
            record: None,
            data_dir: None,
            voters: 3,
        }
    }

    /// Joins at the ticket's addresses, with the ticket in place of the secret. Such a node needs a ticket for workers,
    /// and a role that does not lead.
    #[must_use]
    pub fn with_ticket(self, ticket: &Ticket) -> NodeConfig {
        NodeConfig { join: ticket.addrs().to_vec(), secret: Some(ticket.to_secret()), ..self }
    }
}

/// The reasons why a node has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stopped {
    /// The program has shut the node down, or one of its actors has called `System::current().stop()`.
    #[error("the node was shut down")]
    Shutdown,
    /// The scheduler has retired this worker. Outputs that only it held have moved to other workers.
    #[error("the scheduler retired this worker")]
    Retired,
    /// The cluster refused the node, for example because its ticket is no longer valid.
    #[error("the scheduler refused this node: {0}")]
    Refused(LinkRefusal),
    /// An internal actor panicked. This is a bug in Starling.
    #[error("the {0} actor crashed with an internal error; please report it with the node's log")]
    Fault(&'static str),
    /// The nodes of [`MeshOptions::bootstrap_together`] have met, and their secret is too weak for a new cluster.
    #[error("no cluster was started: {0}")]
    WeakSecret(WeakSecret),
}
