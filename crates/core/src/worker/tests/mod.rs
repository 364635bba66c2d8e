//! Tests of the worker machine. Every effect is asserted: `expect` fails if one is missing or left over.

mod acquiring;
mod allocations;
mod assignments;
mod dispatch;
mod env;
mod failover;
mod fetching;
mod finishing;
mod fuzz;
mod limits;
mod parts;
mod registry_lookup;
mod scenarios;
mod sent_ahead;
mod shuffle_reads;
