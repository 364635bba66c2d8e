//! Tells scans which keys a join can match, also across stages, so that other rows are dropped before they are decoded,
//! grouped and exchanged.
//!
//! ```text
//!  stage 0  scan part, filter  ----------------------------------------.
//!  stage 1      `-> KeySetExec                                          join
//!  stage 2              `-> KeyFilterExec <- scan lineitem; group  ----'
//! ```
//!
//! A set may have more keys than the join, and a filter may keep more rows than its set: the join still decides.

mod exec;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod pushdown;
mod set;

pub(crate) use exec::{KeyFilterExec, KeySetExec};
pub(crate) use pushdown::{WantedKey, wanted_keys, with_key_filter};
pub(crate) use set::KeySet;
