//! Distributed coordination: the state machines behind locks, semaphores, events, queues, variables, barriers, metadata
//! and topics.
//!
//! [`Coordination`] is the replicated state. It is part of the [`Ledger`](crate::ledger::Ledger), so it survives a
//! failover: every voter applies the same [`Step`]s to it, and it has no clock. [`Coordinator`] runs on the leader. It
//! receives requests, queues those that must block (first in, first out), expires leases, and proposes steps. It sends
//! no reply before the steps that the reply depends on are committed.
//!
//! A client is a *session*, which holds leases on locks and semaphores. Every message renews the session's leases, and
//! a lease expires when its session has been silent for the lease's duration. A new coordinator restarts these timers.
//! Blocked requests are not in the ledger: a session resends its unanswered requests to the next coordinator. Results
//! are cached until the session acknowledges them, so that a resent request is applied exactly once.
//!
//! **Fencing tokens** and barrier generations come from one monotonic counter. It starts at the cluster's founding
//! term, so it also increases from one ledger to the next. Unused names are forgotten.
//!
//! A clock jump never causes a double grant: a lease is granted again only after a logged step has ended it. Sessions
//! are not trusted: a request that exceeds a limit is rejected, with a separate error for each limit.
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
/// The largest JSON of an event or of one metadata leaf, in bytes.
pub const TEXT_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of all values, metadata and events together, in bytes. Each entry counts 64 bytes more than it has.
pub const VALUES_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The maximum total size of values, metadata, events, sessions, leases and names, in bytes. It exceeds
/// [`VALUES_BYTES_MAX`], so that leases can still be granted when no more values fit.
pub const BYTES_MAX: u64 = 80 * 1024 * 1024;
/// The maximum number of known sessions.
pub const SESSIONS_MAX: usize = 10_000;
/// The maximum number of unanswered requests of one session.
pub const REQUESTS_MAX: usize = 2_048;
/// The maximum number of waiting requests, over all sessions.
pub const WAITERS_MAX: usize = 65_536;
/// The maximum number of topics.
pub const TOPICS_MAX: usize = 256;
/// The maximum number of events that a topic keeps. The oldest are dropped first.
pub const TOPIC_EVENTS_MAX: usize = 1_000;
/// The maximum size of the events that a topic keeps, in bytes. The oldest are dropped first.
pub const TOPIC_BYTES_MAX: u64 = 1024 * 1024;
/// The maximum number of keys in a metadata path.
pub const PATH_PARTS_MAX: usize = 32;
/// The maximum size of all metadata, in bytes, so that all of it can be read concurrently.
pub const METADATA_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The maximum number of leaves that one change of the metadata may set.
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
