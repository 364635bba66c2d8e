//! Replies to a client, and the thread that writes them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use starling_client::{CompletionListener, TaskCompletion};
use starling_core::failure::FailureCause;
use starling_core::ids::TaskId;
use starling_runtime::task::ClientError;
use starling_runtime::value::Buffer;
use tokio::sync::mpsc;

use super::recreation::CallLog;
use super::suspension::last_suspension;
use crate::error::reason;
use crate::frame::Kind;
use crate::slot::SharedFrameWriter;
use crate::socket::FrameWriter;
use crate::value::{BATCH_LEN_MAX, PyValue, write_pieces};

/// The capacity of the reply queue. Senders wait while it is full.
pub(super) const REPLIES_MAX: usize = 1024;

/// A message to a client.
pub(super) enum Reply {
    /// The output of a task.
    Value {
        number: u64,
        value: Arc<PyValue>,
    },
    /// The task has finished, and its output must be fetched separately.
    Ended {
        number: u64,
    },
    Failed {
        number: u64,
        failure: Failure,
    },
    Answer {
        number: u64,
        answer: serde_json::Value,
    },
    /// A warning for the client's user.
    Warning(String),
    /// There are [`Completions`] to write.
    Completions,
}

impl Reply {
    /// The answer to a request for a value.
    pub(super) fn of(number: u64, value: Result<Arc<PyValue>, Failure>) -> Reply {
        match value {
            Ok(value) => Reply::Value { number, value },
            Err(failure) => Reply::Failed { number, failure },
        }
    }
}

/// The failure of a task or request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// One of [`reason`].
    reason: u8,
    pub(super) text: String,
    /// The pickled exception; empty if there is none.
    pickled: Bytes,
}

impl Failure {
    pub(super) fn other(text: String) -> Failure {
        Failure { reason: reason::OTHER, text, pickled: Bytes::new() }
    }

    pub(super) fn worker_lost(text: String) -> Failure {
        Failure { reason: reason::WORKERS_LOST, ..Failure::other(text) }
    }

    /// The failure of a task. `text` is the message for causes that have none of their own.
    pub(super) fn from_cause(cause: &FailureCause, text: String) -> Failure {
        let reason = match cause {
            _ if cause.is_process_ended() => reason::PROCESS_ENDED,
            FailureCause::Raised { message, data } => {
                let (&reason, pickled) = data.split_first().unwrap_or((&reason::RAISED, &[]));
                return Failure { reason, text: message.clone(), pickled: data.slice_ref(pickled) };
            }
            FailureCause::Cancelled => reason::CANCELLED,
            FailureCause::TimedOut { .. } => reason::TIMED_OUT,
            FailureCause::WorkersLost { .. } => reason::WORKERS_LOST,
            FailureCause::DataLost { input } => return Failure::worker_lost(describe_lost_value(*input, text)),
            _ => reason::OTHER,
        };
        Failure { reason, ..Failure::other(text) }
    }
}

/// The error message for a lost scattered value. `text` is the default, which blames the workers.
fn describe_lost_value(input: TaskId, text: String) -> String {
    let cause = last_suspension().map_or(text, |length| {
        format!("this program was suspended for {} s, so the cluster has dropped its value {input}", length.as_secs())
    });
    format!("{cause}, and no client has a copy: scatter or compute it again")
}

impl From<&ClientError> for Failure {
    fn from(error: &ClientError) -> Failure {
        let text = error.to_string();
        match error {
            ClientError::SchedulerLost(_) => Failure { reason: reason::CLUSTER_LOST, ..Failure::other(text) },
            ClientError::Failed(failure) => Failure::from_cause(&failure.cause, text),
            _ => Failure::other(text),
        }
    }
}

/// The task completions that are not written yet. There is at most one for each task of the client.
pub(super) struct Completions {
    pending: Mutex<Vec<(u64, TaskCompletion)>>,
    replies: mpsc::WeakSender<Reply>,
    frame_writer: Weak<Mutex<FrameWriter>>,
    /// The number of the task that was submitted last.
    latest: AtomicU64,
    calls: Arc<Mutex<CallLog>>,
}

impl Completions {
    pub(super) fn new(
        replies: &mpsc::Sender<Reply>,
        frame_writer: &SharedFrameWriter,
        calls: Arc<Mutex<CallLog>>,
    ) -> Completions {
        Completions {
            pending: Mutex::default(),
            replies: replies.downgrade(),
            frame_writer: Arc::downgrade(frame_writer),
            latest: AtomicU64::new(0),
            calls,
        }
    }

    /// Records the latest task. The client is probably waiting for it, so its completion bypasses the writer thread.
    pub(super) fn set_latest(&self, number: u64) {
        self.latest.store(number, Ordering::Relaxed);
    }

    /// Writes a completion with a small output on this thread, without blocking. Returns false if it was not written.
    fn try_write(&self, number: u64, end: &TaskCompletion) -> bool {
        let Some(frame_writer) = self.frame_writer.upgrade() else { return false };
        let Some(mut writer) = frame_writer.try_lock().filter(|writer| writer.is_flushed()) else { return false };
        let value = end.at_hand().ok().and_then(|value| value?.get::<PyValue>().ok());
        let Some(value) = value.filter(|value| value.as_small().is_some()) else { return false };
        let is_buffered = writer.frame(Kind::Value, number, &[], Some(&value)).is_ok();
        if !writer.try_flush() {
            self.wake_writer();
        }
        is_buffered
    }

    fn wake_writer(&self) {
        if let Some(replies) = self.replies.upgrade() {
            // If the queue is full, the other replies wake the writer anyway.
            let _ = replies.try_send(Reply::Completions);
        }
    }
}

impl CompletionListener for Completions {
    fn on_task_finished(&self, number: u64, end: TaskCompletion) {
        let mut pending = self.pending.lock();
        if pending.is_empty() && number == self.latest.load(Ordering::Relaxed) && self.try_write(number, &end) {
            return;
        }
        pending.push((number, end));
        let is_first = pending.len() == 1;
        drop(pending);
        if is_first {
            self.wake_writer();
        }
    }
}

/// Writes replies until the session has ended, or the client is gone.
pub(super) fn write_replies(
    mut replies: mpsc::Receiver<Reply>,
    completions: &Completions,
    frame_writer: &SharedFrameWriter,
) {
    let mut batch = Vec::new();
    while replies.blocking_recv_many(&mut batch, REPLIES_MAX) > 0 {
        // Lock before taking the completions, or a later one could overtake them.
        let mut writer = frame_writer.lock();
        // Completions go first, since a reply may report a later completion of the same task.
        let pending = std::mem::take(&mut *completions.pending.lock());
        let written = pending
            .chunks(BATCH_LEN_MAX)
            .try_for_each(|pending| write_completions(&mut writer, pending, &completions.calls))
            .and_then(|()| batch.drain(..).try_for_each(|reply| write_reply(&mut writer, reply)))
            .and_then(|()| writer.flush());
        if let Err(error) = written {
            tracing::debug!(%error, "a Python client is gone");
            // Otherwise a client that is still connected would wait forever for its replies.
            writer.close();
            return;
        }
    }
}

/// Writes task completions, batching those with small outputs into one frame.
fn write_completions(
    writer: &mut FrameWriter,
    completions: &[(u64, TaskCompletion)],
    calls: &Mutex<CallLog>,
) -> std::io::Result<()> {
    let (mut numbers, mut pieces) = (Vec::new(), vec![Buffer::default()]);
    for &(number, ref end) in completions {
        let reply = match end.at_hand().map(|value| value?.get::<PyValue>().ok()) {
            Ok(Some(ref value)) if let Some(piece) = value.as_small() => {
                numbers.extend(number.to_le_bytes());
                pieces.push(piece.clone());
                continue;
            }
            Ok(Some(value)) => Reply::Value { number, value },
            Ok(None) => Reply::Ended { number },
            Err(error) => {
                let failure = Failure::from(error);
                if let ClientError::Failed(failed) = error {
                    calls.lock().note_failure(number, failed.task);
                }
                // `KilledWorker` names the task that has killed its workers, which may be a dependency.
                if let (ClientError::Failed(failed), reason::WORKERS_LOST | reason::PROCESS_ENDED) =
                    (error, failure.reason)
                {
                    let cause = calls.lock().number_of(failed.task).filter(|cause| *cause != number);
                    if let Some(cause) = cause {
                        write_reply(writer, Reply::Answer { number, answer: serde_json::json!({"cause": cause}) })?;
                    }
                }
                Reply::Failed { number, failure }
            }
        };
        write_reply(writer, reply)?;
    }
    if numbers.is_empty() {
        return Ok(());
    }
    pieces[0] = numbers.into();
    let mut body = Vec::new();
    write_pieces(&pieces, &mut body);
    writer.frame(Kind::Values, 0, &body, None)
}

fn write_reply(writer: &mut FrameWriter, reply: Reply) -> std::io::Result<()> {
    match reply {
        Reply::Value { number, value } => writer.frame(Kind::Value, number, &[], Some(&value)),
        Reply::Ended { number } => writer.frame(Kind::Ended, number, &[], None),
        Reply::Failed { number, failure } => {
            let mut body = vec![failure.reason];
            body.extend_from_slice(&(failure.text.len() as u32).to_le_bytes());
            body.extend_from_slice(failure.text.as_bytes());
            body.extend_from_slice(&failure.pickled);
            writer.frame(Kind::Failed, number, &body, None)
        }
        Reply::Answer { number, answer } => writer.frame(Kind::Answer, number, answer.to_string().as_bytes(), None),
        Reply::Warning(text) => writer.frame(Kind::Warning, 0, text.as_bytes(), None),
        Reply::Completions => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use starling_core::failure::TaskFailure;
    use starling_core::ids::JobId;

    use super::*;

    fn failure_of(cause: FailureCause) -> Failure {
        let failure = TaskFailure { task: TaskId::new(JobId(1), 0), name: "f".to_owned(), node: None, cause };
        (&ClientError::Failed(failure)).into()
    }

    #[test]
    fn an_exception_keeps_its_pickle() {
        let data = Bytes::from_static(b"\x01pickle");
        let failure = failure_of(FailureCause::Raised { message: "ValueError: no".to_owned(), data });
        let expected = Failure {
            reason: reason::RAISED,
            text: "ValueError: no".to_owned(),
            pickled: Bytes::from_static(b"pickle"),
        };
        assert_eq!(failure, expected);
    }

    #[test]
    fn cancellation_has_its_own_reason() {
        assert_eq!(failure_of(FailureCause::Cancelled).reason, reason::CANCELLED);
    }
}
