//! Sums, for each job, which calls on blocks of arrays ran natively on a worker, and why the others did not.
//!
//! A process reports the calls of each task on its [event socket](crate::events). An event of a topic costs a Raft
//! round trip, so the worker publishes only its totals, some seconds after a change or when a client asks. Its latest
//! event for a job replaces the earlier ones. `python/starling/_blocks/counts.py` is the other side.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use starling_client::CurrentNode;
use starling_core::ids::JobId;

use crate::events::log_from_node;
use crate::worker::PythonWorker;

const TOPIC: &str = "starling.python.native-calls";
const PUBLISH_DELAY: Duration = Duration::from_secs(3);
/// The number of jobs whose totals a worker keeps.
const JOBS_MAX: usize = 64;
/// The size of a job's rows, which must fit one event. Further kinds of calls share a row for each outcome.
const ROWS_BYTES_MAX: usize = 12 * 1024;
/// The size of a row without its strings.
const ROW_BYTES: usize = 40;
/// A process remembers so many changes of the job. A report follows its task closely.
const JOB_CHANGES_MAX: usize = 1024;

/// The calls of one task.
#[derive(Debug, Deserialize)]
pub(crate) struct Report {
    /// From [`NativeCalls::add_process`]. The socket does not tell, since threads share theirs.
    process: u64,
    task: u64,
    calls: Vec<(CallKind, u64)>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct CallKind {
    function: String,
    outcome: CallOutcome,
    reason: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum CallOutcome {
    Native,
    Declined,
    Failed,
}

/// The totals of a worker.
#[derive(Default)]
pub(crate) struct NativeCalls {
    state: Mutex<State>,
    /// Keeps earlier totals from overtaking later ones.
    publishing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    last_process: u64,
    processes: BTreeMap<u64, Weak<TaskJobs>>,
    /// The job that has reported last comes last.
    jobs: VecDeque<JobCalls>,
}

#[derive(Default)]
struct JobCalls {
    job: JobId,
    counts: BTreeMap<CallKind, u64>,
    rows_bytes: usize,
    /// True while a timer will publish them.
    is_scheduled: bool,
}

impl NativeCalls {
    /// Returns the number by which the process names itself in reports.
    pub(crate) fn add_process(&self, jobs: &Arc<TaskJobs>) -> u64 {
        let mut state = self.state.lock();
        state.processes.retain(|_, jobs| jobs.strong_count() > 0);
        state.last_process += 1;
        let number = state.last_process;
        state.processes.insert(number, Arc::downgrade(jobs));
        number
    }

    /// True if this is the number of the process that has these jobs.
    pub(crate) fn is_process(&self, number: u64, jobs: &Arc<TaskJobs>) -> bool {
        self.state.lock().processes.get(&number).is_some_and(|known| known.as_ptr() == Arc::as_ptr(jobs))
    }

    /// The job of a task that a report names.
    pub(crate) fn job_of(&self, process: u64, task: u64) -> Option<JobId> {
        self.state.lock().job_of(process, task)
    }

    pub(crate) fn receive(&self, node: &CurrentNode, report: Report) {
        let Some(job) = self.state.lock().add(report) else { return };
        let node = node.clone();
        tokio::spawn(async move {
            tokio::time::sleep(PUBLISH_DELAY).await;
            PythonWorker::of(&node).native_calls.publish(&node, job).await;
        });
    }

    /// Logs the totals of a job, if it has any.
    pub(crate) async fn publish(&self, node: &CurrentNode, job: JobId) {
        let _publishing = self.publishing.lock().await;
        let Some(calls) = self.state.lock().rows_to_publish(job) else { return };
        let message = json!({"job": job.0, "worker": node.node().hex(), "calls": calls}).to_string();
        if let Err(error) = log_from_node(node.clone(), TOPIC, &[message]).await {
            tracing::debug!(%error, "cannot publish the counts of native calls");
        }
    }
}

impl State {
    fn job_of(&self, process: u64, task: u64) -> Option<JobId> {
        self.processes.get(&process)?.upgrade()?.job_of(task)
    }

    /// Returns the task's job if that now needs a timer.
    fn add(&mut self, report: Report) -> Option<JobId> {
        let job = self.job_of(report.process, report.task)?;
        let position = self.jobs.iter().position(|calls| calls.job == job);
        let earlier = position.and_then(|position| self.jobs.remove(position));
        let mut calls = earlier.unwrap_or_else(|| JobCalls { job, ..JobCalls::default() });
        for (kind, count) in report.calls {
            calls.add(kind, count);
        }
        let was_scheduled = std::mem::replace(&mut calls.is_scheduled, true);
        if self.jobs.len() == JOBS_MAX {
            self.jobs.pop_front();
        }
        self.jobs.push_back(calls);
        (!was_scheduled).then_some(job)
    }

    fn rows_to_publish(&mut self, job: JobId) -> Option<Vec<serde_json::Value>> {
        let calls = self.jobs.iter_mut().find(|calls| calls.job == job)?;
        calls.is_scheduled = false;
        let rows = calls.counts.iter().map(|(CallKind { function, outcome, reason }, count)| {
            json!({"function": function, "outcome": outcome, "reason": reason, "count": count})
        });
        Some(rows.collect())
    }
}

impl JobCalls {
    fn add(&mut self, mut kind: CallKind, count: u64) {
        if !self.counts.contains_key(&kind) {
            let rows_bytes = self.rows_bytes + ROW_BYTES + kind.function.len() + kind.reason.len();
            if rows_bytes <= ROWS_BYTES_MAX {
                self.rows_bytes = rows_bytes;
            } else {
                kind = CallKind { function: "(others)".to_owned(), outcome: kind.outcome, reason: String::new() };
            }
        }
        let total = self.counts.entry(kind).or_default();
        *total = total.saturating_add(count);
    }
}

/// The jobs of a process's latest tasks. An entry has the number of the first task in a run of one job.
#[derive(Default)]
pub(crate) struct TaskJobs(Mutex<VecDeque<(u64, JobId)>>);

impl TaskJobs {
    pub(crate) fn record(&self, task: u64, job: JobId) {
        let mut changes = self.0.lock();
        if changes.back().is_some_and(|(_, latest)| *latest == job) {
            return;
        }
        if changes.len() == JOB_CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back((task, job));
    }

    fn job_of(&self, task: u64) -> Option<JobId> {
        self.0.lock().iter().rev().find(|(first, _)| *first <= task).map(|(_, job)| *job)
    }
}
