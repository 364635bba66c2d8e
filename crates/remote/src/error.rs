//! The errors of messages to actors, and of looking actors up.

use std::fmt;

use starling_core::ids::NodeId;

/// The reason why a message was not answered or not queued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RemoteError {
    /// The actor's flow control window is full. Nothing was sent. [`tell`](crate::RemoteAddr::tell) waits instead.
    #[error("the actor {actor} has {window} unhandled messages, or 64 MiB of them: wait, or send fewer")]
    Full {
        /// The actor.
        actor: String,
        /// The size of the window, in messages.
        window: u32,
    },
    /// The message or its result is too large. If it is the message, nothing was sent.
    #[error("a message of {size} bytes is larger than the limit of {max}: send it in parts, or as an output of a task")]
    TooLarge {
        /// The encoded size, in bytes.
        size: u64,
        /// The limit, in bytes.
        max: u64,
    },
    /// Postcard cannot encode the message or its result.
    #[error("{type_name} cannot be encoded: {message}")]
    Encode {
        /// The type.
        type_name: &'static str,
        /// The error of postcard.
        message: String,
    },
    /// The answer does not decode to the message's result type, or the other node could not decode the message.
    #[error("the answer to {type_name} cannot be decoded: {message}")]
    Decode {
        /// The message's type.
        type_name: &'static str,
        /// The error of postcard, here or on the other node.
        message: String,
    },
    /// The actor's program does not know this message type, or defines it differently. The message was not handled.
    #[error(
        "the actor {actor} does not take {message} version {version}{}: build both programs from the same source",
        describe(known, *version)
    )]
    UnknownMessage {
        /// The actor.
        actor: String,
        /// The path of the message type.
        message: &'static str,
        /// The version that was sent.
        version: u32,
        /// The versions of this message that the actor accepts.
        known: Vec<u32>,
    },
    /// The actor has stopped, panicked or dropped the request. It may have handled the message.
    #[error("the actor {actor} ended without an answer")]
    Stopped {
        /// The actor.
        actor: String,
    },
    /// The actor's node is gone or cannot be reached. The actor may have handled the message.
    #[error("lost the node {node} of the actor {actor}: {reason}")]
    NodeLost {
        /// The actor.
        actor: String,
        /// The actor's node.
        node: NodeId,
        /// The reason why the node cannot be reached.
        reason: String,
    },
    /// No answer came within the deadline. The actor may still handle the message.
    #[error("the actor {actor} did not answer within {deadline:?}")]
    Deadline {
        /// The actor.
        actor: String,
        /// The deadline.
        deadline: std::time::Duration,
    },
    /// Earlier messages that were queued were not handled, or may not have been. The next use of the address reports
    /// this once. The message of that use was not sent.
    #[error("{messages} earlier messages to the actor {actor} may not have been handled: {reason}")]
    Undelivered {
        /// The actor.
        actor: String,
        /// The largest possible number of unhandled messages.
        messages: u64,
        /// The reason.
        reason: String,
    },
    /// No actor holds the name.
    #[error("no actor holds the name {name}{}", .problem.as_ref().map(|problem| format!(" ({problem})")).unwrap_or_default())]
    NotHeld {
        /// The name.
        name: String,
        /// The reason why some nodes could not be asked, if any could not.
        problem: Option<String>,
    },
    /// The cluster no longer restarts the spawned actor of this name. `restore_actor` starts it from its last
    /// snapshot. `stop_actor` deletes that snapshot, so that a new actor can be spawned.
    #[error(
        "the actor {name} failed permanently: {problem}; `restore_actor` starts it again, and `stop_actor` discards it"
    )]
    GivenUp {
        /// The name.
        name: String,
        /// The reason.
        problem: String,
    },
    /// The spawned actor has state that cannot be loaded, so it does not run. The message was not handled. The cluster
    /// keeps the state, and retries.
    #[error("the actor {name} does not run, because {problem}")]
    StateUnavailable {
        /// The name.
        name: String,
        /// The reason, and what to do.
        problem: String,
    },
    /// An actor of another type holds the name.
    #[error("the name {name} is held by an actor of type {held}, not {wanted}")]
    WrongActor {
        /// The name.
        name: String,
        /// The type of the holder.
        held: String,
        /// The requested type.
        wanted: String,
    },
    /// A node did not list its members of a group, or not all of them. Those that it did not list got no message.
    #[error("the node {node} may have members of the group {group} that were not reached: {reason}")]
    MembersUnknown {
        /// The group.
        group: String,
        /// The node.
        node: NodeId,
        /// The reason.
        reason: String,
    },
    /// The address was decoded outside of a message or task, so no node is known to send from.
    #[error("this address belongs to no node here: call `bind` with the node or cluster to send from")]
    NotBound,
    /// This node has shut down, or was dropped. Nothing was sent.
    #[error("this node has left the mesh")]
    Closed,
    /// The spawned actor has handled the message, but its state is too large or cannot be encoded. The actor restarts
    /// from its last snapshot, which lacks the change. Other effects of the handler remain.
    #[error("the actor {actor} restarts from its last snapshot, because its state cannot be stored: {problem}")]
    NotStored {
        /// The actor.
        actor: String,
        /// The reason.
        problem: String,
    },
}

impl RemoteError {
    /// Returns whether the actor may have handled the message, so that sending it again may repeat its effect. If this
    /// is false, the message is known not to be handled, now or later.
    ///
    /// The errors of encoding count as true, since they may concern the answer. The message in a [`Refused`] is never
    /// handled.
    pub fn may_be_handled(&self) -> bool {
        match self {
            RemoteError::Stopped { .. }
            | RemoteError::NodeLost { .. }
            | RemoteError::Deadline { .. }
            | RemoteError::NotStored { .. }
            | RemoteError::Undelivered { .. }
            | RemoteError::TooLarge { .. }
            | RemoteError::Encode { .. }
            | RemoteError::Decode { .. } => true,
            RemoteError::Full { .. }
            | RemoteError::UnknownMessage { .. }
            | RemoteError::NotHeld { .. }
            | RemoteError::GivenUp { .. }
            | RemoteError::StateUnavailable { .. }
            | RemoteError::WrongActor { .. }
            | RemoteError::MembersUnknown { .. }
            | RemoteError::NotBound
            | RemoteError::Closed => false,
        }
    }
}

fn describe(known: &[u32], version: u32) -> String {
    match known {
        [] => " (it knows no message of this name)".to_owned(),
        known if known.contains(&version) => {
            " (it knows this version with other fields or another result, perhaps in a nested type)".to_owned()
        }
        known => format!(" (it takes versions {known:?})"),
    }
}

/// The reason why an actor could not be registered. Nothing was registered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// Another actor holds the name.
    #[error("the name {name} is held by an actor on node {node}")]
    NameTaken {
        /// The name.
        name: String,
        /// The node of the holder.
        node: NodeId,
    },
    /// The name is empty or longer than 256 bytes.
    #[error("a name has 1 to 256 bytes, and this one has {0}")]
    BadName(usize),
    /// The actor accepts no message from other nodes.
    #[error(
        "{0} accepts no messages from other nodes: list it on its messages, `#[derive(RemoteMessage)] #[remote({0})]`"
    )]
    TakesNothing(&'static str),
    /// The actor has already ended.
    #[error("the actor has ended")]
    Stopped,
    /// The cluster did not say whether the name is free.
    #[error("it is not known whether the name {name} is free: {problem}")]
    NotKnown {
        /// The name.
        name: String,
        /// The reason.
        problem: String,
    },
}

/// A message that was not queued, with the reason.
pub struct Refused<M> {
    /// The message.
    pub message: M,
    /// The reason why the message was not queued.
    pub error: RemoteError,
}

impl<M> fmt::Debug for Refused<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Refused").field("error", &self.error).finish_non_exhaustive()
    }
}

impl<M> fmt::Display for Refused<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<M> std::error::Error for Refused<M> {}

impl<M> From<Refused<M>> for RemoteError {
    fn from(refused: Refused<M>) -> RemoteError {
        refused.error
    }
}
