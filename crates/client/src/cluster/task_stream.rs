//! Task streams, which record where and when tasks ran.

use starling_core::protocol::ExchangeStats;
use starling_core::task_stream::{StreamPage, TaskStream};
use starling_runtime::task::ClientError;

use super::Cluster;
use crate::job::PendingPage;

/// A task stream recording in progress. Dropping it stops the recording.
#[must_use = "a recording ends when it is dropped"]
pub struct TaskRecording {
    cluster: Cluster,
    /// The first page, which marks the start of the recording. `None` once the recording is finished.
    first_page: Option<Result<PendingPage, ClientError>>,
}

impl Cluster {
    /// Starts recording where and when tasks run, from the next submitted task until the recording is
    /// [finished](TaskRecording::finish) or dropped. The scheduler retains the last 100,000 tasks of all clients while
    /// any client is recording, and otherwise the last 4,096. Does not wait.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, call: Call<i64>) -> Result<(), ClientError> {
    /// let recording = cluster.record_tasks();
    /// cluster.submit(call).result().await?;
    /// let stream = recording.finish().await?;
    /// for record in &stream.records {
    ///     println!("{} ran {} us on {}", stream.name(record), record.run_us, stream.workers[&record.worker].name);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "get_task_stream")]
    pub fn record_tasks(&self) -> TaskRecording {
        self.client.begin_recording();
        TaskRecording { cluster: self.clone(), first_page: Some(self.client.request_task_stream(u64::MAX)) }
    }

    /// A page of the recorded tasks, from number `since` on, with at most 4,096 tasks. For the next page, pass the
    /// page's `first` plus its number of records, until `end` is reached. Number 0 gives the oldest task that the
    /// scheduler [remembers](Cluster::record_tasks). This call starts a recording, too, which ends when the client
    /// leaves or finishes a [`TaskRecording`].
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn task_stream(&self, since: u64) -> Result<StreamPage, ClientError> {
        self.client.task_stream_page(self.client.request_task_stream(since)?).await
    }

    /// The totals of the last exchanges of all jobs under the current scheduler.
    #[doc(hidden)]
    pub async fn exchanges(&self) -> Result<Vec<ExchangeStats>, ClientError> {
        self.client.exchanges().await
    }
}

impl TaskRecording {
    /// Stops the recording, and returns the tasks that finished during it. This includes every task whose result the
    /// client has awaited.
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn finish(mut self) -> Result<TaskStream, ClientError> {
        let client = self.cluster.client.clone();
        let Some(first_page) = self.first_page.take() else { return Ok(TaskStream::default()) };
        let first_page = client.task_stream_page(first_page?).await?;
        let mut stream = TaskStream { began_us: first_page.now.0, ..TaskStream::default() };
        let (mut since, mut term, mut until) = (first_page.end, first_page.term, None);
        loop {
            let page = client.task_stream_page(client.request_task_stream(since)?).await?;
            if page.term != term {
                // The next scheduler renumbers the tasks, and has another clock.
                term = page.term;
                stream = TaskStream { is_partial: true, began_us: page.now.0, ..TaskStream::default() };
                (since, until) = (0, None);
                continue;
            }
            let end = *until.get_or_insert(page.end);
            stream.ended_us = stream.ended_us.max(page.now.0);
            since = page.first + page.records.len() as u64;
            let is_last = since >= end || page.records.is_empty();
            add_page(&mut stream, page);
            if is_last {
                let first_started_us =
                    stream.records.first().map(|record| record.ended.0.saturating_sub(record.run_us));
                if stream.is_partial {
                    stream.began_us = stream.began_us.min(first_started_us.unwrap_or(u64::MAX));
                }
                return Ok(stream);
            }
        }
    }
}

fn add_page(stream: &mut TaskStream, page: StreamPage) {
    stream.forgotten += page.forgotten;
    stream.records.extend(page.records);
    stream.kinds.extend(page.kinds);
    stream.workers.extend(page.workers.into_iter().map(|worker| (worker.worker, worker)));
    stream.failures.extend(page.failures);
}

impl Drop for TaskRecording {
    fn drop(&mut self) {
        if let Some(Ok(page)) = &self.first_page {
            self.cluster.client.cancel_page_request(page);
        }
        self.cluster.client.end_recording();
    }
}
