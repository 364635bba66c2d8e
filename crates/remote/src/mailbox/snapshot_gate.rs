//! Holds the answers of a spawned actor until a snapshot that covers them is stored, and decides when to take one.
//!
//! ```text
//! handler ends -> held -> covered by a snapshot -> released, once the node has stored that snapshot
//!                   \----------\-> failed, if the actor ends first
//! ```
//!
//! Outcomes are numbered in the order in which their handlers end, and a snapshot covers all up to some number. Those of
//! tells are held as well, which makes a flush wait and a loss visible, but they ask for no snapshot unless somebody
//! waits for them. Held messages count in their senders' windows, which bounds the queue.
//!
//! Snapshots are taken on the actor's thread between two handlers, and never while the actor waits in its context. A
//! timer in that context would not do, since actix polls none while the mailbox has messages.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::mailbox::held_answer::HeldAnswer;
use crate::mailbox::receipt::FlowControl;
use crate::protocol::wire::CREDIT_BATCH;

/// The largest state of which each answer gets a snapshot at once, so that a slow handler behind it cannot delay it. The
/// callers of an actor with a larger state share one encoding.
const SMALL_STATE_BYTES_MAX: usize = 1024;
/// The number of uncovered tells that ask for a snapshot, well before their senders' windows are full.
const UNCOVERED_TELLS_MAX: u64 = CREDIT_BATCH as u64;

/// Takes a snapshot of the actor, which covers the outcomes up to this number. Returns its size in bytes, or the reason
/// why it cannot be stored.
pub type TakeSnapshot = Box<dyn FnMut(&dyn Any, u64) -> Result<usize, String> + Send>;

/// The gate between the handlers of an actor with snapshots and their callers. Its owner must [close](Self::close) it.
pub struct SnapshotGate {
    /// False if the actor's type has chosen to answer before it stores.
    holds_answers: bool,
    state: Mutex<GateState>,
    has_demand: Notify,
    /// The reason why a snapshot could not be taken. The actor ends then.
    problem: OnceLock<String>,
}

#[derive(Default)]
struct GateState {
    mode: Mode,
    /// `None` while it runs, and once no more snapshots are taken.
    take: Option<TakeSnapshot>,
    /// The outcomes with their numbers, in ascending order.
    held: VecDeque<(u64, HeldAnswer)>,
    /// The number of the last outcome.
    last: u64,
    /// The number of the last outcome that somebody waits for.
    awaited: u64,
    /// The number of the last outcome that a snapshot covers.
    covered: u64,
    /// As `covered`, without a snapshot that is being taken or has failed.
    encoded: u64,
    /// True if the gate was closed while no snapshot covered any held outcome.
    is_undone: bool,
    /// The batches of tells that flushes wait for. Their asynchronous handlers may still run.
    flushes: Vec<Weak<dyn FlowControl>>,
    is_draining: bool,
    is_requested: bool,
    /// True while the mailbox has an item that makes an idle actor serve a request.
    has_reminder: bool,
    /// The size of the last snapshot.
    state_bytes: usize,
    /// Until this time a busy actor handles messages instead of serving a request, so that snapshots take at most half
    /// of its time.
    rests_until: Option<Instant>,
}

/// What happens to the outcome of a handler.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Holding,
    /// The actor's state is being deleted on purpose, so nothing waits for it.
    Releasing,
    Failing,
}

impl GateState {
    fn has_demand(&self) -> bool {
        self.awaited > self.covered
    }

    fn are_tells_awaited(&mut self) -> bool {
        while self.flushes.pop_if(|batch| batch.strong_count() == 0).is_some() {}
        self.is_draining || !self.flushes.is_empty() || self.last - self.covered >= UNCOVERED_TELLS_MAX
    }

    fn is_snapshot_due(&self, will_wait: bool) -> bool {
        let is_cheap = self.state_bytes <= SMALL_STATE_BYTES_MAX;
        let has_rested = || self.rests_until.is_none_or(|until| until <= Instant::now());
        (self.has_demand() && (is_cheap || will_wait)) || (self.is_requested && has_rested())
    }
}

/// The functions for the node that stores the snapshots.
impl SnapshotGate {
    /// Waits until somebody waits for an outcome that no snapshot covers, and returns its number.
    pub async fn wait_for_demand(&self) -> u64 {
        loop {
            {
                let state = self.state.lock();
                if state.has_demand() {
                    return state.awaited;
                }
            }
            self.has_demand.notified().await;
        }
    }

    /// Takes a snapshot, on the actor's thread. Returns false if the state cannot be stored, and the actor must end.
    pub fn take_snapshot(&self, actor: &dyn Any) -> bool {
        let (mut take, last) = {
            let mut state = self.state.lock();
            let Some(take) = state.take.take() else { return self.problem().is_none() };
            (state.is_requested, state.covered) = (false, state.last);
            (take, state.last)
        };
        let began_at = Instant::now();
        let state_bytes = match take(actor, last) {
            Ok(bytes) => bytes,
            Err(problem) => {
                self.problem.get_or_init(|| problem);
                return false;
            }
        };
        let ended_at = Instant::now();
        let mut state = self.state.lock();
        (state.state_bytes, state.rests_until) = (state_bytes, Some(ended_at + (ended_at - began_at)));
        state.encoded = last;
        if state.mode == Mode::Holding {
            state.take = Some(take);
        }
        true
    }

    /// Takes no more snapshots, since a panic may have left the state half changed.
    pub fn stop_snapshots(&self) {
        let take = self.state.lock().take.take();
        drop(take);
    }

    /// The reason why the actor's state could not be stored, if that has ended it.
    pub fn problem(&self) -> Option<&str> {
        self.problem.get().map(String::as_str)
    }

    /// Returns whether an outcome up to this number is held.
    pub fn holds_up_to(&self, number: u64) -> bool {
        self.state.lock().held.front().is_some_and(|(first, _)| *first <= number)
    }

    /// Releases the outcomes up to this number.
    pub fn release_up_to(&self, number: u64) {
        let mut state = self.state.lock();
        let count = state.held.partition_point(|(held, _)| *held <= number);
        let released: Vec<(u64, HeldAnswer)> = state.held.drain(..count).collect();
        drop(state);
        released.into_iter().for_each(|(_, answer)| answer.release());
    }

    /// Releases all outcomes, also later ones, and takes no more snapshots. This is for an actor that ends for good.
    pub fn open(&self) {
        self.stop_holding(Mode::Releasing).into_iter().for_each(|(_, answer)| answer.release());
    }

    /// Fails all outcomes, also later ones, and takes no more snapshots. An [open](Self::open) gate stays open.
    pub fn close(&self) {
        self.stop_holding(Mode::Failing).into_iter().for_each(|(_, answer)| self.fail(answer));
    }

    fn stop_holding(&self, mode: Mode) -> VecDeque<(u64, HeldAnswer)> {
        let mut state = self.state.lock();
        if state.mode == Mode::Holding {
            state.mode = mode;
            state.is_undone = state.held.front().is_none_or(|(first, _)| *first > state.encoded);
        }
        // The function refers to the node's actors, which refer to this gate.
        let (take, held) = (state.take.take(), std::mem::take(&mut state.held));
        drop(state);
        drop(take);
        held
    }

    fn fail(&self, answer: HeldAnswer) {
        if let Some(problem) = self.reason_for_undoing() {
            answer.fail(problem);
        }
    }
}

impl SnapshotGate {
    pub(crate) fn new(holds_answers: bool, take: TakeSnapshot) -> SnapshotGate {
        let state = Mutex::new(GateState { take: Some(take), ..GateState::default() });
        SnapshotGate { holds_answers, state, has_demand: Notify::new(), problem: OnceLock::new() }
    }

    pub(crate) fn holds_answers(&self) -> bool {
        self.holds_answers
    }

    /// The [problem](Self::problem), if the failed outcomes are certain to be undone. They are not if an earlier snapshot
    /// covers one of them: the successor may start from that snapshot, even though no majority has confirmed it.
    pub(crate) fn reason_for_undoing(&self) -> Option<&str> {
        self.problem().filter(|_| self.state.lock().is_undone)
    }

    /// Takes the outcome of a handler that has just ended.
    pub(crate) fn hold(&self, answer: HeldAnswer) {
        let mut state = self.state.lock();
        let mode = state.mode;
        if mode != Mode::Holding {
            drop(state);
            return if mode == Mode::Releasing { answer.release() } else { self.fail(answer) };
        }
        // An asynchronous handler's caller on this node has left the window, and may give up and call again.
        if state.held.len() == state.held.capacity() {
            state.held.retain(|(_, held)| !held.is_abandoned());
            let count = state.held.len();
            state.held.reserve(count);
        }
        state.last += 1;
        let (number, is_tell) = (state.last, answer.is_tell());
        state.held.push_back((number, answer));
        if !is_tell || state.are_tells_awaited() {
            self.await_all(&mut state);
        }
    }

    fn await_all(&self, state: &mut GateState) {
        state.awaited = state.last;
        self.has_demand.notify_one();
    }

    /// Asks for snapshots until this batch of tells is settled.
    pub(crate) fn note_flush(&self, batch: &Arc<dyn FlowControl>) {
        let mut state = self.state.lock();
        if state.flushes.len() == state.flushes.capacity() {
            state.flushes.retain(|batch| batch.strong_count() > 0);
        }
        state.flushes.push(Arc::downgrade(batch));
        self.await_all(&mut state);
    }

    /// Asks for a snapshot of every tell from now on, since a drain waits for them.
    pub(crate) fn note_drain(&self) {
        let mut state = self.state.lock();
        state.is_draining = true;
        self.await_all(&mut state);
    }

    /// Requests a snapshot. Returns whether the caller must put a reminder into the actor's mailbox.
    pub(crate) fn request(&self) -> bool {
        let mut state = self.state.lock();
        state.is_requested = true;
        !std::mem::replace(&mut state.has_reminder, true)
    }

    /// As [`take_snapshot`](Self::take_snapshot) when the reminder arrives, unless the request has been served.
    pub(crate) fn take_if_requested(&self, actor: &dyn Any) -> bool {
        let mut state = self.state.lock();
        state.has_reminder = false;
        let is_requested = state.is_requested;
        drop(state);
        !is_requested || self.take_snapshot(actor)
    }

    /// As [`take_snapshot`](Self::take_snapshot) before or after a handler, if one is due. `will_wait` says that the
    /// next handler waits in the context, perhaps for a caller whose answer is still held.
    pub(crate) fn take_if_due(&self, actor: &dyn Any, will_wait: bool) -> bool {
        let is_due = self.state.lock().is_snapshot_due(will_wait);
        !is_due || self.take_snapshot(actor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deadlock::graph::Origin;
    use crate::mailbox::receipt::Receipt;
    use crate::mailbox::status::HostedStatus;

    struct Sender;

    impl FlowControl for Sender {
        fn status(&self) -> &HostedStatus {
            unreachable!("the gate does not ask for the status")
        }

        fn origin(&self) -> Origin {
            unreachable!("the gate does not ask for the origin")
        }

        fn handled(&self) {}

        fn dropped(&self) {}
    }

    #[test]
    fn a_change_that_an_unconfirmed_snapshot_has_is_not_reported_as_undone() {
        for (confirmed, reason) in [(1, Some("too large")), (0, None)] {
            let take = |_: &dyn Any, last: u64| if last == 1 { Ok(1) } else { Err("too large".to_owned()) };
            let gate = SnapshotGate::new(true, Box::new(take));
            for is_encoded in [true, false] {
                gate.hold(HeldAnswer::Tell(Receipt::new(Arc::new(Sender))));
                assert_eq!(gate.take_snapshot(&()), is_encoded);
            }
            gate.release_up_to(confirmed);
            gate.close();
            assert_eq!(gate.reason_for_undoing(), reason);
        }
    }
}
