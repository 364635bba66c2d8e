//! The queue of items for one connection. Items that are queued together share a frame.

use std::collections::VecDeque;
use std::pin::Pin;

use bytes::Bytes;
use futures::{Sink, SinkExt};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;

/// The size above which the next item starts another frame.
const FRAME_BYTES: usize = 64 * 1024;
/// The backlog at which the outbox closes. Routers then resend their calls on a new connection.
const BACKLOG_BYTES_MAX: usize = 512 * 1024 * 1024;

/// A queue that never waits. Once it is closed, it discards all items.
#[derive(Default)]
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    wake: Notify,
}

#[derive(Default)]
struct OutboxState {
    frames: VecDeque<Vec<u8>>,
    bytes: usize,
    is_connected: bool,
    is_closed: bool,
}

impl OutboxState {
    /// Returns false if the item cannot be encoded.
    fn append<T: Serialize>(&mut self, item: &T) -> bool {
        let mut frame = self.frames.pop_back_if(|frame| frame.len() < FRAME_BYTES).unwrap_or_default();
        let start = frame.len();
        let is_encoded = postcard::to_io(item, &mut frame).is_ok();
        self.bytes += frame.len() - start;
        self.frames.push_back(frame);
        is_encoded
    }
}

impl Outbox {
    pub(crate) fn push<T: Serialize>(&self, item: &T) {
        self.push_after(None, item);
    }

    /// Queues an item, directly behind `prefix` if there is one.
    pub(crate) fn push_after<T: Serialize>(&self, prefix: Option<&T>, item: &T) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        let was_empty = state.frames.is_empty();
        let is_encoded = prefix.is_none_or(|prefix| state.append(prefix)) && state.append(item);
        let must_close = !is_encoded || state.bytes > BACKLOG_BYTES_MAX;
        drop(state);
        if must_close {
            self.close();
        } else if was_empty {
            self.wake.notify_one();
        }
    }

    pub(crate) fn close(&self) {
        *self.state.lock() = OutboxState { is_closed: true, ..OutboxState::default() };
        self.wake.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns whether a connection takes its frames.
    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().is_connected
    }

    /// The number of queued bytes.
    pub(crate) fn backlog(&self) -> usize {
        self.state.lock().bytes
    }

    /// Sends the frames while `receive` runs. Closes the outbox and returns once either has ended.
    pub(crate) async fn serve(
        &self,
        mut sink: Pin<Box<dyn Sink<Bytes, Error = ()> + Send>>,
        receive: impl Future<Output = Option<()>>,
    ) {
        self.state.lock().is_connected = true;
        let send = async {
            while let Some(frame) = self.next_frame().await
                && sink.send(frame).await.is_ok()
            {}
        };
        tokio::select! {
            biased;
            _ = receive => {}
            () = send => {}
        }
        self.close();
    }

    async fn next_frame(&self) -> Option<Bytes> {
        loop {
            {
                let mut state = self.state.lock();
                if let Some(frame) = state.frames.pop_front() {
                    state.bytes -= frame.len();
                    return Some(frame.into());
                }
                if state.is_closed {
                    return None;
                }
            }
            self.wake.notified().await;
        }
    }
}
