//! The send queue of a link. Items are batched into one buffer, which is sent as one frame. Items that are queued
//! during a write go into the next frame.
//!
//! A large payload is not copied into the buffer. It ends its frame, which the link gets in two parts.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use starling_runtime::mesh::LinkSender;
use tokio::sync::Notify;

use crate::flow::large_buffers::{LARGE_BYTES, note_buffer};

/// The number of queued bytes above which asynchronous senders wait (backpressure).
const BACKPRESSURE_BYTES: usize = 8 * 1024 * 1024;
/// The number of queued bytes above which the link is closed, since the receiver does not read. The sender's requests
/// limit the size of answers.
const BUFFER_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The size of an item without its payload, at most.
const ITEM_BYTES: usize = 32;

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
    /// The frames that end in a large payload. They precede `buffer`.
    frames: VecDeque<Frame>,
    /// The total size of `frames`.
    frames_bytes: usize,
    buffer: Vec<u8>,
    /// The link, once it is open.
    link: Option<LinkSender>,
    /// True if the writing task holds a frame that is not on the link yet.
    is_writing: bool,
    is_closed: bool,
}

/// Encoded items, of which the last may have its payload apart.
struct Frame {
    items: Bytes,
    payload: Bytes,
}

/// When an item is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// See [`SendQueue::queue`].
    Soon,
    /// See [`SendQueue::queue_now`].
    Now,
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
        self.add(Urgency::Soon, |state| encode(item, &mut state.buffer))
    }

    /// Queues a latency-sensitive item. If the link has capacity it is sent immediately, which saves a wake-up of the
    /// writing task. That is faster even on a busy link, whose own writer combines frames.
    pub(crate) fn queue_now<T: Serialize>(&self, item: &T) -> Result<(), Closed> {
        self.add(Urgency::Now, |state| encode(item, &mut state.buffer))
    }

    /// Queues an item whose last field is a payload. That field must be empty, and `payload` takes its place. A large one
    /// is taken out of its vector.
    pub(crate) fn queue_with_payload<T: Serialize>(
        &self,
        urgency: Urgency,
        item: &T,
        payload: &mut Vec<u8>,
    ) -> Result<(), Closed> {
        note_buffer(payload.len());
        self.add(urgency, |state| state.push_with_payload(item, payload))
    }

    fn add(&self, urgency: Urgency, push: impl FnOnce(&mut SendQueueState)) -> Result<(), Closed> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(Closed);
        }
        let bytes_before = state.queued_bytes();
        // Only the writing task wakes the senders that wait for capacity.
        let may_bypass_task = !state.is_writing && bytes_before <= BACKPRESSURE_BYTES;
        push(&mut state);
        if state.queued_bytes() > BUFFER_BYTES_MAX {
            drop(state);
            self.close();
            return Err(Closed);
        }
        if urgency == Urgency::Now && may_bypass_task && state.try_flush() {
            return Ok(());
        }
        drop(state);
        if bytes_before == 0 || urgency == Urgency::Now {
            self.has_items.notify_one();
        }
        Ok(())
    }

    /// Returns whether asynchronous senders should wait.
    pub(crate) fn is_full(&self) -> bool {
        self.lock().queued_bytes() > BACKPRESSURE_BYTES
    }

    /// Returns whether all items are on the link, or never will be.
    pub(crate) fn is_flushed(&self) -> bool {
        let state = self.lock();
        state.is_closed || state.queued_bytes() == 0 && !state.is_writing
    }

    /// Waits until the queue has capacity or is closed.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let drained = self.drained.notified();
            {
                let state = self.lock();
                if state.is_closed || state.queued_bytes() <= BACKPRESSURE_BYTES {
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
                state.is_writing = state.queued_bytes() > 0;
                state.take_frame()
            };
            let Some(Frame { items, payload }) = frame else {
                tokio::select! {
                    () = self.has_items.notified() => {}
                    () = link.closed() => return self.close(),
                }
                continue;
            };
            let sent = link.send_parts(items, payload).await;
            self.lock().is_writing = false;
            self.drained.notify_waiters();
            if sent.is_err() {
                return self.close();
            }
        }
    }

    /// Closes the queue and drops its items.
    pub(crate) fn close(&self) {
        *self.lock() = SendQueueState { is_closed: true, ..SendQueueState::default() };
        self.has_items.notify_one();
        self.drained.notify_waiters();
    }
}

impl SendQueueState {
    fn queued_bytes(&self) -> usize {
        self.frames_bytes + self.buffer.len()
    }

    fn push_with_payload<T: Serialize>(&mut self, item: &T, payload: &mut Vec<u8>) {
        self.buffer.reserve(ITEM_BYTES + if payload.len() <= LARGE_BYTES { payload.len() } else { 0 });
        encode(item, &mut self.buffer);
        // Postcard writes bytes as their length and their content, so the item ends in a length of 0.
        let empty_length = self.buffer.pop();
        debug_assert_eq!(empty_length, Some(0));
        encode(&payload.len(), &mut self.buffer);
        if payload.len() <= LARGE_BYTES {
            self.buffer.extend_from_slice(payload);
        } else {
            self.frames_bytes += self.buffer.len() + payload.len();
            let (items, payload) = (std::mem::take(&mut self.buffer).into(), std::mem::take(payload).into());
            self.frames.push_back(Frame { items, payload });
        }
    }

    fn take_frame(&mut self) -> Option<Frame> {
        if let Some(frame) = self.frames.pop_front() {
            self.frames_bytes -= frame.items.len() + frame.payload.len();
            return Some(frame);
        }
        (!self.buffer.is_empty())
            .then(|| Frame { items: std::mem::take(&mut self.buffer).into(), payload: Bytes::new() })
    }

    /// Puts a frame back that [`take_frame`](SendQueueState::take_frame) has just returned.
    fn put_back(&mut self, frame: Frame) {
        if frame.payload.is_empty() {
            self.buffer = frame.items.into();
        } else {
            self.frames_bytes += frame.items.len() + frame.payload.len();
            self.frames.push_front(frame);
        }
    }

    /// Puts as many frames on the link as it takes without waiting. Returns whether none is left.
    fn try_flush(&mut self) -> bool {
        while let Some(frame) = self.take_frame() {
            let send = |link: &LinkSender| link.try_send_parts(frame.items.clone(), frame.payload.clone()).is_ok();
            if !self.link.as_ref().is_some_and(send) {
                self.put_back(frame);
                return false;
            }
        }
        true
    }
}

/// Appends an encoded item. Items consist of numbers, bytes and text, so encoding cannot fail.
fn encode<T: Serialize>(item: &T, buffer: &mut Vec<u8>) {
    match postcard::to_extend(item, std::mem::take(buffer)) {
        Ok(extended) => *buffer = extended,
        Err(error) => unreachable!("a message to another node cannot be encoded: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::wire::{ToHost, ToSender};

    fn take_all(queue: &SendQueue) -> Vec<Frame> {
        std::iter::from_fn(|| queue.lock().take_frame()).collect()
    }

    #[test]
    fn an_item_has_the_same_bytes_whether_its_payload_is_moved_or_copied() {
        let (queue, mut expected) = (SendQueue::new(), Vec::new());
        for size in [0, 127, 128, LARGE_BYTES, LARGE_BYTES + 1, 3_000_000, 1] {
            let payload = vec![size as u8; size];
            let tell = |payload| ToHost::Tell { target: 1, message: 2, payload };
            let ask = |payload| ToHost::Ask { target: 1, message: 2, ask: 300, payload };
            let reply = |payload| ToSender::Reply { ask: 300, payload };
            queue.queue_with_payload(Urgency::Soon, &tell(&[]), &mut payload.clone()).unwrap();
            queue.queue_with_payload(Urgency::Now, &ask(&[]), &mut payload.clone()).unwrap();
            queue.queue_with_payload(Urgency::Now, &reply(&[]), &mut payload.clone()).unwrap();
            encode(&(tell(&payload), ask(&payload), reply(&payload)), &mut expected);
        }
        assert_eq!(queue.lock().queued_bytes(), expected.len());

        let parts: Vec<Bytes> = take_all(&queue).into_iter().flat_map(|frame| [frame.items, frame.payload]).collect();
        assert!(parts.concat() == expected);
        assert!(queue.is_flushed());
    }

    #[test]
    fn a_large_payload_is_not_copied_and_counts_towards_the_backpressure() {
        let (queue, mut payload) = (SendQueue::new(), vec![7; BACKPRESSURE_BYTES]);
        let address = payload.as_ptr();
        queue.queue_with_payload(Urgency::Now, &ToSender::Reply { ask: 0, payload: &[] }, &mut payload).unwrap();

        assert!(queue.is_full() && !queue.is_flushed());
        assert_eq!(take_all(&queue)[0].payload.as_ptr(), address);
    }
}
