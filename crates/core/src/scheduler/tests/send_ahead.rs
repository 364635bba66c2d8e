//! Tests of tasks that are sent before their inputs are finished.

use super::env::{Env, intermediate, spec, task};
use crate::ids::Attempt;
use crate::scheduler::TaskState;
use crate::wire::FromWorker;

fn chain(env: &mut Env, length: u32) {
    env.submit((0..length).map(|index| spec(index, &index.checked_sub(1).into_iter().collect::<Vec<_>>())).collect());
}

#[test]
fn chain_is_sent_to_one_worker() {
    let mut env = Env::with(&[1, 1], |_| {});
    chain(&mut env, 3);
    env.expect(&["w1 < compute 0#1", "w1 < compute 1#1 (0@1)", "w1 < compute 2#1 (1@1)", "c0 < accepted"]);
    env.finish(1, 0, 1);
    env.expect(&["c0 < finished 0: 10 bytes at 1"]);
    env.finish(1, 1, 1);
    env.finish(1, 2, 1);
    env.expect(&["c0 < finished 1: 10 bytes at 1", "c0 < finished 2: 10 bytes at 1"]);
}

#[test]
fn incrementally_submitted_chain_is_sent_ahead() {
    let mut env = Env::with(&[1], |_| {});
    env.discarding_effects(|env| env.submit(vec![spec(0, &[])]));
    env.submit(vec![spec(1, &[0])]);
    env.expect(&["w1 < compute 1#1 (0@1)", "c0 < accepted"]);
}

#[test]
fn a_task_whose_inputs_are_at_two_workers_waits() {
    let mut env = Env::with(&[1, 1], |_| {});
    env.submit(vec![spec(0, &[]), spec(1, &[]), spec(2, &[0, 1])]);
    env.expect(&["w1 < compute 0#1", "w2 < compute 1#1", "c0 < accepted"]);
    // One of the inputs is finished. It is small, so it can be fetched while the other one is computed.
    env.finish(1, 0, 1);
    assert_eq!(env.state(2), TaskState::Waiting);
}

#[test]
fn send_ahead_respects_its_budget_and_the_rest_follows() {
    let mut env = Env::with(&[1], |_| {});
    // Tasks with unknown run times are expected to take 5 ms each, and tasks for 10 ms are sent ahead.
    chain(&mut env, 8);
    let sent = env.take();
    assert_eq!(sent.iter().filter(|line| line.contains("compute")).count(), 3, "{sent:?}");
    // The tasks turn out to take one microsecond.
    env.finish_with(1, 0, 1, 10, 1);
    let sent = env.take();
    assert_eq!(sent.iter().filter(|line| line.contains("compute")).count(), 5, "{sent:?}");
}

#[test]
fn dependents_of_a_failed_task_are_recalled() {
    let mut env = Env::with(&[1], |_| {});
    let mut first = spec(0, &[]);
    first.options.retries = 1;
    env.discarding_effects(|env| env.submit(vec![first, spec(1, &[0]), spec(2, &[1])]));
    env.fail(1, 0, 1);
    env.expect(&[
        "w1 < cancel 1#1",
        "w1 < cancel 2#1",
        "w1 < compute 0#2",
        "w1 < compute 1#2 (0@1)",
        "w1 < compute 2#2 (1@1)",
    ]);
    // The worker had given the task back under its old attempt.
    env.missing(1, 1, 1, &[(0, &[1])]);
    env.expect(&[]);
    env.fail(1, 0, 2);
    let lines = env.take();
    assert!(lines.iter().filter(|line| line.starts_with("c0 < failed")).count() == 3, "{lines:?}");
    assert_eq!(env.state(2), TaskState::Erred);
}

#[test]
fn lost_worker_counts_only_against_tasks_that_may_have_run() {
    let mut env = Env::with(&[1, 1], |_| {});
    env.discarding_effects(|env| chain(env, 2));
    env.lose(1);
    env.expect(&["w2 < gone 1", "w2 < compute 0#2", "w2 < compute 1#2 (0@2)", "c0 < gone 1"]);
    env.join(3, 1);
    env.lose(2);
    env.take();
    env.join(4, 1);
    env.lose(3);
    let lines = env.take();
    // Task 0 lost three workers, which is one too many. Task 1 failed because of task 0, not by itself.
    let given_up: Vec<&String> = lines.iter().filter(|line| line.contains("failed permanently")).collect();
    assert_eq!(given_up.len(), 2, "{lines:?}");
    assert!(given_up.iter().all(|line| line.contains("task work (0.0)")), "{lines:?}");
}

#[test]
fn handed_back_task_is_reassigned_when_its_input_finishes() {
    let mut env = Env::with(&[1], |_| {});
    env.discarding_effects(|env| chain(env, 2));
    env.missing(1, 1, 1, &[(0, &[1])]);
    env.expect(&[]);
    assert_eq!(env.state(1), TaskState::Waiting);
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 1#2 (0@1)", "c0 < finished 0: 10 bytes at 1"]);
}

#[test]
fn lost_input_recalls_a_task_sent_ahead_of_another_input() {
    let mut env = Env::with(&[1, 1], |_| {});
    env.discarding_effects(|env| {
        env.scatter(0, 10, &[2]);
        env.submit(vec![spec(1, &[]), spec(2, &[0, 1])]);
    });
    assert_eq!(env.state(2), TaskState::Processing);
    env.lose(2);
    assert_eq!(env.state(2), TaskState::Erred);
    let lines = env.take();
    assert!(lines.contains(&"w1 < cancel 2#1".to_owned()), "{lines:?}");
}

#[test]
fn releasing_the_end_of_a_chain_cancels_all_of_it() {
    let mut env = Env::with(&[1], |_| {});
    env.submit(vec![intermediate(0, &[]), intermediate(1, &[0]), spec(2, &[1])]);
    env.take();
    env.release(&[2]);
    let mut lines = env.take();
    lines.sort();
    assert_eq!(lines, ["w1 < cancel 0#1", "w1 < cancel 1#1", "w1 < cancel 2#1"]);
    assert_eq!(env.scheduler.counts().total(), 0);
}

#[test]
fn completion_before_those_of_its_inputs_is_accepted() {
    let mut env = Env::with(&[1], |_| {});
    env.submit(vec![intermediate(0, &[]), spec(1, &[0])]);
    env.take();
    // The output was in the worker's store already.
    env.finish(1, 1, 1);
    env.expect(&["w1 < cancel 0#1", "c0 < finished 1: 10 bytes at 1"]);
}

#[test]
fn suspended_task_frees_capacity_for_its_subtasks() {
    let mut env = Env::with(&[1], |_| {});
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    assert_eq!(env.state(2), TaskState::Queued);
    for index in 0..2 {
        env.worker(1, FromWorker::Suspended { task: task(index), attempt: Attempt(1) });
    }
    env.expect(&["w1 < compute 2#1", "w1 < compute 3#1"]);
    // Reports about a task that does not run there, and about another attempt, are ignored.
    env.worker(1, FromWorker::Resumed { task: task(3), attempt: Attempt(1) });
    env.worker(1, FromWorker::Suspended { task: task(0), attempt: Attempt(9) });
    env.worker(1, FromWorker::Resumed { task: task(0), attempt: Attempt(1) });
    env.finish(1, 0, 1);
    env.finish(1, 1, 1);
    env.expect(&["c0 < finished 0: 10 bytes at 1", "c0 < finished 1: 10 bytes at 1"]);
}
