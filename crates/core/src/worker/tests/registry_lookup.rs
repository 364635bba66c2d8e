//! Tests of registry lookups and listings.

use super::env::{Env, task};
use crate::ids::Attempt;

fn env_with_lookups() -> Env {
    let mut env = Env::new(1);
    env.enable_lookups();
    env
}

#[test]
fn registry_is_searched_before_an_input_is_reported_missing() {
    let mut env = env_with_lookups();
    env.compute(5, &[(0, &[1])]);
    env.expect(&["fetch 0 from 1"]);
    env.fetched(1, &[(0, None)]);
    env.expect(&["seek 0#0"]);
    env.lookup_done(task(0), Some(10));
    env.expect(&["> replica 0", "run 5#1 (0)"]);
}

#[test]
fn failed_lookup_reports_only_the_named_holders() {
    let mut env = env_with_lookups();
    env.compute(5, &[(0, &[1]), (1, &[])]);
    env.expect(&["fetch 0 from 1", "seek 1#0"]);
    env.lose_peer(1);
    env.fetched(1, &[(0, None)]);
    env.expect(&["seek 0#0"]);
    env.lookup_done(task(0), None);
    env.expect(&["> missing for 5#1: 0 not at 1"]);
    env.lookup_done(task(1), Some(10));
    env.expect(&["free 1"]);
    env.expect_idle();
}

#[test]
fn newly_named_holder_is_tried_and_allows_another_lookup() {
    let mut env = env_with_lookups();
    env.compute(5, &[(0, &[])]);
    env.compute(6, &[(0, &[2])]);
    env.expect(&["seek 0#0"]);
    env.lookup_done(task(0), None);
    env.expect(&["fetch 0 from 2"]);
    env.fetched(2, &[(0, None)]);
    env.expect(&["seek 0#0"]);
    env.lookup_done(task(0), None);
    env.expect(&["> missing for 5#1: 0 not at 2", "> missing for 6#1: 0 not at 2"]);
    env.expect_idle();
}

#[test]
fn parts_and_requested_replicas_are_looked_up_too() {
    let mut env = env_with_lookups();
    env.compute_part(5, 3, 0, &[(0, &[])]);
    env.acquire(&[(1, &[])]);
    env.expect(&["seek 0/3#0", "seek 1#0"]);
    env.lookup_done(task(0).part(3), Some(2));
    env.expect(&["run 5#1 (0/3)"]);
    env.lookup_done(task(1), None);
    env.expect(&["> not acquired 1"]);
}

#[test]
fn paused_worker_defers_lookups() {
    let mut env = env_with_lookups();
    env.pause(true);
    env.compute(5, &[(0, &[])]);
    env.expect(&["> status paused=true"]);
    env.pause(false);
    env.expect(&["> status paused=false", "seek 0#0"]);
}

#[test]
fn lookup_result_is_dropped_after_a_failover() {
    let mut env = env_with_lookups();
    env.compute(5, &[(0, &[])]);
    env.expect(&["seek 0#0"]);
    env.lose_scheduler();
    env.registered();
    env.compute(5, &[(0, &[])]);
    env.expect(&["> has ; runs "]);
    env.lookup_done(task(0), Some(10));
    env.expect(&["free 0", "seek 0#0"]);
    env.lookup_done(task(0), None);
    env.expect(&["> missing for 5#1: 0 not at "]);
    env.expect_idle();
}

#[test]
fn holds_try_is_false_while_the_output_may_be_overwritten() {
    let mut env = env_with_lookups();
    env.compute(5, &[]);
    env.executed(5, 1);
    assert!(env.worker.holds_try(task(5), Attempt(1)) && env.worker.holds_try(task(5).part(2), Attempt(1)));
    assert!(!env.worker.holds_try(task(5), Attempt(2)) && !env.worker.holds_try(task(6), Attempt(1)));
    env.compute(6, &[]);
    env.cancel(6, 1);
    env.stored(6);
    assert!(!env.worker.holds_try(task(6), Attempt(0)), "a thread may still put its output there");
}

#[test]
fn listing_expires_unless_the_next_scheduler_renews_it() {
    let mut env = env_with_lookups();
    env.compute(5, &[]);
    env.executed(5, 1);
    env.stored(6);
    env.take();
    env.list(&[5, 6, 7]);
    env.expect(&["list 5#1: 10 bytes, 5 of dataset a", "list 6#0: 10 bytes, 6 of dataset a"]);
    env.tick(70_000_000);
    env.expect(&[]);
    env.lose_scheduler();
    env.tick(70_000_000);
    env.expect(&[]);
    env.registered();
    env.take();
    env.list(&[6]);
    env.expect(&["list 6#0: 10 bytes, 6 of dataset a"]);
    env.tick(70_000_000);
    assert!(env.take().contains(&"unlist 5".to_owned()));
    env.tick(70_000_000);
    assert!(!env.take().iter().any(|line| line.starts_with("unlist")));
}
