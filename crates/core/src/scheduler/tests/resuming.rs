//! Tests of clients that resume their jobs at the same scheduler, and of workers that come back late.

use std::sync::Arc;

use super::env::{Env, failure, intermediate, spec, task};
use crate::ids::{Attempt, ClientId, JobId, KindId, TaskId, WorkerId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::spec::TaskSpec;
use crate::spec::{Amount, PartOf, Requirements};
use crate::wire::{FromClient, FromWorker, Inventory, StillRunning};

const JOINED: [&str; 3] = ["c1 < worker 1", "c1 < worker 2", "c1 < opened 0 for 7"];

/// Workers 1 and 2 have one thread each. Task 0 is finished, task 1 runs on worker 1, and task 2 waits for both.
fn started_env() -> Env {
    let mut env = Env::new(&[1, 1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0, 1])]);
        env.finish(1, 0, 1);
    });
    env
}

#[test]
fn resumed_job_continues_unchanged() {
    let mut env = started_env();
    env.resume(1);
    env.expect(&JOINED);
    env.restore(1, vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0, 1])], 3);
    env.expect(&["c1 < accepted", "c1 < finished 0: 10 bytes at 1"]);
    // The job's earlier connection no longer affects the job: neither by its messages nor by its end.
    env.release(&[0, 1, 2]);
    env.client(0, FromClient::CancelJob { job: JobId(0) });
    env.input(Input::ClientLost { client: ClientId(0) });
    env.expect(&[]);
    env.finish(1, 1, 1);
    env.expect(&["w1 < compute 2#1 (0@1 1@1)", "c1 < finished 1: 10 bytes at 1"]);
}

#[test]
fn resume_applies_missed_releases_and_submissions() {
    let mut env = started_env();
    env.discarding_effects(|env| env.resume(1));
    env.restore(1, vec![intermediate(0, &[]), spec(1, &[0]), spec(4, &[1])], 5);
    env.expect(&["c1 < accepted"]);
    assert_eq!(env.state(2), TaskState::Forgotten);
    env.client(1, FromClient::Submit { job: JobId(0), token: 9, kinds: vec![], tasks: vec![spec(5, &[4])] });
    env.expect(&["c1 < accepted"]);
    env.finish(1, 1, 1);
    env.expect(&["w1 < free 0", "w1 < compute 4#1 (1@1)", "c1 < finished 1: 10 bytes at 1"]);
}

#[test]
fn failure_is_reported_again_unless_the_client_knows_it() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| {
        env.submit(vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0])]);
        env.fail(1, 0, 1);
        env.resume(1);
    });
    env.restore_chunk(1, vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0])], &[], &[0, 2], Some(3));
    let failure_text = "task work (0.0) on node 010101010101 failed: it broke";
    env.expect(&["c1 < accepted", &format!("c1 < failed 1: {failure_text}")]);
}

#[test]
fn failure_known_to_the_client_is_not_rerun() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.resume(1));
    // The failed task's inputs are not needed, so they are not restored. The task that depends on it fails too.
    env.restore_chunk(1, vec![spec(3, &[1, 2]), spec(4, &[3]), intermediate(5, &[])], &[], &[3, 5], Some(6));
    env.expect(&["c1 < accepted", "c1 < failed 4: task work (0.3) failed: it broke"]);
    assert_eq!((env.state(3), env.state(5)), (TaskState::Erred, TaskState::Forgotten));
    assert_eq!(env.scheduler.failure(task(3)), Some(&failure(3)));
}

#[test]
fn task_restored_without_inputs_is_treated_as_a_value() {
    let mut env = Env::new(&[1]);
    env.discarding_effects(|env| env.resume(1));
    env.restore_chunk(1, vec![spec(3, &[1])], &[], &[], None);
    env.inventory(1, &[(3, 1, 10)], &[]);
    env.restore_chunk(1, vec![spec(4, &[1])], &[], &[], Some(5));
    let lost = "c1 < failed 4: task scattered value (0.4) lost its input 0.4: every node that held it is gone";
    env.expect(&["c1 < accepted", "c1 < accepted", "c1 < finished 3: 10 bytes at 1", lost]);
}

#[test]
fn output_lost_while_disconnected_is_recomputed() {
    let mut env = started_env();
    env.discarding_effects(|env| {
        env.lose(1);
        env.finish(2, 0, 2);
        env.resume(1);
    });
    env.restore(1, vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0, 1])], 3);
    env.expect(&["c1 < accepted", "c1 < finished 0: 10 bytes at 2"]);
    assert_eq!(env.scheduler.processing_on(task(1)), Some((WorkerId(2), Attempt(2))));
}

#[test]
fn closed_job_is_restored_under_new_attempts() {
    let mut env = started_env();
    env.input(Input::ClientLost { client: ClientId(0) });
    env.expect(&["w1 < free 0", "w1 < cancel 1#1"]);
    env.discarding_effects(|env| env.resume(1));
    env.restore(1, vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0, 1])], 3);
    env.expect(&["w1 < compute 0#2", "c1 < accepted"]);
}

#[test]
fn backlog_of_the_old_connection_is_not_admitted_twice() {
    let mut env = Env::with(&[1, 1], |config| config.tasks_max = 1);
    env.discarding_effects(|env| env.submit(vec![spec(0, &[])]));
    env.submit(vec![spec(1, &[])]);
    env.scatter(2, 50, &[2]);
    env.client(0, FromClient::Release { tasks: vec![task(1)] });
    env.expect(&[]);
    env.resume(1);
    env.expect(&JOINED);
    env.restore_chunk(1, vec![spec(0, &[]), spec(1, &[]), spec(3, &[2])], &[(2, 50)], &[], Some(4));
    // Value 2 is known, although only its worker had it.
    env.expect(&["w2 < compute 3#1 (2@2)", "w1 < compute 1#1", "c1 < accepted", "c1 < finished 2: 50 bytes at 2"]);
    env.input(Input::ClientLost { client: ClientId(0) });
    env.finish(1, 0, 1);
    env.expect(&["c1 < finished 0: 10 bytes at 1"]);
}

#[test]
fn other_job_of_the_old_connection_keeps_its_backlog() {
    let mut env = Env::with(&[1], |config| config.tasks_max = 2);
    let submit_other = |env: &mut Env, index| {
        let tasks = vec![TaskSpec { task: TaskId::new(JobId(1), index), ..spec(index, &[]) }];
        env.client(0, FromClient::Submit { job: JobId(1), token: 5, kinds: vec![], tasks });
    };
    env.discarding_effects(|env| {
        env.client(0, FromClient::OpenJob { name: "other".into(), token: 1 });
        env.submit(vec![spec(0, &[])]);
        submit_other(env, 0);
    });
    submit_other(&mut env, 1);
    env.discarding_effects(|env| env.resume(1));
    env.client(0, FromClient::Release { tasks: vec![TaskId::new(JobId(1), 1)] });
    env.restore(1, vec![], 1);
    env.expect(&["w1 < cancel 0#1", "c1 < accepted", "c0 < accepted"]);
    assert_eq!(env.scheduler.counts().total(), 1);
}

#[test]
fn an_output_that_comes_back_late_is_used_and_the_other_attempt_cancelled() {
    let mut env = started_env();
    env.discarding_effects(|env| env.lose(1));
    assert_eq!(env.scheduler.processing_on(task(0)), Some((WorkerId(2), Attempt(2))));
    env.discarding_effects(|env| env.join(3, 1));
    env.inventory(3, &[(0, 1, 10)], &[(1, 1, false)]);
    // Worker 3 still runs task 1, but the task's input was lost in the meantime, so that attempt is cancelled.
    env.expect(&["w2 < cancel 0#2", "w3 < cancel 1#1", "w3 < compute 1#3 (0@3)", "c0 < finished 0: 10 bytes at 3"]);
    // Worker 4 has the output of the same attempt, which counts as a copy.
    env.discarding_effects(|env| env.join(4, 1));
    env.inventory(4, &[(0, 1, 10)], &[]);
    env.expect(&[]);
    assert_eq!(env.scheduler.who_has(task(0)), [WorkerId(3), WorkerId(4)]);
    // The cancelled attempt finishes nevertheless.
    env.finish(2, 0, 2);
    env.expect(&["w2 < free 0"]);
    // No attempt number is issued twice.
    env.discarding_effects(|env| {
        env.client(0, FromClient::Cancel { tasks: vec![task(1)] });
        env.lose(3);
    });
    env.lose(4);
    env.expect(&["w2 < gone 4", "w2 < compute 0#3", "c0 < gone 4", "c0 < recomputing 0"]);
}

#[test]
fn late_output_is_freed_if_it_was_recomputed() {
    let mut env = started_env();
    env.discarding_effects(|env| {
        env.lose(1);
        env.finish(2, 0, 2);
        env.join(3, 1);
    });
    env.inventory(3, &[(0, 1, 10), (7, 1, 10)], &[(8, 1, false)]);
    env.expect(&["w3 < free 0", "w3 < free 7", "w3 < cancel 8#1"]);
}

#[test]
fn a_queued_task_that_is_running_already_is_not_run_twice() {
    let mut env = Env::new(&[2]);
    env.discarding_effects(|env| {
        env.submit((0..4).map(|index| spec(index, &[])).collect());
        env.lose(1);
    });
    env.join(2, 1);
    env.expect(&["w2 < worker 2", "w2 < compute 0#2", "w2 < compute 1#2", "c0 < worker 2"]);
    env.inventory(2, &[], &[(1, 1, false), (2, 1, true), (3, 0, false)]);
    // Task 1 was assigned to worker 2 again, and will be reported under the new attempt. Task 3 had another attempt
    // since.
    env.expect(&["w2 < cancel 3#0"]);
    let assignment =
        |env: &Env, index| env.scheduler.processing_on(task(index)).map(|assignment| (assignment.0.0, assignment.1.0));
    assert_eq!((assignment(&env, 1), assignment(&env, 2), assignment(&env, 3)), (Some((2, 2)), Some((2, 1)), None));
    env.finish(2, 2, 1);
    env.expect(&["c0 < finished 2: 10 bytes at 2"]);
}

#[test]
fn ineligible_worker_does_not_keep_a_running_task() {
    let mut env = Env::with(&[], |_| {});
    let mut gpu_task = spec(0, &[]);
    let resources = [("gpu".to_owned(), Amount::whole(1))].into();
    gpu_task.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    env.discarding_effects(|env| {
        env.submit(vec![gpu_task.clone()]);
        env.join(1, 1);
    });
    assert_eq!(env.state(0), TaskState::NoWorker);
    env.inventory(1, &[], &[(0, 1, false)]);
    env.expect(&["w1 < cancel 0#1"]);
    // A worker that runs the task already has its resource in use.
    env.discarding_effects(|env| env.resume(1));
    env.restore_chunk(1, vec![gpu_task.clone()], &[], &[], None);
    env.discarding_effects(|env| env.client(1, FromClient::Cancel { tasks: vec![task(0)] }));
    env.discarding_effects(|env| env.restore_chunk(1, vec![], &[], &[], Some(1)));
    env.discarding_effects(|env| env.input(Input::ClientLost { client: ClientId(1) }));
    env.discarding_effects(|env| {
        env.resume(2);
        env.join_with(2, &["gpu=1"]);
        env.inventory(2, &[], &[(0, 1, false)]);
    });
    let mut other = spec(1, &[]);
    other.options = gpu_task.options.clone();
    env.restore(2, vec![gpu_task, other], 2);
    env.expect(&["c2 < accepted"]);
    assert_eq!(env.state(1), TaskState::Queued);
    env.finish(2, 0, 1);
    env.expect(&["w2 < compute 1#1", "c2 < finished 0: 10 bytes at 2"]);
}

#[test]
fn invalid_messages_change_nothing() {
    let mut env = started_env();
    let part = task(0).part(1);
    let many = vec![(part, Attempt(1), u64::MAX), (task(0), Attempt(u32::MAX), 1), (task(u32::MAX), Attempt(1), 1)];
    let running = vec![StillRunning { task: part, attempt: Attempt(9), is_suspended: true }; 2];
    let inventory = Inventory { outputs: [many.clone(), many].concat(), running, is_last: false };
    env.worker(1, FromWorker::Inventory(inventory.clone()));
    // The scheduler knows already that worker 1 holds task 0.
    env.expect(&[
        "w1 < free 0/1",
        "w1 < free 4294967295",
        "w1 < free 0/1",
        "w1 < free 4294967295",
        "w1 < cancel 0/1#9",
        "w1 < cancel 0/1#9",
    ]);
    env.worker(9, FromWorker::Inventory(inventory));
    env.expect(&[]);
    env.resume(1);
    env.take();
    let job = |job: u32, index: u32| {
        let mut spec = spec(index, &[]);
        spec.task = TaskId::new(JobId(job), index);
        spec
    };
    let not_open = "c1 < rejected: job JobId(0) is not open: connect again";
    let mut foreign = job(5, 0);
    env.restore(1, vec![foreign.clone()], 1);
    env.expect(&["c1 < rejected: job JobId(5) is not open: connect again"]);
    foreign.task = part;
    env.restore(1, vec![foreign], 1);
    env.expect(&[not_open]);
    env.restore(1, vec![spec(u32::MAX, &[])], 1);
    env.expect(&[not_open]);
    env.restore_chunk(1, vec![], &[(u32::MAX, 1)], &[], Some(1));
    env.expect(&[not_open]);
    env.restore(1, vec![spec(3, &[3])], 1);
    env.expect(&[not_open]);
    env.restore(1, vec![spec(3, &[8])], 1);
    env.expect(&[not_open]);
    let mut unknown = spec(3, &[]);
    unknown.kind = KindId(99);
    env.restore(1, vec![unknown], 1);
    let lines = env.take();
    assert!(lines[0].starts_with("c1 < rejected: the cluster does not know kind"), "{lines:?}");
    let mut parts = spec(3, &[]);
    parts.options.part = Some(PartOf { index: 9, of: 2.try_into().unwrap(), from: 0 });
    env.restore(1, vec![parts], 1);
    assert!(env.take()[0].contains("part 9 of 2"));
    // The job belongs to another client.
    env.restore(0, vec![], 1);
    env.expect(&["c0 < rejected: job JobId(0) is not open: connect again"]);
    env.client(
        1,
        FromClient::Restore { job: JobId(77), token: 8, tasks: vec![], values: vec![], failed: vec![], end: Some(1) },
    );
    env.expect(&["c1 < rejected: job JobId(77) is not open: connect again"]);
    // A task may be named twice, and the job's end may be far away.
    env.restore_chunk(1, vec![spec(0, &[]), spec(0, &[]), intermediate(1, &[])], &[(0, 1)], &[], Some(u32::MAX));
    env.expect(&["w1 < cancel 1#1", "c1 < accepted", "c1 < finished 0: 10 bytes at 1"]);
}

#[test]
fn end_below_the_next_index_is_ignored() {
    let mut env = started_env();
    env.discarding_effects(|env| env.resume(1));
    env.restore(1, vec![spec(0, &[])], 1);
    env.expect(&["w1 < cancel 1#1", "c1 < accepted", "c1 < finished 0: 10 bytes at 1"]);
    env.client(1, FromClient::Submit { job: JobId(0), token: 9, kinds: vec![], tasks: vec![spec(3, &[0])] });
    env.expect(&["w1 < compute 3#1 (0@1)", "c1 < accepted"]);
}
