//! Inline actors: what only they do, and the tests of ordinary actors that apply to them too.

#![allow(clippy::duplicate_mod, reason = "the shared files are compiled once for each kind of actor")]

use crate::kinds::inline as kind;

mod atomic;
mod callers;
mod ends;
mod tally;
mod timers;

#[path = "../life_cycle/draining.rs"]
mod draining;
#[path = "../life_cycle/failures.rs"]
mod failures;
#[path = "../life_cycle/names.rs"]
mod names;
#[path = "../life_cycle/order.rs"]
mod order;
#[path = "../stored_answers.rs"]
mod stored_answers;
#[path = "../life_cycle/till.rs"]
mod till;
