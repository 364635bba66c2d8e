//! A batching inbox for an actor: one wake-up delivers many events.
//!
//! A cross-thread wake-up costs tens of microseconds, an event a fraction of one. Producers therefore append to a
//! shared vector, only the producer that finds it empty wakes the actor, and the actor drains all events at once. A
//! producer that reads from a peer waits while the inbox is full, which applies backpressure to the peer's stream.
//! Replies to the actor's own requests (such as task completions) never wait, since the actor already bounds their
//! number.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The sending side of an inbox. Clones send to the same actor.
pub struct Inbox<T> {
    shared: Arc<InboxShared<T>>,
}

struct InboxShared<T> {
    /// The events that the actor has not taken; `None` once the inbox is closed.
    pending: Mutex<Option<Vec<T>>>,
    /// Notified when the actor has taken the events.
    drained: Notify,
    /// The number of events at which [`Inbox::extend_when_free`] waits.
    capacity: usize,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl<T> Inbox<T> {
    /// An inbox that is full at `capacity` events and calls `wake` when an event comes into the empty inbox.
    pub fn new(capacity: usize, wake: impl Fn() + Send + Sync + 'static) -> Inbox<T> {
        let shared = InboxShared {
            pending: Mutex::new(Some(Vec::new())),
            drained: Notify::new(),
            capacity,
            wake: Box::new(wake),
        };
        Inbox { shared: Arc::new(shared) }
    }

    /// Adds an event, even to a full inbox. Only for events whose number the actor's own requests bound.
    pub fn push(&self, event: T) {
        self.extend([event]);
    }

    /// Adds events, even to a full inbox. Only for events whose number the actor's own requests bound.
    pub fn extend(&self, events: impl IntoIterator<Item = T>) {
        let mut lock = self.lock();
        // The actor has stopped, so the events are dropped.
        let Some(pending) = lock.as_mut() else { return };
        let was_empty = pending.is_empty();
        pending.extend(events);
        let is_empty = pending.is_empty();
        drop(lock);
        if was_empty && !is_empty {
            (self.shared.wake)();
        }
    }

    /// Waits until the inbox is not full, then adds events.
    pub async fn extend_when_free(&self, events: impl IntoIterator<Item = T>) {
        loop {
            let drained = self.shared.drained.notified();
            if self.lock().as_ref().is_none_or(|pending| pending.len() < self.shared.capacity) {
                break;
            }
            drained.await;
        }
        self.extend(events);
    }

    /// Drains all events in order, by swapping them with the vector `empty`, whose allocation is reused.
    pub fn take(&self, empty: &mut Vec<T>) {
        debug_assert!(empty.is_empty(), "the vector given in exchange must be empty");
        if let Some(pending) = self.lock().as_mut() {
            std::mem::swap(pending, empty);
        }
        self.shared.drained.notify_waiters();
    }

    /// Drops the pending events and all later ones. Called when the actor has stopped.
    pub fn close(&self) {
        let pending = self.lock().take();
        self.shared.drained.notify_waiters();
        // Dropped outside of the lock, since dropping an event may wake a task that waits for its answer.
        drop(pending);
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Option<Vec<T>>> {
        self.shared.pending.lock()
    }
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Inbox<T> {
        Inbox { shared: Arc::clone(&self.shared) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn one_wake_for_many_events_and_a_full_inbox_waits() {
        let wakes = Arc::new(AtomicUsize::new(0));
        let inbox = Inbox::new(2, {
            let wakes = wakes.clone();
            move || {
                wakes.fetch_add(1, Ordering::SeqCst);
            }
        });
        inbox.extend([1, 2]);
        inbox.push(3);
        assert_eq!(wakes.load(Ordering::SeqCst), 1);

        let waiting = tokio::spawn({
            let inbox = inbox.clone();
            async move { inbox.extend_when_free([4]).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        let mut events = Vec::new();
        inbox.take(&mut events);
        assert_eq!(events, [1, 2, 3]);
        waiting.await.unwrap();
        events.clear();
        inbox.take(&mut events);
        assert_eq!((events, wakes.load(Ordering::SeqCst)), (vec![4], 2));
    }
}
