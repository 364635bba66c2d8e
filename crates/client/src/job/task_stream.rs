//! The task stream: starts and stops recording at the scheduler, and fetches pages of task records.

use std::sync::atomic::{AtomicUsize, Ordering};

use starling_core::protocol::{ClientMessage, ClientReply};
use starling_core::task_stream::StreamPage;
use starling_core::wire::{FromClient, ToClient};
use starling_runtime::task::ClientError;
use tokio::sync::oneshot;

use super::requests::{base_reply, unexpected_reply};
use super::writer::Queued;
use super::{JobClient, PendingRequest};

/// The number of this client's recordings. The scheduler records as long as there is one.
#[derive(Default)]
pub(crate) struct Recordings(AtomicUsize);

/// A pending request for a page of task records.
pub(crate) struct PendingPage {
    token: u64,
    answer: oneshot::Receiver<ClientReply>,
}

impl JobClient {
    /// Requests the task records from number `since` onwards. The request is queued after the submitted tasks. Does not
    /// wait.
    pub(crate) fn request_task_stream(&self, since: u64) -> Result<PendingPage, ClientError> {
        let (answer, reply_rx) = oneshot::channel();
        let mut state = self.lock();
        state.check_not_lost()?;
        let token = state.next_token();
        let message = ClientMessage::from(FromClient::TaskStream { token, since });
        state.pending_requests.insert(token, PendingRequest { message: message.clone(), answer });
        state.queue.push_back(Queued::Message(message));
        drop(state);
        self.queued.notify_one();
        Ok(PendingPage { token, answer: reply_rx })
    }

    pub(crate) async fn task_stream_page(&self, page: PendingPage) -> Result<StreamPage, ClientError> {
        match base_reply(page.answer.await.map_err(|_| self.scheduler_lost())?)? {
            ToClient::TaskStream { page, .. } => Ok(*page),
            _ => Err(unexpected_reply()),
        }
    }

    /// Unregisters an abandoned page request.
    pub(crate) fn cancel_page_request(&self, page: &PendingPage) {
        let pending = self.lock().pending_requests.remove(&page.token);
        // Dropped outside the lock, because dropping the request may wake a task.
        drop(pending);
    }

    pub(crate) fn begin_recording(&self) {
        self.slots().get_or_init(Recordings::default).0.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends a recording. With the last one, the scheduler stops recording for this client.
    pub(crate) fn end_recording(&self) {
        if self.slots().get_or_init(Recordings::default).0.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.queue_messages([FromClient::EndTaskStream]);
        }
    }
}
