//! Tests of admission control.

use super::env::{Env, spec, task};
use crate::ids::{Attempt, ClientId, JobId, TaskId, WorkerId};
use crate::protocol::Input;
use crate::scheduler::TaskState;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, FromWorker};

fn small_limit_env() -> Env {
    Env::with(&[1], |config| (config.tasks_max, config.send_ahead, config.stealing) = (4, false, false))
}

#[test]
fn submission_over_the_limit_is_admitted_once_tasks_are_forgotten() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..3).map(|index| spec(index, &[])).collect()));
    env.submit((3..6).map(|index| spec(index, &[])).collect());
    env.expect(&[]);
    assert_eq!(env.state(3), TaskState::Forgotten);
    env.finish(1, 0, 1);
    env.release(&[0, 1]);
    let lines = env.take();
    assert!(lines.contains(&"c0 < accepted".to_owned()), "{lines:?}");
    assert_eq!(env.scheduler.counts().total(), 4);
}

#[test]
fn limit_is_waived_when_nothing_can_progress() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    // The submission needs all known tasks, so waiting for them to be forgotten would never end.
    env.submit(vec![spec(4, &[0, 1, 2, 3])]);
    env.expect(&[]);
    for index in 0..4 {
        env.finish(1, index, 1);
    }
    let lines = env.take();
    assert!(lines.contains(&"c0 < accepted".to_owned()), "{lines:?}");
    assert_eq!(env.state(4), TaskState::Processing);
}

#[test]
fn suspended_tasks_do_not_block_their_own_submissions() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| {
        env.submit((0..4).map(|index| spec(index, &[])).collect());
        for index in 0..4 {
            env.worker(1, FromWorker::Suspended { task: task(index), attempt: Attempt(1) });
        }
    });
    env.submit(vec![spec(4, &[])]);
    env.expect(&["w1 < compute 4#1", "c0 < accepted"]);
}

#[test]
fn backlog_keeps_the_order_of_releases_and_scatters() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    env.submit(vec![spec(4, &[]), spec(5, &[])]);
    env.scatter(6, 10, &[1]);
    env.release(&[5]);
    env.submit(vec![spec(7, &[6])]);
    env.expect(&[]);
    env.release(&[0, 1, 2, 3]);
    let lines = env.take();
    assert_eq!(lines.iter().filter(|line| *line == "c0 < accepted").count(), 2, "{lines:?}");
    assert_eq!(
        [4, 5, 6, 7].map(|index| env.state(index)),
        [TaskState::Processing, TaskState::Forgotten, TaskState::Memory, TaskState::Processing]
    );
}

#[test]
fn cancelling_a_job_cancels_its_backlog() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    env.submit(vec![spec(4, &[])]);
    env.client(0, FromClient::CancelJob { job: JobId(0) });
    assert_eq!(env.state(4), TaskState::Erred);
    let lines = env.take();
    assert_eq!(lines.iter().filter(|line| line.ends_with("was cancelled")).count(), 5, "{lines:?}");
}

#[test]
fn full_backlog_rejects_and_a_disconnect_clears_it() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    let many = |first: u32| (first..first + 500_000).map(|index| spec(index, &[])).collect::<Vec<_>>();
    env.submit(many(4));
    env.submit(many(500_004));
    env.expect(&[]);
    env.submit(many(1_000_004));
    let lines = env.take();
    assert!(lines.len() == 1 && lines[0].starts_with("c0 < rejected: the scheduler's limit of 4 tasks"), "{lines:?}");
    env.input(Input::ClientLost { client: ClientId(0) });
    assert_eq!(env.scheduler.counts().total(), 0);
    assert_eq!(env.scheduler.state(task(4)), TaskState::Forgotten);
}

#[test]
fn release_waits_for_backlogged_dependents() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| {
        env.submit((0..4).map(|index| spec(index, &[])).collect());
        env.finish(1, 0, 1);
        env.submit(vec![spec(4, &[0])]);
    });
    env.release(&[0]);
    env.expect(&[]);
    assert_eq!(env.state(0), TaskState::Memory);
    env.release(&[1]);
    let lines = env.take();
    assert!(lines.contains(&"c0 < accepted".to_owned()), "{lines:?}");
    assert_eq!((env.state(0), env.state(4)), (TaskState::Memory, TaskState::Queued));
    (2..5).for_each(|index| env.finish(1, index, 1));
    assert_eq!((env.state(0), env.state(4)), (TaskState::Released, TaskState::Memory));
}

#[test]
fn a_value_in_the_backlog_may_be_released() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    env.scatter(4, 10, &[1]);
    env.release(&[4]);
    env.expect(&[]);
    env.release(&[3]);
    env.expect(&["w1 < free 4"]);
    assert_eq!(env.state(4), TaskState::Forgotten);
}

#[test]
fn cancelled_backlog_task_never_starts() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    env.submit(vec![spec(4, &[])]);
    env.submit(vec![spec(5, &[])]);
    env.client(0, FromClient::Cancel { tasks: vec![task(4)] });
    env.expect(&[]);
    // Task 5 is still in the backlog.
    env.release(&[3]);
    env.expect(&["c0 < accepted", "c0 < failed 4: task work (0.4) was cancelled"]);
    assert_eq!((env.state(4), env.state(5)), (TaskState::Erred, TaskState::Forgotten));
}

#[test]
fn backlogged_scatters_are_freed_when_the_client_disconnects() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    env.scatter(4, 10, &[1, 9]);
    // The first message names a job of another client, and the second one a known task. Both are ignored.
    let values = vec![(0, 10, vec![WorkerId(1)])];
    env.client(0, FromClient::Scattered { job: JobId(7), values: values.clone() });
    env.client(0, FromClient::Scattered { job: JobId(0), values });
    env.expect(&[]);
    env.input(Input::ClientLost { client: ClientId(0) });
    let lines = env.take();
    let freed: Vec<&String> = lines.iter().filter(|line| line.contains("free")).collect();
    assert_eq!(freed, ["w1 < free 4"]);
}

#[test]
fn tasks_sent_ahead_of_a_suspended_one_do_not_block_its_submissions() {
    let mut env = Env::with(&[1], |config| config.tasks_max = 2);
    env.submit(vec![spec(0, &[]), spec(1, &[0])]);
    env.expect(&["w1 < compute 0#1", "w1 < compute 1#1 (0@1)", "c0 < accepted"]);
    env.submit(vec![spec(2, &[])]);
    env.expect(&[]);
    env.worker(1, FromWorker::Suspended { task: task(0), attempt: Attempt(1) });
    env.expect(&["w1 < compute 2#1", "c0 < accepted"]);
}

#[test]
fn oversized_submission_does_not_block_other_clients() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(1) });
        env.client(1, FromClient::OpenJob { name: "other".into(), token: 0 });
        env.submit((0..4).map(|index| spec(index, &[])).collect());
        env.submit((4..1_000_006).map(|index| spec(index, &[])).collect());
    });
    let mut other = spec(0, &[]);
    other.task.job = JobId(1);
    env.client(1, FromClient::Submit { job: JobId(1), token: 9, kinds: vec![], tasks: vec![other] });
    let lines = env.take();
    assert!(lines.contains(&"c1 < accepted".to_owned()), "{lines:?}");
}

#[test]
fn backlog_cancellation_survives_a_rejected_submission_with_the_same_index() {
    let mut env = small_limit_env();
    env.discarding_effects(|env| env.submit((0..4).map(|index| spec(index, &[])).collect()));
    // The first submission needs itself and is refused. The second one gets its index.
    env.submit(vec![spec(4, &[4])]);
    env.submit(vec![spec(4, &[])]);
    env.client(0, FromClient::Cancel { tasks: vec![task(4)] });
    env.expect(&[]);
    env.release(&[3]);
    let lines = env.take();
    assert!(lines.iter().any(|line| line == "c0 < failed 4: task work (0.4) was cancelled"), "{lines:?}");
    assert_eq!(env.state(4), TaskState::Erred);
}

#[test]
fn nested_submissions_have_their_own_limit() {
    let mut env = small_limit_env();
    let nested = |indices: std::ops::Range<u32>| {
        let specs = indices.map(|index| spec(index, &[]));
        let tasks = specs.map(|spec| TaskSpec { task: TaskId::new(JobId(1), spec.task.index), ..spec }).collect();
        FromClient::Submit { job: JobId(1), token: 9, kinds: vec![], tasks }
    };
    env.discarding_effects(|env| {
        env.input(Input::ClientJoined { client: ClientId(1) });
        env.client(1, FromClient::ForTasks);
        env.client(1, FromClient::OpenJob { name: "tasks on worker 1".into(), token: 0 });
        env.submit((0..4).map(|index| spec(index, &[])).collect());
    });
    env.submit(vec![spec(4, &[])]);
    env.expect(&[]);
    env.client(1, nested(0..3));
    env.expect(&["w1 < compute 1.0#1", "c1 < accepted"]);
    env.client(1, nested(3..5));
    env.expect(&[]);
    // The release makes room for tasks of this client, but not for those of others.
    env.client(1, FromClient::Release { tasks: vec![TaskId::new(JobId(1), 2)] });
    env.expect(&["c1 < accepted"]);
    assert_eq!((env.state(4), env.scheduler.counts().total()), (TaskState::Forgotten, 8));
}
