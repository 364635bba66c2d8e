//! The writer that drains the outgoing queue to the scheduler, with batching and backpressure.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use starling_core::ids::{TaskId, Term, WorkerId};
use starling_core::protocol::ClientMessage;
use starling_core::spec::TaskSpec;
use starling_core::wire::FromClient;
use starling_runtime::mesh::{LinkError, LinkSender};
use tokio::sync::oneshot;

use super::{IDS_MAX, JobClient, JobState};
use starling_link::frame_with;

/// The maximum number of tasks in one submission.
const SUBMIT_TASKS: usize = 2048;
/// The size in bytes at which a submission is full, unless one task is larger.
const SUBMIT_BYTES: usize = 512 * 1024;

/// The number of unacknowledged tasks at which sending pauses. A full scheduler delays its acknowledgements, and
/// rejects clients that send more.
pub(super) const UNACKNOWLEDGED_MAX: u32 = 256 * 1024;
/// The maximum number of entries drained from the queue at once.
pub(super) const DRAIN_MAX: usize = SUBMIT_TASKS;

/// An entry of the queue.
pub(super) enum Queued {
    Task(TaskSpec),
    Release(TaskId),
    /// A value in flight to a worker. Later entries wait for it, because the scheduler must receive tasks and values in
    /// index order.
    Scatter {
        index: u32,
        placed: oneshot::Receiver<Option<(Vec<WorkerId>, u64)>>,
    },
    Message(ClientMessage),
}

/// The next step of [`JobClient::send_queued`].
pub(super) enum NextToSend {
    Send(Vec<Queued>),
    Wait,
    End,
}

impl JobState {
    /// True if too many submitted tasks are unacknowledged.
    pub(super) fn is_backpressured(&self) -> bool {
        self.sent.saturating_sub(self.accepted) >= UNACKNOWLEDGED_MAX
    }
}

impl JobClient {
    /// Sends the queue over a link of this term, until the link is closed or the client is dropped. Keeps the client
    /// alive only while it sends.
    pub(crate) async fn send_queued(client: Weak<JobClient>, link: LinkSender, term: Term, protocol: u32) {
        loop {
            let Some(this) = client.upgrade() else { return };
            if link.is_closed() {
                return;
            }
            match this.next_to_send() {
                NextToSend::End => return,
                NextToSend::Wait => {
                    let queued = Arc::clone(&this.queued);
                    drop(this);
                    tokio::select! {
                        () = queued.notified() => {}
                        () = link.closed() => return,
                    }
                }
                NextToSend::Send(queue) => {
                    let mut sending = QueueSender { client: &this, link: &link, term, protocol, failure: None };
                    sending.send_all(queue).await;
                    if let Some(failure) = sending.failure {
                        return this.handle_send_error(&failure);
                    }
                    this.compact_replay_log();
                }
            }
        }
    }

    /// Handles a send error. A closed link causes a reconnect. An encoding error is a bug in Starling, and fails the
    /// client.
    fn handle_send_error(&self, failure: &SendError) {
        match failure {
            SendError::Link(LinkError::Closed) => {}
            failure => self.fail_all(&failure.to_string()),
        }
    }

    /// Takes the next part of the queue, if it can be sent.
    pub(super) fn next_to_send(&self) -> NextToSend {
        let mut state = self.lock();
        if state.lost.is_some() {
            return NextToSend::End;
        }
        if let Some(message) = state.urgent.take() {
            return NextToSend::Send(vec![Queued::Message(message)]);
        }
        if state.queue.is_empty() || state.is_backpressured() {
            return NextToSend::Wait;
        }
        let count = state.queue.len().min(DRAIN_MAX);
        let labels = state.labels.take_unsent().map(|labels| Queued::Message(labels.into()));
        NextToSend::Send(labels.into_iter().chain(state.queue.drain(..count)).collect())
    }
}

/// Sends a part of the queue. Everything in it is recorded even if the link fails in the meantime, and is then sent
/// again over the next link.
struct QueueSender<'a> {
    client: &'a JobClient,
    link: &'a LinkSender,
    term: Term,
    /// The protocol of the link.
    protocol: u32,
    failure: Option<SendError>,
}

impl QueueSender<'_> {
    async fn send_all(&mut self, queue: Vec<Queued>) {
        let mut tasks: Vec<TaskSpec> = Vec::new();
        let mut bytes = 0;
        let mut released = Vec::new();
        for queued in queue {
            match queued {
                Queued::Task(spec) => {
                    self.send_released(&mut released).await;
                    bytes += spec.payload.len();
                    tasks.push(spec);
                    if tasks.len() >= SUBMIT_TASKS || bytes >= SUBMIT_BYTES {
                        self.send_tasks(&mut tasks).await;
                        bytes = 0;
                    }
                }
                Queued::Release(task) => {
                    self.send_tasks(&mut tasks).await;
                    bytes = 0;
                    released.push(task);
                }
                Queued::Scatter { index, placed } => {
                    self.send_released(&mut released).await;
                    self.send_tasks(&mut tasks).await;
                    bytes = 0;
                    let (holders, nbytes) = placed.await.unwrap_or_default().unwrap_or_default();
                    let values = vec![(index, nbytes, holders)];
                    self.send_logged(FromClient::Scattered { job: self.client.job, values }, index + 1).await;
                }
                Queued::Message(ClientMessage::Base(FromClient::Query { token, query }))
                    if !query.is_in_protocol(self.protocol) =>
                {
                    self.client.decline_query(token);
                }
                Queued::Message(message) => {
                    self.send_released(&mut released).await;
                    self.send_tasks(&mut tasks).await;
                    bytes = 0;
                    self.send(message).await;
                }
            }
        }
        self.send_released(&mut released).await;
        self.send_tasks(&mut tasks).await;
    }

    async fn send_tasks(&mut self, tasks: &mut Vec<TaskSpec>) {
        let Some(last) = tasks.last() else { return };
        let end = last.task.index + 1;
        let token = {
            let mut state = self.client.lock();
            let token = state.next_token();
            state.sent = end;
            state.submissions.insert(token, end);
            token
        };
        let (job, tasks) = (self.client.job, std::mem::take(tasks));
        self.send_logged(FromClient::Submit { job, token, kinds: Vec::new(), tasks }, end).await;
    }

    async fn send_released(&mut self, released: &mut Vec<TaskId>) {
        for tasks in std::mem::take(released).chunks(IDS_MAX) {
            self.send(FromClient::Release { tasks: tasks.to_vec() }.into()).await;
        }
    }

    /// Sends a message and appends it to the replay log. All tasks and scattered values below `end` then count as sent.
    async fn send_logged(&mut self, message: FromClient, end: u32) {
        let Some(frame) = self.encode(message.into()) else { return };
        self.client.lock().replay_log.push(frame.clone(), end);
        self.send_frame(frame).await;
    }

    async fn send(&mut self, message: ClientMessage) {
        if let Some(frame) = self.encode(message) {
            self.send_frame(frame).await;
        }
    }

    /// `None` after an error.
    fn encode(&mut self, message: ClientMessage) -> Option<Bytes> {
        frame_with(self.term, &message).map_err(|error| self.fail(error.into())).ok()
    }

    async fn send_frame(&mut self, frame: Bytes) {
        if self.failure.is_none()
            && let Err(error) = self.link.send(frame).await
        {
            self.fail(error.into());
        }
    }

    fn fail(&mut self, failure: SendError) {
        self.failure.get_or_insert(failure);
    }
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("a message cannot be encoded: {0}")]
    Encode(#[from] postcard::Error),
}
