//! Starling's scheduling logic as pure state machines, without clock, network or threads.
//!
//! [`scheduler::Scheduler`] and [`worker::Worker`] are deterministic: `apply(now, event, &mut effects)` consumes an
//! event and appends effects, and the same events produce the same effects. Time, identity and randomness are
//! arguments. This crate has no clock, no async runtime, no threads and no randomly ordered maps; its `clippy.toml` and
//! `Cargo.toml` enforce that.
//!
//! - [`ids`]: the typed ids of everything that crosses a boundary.
//! - [`spec`]: the description of a task ([`spec::TaskSpec`]); [`allocation`]: its cores and devices.
//! - [`graph`]: a keyed task graph and its validation; [`order`]: static task ordering.
//! - [`label`]: display names for tasks.
//! - [`wire`]: the base messages between client, scheduler and worker, and the protocol version; [`protocol`]: the
//!   envelopes that carry them and the later messages.
//! - [`failure`]: task errors; [`explain`]: why a task is not running.
//! - [`task_state`]: the states of a task; [`outcomes`]: how tasks have ended; [`task_stream`]: completed tasks, with
//!   worker and time.
//! - [`ledger`]: the replicated state that survives a failover; [`election`]: the choice of voters and leader.
//! - [`coordination`]: locks, semaphores, events, queues, variables, barriers, metadata, topics.
//! - [`scheduler`], [`worker`]: the state machines; [`registry`]: gossiped output locations; [`directory`]: actor
//!   names.
//! - [`scaling`]: adaptive scaling.
//! - [`share`]: job weights and usage, for fair sharing.
//! - [`record`]: a scheduler's event log and its replay.
//! - [`query`]: introspection of workers, tasks and outputs; [`vitals`]: worker metrics.
//! - [`fixed`]: deterministic hash maps.

pub mod allocation;
pub mod coordination;
pub mod directory;
pub mod election;
pub mod explain;
pub mod failure;
pub mod fixed;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub mod graph;
pub mod ids;
pub mod label;
pub mod ledger;
pub mod order;
pub mod outcomes;
pub mod protocol;
pub mod query;
pub mod record;
pub mod registry;
pub mod scaling;
pub mod scheduler;
pub mod share;
pub mod spec;
pub mod splitmix;
pub mod task_state;
pub mod task_stream;
pub mod vitals;
pub mod wire;
pub mod worker;
