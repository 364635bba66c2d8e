//! Tests of work stealing.

use super::env::{Env, spec};
use crate::scheduler::TaskState;
use crate::wire::{FromWorker, WorkerStatus};

/// Worker 1 has four tasks on its one thread. Their function is known to take 2 ms.
fn busy_env() -> Env {
    let mut env = Env::with(&[1], |_| {});
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish_with(1, 0, 1, 10, 2_000);
        env.submit((1..5).map(|index| spec(index, &[])).collect());
    });
    env
}

/// Worker 2 has just joined the busy worker 1, so steal requests for tasks 4 and 3 are pending.
fn imbalanced_env() -> Env {
    let mut env = busy_env();
    env.discarding_effects(|env| env.join(2, 1));
    env
}

#[test]
fn idle_worker_steals_half_of_the_waiting_tasks() {
    let mut env = busy_env();
    env.join(2, 1);
    let lines = env.take();
    let steal_requests: Vec<&String> = lines.iter().filter(|line| line.contains("steal")).collect();
    assert_eq!(steal_requests, ["w1 < steal 4#1", "w1 < steal 3#1"]);
    env.steal_answer(1, 4, 1, true);
    env.expect(&["w2 < compute 4#2"]);
    env.steal_answer(1, 3, 1, false);
    env.expect(&[]);
    assert_eq!(env.state(3), TaskState::Processing);
}

#[test]
fn started_task_is_not_requested_again() {
    let mut env = imbalanced_env();
    env.steal_answer(1, 4, 1, false);
    env.steal_answer(1, 3, 1, false);
    env.take();
    env.tick_after(10_000);
    env.expect(&["w1 < steal 2#1", "w1 < steal 1#1"]);
    env.steal_answer(1, 2, 1, false);
    env.steal_answer(1, 1, 1, false);
    env.tick_after(10_000);
    env.expect(&[]);
}

#[test]
fn completion_before_the_steal_request_is_accepted() {
    let mut env = imbalanced_env();
    env.finish(1, 4, 1);
    env.expect(&["c0 < finished 4: 10 bytes at 1"]);
    env.steal_answer(1, 4, 1, true);
    env.expect(&[]);
    assert_eq!(env.state(4), TaskState::Memory);
}

#[test]
fn an_answer_under_another_attempt_or_from_another_worker_is_ignored() {
    let mut env = imbalanced_env();
    env.steal_answer(1, 4, 7, true);
    env.steal_answer(2, 4, 1, true);
    env.steal_answer(1, 1, 1, false);
    env.expect(&[]);
    assert_eq!(env.state(4), TaskState::Processing);
}

#[test]
fn a_lost_victim_or_thief_loses_no_task() {
    let mut env = imbalanced_env();
    env.lose(1);
    // The output of task 0 is lost with worker 1.
    env.expect(&[
        "w2 < gone 1",
        "w2 < compute 0#2",
        "w2 < compute 1#2",
        "w2 < compute 2#2",
        "w2 < compute 3#2",
        "w2 < compute 4#2",
        "c0 < gone 1",
        "c0 < recomputing 0",
    ]);
    let mut env = imbalanced_env();
    env.lose(2);
    env.take();
    env.steal_answer(1, 4, 1, true);
    assert_eq!(env.state(4), TaskState::Processing);
    env.expect(&["w1 < compute 4#2"]);
}

#[test]
fn tasks_blocked_by_a_straggler_are_stolen() {
    let mut env = Env::with(&[1, 1], |_| {});
    env.discarding_effects(|env| {
        // The scheduler expects each task to take one microsecond.
        env.submit(vec![spec(0, &[])]);
        env.finish_with(1, 0, 1, 10, 1);
        env.submit((1..5).map(|index| spec(index, &[])).collect());
        for index in 1..5 {
            if env.take().is_empty() {
                env.finish_with(2, index, 1, 10, 1);
            }
        }
    });
    let held_by_1: Vec<u32> = (1..5).filter(|index| env.state(*index) == TaskState::Processing).collect();
    assert!(held_by_1.len() >= 2, "{held_by_1:?}");
    env.take();
    env.tick_after(60_000);
    let steal_requests = env.take();
    assert!(
        !steal_requests.is_empty() && steal_requests.iter().all(|line| line.contains("steal")),
        "{steal_requests:?}"
    );
}

#[test]
fn nothing_is_stolen_whose_inputs_take_longer_to_fetch() {
    let mut env = Env::with(&[1], |_| {});
    env.discarding_effects(|env| {
        env.scatter(0, 1_000_000_000, &[1]);
        env.submit((1..4).map(|index| spec(index, &[0])).collect());
    });
    env.join(2, 1);
    assert!(env.take().iter().all(|line| !line.contains("steal")));
}

#[test]
fn paused_worker_loses_its_unstarted_tasks_and_gets_none() {
    let mut env = Env::with(&[1, 1], |_| {});
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    let paused = |paused| FromWorker::Status(WorkerStatus { paused, ..WorkerStatus::default() });
    env.worker(1, paused(true));
    let steal_requests = env.take();
    assert_eq!(steal_requests.len(), 2, "{steal_requests:?}");
    assert!(steal_requests.iter().all(|line| line.starts_with("w1 < steal")), "{steal_requests:?}");
    env.discarding_effects(|env| env.submit(vec![spec(4, &[])]));
    assert_eq!(env.state(4), TaskState::Queued);
    env.worker(1, paused(false));
    env.steal_answer(1, 0, 1, false);
    env.steal_answer(1, 2, 1, false);
    env.finish_with(1, 0, 1, 10, 10);
    let lines = env.take();
    assert!(lines.contains(&"w1 < compute 4#1".to_owned()), "{lines:?}");
}

#[test]
fn stealing_can_be_switched_off() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit((0..3).map(|index| spec(index, &[])).collect()));
    env.join(2, 1);
    env.tick_after(1_000_000);
    assert!(env.take().iter().all(|line| !line.contains("steal")));
}

#[test]
fn tasks_blocked_by_a_hung_cancelled_task_are_stolen() {
    let mut env = Env::with(&[1], |_| {});
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.finish_with(1, 0, 1, 10, 2_000);
        env.submit(vec![spec(1, &[])]);
        env.worker(1, FromWorker::Stopping { slots: 1 });
    });
    env.join(2, 1);
    let steal_requests: Vec<String> = env.take().into_iter().filter(|line| line.contains("steal")).collect();
    assert_eq!(steal_requests, ["w1 < steal 1#1"]);
    env.steal_answer(1, 1, 1, true);
    env.expect(&["w2 < compute 1#2"]);
}
