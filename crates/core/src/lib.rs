//! The pure part of Starling: the decisions of a cluster, without clock, network or threads.
//!
//! [`scheduler::Scheduler`] and [`worker::Worker`] are deterministic machines: `apply(now, event, &mut effects)` takes
//! an event and appends effects, and the same events give the same effects. Time, identity and randomness are
//! arguments. This crate has no clock, no async runtime, no threads and no maps in random order; its `clippy.toml` and
//! `Cargo.toml` enforce that.
//!
//! - [`ids`]: the typed ids of everything that crosses a boundary.
//! - [`spec`]: the description of a task ([`spec::TaskSpec`]).
//! - [`graph`]: a named task graph, checked before it is sent; [`order`]: the order in which tasks should run.
//! - [`label`]: names that tasks go by in place of their function's.
//! - [`wire`]: the released messages between client, scheduler and worker, and the protocol's version; [`protocol`]:
//!   the envelopes around them, which have all later messages.
//! - [`failure`]: the reasons why a task has no result; [`explain`]: the reasons why it does not run.
//! - [`task_state`]: the states of a task; [`task_stream`]: the tasks that ran, with worker and time.
//! - [`ledger`]: the state that a quorum of nodes keeps for later schedulers; [`election`]: the choice of voters and
//!   leader.
//! - [`coordination`]: locks, semaphores, events, queues, variables, barriers, metadata, topics.
//! - [`scheduler`], [`worker`], [`registry`]: the machines; [`directory`]: the machine that maps names to actors.
//! - [`scaling`]: the demand for workers, and the controller that follows it.
//! - [`share`]: the weights of jobs, and their use of the cluster.
//! - [`record`]: a scheduler's event log and its replay.
//! - [`query`]: the questions that clients ask about workers, tasks and outputs; [`vitals`]: what a worker reports
//!   about itself.
//! - [`fixed`]: hash maps without a random seed.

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
pub mod protocol;
pub mod query;
pub mod record;
pub mod registry;
pub mod scaling;
pub mod scheduler;
pub mod share;
pub mod spec;
#[doc(hidden)]
pub mod splitmix;
pub mod task_state;
pub mod task_stream;
pub mod vitals;
pub mod wire;
pub mod worker;
