//! Tasks that finish their current calls, although nobody needs them any longer.
//!
//! The node asks the process to begin no further call of the task. The process answers what the task is calling, and a
//! call that is known only to compute or read is cancelled after all. A scheduler of protocol 15 may also allow only the
//! call of a known writer. Python's `_worker/unneeded_tasks.py` is the other side.
//!
//! When the cluster closes, the tasks of its other clients finish their calls too, although the scheduler still wants them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use starling_core::ids::{JobId, TaskId};
use starling_core::protocol::AllowedCall;
use starling_runtime::executor::{Cancellation, current_task};
use tokio::sync::SetOnce;

use crate::pool::PythonHost;
use crate::process::Process;
use crate::slot::POLL_INTERVAL;
use crate::worker::PythonWorker;

/// The pause before a process is asked again about a task that it has not begun.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a list waits for the description of a call that holds the GIL.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// What a process says about the current call of a task.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CallDescription {
    pub(crate) function: String,
    /// The keys of the task and of its current step, as Python prints them.
    keys: Vec<String>,
    has_resources: bool,
    is_harmless_to_stop: bool,
    /// True if the call is known to be no known writer's.
    is_outside_writer: bool,
    /// True if the call is known to be a known writer's. A process of release 0.5 does not say.
    #[serde(default)]
    is_writer: bool,
}

impl CallDescription {
    fn may_finish(&self, allowed: AllowedCall) -> bool {
        match allowed {
            _ if self.is_harmless_to_stop => false,
            AllowedCall::Any => true,
            AllowedCall::Write => !self.is_outside_writer,
        }
    }
}

/// A task that is finishing its call. Its slot holds this until then.
pub(crate) struct FinishingCall {
    description: OnceLock<CallDescription>,
    cancellation: Cancellation,
}

/// The tasks of a worker that are finishing their calls.
#[derive(Default)]
pub(crate) struct FinishingCalls {
    calls: Mutex<HashMap<TaskId, Weak<FinishingCall>>>,
    /// Set once the cluster is closing: the jobs that begin no further call.
    ending_jobs: SetOnce<Vec<JobId>>,
}

impl FinishingCalls {
    /// Lets these jobs begin no further call, since the cluster is closing.
    pub(crate) fn end_jobs(&self, jobs: Vec<JobId>) {
        // The closing client repeats its request while it waits.
        let _ = self.ending_jobs.set(jobs);
    }

    pub(crate) fn is_cluster_closing(&self) -> bool {
        self.ending_jobs.initialized()
    }

    /// Waits until the cluster is closing.
    pub(crate) async fn cluster_closing(&self) {
        self.ending_jobs.wait().await;
    }

    /// True if this thread's task must begin no further call, since the cluster is closing.
    pub(crate) fn is_current_task_ending(&self) -> bool {
        self.ending_jobs
            .get()
            .is_some_and(|jobs| current_task().is_some_and(|current| jobs.contains(&current.task.job)))
    }

    /// Kills the calls of these tasks.
    pub(crate) fn kill(&self, tasks: &[TaskId]) {
        let calls = self.calls.lock();
        for call in tasks.iter().filter_map(|task| calls.get(task)?.upgrade()) {
            call.cancellation.cancel_unneeded();
        }
    }

    /// Describes the calls of the chosen tasks, once there are at least `count_min` and all have a description. After
    /// a short time, it returns what there is: a call that holds the GIL gets an empty description.
    fn describe(
        &self,
        is_chosen: impl Fn(TaskId) -> bool,
        count_min: impl Fn() -> usize,
    ) -> Vec<(TaskId, CallDescription)> {
        let deadline = Instant::now() + DESCRIPTION_TIMEOUT;
        loop {
            let (mut descriptions, mut is_complete) = (Vec::new(), true);
            for (task, call) in self.calls.lock().iter().filter(|(task, _)| is_chosen(**task)) {
                let Some(call) = call.upgrade() else { continue };
                is_complete &= call.description.get().is_some();
                descriptions.push((*task, call.description.get().cloned().unwrap_or_default()));
            }
            if (is_complete && descriptions.len() >= count_min()) || Instant::now() >= deadline {
                return descriptions;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

impl FinishingCall {
    /// `Some` if this thread's task, which has this number in the process, has become unneeded.
    pub(crate) fn begin_if_unneeded(process: &Arc<Process>, number: u64) -> Option<Arc<FinishingCall>> {
        let cancellation = Cancellation::current();
        if !cancellation.is_unneeded() && !process.worker.finishing.is_current_task_ending() {
            return None;
        }
        let call = Arc::new(FinishingCall { description: OnceLock::new(), cancellation: cancellation.clone() });
        let mut calls = process.worker.finishing.calls.lock();
        calls.retain(|_, other| other.strong_count() > 0);
        calls.insert(current_task()?.task, Arc::downgrade(&call));
        let (weak_call, process) = (Arc::downgrade(&call), Arc::downgrade(process));
        tokio::task::spawn_blocking(move || {
            let Some((call, description)) = describe(&weak_call, &process, number) else { return };
            if !description.may_finish(cancellation.allowed_call()) {
                cancellation.cancel_unneeded();
            }
            call.description.get_or_init(|| description);
        });
        Some(call)
    }
}

/// Asks the process until it answers. `None` if the task ends first.
fn describe(
    call: &Weak<FinishingCall>,
    process: &Weak<Process>,
    number: u64,
) -> Option<(Arc<FinishingCall>, CallDescription)> {
    let query = json!({"subject": "unneeded", "task": number}).to_string();
    while call.strong_count() > 0 {
        let answer = process.upgrade()?.profiles()?.ask(&query);
        if let Some(description) = answer.and_then(|answer| serde_json::from_slice(&answer).ok()) {
            return Some((call.upgrade()?, description));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    None
}

/// Describes the calls of a job that this worker is finishing, with the indices of their tasks.
pub(crate) fn list(host: &PythonHost, worker: &PythonWorker, job: JobId) -> Vec<(u32, CallDescription)> {
    // A slot notices at its next poll that its task is unneeded.
    if host.processes_on(worker.node).iter().any(|process| process.is_busy()) {
        std::thread::sleep(2 * POLL_INTERVAL);
    }
    let calls = worker.finishing.describe(|task| task.job == job, || 0);
    calls.into_iter().map(|(task, description)| (task.index, description)).collect()
}

/// Describes the calls of all jobs. If the cluster `is_closing`, each running task is expected to become one of them.
pub(crate) fn list_all(host: &PythonHost, worker: &PythonWorker, is_closing: bool) -> Vec<(TaskId, CallDescription)> {
    let runs_task =
        |process: &&Arc<Process>| (process.is_busy() || process.is_reserved()) && !process.is_running_call();
    let count_min = || if is_closing { host.processes_on(worker.node).iter().filter(runs_task).count() } else { 0 };
    worker.finishing.describe(|_| true, count_min)
}
