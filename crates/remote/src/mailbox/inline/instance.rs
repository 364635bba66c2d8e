//! An inline actor with its context, and the decision whether callers may run it.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use actix::{ActorState, Running};

use super::context::{InlineActor, InlineContext};
use crate::protocol::end_reason::EndReason;

/// The average time of a handler above which callers leave an actor to its task. The hand-over costs about a third of
/// this, and lets other cores take the work.
const FAST_HANDLER_MAX: Duration = Duration::from_micros(5);
/// Longer times count as this one, so that a thread which was merely descheduled is soon forgotten.
const COUNTED_TIME_MAX: Duration = Duration::from_millis(1);
/// The latest time makes up one part in this many of the average.
const AVERAGE_WEIGHT: u32 = 8;

/// A moving average of the time of an actor's handlers, without their futures.
#[derive(Clone, Copy)]
pub(super) struct HandlerTime {
    average_ns: u32,
}

impl HandlerTime {
    /// An actor counts as slow until a handler has shown otherwise.
    pub(super) const UNKNOWN: HandlerTime = HandlerTime { average_ns: FAST_HANDLER_MAX.subsec_nanos() };

    pub(super) fn add(&mut self, time: Duration) {
        let time_ns = time.min(COUNTED_TIME_MAX).subsec_nanos();
        self.average_ns = (self.average_ns * (AVERAGE_WEIGHT - 1) + time_ns) / AVERAGE_WEIGHT;
    }

    pub(super) fn microseconds(self) -> u32 {
        self.average_ns / 1_000
    }

    pub(super) fn is_fast(self) -> bool {
        self.average_ns < FAST_HANDLER_MAX.subsec_nanos()
    }
}

/// An actor that has been created. Its owner must [`finish`](Instance::finish) it.
pub(super) struct Instance<A> {
    pub(super) actor: A,
    /// It is dropped after the actor, and then reports the end.
    pub(super) context: InlineContext<A>,
    /// The payload of the panic that has ended the actor.
    pub(super) panic: Option<Box<dyn Any + Send>>,
}

impl<A> Instance<A> {
    pub(super) fn has_ended(&self) -> bool {
        !self.context.state.alive()
    }

    /// Returns whether others than the actor's task may run it. Answers that wait for a snapshot would gain nothing by that.
    pub(super) fn is_fast(&self) -> bool {
        self.context.handler_time.is_fast() && self.context.status.holding_gate().is_none()
    }
}

impl<A: InlineActor> Instance<A> {
    /// Runs the program's code. A panic ends the actor, and gives `None`.
    pub(super) fn run<T>(&mut self, code: impl FnOnce(&mut A, &mut InlineContext<A>) -> T) -> Option<T> {
        let output = self.contain_panic(code)?;
        if self.context.state == ActorState::Stopping {
            self.context.state = match self.contain_panic(A::stopping) {
                Some(Running::Continue) => ActorState::Running,
                Some(Running::Stop) | None => ActorState::Stopped,
            };
        }
        Some(output)
    }

    fn contain_panic<T>(&mut self, code: impl FnOnce(&mut A, &mut InlineContext<A>) -> T) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(|| code(&mut self.actor, &mut self.context))) {
            Ok(output) => Some(output),
            Err(panic) => {
                self.note_panic(panic);
                None
            }
        }
    }

    #[cold]
    fn note_panic(&mut self, panic: Box<dyn Any + Send>) {
        let status = &self.context.status;
        status.set_end_reason(EndReason::from_panic(&*panic));
        if let Some(gate) = status.snapshot_gate.get() {
            gate.stop_snapshots();
        }
        self.context.state = ActorState::Stopping;
        self.panic.get_or_insert(panic);
    }

    /// Calls `stopping` unless that has happened, and `stopped`. Then drops the actor.
    pub(super) fn finish(mut self: Box<Self>) {
        if self.context.state != ActorState::Stopped {
            self.context.state = ActorState::Stopping;
            // The actor cannot refuse this end.
            self.contain_panic(A::stopping);
        }
        self.context.state = ActorState::Stopped;
        self.contain_panic(A::stopped);
        // The panic hook has reported a panic.
        drop(catch_unwind(AssertUnwindSafe(|| drop(self))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_actor_is_fast_only_while_its_handlers_are() {
        let (mut time, short) = (HandlerTime::UNKNOWN, Duration::from_nanos(100));
        assert!(!time.is_fast());
        time.add(short);
        assert!(time.is_fast());
        time.add(Duration::from_secs(3_600));
        assert!(!time.is_fast());
        (0..30).for_each(|_| time.add(short));
        assert!(time.is_fast());
        (0..3).for_each(|_| time.add(Duration::from_micros(20)));
        assert!(!time.is_fast());
    }
}
