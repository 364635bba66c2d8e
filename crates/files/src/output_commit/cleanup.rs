//! The end of a write, on the client: stops its tasks, waits for their uploads, and takes its files back if it has failed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use starling_client::Cluster;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_runtime::task::{Call, ClientError, Future};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::dropped::UnsettledWrite;
use super::{PRIORITY, finish, on};

/// A guard that cleans up after a write when it ends. If it is dropped before that is done, the cleanup continues in
/// the background.
pub struct WriteCleanup(Option<Cleanup>);

struct Cleanup {
    cluster: Cluster,
    write: u64,
    destination: Destination,
    has_succeeded: bool,
    /// The task that [`WriteCleanup::complete`] waits for.
    step: Option<Future<()>>,
    /// Is dropped once `step` has ended.
    step_guard: Option<OwnedMutexGuard<()>>,
    /// True once no task of the write runs or can begin.
    is_stopped: bool,
    /// Removes the new files from a store, after a failure.
    undo: Option<Call<()>>,
}

enum Destination {
    /// A directory on the nodes' disks.
    Disks(String),
    /// The URL of a file or directory.
    Store(String),
}

impl WriteCleanup {
    /// For a write to a directory on the nodes' disks.
    pub fn on_disks(cluster: &Cluster, write: u64, directory: String) -> WriteCleanup {
        WriteCleanup::new(cluster, write, Destination::Disks(directory), None)
    }

    /// For a write to this URL. `undo` runs after a failure, once the uploads have ended.
    pub fn in_store(cluster: &Cluster, write: u64, url: String, undo: Option<Call<()>>) -> WriteCleanup {
        WriteCleanup::new(cluster, write, Destination::Store(url), undo)
    }

    fn new(cluster: &Cluster, write: u64, destination: Destination, undo: Option<Call<()>>) -> WriteCleanup {
        let cluster = cluster.clone();
        let cleanup = Cleanup {
            cluster,
            write,
            destination,
            has_succeeded: false,
            step: None,
            step_guard: None,
            is_stopped: false,
            undo,
        };
        WriteCleanup(Some(cleanup))
    }

    /// Runs a task that changes the destination. Dropping the write does not cancel it, and the cleanup waits for it.
    pub async fn complete(&mut self, call: Call<()>) -> Result<(), ClientError> {
        let Some(cleanup) = &mut self.0 else { return Ok(()) };
        cleanup.step = Some(cleanup.cluster.submit(call));
        cleanup.wait_for_step().await
    }

    /// As [`complete`](WriteCleanup::complete), and holds a lock until the task has ended, even if the write is dropped.
    pub async fn complete_locked(&mut self, lock: &Arc<Mutex<()>>, call: Call<()>) -> Result<(), ClientError> {
        let Some(cleanup) = &mut self.0 else { return Ok(()) };
        cleanup.step_guard = Some(Arc::clone(lock).lock_owned().await);
        self.complete(call).await
    }

    /// Keeps further tasks of a failed write from changing files, and waits for those that do.
    pub async fn stop_tasks(&mut self) {
        if let Some(cleanup) = &mut self.0 {
            cleanup.stop_tasks().await;
        }
    }

    /// Stops the write's tasks and removes its files. On success (`succeeded`), committed files are kept.
    ///
    /// # Errors
    /// The text says which files are left.
    pub async fn end(mut self, succeeded: bool) -> Result<(), String> {
        let Some(cleanup) = &mut self.0 else { return Ok(()) };
        cleanup.has_succeeded = succeeded;
        let outcome = cleanup.run().await;
        self.0 = None;
        outcome
    }
}

impl Drop for WriteCleanup {
    fn drop(&mut self) {
        let Some(mut cleanup) = self.0.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return tracing::warn!("a write was dropped outside of a runtime, so its unfinished files are left");
        };
        let unsettled = match &cleanup.destination {
            Destination::Store(url) => Some(UnsettledWrite::new(&cleanup.cluster, url)),
            Destination::Disks(_) => None,
        };
        runtime.spawn(async move {
            // Nobody waits for the outcome, which is logged.
            let _ = cleanup.run().await;
            drop(unsettled);
        });
    }
}

impl Cleanup {
    /// It may be dropped at any point, and called again.
    async fn run(&mut self) -> Result<(), String> {
        if self.has_succeeded && matches!(self.destination, Destination::Store(_)) {
            return Ok(());
        }
        let mut errors = Vec::new();
        errors.extend(self.wait_for_step().await.err());
        errors.extend(self.stop_tasks().await);
        if let Some(undo) = self.undo.take() {
            self.step = Some(self.cluster.submit(undo.priority(PRIORITY)));
            errors.extend(self.wait_for_step().await.err());
        }
        // Nodes that share a disk report the same files.
        let problems: BTreeSet<String> = errors.iter().map(cleanup_problem).collect();
        if problems.is_empty() {
            return Ok(());
        }
        let problem = Vec::from_iter(problems).join("; ");
        tracing::warn!(problem, "the cleanup of a write has failed");
        Err(problem)
    }

    async fn wait_for_step(&mut self) -> Result<(), ClientError> {
        let Some(step) = &self.step else { return Ok(()) };
        let outcome = step.result().await;
        self.step = None;
        self.step_guard = None;
        outcome
    }

    /// Finishes the write on every node, and returns the errors.
    async fn stop_tasks(&mut self) -> Vec<ClientError> {
        if self.is_stopped {
            return Vec::new();
        }
        let workers = match self.cluster.settled_workers().await {
            Ok(workers) => workers,
            Err(error) => return vec![error],
        };
        let directory = match &self.destination {
            Destination::Disks(directory) => Some(directory.clone()),
            Destination::Store(_) => None,
        };
        let mut tasks = Vec::new();
        for worker in workers {
            let call = finish::task(self.write, directory.clone(), self.has_succeeded);
            tasks.push(self.cluster.submit(on(&worker.node.hex(), call)));
        }
        let results = join_all(tasks.iter().map(|task| task.result())).await;
        let errors: Vec<ClientError> = results.into_iter().filter_map(Result::err).collect();
        self.is_stopped = errors.is_empty();
        errors
    }
}

/// Says what is left after a task that cleans up has failed.
pub fn cleanup_problem(error: &ClientError) -> String {
    match error {
        ClientError::Failed(TaskFailure { cause: FailureCause::Error { message, .. }, .. }) => {
            message.strip_prefix("Execution error: ").unwrap_or(message).to_owned()
        }
        error => format!("new files may be left, since the cleanup has failed: {error}"),
    }
}

/// The words in which every writer reports the files that it leaves after a failure.
pub fn describe_new_files(count: usize, first: &str) -> String {
    match count {
        1 => format!("1 new file could not be removed ({first})"),
        _ => format!("{count} new files could not be removed (the first is {first})"),
    }
}

/// Appends a note to the message of a task's failure. Other errors have no message to extend, and callers match on
/// their types, so the note is logged instead.
pub fn with_note(mut error: ClientError, note: &str) -> ClientError {
    match message_of(&mut error) {
        Some(message) => *message = format!("{message}; {note}"),
        None => tracing::warn!(note, "a write has failed"),
    }
    error
}

/// The message with which the text of a task's failure ends.
fn message_of(error: &mut ClientError) -> Option<&mut String> {
    let ClientError::Failed(failure) = error else { return None };
    match &mut failure.cause {
        FailureCause::Error { message, sources } => Some(sources.last_mut().unwrap_or(message)),
        FailureCause::Panicked { message, .. }
        | FailureCause::Codec { message }
        | FailureCause::Store { message }
        | FailureCause::Raised { message, .. } => Some(message),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{JobId, TaskId};

    use super::*;

    #[test]
    fn a_note_does_not_change_the_type_of_an_error() {
        let task = TaskId::new(JobId(1), 2);
        let failed = |cause| ClientError::Failed(TaskFailure { task, name: "write".into(), node: None, cause });
        let store_error = |message: &str| failed(FailureCause::Store { message: message.to_owned() });
        assert_eq!(with_note(store_error("full"), "a note"), store_error("full; a note"));
        for error in [failed(FailureCause::WorkersLost { count: 3 }), ClientError::Unreachable(task)] {
            assert_eq!(with_note(error.clone(), "a note"), error);
        }
    }
}
