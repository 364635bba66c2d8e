//! Tests of outputs that stand for state on their worker.

use super::env::{Env, spec, task};
use crate::scheduler::TaskState;
use crate::wire::{FromWorker, PinKind};

/// Two workers, of which the first has the pinned output of task 0.
fn with_pin(kind: PinKind) -> Env {
    let mut env = Env::new(&[1]);
    env.quietly(|env| {
        env.submit(vec![spec(0, &[])]);
        env.worker(1, FromWorker::pin(task(0), Some(kind)));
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
fn a_handle_goes_to_other_workers_which_do_not_keep_it() {
    let mut env = with_pin(PinKind::Handle);
    env.submit((1..=30).map(|index| spec(index, &[0])).collect());
    assert!(!take_with(&mut env, "w2 < compute").is_empty());
    env.replica(2, 0);
    env.expect(&["w2 < free 0"]);
}

#[test]
fn an_output_whose_state_is_gone_is_computed_again() {
    let mut env = with_pin(PinKind::Local);
    env.worker(2, FromWorker::pin(task(0), None));
    env.expect(&[]);
    env.worker(1, FromWorker::pin(task(0), None));
    assert_eq!(take_with(&mut env, "compute 0#2").len(), 1);
}

#[test]
fn a_worker_leaves_without_moving_its_pinned_output() {
    let mut env = with_pin(PinKind::Handle);
    env.worker(1, FromWorker::Leaving);
    env.expect(&["w1 < leave"]);
    env.lose(1);
    assert_eq!(take_with(&mut env, "compute "), ["w2 < compute 0#2"]);
}

#[test]
fn an_old_copy_does_not_take_the_place_of_a_run() {
    let mut env = with_pin(PinKind::Handle);
    env.quietly(|env| env.lose(1));
    env.finish_with(2, 0, 2, 10, 0);
    env.expect(&["w2 < free 0", "w2 < compute 0#3"]);
    env.finish(2, 0, 3);
    assert_eq!(env.state(0), TaskState::Memory);
}
