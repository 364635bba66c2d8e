//! Tests of scattered values that their client sends again.

use super::env::{Env, spec};
use crate::ids::{ClientId, JobId, Term};
use crate::protocol::{ClientMessage, Input, LedgerEntry};
use crate::scheduler::TaskState;
use crate::wire::{FromClient, KeptName};

fn offer_to_resend(env: &mut Env, client: u32) {
    env.client(client, ClientMessage::OfferResend { job: JobId(0) });
}

/// Task 1 runs on worker 1, which alone has its input, the scattered value 0.
fn started_env() -> Env {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        offer_to_resend(env, 0);
        env.scatter(0, 50, &[1]);
        env.submit(vec![spec(1, &[0])]);
    });
    env
}

#[test]
fn a_task_waits_until_its_lost_value_is_sent_again() {
    let mut env = started_env();
    env.lose(1);
    env.expect(&["w2 < gone 1", "c0 < gone 1", "c0 < recomputing 0"]);
    env.scatter(0, 50, &[2]);
    env.expect(&["w2 < compute 1#2 (0@2)", "c0 < finished 0: 50 bytes at 2"]);
}

#[test]
fn released_value_is_requested_when_its_dependent_reruns() {
    let mut env = started_env();
    env.discarding_effects(|env| {
        env.release(&[0]);
        env.finish(1, 1, 1);
    });
    env.lose(1);
    env.expect(&["w2 < gone 1", "c0 < gone 1", "c0 < recomputing 1", "c0 < recomputing 0"]);
}

#[test]
fn value_that_the_client_lacks_fails_its_dependents() {
    let mut env = started_env();
    env.lose(1);
    env.scatter(0, 0, &[]);
    assert_eq!((env.state(0), env.state(1)), (TaskState::Erred, TaskState::Erred));
}

#[test]
fn value_resent_to_a_lost_worker_is_requested_again() {
    let mut env = started_env();
    env.discarding_effects(|env| env.lose(1));
    env.scatter(0, 50, &[1]);
    env.expect(&["c0 < recomputing 0"]);
}

#[test]
fn a_value_that_comes_too_late_is_freed() {
    let mut env = started_env();
    env.discarding_effects(|env| {
        env.lose(1);
        env.release(&[0, 1]);
    });
    env.scatter(0, 50, &[2]);
    env.expect(&["w2 < free 0"]);
}

#[test]
fn data_set_of_scattered_data_gets_two_replicas_and_does_not_wait_for_a_lost_client() {
    let mut env = started_env();
    let name = KeptName::DataSet("a".to_owned());
    env.client(0, FromClient::Keep { token: 5, name, job: JobId(0), wanted: vec![1] });
    let logged = env.take_to_log();
    assert!(matches!(&logged[..], [LedgerEntry::Keep(kept)] if kept.tasks[0].options.replicas == 2), "{logged:?}");
    env.lose(1);
    assert_eq!(env.state(1), TaskState::Waiting);
    env.input(Input::ClientLost { client: ClientId(0) });
    assert_eq!(env.state(1), TaskState::Erred);
}

#[test]
fn the_next_scheduler_asks_only_for_the_missing_values_that_are_needed() {
    let mut env = Env::recovering(Term(1), |_| {});
    env.join(1, 1);
    env.inventory(1, &[(2, 1, 10)], &[]);
    env.resume(1);
    offer_to_resend(&mut env, 1);
    env.restore_chunk(1, vec![spec(2, &[0]), spec(3, &[1])], &[(0, 50), (1, 50)], &[], Some(4));
    env.discarding_effects(|env| env.client(1, FromClient::Release { tasks: [0, 1].map(super::env::task).into() }));
    env.input(Input::Recovered);
    env.expect(&["c1 < finished 2: 10 bytes at 1", "c1 < recomputing 1"]);
}
