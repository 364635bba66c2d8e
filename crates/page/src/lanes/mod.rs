//! Lays out finished tasks as the bars of the task stream plot.
//!
//! The scheduler does not know the thread of a task. So each worker has a lane for each thread, and the lane of a task
//! is inferred. There are two layouts:
//!
//! - `live`, for the dashboard, goes forward in time, because it cannot move bars that it has sent. It shortens a task
//!   that finds no free lane, and merges short tasks.
//! - `recorded`, for reports, knows all tasks and goes backward. Each task has its own bar with its measured duration.

mod live;
mod recorded;

pub use self::live::{EndedTask, Lanes};
pub(crate) use self::recorded::recorded_bars;
