//! Random messages in any order, with lost links and schedulers, checked against the invariants.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::env::{Env, lock};
use crate::coordination::{Ask, Change, Event, FromSession, LeaseKind, LeaseName, LinkId, Outcome, Read, ToSession};

const SESSIONS: u128 = 3;
const LIMIT: u32 = 2;

/// The next action.
#[derive(Clone, Debug)]
enum FuzzAction {
    Ask {
        client: u128,
        wait_ms: Option<u64>,
        kind: RequestKind,
    },
    /// Cancels one of the session's requests.
    Cancel {
        client: u128,
        age: u64,
    },
    /// Repeats the session's unanswered requests over another link.
    Reconnect {
        client: u128,
    },
    LinkLost {
        client: u128,
    },
    FailOver,
    Commit,
    AdvanceTime(u64),
    Ping {
        client: u128,
    },
}

#[derive(Clone, Debug)]
enum RequestKind {
    Acquire,
    /// Releases the last lease that the session was granted.
    Release,
    Lock,
    Put {
        maxsize: u64,
    },
    Get,
    Set,
    Clear,
    WaitSet,
    Arrive,
    Len,
}

fn kind() -> impl Strategy<Value = RequestKind> {
    prop_oneof![
        4 => Just(RequestKind::Acquire),
        3 => Just(RequestKind::Release),
        2 => Just(RequestKind::Lock),
        4 => (0..3u64).prop_map(|maxsize| RequestKind::Put { maxsize }),
        4 => Just(RequestKind::Get),
        1 => Just(RequestKind::Set),
        1 => Just(RequestKind::Clear),
        1 => Just(RequestKind::WaitSet),
        2 => Just(RequestKind::Arrive),
        1 => Just(RequestKind::Len),
    ]
}

fn actions() -> impl Strategy<Value = Vec<FuzzAction>> {
    let client = || 1..=SESSIONS;
    let wait = prop_oneof![2 => Just(None), 1 => Just(Some(0)), 1 => (1..40_000u64).prop_map(Some)];
    vec(
        prop_oneof![
            12 => (client(), wait, kind())
                .prop_map(|(client, wait_ms, kind)| FuzzAction::Ask { client, wait_ms, kind }),
            2 => (client(), 0..4u64).prop_map(|(client, age)| FuzzAction::Cancel { client, age }),
            2 => client().prop_map(|client| FuzzAction::Reconnect { client }),
            1 => client().prop_map(|client| FuzzAction::LinkLost { client }),
            1 => Just(FuzzAction::FailOver),
            6 => Just(FuzzAction::Commit),
            2 => (0..40_000_000u64).prop_map(FuzzAction::AdvanceTime),
            2 => client().prop_map(|client| FuzzAction::Ping { client }),
        ],
        0..120,
    )
}

/// A client that follows the protocol.
#[derive(Default)]
struct SessionModel {
    link: Option<LinkId>,
    has_opened: bool,
    next: u64,
    /// The unanswered requests.
    pending: BTreeMap<u64, Ask>,
    /// The sequence numbers whose answers the session has seen.
    seen: BTreeSet<u64>,
    leases: Vec<(LeaseName, u64)>,
    is_expired: bool,
}

impl SessionModel {
    fn seen(&self) -> u64 {
        (1..).take_while(|seq| self.seen.contains(seq)).last().unwrap_or(0)
    }
}

/// The value that a request puts into a queue.
fn value_of(ask: &Ask) -> Option<Bytes> {
    match ask {
        Ask::Change(Change::Put { value, .. }) => Some(value.clone()),
        _ => None,
    }
}

#[derive(Default)]
struct FuzzModel {
    sessions: BTreeMap<u128, SessionModel>,
    /// All tokens of each name, in the order in which the sessions received them.
    tokens: BTreeMap<LeaseName, BTreeSet<u64>>,
    values_put: u64,
    /// The values that requests put, then those that were certainly put.
    attempted_puts: BTreeSet<Bytes>,
    confirmed_puts: BTreeSet<Bytes>,
    received_values: BTreeSet<Bytes>,
}

impl FuzzModel {
    fn receive_replies(&mut self, env: &mut Env) {
        for (id, session) in &mut self.sessions {
            let Some(link) = session.link else { continue };
            for message in env.messages(link) {
                match message {
                    ToSession::Opened => session.has_opened = true,
                    ToSession::NotOpened(_) => {
                        // The session was away for too long, and never learns the results of its requests.
                        (session.link, session.is_expired) = (None, true);
                    }
                    ToSession::Answer { number, seq, outcome } => {
                        let Some(ask) = session.pending.remove(&number) else {
                            panic!("session {id}: two answers to {number}")
                        };
                        session.seen.extend(seq);
                        let outcome = outcome.expect("nothing here is refused");
                        match (ask, outcome) {
                            (Ask::Change(Change::Acquire { of, .. }), Outcome::Granted(token)) => {
                                let is_new = self.tokens.entry(of.clone()).or_default().insert(token);
                                assert!(is_new, "duplicate token");
                                session.leases.push((of, token));
                            }
                            (Ask::Change(Change::Get { .. }), Outcome::Value(value)) => {
                                assert!(self.attempted_puts.contains(&value), "a value that was never put");
                                assert!(self.received_values.insert(value), "duplicate value");
                            }
                            (ask, Outcome::Done) => self.confirmed_puts.extend(value_of(&ask)),
                            _ => {}
                        }
                    }
                    ToSession::Lost { token } => session.leases.retain(|(_, held)| *held != token),
                    ToSession::Pong { .. } => {}
                }
            }
        }
        for link in std::mem::take(&mut env.closed) {
            for session in self.sessions.values_mut().filter(|session| session.link == Some(link)) {
                session.link = None;
            }
        }
    }

    fn connect(&mut self, env: &mut Env, client: u128) {
        let is_new = !self.sessions.entry(client).or_default().has_opened;
        let link = env.join(client, is_new);
        let session = self.sessions.entry(client).or_default();
        session.link = Some(link);
        for (number, ask) in session.pending.clone() {
            let seen = session.seen();
            env.send(link, FromSession::Request { number, seen, wait_ms: None, ask });
        }
    }

    fn ask(&mut self, env: &mut Env, client: u128, wait_ms: Option<u64>, kind: &RequestKind) {
        let session = self.sessions.entry(client).or_default();
        let (Some(link), false) = (session.link, session.is_expired) else { return };
        let semaphore = LeaseName { kind: LeaseKind::Semaphore, name: "s".to_owned() };
        let ask = match kind {
            RequestKind::Acquire => Ask::Change(Change::Acquire { of: semaphore, limit: LIMIT, lease_ms: 20_000 }),
            RequestKind::Lock => Ask::Change(Change::Acquire { of: lock("l"), limit: 1, lease_ms: 5_000 }),
            RequestKind::Release => match session.leases.pop() {
                Some((of, token)) => Ask::Change(Change::Release { of, token }),
                None => return,
            },
            RequestKind::Put { maxsize } => {
                self.values_put += 1;
                let value = Bytes::from(self.values_put.to_string());
                self.attempted_puts.insert(value.clone());
                Ask::Change(Change::Put { queue: "q".to_owned(), maxsize: *maxsize, value })
            }
            RequestKind::Get => Ask::Change(Change::Get { queue: "q".to_owned() }),
            RequestKind::Set => Ask::Change(Change::SetEvent("e".to_owned())),
            RequestKind::Clear => Ask::Change(Change::ClearEvent("e".to_owned())),
            RequestKind::WaitSet => Ask::Read(Read::WaitSet("e".to_owned())),
            RequestKind::Arrive => Ask::Arrive { barrier: "b".to_owned(), parties: 2 },
            RequestKind::Len => Ask::Read(Read::Len("q".to_owned())),
        };
        session.next += 1;
        session.pending.insert(session.next, ask.clone());
        let (number, seen) = (session.next, session.seen());
        env.send(link, FromSession::Request { number, seen, wait_ms, ask });
    }

    fn apply_action(&mut self, env: &mut Env, next: &FuzzAction) {
        match next {
            FuzzAction::Ask { client, wait_ms, kind } => self.ask(env, *client, *wait_ms, kind),
            FuzzAction::Cancel { client, age } => {
                let session = &self.sessions[client];
                if let (Some(link), Some(number)) = (session.link, session.next.checked_sub(*age)) {
                    env.send(link, FromSession::Cancel { number });
                }
            }
            FuzzAction::Reconnect { client } => self.connect(env, *client),
            FuzzAction::LinkLost { client } => {
                if let Some(link) = self.sessions.entry(*client).or_default().link.take() {
                    env.event(Event::LinkClosed(link));
                    env.messages(link);
                }
            }
            FuzzAction::FailOver => {
                // The quorum may or may not have agreed on the proposed steps.
                let auto_commit = env.auto_commit;
                env.fail_over();
                env.auto_commit = auto_commit;
                self.sessions.values_mut().for_each(|session| session.link = None);
                (1..=SESSIONS).for_each(|client| self.connect(env, client));
            }
            FuzzAction::Commit => drop(env.commit()),
            FuzzAction::AdvanceTime(micros) => {
                env.now.0 += micros;
                env.event(Event::Tick);
            }
            FuzzAction::Ping { client } => {
                let session = &self.sessions[client];
                if let Some(link) = session.link {
                    env.send(link, FromSession::Ping { number: 0, seen: session.seen() });
                }
            }
        }
        self.receive_replies(env);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    /// `Env` checks the invariants of both machines after every event: no name has more leases than its limit, the
    /// first request in each list has a reason to wait, and bytes are counted. This test checks that no answer, token
    /// or value comes twice, and that nothing is lost at the end.
    #[test]
    fn nothing_is_lost_or_duplicated_under_random_events(steps in actions(), auto_commit: bool) {
        let mut env = Env::new();
        let mut model = FuzzModel::default();
        (1..=SESSIONS).for_each(|client| model.connect(&mut env, client));
        model.receive_replies(&mut env);
        env.auto_commit = auto_commit;
        for next in &steps {
            model.apply_action(&mut env, next);
        }
        // All sessions come back and take all values that were put.
        env.auto_commit = true;
        while env.commit() {}
        (1..=SESSIONS).for_each(|client| model.connect(&mut env, client));
        model.receive_replies(&mut env);
        let reader = env.session(99);
        let mut remaining = BTreeSet::new();
        for number in 1.. {
            env.ask_with_timeout(reader, number, Some(0), Ask::Change(Change::Get { queue: "q".to_owned() }));
            match env.answer(reader, number) {
                Some(Ok(Outcome::Value(value))) => assert!(remaining.insert(value), "duplicate value"),
                _ => break,
            }
            model.receive_replies(&mut env);
        }
        model.receive_replies(&mut env);
        prop_assert!(remaining.is_disjoint(&model.received_values), "duplicate value");
        let all_values: BTreeSet<Bytes> = remaining.union(&model.received_values).cloned().collect();
        let pending = model.sessions.values().flat_map(|session| session.pending.values());
        let may_be_put: BTreeSet<Bytes> = pending.filter_map(value_of).collect();
        prop_assert!(all_values.iter().all(|value| model.confirmed_puts.contains(value) || may_be_put.contains(value)));
        // Nobody knows the results of a session that was away for too long.
        if model.sessions.values().all(|session| !session.is_expired) {
            let confirmed = &model.confirmed_puts;
            prop_assert!(confirmed.is_subset(&all_values), "lost: {confirmed:?} of {all_values:?}");
        }
        prop_assert_eq!(&env.committed, env.coordinator.state());
    }
}
