//! Tests of fire-and-forget tasks.

use super::env::{Env, intermediate, spec, task};
use crate::ids::{ClientId, JobId, Term};
use crate::protocol::{ClientMessage, Input, LedgerEntry, LedgerState};
use crate::scheduler::TaskState;

fn fire_and_forget(env: &mut Env, client: u32, tasks: &[u32]) {
    let message = ClientMessage::FireAndForget { tasks: tasks.iter().map(|index| task(*index)).collect() };
    env.input(Input::FromClient { client: ClientId(client), message });
}

fn disconnect_client(env: &mut Env) {
    env.input(Input::ClientLost { client: ClientId(0) });
}

/// Commits the scheduler's new ledger entries.
fn commit(env: &mut Env, ledger: &mut LedgerState) {
    for entry in env.take_to_log() {
        ledger.apply(entry.clone());
        env.input(Input::Logged(entry));
    }
}

/// A scheduler with a ledger and worker 1, whose client has fired tasks 1 and 2 and left. Both need the value 0.
fn disconnected_env() -> Env {
    let mut env = Env::recovering(Term(0), |_| ());
    env.discarding_effects(|env| {
        env.join(1, 2);
        env.resume(0);
        env.restore(0, Vec::new(), 0);
        env.input(Input::Recovered);
        env.scatter(0, 10, &[1]);
        env.submit(vec![spec(1, &[0]), spec(2, &[0])]);
        fire_and_forget(env, 0, &[1, 2]);
    });
    disconnect_client(&mut env);
    env.take();
    env
}

#[test]
fn tasks_and_inputs_outlive_the_client_and_are_cleaned_up() {
    let mut env = Env::new(&[2]);
    env.discarding_effects(|env| {
        env.scatter(0, 10, &[1]);
        env.submit(vec![intermediate(1, &[]), spec(2, &[0, 1]), spec(3, &[])]);
        fire_and_forget(env, 0, &[2]);
    });
    disconnect_client(&mut env);
    env.expect(&["w1 < cancel 3#1"]);
    env.finish(1, 1, 1);
    env.expect(&["w1 < compute 2#1 (0@1 1@1)"]);
    env.finish(1, 2, 1);
    env.expect(&["w1 < free 2", "w1 < free 1", "w1 < free 0"]);
    assert!(env.scheduler.jobs().is_empty() && env.take_to_log().is_empty());
}

#[test]
fn task_survives_its_release_and_a_lost_worker() {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[])]));
    fire_and_forget(&mut env, 0, &[0]);
    env.release(&[0]);
    env.expect(&[]);
    env.discarding_effects(|env| env.lose(1));
    env.finish(2, 0, 2);
    env.expect(&["w2 < free 0"]);
    assert_eq!(env.scheduler.jobs().len(), 1, "the job has a client");
}

#[test]
fn only_unfinished_tasks_of_own_jobs_are_marked() {
    let mut env = Env::new(&[2]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[])]);
        env.finish(1, 0, 1);
        env.input(Input::ClientJoined { client: ClientId(1) });
        fire_and_forget(env, 0, &[0, 9]);
        fire_and_forget(env, 1, &[1]);
        disconnect_client(env);
    });
    assert!(env.scheduler.jobs().is_empty());
}

#[test]
fn a_failure_without_a_client_is_logged() {
    let mut env = disconnected_env();
    env.fail(1, 1, 1);
    let text = "the fire-and-forget task 0.1 has failed: task work (0.1) on node 010101010101 failed: it broke";
    assert_eq!(env.warnings, [text]);
}

#[test]
fn another_client_can_cancel_them() {
    let mut env = disconnected_env();
    env.discarding_effects(|env| env.input(Input::ClientJoined { client: ClientId(1) }));
    env.client(1, ClientMessage::CancelAnyJob { token: 9, job: JobId(0) });
    env.expect(&["w1 < cancel 1#1", "w1 < cancel 2#1", "w1 < free 0", "c1 < done: 2 moved"]);
    assert!(env.scheduler.jobs().is_empty() && env.warnings.is_empty());
}

#[test]
fn backlogged_tasks_run_too() {
    let mut env = Env::with(&[1], |config| config.tasks_max = 1);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[])]);
        env.submit(vec![spec(1, &[]), spec(2, &[])]);
        fire_and_forget(env, 0, &[2]);
    });
    assert_eq!(env.state(2), TaskState::Forgotten);
    disconnect_client(&mut env);
    env.expect(&["w1 < cancel 0#1", "w1 < compute 2#1", "c0 < accepted"]);
}

#[test]
fn unfinished_tasks_continue_after_a_failover() {
    let (mut env, mut ledger) = (disconnected_env(), LedgerState::default());
    // This task ends before the ledger has the entry.
    env.finish(1, 1, 1);
    commit(&mut env, &mut ledger);
    env.tick_after(50_000);
    commit(&mut env, &mut ledger);

    let mut next = Env::recovering(Term(1), |_| ());
    next.discarding_effects(|next| {
        ledger.restored().into_iter().for_each(|input| next.input(input));
        next.join(1, 2);
        next.inventory(1, &[(0, 0, 10)], &[(2, 1, false)]);
    });
    next.input(Input::Recovered);
    next.expect(&[]);
    assert_eq!([1, 2].map(|index| next.state(index)), [TaskState::Forgotten, TaskState::Processing]);
    next.finish(1, 2, 1);
    next.expect(&["w1 < free 2", "w1 < free 0"]);
    next.tick_after(50_000);
    commit(&mut next, &mut ledger);
    assert!(ledger.restored().is_empty() && next.scheduler.jobs().is_empty());
}

#[test]
fn completions_are_logged_until_they_are_committed() {
    for was_proposed in [false, true] {
        let mut env = disconnected_env();
        let refuse = |env: &mut Env| {
            let entry = env.take_to_log().pop().unwrap();
            env.input(Input::NotLogged { entry, problem: "no quorum".to_owned(), was_proposed });
        };
        refuse(&mut env);
        assert!(env.warnings[0].ends_with("may be lost in a scheduler failover: no quorum"), "{:?}", env.warnings);
        env.finish(1, 1, 1);
        env.finish(1, 2, 1);
        env.tick_after(50_000);
        if was_proposed {
            refuse(&mut env);
            env.tick_after(50_000);
            assert_eq!(env.take_to_log(), []);
            env.tick_after(1_000_000);
        }
        let ended = was_proposed.then(|| LedgerEntry::FireAndForgetFinished(JobId(0), vec![1, 2]));
        assert_eq!(env.take_to_log(), Vec::from_iter(ended));
    }
}
