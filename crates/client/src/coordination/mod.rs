//! Coordination primitives for programs and tasks: [`Lock`], [`Semaphore`], [`Event`], [`Queue`], [`SharedSet`],
//! [`Variable`], [`Barrier`], [`Metadata`], and topics of events.
//!
//! Their state is replicated to the voters, so it survives the loss of the scheduler's node. Each primitive is
//! identified by a cluster-wide name, is created on first use, and is removed when it becomes empty. Waiters are served
//! in the order in which their requests reach the scheduler, or the new scheduler after a failover.
//!
//! Each change costs one consensus round: with three voters, a round trip from the scheduler's node to another voter,
//! and a synced write on two disks. A lock or semaphore therefore costs two rounds: one to acquire it, which the caller
//! waits for, and one to release it. Requests that arrive during a round are batched into the next. Reads cost no
//! round.
//!
//! Inside a task, use [`Cluster::current`](crate::Cluster::current), and wait with `starling::block_on` or in an
//! `async` task, so that other tasks can use the slot in the meantime.
//!
//! Locks and semaphores are leased. A lease ends when the scheduler has not heard from the client for the length of the
//! lease ([`LEASE_DEFAULT`]), or when the client has left. If a request is repeated after a failover, it is still
//! executed only once.
//!
//! `session` and `session_link` implement the client's session with the coordinator. The other modules are the public
//! API.

mod barrier;
mod cluster;
mod event;
mod lease;
mod metadata;
mod queue;
mod session;
mod session_link;
mod shared_set;
mod topics;
mod variable;

use starling_runtime::value::CodecError;

pub use self::barrier::{Barrier, Passed};
pub use self::event::Event;
pub use self::lease::{LEASE_DEFAULT, Lock, LockGuard, Semaphore};
pub use self::metadata::{IntoPath, Metadata};
pub use self::queue::Queue;
pub(crate) use self::session::{ClientSession, ClientSessions};
pub use self::shared_set::SharedSet;
pub use self::topics::{LoggedEvent, Subscription};
pub(crate) use self::topics::{events, log_event, subscribe, topics};
pub use self::variable::Variable;
pub use starling_core::coordination::Refused;

/// The errors of coordination.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CoordinationError {
    /// The request was refused. Nothing has changed, except after [`Refused::Expired`], when the outcome is unknown.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// No scheduler was found before the client's timeout. The request may have been executed or not.
    #[error("no scheduler could be reached: {0}; it is not known whether this was done")]
    SchedulerLost(String),
    /// The value cannot be encoded, or the stored value has another type.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The value cannot be serialized as JSON, or the stored value has another type.
    #[error("the value is not valid JSON, or has another type: {0}")]
    Json(String),
    /// A lock or a semaphore's lease had expired before it was released, so the work that it guarded was not protected.
    #[error("the lock {0} was lost before it was released: others may have had it meanwhile")]
    LockLost(String),
}
