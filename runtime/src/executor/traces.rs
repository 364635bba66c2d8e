//! The traces of assigned tasks, until a thread runs them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use starling_context::{Trace, W3cContext};
use starling_core::ids::TaskId;
use starling_core::worker::Execution;
use tracing::span::EnteredSpan;

use super::Executor;
use crate::task::Tasks;

/// The number of traces in a generation.
const GENERATION_LEN: usize = 16_384;

/// A task that is stolen or cancelled never takes its trace. So the older of two generations is dropped when the newer
/// one is full.
#[derive(Default)]
pub(super) struct TaskTraces {
    /// False until the first trace, so that other programs take no lock.
    is_used: AtomicBool,
    generations: Mutex<Generations>,
}

#[derive(Default)]
struct Generations {
    newer: HashMap<TaskId, W3cContext>,
    older: HashMap<TaskId, W3cContext>,
}

impl TaskTraces {
    /// Enters the span of a task that has a trace.
    pub(super) fn enter(&self, execution: &Execution) -> Option<EnteredSpan> {
        if !self.is_used.load(Ordering::Acquire) {
            return None;
        }
        let mut generations = self.generations.lock();
        let context =
            generations.newer.remove(&execution.task).or_else(|| generations.older.remove(&execution.task))?;
        drop(generations);
        let function = Tasks::linked().get(execution.kind)?.def.name;
        Some(Trace::received(context).task_span(function).entered())
    }
}

impl Executor {
    /// Lets the next execution of a task run in a span of this trace.
    #[doc(hidden)]
    pub fn set_trace(&self, task: TaskId, context: W3cContext) {
        let traces = &self.shared.traces;
        traces.is_used.store(true, Ordering::Release);
        let mut generations = traces.generations.lock();
        if generations.newer.len() >= GENERATION_LEN {
            generations.older = std::mem::take(&mut generations.newer);
        }
        generations.newer.insert(task, context.bounded());
    }
}
