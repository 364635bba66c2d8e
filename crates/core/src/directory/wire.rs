//! The messages between the directory and the nodes and clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, Term};

/// The maximum size of a spawned actor's arguments, in bytes.
pub const ARGS_BYTES_MAX: usize = 1024 * 1024;
/// The longest name of an actor, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// The prefix of the problem of a spawned actor that has state, but cannot be started from it. Such a start is retried
/// without limit, and lookups get [`Answer::GivenUp`] with the problem meanwhile.
pub const STATE_UNAVAILABLE: &str = "its state cannot be loaded: ";
/// The prefix of the outcome of [`FromNode::Started`] for a running actor that its node has ended, since its state cannot be
/// stored. That is no failure of the actor. Protocol 15 ignores such a report.
pub const STATE_NOT_STORED: &str = "its state cannot be stored: ";
/// The end of the reason in [`Answer::GivenUp`] if no other actor can be spawned under the name.
pub const KEEPS_NAME: &str = ", and it keeps its name";
/// The outcome of [`FromNode::Started`] for an actor that a leaving node has stopped, so that another can start it. Since
/// protocol 15.
pub const HOST_LEFT: &str = "its node is leaving";

/// The description of an actor that the cluster creates and restarts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorSpec {
    /// The actor's name.
    pub name: String,
    /// A random number, which differs if another actor is spawned under the same name later.
    pub id: u64,
    /// The path of the actor's type.
    pub type_name: String,
    /// The encoded constructor arguments.
    pub args: Bytes,
    /// The nodes that may run the actor.
    pub placement: Placement,
    /// The restart policy.
    pub restart: Restart,
}

/// The nodes that may run a spawned actor. Schedulers and clients run none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// The node with the fewest spawned actors.
    #[default]
    Any,
    /// The node with this name, or whose id starts with this text of at least 8 digits.
    Node(String),
    /// This node if it is there and has the actor's type, otherwise any.
    Near(NodeId),
}

/// The conditions under which a spawned actor is restarted.
#[doc(alias("RestartPolicy", "supervisor"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// The actor is given up after a panic, and when its node is lost. It restarts only to undo a change of its state
    /// that cannot be stored.
    Never,
    /// The actor is restarted after a panic or a failed start, and when its node is lost. It is given up after
    /// more than `max` failures within `within`. Lost nodes do not count, and nor do failed starts after a move.
    OnFailure {
        /// The number of failures that are allowed.
        max: u32,
        /// The time in which failures are counted.
        within: Duration,
    },
    /// The actor is restarted whenever it ends, even by itself, until it is stopped by name.
    Always,
}

/// The default allows 5 failures a minute.
impl Default for Restart {
    fn default() -> Restart {
        Restart::OnFailure { max: 5, within: Duration::from_secs(60) }
    }
}

/// The number of one start of a spawned actor. Later starts have greater numbers, across terms as well.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    /// The term in which the start was ordered.
    pub term: Term,
    /// The number within the term, counted from 1.
    pub number: u64,
}

/// A node's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's name.
    pub name: String,
    /// True if actors may be spawned on this node.
    pub can_host: bool,
    /// The paths of the actor types that the node's program can create.
    pub types: Vec<String>,
}

/// A name that an actor on a node holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldName {
    /// The name.
    pub name: String,
    /// The number under which the actor's node hosts it.
    pub actor: u64,
    /// The path of the actor's type.
    pub type_name: String,
    /// For a spawned actor, the id in its [`ActorSpec`] and the number of its start.
    pub spawned: Option<(u64, Incarnation)>,
}

/// The actor that holds a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The holder's node.
    pub node: NodeId,
    /// The number under which the node hosts the actor.
    pub actor: u64,
    /// The path of the actor's type.
    pub type_name: String,
}

/// A node's request to extend its lease. The directory only returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The number of the request, counted from 1.
    pub number: u64,
    /// The time of the request by the node's own clock, in microseconds.
    pub sent_at_us: u64,
}

/// The way in which an actor ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The actor ended by itself.
    Stopped,
    /// The actor panicked.
    Panicked,
}

/// A message from a node or client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromNode {
    /// Introduces the node. This is the first message.
    Introduce(NodeInfo),
    /// Reports names that the node's actors hold. The last such message completes the report.
    Names {
        /// The names.
        names: Vec<HeldName>,
        /// True in the last message of the report.
        is_last: bool,
    },
    /// Sends a request, which is answered once.
    Ask {
        /// The request's number, which the answer repeats.
        ask: u64,
        /// The request.
        question: Ask,
    },
    /// Reports that a registered actor, or one that had to stop at once, no longer holds its name.
    Released {
        /// The name.
        name: String,
        /// The number under which the actor's node hosts it.
        actor: u64,
    },
    /// The answer to [`ToNode::Start`].
    Started {
        /// The name.
        name: String,
        /// The number of the start.
        incarnation: Incarnation,
        /// The number under which the node hosts the actor, or the reason why it failed to start.
        outcome: Result<u64, String>,
    },
    /// Reports that a spawned actor has ended.
    Ended {
        /// The name.
        name: String,
        /// The number of the start.
        incarnation: Incarnation,
        /// The way in which it ended.
        end: End,
    },
    /// Announces that the node's actors use their names only under a lease. Precedes the report. Since protocol 16.
    AnnounceLease {
        /// False if the lease has expired, so that the node may have lost names.
        is_valid: bool,
    },
    /// Asks to extend the node's lease. Since protocol 16.
    RenewLease(Renewal),
}

/// A request to the directory. All requests but [`Ask::Stop`] are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Asks for the holder of a name.
    Find(String),
    /// Registers a name for an actor on the asking node.
    Claim {
        /// The name.
        name: String,
        /// The number under which the actor's node hosts it.
        actor: u64,
        /// The path of the actor's type.
        type_name: String,
    },
    /// Spawns an actor.
    Spawn(Arc<ActorSpec>),
    /// Stops the spawned actor of this name permanently.
    Stop(String),
    /// Asks for all actors with a name.
    List,
    /// Asks for the spec id of the actor that [`Ask::Stop`] would stop. Since protocol 16.
    FindSpec(String),
    /// Stops one spawned actor permanently. It succeeds if that actor is gone already. Since protocol 16.
    StopSpec {
        /// The name.
        name: String,
        /// The id in the actor's [`ActorSpec`].
        id: u64,
    },
}

/// The answer to an [`Ask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The holder of the name, if there is one.
    Held(Option<Holder>),
    /// The name is registered, or the actor is stopped.
    Done,
    /// An actor on this node holds the name.
    Taken(NodeId),
    /// The spawned actor of this name failed permanently, for this reason.
    GivenUp(String),
    /// The request cannot be executed, for this reason.
    Problem(String),
    /// The actors with a name, ordered by name, at most [`LISTED_MAX`]. Spawned actors are the last to be left out.
    Listed(Vec<ActorStatus>),
    /// The id in an actor's [`ActorSpec`]. Since protocol 16.
    Spec(u64),
}

/// The maximum number of actors in one answer.
pub const LISTED_MAX: usize = 10_000;

/// The status of an actor that holds a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorStatus {
    /// The name.
    pub name: String,
    /// The path of the actor's type.
    pub type_name: String,
    /// The actor's node, if it has one.
    pub node: Option<NodeId>,
    /// The name of that node.
    pub node_name: Option<String>,
    /// The actor's state.
    pub state: ActorState,
    /// The number of times that the actor was restarted, as far as this term's directory knows. For a registered actor,
    /// the number of those that had its name before.
    pub restarts: u32,
    /// The reason why the actor was last restarted, or why it is not running.
    pub problem: Option<String>,
}

/// The state of an actor that holds a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActorState {
    /// The actor was registered by its node.
    Registered,
    /// The actor was spawned, and a node is starting it.
    Starting,
    /// The actor was spawned and runs.
    Running,
    /// The actor was spawned, and waits for a node or for its next attempt.
    Waiting,
    /// The actor was stopped or has failed permanently, and is about to be forgotten.
    Stopping,
}

/// A message to a node or client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToNode {
    /// The answer to a request.
    Answer {
        /// The request's number.
        ask: u64,
        /// The answer.
        answer: Answer,
    },
    /// Confirms a node's report: the node's actors hold all reported names, except for those that it was told to stop.
    Confirmed,
    /// Orders the node to start an actor. If it has already done so, it reports that again.
    Start {
        /// The actor.
        spec: Arc<ActorSpec>,
        /// The number of the start.
        incarnation: Incarnation,
    },
    /// Takes a name from an actor. A spawned actor ends.
    Stop {
        /// The name.
        name: String,
        /// The number under which the actor's node hosts it.
        actor: u64,
        /// True if the actor is not restarted on another node either.
        is_over: bool,
    },
    /// Grants a renewal. The node has been told before of each name that it has lost. Since protocol 16.
    LeaseGranted(Renewal),
}
