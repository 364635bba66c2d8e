//! Work stealing scenarios.

use super::super::env::{spec, task};
use super::harness::{Scenario, restricted_to, with_resources};
use crate::ids::Attempt;
use crate::scheduler::TaskState;
use crate::wire::FromWorker;

/// Worker 1 has one thread and the tasks 0 and 1, of which it runs the first. No other task is queued.
fn two_tasks_on_one_worker() -> Scenario {
    let mut scenario = Scenario::new(&[1]);
    scenario.submit(vec![spec(0, &[]), spec(1, &[])]);
    scenario.expect(&["w1 < compute 0#1", "w1 < compute 1#1"]);
    scenario
}

#[test]
fn new_worker_steals_from_a_busy_one() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.join(2, 1, &[]);
    scenario.expect(&["w1 < steal 1#1"]);
    scenario.steal_answer(1, 1, 1, true);
    scenario.expect(&["w2 < compute 1#2"]);
    scenario.finish(2, 1, 2);
    scenario.expect(&["c0 < finished 1"]);
}

#[test]
fn started_task_is_not_stolen_or_requested_again() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| scenario.join(2, 1, &[]));
    scenario.steal_answer(1, 1, 1, false);
    assert_eq!(scenario.processing_on(1), Some((1, 1)));
    for _ in 0..10 {
        scenario.advance_time(10_000);
    }
    // Task 0 may be asked for, because it may wait and not have started.
    let lines = scenario.take();
    assert!(lines.iter().all(|line| line == "w1 < steal 0#1"), "{lines:?}");
    scenario.finish(1, 1, 1);
    assert_eq!(scenario.state(1), TaskState::Memory);
}

#[test]
fn task_is_not_stolen_if_its_transfer_outlasts_the_wait() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 10_000_000_000, &[1]);
        scenario.submit(vec![spec(1, &[0]), spec(2, &[0])]);
    });
    scenario.join(2, 1, &[]);
    scenario.expect(&[]);
    // The wait has become longer than any transfer would take.
    scenario.advance_time(3_600_000_000);
    scenario.expect(&["w1 < steal 2#1"]);
    scenario.steal_answer(1, 2, 1, true);
    scenario.expect(&["w2 < compute 2#2"]);
}

#[test]
fn small_data_is_moved_to_an_idle_worker() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.submit(vec![spec(1, &[0]), spec(2, &[0])]);
    });
    scenario.join(2, 1, &[]);
    scenario.expect(&["w1 < steal 2#1"]);
}

#[test]
fn steal_respects_worker_restrictions() {
    for workers in [["w1"], ["host1"]] {
        let mut scenario = Scenario::new(&[1]);
        scenario.discarding_effects(|scenario| {
            scenario.submit((0..2).map(|index| restricted_to(spec(index, &[]), &workers, false)).collect());
        });
        scenario.join(2, 1, &[]);
        scenario.advance_time(3_600_000_000);
        scenario.expect(&[]);
    }
}

#[test]
fn restricted_task_is_stolen_by_an_eligible_worker() {
    for workers in [["w1", "w3"], ["host1", "host3"]] {
        let mut scenario = Scenario::new(&[1]);
        scenario.discarding_effects(|scenario| {
            scenario.submit((0..2).map(|index| restricted_to(spec(index, &[]), &workers, false)).collect());
            scenario.join(2, 1, &[]);
        });
        scenario.join(3, 1, &[]);
        scenario.advance_time(10_000);
        scenario.expect(&["w1 < steal 1#1"]);
        scenario.steal_answer(1, 1, 1, true);
        scenario.expect(&["w3 < compute 1#2"]);
    }
}

#[test]
fn loose_restriction_applies_while_a_named_worker_is_connected() {
    let mut scenario = Scenario::new(&[1]);
    scenario.submit(vec![restricted_to(spec(0, &[]), &["w2"], true), restricted_to(spec(1, &[]), &["w2"], true)]);
    scenario.expect(&["w1 < compute 0#1", "w1 < compute 1#1"]);
    scenario.join(2, 1, &[]);
    scenario.expect(&["w1 < steal 1#1"]);
    scenario.steal_answer(1, 1, 1, true);
    scenario.expect(&["w2 < compute 1#2"]);
    scenario.lose(2);
    // None of the named workers is left.
    assert_eq!(scenario.state(1), TaskState::Processing);
    scenario.expect(&["w1 < compute 1#3"]);
}

#[test]
fn resource_tasks_are_not_stolen_and_queued_ones_go_to_any_eligible_worker() {
    let mut scenario = Scenario::new(&[]);
    scenario.discarding_effects(|scenario| {
        scenario.join(1, 2, &[("gpu", 1000)]);
        scenario.submit((0..2).map(|index| with_resources(spec(index, &[]), &[("gpu", 1000)])).collect());
    });
    assert_eq!((scenario.processing_on(0), scenario.processing_on(1)), (Some((1, 1)), None));
    scenario.join(2, 2, &[]);
    scenario.advance_time(3_600_000_000);
    scenario.expect(&[]);
    scenario.join(3, 1, &[("gpu", 1000)]);
    scenario.expect(&["w3 < compute 1#1"]);
}

#[test]
fn paused_worker_steals_nothing_and_loses_its_unstarted_tasks() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| {
        scenario.join(2, 1, &[]);
        scenario.steal_answer(1, 1, 1, true);
    });
    assert_eq!(scenario.processing_on(1), Some((2, 2)));
    scenario.pause(2, true);
    scenario.expect(&["w2 < steal 1#2"]);
    scenario.steal_answer(2, 1, 2, true);
    scenario.expect(&["w1 < compute 1#3"]);
    scenario.advance_time(10_000);
    scenario.expect(&[]);
    scenario.pause(2, false);
    scenario.advance_time(10_000);
    scenario.expect(&["w1 < steal 1#3"]);
}

#[test]
fn steal_response_for_a_released_task_is_ignored() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| scenario.join(2, 1, &[]));
    scenario.release(&[1]);
    scenario.expect(&["w1 < cancel 1#1"]);
    scenario.steal_answer(1, 1, 1, true);
    scenario.expect(&[]);
    assert_eq!(scenario.state(1), TaskState::Forgotten);
}

#[test]
fn completion_racing_with_a_steal_request_wins() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| scenario.join(2, 1, &[]));
    scenario.finish(1, 1, 1);
    scenario.expect(&["c0 < finished 1"]);
    for given in [false, true] {
        scenario.steal_answer(1, 1, 1, given);
        scenario.expect(&[]);
    }
    assert_eq!(scenario.holders(1), [1]);
}

#[test]
fn tasks_of_a_victim_that_dies_run_elsewhere() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| scenario.join(2, 1, &[]));
    scenario.lose(1);
    let lines = scenario.take();
    assert!(lines.contains(&"w2 < compute 1#2".to_owned()) && lines.contains(&"w2 < compute 0#2".to_owned()));
    assert_eq!(lines.len(), 2, "{lines:?}");
    scenario.steal_answer(1, 1, 1, true);
    scenario.expect(&[]);
}

#[test]
fn task_stolen_for_a_dead_thief_is_placed_again() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| {
        scenario.join(2, 1, &[]);
        scenario.lose(2);
    });
    scenario.steal_answer(1, 1, 1, true);
    scenario.expect(&["w1 < compute 1#2"]);
}

#[test]
fn task_does_not_bounce_between_workers() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| {
        scenario.join(2, 1, &[]);
        scenario.steal_answer(1, 1, 1, true);
    });
    for _ in 0..100 {
        scenario.advance_time(50_000);
    }
    scenario.expect(&[]);
    scenario.finish(1, 0, 1);
    scenario.advance_time(50_000);
    // Worker 2 is running task 1, and no other task waits.
    scenario.expect(&["c0 < finished 0"]);
}

#[test]
fn a_stolen_task_can_be_stolen_again() {
    let mut scenario = two_tasks_on_one_worker();
    scenario.discarding_effects(|scenario| {
        scenario.join(2, 1, &[]);
        scenario.steal_answer(1, 1, 1, true);
    });
    scenario.submit(vec![restricted_to(spec(2, &[]), &["w2"], false)]);
    scenario.expect(&["w2 < compute 2#1"]);
    scenario.advance_time(10_000);
    scenario.expect(&[]);
    scenario.finish(1, 0, 1);
    scenario.expect(&["w2 < steal 1#2", "c0 < finished 0"]);
    scenario.steal_answer(2, 1, 2, true);
    scenario.expect(&["w1 < compute 1#3"]);
}

#[test]
fn many_thieves_share_one_victim() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        // The tasks are so short that many of them are assigned in advance.
        scenario.submit(vec![spec(0, &[])]);
        scenario.finish_with(1, 0, 1, 1, 100);
        scenario.submit((1..200).map(|index| spec(index, &[])).collect());
    });
    let assigned = (1..200).filter(|index| scenario.processing_on(*index).is_some()).count();
    assert!(assigned > 50, "{assigned}");
    for worker in 2..8 {
        scenario.join(worker, 1, &[]);
    }
    for _ in 0..50 {
        scenario.advance_time(2_000);
        for line in scenario.take() {
            if let Some(steal_requests) = line.strip_prefix("w1 < steal ") {
                let (index, attempt) = steal_requests.split_once('#').unwrap();
                scenario.steal_answer(1, index.parse().unwrap(), attempt.parse().unwrap(), true);
            }
        }
    }
    let workers = scenario.scheduler.workers();
    assert!(workers.iter().all(|worker| worker.processing > 0), "{workers:?}");
    let total: usize = workers.iter().map(|worker| worker.processing).sum();
    assert_eq!(total + scenario.scheduler.counts().get(TaskState::Queued) as usize, 199);
}

#[test]
fn suspended_task_is_not_stolen_and_frees_its_slot() {
    let mut scenario = two_tasks_on_one_worker();
    let suspended = FromWorker::Suspended { task: task(0), attempt: Attempt(1) };
    scenario.worker(1, suspended);
    scenario.expect(&[]);
    scenario.join(2, 1, &[]);
    scenario.advance_time(3_600_000_000);
    // Task 1 runs in the slot of task 0, which is suspended.
    scenario.expect(&[]);
    scenario.finish(1, 1, 1);
    scenario.worker(1, FromWorker::Resumed { task: task(0), attempt: Attempt(1) });
    scenario.finish(1, 0, 1);
    scenario.expect(&["c0 < finished 1", "c0 < finished 0"]);
}

#[test]
fn balanced_load_causes_no_steals() {
    let mut scenario = Scenario::new(&[2, 2]);
    scenario.discarding_effects(|scenario| scenario.submit((0..8).map(|index| spec(index, &[])).collect()));
    for index in 0..8 {
        let (worker, attempt) = scenario.processing_on(index).unwrap();
        scenario.advance_time(100);
        scenario.finish(worker, index, attempt);
        let lines = scenario.take();
        assert_eq!(lines, [format!("c0 < finished {index}")]);
    }
}
