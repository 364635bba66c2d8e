//! What a command writes: its results, its messages, its log and its progress.

pub(crate) mod active_bar;
pub(crate) mod log;
pub(crate) mod print;
pub(crate) mod progress;
