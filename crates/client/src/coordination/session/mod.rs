//! The state of a client's coordination session: pending requests, held leases, and the outgoing queue that
//! `session_link` sends.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_core::coordination::{
    Ask, Change, FromSession, LeaseName, Outcome, REQUESTS_MAX, Refused, SessionId, ToSession,
};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::CoordinationError;
use super::session_link;
use crate::locked::{Locked, Notifications, Notifies};
use starling_link::LeaderRoute;
use starling_link::background::spawn_on;

/// The ping interval of a session that neither holds nor requests a lease.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of unanswered pings that the session remembers.
const PINGS_MAX: usize = 64;

/// The client's current session. After it has ended, the next use opens another one.
#[derive(Default)]
pub(crate) struct ClientSessions {
    current: Mutex<Option<Arc<ClientSession>>>,
}

impl ClientSessions {
    /// Returns the current session, and opens one if there is none.
    pub(crate) fn current(
        &self,
        route: impl FnOnce() -> Option<LeaderRoute>,
    ) -> Result<Arc<ClientSession>, CoordinationError> {
        let mut current = self.current.lock();
        if let Some(session) = current.as_ref().filter(|session| session.lock().ended.is_none()) {
            return Ok(Arc::clone(session));
        }
        let route =
            route().ok_or_else(|| CoordinationError::SchedulerLost("the client is not connected".to_owned()))?;
        let session = Arc::new(ClientSession::default());
        let runtime = route.runtime.clone();
        spawn_on(&runtime, session_link::run_reconnect_loop(Arc::clone(&session), SessionId(rand::random()), route));
        *current = Some(Arc::clone(&session));
        Ok(session)
    }
}

impl Drop for ClientSessions {
    fn drop(&mut self) {
        if let Some(session) = self.current.get_mut() {
            session.leave();
        }
    }
}

/// A session at the coordinator.
#[derive(Default)]
pub(crate) struct ClientSession {
    state: Mutex<SessionState>,
    /// Notified when there are messages to send.
    pub(super) queued: Notify,
    /// Notified when leases or their expiry times change.
    pub(super) leases_changed: Notify,
}

#[derive(Default)]
struct SessionState {
    next_number: u64,
    /// The requests without an answer, by number.
    in_flight: BTreeMap<u64, InFlightRequest>,
    /// The messages for the current link, in order. Unanswered requests are sent again over the next link.
    queue: VecDeque<FromSession>,
    seen: ReceivedReplies,
    leases: BTreeMap<u64, HeldLease>,
    /// A lower bound on the time at which the scheduler last received a message from this session.
    acknowledged_at: Option<Instant>,
    /// The times at which the unanswered pings were sent, by number.
    pings: BTreeMap<u64, Instant>,
    last_ping: u64,
    pinged_at: Option<Instant>,
    is_leaving: bool,
    /// The reason, once the session has ended.
    ended: Option<CoordinationError>,
    /// The notifications to send once the lock is free.
    notifications: Notifications,
}

struct InFlightRequest {
    ask: Ask,
    deadline: Option<Instant>,
    /// The time at which the request was last sent.
    sent_at: Instant,
    /// `None` if the caller has stopped waiting.
    answer: Option<oneshot::Sender<Result<Outcome, CoordinationError>>>,
}

/// A lease that this client holds.
struct HeldLease {
    of: LeaseName,
    length: Duration,
    /// Set to `true` when the lease is lost.
    lost: watch::Sender<bool>,
}

/// The sequence numbers of the received replies. The coordinator numbers every operation of the session.
#[derive(Default)]
struct ReceivedReplies {
    /// All replies up to this number were received.
    contiguous: u64,
    /// The replies received out of order, beyond `upto + 1`.
    out_of_order: BTreeSet<u64>,
}

impl ReceivedReplies {
    fn add(&mut self, seq: u64) {
        self.out_of_order.insert(seq);
        while self.out_of_order.remove(&(self.contiguous + 1)) {
            self.contiguous += 1;
        }
    }
}

impl ClientSession {
    fn lock(&self) -> Locked<'_, SessionState> {
        Locked::new(&self.state)
    }

    /// Sends a request and waits for the reply. Dropping the future cancels the request and releases anything that it
    /// was granted.
    #[inline(never)]
    pub(super) fn ask(&self, ask: Ask, wait: Option<Duration>) -> BoxFuture<'_, Result<Outcome, CoordinationError>> {
        Box::pin(self.request(ask, wait))
    }

    async fn request(&self, ask: Ask, wait: Option<Duration>) -> Result<Outcome, CoordinationError> {
        ask.check()?;
        let (reply_tx, answer) = oneshot::channel();
        let number = {
            let mut state = self.lock();
            if let Some(error) = &state.ended {
                return Err(error.clone());
            }
            if state.in_flight.len() >= REQUESTS_MAX {
                return Err(Refused::TooManyWaiting.into());
            }
            let deadline = wait.and_then(|wait| Instant::now().checked_add(wait));
            state.enqueue_request(ask.clone(), deadline, Some(reply_tx))
        };
        self.queued.notify_one();
        let mut request = PendingRequest { session: self, number, ask, answer };
        let ended = || CoordinationError::SchedulerLost("the client's runtime has ended".to_owned());
        (&mut request.answer).await.unwrap_or_else(|_| Err(ended()))
    }

    /// Sends a request without waiting for the reply.
    pub(super) fn send_one_way(&self, change: Change) {
        let mut state = self.lock();
        if state.ended.is_none() {
            state.enqueue_request(Ask::Change(change), None, None);
            drop(state);
            self.queued.notify_one();
        }
    }

    /// A channel that turns to `true` when a granted lease is lost.
    pub(super) fn watch_lease(&self, token: u64) -> watch::Receiver<bool> {
        let state = self.lock();
        // If the lease is lost already, the channel begins with `true`.
        state.leases.get(&token).map_or_else(|| watch::channel(true).1, |lease| lease.lost.subscribe())
    }

    /// Returns whether a lease is certainly held at this moment.
    pub(super) fn holds(&self, token: u64) -> bool {
        let state = self.lock();
        let lease = state.leases.get(&token);
        lease.is_some_and(|lease| {
            state.acknowledged_at.is_some_and(|acknowledged_at| Instant::now() < acknowledged_at + lease.length)
        })
    }

    /// Removes a lease. Returns whether it was held.
    pub(super) fn drop_lease(&self, token: u64) -> bool {
        self.lock().leases.remove(&token).is_some()
    }

    /// Ends the session after its queue is sent, if there is a link.
    fn leave(&self) {
        self.lock().is_leaving = true;
        self.queued.notify_one();
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.lock().is_leaving
    }

    /// Ends the session. All requests fail, and all leases are lost.
    pub(super) fn end(&self, error: CoordinationError) {
        let mut state = self.lock();
        state.queue.clear();
        for answer in std::mem::take(&mut state.in_flight).into_values().filter_map(|in_flight| in_flight.answer) {
            state.notifications.answer(answer, Err(error.clone()));
        }
        for lease in std::mem::take(&mut state.leases).into_values() {
            lease.end(&mut state.notifications);
        }
        state.ended.get_or_insert(error);
        drop(state);
        self.queued.notify_one();
    }

    /// Handles a new link, which was requested at `hello_at`. All unanswered requests are queued again.
    pub(super) fn link_opened(&self, hello_at: Instant) {
        let mut state = self.lock();
        let state = &mut *state;
        state.renew_leases(hello_at);
        state.pings.clear();
        state.queue.clear();
        let seen = state.seen.contiguous;
        for (number, in_flight) in &mut state.in_flight {
            if in_flight.answer.is_none() {
                // The request may have been executed. If not, it need not wait.
                in_flight.deadline = Some(Instant::now());
            }
            state.queue.push_back(in_flight.request(*number, seen));
        }
        self.leases_changed.notify_one();
    }

    /// Takes the messages to send now, and returns the time of the next ping.
    pub(super) fn take_queue(&self) -> (Vec<FromSession>, Instant) {
        let mut state = self.lock();
        let now = Instant::now();
        let mut messages: Vec<FromSession> = state.queue.drain(..).collect();
        let interval = state.ping_interval();
        if state.pinged_at.is_none_or(|at| at + interval <= now) {
            state.last_ping += 1;
            let number = state.last_ping;
            state.pings.insert(number, now);
            if state.pings.len() > PINGS_MAX {
                state.pings.pop_first();
            }
            state.pinged_at = Some(now);
            messages.push(FromSession::Ping { number, seen: state.seen.contiguous });
        }
        if state.is_leaving {
            messages.push(FromSession::Leave);
        }
        let next = state.pinged_at.map_or(now, |at| at + interval);
        (messages, next)
    }

    /// Handles a message of the coordinator. Fails if the session has ended.
    pub(super) fn handle_message(&self, message: ToSession) -> Result<(), CoordinationError> {
        let mut state = self.lock();
        match message {
            ToSession::Opened => {}
            ToSession::NotOpened(refused) => return Err(refused.into()),
            ToSession::Answer { number, seq, outcome } => {
                if let Some(in_flight) = state.in_flight.remove(&number) {
                    seq.into_iter().for_each(|seq| state.seen.add(seq));
                    state.renew_leases(in_flight.sent_at);
                    if let (Ask::Change(Change::Acquire { of, lease_ms, .. }), Ok(Outcome::Granted(token))) =
                        (&in_flight.ask, &outcome)
                    {
                        let length = Duration::from_millis(u64::from(*lease_ms));
                        let lease = HeldLease { of: of.clone(), length, lost: watch::Sender::new(false) };
                        state.leases.insert(*token, lease);
                    }
                    let outcome = outcome.map_err(CoordinationError::from);
                    // Sending the answer may wake a task, which must not happen under the lock.
                    drop(state);
                    let unclaimed = match in_flight.answer {
                        Some(answer) => answer.send(outcome).err(),
                        None => Some(outcome),
                    };
                    state = self.lock();
                    if let Some(Ok(outcome)) = unclaimed {
                        state.release_abandoned_grant(&in_flight.ask, outcome);
                    }
                }
                self.leases_changed.notify_one();
            }
            ToSession::Pong { number } => {
                let sent_at = state.pings.remove(&number);
                sent_at.into_iter().for_each(|sent_at| state.renew_leases(sent_at));
                self.leases_changed.notify_one();
            }
            ToSession::Lost { token } => {
                if let Some(lease) = state.leases.remove(&token) {
                    lease.end(&mut state.notifications);
                }
            }
        }
        drop(state);
        self.queued.notify_one();
        Ok(())
    }

    /// Expires overdue leases, and returns the next expiry time.
    pub(super) fn expire_leases(&self) -> Option<Instant> {
        let mut state = self.lock();
        if state.expire_leases() {
            self.queued.notify_one();
        }
        let acknowledged_at = state.acknowledged_at?;
        state.leases.values().map(|lease| acknowledged_at + lease.length).min()
    }
}

impl Notifies for SessionState {
    fn notifications(&mut self) -> &mut Notifications {
        &mut self.notifications
    }
}

impl HeldLease {
    /// Notifies the lease's watchers that it is lost.
    fn end(self, notifications: &mut Notifications) {
        notifications.run_later(move || {
            self.lost.send_replace(true);
        });
    }
}

impl SessionState {
    fn enqueue_request(
        &mut self,
        ask: Ask,
        deadline: Option<Instant>,
        answer: Option<oneshot::Sender<Result<Outcome, CoordinationError>>>,
    ) -> u64 {
        self.next_number += 1;
        let number = self.next_number;
        let mut in_flight = InFlightRequest { ask, deadline, sent_at: Instant::now(), answer };
        let request = in_flight.request(number, self.seen.contiguous);
        self.queue.push_back(request);
        self.in_flight.insert(number, in_flight);
        number
    }

    /// Renews the leases: the scheduler received a message from this session at or after this time. Leases that have
    /// already expired stay lost, because the scheduler may have granted them to other clients.
    fn renew_leases(&mut self, at: Instant) {
        self.expire_leases();
        self.acknowledged_at = self.acknowledged_at.max(Some(at));
    }

    /// Expires overdue leases. Returns whether there were any.
    fn expire_leases(&mut self) -> bool {
        let (now, Some(acknowledged_at)) = (Instant::now(), self.acknowledged_at) else { return false };
        let is_expired = |_: &u64, lease: &mut HeldLease| acknowledged_at + lease.length <= now;
        let expired: Vec<(u64, HeldLease)> = self.leases.extract_if(.., is_expired).collect();
        let any_expired = !expired.is_empty();
        for (token, lease) in expired {
            let of = lease.of.clone();
            lease.end(&mut self.notifications);
            // If the scheduler still considers the lease held, releasing it frees it sooner.
            self.enqueue_request(Ask::Change(Change::Release { of, token }), None, None);
        }
        any_expired
    }

    /// Releases whatever was granted to an abandoned request.
    fn release_abandoned_grant(&mut self, ask: &Ask, outcome: Outcome) {
        let change = match (ask, outcome) {
            (Ask::Change(Change::Acquire { of, .. }), Outcome::Granted(token)) => {
                self.leases.remove(&token);
                Change::Release { of: of.clone(), token }
            }
            (Ask::Change(Change::Get { queue }), Outcome::Value(value)) => {
                Change::PutBack { queue: queue.clone(), value }
            }
            _ => return,
        };
        self.enqueue_request(Ask::Change(change), None, None);
    }

    /// The time between two pings, which is a third of the shortest lease that is held or requested.
    fn ping_interval(&self) -> Duration {
        let held_lengths = self.leases.values().map(|lease| lease.length);
        let requested_lengths = self.in_flight.values().filter_map(|in_flight| match &in_flight.ask {
            Ask::Change(Change::Acquire { lease_ms, .. }) => Some(Duration::from_millis(u64::from(*lease_ms))),
            _ => None,
        });
        held_lengths.chain(requested_lengths).min().map_or(IDLE_PING_INTERVAL, |shortest| shortest / 3)
    }
}

impl InFlightRequest {
    /// Builds the message for this request, with its remaining timeout.
    fn request(&mut self, number: u64, seen: u64) -> FromSession {
        self.sent_at = Instant::now();
        let remaining_ms = |deadline: Instant| deadline.saturating_duration_since(self.sent_at).as_millis() as u64;
        FromSession::Request { number, seen, wait_ms: self.deadline.map(remaining_ms), ask: self.ask.clone() }
    }
}

/// A request whose caller waits for the answer.
struct PendingRequest<'a> {
    session: &'a ClientSession,
    number: u64,
    ask: Ask,
    answer: oneshot::Receiver<Result<Outcome, CoordinationError>>,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.answer.close();
        let unclaimed_reply = self.answer.try_recv();
        let mut state = self.session.lock();
        if let Ok(Ok(outcome)) = unclaimed_reply {
            state.release_abandoned_grant(&self.ask, outcome);
        } else if let Some(in_flight) = state.in_flight.get_mut(&self.number) {
            in_flight.answer = None;
            state.queue.push_back(FromSession::Cancel { number: self.number });
        } else {
            return;
        }
        drop(state);
        self.session.queued.notify_one();
    }
}
