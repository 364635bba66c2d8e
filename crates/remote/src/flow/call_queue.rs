//! The calls of a node that wait to be sent to one actor, in the order in which they began.
//!
//! Each call waits in its own future, and nobody may be polling that. So the queue is probed at intervals: a call that
//! ignores a wake-up for a whole interval no longer blocks later calls, until it is polled again.

use std::collections::{BTreeMap, HashMap};
use std::task::Waker;

use tokio::task::{Id as TaskId, try_id};

/// The position of a call in the order of sending.
pub(super) type Ticket = u64;

/// A task, or `None` for all code outside of tasks.
pub(super) type Sender = Option<TaskId>;

/// The number of senders without a waiting call that a queue remembers in any case.
const SERVED_SENDERS_MIN: usize = 4_096;

/// The waiting calls. Each has a future, which bounds their number.
#[derive(Default)]
pub(super) struct CallQueue {
    calls: BTreeMap<Ticket, WaitingCall>,
    /// The number of waiting calls of each sender. One with 0 has had its turn, and its next calls need not queue.
    /// Otherwise tasks that send in loops would never let the queue end, and would pay a context switch for each message.
    counts: HashMap<Sender, usize>,
    /// The calls before this ticket are not being polled.
    first_polled: Ticket,
    /// True once a call has waited for the next holder of the name.
    pub(super) is_rerouting: bool,
    /// True while the first call waits for capacity.
    pub(super) is_window_full: bool,
}

struct WaitingCall {
    sender: Sender,
    waker: Waker,
    liveness: Liveness,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Liveness {
    /// The call has come after the last probe.
    New,
    /// The last probe has woken the call, which was not polled since.
    Probed,
    Polled,
}

impl CallQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Adds a call of the current task, or notes that it was polled.
    pub(super) fn register(&mut self, ticket: Ticket, waker: &Waker) {
        self.resume_from(ticket);
        if let Some(call) = self.calls.get_mut(&ticket) {
            call.waker.clone_from(waker);
            if call.liveness == Liveness::Probed {
                call.liveness = Liveness::Polled;
            }
            return;
        }
        if self.counts.len() > SERVED_SENDERS_MIN + 2 * self.calls.len() {
            self.counts.retain(|_, count| *count > 0);
        }
        let sender = try_id();
        *self.counts.entry(sender).or_default() += 1;
        self.calls.insert(ticket, WaitingCall { sender, waker: waker.clone(), liveness: Liveness::New });
    }

    pub(super) fn has_calls_of_current_task(&self) -> bool {
        self.counts.get(&try_id()).is_some_and(|count| *count > 0)
    }

    /// Removes a call, and wakes the first one that is left.
    pub(super) fn remove(&mut self, ticket: Ticket) {
        if self.first().is_some_and(|(first, _)| *first == ticket) {
            self.is_window_full = false;
        }
        let Some(call) = self.calls.remove(&ticket) else { return };
        if let Some(count) = self.counts.get_mut(&call.sender) {
            *count -= 1;
        }
        self.wake_first();
    }

    /// Returns whether no other call must be sent before this one, which is being polled. A call without a ticket is new.
    pub(super) fn is_next(&mut self, ticket: Option<Ticket>) -> bool {
        let Some(ticket) = ticket else {
            return self.first().is_none() || self.counts.get(&try_id()) == Some(&0);
        };
        self.resume_from(ticket);
        self.first().is_none_or(|(first, _)| *first >= ticket)
    }

    pub(super) fn wake_first(&self) {
        if let Some((_, call)) = self.first() {
            call.waker.wake_by_ref();
        }
    }

    /// Lets a call that is polled pass the earlier ones that have ignored the last probe, and wakes all calls.
    pub(super) fn probe(&mut self) {
        if self.calls.values().next().is_some_and(|first| first.liveness == Liveness::Probed) {
            self.is_rerouting = false;
        }
        let first_live = self.calls.iter().find(|(_, call)| call.liveness != Liveness::Probed);
        if let Some((ticket, WaitingCall { liveness: Liveness::Polled, .. })) = first_live {
            self.first_polled = *ticket;
        }
        for call in self.calls.values_mut() {
            call.liveness = Liveness::Probed;
            call.waker.wake_by_ref();
        }
    }

    fn first(&self) -> Option<(&Ticket, &WaitingCall)> {
        self.calls.range(self.first_polled..).next()
    }

    /// Calls that were passed keep their order among each other. So all of them count again once one is polled.
    fn resume_from(&mut self, ticket: Ticket) {
        if ticket < self.first_polled {
            self.first_polled = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of(tickets: &[Ticket]) -> CallQueue {
        let mut queue = CallQueue::default();
        for ticket in tickets {
            queue.register(*ticket, Waker::noop());
        }
        queue
    }

    #[test]
    fn a_call_that_returns_goes_before_later_ones() {
        let mut queue = queue_of(&[5, 6, 2]);
        assert_eq!([None, Some(5), Some(2)].map(|ticket| queue.is_next(ticket)), [false, false, true]);
        queue.remove(2);
        assert_eq!([Some(6), Some(5)].map(|ticket| queue.is_next(ticket)), [false, true]);
    }

    #[test]
    fn calls_that_are_not_polled_are_passed_and_keep_their_own_order() {
        let mut queue = queue_of(&[1, 2]);
        queue.probe();
        queue.register(3, Waker::noop());
        queue.probe();
        assert!(!queue.is_next(Some(3)), "it has not waited for a whole interval");
        queue.register(3, Waker::noop());
        queue.probe();
        assert!(queue.is_next(Some(3)));
        queue.remove(3);
        assert_eq!([None, Some(2), None, Some(1)].map(|ticket| queue.is_next(ticket)), [true, false, false, true]);
    }

    #[tokio::test]
    async fn a_queue_that_never_ends_forgets_the_tasks_that_have_had_their_turn() {
        let mut queue = queue_of(&[0]);
        for ticket in 1..=3 * SERVED_SENDERS_MIN as Ticket {
            let in_task = async move {
                queue.register(ticket, Waker::noop());
                queue.remove(ticket);
                queue
            };
            queue = tokio::spawn(in_task).await.unwrap();
        }
        assert!(queue.counts.len() < 2 * SERVED_SENDERS_MIN);
        assert!(queue.has_calls_of_current_task());
    }

    #[tokio::test]
    async fn a_task_passes_the_calls_of_others_only_while_it_has_none_in_the_queue() {
        let mut queue = queue_of(&[3]);
        let in_task = async move {
            queue.register(1, Waker::noop());
            queue.register(2, Waker::noop());
            queue.remove(1);
            assert!(!queue.is_next(None));
            queue.remove(2);
            assert!(queue.is_next(None));
            queue.register(4, Waker::noop());
            assert!(!queue.is_next(None));
        };
        tokio::spawn(in_task).await.unwrap();
    }
}
