//! Tests of replication, rebalancing and worker retirement.

use super::env::{Env, spec, task};
use crate::ids::{Attempt, WorkerId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::wire::{FromClient, FromWorker};

fn replicate(env: &mut Env, tasks: &[u32], copies: u32) {
    let tasks = tasks.iter().map(|index| task(*index)).collect();
    env.client(0, FromClient::Replicate { token: 1, tasks, copies });
}

fn retire(env: &mut Env, worker: u32) {
    env.client(0, FromClient::Retire { token: 2, workers: vec![WorkerId(worker)] });
}

fn not_acquired(env: &mut Env, worker: u32, index: u32) {
    env.worker(worker, FromWorker::NotAcquired { task: task(index) });
}

#[test]
fn replicate_copies_to_the_emptiest_workers_and_then_replies() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        env.scatter(1, 50, &[2]);
    });
    replicate(&mut env, &[0], 2);
    env.expect(&["w3 < acquire 0@1"]);
    env.replica(3, 0);
    env.expect(&["c0 < done: 1 moved"]);
    assert_eq!(env.scheduler.who_has(task(0)).len(), 2);
    // The two copies exist already. Task 7 has no output and is skipped.
    replicate(&mut env, &[0, 7], 2);
    env.expect(&["c0 < done: 0 moved"]);
}

#[test]
fn copies_of_a_large_output_come_from_different_holders_until_one_fails() {
    let mut env = Env::new(&[1, 1, 1, 1]);
    env.discarding_effects(|env| env.scatter(0, 1 << 20, &[1, 2]));
    replicate(&mut env, &[0], 4);
    env.expect(&["w3 < acquire 0@1", "w4 < acquire 0@2"]);
    not_acquired(&mut env, 4, 0);
    env.expect(&["w4 < acquire 0@1,2"]);
    env.replica(3, 0);
    env.replica(4, 0);
    env.expect(&["c0 < done: 2 moved"]);
}

#[test]
fn failed_transfer_is_reported() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| env.scatter(0, 100, &[1]));
    replicate(&mut env, &[0], 5);
    env.expect(&["w2 < acquire 0@1"]);
    not_acquired(&mut env, 2, 0);
    env.expect(&["c0 < done: 0 movedthe output of task 0.0 could not be copied to worker 2"]);
    // A repeated report, and one about a copy that nobody asked for, are ignored.
    not_acquired(&mut env, 2, 0);
    not_acquired(&mut env, 1, 9);
    env.expect(&[]);
}

#[test]
fn releasing_an_output_cancels_its_transfers() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        replicate(env, &[0], 2);
    });
    env.release(&[0]);
    env.expect(&["w1 < free 0", "c0 < done: 0 moved"]);
    // The copy arrives nevertheless.
    env.replica(2, 0);
    env.expect(&["w2 < free 0"]);
}

#[test]
fn rebalancing_moves_from_the_fullest_to_the_emptiest() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| (0..4).for_each(|index| env.scatter(index, 100, &[1])));
    env.client(0, FromClient::Rebalance { token: 3 });
    env.expect(&["w2 < acquire 0@1", "w2 < acquire 1@1"]);
    env.replica(2, 0);
    env.expect(&["w1 < free 0"]);
    env.replica(2, 1);
    env.expect(&["w1 < free 1", "c0 < done: 2 moved"]);
    let worker_bytes: Vec<u64> = env.scheduler.workers().iter().map(|worker| worker.nbytes).collect();
    assert_eq!(worker_bytes, [200, 200]);
    env.client(0, FromClient::Rebalance { token: 4 });
    env.expect(&["c0 < done: 0 moved"]);
}

#[test]
fn worker_retires_once_its_data_has_moved_and_its_tasks_are_done() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        env.scatter(1, 100, &[1, 2]);
        env.submit(vec![spec(2, &[0])]);
    });
    retire(&mut env, 1);
    env.expect(&["w1 < steal 2#1", "w2 < acquire 0@1", "w1 < free 1"]);
    env.steal_answer(1, 2, 1, false);
    env.replica(2, 0);
    env.expect(&["w1 < free 0"]);
    // The output of a task that the worker still finishes is moved too, and the worker gets no new tasks.
    env.finish(1, 2, 1);
    env.expect(&["w2 < acquire 2@1", "c0 < finished 2: 10 bytes at 1"]);
    env.submit(vec![spec(3, &[1])]);
    env.expect(&["w2 < compute 3#1 (1@2)", "c0 < accepted"]);
    env.replica(2, 2);
    env.expect(&["w1 < free 2", "w1 < leave", "c0 < done: 1 moved"]);
    env.lose(1);
    env.expect(&["w2 < gone 1", "c0 < gone 1"]);
    assert_eq!(env.state(2), TaskState::Memory);
}

#[test]
fn tasks_of_a_retiring_worker_run_elsewhere() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    retire(&mut env, 2);
    let steal_requests = env.take();
    assert_eq!(steal_requests.len(), 2, "{steal_requests:?}");
    for line in steal_requests {
        let index = line.trim_start_matches("w2 < steal ").trim_end_matches("#1").parse().unwrap();
        env.steal_answer(2, index, 1, true);
    }
    let lines = env.take();
    assert!(lines.contains(&"w2 < leave".to_owned()) && lines.contains(&"c0 < done: 0 moved".to_owned()), "{lines:?}");
    assert!(lines.iter().all(|line| !line.starts_with("w2 < compute")), "{lines:?}");
}

#[test]
fn the_last_worker_cannot_be_retired_but_may_leave() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.scatter(0, 100, &[1]));
    retire(&mut env, 1);
    env.expect(&[
        "c0 < done: 0 movedworker worker 1 cannot leave: there is no other worker to take its tasks and data",
    ]);
    env.worker(1, FromWorker::Leaving);
    env.expect(&["w1 < leave"]);
}

#[test]
fn failed_transfer_tries_another_recipient() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| env.scatter(0, 100, &[1]));
    env.worker(1, FromWorker::Leaving);
    env.expect(&["w2 < acquire 0@1"]);
    not_acquired(&mut env, 2, 0);
    env.expect(&["w3 < acquire 0@1"]);
    env.replica(3, 0);
    env.expect(&["w1 < free 0", "w1 < leave"]);
}

#[test]
fn retirement_is_aborted_if_no_worker_can_take_the_data() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        retire(env, 1);
    });
    not_acquired(&mut env, 2, 0);
    let lines = env.take();
    assert!(lines.iter().any(|line| line.starts_with("c0 < done: 0 moved") && line.contains("task 0.0")), "{lines:?}");
    env.submit(vec![spec(1, &[0])]);
    env.expect(&["w1 < compute 1#1 (0@1)", "c0 < accepted"]);
}

#[test]
fn lost_recipient_is_replaced_and_lost_source_ends_the_transfer() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        retire(env, 1);
    });
    env.lose(2);
    assert!(env.take().contains(&"w3 < acquire 0@1".to_owned()));
    env.lose(1);
    let lines = env.take();
    assert!(lines.contains(&"c0 < done: 0 moved".to_owned()), "{lines:?}");
    assert_eq!(env.state(0), TaskState::Erred);
}

#[test]
fn disconnect_drops_the_requests_of_a_client() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        retire(env, 1);
    });
    env.input(Input::ClientLost { client: crate::ids::ClientId(0) });
    env.expect(&["w1 < free 0", "w1 < leave"]);
}

#[test]
fn value_scattered_to_a_retiring_worker_is_moved() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| env.scatter(0, 100, &[1]));
    retire(&mut env, 1);
    env.expect(&["w2 < acquire 0@1"]);
    env.scatter(1, 5, &[1]);
    env.expect(&["w2 < acquire 1@1"]);
    env.replica(2, 0);
    env.expect(&["w1 < free 0"]);
    env.replica(2, 1);
    env.expect(&["w1 < free 1", "w1 < leave", "c0 < done: 1 moved"]);
}

#[test]
fn retiring_workers_do_not_move_data_to_each_other() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        env.scatter(1, 500, &[3]);
    });
    env.client(0, FromClient::Retire { token: 2, workers: vec![WorkerId(1), WorkerId(2)] });
    env.expect(&["w3 < acquire 0@1", "w2 < leave"]);
    env.replica(3, 0);
    env.expect(&["w1 < free 0", "w1 < leave", "c0 < done: 1 moved"]);
}

#[test]
fn retirement_waits_for_incoming_transfers() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        env.scatter(1, 500, &[3]);
        retire(env, 1);
    });
    // Worker 2 is fetching the value, and wants to leave itself.
    env.worker(2, FromWorker::Leaving);
    env.expect(&[]);
    env.replica(2, 0);
    env.expect(&["w1 < free 0", "w3 < acquire 0@2", "w1 < leave", "c0 < done: 1 moved"]);
    env.replica(3, 0);
    env.expect(&["w2 < free 0", "w2 < leave"]);
}

#[test]
fn retirement_reuses_an_in_flight_transfer() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        replicate(env, &[0], 2);
    });
    retire(&mut env, 1);
    env.expect(&[]);
    env.replica(2, 0);
    env.expect(&["w1 < free 0", "w1 < leave", "c0 < done: 1 moved", "c0 < done: 0 moved"]);
}

#[test]
fn no_data_moves_to_a_dismissed_worker() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.scatter(0, 100, &[1]);
        retire(env, 1);
    });
    env.worker(2, FromWorker::Leaving);
    env.expect(&["w2 < leave", "c0 < done: 0 movedthe output of task 0.0 could not be copied to worker 2"]);
    // The copy arrives nevertheless, and is lost with its worker. The first one stays.
    env.replica(2, 0);
    env.expect(&[]);
    env.lose(2);
    assert_eq!(env.scheduler.who_has(task(0)), [WorkerId(1)]);
    // Further tasks run on the worker that has stayed.
    env.discarding_effects(|env| env.submit(vec![spec(1, &[0])]));
    assert_eq!(env.state(1), TaskState::Processing);
}

#[test]
fn retirement_is_aborted_if_the_other_workers_are_lost() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.worker(1, FromWorker::Suspended { task: task(0), attempt: Attempt(1) });
        retire(env, 1);
        env.submit(vec![spec(1, &[])]);
    });
    env.lose(2);
    let lines = env.take();
    assert!(lines.contains(&"w1 < compute 1#2".to_owned()), "{lines:?}");
    assert!(lines.iter().any(|line| line.contains("cannot leave: there is no other worker any more")), "{lines:?}");
}
