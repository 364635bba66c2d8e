//! The send queue of a control link. Messages are batched into frames, each prefixed with the term.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use starling_core::ids::Term;
use starling_runtime::mesh::LinkSender;
use starling_runtime::message::append;
use tokio::sync::Notify;

use crate::background::spawn;

/// The target size of a frame in bytes, unless one message is larger. It is small enough for a frame to be decoded
/// while it is still in the CPU cache.
const FRAME_BYTES: usize = 64 * 1024;

/// The typical size of a message in bytes.
const MESSAGE_BYTES: usize = 64;

/// The number of unread messages at which the link is closed.
const OUTBOX_MESSAGES_MAX: usize = 4_000_000;

/// The messages queued for a peer. Messages that are added during a write go into the next frame.
pub struct Outbox<M> {
    shared: Arc<OutboxShared<M>>,
}

struct OutboxShared<M> {
    state: Mutex<OutboxState<M>>,
    changed: Notify,
}

struct OutboxState<M> {
    pending: Vec<M>,
    open: bool,
}

/// The error of sending to a peer that is gone, or that does not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer is gone, or does not read what it is sent")]
pub struct OutboxClosed;

impl<M: Serialize + Send + 'static> Default for Outbox<M> {
    fn default() -> Outbox<M> {
        Outbox::new()
    }
}

impl<M: Serialize + Send + 'static> Outbox<M> {
    /// Creates an outbox, which buffers messages until it is started.
    pub fn new() -> Outbox<M> {
        let state = OutboxState { pending: Vec::new(), open: true };
        Outbox { shared: Arc::new(OutboxShared { state: Mutex::new(state), changed: Notify::new() }) }
    }

    /// Writes the messages to `link` until the outbox is closed. Runs as a task on the current tokio runtime.
    pub fn start(&self, link: LinkSender, term: Term) {
        let shared = Arc::clone(&self.shared);
        spawn(async move {
            if let Err(error) = write(&shared, &link, term).await {
                tracing::debug!(%error, "an outbox ends");
            }
            shared.close();
        });
    }

    /// Adds messages. If the peer has left too many unread, this closes the outbox and fails.
    pub fn send(&self, messages: impl IntoIterator<Item = M>) -> Result<(), OutboxClosed> {
        let mut state = self.shared.lock();
        if !state.open {
            return Err(OutboxClosed);
        }
        let was_empty = state.pending.is_empty();
        state.pending.extend(messages);
        let is_over_limit = state.pending.len() > OUTBOX_MESSAGES_MAX;
        drop(state);
        if is_over_limit {
            tracing::warn!("closing the link to a peer that is not reading its messages");
            self.shared.close();
            return Err(OutboxClosed);
        }
        if was_empty {
            self.shared.changed.notify_one();
        }
        Ok(())
    }

    /// Closes the outbox, and drops the messages that were not sent.
    pub fn close(&self) {
        self.shared.close();
    }
}

impl<M> Clone for Outbox<M> {
    fn clone(&self) -> Outbox<M> {
        Outbox { shared: Arc::clone(&self.shared) }
    }
}

impl<M> OutboxShared<M> {
    fn lock(&self) -> MutexGuard<'_, OutboxState<M>> {
        self.state.lock()
    }

    fn close(&self) {
        let mut state = self.lock();
        state.open = false;
        state.pending = Vec::new();
        drop(state);
        self.changed.notify_one();
    }
}

#[derive(Debug, thiserror::Error)]
enum OutboxWriteError {
    #[error("the link is closed")]
    Closed,
    #[error("a message cannot be encoded: {0}")]
    Encode(#[from] postcard::Error),
}

async fn write<M: Serialize>(shared: &OutboxShared<M>, link: &LinkSender, term: Term) -> Result<(), OutboxWriteError> {
    let mut batch = Vec::new();
    loop {
        {
            let mut state = shared.lock();
            if !state.open {
                return Ok(());
            }
            std::mem::swap(&mut state.pending, &mut batch);
        }
        if batch.is_empty() {
            shared.changed.notified().await;
            continue;
        }
        let mut frame = new_frame(term, FRAME_BYTES.min(batch.len() * MESSAGE_BYTES))?;
        let empty_len = frame.len();
        for message in batch.drain(..) {
            append(&message, &mut frame)?;
            if frame.len() >= FRAME_BYTES {
                let full = std::mem::replace(&mut frame, new_frame(term, FRAME_BYTES)?);
                link.send(full.into()).await.map_err(|_| OutboxWriteError::Closed)?;
            }
        }
        if frame.len() > empty_len {
            link.send(frame.into()).await.map_err(|_| OutboxWriteError::Closed)?;
        }
    }
}

/// Creates a frame buffer that starts with the term.
fn new_frame(term: Term, capacity: usize) -> Result<Vec<u8>, postcard::Error> {
    let mut frame = Vec::with_capacity(capacity);
    append(&term, &mut frame).map(|()| frame)
}

/// Encodes a message of this term as a frame of its own.
pub fn frame_with<M: Serialize>(term: Term, message: &M) -> Result<Bytes, postcard::Error> {
    let mut frame = new_frame(term, MESSAGE_BYTES)?;
    append(message, &mut frame).map(|()| frame.into())
}
