//! Test harness: a coordinator with simulated sessions, links and quorum.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::coordination::{
    Ask, Change, Coordination, Coordinator, Effects, Event, FromSession, LeaseKind, LeaseName, LinkId, Outcome, Read,
    Refused, SessionId, Step, ToSession,
};
use crate::ids::{NodeId, Time};

/// The time since the Unix epoch at which these tests start, in milliseconds.
pub(super) const UNIX_MS: u64 = 1_700_000_000_000;

pub(super) struct Env {
    pub(super) coordinator: Coordinator,
    /// The committed state.
    pub(super) committed: Coordination,
    /// The proposed steps that are not committed yet.
    pub(super) proposed: Option<Vec<Step>>,
    /// True if proposals are committed immediately.
    pub(super) auto_commit: bool,
    pub(super) now: Time,
    /// The messages to each link that the test has not examined.
    pub(super) inboxes: BTreeMap<LinkId, Vec<ToSession>>,
    pub(super) closed: Vec<LinkId>,
    next_link: u64,
}

/// Encodes and decodes a value, as links and the log do.
fn round_trip<T: Serialize + DeserializeOwned>(value: T) -> T {
    postcard::from_bytes(&postcard::to_stdvec(&value).unwrap()).unwrap()
}

pub(super) fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

pub(super) fn lock(name: &str) -> LeaseName {
    LeaseName { kind: LeaseKind::Lock, name: name.to_owned() }
}

pub(super) fn acquire(name: &str) -> Ask {
    Ask::Change(Change::Acquire { of: lock(name), limit: 1, lease_ms: 30_000 })
}

pub(super) fn semaphore(name: &str, limit: u32) -> Ask {
    let of = LeaseName { kind: LeaseKind::Semaphore, name: name.to_owned() };
    Ask::Change(Change::Acquire { of, limit, lease_ms: 30_000 })
}

pub(super) fn release(name: &str, token: u64) -> Ask {
    Ask::Change(Change::Release { of: lock(name), token })
}

pub(super) fn put(queue: &str, maxsize: u64, value: &'static str) -> Ask {
    Ask::Change(Change::Put { queue: queue.to_owned(), maxsize, value: Bytes::from_static(value.as_bytes()) })
}

pub(super) fn get(queue: &str) -> Ask {
    Ask::Change(Change::Get { queue: queue.to_owned() })
}

pub(super) fn read(read: Read) -> Ask {
    Ask::Read(read)
}

pub(super) fn value(text: &'static str) -> Result<Outcome, Refused> {
    Ok(Outcome::Value(Bytes::from_static(text.as_bytes())))
}

/// The token of a granted lease.
#[track_caller]
pub(super) fn token(outcome: Option<Result<Outcome, Refused>>) -> u64 {
    match outcome {
        Some(Ok(Outcome::Granted(token))) => token,
        other => panic!("no grant: {other:?}"),
    }
}

impl Env {
    pub(super) fn new() -> Env {
        Env::of(Coordination::default(), Time(0))
    }

    /// Creates a coordinator that continues from an agreed state.
    pub(super) fn of(committed: Coordination, now: Time) -> Env {
        let committed = round_trip(committed);
        Env {
            coordinator: Coordinator::new(now, UNIX_MS, committed.clone()),
            committed,
            proposed: None,
            auto_commit: true,
            now,
            inboxes: BTreeMap::new(),
            closed: Vec::new(),
            next_link: 0,
        }
    }

    /// Replaces the coordinator, as another node has taken over.
    pub(super) fn fail_over(&mut self) {
        let committed = std::mem::take(&mut self.committed);
        *self = Env::of(committed, self.now);
    }

    pub(super) fn event(&mut self, event: Event) {
        self.handle(event);
        while self.auto_commit && self.commit() {}
    }

    /// Commits the proposed steps. Returns false if there were none.
    pub(super) fn commit(&mut self) -> bool {
        let Some(steps) = self.proposed.take() else { return false };
        self.committed.apply(&round_trip(steps));
        self.handle(Event::Logged);
        true
    }

    fn handle(&mut self, event: Event) {
        let mut effects = Effects::default();
        self.coordinator.handle(self.now, event, &mut effects);
        for (link, message) in effects.to_sessions {
            self.inboxes.entry(link).or_default().push(round_trip(message));
        }
        self.closed.extend(effects.close);
        if let Some(steps) = effects.to_log {
            assert!(self.proposed.replace(steps).is_none(), "two proposals at a time");
        }
        self.coordinator.check_invariants();
        self.committed.check_invariants();
    }

    pub(super) fn join(&mut self, session: u128, is_new: bool) -> LinkId {
        self.next_link += 1;
        let link = LinkId(self.next_link);
        let session = SessionId(session);
        self.event(Event::Joined { link, node: node(session.0 as u8), session, is_new });
        link
    }

    /// Opens a session.
    pub(super) fn session(&mut self, session: u128) -> LinkId {
        let link = self.join(session, true);
        assert_eq!(self.messages(link), [ToSession::Opened]);
        link
    }

    pub(super) fn messages(&mut self, link: LinkId) -> Vec<ToSession> {
        self.inboxes.remove(&link).unwrap_or_default()
    }

    pub(super) fn send(&mut self, link: LinkId, message: FromSession) {
        self.event(Event::Said { link, message: round_trip(message) });
    }

    /// Sends a request that may wait without limit.
    pub(super) fn ask(&mut self, link: LinkId, number: u64, ask: Ask) {
        self.ask_with_timeout(link, number, None, ask);
    }

    pub(super) fn ask_with_timeout(&mut self, link: LinkId, number: u64, wait_ms: Option<u64>, ask: Ask) {
        self.send(link, FromSession::Request { number, seen: 0, wait_ms, ask });
    }

    /// The answer to this request, which must be the only message to the link.
    #[track_caller]
    pub(super) fn answer(&mut self, link: LinkId, number: u64) -> Option<Result<Outcome, Refused>> {
        match self.messages(link).as_slice() {
            [] => None,
            [ToSession::Answer { number: of, outcome, .. }] if *of == number => Some(outcome.clone()),
            other => panic!("not the answer to {number} alone: {other:?}"),
        }
    }

    /// Sends a request that must be answered immediately, and returns the answer.
    #[track_caller]
    pub(super) fn get(&mut self, link: LinkId, number: u64, ask: Ask) -> Result<Outcome, Refused> {
        self.ask_with_timeout(link, number, Some(0), ask);
        self.answer(link, number).expect("an immediate answer")
    }

    /// Advances the clock while these links send a heartbeat every second.
    pub(super) fn advance_time(&mut self, seconds: u64, alive: &[LinkId]) {
        for _ in 0..seconds {
            self.now.0 += 1_000_000;
            for link in alive {
                self.send(*link, FromSession::Ping { number: 0, seen: 0 });
                let mut messages = self.messages(*link);
                messages.retain(|message| *message != ToSession::Pong { number: 0 });
                if !messages.is_empty() {
                    self.inboxes.insert(*link, messages);
                }
            }
            self.event(Event::Tick);
        }
    }
}
