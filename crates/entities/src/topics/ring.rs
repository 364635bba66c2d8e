//! The messages of one topic that a node's subscribers of one type have not read yet.
//!
//! The subscribers share one queue, and each has a position in it. So delivering a message costs the same however many
//! there are. The first subscriber that reads a message decodes it, and the others clone the value. The queue lasts from the
//! position of the slowest subscriber, who loses the oldest messages when it exceeds its bounds.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use slab::Slab;

use crate::codec;
use crate::error::EntityError;

/// The bounds of the queue, beyond which its oldest messages are dropped.
const QUEUE_MESSAGES_MAX: usize = 16_384;
const QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The bounds of the messages that a subscriber takes at a time, so that it rarely needs the shared lock.
const BATCH_MESSAGES_MAX: usize = 32;
const BATCH_BYTES_MAX: usize = 64 * 1024;

/// A [`Ring`] of any message type.
pub(super) trait AnyRing: Any + Send + Sync {
    /// Gives a message to all current readers.
    fn push(&self, payload: Bytes);
    fn has_readers(&self) -> bool;
}

pub(super) struct Ring<M>(Mutex<RingState<M>>);

struct RingState<M> {
    entries: VecDeque<Entry<M>>,
    /// The position of the first entry. Positions count all messages that were pushed.
    start: u64,
    /// The encoded size of the entries.
    bytes: usize,
    readers: usize,
    /// The readers that wait for the next message, which takes all of them out.
    waiting: Slab<Waker>,
}

struct Entry<M> {
    message: Arc<Published<M>>,
    /// The number of readers that have yet to take the message.
    unread: usize,
}

struct Published<M> {
    payload: Bytes,
    decoded: OnceLock<Result<M, String>>,
}

/// One subscriber's position in a ring.
pub(super) struct Reader<M> {
    ring: Arc<Ring<M>>,
    /// The position of the first message that is not in `batch` yet.
    position: u64,
    batch: VecDeque<Arc<Published<M>>>,
    /// The key of this reader's waker. It is valid only while `position` is the end of the ring.
    waker_key: Option<usize>,
}

impl<M> Ring<M> {
    pub(super) fn new() -> Arc<Ring<M>> {
        let state = RingState { entries: VecDeque::new(), start: 0, bytes: 0, readers: 0, waiting: Slab::new() };
        Arc::new(Ring(Mutex::new(state)))
    }

    /// A reader of the messages that are pushed from now on.
    pub(super) fn add_reader(self: Arc<Self>) -> Reader<M> {
        let position = {
            let mut state = self.0.lock();
            state.readers += 1;
            state.end()
        };
        Reader { ring: self, position, batch: VecDeque::new(), waker_key: None }
    }
}

impl<M: Send + Sync + 'static> AnyRing for Ring<M> {
    fn push(&self, payload: Bytes) {
        let mut state = self.0.lock();
        state.bytes += payload.len();
        let entry = Entry { message: Arc::new(Published { payload, decoded: OnceLock::new() }), unread: state.readers };
        state.entries.push_back(entry);
        state.trim();
        let waiting_count = state.waiting.len();
        let waiting = std::mem::replace(&mut state.waiting, Slab::with_capacity(waiting_count));
        drop(state);
        for (_, waker) in waiting {
            waker.wake();
        }
    }

    fn has_readers(&self) -> bool {
        self.0.lock().readers > 0
    }
}

impl<M> RingState<M> {
    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    /// The entries from this position on that are still there.
    fn entries_from(&mut self, position: u64) -> impl Iterator<Item = &mut Entry<M>> {
        self.entries.range_mut(position.saturating_sub(self.start) as usize..)
    }

    /// Drops the messages that all readers have taken, and those beyond the bounds.
    fn trim(&mut self) {
        while let Some(oldest) = self.entries.front()
            && (oldest.unread == 0 || self.entries.len() > QUEUE_MESSAGES_MAX || self.bytes > QUEUE_BYTES_MAX)
        {
            self.bytes -= oldest.message.payload.len();
            self.entries.pop_front();
            self.start += 1;
        }
    }
}

impl<M: DeserializeOwned + Clone> Reader<M> {
    /// The next message, or the number of messages that were dropped before it.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<M, EntityError>> {
        loop {
            if let Some(message) = self.batch.pop_front() {
                return Poll::Ready(message.into_value().map_err(EntityError::Message));
            }
            ready!(self.poll_batch(context))?;
        }
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Result<(), EntityError>> {
        let mut state = self.ring.0.lock();
        if self.position == state.end() {
            match self.waker_key {
                Some(key) => state.waiting[key].clone_from(context.waker()),
                None => self.waker_key = Some(state.waiting.insert(context.waker().clone())),
            }
            return Poll::Pending;
        }
        self.waker_key = None;
        if self.position < state.start {
            let dropped = state.start - self.position;
            self.position = state.start;
            return Poll::Ready(Err(EntityError::Lagged(dropped)));
        }
        let mut batch_bytes = 0;
        for entry in state.entries_from(self.position).take(BATCH_MESSAGES_MAX) {
            batch_bytes += entry.message.payload.len();
            if batch_bytes > BATCH_BYTES_MAX && !self.batch.is_empty() {
                break;
            }
            entry.unread -= 1;
            self.batch.push_back(Arc::clone(&entry.message));
        }
        self.position += self.batch.len() as u64;
        state.trim();
        Poll::Ready(Ok(()))
    }
}

impl<M> Drop for Reader<M> {
    fn drop(&mut self) {
        let mut state = self.ring.0.lock();
        if let Some(key) = self.waker_key
            && self.position == state.end()
        {
            state.waiting.remove(key);
        }
        state.readers -= 1;
        state.entries_from(self.position).for_each(|entry| entry.unread -= 1);
        state.trim();
    }
}

impl<M: DeserializeOwned + Clone> Published<M> {
    /// The last reader takes the value itself, so a single subscriber clones nothing.
    fn into_value(self: Arc<Self>) -> Result<M, String> {
        match Arc::try_unwrap(self) {
            Ok(Published { payload, decoded }) => decoded.into_inner().unwrap_or_else(|| codec::decode(&payload)),
            Err(shared) => shared.decoded.get_or_init(|| codec::decode(&shared.payload)).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push<M: serde::Serialize + Send + Sync + 'static>(ring: &Ring<M>, message: M) {
        ring.push(codec::encode(&message).unwrap());
    }

    fn poll<M: DeserializeOwned + Clone>(reader: &mut Reader<M>) -> Poll<Result<M, EntityError>> {
        reader.poll_next(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_message_stays_until_each_earlier_reader_has_taken_it_or_is_dropped() {
        let ring = Ring::<u32>::new();
        let (mut fast, slow) = (ring.clone().add_reader(), ring.clone().add_reader());
        push(&ring, 1);
        let mut late = ring.clone().add_reader();
        push(&ring, 2);
        assert_eq!(
            [poll(&mut fast), poll(&mut fast), poll(&mut late)],
            [1, 2, 2].map(|number| Poll::Ready(Ok(number)))
        );
        assert_eq!(ring.0.lock().entries.len(), 2);

        drop(slow);
        let state = ring.0.lock();
        assert_eq!((state.entries.len(), state.bytes), (0, 0));
    }

    #[test]
    fn large_messages_are_bounded_in_bytes_and_only_the_slow_reader_loses_any() {
        let ring = Ring::<String>::new();
        let (mut fast, mut slow) = (ring.clone().add_reader(), ring.clone().add_reader());
        let text = |digit: u32| digit.to_string().repeat(QUEUE_BYTES_MAX / 5 + 1);
        for digit in 0..6 {
            push(&ring, text(digit));
            assert!(poll(&mut fast) == Poll::Ready(Ok(text(digit))));
        }
        assert_eq!(poll(&mut slow), Poll::Ready(Err(EntityError::Lagged(2))));
        assert!(poll(&mut slow) == Poll::Ready(Ok(text(2))));
        assert!(slow.batch.is_empty());
    }

    #[test]
    fn a_reader_has_at_most_one_waker_and_takes_only_its_own_away() {
        let ring = Ring::<u32>::new();
        let (mut first, mut second) = (ring.clone().add_reader(), ring.clone().add_reader());
        assert!(poll(&mut first).is_pending() && poll(&mut first).is_pending());
        assert_eq!(ring.0.lock().waiting.len(), 1);

        // The second reader gets the key that the first had before the message.
        push(&ring, 1);
        assert!(poll(&mut second).is_ready() && poll(&mut second).is_pending());
        drop(first);
        assert_eq!(ring.0.lock().waiting.len(), 1);
        drop(second);
        assert!(ring.0.lock().waiting.is_empty());
    }
}
