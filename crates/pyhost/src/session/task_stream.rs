//! The task stream for a Python client. Python's `_diagnostics/task_stream.py` is the other side.

use std::collections::{HashMap, VecDeque};

use serde_json::{Value, json};
use starling_client::TaskRecording;
use starling_core::ids::TaskId;
use starling_core::scheduler::RECORDS_MAX;
use starling_core::task_stream::{TaskOutcome, TaskRecord};
use starling_runtime::task::ClientError;
use starling_runtime::unix_time;

use super::Session;

/// A session's task stream state.
#[derive(Default)]
pub(super) struct StreamState {
    /// The client's recent tasks and their numbers, including released tasks, sorted by id.
    submitted: VecDeque<(TaskId, u64)>,
    /// Starts with the first request, and lasts as long as the client.
    recording: Option<TaskRecording>,
}

impl StreamState {
    pub(super) fn add(&mut self, task: TaskId, number: u64) {
        if self.submitted.len() == RECORDS_MAX {
            self.submitted.pop_front();
        }
        self.submitted.push_back((task, number));
    }

    fn number_of(&self, task: TaskId) -> Option<u64> {
        self.submitted.binary_search_by_key(&task, |(task, _)| *task).ok().map(|index| self.submitted[index].1)
    }
}

impl Session {
    /// A page of the records from number `since` on. Without a number, the page is empty and at the end of the stream.
    pub(super) async fn task_stream(&self, since: Option<u64>) -> Result<Value, ClientError> {
        let cluster = self.cluster();
        let _ = self.stream.lock().recording.get_or_insert_with(|| cluster.record_tasks());
        let page = cluster.task_stream(since.unwrap_or(u64::MAX)).await?;
        let now = unix_time::now().as_secs_f64();
        let labels: HashMap<_, _> = page.kinds.into_iter().collect();
        // A worker that has left is known only by its name.
        let mut workers: HashMap<_, _> = page.workers.into_iter().map(|info| (info.worker, info.name)).collect();
        workers.extend(cluster.worker_ids().map(|(worker, node)| (worker, node.hex())));
        let stream = self.stream.lock();
        let describe = |record: &TaskRecord| {
            let stop = now - page.now.micros_since(record.ended) as f64 / 1e6;
            json!({
                "task": record.task.to_string(),
                "number": stream.number_of(record.task),
                "label": labels.get(&record.kind),
                "worker": workers.get(&record.worker),
                "start": stop - record.run_us as f64 / 1e6,
                "stop": stop,
                "nbytes": record.nbytes,
                "is_finished": record.outcome == TaskOutcome::Finished,
            })
        };
        let records: Vec<Value> = page.records.iter().map(describe).collect();
        Ok(json!({"term": page.term.0, "first": page.first, "end": page.end, "records": records}))
    }
}
