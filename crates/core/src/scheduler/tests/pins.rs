//! Tests of pinned outputs.

use super::env::{Env, spec, task};
use crate::protocol::WorkerMessage;
use crate::scheduler::TaskState;
use crate::wire::{FromClient, FromWorker, PinKind};

/// Two workers, of which the first has the pinned output of task 0.
fn with_pin(kind: PinKind) -> Env {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.worker(1, WorkerMessage::Pin { task: task(0), kind: Some(kind) });
        env.finish(1, 0, 1);
        env.join(2, 1);
    });
    env
}

fn take_with(env: &mut Env, word: &str) -> Vec<String> {
    env.take().into_iter().filter(|line| line.contains(word)).collect()
}

#[test]
fn all_dependents_run_at_a_local_pin_and_none_is_stolen() {
    let mut env = with_pin(PinKind::Local);
    env.submit((1..=30).map(|index| spec(index, &[0])).collect());
    env.tick_after(10_000_000);
    let lines = take_with(&mut env, "#");
    assert!(lines.len() == 30 && lines.iter().all(|line| line.starts_with("w1 < compute")), "{lines:?}");
}

#[test]
fn handle_is_fetched_by_other_workers_but_not_kept() {
    let mut env = with_pin(PinKind::Handle);
    env.submit((1..=30).map(|index| spec(index, &[0])).collect());
    assert!(!take_with(&mut env, "w2 < compute").is_empty());
    env.replica(2, 0);
    env.expect(&["w2 < free 0"]);
}

#[test]
fn unpinned_output_is_recomputed() {
    let mut env = with_pin(PinKind::Local);
    env.worker(2, WorkerMessage::Pin { task: task(0), kind: None });
    env.expect(&[]);
    env.worker(1, WorkerMessage::Pin { task: task(0), kind: None });
    assert_eq!(take_with(&mut env, "compute 0#2").len(), 1);
}

#[test]
fn a_lost_actor_fails_with_its_dependents_until_it_is_retried() {
    let mut env = with_pin(PinKind::Handle);
    env.lose(1);
    env.submit(vec![spec(1, &[0])]);
    assert_eq!([0, 1].map(|index| env.state(index)), [TaskState::Erred; 2]);
    env.client(0, FromClient::Retry { token: 1, tasks: vec![task(0)] });
    assert_eq!(take_with(&mut env, "compute "), ["w2 < compute 0#2"]);
}

#[test]
fn a_worker_leaves_without_moving_its_pinned_output() {
    let mut env = with_pin(PinKind::Local);
    env.worker(1, FromWorker::Leaving);
    env.expect(&["w1 < leave"]);
    env.lose(1);
    assert_eq!(take_with(&mut env, "compute "), ["w2 < compute 0#2"]);
}

#[test]
fn stale_replica_does_not_replace_a_rerun() {
    let mut env = with_pin(PinKind::Local);
    env.discarding_effects(|env| env.lose(1));
    env.finish_with(2, 0, 2, 10, 0);
    env.expect(&["w2 < free 0", "w2 < compute 0#3"]);
    env.finish(2, 0, 3);
    assert_eq!(env.state(0), TaskState::Memory);
}
