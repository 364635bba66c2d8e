//! Replies to a client, and the thread that writes them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use starling_client::{EndListener, TaskEnd};
use starling_core::failure::FailureCause;
use starling_core::ids::TaskId;
use starling_runtime::task::ClientError;
use starling_runtime::value::Buffer;
use tokio::sync::mpsc;

use super::suspension::last_suspension;
use crate::error::reason;
use crate::frame::Kind;
use crate::slot::Outlet;
use crate::socket::FrameWriter;
use crate::value::{PyValue, TOGETHER_MAX, write_pieces};

/// The number of replies that may wait to be written. Whoever has another one waits.
pub(super) const REPLIES_MAX: usize = 1024;

/// A message to a client.
pub(super) enum Reply {
    /// The output of a task.
    Value {
        number: u64,
        value: Arc<PyValue>,
    },
    /// The task has ended, and its output has to be fetched.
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
    /// A text for the client's user.
    Warning(String),
    /// There are [`Ends`] to write.
    Ends,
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

/// The reason why there is no output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// One of [`reason`].
    reason: u8,
    pub(super) text: String,
    /// The pickled exception, or nothing.
    pickled: Bytes,
}

impl Failure {
    pub(super) fn other(text: String) -> Failure {
        Failure { reason: reason::OTHER, text, pickled: Bytes::new() }
    }

    pub(super) fn worker_lost(text: String) -> Failure {
        Failure { reason: reason::WORKERS_LOST, ..Failure::other(text) }
    }

    /// The failure of a task. `text` describes it, for the causes that have no text of their own.
    pub(super) fn of_cause(cause: &FailureCause, text: String) -> Failure {
        let reason = match cause {
            _ if cause.is_process_ended() => reason::PROCESS_ENDED,
            FailureCause::Raised { message, data } => {
                let (&reason, pickled) = data.split_first().unwrap_or((&reason::RAISED, &[]));
                return Failure { reason, text: message.clone(), pickled: data.slice_ref(pickled) };
            }
            FailureCause::Cancelled => reason::CANCELLED,
            FailureCause::TimedOut { .. } => reason::TIMED_OUT,
            FailureCause::WorkersLost { .. } => reason::WORKERS_LOST,
            FailureCause::DataLost { input } => return Failure::worker_lost(why_lost(*input, text)),
            _ => reason::OTHER,
        };
        Failure { reason, ..Failure::other(text) }
    }
}

/// The text for a scattered value that is lost. `text` blames its workers.
fn why_lost(input: TaskId, text: String) -> String {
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
            ClientError::Failed(failure) => Failure::of_cause(&failure.cause, text),
            _ => Failure::other(text),
        }
    }
}

/// The ends of tasks that are not written yet. There is at most one for each task of the client.
pub(super) struct Ends {
    heard: Mutex<Vec<(u64, TaskEnd)>>,
    replies: mpsc::WeakSender<Reply>,
    outlet: Weak<Mutex<FrameWriter>>,
    /// The number of the task that was submitted last.
    latest: AtomicU64,
}

impl Ends {
    pub(super) fn new(replies: &mpsc::Sender<Reply>, outlet: &Outlet) -> Ends {
        Ends {
            heard: Mutex::default(),
            replies: replies.downgrade(),
            outlet: Arc::downgrade(outlet),
            latest: AtomicU64::new(0),
        }
    }

    /// Records the latest task. The client probably waits for it, so its end does not wait for the writer's thread.
    pub(super) fn set_latest(&self, number: u64) {
        self.latest.store(number, Ordering::Relaxed);
    }

    /// Writes the end of a task with a small output on this thread, without blocking. False if it is still to be written.
    fn try_write(&self, number: u64, end: &TaskEnd) -> bool {
        let Some(outlet) = self.outlet.upgrade() else { return false };
        let Some(mut writer) = outlet.try_lock().filter(|writer| writer.is_flushed()) else { return false };
        let value = end.at_hand().ok().and_then(|value| value?.get::<PyValue>().ok());
        let Some(value) = value.filter(|value| value.as_small().is_some()) else { return false };
        let is_taken = writer.frame(Kind::Value, number, &[], Some(&value)).is_ok();
        if !writer.try_flush() {
            self.wake_writer();
        }
        is_taken
    }

    fn wake_writer(&self) {
        if let Some(replies) = self.replies.upgrade() {
            // If there is no room, the writer comes for the other replies.
            let _ = replies.try_send(Reply::Ends);
        }
    }
}

impl EndListener for Ends {
    fn hear(&self, number: u64, end: TaskEnd) {
        let mut heard = self.heard.lock();
        if heard.is_empty() && number == self.latest.load(Ordering::Relaxed) && self.try_write(number, &end) {
            return;
        }
        heard.push((number, end));
        let is_first = heard.len() == 1;
        drop(heard);
        if is_first {
            self.wake_writer();
        }
    }
}

/// Writes replies until the session has ended, or the client is gone.
pub(super) fn write_replies(mut replies: mpsc::Receiver<Reply>, ends: &Ends, outlet: &Outlet) {
    let mut taken = Vec::new();
    while replies.blocking_recv_many(&mut taken, REPLIES_MAX) > 0 {
        // Locked before the ends are taken, or a later one could overtake them.
        let mut writer = outlet.lock();
        // These go first, since a reply may report a later end of the same task.
        let ends = std::mem::take(&mut *ends.heard.lock());
        let written = ends
            .chunks(TOGETHER_MAX)
            .try_for_each(|ends| write_ends(&mut writer, ends))
            .and_then(|()| taken.drain(..).try_for_each(|reply| write_reply(&mut writer, reply)))
            .and_then(|()| writer.flush());
        if let Err(error) = written {
            tracing::debug!(%error, "a Python client is gone");
            // A client that is still there would wait for ever for its replies.
            writer.close();
            return;
        }
    }
}

/// Writes the ends of tasks, and those with small outputs in one frame.
fn write_ends(writer: &mut FrameWriter, ends: &[(u64, TaskEnd)]) -> std::io::Result<()> {
    let (mut numbers, mut pieces) = (Vec::new(), vec![Buffer::default()]);
    for &(number, ref end) in ends {
        let reply = match end.at_hand().map(|value| value?.get::<PyValue>().ok()) {
            Ok(Some(ref value)) if let Some(piece) = value.as_small() => {
                numbers.extend(number.to_le_bytes());
                pieces.push(piece.clone());
                continue;
            }
            Ok(Some(value)) => Reply::Value { number, value },
            Ok(None) => Reply::Ended { number },
            Err(error) => Reply::Failed { number, failure: error.into() },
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
        Reply::Ends => Ok(()),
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
    fn a_cancelled_task_is_told_from_others() {
        assert_eq!(failure_of(FailureCause::Cancelled).reason, reason::CANCELLED);
    }
}
