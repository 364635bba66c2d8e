//! Scenarios of replication, rebalancing and worker retirement.

use super::super::env::{intermediate, spec, task};
use super::harness::Scenario;
use crate::scheduler::TaskState;
use crate::wire::{FromClient, FromWorker};

#[test]
fn replicas_go_to_the_workers_with_the_least_data() {
    let mut scenario = Scenario::new(&[1, 1, 1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.scatter(1, 500, &[2]);
        scenario.scatter(2, 100, &[3]);
    });
    scenario.replicate(&[0], 3);
    scenario.expect(&["w4 < acquire 0", "w3 < acquire 0"]);
    scenario.replica(3, 0);
    scenario.expect(&[]);
    scenario.replica(4, 0);
    scenario.expect(&["c0 < done: 2 moved; "]);
    assert_eq!(scenario.holders(0), [1, 3, 4]);
}

#[test]
fn existing_replicas_are_not_copied_again() {
    let mut scenario = Scenario::new(&[1, 1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.replicate(&[0], 2);
    });
    scenario.replicate(&[0], 2);
    let lines = scenario.take();
    assert!(lines.iter().all(|line| !line.contains("acquire")), "{lines:?}");
}

#[test]
fn replicate_is_capped_by_workers_and_skips_missing_outputs() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.submit(vec![spec(1, &[])]);
    });
    scenario.replicate(&[0, 1, 77], 100);
    scenario.expect(&["w2 < acquire 0"]);
    scenario.not_acquired(2, 0);
    let lines = scenario.take();
    assert_eq!(lines.len(), 1);
    assert!(lines[0].starts_with("c0 < done: 0 moved; the output of task 0.0 could not be copied"), "{lines:?}");
    scenario.replicate(&[1], 2);
    scenario.expect(&["c0 < done: 0 moved; "]);
}

#[test]
fn paused_worker_is_the_last_choice_for_a_replica() {
    let mut scenario = Scenario::new(&[1, 1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.scatter(1, 5_000, &[3]);
        scenario.pause(2, true);
    });
    scenario.replicate(&[0], 2);
    scenario.expect(&["w3 < acquire 0"]);
}

#[test]
fn outputs_move_from_full_workers_to_empty_ones() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| (0..4).for_each(|index| scenario.scatter(index, 1_000, &[1])));
    scenario.client(FromClient::Rebalance { token: 7 });
    scenario.expect(&["w2 < acquire 0", "w2 < acquire 1"]);
    scenario.replica(2, 0);
    scenario.expect(&["w1 < free 0"]);
    scenario.replica(2, 1);
    scenario.expect(&["w1 < free 1", "c0 < done: 2 moved; "]);
    scenario.client(FromClient::Rebalance { token: 7 });
    scenario.expect(&["c0 < done: 0 moved; "]);
}

#[test]
fn data_moves_before_its_worker_retires() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.scatter(1, 1_000, &[1, 2]);
    });
    scenario.retire(&[1]);
    // Worker 2 holds value 1 already.
    scenario.expect(&["w2 < acquire 0", "w1 < free 1"]);
    scenario.submit(vec![spec(2, &[]), spec(3, &[0])]);
    scenario.expect(&["w2 < compute 3#1", "w2 < compute 2#1"]);
    scenario.replica(2, 0);
    scenario.expect(&["w1 < free 0", "w1 < leave", "c0 < done: 1 moved; "]);
    scenario.lose(1);
    scenario.expect(&[]);
    assert_eq!((scenario.holders(0), scenario.holders(1)), (vec![2], vec![2]));
}

#[test]
fn retiring_worker_finishes_started_tasks_and_returns_the_rest() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![spec(0, &[]), spec(1, &[])]);
        scenario.join(2, 1, &[]);
        scenario.steal_answer(1, 1, 1, false);
    });
    scenario.retire(&[1]);
    scenario.expect(&["w1 < steal 0#1"]);
    scenario.steal_answer(1, 0, 1, true);
    scenario.expect(&["w2 < compute 0#2"]);
    scenario.finish(1, 1, 1);
    // The worker finishes task 1 while it leaves, and its output is moved too.
    scenario.expect(&["w2 < acquire 1", "c0 < finished 1"]);
    scenario.replica(2, 1);
    scenario.expect(&["w1 < free 1", "w1 < leave", "c0 < done: 0 moved; "]);
}

#[test]
fn worker_can_request_its_own_retirement() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| scenario.scatter(0, 1_000, &[1]));
    scenario.worker(1, FromWorker::Leaving);
    scenario.expect(&["w2 < acquire 0"]);
    scenario.worker(1, FromWorker::Leaving);
    scenario.expect(&[]);
    scenario.replica(2, 0);
    scenario.expect(&["w1 < free 0", "w1 < leave"]);
}

#[test]
fn the_last_worker_cannot_be_retired_and_may_leave() {
    let mut scenario = Scenario::new(&[1]);
    scenario.discarding_effects(|scenario| scenario.scatter(0, 1_000, &[1]));
    scenario.retire(&[1]);
    let lines = scenario.take();
    assert_eq!(lines.len(), 1);
    assert!(lines[0].starts_with("c0 < done: 0 moved; worker w1 cannot leave"), "{lines:?}");
    scenario.submit(vec![spec(1, &[0])]);
    scenario.expect(&["w1 < compute 1#1"]);
    scenario.worker(1, FromWorker::Leaving);
    scenario.expect(&["w1 < leave"]);
}

#[test]
fn retiring_all_workers_keeps_one() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.scatter(1, 1_000, &[2]);
    });
    scenario.retire(&[1, 2]);
    scenario.expect(&["w2 < acquire 0"]);
    scenario.replica(2, 0);
    let lines = scenario.take();
    assert_eq!(lines[..2], ["w1 < free 0", "w1 < leave"]);
    assert!(lines[2].contains("worker w2 cannot leave") && lines.len() == 3, "{lines:?}");
}

#[test]
fn output_whose_holders_all_retire_moves_to_a_remaining_worker() {
    let mut scenario = Scenario::new(&[1, 1, 1]);
    scenario.discarding_effects(|scenario| scenario.scatter(0, 1_000, &[1, 2]));
    scenario.retire(&[1, 2]);
    // Worker 1 can leave immediately, as worker 2 has a copy. Worker 2 stays until worker 3 has one.
    scenario.expect(&["w1 < free 0", "w3 < acquire 0", "w1 < leave"]);
    scenario.replica(3, 0);
    scenario.expect(&["w2 < free 0", "w2 < leave", "c0 < done: 1 moved; "]);
    assert_eq!(scenario.holders(0), [3]);
}

#[test]
fn failed_transfer_tries_another_recipient() {
    let mut scenario = Scenario::new(&[1, 1, 1]);
    scenario.discarding_effects(|scenario| scenario.scatter(0, 1_000, &[1]));
    scenario.retire(&[1]);
    scenario.expect(&["w2 < acquire 0"]);
    scenario.not_acquired(2, 0);
    scenario.expect(&["w3 < acquire 0"]);
    scenario.lose(3);
    // All other workers were tried, so worker 1 stays with its data and keeps working.
    scenario.expect(&["c0 < done: 0 moved; the output of task 0.0 could not be copied to a worker that is gone"]);
    assert_eq!(scenario.holders(0), [1]);
    scenario.submit(vec![spec(1, &[0])]);
    scenario.expect(&["w1 < compute 1#1"]);
}

#[test]
fn death_of_a_retiring_worker_is_reported_and_its_data_recomputed() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![spec(0, &[])]);
    });
    let (retiring_worker, attempt) = scenario.processing_on(0).unwrap();
    scenario.discarding_effects(|scenario| {
        scenario.finish(retiring_worker, 0, attempt);
        scenario.retire(&[retiring_worker]);
    });
    scenario.lose(retiring_worker);
    let lines = scenario.take();
    let recompute = format!("w{} < compute 0#2", 3 - retiring_worker);
    assert!(lines.contains(&recompute) && lines.contains(&"c0 < recomputing 0".to_owned()), "{lines:?}");
    assert!(lines.iter().any(|line| line.starts_with("c0 < done: 0 moved")), "{lines:?}");
}

#[test]
fn retiring_worker_gets_no_new_work() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![spec(0, &[])]);
        scenario.retire(&[1]);
    });
    scenario.submit((1..20).map(|index| spec(index, &[])).collect());
    let lines = scenario.take();
    assert!(!lines.is_empty() && lines.iter().all(|line| line.starts_with("w2 < compute")), "{lines:?}");
}

#[test]
fn released_outputs_are_not_waited_for() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.retire(&[1]);
    });
    scenario.release(&[0]);
    let lines = scenario.take();
    assert!(lines.contains(&"w1 < free 0".to_owned()) && lines.contains(&"w1 < leave".to_owned()), "{lines:?}");
    assert!(lines.iter().any(|line| line.starts_with("c0 < done")), "{lines:?}");
    scenario.replica(2, 0);
    scenario.expect(&["w2 < free 0"]);
}

#[test]
fn replicas_are_freed_with_their_last_user() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.submit(vec![intermediate(0, &[]), spec(1, &[0])]);
        let (worker, attempt) = scenario.processing_on(0).unwrap();
        scenario.finish(worker, 0, attempt);
        scenario.replica(3 - worker, 0);
    });
    assert_eq!(scenario.holders(0), [1, 2]);
    let (worker, attempt) = scenario.scheduler.processing_on(task(1)).unwrap();
    scenario.finish(worker.0, 1, attempt.0);
    let mut lines = scenario.take();
    lines.sort();
    assert_eq!(lines, ["c0 < finished 1", "w1 < free 0", "w2 < free 0"]);
    assert_eq!(scenario.state(1), TaskState::Memory);
}

#[test]
fn paused_worker_receives_data_only_as_a_last_resort() {
    let mut scenario = Scenario::new(&[1, 1]);
    scenario.discarding_effects(|scenario| {
        scenario.scatter(0, 1_000, &[1]);
        scenario.pause(2, true);
    });
    scenario.retire(&[1]);
    scenario.expect(&["w2 < acquire 0"]);
    scenario.not_acquired(2, 0);
    scenario.expect(&["c0 < done: 0 moved; the output of task 0.0 could not be copied to w2"]);
    // Worker 1 stays and keeps working.
    scenario.submit(vec![spec(1, &[0])]);
    scenario.expect(&["w1 < compute 1#1"]);
}

#[test]
fn retiring_many_workers_together_loses_nothing() {
    let mut scenario = Scenario::new(&[1; 10]);
    scenario.discarding_effects(|scenario| {
        for index in 0..100 {
            scenario.scatter(index, 1_000, &[1 + index % 10]);
        }
    });
    scenario.retire(&(1..10).collect::<Vec<u32>>());
    let mut left = Vec::new();
    loop {
        let lines = scenario.take();
        if lines.is_empty() {
            break;
        }
        for line in lines {
            let (worker, message) = line.split_once(" < ").unwrap();
            match (worker.strip_prefix('w').map(|worker| worker.parse::<u32>().unwrap()), message) {
                (Some(worker), "leave") => {
                    left.push(worker);
                    scenario.lose(worker);
                }
                (Some(worker), message) => {
                    if let Some(index) = message.strip_prefix("acquire ") {
                        scenario.replica(worker, index.parse().unwrap());
                    }
                }
                (None, message) => assert_eq!(message, "done: 90 moved; "),
            }
        }
    }
    left.sort_unstable();
    assert_eq!(left, (1..10).collect::<Vec<u32>>());
    assert!((0..100).all(|index| scenario.holders(index) == [10]));
}
