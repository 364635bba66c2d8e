//! Starling is a cluster runtime for actors, entities, tasks and collections.
//!
//! Every machine runs the same binary. The nodes find each other by gossip, elect a leader with Raft, and need no
//! external database or broker.
//!
//! | to | use | start at |
//! |---|---|---|
//! | send messages to named actors on any node, as with kameo or ractor | [actors](#actors) | [`Node`], [`RemoteAddr`] |
//! | keep durable state for each key, as with Orleans or Akka | [entities](#entities) | [`Node::entity`] |
//! | run functions on many machines, as with Dask's futures | [tasks](#tasks) | [`Cluster`], [`Future`] |
//! | process data that is too large for one machine | [collections](#collections) | [`Bag`] |
//!
//! # Actors
//!
//! A [`Node`] runs inside your program, and gives [actix](https://docs.rs/actix) actors cluster-wide names. Any node
//! can look up a name, and send messages through the resulting [`RemoteAddr`].
//!
//! ```
//! use actix::{Actor, Handler, Message};
//! use serde::{Deserialize, Serialize};
//! use starling::{InlineContext, Node, NodeConfig, NodeRole, RemoteMessage};
//!
//! struct Counter(u64);
//!
//! impl Actor for Counter {
//!     type Context = InlineContext<Counter>;
//! }
//!
//! #[derive(Serialize, Deserialize, Message, RemoteMessage)]
//! #[rtype(result = "u64")]
//! #[remote(Counter)] // the actors that accept this message from other nodes
//! struct Add(u64);
//!
//! impl Handler<Add> for Counter {
//!     type Result = u64;
//!
//!     fn handle(&mut self, Add(number): Add, _: &mut Self::Context) -> u64 {
//!         self.0 += number;
//!         self.0
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let node = Node::start(NodeConfig::new(NodeRole::Auto)).await?; // a cluster of one
//!     node.register_inline("hits", |_| Counter(0)).await?;
//!
//!     let hits = node.lookup::<Counter>("hits").await?; // works on any node
//!     assert_eq!(hits.send(Add(1)).await?, 1);
//!
//!     node.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! [`InlineContext`] makes `Counter` an *inline* actor: while the actor is idle, a caller on the same node runs the
//! handler directly, without waking another thread. An actor that blocks, or that needs actix's timers and streams,
//! uses actix's own `Context` and [`Node::start_actor_on`] instead.
//!
//! The cluster can also [spawn](Node::spawn) an actor of either kind, and restart it from a [`Snapshot`] after a panic
//! or the loss of a node. [`Node::start`] shows how a node joins other nodes.
//!
//! # Entities
//!
//! An entity is a virtual actor that is identified by a key, such as one cart for each user. The first message
//! activates the entity on some node. When `send` returns, the new state is on the disks of a majority of the voters,
//! which are the members of the Raft group. Entities need the feature `entities`, and voters with
//! [data directories](NodeConfig::data_dir).
//!
#![cfg_attr(feature = "entities", doc = "```no_run")]
#![cfg_attr(not(feature = "entities"), doc = "```ignore")]
//! use serde::{Deserialize, Serialize};
//! use starling::Node;
//! use starling::entities::{Context, Durable, Entity, EntityError, Handler};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Cart {
//!     items: Vec<String>,
//! }
//!
//! impl Entity for Cart {
//!     const NAME: &str = "cart";
//! }
//!
//! impl Durable for Cart {}
//!
//! #[derive(Serialize, Deserialize)]
//! struct Add(String);
//!
//! impl Handler<Add> for Cart {
//!     type Reply = usize;
//!
//!     async fn handle(&mut self, Add(item): Add, _: &mut Context<Cart>) -> usize {
//!         self.items.push(item);
//!         self.items.len()
//!     }
//! }
//!
//! starling::entity!(durable Cart: Add);
//!
//! async fn add_tea(node: &Node) -> Result<usize, EntityError> {
//!     node.entity::<Cart>("user-42").send(Add("tea".into())).await
//! }
//! # fn main() {}
//! ```
//!
//! # Tasks
//!
//! [`#[task]`](macro@task) turns a function into a task. A [`Cluster`], the counterpart of Dask's `Client`, submits
//! [`Call`]s of tasks and returns typed [`Future`]s, which can be the arguments of further tasks.
//!
//! ```no_run
//! use starling::Cluster;
//!
//! #[starling::task]
//! fn square(x: i64) -> i64 {
//!     x * x
//! }
//!
//! #[starling::task]
//! fn total(parts: &[i64]) -> i64 {
//!     parts.iter().sum()
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let cluster = Cluster::local(2).await?; // or Cluster::connect("10.12.0.10:8786")
//!     let parts = cluster.map((0..100).map(square::task));
//!     let sum = cluster.submit(total::task(parts)).result().await?;
//!     assert_eq!(sum, 328_350);
//!     Ok(())
//! }
//! ```
//!
//! Tasks are compiled into the workers, so the nodes of a cluster run your binary, and [`main`] gives that binary the
//! command line of a node.
//!
//! A task can submit further tasks. While the task waits for them in [`block_on`], it releases its slot on the worker, so
//! recursion does not deadlock:
//!
//! ```no_run
//! use starling::{Cluster, block_on};
//!
//! #[starling::task]
//! fn fibonacci(n: u64) -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
//!     if n < 2 {
//!         return Ok(n);
//!     }
//!     let cluster = Cluster::current()?;
//!     let parts = cluster.map([n - 1, n - 2].map(fibonacci::task));
//!     let parts = block_on(cluster.gather(&parts))?; // an `async` task awaits instead
//!     Ok(parts.iter().sum())
//! }
//! ```
//!
//! # Collections
//!
//! A [`Bag`] is a lazy collection of items, partitioned across the workers. [`task!`](prelude::task) turns a closure
//! into a task, so that the workers can run it.
//!
//! ```no_run
//! use starling::prelude::*;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let cluster = Cluster::local(2).await?;
//!     let lengths = Bag::read_text(&cluster, "logs/*.txt")
//!         .filter(task!(|line: &str| line.contains("ERROR")))
//!         .map(task!(|line: &str| line.len() as u64));
//!     println!("{} bytes of errors", lengths.sum().await?);
//!     Ok(())
//! }
//! ```
//!
//! The module `array` has chunked N-dimensional arrays, and the module `frame` has DataFrames and SQL. Both need
//! the feature of the same name.
//!
//! # Features
//!
//! Only `visualize` is enabled by default.
//!
//! | feature | adds |
//! |---|---|
//! | `entities` | entities and topics; every leader-eligible node needs this feature too |
//! | `frame`, `lake` | DataFrames and SQL on DataFusion; Delta Lake and Iceberg tables |
//! | `array`, `array-linalg`, `array-zarr` | arrays; linear algebra; Zarr |
//! | `formats` | Parquet, Avro, more compression codecs, and object stores for bags |
//! | `dashboard`, `traces`, `manual` | the dashboard and metrics; OpenTelemetry traces; completions and man pages |
//! | `mimalloc` | `MiMalloc`, an allocator for binaries that run tasks |
//! | `visualize` | task graphs as SVG |
//!
#![cfg_attr(not(feature = "entities"), doc = "[`Node::entity`]: #features")]

pub use starling_actors::blocking;
pub use starling_actors::{AccessControl, AccessError, Confirmation, MemberProblem, RotateOptions, Rotation};
pub use starling_actors::{
    Cluster, ClusterError, ConnectOptions, DataDir, DataError, DataReport, Detached, LocalOptions, MemberStatus,
    MeshOptions, Node, NodeConfig, NodeError, NodeHandle, NodeRole, NodeStatus, NotReady, ProcessesError, Profile,
    ProfileError, ProfileStack, QuorumStatus, RecordConfig, ReportError, ScatterOptions, SchedulerInfo, Scope, Stopped,
    TaskRecording, TaskStream, UnsafeToStop, WorkerVitals, coordination,
};

pub use starling_actors::{
    ActorEnv, ActorState, ActorStatus, ActorsError, BoxError, Placement, RemoteActor, Restart, Snapshot, SpawnError,
    Spawning, Threads,
};
#[doc(hidden)]
pub mod __spawn {
    pub use starling_actors::{ActorDef, Threads};
}
/// The actor framework whose actors [`RemoteAddr`] reaches on other nodes.
pub use actix;
/// The allocator of `node`, for binaries that run tasks: threads free each other's memory without waiting for a lock.
///
/// ```
/// #[global_allocator]
/// static ALLOCATOR: starling::MiMalloc = starling::MiMalloc;
/// ```
#[cfg(feature = "mimalloc")]
pub use mimalloc::MiMalloc;
/// The `ndarray` version that [`Array`] converts from and to. Use this re-export, so that the types match.
#[cfg(feature = "array")]
pub use ndarray;
/// N-dimensional arrays in blocks, spread over the cluster.
///
/// ```no_run
/// use starling::prelude::*;
///
/// # async fn run(cluster: Cluster) -> Result<(), starling::ArrayError> {
/// let x = Array::linspace(&cluster, 0.0, 1.0_f64, 1_000_000, Blocks::Auto);
/// println!("{}", (x.sin().square() + x.cos().square()).mean(All).value().await?);
/// # Ok(())
/// # }
/// ```
#[cfg_attr(
    feature = "frame",
    doc = r#"
Columns of data frames become arrays, and arrays become tables:

```no_run
use starling::array::Nulls;
use starling::frame::Frames;
use starling::prelude::*;

# async fn run(frames: Frames) -> Result<(), Box<dyn std::error::Error>> {
let frame = frames.sql("SELECT CAST(score AS DOUBLE) AS score FROM posts").await?;
let scores = Array::<f64>::from_frame_column(frame, "score", Nulls::Nan).await?;

let frame = frames.sql("SELECT * FROM places").await?;
let points = Array::<f64>::from_frame_columns(frame, &["x", "y", "z"], Nulls::Error).await?; // [place, 3]

let frame = points.to_frame(&["x", "y", "z"]).await?;
frames.context().register_table("points", frame.into_view())?;
frames.sql("SELECT max(x) FROM points WHERE z > 0").await?.show().await?;
# Ok(())
# }
```"#
)]
#[cfg(feature = "array")]
pub use starling_arrays as array;
#[cfg(feature = "array")]
pub use starling_arrays::{Array, ArrayError};
pub use starling_bag as bag;
pub use starling_bag::{Bag, BagError, csv_files as csv, stackexchange};
pub use starling_cli as cli;
/// The identifiers and reports that a cluster returns, such as the [`Explanation`](inspect::Explanation) of a task.
pub mod inspect {
    pub use starling_core::explain::{Awaited, Explanation, Obstacle, ObstacleKind, Why};
    pub use starling_core::ids::{Attempt, JobId, KindId, NodeId, TaskId, Term, Time, WorkerId};
    pub use starling_core::query::{FunctionProgress, GraphNode, JobGraph};
    pub use starling_core::scheduler::TaskState;
    pub use starling_core::spec::{Amount, Resources};
    pub use starling_core::task_stream::StreamFailure;
    pub use starling_core::wire::{KindInfo, SubmitError, WorkerInfo, WorkerStatus};
}
pub use starling_core::failure::{FailureCause, TaskFailure};
pub use starling_core::graph::GraphError;
pub use starling_core::ids::JobId;
pub use starling_core::query::{NbytesOf, WorkerReport};
pub use starling_core::registry::{DataName, DataPartition, DataSet};
pub use starling_core::scaling::{Autoscaler, Demand, ScalingPlan, ScalingPolicy, WorkerLoad};
pub use starling_core::share::{JobShare, Weight, WeightError};
pub use starling_core::task_stream::{StreamPage, StreamWorker, TaskOutcome, TaskRecord};
pub use starling_core::wire::{JobSummary, KeptName};
/// Entities: an actor for each key, with durable state. Also topics, with publish and subscribe.
///
/// Implement [`Entity`](entities::Entity) and [`Handler`](entities::Handler) for a type, register the type with
/// [`entity!`], and send messages through an [`EntityRef`](entities::EntityRef). The [front page](crate#entities) has a
/// complete example.
#[cfg(feature = "entities")]
pub mod entities {
    pub use starling_actors::{admin_of, recover, restore, restore_replacing};
    pub use starling_entities::{
        Accepts, AdminError, Backlog, ChangeBatch, ChangeFeed, Context, DeadLetter, Durable, Encoded, Entities, Entity,
        EntityAdmin, EntityError, EntityHost, EntityLoad, EntityOverview, EntityRef, EntityStats, EntityTypeOverview,
        Epoch, FeedInfo, Handler, Idempotent, KeyRange, MessageId, PostBuilder, PostFailure, PostOutcome, PostReply,
        Registered, RetriedLetters, Scan, StoredEntity, StoredState, Subscription, TestEntities, Topic,
    };
}
pub use starling_actors::backup;
#[cfg(feature = "entities")]
pub use starling_entities::entity;
pub use starling_files as files;
#[cfg(feature = "frame")]
pub use starling_frame as frame;
#[cfg(feature = "frame")]
pub use starling_frame::functions;
pub use starling_macros::{actor, task};
/// The messages and metrics of remote actors. Their addresses, names and groups are at the crate's root.
pub mod remote {
    pub use starling_remote::{ActorMetrics, AnswerFuture, HandlingTimes, Refused, RemoteMessage};
}
#[doc(hidden)]
pub use starling_remote::__remote;
pub use starling_remote::{
    Accepts, Actors, Asking, Broadcast, EndReason, Ended, Group, InlineActor, InlineContext, InlineFuture,
    RegisterError, RemoteAddr, RemoteError, RemoteMessage, RemoteRecipient, StartError, accept,
};
#[doc(hidden)]
pub use starling_runtime::__private;
pub use starling_runtime::executor::{Cancellation, TaskChild, block_on, is_cancelled, run_command};
/// The addresses of nodes, and the errors of connections between them.
pub mod mesh {
    pub use starling_runtime::mesh::{MeshError, Multiaddr, Role, parse_addr};
}
pub use starling_runtime::parts::Parts;
pub use starling_runtime::secret::{Authority, ClusterSecret, Ticket, TicketError, TicketId, TicketRole, WeakSecret};
pub use starling_runtime::store::{MemoryConfig, MemoryConfigError};
pub use starling_runtime::task::{
    AsCompleted, Call, ClientError, Delayed, DrawError, Future, FutureStatus, Graph, GraphClient, JsonCallError,
    JsonResultError, Key, TaskDef, Wait, Waited, as_completed, delayed, key, wait,
};
pub use starling_runtime::value::{Buffer, Data, TaskOutput, Value};

/// The hook that makes a request one trace across nodes, for libraries such as `tracing-opentelemetry`.
pub mod trace {
    pub use starling_context::{Propagator, PropagatorAlreadySet, W3cContext, set_propagator};
}

/// Tools for your tests: a cluster whose nodes fail on demand, and a check of your types' encoding.
///
/// ```no_run
/// use starling::testing::TestCluster;
///
/// # async fn run() -> Result<(), starling::testing::TestClusterError> {
/// let mut cluster = TestCluster::start(3).await?;
/// let leader = cluster.wait_for_leader().await?;
/// cluster.kill(leader).await;
/// assert_ne!(cluster.wait_for_leader().await?, leader);
/// cluster.restart(leader).await?;
/// # Ok(())
/// # }
/// ```
pub mod testing {
    pub use starling_actors::testing::{NodeSetup, RoundTripError, TestCluster, TestClusterError, round_trip};
}

/// The imports of a program that uses bags or arrays: `use starling::prelude::*`.
///
/// The macro `task!` is here and not at the root, where the attribute `#[starling::task]` has this name.
pub mod prelude {
    #[cfg(feature = "array")]
    pub use ndarray::{NewAxis, s};
    #[cfg(feature = "array")]
    pub use starling_arrays::{All, Array, ArrayError, Block, Blocks};
    pub use starling_bag::{Bag, BagError};
    pub use starling_macros::task_closure as task;

    pub use crate::{Cluster, Future};
}

/// Runs the `node` command with this program's tasks linked in. It is the whole `main` of a program whose nodes run
/// their own tasks.
///
/// ```no_run
/// fn main() -> std::process::ExitCode {
///     starling::main()
/// }
/// ```
pub fn main() -> std::process::ExitCode {
    cli::run(std::env::args_os())
}
