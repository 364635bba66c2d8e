//! The send queue of a link. Items are batched into one buffer, which is sent as one frame. Items that are queued
//! during a write go into the next frame.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use starling_runtime::mesh::LinkSender;
use tokio::sync::Notify;

/// The number of queued bytes above which asynchronous senders wait (backpressure).
const BACKPRESSURE_BYTES: usize = 8 * 1024 * 1024;
/// The number of queued bytes above which the link is closed, since the receiver does not read. The sender's requests
/// limit the size of answers.
const BUFFER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The writing side of a link.
pub(crate) struct SendQueue {
    state: Mutex<SendQueueState>,
    /// Wakes the writing task: there are items in the buffer, or the queue is closed.
    has_items: Notify,
    /// Wakes senders that wait for capacity.
    drained: Notify,
}

#[derive(Default)]
struct SendQueueState {
    buffer: Vec<u8>,
    /// The link, once it is open.
    link: Option<LinkSender>,
    /// True if the writing task holds a frame that is not on the link yet.
    is_writing: bool,
    is_closed: bool,
}

/// The queue is closed. Nothing more reaches the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closed;

impl SendQueue {
    pub(crate) fn new() -> SendQueue {
        SendQueue { state: Mutex::default(), has_items: Notify::new(), drained: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, SendQueueState> {
        self.state.lock()
    }

    /// Queues an item. The writing task sends it soon.
    pub(crate) fn queue<T: Serialize>(&self, item: &T) -> Result<(), Closed> {
        self.add(false, item)
    }

    /// Queues a latency-sensitive item. If the link has capacity it is sent immediately, which saves a wake-up of the
    /// writing task.
    pub(crate) fn queue_now<T: Serialize>(&self, item: &T) -> Result<(), Closed> {
        self.add(true, item)
    }

    fn add<T: Serialize>(&self, is_urgent: bool, item: &T) -> Result<(), Closed> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(Closed);
        }
        let was_empty = state.buffer.is_empty();
        encode(item, &mut state.buffer);
        if state.buffer.len() > BUFFER_BYTES_MAX {
            drop(state);
            self.close();
            return Err(Closed);
        }
        if is_urgent && !state.is_writing {
            let SendQueueState { buffer, link: Some(link), .. } = &mut *state else { return Ok(()) };
            let frame = Bytes::from(std::mem::take(buffer));
            match link.try_send(frame.clone()) {
                Ok(()) => return Ok(()),
                // The link is full, so the writing task sends the frame later.
                Err(_) => *buffer = frame.into(),
            }
        }
        drop(state);
        if was_empty || is_urgent {
            self.has_items.notify_one();
        }
        Ok(())
    }

    /// Returns whether asynchronous senders should wait.
    pub(crate) fn is_full(&self) -> bool {
        self.lock().buffer.len() > BACKPRESSURE_BYTES
    }

    /// Returns whether all items are on the link, or never will be.
    pub(crate) fn is_flushed(&self) -> bool {
        let state = self.lock();
        state.is_closed || state.buffer.is_empty() && !state.is_writing
    }

    /// Waits until the queue has capacity or is closed.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let drained = self.drained.notified();
            {
                let state = self.lock();
                if state.is_closed || state.buffer.len() <= BACKPRESSURE_BYTES {
                    return;
                }
            }
            drained.await;
        }
    }

    /// Sends the queued items until one of the sides closes the link.
    pub(crate) async fn write(&self, link: LinkSender) {
        self.lock().link = Some(link.clone());
        loop {
            let frame = {
                let mut state = self.lock();
                if state.is_closed {
                    return;
                }
                state.is_writing = !state.buffer.is_empty();
                std::mem::take(&mut state.buffer)
            };
            if frame.is_empty() {
                tokio::select! {
                    () = self.has_items.notified() => {}
                    () = link.closed() => return self.close(),
                }
                continue;
            }
            let sent = link.send(Bytes::from(frame)).await;
            self.lock().is_writing = false;
            self.drained.notify_waiters();
            if sent.is_err() {
                return self.close();
            }
        }
    }

    /// Closes the queue and drops its items.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.link = None;
        state.buffer = Vec::new();
        drop(state);
        self.has_items.notify_one();
        self.drained.notify_waiters();
    }
}

/// Appends an encoded item. Items consist of numbers, bytes and text, so encoding cannot fail.
fn encode<T: Serialize>(item: &T, buffer: &mut Vec<u8>) {
    match postcard::to_extend(item, std::mem::take(buffer)) {
        Ok(extended) => *buffer = extended,
        Err(error) => unreachable!("a message to another node cannot be encoded: {error}"),
    }
}
