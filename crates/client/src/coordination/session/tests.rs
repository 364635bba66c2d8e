use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use starling_core::coordination::LeaseKind;

use super::*;

const LEASE: Duration = Duration::from_secs(10);

fn of() -> LeaseName {
    LeaseName { kind: LeaseKind::Lock, name: "l".to_owned() }
}

fn acquire() -> Ask {
    Ask::Change(Change::Acquire { of: of(), limit: 1, lease_ms: LEASE.as_millis() as u32 })
}

fn get() -> Ask {
    Ask::Change(Change::Get { queue: "q".to_owned() })
}

fn answer(number: u64, outcome: Outcome) -> ToSession {
    ToSession::Answer { number, seq: Some(number), outcome: Ok(outcome) }
}

/// A session whose link was requested `ago` before now.
fn open_session(ago: Duration) -> ClientSession {
    let session = ClientSession::default();
    session.link_opened(Instant::now() - ago);
    session.take_queue();
    session
}

/// Takes the queued messages without the pings.
fn queued_messages(session: &ClientSession) -> Vec<FromSession> {
    let (mut messages, _) = session.take_queue();
    messages.retain(|message| !matches!(message, FromSession::Ping { .. }));
    messages
}

/// A request as it is sent for the first time.
fn request(number: u64, seen: u64, ask: Ask) -> FromSession {
    FromSession::Request { number, seen, wait_ms: None, ask }
}

fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn a_reply_reaches_its_caller_and_the_next_request_acknowledges_it() {
    let session = open_session(Duration::ZERO);
    let mut pending = Box::pin(session.ask(get(), None));
    assert!(poll(pending.as_mut()).is_pending());
    assert_eq!(queued_messages(&session), [request(1, 0, get())]);
    session.handle_message(answer(1, Outcome::Value(Bytes::from_static(b"x")))).unwrap();
    assert!(matches!(poll(pending.as_mut()), Poll::Ready(Ok(Outcome::Value(_)))));
    drop(pending);
    session.send_one_way(Change::SetEvent("e".to_owned()));
    assert_eq!(queued_messages(&session), [request(2, 1, Ask::Change(Change::SetEvent("e".to_owned())))]);
}

#[test]
fn a_grant_to_an_abandoned_request_is_released() {
    let session = open_session(Duration::ZERO);
    let value = Bytes::from_static(b"x");
    let put_back = Change::PutBack { queue: "q".to_owned(), value: value.clone() };
    let release = Change::Release { of: of(), token: 7 };
    for (ask, outcome, undo) in [(get(), Outcome::Value(value), put_back), (acquire(), Outcome::Granted(7), release)] {
        // The caller stops waiting before the answer comes.
        let mut pending = Box::pin(session.ask(ask.clone(), None));
        assert!(poll(pending.as_mut()).is_pending());
        drop(pending);
        let number = session.lock().next_number;
        assert_eq!(queued_messages(&session).last(), Some(&FromSession::Cancel { number }));
        session.handle_message(answer(number, outcome.clone())).unwrap();
        let sent = queued_messages(&session);
        assert!(
            matches!(&sent[..], [FromSession::Request { ask: Ask::Change(change), .. }] if *change == undo),
            "{sent:?}"
        );
        // The caller stops waiting after the answer has come.
        let mut pending = Box::pin(session.ask(ask, None));
        assert!(poll(pending.as_mut()).is_pending());
        let number = session.lock().next_number;
        session.handle_message(answer(number, outcome)).unwrap();
        drop(pending);
        let sent = queued_messages(&session);
        assert!(
            matches!(&sent[..], [_, FromSession::Request { ask: Ask::Change(change), .. }] if *change == undo),
            "{sent:?}"
        );
        assert!(!session.holds(7));
    }
}

#[test]
fn a_lease_runs_from_the_last_acknowledgement_and_is_pinged_three_times_per_period() {
    let session = open_session(Duration::from_secs(5));
    session.send_one_way(Change::Acquire { of: of(), limit: 1, lease_ms: LEASE.as_millis() as u32 });
    let (_, idle) = session.take_queue();
    session.lock().in_flight.clear();
    let mut pending = Box::pin(session.ask(acquire(), None));
    assert!(poll(pending.as_mut()).is_pending());
    let number = session.lock().next_number;
    session.handle_message(answer(number, Outcome::Granted(7))).unwrap();
    assert!(matches!(poll(pending.as_mut()), Poll::Ready(Ok(Outcome::Granted(7)))));
    assert!(session.holds(7) && !*session.watch_lease(7).borrow());
    let (_, next) = session.take_queue();
    assert!(next <= idle && next <= Instant::now() + LEASE / 3);
    let expiry = session.expire_leases().unwrap();
    assert!(expiry <= Instant::now() + LEASE && expiry > Instant::now());
}

#[test]
fn an_expired_lease_is_not_revived_by_later_messages() {
    let session = open_session(Duration::ZERO);
    session.lock().leases.insert(7, HeldLease { of: of(), length: LEASE, lost: watch::Sender::new(false) });
    let lost = session.watch_lease(7);
    assert!(session.holds(7));
    session.lock().acknowledged_at = Some(Instant::now() - LEASE);
    // A new link opens before the expiry was noticed.
    session.link_opened(Instant::now());
    assert!(!session.holds(7) && *lost.borrow() && *session.watch_lease(7).borrow());
    let release = Ask::Change(Change::Release { of: of(), token: 7 });
    assert!(matches!(&queued_messages(&session)[..], [FromSession::Request { ask, .. }] if *ask == release));
}

#[test]
fn a_lease_whose_loss_comes_with_its_grant_is_not_held() {
    let session = open_session(Duration::ZERO);
    let mut pending = Box::pin(session.ask(acquire(), None));
    assert!(poll(pending.as_mut()).is_pending());
    session.handle_message(answer(1, Outcome::Granted(7))).unwrap();
    session.handle_message(ToSession::Lost { token: 7 }).unwrap();
    assert!(matches!(poll(pending.as_mut()), Poll::Ready(Ok(Outcome::Granted(7)))));
    assert!(!session.holds(7) && *session.watch_lease(7).borrow());
}

#[test]
fn only_unanswered_requests_are_resent_after_a_reconnect() {
    let session = open_session(Duration::ZERO);
    let mut first = Box::pin(session.ask(get(), None));
    let mut second = Box::pin(session.ask(acquire(), None));
    assert!(poll(first.as_mut()).is_pending() && poll(second.as_mut()).is_pending());
    queued_messages(&session);
    session.handle_message(answer(1, Outcome::Value(Bytes::new()))).unwrap();
    session.link_opened(Instant::now());
    assert_eq!(queued_messages(&session), [request(2, 1, acquire())]);
    // A request that was cancelled in the meantime does not wait.
    drop(second);
    session.link_opened(Instant::now());
    let resent = FromSession::Request { number: 2, seen: 1, wait_ms: Some(0), ask: acquire() };
    assert_eq!(queued_messages(&session), [resent]);
}

#[test]
fn ending_the_session_notifies_all_waiters() {
    let session = open_session(Duration::ZERO);
    let mut pending = Box::pin(session.ask(get(), None));
    assert!(poll(pending.as_mut()).is_pending());
    session.lock().leases.insert(7, HeldLease { of: of(), length: LEASE, lost: watch::Sender::new(false) });
    let lost = session.watch_lease(7);
    let Err(error) = session.handle_message(ToSession::NotOpened(Refused::Expired)) else {
        panic!("the session did not end")
    };
    session.end(error);
    let result = poll(pending.as_mut());
    assert!(matches!(result, Poll::Ready(Err(CoordinationError::Refused(Refused::Expired)))), "{result:?}");
    assert!(*lost.borrow());
    let next = poll(Box::pin(session.ask(get(), None)).as_mut());
    assert!(matches!(next, Poll::Ready(Err(CoordinationError::Refused(Refused::Expired)))), "{next:?}");
}
