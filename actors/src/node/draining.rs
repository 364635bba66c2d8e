//! Retires a worker after its running tasks, however long they take.
//!
//! The scheduler lets its last worker go at once. A draining worker ignores that while it is busy, and asks again at
//! intervals. So it also hands its outputs to a successor that has joined meanwhile.

use std::time::Duration;

use starling_core::worker::Worker;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::worker_actor::WorkerInput;
use super::{LeaveHandle, Node};

/// The time between two requests to leave.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which the last worker keeps its outputs after its last task or transfer, so that clients get them.
const LINGER: Duration = Duration::from_secs(2);

/// An order for the worker's actor.
pub(crate) enum DrainStep {
    /// Begins no further task, and asks to leave. Answered by whether tasks are running.
    Ask { hold: Hold, is_running: oneshot::Sender<bool> },
    /// Leaves as soon as the scheduler allows it.
    End,
}

/// The reasons for which a worker stays although the scheduler lets it go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    None,
    Tasks,
    TasksAndOutputs,
}

impl Hold {
    /// Suspended tasks do not hold the last worker, since nobody could run the tasks that they wait for.
    pub(super) fn keeps(self, worker: &Worker) -> bool {
        match self {
            Hold::None => false,
            Hold::Tasks => worker.is_busy(),
            Hold::TasksAndOutputs => worker.is_busy() || !worker.has_what().is_empty(),
        }
    }
}

impl Node {
    /// As [`retire`](Node::retire), but running tasks are finished even if this is the last worker, and `time_limit`
    /// counts from their end.
    pub async fn retire_after_tasks(&self, time_limit: Duration) -> bool {
        let Some(leaving) = &self.parts().leaving else { return false };
        tokio::select! {
            is_let_go = self.let_go(leaving) => is_let_go,
            () = self.drain(leaving, time_limit) => false,
        }
    }

    /// Asks to leave, until no task has run for `time_limit`.
    async fn drain(&self, leaving: &LeaveHandle, time_limit: Duration) {
        let (mut ran_at, mut sent_at, mut sent_bytes) = (Instant::now(), Instant::now(), self.mesh().sent_bytes());
        while ran_at.elapsed() < time_limit {
            if self.mesh().is_sending() || sent_bytes != self.mesh().sent_bytes() {
                (sent_at, sent_bytes) = (Instant::now(), self.mesh().sent_bytes());
            }
            let hold = if ran_at.max(sent_at).elapsed() < LINGER { Hold::TasksAndOutputs } else { Hold::Tasks };
            let (is_running, answer) = oneshot::channel();
            leaving.inbox.push(WorkerInput::Drain(DrainStep::Ask { hold, is_running }));
            let is_running = answer.await.unwrap_or(false);
            sleep(ASK_INTERVAL).await;
            if is_running {
                ran_at = Instant::now();
            }
        }
    }
}
