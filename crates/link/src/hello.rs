//! The handshake of a control link: a [`Hello`] states the link's purpose, and a [`Welcome`] accepts or refuses it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::coordination::SessionId;
use starling_core::ids::{Attempt, ClientId, JobId, NodeId, TaskId, Term, WorkerId};
use starling_core::protocol::{BuildInfo, V16};
use starling_core::wire::{KindInfo, WorkerInfo};
use starling_remote::Actors;
use starling_runtime::mesh::{Access, Link, LinkTerms, Mesh, MeshError, PREVIOUS_RELEASE};

/// The first message on a link. It names the link's purpose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Hello {
    /// To the scheduler: a worker registers with its tasks.
    Worker { info: WorkerInfo, kinds: Vec<KindInfo> },
    /// To the scheduler: a client connects to submit tasks, or a viewer for [queries](crate::forbidden_to_viewers).
    Client { name: String },
    /// To the scheduler: a client opens a coordination session. `is_new` is true until the client has received the
    /// first confirmation.
    Session { session: SessionId, is_new: bool },
    /// To any node but a client: gossip about data locations follows. Has no answer.
    Registry,
    /// To a node that can lead: Raft requests follow, and each is answered.
    Quorum,
    /// To any node: the sender leads in this term. Has no answer.
    Leads { term: Term },
    /// To any node but a client: requests the cluster status. The answer is a
    /// [`NodeStatus`](crate::NodeStatus).
    Status,
    /// To any node but a client: messages to actors follow.
    Actors,
    /// To the scheduler's node: the names that the sender's actors hold, and name lookups.
    Directory,
    /// To any node but a client: requests a report of the cluster's data. The answer is a
    /// [`DataReport`](crate::DataReport).
    Data,
    /// To any node but a client: requests the holders of an output. The answer is a list of nodes.
    WhoHas { task: TaskId, attempt: Attempt },
    /// To any node but a client: requests the node's process, transfer and disk metrics. The answer is a
    /// [`WorkerVitals`](crate::WorkerVitals).
    Vitals,
    /// To any node but a client: requests a profile of the node's tasks over the next `ms` milliseconds. The answer is
    /// a [`ProfileTable`](starling_runtime::profile::ProfileTable).
    Profile { ms: u32 },
    /// To any node but a client: requests the recent warnings and errors. The answer is a list of
    /// [`LogLine`](crate::LogLine)s.
    Log { lines_max: u32 },
    /// To a worker: a request for the host of its Python processes follows, and is answered. Both are
    /// [long messages](crate::question::send_long).
    Python,
    /// To any node but a client: requests the address of its dashboard. The answer is an optional
    /// [`DashboardAddress`](crate::DashboardAddress).
    Dashboard,
    /// To any node but a client: requests the state of its secret and revocations. The answer is an
    /// [`AccessReport`](starling_runtime::mesh::AccessReport).
    Access,
    /// From a worker to a client's node: requests a secret that the client's tasks need. The answer is an optional
    /// string.
    Secret { id: u64 },
    /// To the leader: a node asks for the routes of entities, and offers to host them.
    EntitySession,
    /// To any node but a client: messages to entities and topics follow.
    Entities,
    /// To any node but a client: requests about the snapshots of spawned actors follow, and each is answered.
    Snapshots,
    /// To a node that can lead: lets the spawned actor of this name start from the node's snapshot, even if a later one
    /// may exist. The answer is true if the node has a readable snapshot.
    AcceptSnapshot { name: String },
    /// To any node but a client: requests the metrics of the node's actors. The answer is a list of
    /// [`ActorMetrics`](starling_remote::ActorMetrics).
    ActorMetrics,
    /// To the leader: an operator's request about entities follows.
    EntityAdmin,
    /// To a node that can lead: requests its report on entities. The answer is an optional
    /// [`EntityOverview`](starling_core::protocol::EntityOverview), which only the leader has.
    EntityOverview,
    /// To the leader: asks whether it still leads, and commits in time. The answer is a boolean.
    Commits,
    /// To a node that can lead: restores the spawned actor of this name that was given up. The answer is an optional
    /// `Result<(), String>`, which only the leader has.
    RestoreActor { name: String },
    /// To the leader: takes the votes from these nodes, which are about to be retired, and gives them none again. The
    /// answer is a [`VoteRelease`](crate::VoteRelease).
    ReleaseVotes { nodes: Vec<NodeId> },
    /// To the leader: these nodes stay after all, and may vote again. The answer is `()`.
    AllowVotes { nodes: Vec<NodeId> },
    /// To any node but a client: the whole cluster is retired, so the node finishes its running tasks and leaves. Has
    /// no answer: the link closes when the node has left.
    Retire,
    /// To any node but a client: requests its source addresses on its default routes. The answer is a list of IP
    /// addresses.
    DefaultRoutes,
    /// To a worker: requests the job's tasks that have been running longest. The answer is a list of tasks, each with
    /// its time in microseconds.
    RunningTasks { job: JobId },
    /// To any node but a client: requests the counters of all actors that the node has hosted. The answer is a list of
    /// [`ActorSeries`](starling_remote::ActorSeries).
    ActorSeries,
    /// To the leader: requests the number of actors with names in each state. The answer is an optional list of states
    /// with their counts, which only the leader has.
    ActorCounts,
    /// As [`Hello::Worker`], for a worker that has a user's tasks. [`Hello::open`] leaves the build out for a node of
    /// protocol 15.
    WorkerOfBuild { info: WorkerInfo, kinds: Vec<KindInfo>, build: BuildInfo },
    /// To the leader: requests the table and the ledger for a backup. Parts of a backup follow the [`Welcome`].
    Backup,
    /// To a voter: these nodes had the names of actors when the sender's term ended. The answer is `()`.
    LeaseHolders { term: Term, nodes: Vec<NodeId> },
}

impl Hello {
    /// The access levels required to open and to serve such a link.
    pub fn terms(&self) -> LinkTerms {
        use Access::{Client, Full, Viewer, Worker};
        match self {
            Hello::Worker { .. } => LinkTerms::new("running tasks", Worker, Full),
            Hello::WorkerOfBuild { .. } => LinkTerms::new("running tasks", Worker, Full).since(V16),
            Hello::Client { .. } => LinkTerms::new("a connection with the scheduler", Viewer, Full),
            Hello::Session { .. } => LinkTerms::new("locks, queues and variables", Client, Full),
            Hello::Directory => LinkTerms::new("the names of actors", Client, Full),
            Hello::Registry => LinkTerms::new("the locations of data", Worker, Worker),
            Hello::Quorum => LinkTerms::new("voting", Full, Full),
            Hello::Leads { .. } => LinkTerms::new("leading a cluster", Full, Viewer),
            Hello::LeaseHolders { .. } => LinkTerms::new("leading a cluster", Full, Full).since(V16),
            Hello::Actors => Actors::TERMS,
            Hello::Python => LinkTerms::new("running Python code", Client, Worker),
            Hello::Access => LinkTerms::new("tickets", Viewer, Worker),
            Hello::Secret { .. } => LinkTerms::new("a client's credentials", Worker, Client),
            Hello::EntitySession => LinkTerms::new("the state of entities", Worker, Full),
            Hello::Entities => LinkTerms::new("sending messages to entities", Worker, Worker),
            Hello::Snapshots => LinkTerms::new("the snapshots of actors", Worker, Worker),
            Hello::AcceptSnapshot { .. } => LinkTerms::new("restoring an actor", Client, Full),
            Hello::ActorMetrics => LinkTerms::new("the metrics of actors", Viewer, Worker),
            Hello::ActorSeries => LinkTerms::new("the counters of actors", Viewer, Worker).since(V16),
            Hello::ActorCounts => LinkTerms::new("the number of actors", Viewer, Full).since(V16),
            Hello::Backup => LinkTerms::new("a backup", Full, Full).since(V16),
            Hello::EntityAdmin => LinkTerms::new("managing entities", Full, Full),
            Hello::EntityOverview => LinkTerms::new("the metrics of entities", Viewer, Full),
            Hello::Commits => LinkTerms::new("the health of the leader", Viewer, Full),
            Hello::RestoreActor { .. } => LinkTerms::new("restoring an actor", Client, Full),
            Hello::ReleaseVotes { .. } | Hello::AllowVotes { .. } => LinkTerms::new("retiring a voter", Client, Full),
            Hello::Retire => LinkTerms::new("retiring all nodes", Full, Worker),
            Hello::DefaultRoutes | Hello::RunningTasks { .. } => {
                LinkTerms::new("a question about a node", Viewer, Worker)
            }
            Hello::Status
            | Hello::Data
            | Hello::WhoHas { .. }
            | Hello::Vitals
            | Hello::Profile { .. }
            | Hello::Log { .. }
            | Hello::Dashboard => LinkTerms::new("a question about the cluster", Viewer, Worker),
        }
    }

    /// Opens a link with this first message, if both nodes meet its [terms](Hello::terms).
    pub async fn open(&self, mesh: &Mesh, node: NodeId) -> Result<Link, MeshError> {
        match (self.open_unchanged(mesh, node).await, self) {
            (Err(MeshError::EarlierProtocol { .. }), Hello::WorkerOfBuild { info, kinds, .. }) => {
                Hello::Worker { info: info.clone(), kinds: kinds.clone() }.open_unchanged(mesh, node).await
            }
            (outcome, _) => outcome,
        }
    }

    async fn open_unchanged(&self, mesh: &Mesh, node: NodeId) -> Result<Link, MeshError> {
        let hello = encode_one(self).map_err(|error| MeshError::Protocol { node, why: error.to_string() })?;
        mesh.open_link_on(node, hello, self.terms()).await
    }

    /// Fails if the node that has opened a link with this message may not do so.
    pub fn check_opener(&self, link: &Link) -> Result<(), LinkRefusal> {
        let terms = self.terms();
        // The mesh refuses outdated nodes, but a little later than this. It admits outdated clients, which would misread
        // the rows of entities, and write backups that claim an earlier format.
        let is_about_entities = matches!(self, Hello::EntitySession | Hello::Entities | Hello::EntityAdmin);
        if is_about_entities && link.is_outdated() {
            return Err(LinkRefusal::NotAllowed(format!(
                "the cluster's entities use features that {PREVIOUS_RELEASE} lacks: upgrade the program that runs \
                 {PREVIOUS_RELEASE}"
            )));
        }
        link.access().require(terms.opener, terms.what).map_err(|error| LinkRefusal::NotAllowed(error.to_string()))
    }
}

/// The answer to [`Hello::ReleaseVotes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoteRelease {
    /// The nodes neither vote nor lead.
    Done,
    /// The node does not lead, or no longer: ask the next leader.
    AskNextLeader,
    /// The cluster needs the votes, for this reason. Nothing was changed.
    Refused(String),
}

/// The answer to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Welcome {
    /// The scheduler has registered the worker.
    Worker { worker: WorkerId, term: Term },
    /// The scheduler has accepted the client, and lists its own tasks and those of its workers.
    Client { client: ClientId, term: Term, kinds: Vec<KindInfo> },
    /// The coordination session is open.
    Session { term: Term },
    /// The scheduler refuses the link.
    Refused(LinkRefusal),
    /// The directory has accepted the node.
    Directory { term: Term },
}

impl Welcome {
    /// The term of the scheduler that answers. `None` in a refusal.
    pub fn term(&self) -> Option<Term> {
        match self {
            Welcome::Worker { term, .. }
            | Welcome::Client { term, .. }
            | Welcome::Session { term }
            | Welcome::Directory { term } => Some(*term),
            Welcome::Refused(_) => None,
        }
    }
}

/// The reasons why a node refuses a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LinkRefusal {
    /// The node does not lead.
    #[error("the node does not hold the scheduler")]
    NotScheduler {
        /// The leader that the node knows, with its term.
        leader: Option<(Term, NodeId)>,
    },
    /// Never sent. It keeps the indices of the following variants.
    #[error("the worker's tasks differ from the scheduler's")]
    TasksDiffer {
        /// The names and signatures of tasks that only the worker has.
        only_worker: Vec<String>,
        /// The names and signatures of tasks that only the scheduler has.
        only_scheduler: Vec<String>,
    },
    /// The first message could not be read, or named another node than the sender.
    #[error("the node cannot read the first message of this link: run the same release on all nodes")]
    BadHello,
    /// The scheduler is running, but cannot persist anything new.
    #[error("{0}")]
    KeepsNothing(String),
    /// The opener's ticket does not allow the link, or is no longer valid.
    #[error("{0}")]
    NotAllowed(String),
}

/// Encodes a message as a frame of its own.
pub fn encode_one<M: Serialize>(message: &M) -> Result<Bytes, postcard::Error> {
    postcard::to_stdvec(message).map(Bytes::from)
}
