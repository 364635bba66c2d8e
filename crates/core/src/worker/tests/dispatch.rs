//! Tests of tasks that are queued in the executor, or are suspended.

use super::env::{Env, OWN_ID, assignment, task};
use crate::ids::Attempt;
use crate::worker::{Event, Outcome};

/// One thread, which runs task 0. Tasks 1 to 3 are queued in the executor.
fn with_queued_tasks() -> Env {
    let mut env = Env::new(1);
    env.run_ahead(21);
    env.compute(9, &[]);
    env.executed(9, 1);
    env.free(9);
    env.take();
    (0..5).for_each(|index| env.compute(index, &[]));
    env.expect(&["run 0#1 ()", "run 1#1 ()", "run 2#1 ()", "run 3#1 ()"]);
    env
}

#[test]
fn cancelled_unstarted_task_is_recalled() {
    let mut env = with_queued_tasks();
    env.cancel(1, 1);
    env.expect(&["cancel 1#1"]);
    env.recall_succeeds(1, 1);
    env.expect(&["run 4#1 ()"]);
    env.cancel(0, 1);
    env.expect(&["cancel 0#1"]);
    env.recall_fails(0, 1);
    env.expect(&[]);
    env.executed(0, 1);
    env.expect(&["free 0"]);
    for index in 2..5 {
        env.executed(index, 1);
    }
    env.take();
    env.expect_idle();
}

fn compute_urgently(env: &mut Env, index: u32) {
    let mut urgent = assignment(index, &[]);
    urgent.priority.user = -1;
    env.assign(urgent);
}

#[test]
fn higher_priority_overtakes_unstarted_tasks() {
    let mut env = with_queued_tasks();
    compute_urgently(&mut env, 7);
    env.expect(&["take back 0#1", "take back 1#1", "take back 2#1", "take back 3#1"]);
    env.recall_fails(0, 1);
    (1..4).for_each(|index| env.recall_succeeds(index, 1));
    env.expect(&["run 7#1 ()", "run 1#1 ()", "run 2#1 ()"]);
}

#[test]
fn tasks_are_not_recalled_twice() {
    let mut env = with_queued_tasks();
    compute_urgently(&mut env, 7);
    env.take();
    compute_urgently(&mut env, 8);
    env.expect(&[]);
}

#[test]
fn unstarted_task_is_given_to_the_thief() {
    let mut env = with_queued_tasks();
    env.steal(2, 1);
    env.expect(&["take back 2#1"]);
    env.recall_succeeds(2, 1);
    env.expect(&["> gives 2#1", "run 4#1 ()"]);
    env.steal(0, 1);
    env.expect(&["take back 0#1"]);
    env.recall_fails(0, 1);
    env.expect(&["> keeps 0#1"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
}

#[test]
fn dependents_of_a_stolen_task_are_handed_back() {
    let mut env = with_queued_tasks();
    env.compute(6, &[(2, &[OWN_ID])]);
    env.steal(2, 1);
    env.expect(&["take back 2#1"]);
    env.recall_succeeds(2, 1);
    env.expect(&["> gives 2#1", "> missing for 6#1: 2 not at 0", "run 4#1 ()"]);
}

#[test]
fn task_that_ends_before_the_recall_is_not_stolen() {
    let mut env = with_queued_tasks();
    env.steal(0, 1);
    env.executed(0, 1);
    env.expect(&["take back 0#1", "> finished 0#1: 10 bytes in 7", "run 4#1 ()"]);
    env.recall_fails(0, 1);
    env.expect(&[]);
}

#[test]
fn recalled_task_runs_when_it_is_reassigned() {
    let mut env = with_queued_tasks();
    env.steal(1, 1);
    env.cancel(1, 1);
    env.compute_again(1, 2, &[]);
    env.expect(&["take back 1#1", "cancel 1#1", "abandon 1#1"]);
    env.recall_succeeds(1, 1);
    env.expect(&["run 1#2 ()"]);
    env.recall_fails(1, 1);
    env.expect(&[]);
    env.executed(1, 2);
    env.expect(&["> finished 1#2: 10 bytes in 7", "run 4#1 ()"]);
}

#[test]
fn recalled_task_finishes_if_its_output_was_fetched() {
    let mut env = with_queued_tasks();
    env.cancel(1, 1);
    env.compute(6, &[(1, &[1])]);
    env.expect(&["cancel 1#1", "fetch 1 from 1"]);
    env.compute_again(1, 2, &[]);
    env.fetched(1, &[(1, Some(10))]);
    env.expect(&["abandon 1#1", "> finished 1#2: 10 bytes in 0"]);
    env.recall_succeeds(1, 1);
    env.expect(&["run 4#1 ()"]);
    assert!(env.holds(1));
}

#[test]
fn nothing_is_recalled_when_every_task_has_a_thread() {
    let mut env = Env::new(2);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.take();
    env.steal(0, 1);
    env.cancel(1, 1);
    env.expect(&["> keeps 0#1", "cancel 1#1"]);
}

#[test]
fn unstarted_tasks_wait_while_the_worker_is_paused() {
    let mut env = with_queued_tasks();
    env.pause(true);
    let recalls = ["take back 0#1", "take back 1#1", "take back 2#1", "take back 3#1"];
    env.expect(&["> status paused=true", recalls[0], recalls[1], recalls[2], recalls[3]]);
    env.pause(true);
    env.recall_fails(0, 1);
    (1..4).for_each(|index| env.recall_succeeds(index, 1));
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7"]);
    env.pause(false);
    env.expect(&["> status paused=false", "run 1#1 ()", "run 2#1 ()", "run 3#1 ()", "run 4#1 ()"]);
}

#[test]
fn suspended_task_has_no_slot_until_it_resumes() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute(1, &[]);
    env.compute(2, &[]);
    env.expect(&["run 0#1 ()"]);
    env.suspended(0, 1);
    env.suspended(0, 1);
    env.expect(&["> suspended 0#1", "run 1#1 ()"]);
    env.resumed(0, 1);
    env.resumed(0, 1);
    env.expect(&["> resumed 0#1"]);
    env.executed(1, 1);
    env.expect(&["> finished 1#1: 10 bytes in 7"]);
    env.executed(0, 1);
    env.expect(&["> finished 0#1: 10 bytes in 7", "run 2#1 ()"]);
}

#[test]
fn task_that_ends_while_suspended_frees_no_second_slot() {
    let mut env = Env::new(1);
    (0..3).for_each(|index| env.compute(index, &[]));
    env.suspended(0, 1);
    env.executed(0, 1);
    env.expect(&["run 0#1 ()", "> suspended 0#1", "run 1#1 ()", "> finished 0#1: 10 bytes in 7"]);
}

#[test]
fn suspension_is_reported_only_under_the_current_attempt() {
    let mut env = Env::new(1);
    env.compute(0, &[]);
    env.compute_again(0, 2, &[]);
    env.suspended(0, 1);
    env.expect(&["run 0#1 ()", "> suspended 0#2"]);
    env.compute_again(0, 3, &[]);
    env.expect(&["> suspended 0#3"]);
    env.resumed(0, 1);
    env.expect(&["> resumed 0#3"]);
    env.cancel(0, 3);
    env.suspended(0, 1);
    env.resumed(0, 1);
    env.expect(&["cancel 0#1"]);
    env.suspended(0, 3);
    env.suspended(7, 1);
    env.resumed(7, 1);
    env.expect(&[]);
}

fn compute_for_later_job(env: &mut Env, index: u32) {
    let mut other = assignment(index, &[]);
    (other.task.job.0, other.priority.submission) = (1, 9);
    env.assign(other);
}

#[test]
fn another_job_gets_the_next_turn() {
    let mut env = with_queued_tasks();
    (7..9).for_each(|index| compute_for_later_job(&mut env, index));
    env.expect(&[]);
    (0..3).for_each(|index| env.executed(index, 1));
    let runs: Vec<String> = env.take().into_iter().filter(|line| line.starts_with("run")).collect();
    assert_eq!(runs, ["run 7#1 ()", "run 4#1 ()", "run 8#1 ()"]);
}

#[test]
fn another_job_does_not_wait_for_tasks_that_turn_out_to_be_long() {
    let mut env = with_queued_tasks();
    let outcome = Outcome::Stored { nbytes: 1, inline: None };
    env.event(Event::Executed { task: task(0), attempt: Attempt(1), run_us: 1_000_000, outcome });
    env.take();
    compute_for_later_job(&mut env, 7);
    env.expect(&["take back 1#1", "take back 2#1", "take back 3#1"]);
    env.recall_fails(1, 1);
    (2..4).for_each(|index| env.recall_succeeds(index, 1));
    env.expect(&[]);
    env.executed(1, 1);
    assert_eq!(env.take().last().unwrap(), "run 7#1 ()");
}
