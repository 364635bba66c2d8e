//! Tests of locks and semaphores: their holders, deadlines and tokens.

use super::env::{Env, acquire, lock, node, release, semaphore, token};
use crate::coordination::{
    Ask, Change, Coordination, Event, FromSession, LeaseName, LinkId, Outcome, Read, Refused, ToSession,
};
use crate::ids::{Term, Time};
use crate::protocol::{LedgerEntry, LedgerState};

fn leases(env: &mut Env, link: LinkId, number: u64, of: LeaseName) -> u64 {
    match env.get(link, number, Ask::Read(Read::Leases(of))) {
        Ok(Outcome::Count(count)) => count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn lock_is_granted_in_fifo_order_with_increasing_tokens() {
    let mut env = Env::new();
    let links: Vec<LinkId> = (1..=3).map(|session| env.session(session)).collect();
    for link in &links {
        env.ask(*link, 1, acquire("l"));
    }
    let mut last = 0;
    for (at, link) in links.iter().enumerate() {
        let granted = token(env.answer(*link, 1));
        assert!(granted > last);
        last = granted;
        assert!(links[at + 1..].iter().all(|later| !env.inboxes.contains_key(later)));
        assert_eq!(env.get(*link, 2, release("l", granted)), Ok(Outcome::Flag(true)));
    }
    assert_eq!(env.get(links[0], 3, release("l", last)), Ok(Outcome::Flag(false)));
    assert_eq!(leases(&mut env, links[0], 4, lock("l")), 0);
}

#[test]
fn only_the_holder_can_release_a_lease() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    env.ask(a, 1, acquire("l"));
    let lease_token = token(env.answer(a, 1));
    assert_eq!(env.get(b, 1, release("l", lease_token)), Ok(Outcome::Flag(false)));
    assert_eq!(env.get(b, 2, acquire("l")), Ok(Outcome::TimedOut));
    assert_eq!(leases(&mut env, b, 3, lock("l")), 1);
}

#[test]
fn semaphore_enforces_its_limit_and_rejects_a_different_one() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    for number in 1..=2 {
        env.ask(a, number, semaphore("s", 2));
        token(env.answer(a, number));
    }
    env.ask(a, 3, semaphore("s", 2));
    assert_eq!(env.answer(a, 3), None);
    assert_eq!(env.get(b, 1, semaphore("s", 3)), Err(Refused::LimitDiffers { limit: 2 }));
    // A lock may have the same name as a semaphore.
    env.ask(b, 2, acquire("s"));
    token(env.answer(b, 2));
}

#[test]
fn silent_session_loses_its_lease_and_the_next_gets_a_greater_token() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    env.ask(a, 1, acquire("l"));
    let first = token(env.answer(a, 1));
    env.ask(b, 1, acquire("l"));
    env.advance_time(100, &[a, b]);
    assert_eq!(env.answer(b, 1), None);
    env.advance_time(30, &[b]);
    assert_eq!(env.answer(b, 1), None);
    env.advance_time(1, &[b]);
    assert!(token(env.answer(b, 1)) > first);
    assert_eq!(env.messages(a), [ToSession::Lost { token: first }]);
    // The first holder comes back too late.
    assert_eq!(env.get(a, 2, release("l", first)), Ok(Outcome::Flag(false)));
}

#[test]
fn expired_unacknowledged_grant_is_not_replayed() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    env.ask(a, 1, acquire("l"));
    let unacknowledged_token = token(env.answer(a, 1));
    env.event(Event::LinkClosed(a));
    env.advance_time(31, &[b]);
    env.ask(b, 1, acquire("l"));
    assert!(token(env.answer(b, 1)) > unacknowledged_token);
    let a = env.join(1, false);
    env.messages(a);
    env.ask(a, 1, acquire("l"));
    assert_eq!(env.answer(a, 1), Some(Ok(Outcome::TimedOut)));
}

#[test]
fn leases_are_released_when_the_session_or_its_node_leaves() {
    let mut env = Env::new();
    let links: Vec<LinkId> = (1..=3).map(|session| env.session(session)).collect();
    for link in &links {
        env.ask(*link, 1, acquire("l"));
    }
    token(env.answer(links[0], 1));
    env.send(links[0], FromSession::Leave);
    token(env.answer(links[1], 1));
    env.event(Event::NodeLeft(node(2)));
    token(env.answer(links[2], 1));
    assert_eq!(env.closed, [links[0], links[1]]);
}

#[test]
fn lost_link_keeps_the_lease_but_not_the_queue_position() {
    let mut env = Env::new();
    let [a, b, c] = [env.session(1), env.session(2), env.session(3)];
    for link in [a, b, c] {
        env.ask(link, 1, acquire("l"));
    }
    let lease_token = token(env.answer(a, 1));
    env.event(Event::LinkClosed(a));
    env.event(Event::LinkClosed(b));
    env.advance_time(20, &[c]);
    assert_eq!(env.answer(c, 1), None);
    let a = env.join(1, false);
    assert_eq!(env.messages(a), [ToSession::Opened]);
    assert_eq!(env.get(a, 2, release("l", lease_token)), Ok(Outcome::Flag(true)));
    token(env.answer(c, 1));
}

#[test]
fn failover_renews_leases_and_continues_the_tokens() {
    let mut env = Env::new();
    let [a, b] = [env.session(1), env.session(2)];
    env.ask(a, 1, acquire("l"));
    let first = token(env.answer(a, 1));
    env.ask(b, 1, acquire("l"));
    env.advance_time(25, &[]);
    env.fail_over();
    let b = env.join(2, false);
    env.messages(b);
    env.ask(b, 1, acquire("l"));
    env.advance_time(30, &[b]);
    assert_eq!(env.answer(b, 1), None);
    env.advance_time(1, &[b]);
    assert!(token(env.answer(b, 1)) > first);
}

#[test]
fn expired_session_is_rejected_and_a_new_one_is_accepted() {
    let mut env = Env::new();
    let a = env.session(1);
    env.event(Event::LinkClosed(a));
    env.advance_time(601, &[]);
    let again = env.join(1, false);
    assert_eq!(env.messages(again), [ToSession::NotOpened(Refused::Expired)]);
    assert_eq!(env.closed, [again]);
    env.session(2);
}

#[test]
fn tokens_increase_across_cluster_foundings() {
    let founded = |term| {
        let mut ledger = LedgerState::default();
        ledger.apply(LedgerEntry::Founded(term));
        let mut env = Env::of(Coordination::clone(&ledger.coordination), Time(0));
        let a = env.session(1);
        env.ask(a, 1, acquire("l"));
        token(env.answer(a, 1))
    };
    assert!(founded(Term::before_founding(1_800_000_000, 7)) < founded(Term::before_founding(1_800_000_001, 0)));
}

#[test]
fn lease_lasts_for_the_requested_duration() {
    let mut env = Env::new();
    let a = env.session(1);
    let short = |number: u64| Ask::Change(Change::Acquire { of: lock(&number.to_string()), limit: 1, lease_ms: 5_000 });
    env.ask(a, 1, short(1));
    let short_token = token(env.answer(a, 1));
    env.ask(a, 2, acquire("long"));
    token(env.answer(a, 2));
    env.advance_time(6, &[]);
    assert_eq!(env.messages(a), [ToSession::Lost { token: short_token }]);
    let b = env.session(2);
    assert_eq!((leases(&mut env, b, 1, lock("1")), leases(&mut env, b, 2, lock("long"))), (0, 1));
}
