//! The steps of a fused task. Each has the task's whole timeout, and all its retries.

use starling_core::ids::{Attempt, TaskId};

use super::{Executor, current_executor, current_task};

pub(super) type StepListener = Box<dyn Fn(TaskId, Attempt, u32) + Send + Sync>;

/// Reports that this thread's task begins a step, which has the same number in each attempt.
#[doc(hidden)]
pub fn begin_step(step: u32) {
    if let Some(((shared, _), current)) = current_executor().zip(current_task())
        && let Some(listener) = shared.step_listener.get()
    {
        listener(current.task, current.attempt, step);
    }
}

impl Executor {
    /// Sets the listener for [`begin_step`], unless there is one. It is called on the task's thread.
    #[doc(hidden)]
    pub fn on_step(&self, listener: impl Fn(TaskId, Attempt, u32) + Send + Sync + 'static) {
        self.shared.step_listener.get_or_init(|| Box::new(listener));
    }
}
