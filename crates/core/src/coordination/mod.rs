//! The machines behind locks, semaphores, events, queues, variables, barriers, metadata and topics.
//!
//! There are two machines. [`Coordination`] survives a scheduler: it is part of the [`Ledger`](crate::ledger::Ledger),
//! every voter applies the same [`Step`]s to it, and it has no clock. [`Coordinator`] runs on the node that holds the
//! scheduler: it receives the sessions' requests, lets those wait that cannot be done yet, first come first served,
//! watches the deadlines of leases, and makes steps. It sends no answer before a quorum has agreed on the steps that
//! the answer follows from.
//!
//! A client is a *session*, which holds leases of locks and semaphores. Every message of a session renews its leases,
//! and a lease ends when its session was silent for the length of the lease. A new coordinator counts from its own
//! start. Waiting requests are not in the ledger: a session repeats its unanswered requests to the next coordinator.
//! The result of a request is remembered until the session has seen the answer, so that a repeated request is done
//! once.
//!
//! **Tokens** of leases and generations of barriers come from one number that only grows. It begins with the term in
//! which the cluster was founded, so that it also grows from one ledger to the next. Names that are no longer in use
//! are forgotten.
//!
//! A jump of the clock never makes the coordinator grant a lease twice: a lease is granted again only after a step has
//! ended it. The coordinator does not trust sessions: whatever exceeds a bound is refused, with an error for each
//! bound.
//!
//! - `ask`: the messages; `state`, `session`, `metadata`, `topics`: [`Coordination`]; `coordinator`, `wait_lists`:
//!   [`Coordinator`].

mod ask;
mod coordinator;
mod metadata;
mod session;
mod state;
#[cfg(test)]
mod tests;
mod topics;
mod wait_lists;

pub use ask::{
    Ask, Change, FromSession, LeaseKind, LeaseName, Logged, Outcome, Path, Read, Refused, RequestId, SessionId, Step,
    ToSession,
};
pub use coordinator::{Coordinator, Effects, Event, LinkId};
pub use state::Coordination;

/// The longest name, and the longest key in a metadata path, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// The largest value of a queue or a variable, in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// The largest JSON text of an event or of one metadata leaf, in bytes.
pub const TEXT_BYTES_MAX: usize = 64 * 1024;
/// The largest size of all values, metadata and events together, in bytes. Each entry counts 64 bytes more than it has.
pub const VALUES_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The largest size of everything, in bytes: values, metadata, events, sessions, leases and names. It exceeds
/// [`VALUES_BYTES_MAX`], so that leases find room when values do not.
pub const BYTES_MAX: u64 = 80 * 1024 * 1024;
/// The largest number of known sessions.
pub const SESSIONS_MAX: usize = 10_000;
/// The largest number of unanswered requests of one session.
pub const REQUESTS_MAX: usize = 2_048;
/// The largest number of waiting requests, over all sessions.
pub const WAITERS_MAX: usize = 65_536;
/// The largest number of topics.
pub const TOPICS_MAX: usize = 256;
/// The largest number of events that a topic keeps. The oldest are dropped first.
pub const TOPIC_EVENTS_MAX: usize = 1_000;
/// The largest size of the events that a topic keeps, in bytes. The oldest are dropped first.
pub const TOPIC_BYTES_MAX: u64 = 1024 * 1024;
/// The largest number of keys in a metadata path.
pub const PATH_PARTS_MAX: usize = 32;
/// The largest size of all metadata, in bytes, so that all of it can be read at once.
pub const METADATA_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The largest number of leaves that one change of the metadata may set.
pub const LEAVES_MAX: usize = 1_000;
/// The shortest lease, in milliseconds.
pub const LEASE_MS_MIN: u32 = 1_000;
/// The longest lease, in milliseconds.
pub const LEASE_MS_MAX: u32 = 600_000;
/// The time after which a silent session is forgotten, in microseconds. Its last requests can no longer be repeated
/// then.
pub const SESSION_US: u64 = 600_000_000;
/// The approximate size of one entry in the log, in bytes.
pub const BATCH_BYTES: usize = 4 * 1024 * 1024;
/// The size of steps that may wait for the log before changes are refused, in bytes.
pub const GATHERED_BYTES_MAX: usize = 64 * 1024 * 1024;
