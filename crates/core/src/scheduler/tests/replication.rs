//! Tests of replica maintenance.

use super::env::{Env, spec, task};
use crate::ids::{Term, WorkerId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, FromWorker, WorkerStatus};

fn replicated_spec(index: u32, inputs: &[u32], replicas: u8) -> TaskSpec {
    let mut spec = spec(index, inputs);
    spec.options.replicas = replicas;
    spec
}

fn not_acquired(env: &mut Env, worker: u32, index: u32) {
    env.worker(worker, FromWorker::NotAcquired { task: task(index) });
}

/// Workers of one thread each. Task 0 is finished on the first one, and a copy is on its way to the second.
fn started_env(workers: usize, replicas: u8) -> Env {
    let mut env = Env::new(&vec![1; workers]);
    env.discarding_effects(|env| env.submit(vec![replicated_spec(0, &[], replicas)]));
    env.finish(1, 0, 1);
    env
}

#[test]
fn output_is_replicated_on_completion_and_survives_its_first_holder() {
    let mut env = started_env(3, 2);
    env.expect(&["w2 < acquire 0@1", "c0 < finished 0: 10 bytes at 1"]);
    env.replica(2, 0);
    env.expect(&[]);
    env.lose(1);
    env.expect(&["w2 < gone 1", "w3 < gone 1", "w3 < acquire 0@2", "c0 < gone 1"]);
    env.replica(3, 0);
    env.lose(2);
    env.expect(&["w3 < gone 2", "c0 < gone 2"]);
    assert_eq!((env.state(0), env.scheduler.who_has(task(0))), (TaskState::Memory, vec![WorkerId(3)]));
    env.release(&[0]);
    env.expect(&["w3 < free 0"]);
}

#[test]
fn release_frees_all_replicas_including_those_in_flight() {
    let mut env = started_env(3, 3);
    env.expect(&["w2 < acquire 0@1", "w3 < acquire 0@1", "c0 < finished 0: 10 bytes at 1"]);
    env.replica(2, 0);
    env.release(&[0]);
    env.expect(&["w1 < free 0", "w2 < free 0"]);
    env.replica(3, 0);
    env.expect(&["w3 < free 0"]);
}

#[test]
fn new_worker_receives_missing_replicas() {
    let mut env = started_env(1, 3);
    env.expect(&["c0 < finished 0: 10 bytes at 1"]);
    env.join(2, 1);
    env.expect(&["w1 < worker 2", "w2 < worker 1", "w2 < worker 2", "w2 < acquire 0@1", "c0 < worker 2"]);
    env.replica(2, 0);
    env.join(3, 1);
    let lines = env.take();
    assert!(lines.contains(&"w3 < acquire 0@1,2".to_owned()), "{lines:?}");
    env.replica(3, 0);
    env.join(4, 1);
    assert!(!env.take().iter().any(|line| line.contains("acquire")));
}

#[test]
fn lost_recipient_is_replaced() {
    let mut env = started_env(3, 2);
    env.take();
    env.lose(2);
    env.expect(&["w1 < gone 2", "w3 < gone 2", "w3 < acquire 0@1", "c0 < gone 2"]);
}

#[test]
fn failed_replication_is_retried_after_a_delay() {
    let mut env = started_env(2, 2);
    env.take();
    not_acquired(&mut env, 2, 0);
    env.tick_after(1_000_000);
    env.expect(&["w1 < list 0"]);
    env.tick_after(1_000_000);
    env.expect(&["w2 < acquire 0@1"]);
    not_acquired(&mut env, 2, 0);
    env.release(&[0]);
    env.tick_after(5_000_000);
    env.expect(&["w1 < free 0"]);
}

#[test]
fn paused_worker_receives_its_replicas_later() {
    let mut env = Env::new(&[1, 1]);
    let status = |paused| FromWorker::Status(WorkerStatus { paused, ..WorkerStatus::default() });
    env.discarding_effects(|env| {
        env.worker(2, status(true));
        env.submit(vec![replicated_spec(0, &[], 2)]);
    });
    env.finish(1, 0, 1);
    env.expect(&["c0 < finished 0: 10 bytes at 1"]);
    env.worker(2, status(false));
    env.expect(&["w2 < acquire 0@1"]);
}

#[test]
fn retirement_preserves_the_replica_count() {
    let mut env = started_env(3, 2);
    env.discarding_effects(|env| env.replica(2, 0));
    env.client(0, FromClient::Retire { token: 2, workers: vec![WorkerId(1)] });
    env.expect(&["w1 < free 0", "w3 < acquire 0@2", "w1 < leave", "c0 < done: 0 moved"]);
    env.replica(3, 0);
    assert_eq!(env.scheduler.who_has(task(0)), [WorkerId(2), WorkerId(3)]);
}

#[test]
fn requested_replicas_are_maintained() {
    let mut env = Env::new(&[1, 1, 1]);
    env.discarding_effects(|env| env.scatter(0, 100, &[1]));
    env.client(0, FromClient::Replicate { token: 1, tasks: vec![task(0)], copies: 2 });
    env.expect(&["w2 < acquire 0@1"]);
    env.replica(2, 0);
    env.expect(&["c0 < done: 1 moved"]);
    env.lose(1);
    env.expect(&["w2 < gone 1", "w3 < gone 1", "w3 < acquire 0@2", "c0 < gone 1"]);
}

#[test]
fn replication_runs_in_small_batches() {
    let mut env = Env::new(&[100, 1]);
    env.discarding_effects(|env| {
        env.worker(2, FromWorker::Status(WorkerStatus { paused: true, ..WorkerStatus::default() }));
        env.submit((0..100).map(|index| replicated_spec(index, &[], 2)).collect());
        (0..100).for_each(|index| env.finish(1, index, 1));
    });
    env.worker(2, FromWorker::Status(WorkerStatus::default()));
    let acquired = |env: &mut Env| env.take().iter().filter(|line| line.contains("acquire")).count();
    let first = acquired(&mut env);
    assert!((1..100).contains(&first), "{first}");
    env.tick_after(50_000);
    assert_eq!(first + acquired(&mut env), 100);
}

#[test]
fn replicas_are_maintained_after_a_failover() {
    let mut env = Env::recovering(Term(1), |config| (config.send_ahead, config.stealing) = (false, false));
    env.discarding_effects(|env| {
        env.join(1, 1);
        env.join(2, 1);
        env.join(3, 1);
        env.inventory(1, &[(0, 1, 10)], &[]);
        env.inventory(2, &[(0, 1, 10)], &[]);
        env.resume(0);
        env.restore(0, vec![replicated_spec(0, &[], 3)], 1);
    });
    env.input(Input::Recovered);
    env.expect(&["w3 < acquire 0@1,2", "c0 < finished 0: 10 bytes at 1,2"]);
}

#[test]
fn task_record_size_does_not_grow() {
    assert!(
        size_of::<crate::scheduler::record::SchedulerTask>() <= 184,
        "{}",
        size_of::<crate::scheduler::record::SchedulerTask>()
    );
}
