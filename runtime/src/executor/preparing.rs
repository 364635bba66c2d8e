//! Work that a thread does for its task before the task's time limit counts, such as the start of an interpreter.

use starling_core::ids::{Attempt, TaskId};

use super::{Executor, ThreadState, own_thread};

/// How far the preparation of a running task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preparation {
    /// There is none, or its end was reported.
    None,
    Runs,
    Ended,
}

/// Runs `prepare`, which needs a time limit of its own. The limit of this thread's task starts over at its end.
pub fn preparing<R>(prepare: impl FnOnce() -> R) -> R {
    note(Preparation::Runs);
    let prepared = prepare();
    note(Preparation::Ended);
    prepared
}

fn note(preparation: Preparation) {
    let Some((shared, number)) = own_thread() else { return };
    if let ThreadState::Busy(running) = &mut shared.state.lock().thread_states[number] {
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
                Preparation::Runs => {}
                Preparation::Ended => running.preparation = Preparation::None,
            }
            tasks.push((running.task, running.attempt));
        }
        tasks
    }
}
