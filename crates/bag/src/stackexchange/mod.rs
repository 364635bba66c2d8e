//! Posts of a Stack Exchange site as CSV: their records, a report on them, and a generator of such files.
//!
//! The report is in this library so that the stock `node` program includes its tasks.

mod generate;
mod post;
// The ids of its `task!` closures contain their positions, and nodes of one cluster need equal ids: move no line in it.
mod report;
#[cfg(test)]
mod tests;
mod time;

pub use generate::{GenerateOptions, cached_posts, generate};
pub use post::{ANSWER, Post, QUESTION, tags};
pub use report::{Facts, Progress, Report, ReportOptions, Timing, report};
pub use time::{Moment, Month};
