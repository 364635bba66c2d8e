//! Setup work that does not count toward a task's timeout, such as starting an interpreter.

use starling_core::ids::{Attempt, TaskId};

use super::{Executor, ThreadState, current_executor};

/// The setup state of a running task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preparation {
    /// No setup is running, and any earlier one has been reported.
    None,
    Running,
    Ended,
}

/// Runs `prepare`, which must enforce its own timeout. The timeout of this thread's task restarts when it returns.
pub fn preparing<R>(prepare: impl FnOnce() -> R) -> R {
    set_preparation(Preparation::Running);
    let prepared = prepare();
    set_preparation(Preparation::Ended);
    prepared
}

fn set_preparation(preparation: Preparation) {
    let Some((shared, thread_index)) = current_executor() else { return };
    if let ThreadState::Busy(running) = &mut shared.state.lock().thread_states[thread_index] {
        running.preparation = preparation;
    }
}

impl Executor {
    /// The running tasks that were [`preparing`] at some time since the last call.
    pub fn take_preparing(&self) -> Vec<(TaskId, Attempt)> {
        let mut tasks = Vec::new();
        for thread in &mut self.shared.state.lock().thread_states {
            let (ThreadState::Busy(running) | ThreadState::Suspended(running)) = thread else { continue };
            match running.preparation {
                Preparation::None => continue,
                Preparation::Running => {}
                Preparation::Ended => running.preparation = Preparation::None,
            }
            tasks.push((running.task, running.attempt));
        }
        tasks
    }
}
