//! Tests of task placement and queuing.

use super::env::{Env, intermediate, spec};
use crate::ids::WorkerId;
use crate::protocol::Input;
use crate::scheduler::TaskState;

#[test]
fn root_tasks_go_to_idle_workers_first() {
    let mut env = Env::new(&[2, 1]);
    env.submit((0..3).map(|index| spec(index, &[])).collect());
    let mut lines = env.take();
    lines.sort();
    let threads = lines.iter().filter(|line| line.starts_with("w1")).count();
    assert_eq!((lines.len(), threads), (4, 2), "{lines:?}");
}

#[test]
fn a_task_goes_where_the_fewest_bytes_have_to_be_moved() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 1_000_000_000, &[1]);
        env.scatter(1, 600_000_000, &[2, 3]);
        env.scatter(2, 600_000_000, &[3]);
    });
    env.submit(vec![spec(3, &[0, 1, 2])]);
    env.expect(&["w3 < compute 3#1 (0@1 1@2,3 2@3)", "c0 < accepted"]);
}

#[test]
fn ties_go_to_the_least_busy_worker() {
    let mut env = Env::new(&[4, 4]);
    env.discarding_effects(|env| {
        env.scatter(0, 1_000, &[1]);
        env.scatter(1, 1_000, &[1, 2]);
        env.submit(vec![spec(2, &[0])]);
    });
    env.submit(vec![spec(3, &[1])]);
    env.expect(&["w2 < compute 3#1 (1@1,2)", "c0 < accepted"]);
}

#[test]
fn a_task_goes_to_an_idle_worker_if_fetching_is_quicker_than_waiting() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 1_000, &[1]);
        env.scatter(1, 1_000_000_000, &[1]);
        env.submit(vec![spec(2, &[0])]);
    });
    // Fetching a gigabyte takes longer than the 5 ms that the first task is expected to run.
    env.submit(vec![spec(3, &[1])]);
    env.expect(&["w1 < compute 3#1 (1@1)", "c0 < accepted"]);
    env.submit(vec![spec(4, &[0])]);
    env.expect(&["w2 < compute 4#1 (0@1)", "c0 < accepted"]);
}

#[test]
fn worker_gets_two_tasks_per_thread_while_durations_are_unknown() {
    let mut env = Env::new(&[2]);
    env.submit((0..10).map(|index| spec(index, &[])).collect());
    env.expect(&["w1 < compute 0#1", "w1 < compute 1#1", "w1 < compute 2#1", "w1 < compute 3#1", "c0 < accepted"]);
    assert_eq!(env.state(4), TaskState::Queued);
    // Each task turns out to take a second, so one task more than there are threads is enough.
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 4#1", "c0 < finished 0: 10 bytes at 1"]);
    env.finish(1, 1, 1);
    env.expect(&["c0 < finished 1: 10 bytes at 1"]);
    env.finish(1, 2, 1);
    env.expect(&["w1 < compute 5#1", "c0 < finished 2: 10 bytes at 1"]);
}

#[test]
fn short_tasks_are_sent_far_ahead_up_to_a_bound() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit((0..5_000).map(|index| spec(index, &[])).collect()));
    env.finish_with(1, 0, 1, 1, 1);
    let sent = env.take().len();
    assert!((990..1_001).contains(&sent), "{sent} tasks were sent ahead");
    env.finish_with(1, 1, 1, 1, 1);
    env.expect(&["w1 < compute 1001#1", "c0 < finished 1: 1 bytes at 1"]);
}

#[test]
fn work_in_progress_precedes_new_roots() {
    let mut env = Env::new(&[1]);
    env.submit(vec![
        intermediate(0, &[]),
        intermediate(1, &[]),
        intermediate(2, &[]),
        intermediate(3, &[]),
        spec(4, &[0]),
        spec(5, &[1, 2, 3]),
    ]);
    env.expect(&["w1 < compute 0#1", "w1 < compute 1#1", "c0 < accepted"]);
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 4#1 (0@1)"]);
    env.finish(1, 4, 1);
    env.expect(&["w1 < free 0", "w1 < compute 2#1", "c0 < finished 4: 10 bytes at 1"]);
}

#[test]
fn higher_priority_precedes_work_in_progress() {
    let mut env = Env::new(&[1]);
    let mut urgent = spec(4, &[]);
    urgent.options.priority = 1;
    env.submit(vec![intermediate(0, &[]), spec(1, &[]), spec(2, &[0]), spec(3, &[])]);
    env.expect(&["w1 < compute 0#1", "w1 < compute 1#1", "c0 < accepted"]);
    env.submit(vec![urgent]);
    env.expect(&["c0 < accepted"]);
    env.finish(1, 0, 1);
    env.expect(&["w1 < compute 4#1"]);
    env.finish(1, 1, 1);
    env.expect(&["w1 < compute 2#1 (0@1)", "c0 < finished 1: 10 bytes at 1"]);
}

#[test]
fn idle_worker_takes_from_the_longest_queue() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 1_000_000_000, &[1]);
        env.submit(vec![spec(1, &[]), spec(2, &[]), spec(3, &[])]);
        // No worker is idle, so these tasks stay with their input.
        env.submit((4..10).map(|index| spec(index, &[0])).collect());
    });
    let views = env.scheduler.workers();
    assert_eq!(views.iter().map(|view| view.processing).collect::<Vec<_>>(), [2, 2, 2]);
    assert_eq!(views.iter().map(|view| view.queued).collect::<Vec<_>>(), [3, 0, 0]);
    assert_eq!(env.scheduler.processing_on(super::env::task(2)).unwrap().0, WorkerId(2));
    env.finish(2, 2, 1);
    env.expect(&["w2 < compute 7#1 (0@1)", "c0 < finished 2: 10 bytes at 2"]);
}

/// The task that a worker gets after task 1 has finished. Tasks 1 to `count` depend on one value. The last task depends
/// on task 1, but is not its first dependent, which would inherit its priority.
fn next_after_the_first_of(mut env: Env, count: u32, nbytes: u64) -> String {
    env.discarding_effects(|env| {
        env.scatter(0, nbytes, &[1]);
        env.submit((1..=count).map(|index| spec(index, &[0])).collect());
        env.submit(vec![spec(count + 1, &[1, count]), spec(count + 2, &[1])]);
    });
    env.finish(1, 1, 1);
    env.take().swap_remove(0)
}

fn one_worker() -> Env {
    Env::with(&[1], |config| config.send_ahead = false)
}

#[test]
fn work_in_progress_precedes_tasks_with_only_common_inputs() {
    assert_eq!(next_after_the_first_of(one_worker(), 20, 1_000), "w1 < compute 22#1 (1@1)");
}

#[test]
fn large_or_rarely_used_input_is_not_common() {
    for (count, nbytes) in [(20, 20_000_000), (10, 1_000)] {
        assert_eq!(next_after_the_first_of(one_worker(), count, nbytes), "w1 < compute 3#1 (0@1)");
    }
}

#[test]
fn a_larger_input_is_common_if_enough_tasks_share_its_transfer() {
    assert_eq!(next_after_the_first_of(one_worker(), 20, 5_000_000), "w1 < compute 22#1 (1@1)");
    let mut env = one_worker();
    env.input(Input::OfProtocol(7));
    assert_eq!(next_after_the_first_of(env, 20, 5_000_000), "w1 < compute 3#1 (0@1)");
}

#[test]
fn no_input_is_common_in_a_record_of_protocol_6() {
    let mut env = one_worker();
    env.input(Input::OfProtocol(6));
    assert_eq!(next_after_the_first_of(env, 20, 1_000), "w1 < compute 3#1 (0@1)");
}

#[test]
fn without_a_worker_tasks_wait_for_the_first_one() {
    let mut env = Env::new(&[]);
    env.submit(vec![intermediate(0, &[]), spec(1, &[0])]);
    env.expect(&["c0 < accepted"]);
    assert_eq!((env.state(0), env.state(1)), (TaskState::NoWorker, TaskState::Waiting));
    env.join(1, 1);
    env.expect(&["w1 < worker 1", "w1 < compute 0#1", "c0 < worker 1"]);
    env.lose(1);
    env.expect(&["c0 < gone 1"]);
    assert_eq!(env.state(0), TaskState::NoWorker);
    env.join(2, 1);
    env.expect(&["w2 < worker 2", "w2 < compute 0#2", "c0 < worker 2"]);
}

#[test]
fn new_worker_gets_queued_tasks() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.submit((0..5).map(|index| spec(index, &[])).collect()));
    env.join(2, 1);
    env.expect(&[
        "w1 < worker 2",
        "w2 < worker 1",
        "w2 < worker 2",
        "w2 < compute 2#1",
        "w2 < compute 3#1",
        "c0 < worker 2",
    ]);
}

#[test]
fn placing_takes_no_longer_with_a_thousand_workers() {
    let mut env = Env::new(&[1; 1_000]);
    env.submit((0..3_000).map(|index| spec(index, &[])).collect());
    let lines = env.take();
    assert_eq!(lines.len(), 2_001);
    assert!(env.scheduler.workers().iter().all(|view| view.processing == 2));
}

#[test]
fn a_chain_that_is_submitted_level_by_level_goes_before_the_next_root() {
    let mut env = Env::new(&[1]);
    env.submit((0..4).map(|index| spec(index, &[])).collect());
    env.submit((0..4).map(|index| spec(4 + index, &[index])).collect());
    env.finish(1, 0, 1);
    let mut sent: Vec<_> = env
        .take_to_workers()
        .into_iter()
        .filter_map(|message| match message {
            crate::wire::ToWorker::Compute(assignment) => Some((assignment.priority, assignment.task.index)),
            _ => None,
        })
        .collect();
    sent.sort_unstable();
    assert_eq!(sent.into_iter().map(|(_, index)| index).collect::<Vec<_>>(), [0, 4, 1]);
}
