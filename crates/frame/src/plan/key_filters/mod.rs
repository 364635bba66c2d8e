//! Runtime join filters across stages. Probe-side scans receive the build side's keys, and drop other rows before
//! they are decoded, aggregated and shuffled.
//!
//! ```text
//!  stage 0  scan part, filter  ----------------------------------------.
//!  stage 1      `-> KeySetExec                                          join
//!  stage 2              `-> KeyFilterExec <- scan lineitem; group  ----'
//! ```
//!
//! A set may have false positives, and a filter may keep extra rows: the join still evaluates its condition.

mod exec;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod pushdown;
mod set;

pub(crate) use exec::{KeyFilterExec, KeySetExec};
pub(crate) use pushdown::{FilterKey, choose_filter_keys, with_key_filter};
pub(crate) use set::KeySet;
