//! Tests of time limits, resources and memory.

use std::sync::Arc;

use super::env::{Env, OWN_ID, assignment, needs, task};
use crate::failure::FailureCause;
use crate::ids::Attempt;
use crate::wire::{Assignment, FromWorker, WorkerStatus};
use crate::worker::{Effect, Event};

fn timed(index: u32, timeout_ms: u32) -> Assignment {
    Assignment { timeout_ms, ..assignment(index, &[]) }
}

fn with_gpus(index: u32, count: u64) -> Assignment {
    Assignment { requirements: Some(Arc::new(needs("gpu", count))), ..assignment(index, &[]) }
}

#[test]
fn a_task_that_runs_too_long_fails_and_its_thread_is_abandoned() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.compute(1, &[]);
    env.expect(&["run 0#1 ()"]);
    env.tick(4_999);
    env.expect(&[]);
    env.tick(1);
    env.expect(&["abandon 0#1", "> failed 0#1"]);
    env.tick(10_000);
    env.expect(&[]);
    // The executor confirms that it has abandoned the task.
    env.failed(0, 1);
    env.expect(&["run 1#1 ()"]);
    env.executed(1, 1);
    env.free(1);
    env.take();
    env.expect_idle();
}

#[test]
fn restarted_timeout_counts_from_the_restart() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.tick(4_000);
    env.worker.restart_time_limit(env.now, task(0), Attempt(1));
    env.tick(4_999);
    env.expect(&["run 0#1 ()"]);
    env.tick(1);
    env.expect(&["abandon 0#1", "> failed 0#1"]);
}

#[test]
fn restart_adds_no_timeout_to_a_task_without_one() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.worker.restart_time_limit(env.now, task(0), Attempt(1));
    env.tick(60_000_000);
    env.expect(&["run 0#1 ()"]);
}

#[test]
fn a_restart_gives_a_cancelled_task_no_more_time() {
    let mut env = Env::new(1);
    env.assign(timed(0, 60_000));
    env.cancel(0, 1);
    env.worker.restart_time_limit(env.now, task(0), Attempt(1));
    env.tick(5_000_000);
    assert!(env.take_effects().iter().any(|effect| matches!(effect, Effect::Abandon { .. })));
}

#[test]
fn failure_includes_the_timeout() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.tick(5_000);
    let effects = env.take_effects();
    let Some(Effect::ToScheduler(FromWorker::Failed { failure, .. })) = effects.last() else { panic!("{effects:?}") };
    assert_eq!(failure.cause, FailureCause::TimedOut { timeout_ms: 5 });
}

#[test]
fn timeout_starts_when_the_task_has_a_thread() {
    let mut env = Env::new(1);
    env.run_ahead(70);
    env.compute(9, &[]);
    env.executed(9, 1);
    env.take();
    env.compute(0, &[]);
    env.assign(timed(1, 5));
    env.compute(2, &[]);
    env.expect(&["run 0#1 ()"]);
    env.tick(6_000);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "run 1#1 ()", "run 2#1 ()"]);
    env.tick(4_999);
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7"]);
    env.tick(10_000);
    env.expect(&[]);
}

#[test]
fn a_result_that_came_just_too_late_is_dropped() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.tick(5_000);
    env.expect(&["run 0#1 ()", "abandon 0#1", "> failed 0#1"]);
    env.executed(0, 1);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn a_result_that_came_just_too_late_serves_the_next_attempt() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.tick(5_000);
    env.expect(&["run 0#1 ()", "abandon 0#1", "> failed 0#1"]);
    env.compute_again(0, 2, &[]);
    env.expect(&[]);
    env.executed(0, 1);
    env.expect(&["> finished 0#2: 10 bytes in 0"]);
    assert!(env.holds(0));
}

#[test]
fn next_attempt_runs_once_the_thread_is_abandoned() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.tick(5_000);
    env.expect(&["run 0#1 ()", "abandon 0#1", "> failed 0#1"]);
    env.compute_again(0, 2, &[]);
    env.expect(&[]);
    env.failed(0, 1);
    env.expect(&["run 0#2 ()"]);
    env.executed(0, 2);
    env.expect(&["> finished 0#2: 10 bytes in 7"]);
}

#[test]
fn timed_out_task_releases_its_inputs_and_dependents() {
    let mut env = Env::new(1);
    env.stored(8);
    let mut late = timed(0, 5);
    late.inputs = assignment(0, &[(8, &[])]).inputs;
    env.assign(late);
    env.compute(1, &[(0, &[OWN_ID])]);
    env.free(8);
    env.expect(&["run 0#1 (8)"]);
    env.tick(5_000);
    env.expect(&["abandon 0#1", "> failed 0#1", "free 8", "> missing for 1#1: 0 not at 0"]);
    env.failed(0, 1);
    env.expect_idle();
}

#[test]
fn fetched_replica_survives_a_timeout_of_its_task() {
    let mut env = Env::new(1);
    env.compute(5, &[(0, &[1])]);
    env.assign(timed(0, 5));
    env.fetched(1, &[(0, Some(10))]);
    env.expect(&["fetch 0 from 1", "run 0#1 ()"]);
    env.tick(5_000);
    env.expect(&["abandon 0#1", "> failed 0#1", "> replica 0"]);
    env.executed(0, 1);
    env.expect(&["run 5#1 (0)"]);
    assert!(env.holds(0));
}

#[test]
fn cancelled_task_is_abandoned_at_its_deadline() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.compute(1, &[]);
    env.cancel(0, 1);
    env.expect(&["run 0#1 ()", "cancel 0#1"]);
    env.tick(5_000);
    env.expect(&["abandon 0#1"]);
    env.failed(0, 1);
    env.expect(&["run 1#1 ()"]);
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.lose_scheduler();
    env.tick(5_000);
    env.failed(0, 1);
    env.expect(&["run 0#1 ()", "abandon 0#1"]);
    env.expect_idle();
}

#[test]
fn slots_of_cancelled_tasks_are_reported_and_eventually_freed() {
    let mut env = Env::new(2);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.cancel(0, 1);
    env.cancel(1, 1);
    env.expect(&["run 0#1 ()", "run 1#1 ()", "cancel 0#1", "cancel 1#1"]);
    env.tick(20_000);
    env.expect(&["> stopping 2"]);
    env.failed(0, 1);
    env.expect(&["> stopping 1"]);
    env.compute(2, &[]);
    env.compute(3, &[]);
    env.expect(&["run 2#1 ()"]);
    env.tick(4_979_999);
    env.expect(&[]);
    env.tick(1);
    env.expect(&["abandon 1#1", "> stopping 0"]);
    env.failed(1, 1);
    env.expect(&["run 3#1 ()"]);
    // Nothing is reported of a cancelled task that ends immediately.
    env.cancel(2, 1);
    env.failed(2, 1);
    env.tick(20_000);
    env.expect(&["cancel 2#1"]);
}

#[test]
fn slots_of_cancelled_tasks_are_reported_again_after_a_failover() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.cancel(0, 1);
    env.tick(20_000);
    env.expect(&["run 0#1 ()", "cancel 0#1", "> stopping 1"]);
    env.lose_scheduler();
    env.registered();
    env.expect(&["> has ; runs "]);
    env.tick(20_000);
    env.expect(&["> stopping 1"]);
}

#[test]
fn cancelled_task_keeps_its_resource_until_it_returns() {
    let mut env = Env::new(2);
    env.assign(with_gpus(0, 2));
    env.cancel(0, 1);
    env.assign(with_gpus(1, 1));
    env.tick(60_000_000);
    env.expect(&["run 0#1 ()", "cancel 0#1", "> stopping 1"]);
    env.failed(0, 1);
    env.expect(&["run 1#1 ()", "> stopping 0"]);
}

#[test]
fn rerun_waits_for_the_resource_of_its_cancelled_attempt() {
    let mut env = Env::new(2);
    env.assign(with_gpus(0, 2));
    env.cancel(0, 1);
    env.assign(Assignment { attempt: Attempt(2), ..with_gpus(0, 2) });
    env.tick(10_000_000);
    env.expect(&["run 0#1 ()", "cancel 0#1"]);
    env.failed(0, 1);
    env.expect(&["run 0#2 ()"]);
    env.executed(0, 2);
    env.expect(&["> finished 0#2: 10 bytes in 7"]);
}

#[test]
fn suspended_task_times_out_too() {
    let mut env = Env::new(1);
    env.assign(timed(0, 5));
    env.compute(1, &[]);
    env.compute(2, &[]);
    env.suspended(0, 1);
    env.expect(&["run 0#1 ()", "> suspended 0#1", "run 1#1 ()"]);
    env.tick(5_000);
    env.failed(0, 1);
    env.expect(&["abandon 0#1", "> failed 0#1"]);
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7", "run 2#1 ()"]);
}

#[test]
fn resource_is_held_until_the_thread_returns() {
    let mut env = Env::new(4);
    env.assign(with_gpus(0, 1));
    env.assign(with_gpus(1, 1));
    env.cancel(1, 1);
    env.assign(with_gpus(2, 1));
    env.assign(with_gpus(3, 1));
    env.compute(4, &[]);
    env.expect(&["run 0#1 ()", "run 1#1 ()", "cancel 1#1", "run 4#1 ()"]);
    env.executed(4, 1);
    env.expect(&["> finished 4#1: 10 bytes in 7"]);
    env.failed(1, 1);
    env.expect(&["run 2#1 ()"]);
    env.cancel(3, 1);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
}

#[test]
fn abandoned_task_holds_no_resource() {
    let mut env = Env::new(4);
    env.assign(Assignment { timeout_ms: 5, ..with_gpus(0, 2) });
    env.assign(with_gpus(1, 2));
    env.tick(5_000);
    env.expect(&["run 0#1 ()", "abandon 0#1", "> failed 0#1"]);
    env.failed(0, 1);
    env.expect(&["run 1#1 ()"]);
}

#[test]
fn task_that_needs_more_than_the_total_runs_alone() {
    let mut env = Env::new(4);
    env.assign(with_gpus(0, 1));
    env.assign(with_gpus(1, u64::MAX / 1000));
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "run 1#1 ()"]);
    env.assign(with_gpus(2, u64::MAX / 1000));
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7", "run 2#1 ()"]);
}

#[test]
fn paused_worker_starts_nothing_until_it_is_unpaused() {
    let mut env = Env::new(2);
    env.compute(0, &[]);
    env.compute(1, &[(8, &[1])]);
    env.expect(&["run 0#1 ()", "fetch 8 from 1"]);
    env.pause(true);
    env.expect(&["> status paused=true"]);
    env.compute(2, &[]);
    env.compute(3, &[(9, &[2])]);
    env.fetched(1, &[(8, Some(10))]);
    env.executed(0, 1);
    env.expect(&["> replica 8", "> finished 0#1: 10 bytes in 7"]);
    env.pause(false);
    env.expect(&["> status paused=false", "fetch 9 from 2", "run 1#1 (8)", "run 2#1 ()"]);
}

#[test]
fn status_is_reported_periodically_and_a_pause_immediately() {
    let mut env = Env::new(1);
    let status = |bytes| Event::Status(WorkerStatus { memory_bytes: bytes, ..WorkerStatus::default() });
    env.event(status(1));
    env.expect(&["> status paused=false"]);
    env.event(status(2));
    env.tick(999_999);
    env.expect(&[]);
    env.tick(1);
    env.expect(&["> status paused=false"]);
    env.tick(5_000_000);
    env.expect(&[]);
    env.pause(true);
    env.expect(&["> status paused=true"]);
    env.tick(1_000_000);
    env.expect(&["> status paused=true"]);
    env.lose_scheduler();
    env.tick(1);
    env.expect(&[]);
    env.registered();
    env.expect(&["> has ; runs ", "> status paused=true"]);
    env.tick(1);
    env.expect(&[]);
}

#[test]
fn worker_requests_retirement_and_leaves_when_allowed() {
    let mut env = Env::new(1);
    env.leave_wanted();
    env.expect(&["> leaving"]);
    env.order(crate::wire::ToWorker::Leave);
    env.expect(&["leave"]);
}

#[test]
fn unknown_task_is_not_recalled_stolen_or_resumed() {
    let mut env = Env::new(1);
    env.steal(3, 1);
    env.resumed(3, 1);
    env.recall_succeeds(3, 1);
    env.recall_fails(3, 1);
    env.acquire(&[]);
    env.lose_peer(99);
    env.expect(&[]);
    env.expect_idle();
}
