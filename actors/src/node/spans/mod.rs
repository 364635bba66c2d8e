//! Tracing spans for the scheduler and the worker.
//!
//! Each observer sees the events and effects of its state machine, and changes neither. A node without a span exporter
//! has no observers.

mod scheduler;
mod worker;

use starling_core::ids::KindId;
use starling_runtime::task::Tasks;

pub(crate) use self::scheduler::SchedulerSpans;
pub(crate) use self::worker::WorkerSpans;

/// The name of a task function, if it is linked into this binary.
fn name_of(kind: KindId) -> &'static str {
    Tasks::linked().get(kind).map_or("unknown function", |task| task.def.name)
}
