//! Tests of replicas that the scheduler requests with `Acquire`.

use super::env::{Env, OWN_ID};
use crate::worker::Event;

use super::env::task;

#[test]
fn replica_is_fetched_kept_and_reported() {
    let mut env = Env::new(1);
    env.acquire(&[(0, &[1]), (1, &[1, 2])]);
    env.expect(&["fetch 0 1 from 1"]);
    env.fetched(1, &[(0, Some(10)), (1, None)]);
    env.expect(&["> replica 0", "fetch 1 from 2"]);
    env.fetched(2, &[(1, Some(10))]);
    env.expect(&["> replica 1"]);
    assert!(env.holds(0) && env.holds(1));
    env.free(0);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn present_output_is_reported_immediately_and_kept() {
    let mut env = Env::new(1);
    env.stored(8);
    env.compute(0, &[(8, &[])]);
    env.free(8);
    env.acquire(&[(8, &[1])]);
    env.expect(&["run 0#1 (8)", "> replica 8"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
    assert!(env.holds(8));
}

#[test]
fn replica_without_a_holder_is_not_acquired() {
    let mut env = Env::new(1);
    env.acquire(&[(0, &[]), (1, &[OWN_ID, 99]), (2, &[1])]);
    env.expect(&["> not acquired 0", "> not acquired 1", "fetch 2 from 1"]);
    env.fetched(1, &[(2, None)]);
    env.expect(&["> not acquired 2"]);
    env.acquire(&[(3, &[1]), (4, &[1])]);
    env.expect(&["fetch 3 4 from 1"]);
    env.acquire(&[(5, &[1])]);
    env.lose_peer(1);
    env.expect(&["> not acquired 5"]);
    env.fetched(1, &[]);
    env.expect(&["> not acquired 3", "> not acquired 4"]);
    env.expect_idle();
}

#[test]
fn replica_that_does_not_fit_is_not_acquired() {
    let mut env = Env::new(1);
    env.acquire(&[(0, &[1, 2])]);
    env.event(Event::NoRoom { task: task(0), message: "full".into() });
    env.expect(&["fetch 0 from 1", "> not acquired 0"]);
    env.fetched(1, &[(0, None)]);
    env.expect(&[]);
    env.expect_idle();
}

#[test]
fn inputs_are_fetched_before_replicas() {
    let mut env = Env::with(1, 1, 1_000);
    env.compute(5, &[(0, &[1])]);
    env.acquire(&[(1, &[2])]);
    env.compute(6, &[(2, &[3])]);
    env.expect(&["fetch 0 from 1"]);
    env.fetched(1, &[(0, None)]);
    env.expect(&["> missing for 5#1: 0 not at 1", "fetch 2 from 3"]);
    env.fetched(3, &[(2, None)]);
    env.expect(&["> missing for 6#1: 2 not at 3", "fetch 1 from 2"]);
}

#[test]
fn replica_outlives_the_assignment_that_waited_for_it() {
    let mut env = Env::new(1);
    env.compute(5, &[(0, &[1])]);
    env.acquire(&[(0, &[1])]);
    env.expect(&["fetch 0 from 1"]);
    env.cancel(5, 1);
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&["> replica 0"]);
    assert!(env.holds(0));
    env.expect_idle();
}

#[test]
fn replica_that_is_also_an_input_is_reported_once() {
    let mut env = Env::new(1);
    env.acquire(&[(0, &[1])]);
    env.compute(5, &[(0, &[1])]);
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&["fetch 0 from 1", "> replica 0", "run 5#1 (0)"]);
}

#[test]
fn replica_of_a_local_task_is_answered_when_the_task_ends() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.acquire(&[(0, &[]), (1, &[])]);
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "> replica 0", "run 1#1 ()"]);
    env.failed(1, 1);
    env.expect(&["> failed 1#1", "> not acquired 1"]);
    env.expect_idle();
}

#[test]
fn cancelled_result_is_kept_as_a_requested_replica() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.cancel(0, 1);
    env.acquire(&[(0, &[1])]);
    env.executed(0, 1);
    env.expect(&["run 0#1 ()", "cancel 0#1", "fetch 0 from 1", "> replica 0"]);
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&[]);
    assert!(env.holds(0));
}

#[test]
fn freed_replica_is_not_acquired() {
    let mut env = Env::with(1, 1, 1_000);
    env.acquire(&[(0, &[1]), (1, &[2])]);
    env.expect(&["fetch 0 from 1"]);
    env.free(0);
    env.free(1);
    // An output that the machine does not know is freed too.
    env.expect(&["> not acquired 0", "> not acquired 1", "free 1"]);
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn losing_the_scheduler_drops_replica_requests() {
    let mut env = Env::new(1);
    env.acquire(&[(0, &[1])]);
    env.lose_scheduler();
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&["fetch 0 from 1", "free 0"]);
    env.expect_idle();
}
