//! The error of this crate.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The reason why a call or a topic has failed. A message has changed nothing, unless
/// [`may_be_applied`](EntityError::may_be_applied) says so.
// Errors are sent to other nodes and stored in receipts, so new variants go at the end.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
#[non_exhaustive]
pub enum EntityError {
    /// The message was sent, but not answered in time. It may have been applied, or may still be.
    #[error("no answer within {timeout:?}, so the message may have been applied: {cause}")]
    Deadline { timeout: Duration, cause: String },
    /// The message could not be sent in time, since its entity had no node. Retry.
    #[error("the message was not sent: {0}")]
    Unavailable(String),
    /// The cluster cannot run such entities, for the reason given.
    #[error("the cluster refuses this entity: {0}")]
    Unsupported(String),
    /// Too many messages wait for this entity or for all entities of a node, or the call has waited for so long that its
    /// handler would miss the deadline. Retry later.
    #[error(
        "the message was refused: its entity is overloaded or stuck, or the cluster has too many undelivered posts"
    )]
    Full,
    /// The leader's disk is full. Retry once it has free space.
    #[error("the leader's disk is full; try again once it has free space: {0}")]
    DiskFull(String),
    /// A key, a name or a reminder is beyond a limit, or two types have the same name.
    #[error("{0}")]
    Invalid(String),
    /// The message is too large, or cannot be encoded or decoded.
    #[error("the message cannot be delivered: {0}")]
    Message(String),
    /// The program of the entity's node has no handler for the message.
    #[error("the node of this {entity} does not know the message {message:?}: upgrade its binary")]
    UnknownMessage { entity: String, message: String },
    /// The message **was applied**, but its answer is too large, or cannot be encoded or decoded.
    #[error("the message was applied, but its answer cannot be delivered: {0}")]
    Reply(String),
    /// The handler has panicked. A durable entity has its state from before the message; a volatile one is reset.
    #[error("the handler panicked: {0}")]
    Panicked(String),
    /// The change would make the state too large, and was undone.
    #[error("the change was undone: the state would have {bytes} bytes, and the limit is {max}; split the entity")]
    StateTooLarge { bytes: u64, max: u64 },
    /// The changed state cannot be encoded, or decoded again. The change was undone.
    #[error("the change was undone, since the state cannot be stored: {0}")]
    StateEncoding(String),
    /// The entity has a stored state that cannot be loaded. That state stays as it is.
    #[error("the stored state cannot be loaded: {0}")]
    Load(String),
    /// The handlers of these entities wait for each other. This `send` was withdrawn, this `tell` was not accepted, or
    /// this `flush` has stopped waiting.
    #[error("a cycle of calls: {}; use `Context::post` for one of them", .0.join(" -> "))]
    Cycle(Vec<String>),
    /// The message was resent after a failure, and its first outcome is unknown. It was applied at most once.
    #[error("the message may have been applied; when it was resent: {0}")]
    Uncertain(String),
    /// This many earlier `tell`s have failed. Each may have been applied if its own error says so.
    #[error("{count} earlier messages have failed, the first with: {first}")]
    Undelivered { count: u64, first: String },
    /// The subscriber was too slow, and has missed this many messages. It can continue to receive.
    #[error("the subscriber has missed {0} messages")]
    Lagged(u64),
    /// This node has stopped. A message that was on its way may have been applied.
    #[error("the node has stopped")]
    Closed,
    /// The handler has exceeded [`HANDLER_TIMEOUT`](crate::Entity::HANDLER_TIMEOUT), and was cancelled. The entity is as
    /// after a panic.
    #[error("the handler was cancelled after {timeout:?}")]
    TimedOut { timeout: Duration },
    /// The process has died in the handler. The message of a durable entity is now a [dead letter](crate::DeadLetter).
    #[error("the message has crashed its process, and is now a dead letter: {0}")]
    Crashed(String),
    /// The handler has [committed](crate::Context::commit) a change, which **was applied**, and has not finished.
    #[error("the handler committed a change, and did not finish: {0}")]
    Interrupted(String),
    /// The handler has called [`Context::fail`](crate::Context::fail) with this reason. Its changes were undone.
    #[error("the handler has failed: {0}")]
    Failed(String),
    /// The entity has already applied a different message with this [idempotency key](crate::EntityRef::idempotency_key).
    #[error("the idempotency key was already used for a different message")]
    IdempotencyKeyReused,
    /// The idempotency key is new, and the stored keys have reached their [limit](crate::Entities::set_idempotency_limit).
    #[error("the stored idempotency keys have reached their limit of {max} bytes: wait until some expire, or raise it")]
    IdempotencyKeysFull { max: u64 },
}

impl EntityError {
    /// Returns whether the message may have changed the entity's state, so that sending it again may apply it twice.
    pub fn may_be_applied(&self) -> bool {
        use EntityError::{Closed, Deadline, Interrupted, Reply, Uncertain, Undelivered};
        matches!(self, Deadline { .. } | Reply(_) | Uncertain(_) | Undelivered { .. } | Closed | Interrupted(_))
    }
}
