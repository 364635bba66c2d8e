//! Tests of running and cancelling assigned tasks.

use super::env::{Env, assignment};
use crate::wire::Priority;

#[test]
fn a_task_without_inputs_runs_and_its_end_is_reported() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
    assert!(env.holds(0));
    env.free(0);
    env.expect(&["free 0"]);
    env.expect_idle();
}

#[test]
fn small_result_is_inlined_only_if_a_client_waits_for_it() {
    let mut env = Env::new(1);
    let mut wanted = assignment(0, &[]);
    wanted.inline_result = true;
    env.assign(wanted);
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes inline in 7"]);
}

#[test]
fn a_failure_is_reported_and_leaves_nothing() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.failed(0, 1);
    env.expect(&["run 0#1 ()", "> failed 0#1"]);
    assert!(!env.holds(0));
    env.expect_idle();
}

#[test]
fn ready_tasks_run_in_the_order_of_their_priority() {
    let mut env = Env::new(1);
    env.compute(5, &[]);
    let mut urgent = assignment(9, &[]);
    urgent.priority = Priority { user: -1, submission: 7, order: 7 };
    [assignment(7, &[]), assignment(6, &[]), urgent].into_iter().for_each(|assignment| env.assign(assignment));
    env.expect(&["run 5#1 ()"]);
    for (done, next) in [(5, 9), (9, 6), (6, 7)] {
        env.executed(done, 1);
        env.expect(&[&format!("> finished {done}#1: 10 bytes in 7"), &format!("run {next}#1 ()")]);
    }
}

#[test]
fn as_many_tasks_run_as_there_are_threads() {
    let mut env = Env::new(2);
    (0..4).for_each(|index| env.compute(index, &[]));
    env.expect(&["run 0#1 ()", "run 1#1 ()"]);
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7", "run 2#1 ()"]);
}

#[test]
fn duplicate_assignment_is_ignored() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(0, &[]);
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
}

#[test]
fn present_output_is_not_recomputed() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.executed(0, 1);
    env.take();
    env.compute_again(0, 2, &[]);
    env.expect(&["> finished 0#2: 10 bytes in 0"]);
}

#[test]
fn later_attempt_replaces_an_earlier_one() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.compute_again(1, 3, &[]);
    env.compute_again(1, 2, &[]);
    env.compute_again(0, 2, &[]);
    env.expect(&["run 0#1 ()"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#2: 10 bytes in 7", "run 1#3 ()"]);
}

#[test]
fn cancelled_unstarted_task_never_runs() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.compute(2, &[(9, &[1])]);
    env.expect(&["run 0#1 ()", "fetch 9 from 1"]);
    env.cancel(1, 1);
    env.cancel(2, 1);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
    env.fetched(1, &[(9, Some(10))]);
    env.expect(&["free 9"]);
    env.expect_idle();
}

#[test]
fn result_of_a_cancelled_execution_is_dropped_silently() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.cancel(0, 1);
    env.cancel(0, 1);
    env.expect(&["run 0#1 ()", "cancel 0#1"]);
    env.compute(1, &[]);
    env.expect(&[]);
    env.executed(0, 1);
    env.expect(&["free 0", "run 1#1 ()"]);
    env.cancel(1, 1);
    env.failed(1, 1);
    env.expect(&["cancel 1#1"]);
    env.expect_idle();
}

#[test]
fn a_cancel_of_another_attempt_is_ignored() {
    let mut env = Env::new(1);
    env.compute_again(0, 2, &[]);
    env.cancel(0, 1);
    env.executed(0, 2);
    env.expect(&["run 0#2 ()", "> finished 0#2: 10 bytes in 7"]);
}

#[test]
fn cancelled_task_reruns_when_it_is_reassigned() {
    let mut env = Env::new(1);
    env.stored(8);
    env.compute(0, &[(8, &[])]);
    env.cancel(0, 1);
    env.compute_again(0, 2, &[(8, &[])]);
    env.expect(&["run 0#1 (8)", "cancel 0#1", "abandon 0#1"]);
    env.free(8);
    env.expect(&[]);
    env.failed(0, 1);
    env.expect(&["run 0#2 (8)"]);
    env.executed(0, 2);
    env.expect(&["free 8", "> finished 0#2: 10 bytes in 7"]);
    env.expect_idle();
}

#[test]
fn freed_input_is_dropped_after_its_last_use() {
    let mut env = Env::new(1);
    env.stored(8);
    env.compute(0, &[(8, &[])]);
    env.compute(1, &[(8, &[])]);
    env.free(8);
    env.expect(&["run 0#1 (8)"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "run 1#1 (8)"]);
    env.cancel(1, 1);
    env.expect(&["cancel 1#1"]);
    env.executed(1, 1);
    env.expect(&["free 8", "free 1"]);
    env.expect_idle();
}

#[test]
fn released_output_stays_when_it_is_reassigned() {
    let mut env = Env::new(1);
    env.stored(8);
    env.compute(0, &[(8, &[])]);
    env.free(8);
    env.compute_again(8, 1, &[]);
    env.expect(&["run 0#1 (8)", "> finished 8#1: 10 bytes in 0"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
    assert!(env.holds(8));
}

#[test]
fn unknown_value_is_still_freed() {
    let mut env = Env::new(1);
    env.free(77);
    env.expect(&["free 77"]);
}

#[test]
fn completion_is_batched_only_while_other_tasks_run() {
    let mut env = Env::new(2);
    for index in 0..2 {
        env.assign(crate::wire::Assignment { may_be_told_late: true, ..assignment(index, &[]) });
    }
    env.expect(&["run 0#1 ()", "run 1#1 ()"]);
    env.executed(0, 1);
    env.expect(&[">> finished 0#1: 10 bytes in 7"]);
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7"]);
}
