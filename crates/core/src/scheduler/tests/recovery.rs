//! Tests of recovery after a failover: restoring clients' jobs, and adopting workers' outputs and running tasks.

use super::env::{Env, intermediate, spec, task};
use crate::ids::{Attempt, ClientId, JobId, TaskId, Term};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, FromWorker};

/// The scheduler of term 1 during its recovery, with workers 1 and 2 of one thread each.
fn recovering_env() -> Env {
    let mut env = Env::recovering(Term(1), |config| (config.send_ahead, config.stealing) = (false, false));
    env.discarding_effects(|env| {
        env.join(1, 1);
        env.join(2, 1);
    });
    env
}

fn end_recovery(env: &mut Env) {
    env.input(Input::Recovered);
}

/// A chain of tasks whose last result is wanted.
fn chain() -> Vec<TaskSpec> {
    vec![intermediate(0, &[]), intermediate(1, &[0]), spec(2, &[1])]
}

const JOINED: [&str; 2] = ["c0 < worker 1", "c0 < worker 2"];

fn joined_and(more: &[&'static str]) -> Vec<&'static str> {
    [&JOINED[..], more].concat()
}

#[test]
fn surviving_outputs_are_announced_and_not_recomputed() {
    for client_first in [true, false] {
        let mut env = recovering_env();
        if !client_first {
            env.inventory(1, &[(1, 1, 30)], &[]);
            env.inventory(2, &[(2, 1, 40)], &[]);
            env.expect(&[]);
        }
        env.resume(0);
        env.expect(&joined_and(&["c0 < opened 0 for 7"]));
        env.restore(0, vec![intermediate(0, &[]), spec(1, &[0]), spec(2, &[1])], 3);
        env.expect(&["c0 < accepted"]);
        if client_first {
            env.inventory(1, &[(1, 1, 30)], &[]);
            env.inventory(2, &[(2, 1, 40)], &[]);
            env.expect(&[]);
        }
        end_recovery(&mut env);
        env.expect(&["c0 < finished 1: 30 bytes at 1", "c0 < finished 2: 40 bytes at 2"]);
        assert_eq!(env.state(0), TaskState::Released, "it would be computed again if it were needed");
        env.release(&[1, 2]);
        env.expect(&["w2 < free 2", "w1 < free 1"]);
        assert_eq!(env.scheduler.counts().total(), 0);
    }
}

#[test]
fn restore_after_the_recovery_takes_effect_immediately() {
    let mut env = recovering_env();
    env.inventory(1, &[(1, 1, 30)], &[]);
    env.inventory(2, &[], &[]);
    end_recovery(&mut env);
    env.expect(&[]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, chain(), 3);
    // Only the end of the chain has to be computed.
    env.expect(&["w1 < compute 2#t1.1 (1@1)", "c0 < accepted"]);
    env.finish(1, 2, Attempt::first_of(Term(1)).0 + 1);
    env.expect(&["w1 < free 1", "c0 < finished 2: 10 bytes at 1"]);
}

#[test]
fn nothing_runs_before_the_recovery_is_over() {
    let mut env = recovering_env();
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, chain(), 3);
    env.tick_after(50_000);
    env.expect(&["c0 < accepted"]);
    end_recovery(&mut env);
    env.expect(&["w1 < compute 0#t1.1"]);
}

#[test]
fn job_is_restored_from_several_chunks() {
    let mut env = recovering_env();
    end_recovery(&mut env);
    env.discarding_effects(|env| env.resume(0));
    env.restore_chunk(0, vec![intermediate(0, &[])], &[], &[], None);
    env.restore_chunk(0, vec![spec(1, &[0])], &[], &[], None);
    env.expect(&["c0 < accepted", "c0 < accepted"]);
    env.restore_chunk(0, vec![], &[], &[], Some(5));
    env.expect(&["w1 < compute 0#t1.1", "c0 < accepted"]);
    env.restore_chunk(0, vec![spec(3, &[])], &[], &[], Some(5));
    env.expect(&["c0 < rejected: job JobId(0) is not open: connect again"]);
    env.submit(vec![spec(5, &[1])]);
    env.expect(&["c0 < accepted"]);
    assert_eq!(env.state(5), TaskState::Waiting);
}

#[test]
fn running_task_is_adopted_with_its_attempt() {
    let mut env = recovering_env();
    env.inventory(1, &[(0, 3, 10)], &[(1, 4, false)]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![intermediate(0, &[]), spec(1, &[0])], 2);
    end_recovery(&mut env);
    env.expect(&["c0 < accepted"]);
    assert_eq!(env.scheduler.processing_on(task(1)).map(|on| on.1), Some(Attempt(4)));
    env.finish(1, 1, 3);
    env.expect(&[]);
    env.finish(1, 1, 4);
    env.expect(&["w1 < free 0", "c0 < finished 1: 10 bytes at 1"]);
}

#[test]
fn adopted_task_retries_under_an_attempt_of_this_term() {
    let mut env = recovering_env();
    env.inventory(1, &[], &[(0, 4, false)]);
    env.discarding_effects(|env| env.resume(0));
    let mut retried_spec = spec(0, &[]);
    retried_spec.options.retries = 1;
    env.restore(0, vec![retried_spec], 1);
    end_recovery(&mut env);
    env.expect(&["c0 < accepted"]);
    env.fail(1, 0, 4);
    env.expect(&["w2 < compute 0#t1.1"]);
    env.fail(2, 0, Attempt::first_of(Term(1)).0 + 1);
    env.expect(&["c0 < failed 0: task work (0.0) on node 020202020202 failed: it broke"]);
}

#[test]
fn suspended_task_is_adopted_and_resumes() {
    let mut env = recovering_env();
    env.inventory(1, &[], &[(0, 4, true), (1, 4, false)]);
    // The scheduler does not know the tasks yet when the worker reports this.
    env.worker(1, FromWorker::Resumed { task: task(0), attempt: Attempt(4) });
    env.worker(1, FromWorker::Suspended { task: task(1), attempt: Attempt(4) });
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[]), spec(1, &[]), spec(2, &[]), spec(3, &[])], 4);
    end_recovery(&mut env);
    // Task 0 occupies its thread, and task 1 does not.
    env.expect(&["w2 < compute 2#t1.1", "w1 < compute 3#t1.1", "c0 < accepted"]);
    env.worker(1, FromWorker::Suspended { task: task(0), attempt: Attempt(4) });
    env.worker(1, FromWorker::Resumed { task: task(0), attempt: Attempt(4) });
    env.worker(1, FromWorker::Resumed { task: task(1), attempt: Attempt(4) });
    env.expect(&[]);
    env.finish(1, 0, 4);
    env.finish(1, 1, 4);
    env.expect(&["c0 < finished 0: 10 bytes at 1", "c0 < finished 1: 10 bytes at 1"]);
}

#[test]
fn orphan_that_ends_before_its_claim_is_held_or_forgotten() {
    let mut env = recovering_env();
    env.inventory(1, &[], &[(0, 4, false), (1, 4, false)]);
    env.finish(1, 0, 4);
    env.fail(1, 1, 4);
    env.expect(&[]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[]), spec(1, &[])], 2);
    end_recovery(&mut env);
    env.expect(&["w1 < compute 1#t1.1", "c0 < accepted", "c0 < finished 0: 10 bytes at 1"]);
}

#[test]
fn output_of_the_latest_attempt_wins() {
    let mut env = recovering_env();
    env.join(3, 1);
    env.take();
    env.inventory(1, &[(0, 1, 10)], &[]);
    env.inventory(2, &[(0, 2, 20)], &[(1, 1, false)]);
    env.inventory(3, &[(0, 2, 20)], &[(1, 2, false)]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[]), spec(1, &[])], 2);
    end_recovery(&mut env);
    env.expect(&["w1 < free 0", "w2 < cancel 1#1", "c0 < accepted", "c0 < finished 0: 20 bytes at 2,3"]);
    assert_eq!(env.scheduler.processing_on(task(1)).map(|on| (on.0.0, on.1.0)), Some((3, 2)));
}

#[test]
fn finished_output_wins_over_a_running_task() {
    let mut env = recovering_env();
    env.inventory(1, &[(0, 1, 10)], &[]);
    env.inventory(2, &[], &[(0, 2, false)]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[])], 1);
    end_recovery(&mut env);
    env.expect(&["w2 < cancel 0#2", "c0 < accepted", "c0 < finished 0: 10 bytes at 1"]);
}

#[test]
fn running_task_with_a_lost_input_is_not_adopted() {
    let mut env = recovering_env();
    env.inventory(1, &[], &[(1, 4, false)]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![intermediate(0, &[]), spec(1, &[0])], 2);
    end_recovery(&mut env);
    env.expect(&["w1 < cancel 1#4", "w1 < compute 0#t1.1", "c0 < accepted"]);
    env.finish(1, 1, 4);
    env.expect(&["w1 < free 1"]);
}

#[test]
fn unclaimed_orphans_expire() {
    let mut env = recovering_env();
    env.inventory(1, &[(0, 1, 10)], &[(1, 1, false)]);
    env.tick_after(100_000_000);
    env.expect(&[]);
    end_recovery(&mut env);
    env.tick_after(29_000_000);
    env.expect(&[]);
    env.tick_after(1_000_000);
    env.expect(&["w1 < free 0", "w1 < cancel 1#1"]);
    env.inventory(2, &[(0, 1, 10)], &[(1, 1, false)]);
    env.expect(&["w2 < free 0", "w2 < cancel 1#1"]);
}

#[test]
fn orphans_of_a_restoring_job_are_not_freed() {
    let mut env = recovering_env();
    end_recovery(&mut env);
    env.discarding_effects(|env| env.resume(0));
    env.restore_chunk(0, vec![spec(0, &[])], &[], &[], None);
    env.inventory(1, &[(0, 1, 10), (1, 1, 10)], &[]);
    env.tick_after(60_000_000);
    env.expect(&["c0 < accepted"]);
    env.restore_chunk(0, vec![], &[], &[], Some(2));
    env.expect(&["w1 < free 1", "c0 < accepted", "c0 < finished 0: 10 bytes at 1"]);
}

#[test]
fn orphans_of_a_lost_worker_are_recomputed() {
    let mut env = recovering_env();
    env.inventory(1, &[(0, 1, 10)], &[(1, 1, false)]);
    env.discarding_effects(|env| env.lose(1));
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[]), spec(1, &[])], 2);
    end_recovery(&mut env);
    env.expect(&["w2 < compute 0#t1.1", "w2 < compute 1#t1.1", "c0 < accepted"]);
}

#[test]
fn client_lost_during_a_restore_can_reconnect() {
    let mut env = recovering_env();
    env.inventory(1, &[(0, 1, 10)], &[]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[])], 1);
    env.input(Input::ClientLost { client: ClientId(0) });
    end_recovery(&mut env);
    env.expect(&["c0 < accepted"]);
    env.discarding_effects(|env| env.resume(1));
    env.restore(1, vec![spec(0, &[])], 1);
    env.expect(&["c1 < accepted", "c1 < finished 0: 10 bytes at 1"]);
    env.input(Input::ClientLost { client: ClientId(1) });
    env.expect(&["w1 < free 0"]);
}

#[test]
fn early_messages_are_deferred_and_replayed_in_order() {
    let mut env = recovering_env();
    env.inventory(1, &[(0, 1, 10), (1, 1, 10)], &[]);
    env.discarding_effects(|env| env.resume(0));
    env.restore(0, vec![spec(0, &[]), spec(1, &[]), spec(2, &[])], 3);
    env.submit(vec![spec(3, &[0]), spec(4, &[2])]);
    env.release(&[0, 1]);
    env.client(0, FromClient::Cancel { tasks: vec![task(2)] });
    env.client(0, FromClient::WhoHas { token: 1, tasks: vec![task(0)] });
    env.client(0, FromClient::Unreachable { task: task(0), holders: vec![] });
    env.expect(&["c0 < accepted"]);
    end_recovery(&mut env);
    env.expect(&[
        "w1 < free 1",
        "w1 < compute 3#t1.1 (0@1)",
        "c0 < finished 0: 10 bytes at 1",
        "c0 < finished 1: 10 bytes at 1",
        "c0 < accepted",
        "c0 < failed 2: task work (0.2) was cancelled",
        "c0 < failed 4: task work (0.2) was cancelled",
        "c0 < who has: 0@1 10",
    ]);
}

#[test]
fn release_across_jobs_is_deferred_only_for_restoring_jobs() {
    let mut env = recovering_env();
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(0) });
        env.client(0, FromClient::OpenJob { name: "new".into(), token: 1 });
        let mut other = spec(0, &[]);
        other.task = TaskId::new(JobId(10), 0);
        env.client(0, FromClient::Submit { job: JobId(10), token: 2, kinds: vec![], tasks: vec![other] });
        env.client(0, FromClient::Resume { token: 7, job: JobId(0), name: "job".into() });
        env.restore(0, vec![spec(0, &[])], 1);
    });
    let other = TaskId::new(JobId(10), 0);
    env.client(0, FromClient::Release { tasks: vec![task(0), other] });
    env.expect(&["w1 < cancel 10.0#t1.1"]);
    end_recovery(&mut env);
    env.expect(&[]);
    assert_eq!(env.scheduler.counts().total(), 0);
}

#[test]
fn new_job_ids_skip_resumed_ones() {
    let mut env = recovering_env();
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(0) });
        for job in [10, 11] {
            env.client(0, FromClient::Resume { token: 0, job: JobId(job), name: "job".into() });
        }
    });
    for _ in 0..2 {
        env.client(0, FromClient::OpenJob { name: "new".into(), token: 1 });
    }
    env.expect(&["c0 < opened 12 for 1", "c0 < opened 13 for 1"]);
    assert_eq!(env.scheduler.jobs().len(), 4);
    env.input(Input::ClientLost { client: ClientId(0) });
    assert!(env.scheduler.jobs().is_empty());
    // A job that this scheduler has opened and closed can be resumed too.
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(1) });
        env.client(1, FromClient::Resume { token: 0, job: JobId(12), name: "job".into() });
        env.client(1, FromClient::OpenJob { name: "new".into(), token: 1 });
    });
    assert_eq!(env.scheduler.jobs().iter().map(|view| view.job.0).collect::<Vec<_>>(), [12, 14]);
}
