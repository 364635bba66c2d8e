//! A mutex guard that defers wake-ups until the lock is released. Waking a task may run arbitrary code, which may drop
//! futures of the same client, and dropping a future acquires the lock again.

use std::ops::{Deref, DerefMut};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// Notifications that are sent when this value is dropped.
#[derive(Default)]
pub(crate) struct Notifications {
    /// Waiters that need a wake-up but no value.
    waiters: Vec<oneshot::Sender<()>>,
    callbacks: Vec<Box<dyn FnOnce() + Send>>,
}

impl Notifications {
    /// Wakes these tasks later.
    pub(crate) fn wake(&mut self, waiters: impl IntoIterator<Item = oneshot::Sender<()>>) {
        self.waiters.extend(waiters);
    }

    /// Sends an answer later.
    pub(crate) fn answer<T: Send + 'static>(&mut self, waiter: oneshot::Sender<T>, answer: T) {
        // An error means that the receiver was dropped.
        self.run_later(move || drop(waiter.send(answer)));
    }

    /// Drops a value later.
    pub(crate) fn drop_later(&mut self, value: impl Send + 'static) {
        self.run_later(move || drop(value));
    }

    /// Runs some work later.
    pub(crate) fn run_later(&mut self, work: impl FnOnce() + Send + 'static) {
        self.callbacks.push(Box::new(work));
    }
}

impl Drop for Notifications {
    fn drop(&mut self) {
        for waiter in self.waiters.drain(..) {
            // An error means that the receiver was dropped.
            let _ = waiter.send(());
        }
        self.callbacks.drain(..).for_each(|work| work());
    }
}

/// A state that collects notifications while it is locked.
pub(crate) trait Notifies {
    /// The notifications to send once the lock is free.
    fn notifications(&mut self) -> &mut Notifications;
}

/// The locked state.
pub(crate) struct Locked<'a, S: Notifies> {
    // The fields are dropped in this order: first the lock, then the notifications.
    state: MutexGuard<'a, S>,
    notifications: Notifications,
}

impl<'a, S: Notifies> Locked<'a, S> {
    pub(crate) fn new(state: &'a Mutex<S>) -> Locked<'a, S> {
        Locked { state: state.lock(), notifications: Notifications::default() }
    }
}

impl<S: Notifies> Drop for Locked<'_, S> {
    fn drop(&mut self) {
        std::mem::swap(&mut self.notifications, self.state.notifications());
    }
}

impl<S: Notifies> Deref for Locked<'_, S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: Notifies> DerefMut for Locked<'_, S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.state
    }
}
