//! [`Coordinator`]: serves coordination requests on the leader, and replies once their effects are committed.

use std::collections::{BTreeMap, VecDeque};

use super::ask::{Ask, Change, FromSession, LeaseName, Outcome, Refused, RequestId, SessionId, Step, ToSession};
use super::state::Coordination;
use super::wait_lists::{Ticket, WaitListName, WaitLists, Waiter};
use super::{BATCH_BYTES, GATHERED_BYTES_MAX, LEASE_MS_MIN, REQUESTS_MAX, SESSION_US, WAITERS_MAX};
use crate::ids::{NodeId, Time};

/// The maximum number of unacknowledged results per session. A correct session never reaches it.
const UNACKNOWLEDGED_MAX: usize = 2 * REQUESTS_MAX;
/// The size of cached results, in bytes, above which a step is logged only to discard them.
const ACKNOWLEDGE_THRESHOLD_BYTES: u64 = 4 * 1024;

/// A link that a session has opened. No two links have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// An event that the coordinator reacts to.
#[derive(Clone, Debug)]
pub enum Event {
    /// A session has opened a link. Answered by [`ToSession::Opened`] or [`ToSession::NotOpened`].
    Joined {
        /// The link.
        link: LinkId,
        /// The session's node.
        node: NodeId,
        /// The session.
        session: SessionId,
        /// True if the session was never told that it is open.
        is_new: bool,
    },
    /// A session has sent a message.
    Said {
        /// The link.
        link: LinkId,
        /// The message.
        message: FromSession,
    },
    /// A link has closed.
    LinkClosed(LinkId),
    /// A node has left, together with its sessions.
    NodeLeft(NodeId),
    /// A quorum has agreed on the steps of [`Effects::to_log`].
    Logged,
    /// Time has passed.
    Tick,
}

/// The actions that the caller must perform.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to sessions, in order.
    pub to_sessions: Vec<(LinkId, ToSession)>,
    /// Links to close after these messages.
    pub close: Vec<LinkId>,
    /// Steps to commit to the log, answered by [`Event::Logged`]. Only one batch is in flight at a time. If the commit
    /// fails, the caller must drop this coordinator, and create another one from the committed state.
    pub to_log: Option<Vec<Step>>,
}

/// The state machine that serves coordination requests on the leader.
#[derive(Debug)]
pub struct Coordinator {
    /// The state after all proposed steps, whether they are committed or not.
    state: Coordination,
    links: BTreeMap<LinkId, SessionId>,
    /// The last contact with each session in the state.
    contacts: BTreeMap<SessionId, SessionContact>,
    wait_lists: WaitLists,
    /// Steps that are not proposed yet, and the replies that must wait for them, in order.
    buffer: VecDeque<BufferedItem>,
    buffered_bytes: usize,
    /// The messages to send once the in-flight batch is committed; `None` while no batch is in flight.
    in_flight: Option<Vec<(LinkId, ToSession)>>,
    now: Time,
    /// The time of `now` = 0, in milliseconds since the Unix epoch.
    unix_ms_at_0: u64,
}

#[derive(Debug)]
enum BufferedItem {
    Step(Step),
    Message(LinkId, ToSession),
}

/// The last contact with a session.
#[derive(Debug)]
struct SessionContact {
    at: Time,
    /// The session's link, while it is open.
    link: Option<LinkId>,
    node: Option<NodeId>,
}

type RequestResult = Result<(Option<u64>, Outcome), Refused>;

impl Coordinator {
    /// Creates a coordinator from the committed state. `unix_ms` is the time since the Unix epoch, in milliseconds.
    pub fn new(now: Time, unix_ms: u64, state: Coordination) -> Coordinator {
        let contacts =
            state.sessions().map(|session| (session, SessionContact { at: now, link: None, node: None })).collect();
        Coordinator {
            state,
            links: BTreeMap::new(),
            contacts,
            wait_lists: WaitLists::default(),
            buffer: VecDeque::new(),
            buffered_bytes: 0,
            in_flight: None,
            now,
            unix_ms_at_0: unix_ms.saturating_sub(now.0 / 1_000),
        }
    }

    /// Handles an event and appends its effects.
    pub fn handle(&mut self, now: Time, event: Event, effects: &mut Effects) {
        self.now = self.now.max(now);
        match event {
            Event::Joined { link, node, session, is_new } => self.join(link, node, session, is_new, effects),
            Event::Said { link, message } => self.on_message(link, message, effects),
            Event::LinkClosed(link) => self.on_link_closed(link),
            Event::NodeLeft(node) => {
                let node_contacts = self.contacts.iter().filter(|(_, contact)| contact.node == Some(node));
                let sessions: Vec<SessionId> = node_contacts.map(|(session, _)| *session).collect();
                sessions.into_iter().for_each(|session| self.close(session, effects));
            }
            Event::Logged => effects.to_sessions.extend(self.in_flight.take().into_iter().flatten()),
            Event::Tick => self.tick(effects),
        }
        self.flush(effects);
    }

    fn join(&mut self, link: LinkId, node: NodeId, session: SessionId, is_new: bool, effects: &mut Effects) {
        let admission = match (self.state.has_session(session), is_new) {
            (true, _) => Ok(()),
            (false, true) => self.state.check_open().map(|()| self.log(Step::Open(session))).map(drop),
            (false, false) => Err(Refused::Expired),
        };
        if let Err(refused) = admission {
            effects.to_sessions.push((link, ToSession::NotOpened(refused)));
            effects.close.push(link);
            return;
        }
        let contact = SessionContact { at: self.now, link: Some(link), node: Some(node) };
        if let Some(previous) = self.contacts.insert(session, contact).and_then(|previous| previous.link) {
            self.on_link_closed(previous);
            effects.close.push(previous);
        }
        self.links.insert(link, session);
        self.send_after_commit(link, ToSession::Opened);
    }

    fn on_message(&mut self, link: LinkId, message: FromSession, effects: &mut Effects) {
        let Some(session) = self.links.get(&link).copied() else { return };
        if let Some(contact) = self.contacts.get_mut(&session) {
            contact.at = self.now;
        }
        match message {
            FromSession::Request { number, seen, wait_ms, ask } => {
                self.request(link, RequestId { session, number }, seen, wait_ms, ask);
            }
            FromSession::Cancel { number } => {
                let ticket = self.wait_lists.ticket_of(RequestId { session, number });
                self.end_waits(ticket, Outcome::Cancelled);
            }
            FromSession::Ping { number, seen } => {
                if self.state.unacknowledged(session).1 > ACKNOWLEDGE_THRESHOLD_BYTES {
                    self.log(Step::Seen { session, seen });
                }
                // The pong only acknowledges the heartbeat, so it does not wait for uncommitted steps.
                effects.to_sessions.push((link, ToSession::Pong { number }));
            }
            FromSession::Leave => self.close(session, effects),
        }
    }

    fn request(&mut self, link: LinkId, request: RequestId, seen: u64, wait_ms: Option<u64>, mut ask: Ask) {
        let number = request.number;
        if let Some((seq, outcome)) = self.state.cached_result(request) {
            return self.answer(link, number, Ok((Some(seq), outcome)));
        }
        if self.wait_lists.ticket_of(request).is_some() {
            return;
        }
        if let Ask::Change(Change::Log { at_unix_ms, .. }) = &mut ask {
            *at_unix_ms = self.unix_ms_at_0 + self.now.0 / 1_000;
        }
        match self.admit(request.session, &ask) {
            Err(refused) => return self.answer(link, number, Err(refused)),
            Ok(true) => {
                if let Some(answer) = self.try_execute(request, seen, &ask) {
                    self.answer(link, number, answer);
                    return self.wake_waiters(unblocked_by(&ask));
                }
            }
            Ok(false) => {}
        }
        let Some(list) = WaitListName::of(&ask) else { return };
        if self.wait_lists.len() >= WAITERS_MAX {
            return self.answer(link, number, Err(Refused::TooManyWaiting));
        }
        // The last party that comes to a barrier does not wait.
        let arrivals = || self.wait_lists.waiting(&list).count() as u64 + 1;
        let completes_barrier = matches!(ask, Ask::Arrive { parties, .. } if arrivals() == u64::from(parties));
        if wait_ms == Some(0) && !completes_barrier {
            return self.answer(link, number, Ok((None, Outcome::TimedOut)));
        }
        let deadline = wait_ms.map(|wait_ms| Time(self.now.0.saturating_add(wait_ms.saturating_mul(1_000))));
        self.wait_lists.add(Waiter { request, link, seen, ask, list: list.clone(), deadline });
        if completes_barrier {
            self.open_barrier(&list);
        }
    }

    /// Validates a request. Returns false if it has to queue behind others.
    fn admit(&self, session: SessionId, ask: &Ask) -> Result<bool, Refused> {
        ask.check()?;
        if let Ask::Change(change) = ask {
            let frees_space = matches!(change, Change::Release { .. } | Change::PutBack { .. });
            if !frees_space
                && (self.buffered_bytes > GATHERED_BYTES_MAX
                    || self.state.unacknowledged(session).0 >= UNACKNOWLEDGED_MAX)
            {
                return Err(Refused::TooManyWaiting);
            }
            self.state.check(change)?;
        }
        let Some(list) = WaitListName::of(ask) else { return Ok(true) };
        match ask {
            Ask::Read(_) => Ok(true),
            Ask::Change(_) => Ok(self.wait_lists.is_empty(&list)),
            Ask::Arrive { parties, .. } => {
                let other_parties = self.wait_lists.waiting(&list).find_map(|(_, waiter)| match &waiter.ask {
                    Ask::Arrive { parties: other_parties, .. } if other_parties != parties => Some(*other_parties),
                    _ => None,
                });
                other_parties.map_or(Ok(false), |parties| Err(Refused::PartiesDiffer { parties }))
            }
        }
    }

    /// Executes a request if that is possible now.
    fn try_execute(&mut self, request: RequestId, seen: u64, ask: &Ask) -> Option<RequestResult> {
        match ask {
            Ask::Read(read) => self.state.read(read).map(|outcome| Ok((None, outcome))),
            Ask::Arrive { .. } => None,
            Ask::Change(change) => match self.state.check(change) {
                Err(refused) => Some(Err(refused)),
                Ok(false) => None,
                Ok(true) => {
                    let result = self.log(Step::Do { request, seen, change: change.clone() });
                    result.map(|(seq, outcome)| Ok((Some(seq), outcome)))
                }
            },
        }
    }

    /// Executes the waiters of these lists that are no longer blocked.
    fn wake_waiters(&mut self, lists: impl IntoIterator<Item = WaitListName>) {
        let mut lists: Vec<WaitListName> = lists.into_iter().collect();
        while let Some(list) = lists.pop() {
            let waiting: Vec<Ticket> = self.wait_lists.waiting(&list).map(|(ticket, _)| ticket).collect();
            for ticket in waiting {
                let Some(waiter) = self.wait_lists.remove(ticket) else { continue };
                match self.try_execute(waiter.request, waiter.seen, &waiter.ask) {
                    Some(answer) => {
                        self.answer(waiter.link, waiter.request.number, answer);
                        lists.extend(unblocked_by(&waiter.ask));
                    }
                    None => {
                        let is_read = matches!(waiter.ask, Ask::Read(_));
                        self.wait_lists.reinsert(ticket, waiter);
                        // A blocked read does not block later waiters.
                        if !is_read {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Releases the parties of a barrier once all have arrived.
    fn open_barrier(&mut self, list: &WaitListName) {
        let tickets: Vec<Ticket> = self.wait_lists.waiting(list).map(|(ticket, _)| ticket).collect();
        let waiters: Vec<Waiter> = tickets.into_iter().filter_map(|ticket| self.wait_lists.remove(ticket)).collect();
        self.log(Step::Pass(waiters.iter().map(|waiter| waiter.request).collect()));
        for waiter in waiters {
            if let Some((seq, outcome)) = self.state.cached_result(waiter.request) {
                self.answer(waiter.link, waiter.request.number, Ok((Some(seq), outcome)));
            }
        }
    }

    /// Ends the wait of these requests and answers them with `outcome`.
    fn end_waits(&mut self, tickets: impl IntoIterator<Item = Ticket>, outcome: Outcome) {
        let ended: Vec<Waiter> = tickets.into_iter().filter_map(|ticket| self.wait_lists.remove(ticket)).collect();
        for waiter in &ended {
            self.answer(waiter.link, waiter.request.number, Ok((None, outcome.clone())));
        }
        self.wake_waiters(ended.into_iter().map(|waiter| waiter.list));
    }

    fn on_link_closed(&mut self, link: LinkId) {
        let Some(session) = self.links.remove(&link) else { return };
        if let Some(contact) = self.contacts.get_mut(&session).filter(|contact| contact.link == Some(link)) {
            contact.link = None;
        }
        let tickets = self.wait_lists.tickets_of_link(link);
        let lists: Vec<WaitListName> =
            tickets.into_iter().filter_map(|ticket| self.wait_lists.remove(ticket)).map(|waiter| waiter.list).collect();
        self.wake_waiters(lists);
    }

    /// Closes a session.
    fn close(&mut self, session: SessionId, effects: &mut Effects) {
        if let Some(link) = self.contacts.remove(&session).and_then(|contact| contact.link) {
            self.on_link_closed(link);
            effects.close.push(link);
        }
        if self.state.has_session(session) {
            let lease_names: Vec<LeaseName> =
                self.state.leases_of(session).map(|(lease_names, ..)| lease_names.clone()).collect();
            self.log(Step::Close(session));
            self.wake_waiters(lease_names.into_iter().map(WaitListName::Lease));
        }
    }

    fn tick(&mut self, effects: &mut Effects) {
        let overdue = self.wait_lists.overdue(self.now);
        self.end_waits(overdue, Outcome::TimedOut);
        let mut expired = Vec::new();
        let mut silent = Vec::new();
        for (session, contact) in &self.contacts {
            let silence_us = self.now.micros_since(contact.at);
            if silence_us > SESSION_US {
                silent.push(*session);
            } else if silence_us > u64::from(LEASE_MS_MIN) * 1_000 {
                let leases = self.state.leases_of(*session);
                let overdue_leases = leases.filter(|(_, _, lease_ms)| silence_us > u64::from(*lease_ms) * 1_000);
                expired.extend(overdue_leases.map(|(of, token, _)| (contact.link, of.clone(), token)));
            }
        }
        for (link, of, token) in expired {
            self.log(Step::Expire { of: of.clone(), token });
            if let Some(link) = link {
                self.send_after_commit(link, ToSession::Lost { token });
            }
            self.wake_waiters([WaitListName::Lease(of)]);
        }
        silent.into_iter().for_each(|session| self.close(session, effects));
    }

    /// Applies a step locally, and buffers it for the log.
    fn log(&mut self, step: Step) -> Option<(u64, Outcome)> {
        let outcome = self.state.step(&step);
        self.buffered_bytes += step.nbytes();
        self.buffer.push_back(BufferedItem::Step(step));
        outcome
    }

    fn answer(&mut self, link: LinkId, number: u64, answer: RequestResult) {
        let (seq, outcome) = match answer {
            Ok((seq, outcome)) => (seq, Ok(outcome)),
            Err(refused) => (None, Err(refused)),
        };
        self.send_after_commit(link, ToSession::Answer { number, seq, outcome });
    }

    /// Sends a message once all steps before it are logged.
    fn send_after_commit(&mut self, link: LinkId, message: ToSession) {
        self.buffer.push_back(BufferedItem::Message(link, message));
    }

    /// Sends the messages that wait for no step, and proposes the next batch if none is in flight.
    fn flush(&mut self, effects: &mut Effects) {
        let mut steps = Vec::new();
        let mut nbytes = 0;
        loop {
            match self.buffer.front() {
                Some(BufferedItem::Step(_)) if steps.is_empty() && self.in_flight.is_some() => break,
                Some(BufferedItem::Step(step)) if !steps.is_empty() && nbytes + step.nbytes() > BATCH_BYTES => break,
                _ => {}
            }
            match self.buffer.pop_front() {
                Some(BufferedItem::Step(step)) => {
                    nbytes += step.nbytes();
                    steps.push(step);
                    self.in_flight.get_or_insert_default();
                }
                Some(BufferedItem::Message(link, message)) => match &mut self.in_flight {
                    Some(deferred) => deferred.push((link, message)),
                    None => effects.to_sessions.push((link, message)),
                },
                None => break,
            }
        }
        self.buffered_bytes -= nbytes;
        if !steps.is_empty() {
            effects.to_log = Some(steps);
        }
    }

    #[cfg(test)]
    pub(super) fn state(&self) -> &Coordination {
        &self.state
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.state.check_invariants();
        self.wait_lists.check_invariants();
        assert!(self.state.sessions().eq(self.contacts.keys().copied()), "every session has a contact");
        for (link, session) in &self.links {
            assert_eq!(
                self.contacts.get(session).and_then(|contact| contact.link),
                Some(*link),
                "a link without a session"
            );
        }
        let steps = self.buffer.iter().filter_map(|buffer| match buffer {
            BufferedItem::Step(step) => Some(step.nbytes()),
            BufferedItem::Message(..) => None,
        });
        assert_eq!(steps.sum::<usize>(), self.buffered_bytes, "buffered bytes are counted");
        assert!(
            self.in_flight.is_some() || self.buffer.is_empty(),
            "items are buffered although no batch is in flight"
        );
        for list in self.wait_lists.names() {
            let Some((_, first)) = self.wait_lists.waiting(list).next() else { continue };
            let is_unblocked = match &first.ask {
                Ask::Change(change) => self.state.check(change) != Ok(false),
                Ask::Read(read) => self.state.read(read).is_some(),
                Ask::Arrive { .. } => false,
            };
            assert!(!is_unblocked, "{:?} waits although it is not blocked", first.request);
        }
    }
}

/// The wait list that this request may unblock.
fn unblocked_by(ask: &Ask) -> Option<WaitListName> {
    match ask {
        Ask::Change(change) => WaitListName::unblocked_by(change),
        Ask::Read(_) | Ask::Arrive { .. } => None,
    }
}
