//! Means of coordination for programs and tasks: [`Lock`], [`Semaphore`], [`Event`], [`Queue`], [`SharedSet`],
//! [`Variable`], [`Barrier`], [`Metadata`], and topics of events.
//!
//! The voters record all of it, so it survives the loss of the scheduler's node. Each of these things has a name. It is
//! created at its first use, is the same for all clients and tasks of the cluster, and is removed when nothing is left
//! in it. Those who wait are served in the order in which the scheduler has heard of them. After a fail-over, that is
//! the order in which the new scheduler hears of them.
//!
//! Each change costs a round of the voters. With three voters that is a message from the scheduler's node to another
//! voter and back, and a synced write on two disks. So a lock or a semaphore costs two rounds, one to take it, which
//! the caller waits for, and one to give it back. Requests that come during a round share the next one. Reading costs
//! no round.
//!
//! Inside of a task, use [`Cluster::current`](crate::Cluster::current), and wait by `starling::block_on` or in an
//! `async` task. Then other tasks can use the task's slot while it waits.
//!
//! Locks and semaphores are leased. A lease ends when the scheduler has not heard from the client for the length of the
//! lease ([`LEASE_DEFAULT`]), or when the client has left. If a request is repeated after a fail-over, it is still
//! carried out only once.
//!
//! The modules `session` and `keeper` are the client's session at the coordinator. The others are what users see. This
//! folder adds methods to the client's `cluster`.

mod barrier;
mod cluster;
mod event;
mod keeper;
mod lease;
mod metadata;
mod queue;
mod session;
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
    /// The request was refused. Nothing has changed, except that [`Refused::Expired`] leaves this open.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// No scheduler was found before the client's timeout. The request may have been carried out or not.
    #[error("no scheduler could be reached: {0}; it is not known whether this was done")]
    SchedulerLost(String),
    /// The value cannot be encoded, or the stored value has another type.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The value has no JSON, or the stored value has another type.
    #[error("the value is not valid JSON, or has another type: {0}")]
    Json(String),
}
