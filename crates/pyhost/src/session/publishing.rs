//! Published data sets, which outlive their client, and performance reports.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;
use starling_client::ReportError;
use starling_runtime::task::ClientError;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Output, OutputState, Session};
use crate::value::PyValue;

/// A report whose tasks are being recorded.
pub(super) struct PendingReport {
    /// Dropping this ends the recording.
    keep_recording: oneshot::Sender<()>,
    writer_task: JoinHandle<Result<(), ReportError>>,
}

impl Session {
    /// The number of outputs of a data set, or `null` if it does not exist. If `numbers` has that length, registers the
    /// outputs under these numbers, as if the client had submitted their tasks.
    pub(super) async fn data_set(&self, name: String, numbers: Vec<u64>) -> Result<Value, ClientError> {
        let futures = match self.cluster().data_set::<PyValue>(name).await {
            Err(ClientError::NoSuchDataSet(_)) => return Ok(Value::Null),
            found => found?,
        };
        let count = futures.len();
        if count == numbers.len() {
            for (number, future) in numbers.into_iter().zip(futures) {
                // The client may fetch the output as soon as it is notified of the completion.
                self.register_output(number, Output::of(OutputState::Submitted(future.clone())));
                self.watch_completion(number, future);
            }
        }
        Ok(count.into())
    }

    /// Publishes these outputs as a data set. The client keeps the scattered values that they depend on.
    pub(super) async fn publish(&self, name: String, numbers: &[u64]) -> Result<Value, String> {
        let (futures, lineage) = self.inputs(numbers).map_err(|failure| failure.text)?;
        self.cluster().publish(name.clone(), &futures).await.map_err(|error| error.to_string())?;
        self.published.lock().insert(name, lineage);
        Ok(Value::Null)
    }

    /// Unpublishes a data set. Returns `null` if it does not exist.
    pub(super) async fn unpublish(&self, name: String) -> Result<Value, ClientError> {
        self.published.lock().remove(&name);
        match self.cluster().unpublish(name).await {
            Err(ClientError::NoSuchDataSet(_)) => Ok(Value::Null),
            result => result.map(|()| true.into()),
        }
    }

    /// Records tasks from now on, for a report with this token.
    pub(super) async fn begin_report(self: Arc<Session>, token: u64, path: PathBuf) {
        let ((started_tx, started_rx), (keep_recording, stop_rx)) = (oneshot::channel::<()>(), oneshot::channel());
        let work = async move {
            drop(started_tx);
            let _ = stop_rx.await;
        };
        let cluster = self.cluster();
        let writer_task = self.runtime.spawn(async move { cluster.performance_report(path, work).await });
        let _ = started_rx.await;
        self.reports.lock().insert(token, PendingReport { keep_recording, writer_task });
    }

    /// Ends the recording, and waits until the report is written.
    pub(super) async fn end_report(&self, token: u64) -> Result<(), String> {
        let report = self.reports.lock().remove(&token);
        let PendingReport { keep_recording, writer_task } =
            report.ok_or("this client has not started such a report")?;
        drop(keep_recording);
        writer_task.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}
