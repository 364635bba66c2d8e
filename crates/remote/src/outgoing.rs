//! The send queue of a link. Items are batched into one buffer, which is sent as one frame. Items that are queued
//! during a write go into the next frame.

use std::ops::Range;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use starling_core::protocol::V11;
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
    /// The link's protocol, once it is open.
    protocol: Option<u32>,
    /// The items of protocol 11 in the buffer, while the link's protocol is unknown.
    v11_items: Vec<Range<usize>>,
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
        self.add(false, |state| encode(item, &mut state.buffer))
    }

    /// Queues an item of protocol 11, which a peer of an earlier protocol does not get.
    pub(crate) fn queue_v11<T: Serialize>(&self, item: &T) -> Result<(), Closed> {
        self.add(false, |state| match state.protocol {
            Some(V11..) => encode(item, &mut state.buffer),
            Some(_) => {}
            None => {
                let start = state.buffer.len();
                encode(item, &mut state.buffer);
                state.v11_items.push(start..state.buffer.len());
            }
        })
    }

    /// Sets the link's protocol before the first write, and removes the queued items that it lacks.
    pub(crate) fn set_protocol(&self, protocol: u32) {
        let mut state = self.lock();
        state.protocol = Some(protocol);
        let v11_items = std::mem::take(&mut state.v11_items);
        if protocol < V11 && !state.is_closed {
            let (mut buffer, mut start) = (Vec::new(), 0);
            for item in v11_items {
                buffer.extend_from_slice(&state.buffer[start..item.start]);
                start = item.end;
            }
            buffer.extend_from_slice(&state.buffer[start..]);
            state.buffer = buffer;
        }
    }

    /// The link's protocol, once it is open.
    pub(crate) fn protocol(&self) -> Option<u32> {
        self.lock().protocol
    }

    /// Queues a latency-sensitive item. If the link has capacity it is sent immediately, which saves a wake-up of the
    /// writing task.
    pub(crate) fn queue_now<T: Serialize>(&self, item: &T) -> Result<(), Closed> {
        self.add(true, |state| encode(item, &mut state.buffer))
    }

    fn add(&self, is_urgent: bool, encode: impl FnOnce(&mut SendQueueState)) -> Result<(), Closed> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(Closed);
        }
        let was_empty = state.buffer.is_empty();
        encode(&mut state);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_protocol_11_reach_only_peers_that_speak_it() {
        for (protocol, expected) in [(10, &[2, 4, 6][..]), (11, &[1, 2, 3, 4, 5, 6])] {
            let queue = SendQueue::new();
            for item in [1_u8, 3, 5] {
                if item == 5 {
                    queue.set_protocol(protocol);
                }
                queue.queue_v11(&item).unwrap();
                queue.queue(&(item + 1)).unwrap();
            }
            assert_eq!(queue.lock().buffer, expected);
        }
    }
}
