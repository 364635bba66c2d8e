//! Tests of replies that wait for a commit, and of the deduplication of resent requests.

use super::env::{Env, acquire, get, lock, put, read, release, token, value};
use crate::coordination::{Ask, Change, Event, FromSession, Outcome, Read, ToSession};

#[test]
fn replies_wait_for_the_commit_and_steps_are_batched() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    env.auto_commit = false;
    env.ask(a, 1, put("q", 0, "x"));
    assert_eq!(env.proposed.as_ref().map(Vec::len), Some(1));
    for number in 2..5 {
        env.ask(a, number, put("q", 0, "x"));
    }
    // A read waits too, because the values may never be agreed on.
    env.ask(b, 1, read(Read::Len("q".into())));
    assert!(env.inboxes.is_empty());
    env.send(b, FromSession::Ping { number: 9, seen: 0 });
    assert_eq!(env.messages(b), [ToSession::Pong { number: 9 }]);
    env.commit();
    assert_eq!(env.answer(a, 1), Some(Ok(Outcome::Done)));
    assert_eq!((env.proposed.as_ref().map(Vec::len), env.answer(b, 1)), (Some(3), None));
    env.commit();
    assert_eq!((env.messages(a).len(), env.answer(b, 1)), (3, Some(Ok(Outcome::Count(4)))));
    assert!(env.proposed.is_none());
}

#[test]
fn resent_request_is_applied_once_even_after_a_failover() {
    let mut env = Env::new();
    let a = env.session(1);
    env.ask(a, 1, put("q", 0, "x"));
    env.ask(a, 2, put("q", 0, "y"));
    env.ask(a, 3, get("q"));
    env.ask(a, 4, acquire("l"));
    let first = env.messages(a);
    env.fail_over();
    let a = env.join(1, false);
    assert_eq!(env.messages(a), [ToSession::Opened]);
    env.ask(a, 1, put("q", 0, "x"));
    env.ask(a, 2, put("q", 0, "y"));
    env.ask(a, 3, get("q"));
    env.ask(a, 4, acquire("l"));
    assert_eq!(env.messages(a), first);
    assert_eq!(env.get(a, 5, read(Read::Len("q".into()))), Ok(Outcome::Count(1)));
    assert_eq!(env.get(a, 6, get("q")), value("y"));
}

#[test]
fn blocked_request_resent_on_a_new_link_waits_once() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    env.ask(a, 1, get("q"));
    env.ask(a, 1, get("q"));
    env.event(Event::LinkClosed(a));
    let a = env.join(1, false);
    env.messages(a);
    env.ask(a, 1, get("q"));
    env.ask(b, 1, put("q", 0, "x"));
    env.ask(b, 2, put("q", 0, "y"));
    assert_eq!(env.answer(a, 1), Some(value("x")));
    env.messages(b);
    assert_eq!(env.get(b, 3, read(Read::Len("q".into()))), Ok(Outcome::Count(1)));
}

#[test]
fn new_link_replaces_the_old_one() {
    let mut env = Env::new();
    let old = env.session(1);
    env.ask(old, 1, get("q"));
    let new = env.join(1, false);
    assert_eq!((env.messages(new), env.closed.clone()), (vec![ToSession::Opened], vec![old]));
    // Messages over the old link are ignored.
    env.ask(old, 2, put("q", 0, "x"));
    env.event(Event::LinkClosed(old));
    assert_eq!(env.get(new, 3, read(Read::Len("q".into()))), Ok(Outcome::Count(0)));
}

#[test]
fn unacknowledged_open_can_be_repeated() {
    let mut env = Env::new();
    env.session(1);
    env.fail_over();
    env.session(1);
}

#[test]
fn acknowledged_results_are_discarded() {
    let mut env = Env::new();
    let a = env.session(1);
    env.ask(a, 1, acquire("l"));
    let messages = env.messages(a);
    let [ToSession::Answer { seq: Some(1), outcome: Ok(Outcome::Granted(lease_token)), .. }] = messages.as_slice()
    else {
        panic!("{messages:?}")
    };
    env.send(a, FromSession::Request { number: 2, seen: 1, wait_ms: None, ask: release("l", *lease_token) });
    assert_eq!(env.answer(a, 2), Some(Ok(Outcome::Flag(true))));
    // The first result is forgotten, so the same number stands for another request.
    env.ask(a, 1, acquire("l"));
    assert!(token(env.answer(a, 1)) > *lease_token);
    assert_eq!(env.get(a, 3, read(Read::Leases(lock("l")))), Ok(Outcome::Count(1)));
}

#[test]
fn large_acknowledged_results_are_discarded_without_another_request() {
    let mut env = Env::new();
    let a = env.session(1);
    let large = Ask::Change(Change::Put { queue: "q".into(), maxsize: 0, value: vec![7; 100_000].into() });
    env.ask(a, 1, large);
    env.ask(a, 2, get("q"));
    env.messages(a);
    let before = postcard::to_stdvec(&env.committed).unwrap().len();
    env.send(a, FromSession::Ping { number: 1, seen: 2 });
    assert!(postcard::to_stdvec(&env.committed).unwrap().len() + 100_000 <= before);
    assert_eq!(env.committed, *env.coordinator.state());
}
