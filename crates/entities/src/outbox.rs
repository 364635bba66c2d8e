//! The queue of items for one connection. Items that are queued together share a frame.

use std::collections::VecDeque;
use std::pin::Pin;

use bytes::Bytes;
use futures::{Sink, SinkExt};
use parking_lot::Mutex;
use serde::Serialize;
use starling_core::protocol::V15;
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
    frames: VecDeque<Frame>,
    bytes: usize,
    /// The connection's protocol, once it is known.
    protocol: Option<u32>,
    is_closed: bool,
}

struct Frame {
    bytes: Vec<u8>,
    /// True if the frame has an item that only protocol 15 knows, and was queued before the protocol was known.
    is_optional: bool,
}

impl OutboxState {
    /// Returns false if the item cannot be encoded.
    fn append<T: Serialize>(&mut self, item: &T, is_optional: bool) -> bool {
        let has_room = |frame: &mut Frame| frame.is_optional == is_optional && frame.bytes.len() < FRAME_BYTES;
        let mut frame = self.frames.pop_back_if(has_room).unwrap_or(Frame { bytes: Vec::new(), is_optional });
        let start = frame.bytes.len();
        let is_encoded = postcard::to_io(item, &mut frame.bytes).is_ok();
        self.bytes += frame.bytes.len() - start;
        self.frames.push_back(frame);
        is_encoded
    }
}

impl Outbox {
    pub(crate) fn push<T: Serialize>(&self, item: &T) {
        self.push_after(None, item);
    }

    /// Queues an item, directly behind a `prefix` that is left out for a node before protocol 15.
    pub(crate) fn push_after<T: Serialize>(&self, prefix: Option<&T>, item: &T) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        let was_empty = state.frames.is_empty();
        let protocol = state.protocol;
        let prefix = prefix.filter(|_| protocol.is_none_or(|protocol| protocol >= V15));
        let is_encoded =
            prefix.is_none_or(|prefix| state.append(prefix, protocol.is_none())) && state.append(item, false);
        let must_close = !is_encoded || state.bytes > BACKLOG_BYTES_MAX;
        drop(state);
        if must_close {
            self.close();
        } else if was_empty {
            self.wake.notify_one();
        }
    }

    /// Notes the connection's protocol. An outbox that gets prefixes needs this before [`serve`](Outbox::serve).
    pub(crate) fn set_protocol(&self, protocol: u32) {
        let mut state = self.state.lock();
        state.protocol = Some(protocol);
        state.frames.retain(|frame| !frame.is_optional || protocol >= V15);
        state.bytes = state.frames.iter().map(|frame| frame.bytes.len()).sum();
    }

    pub(crate) fn close(&self) {
        *self.state.lock() = OutboxState { is_closed: true, ..OutboxState::default() };
        self.wake.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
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
                    state.bytes -= frame.bytes.len();
                    return Some(frame.bytes.into());
                }
                if state.is_closed {
                    return None;
                }
            }
            self.wake.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use starling_core::protocol::V14;

    use super::*;

    #[test]
    fn prefixes_reach_only_a_node_of_protocol_15() {
        for (protocol, expected) in [(V14, vec![2, 4]), (V15, vec![1, 2, 3, 4])] {
            let outbox = Outbox::default();
            outbox.push_after(Some(&1_u8), &2);
            outbox.set_protocol(protocol);
            outbox.push_after(Some(&3_u8), &4);
            let frames: Vec<Bytes> = std::iter::from_fn(|| outbox.next_frame().now_or_never().flatten()).collect();
            assert_eq!((frames.concat(), outbox.backlog()), (expected, 0));
        }
    }
}
