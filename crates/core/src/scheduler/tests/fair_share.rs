//! Tests of jobs that compete. Each client has the job with its number. `sim shares` checks the shares over time.

use std::collections::VecDeque;
use std::ops::Range;

use super::env::{Env, spec};
use crate::ids::{ClientId, JobId, TaskId, Term};
use crate::protocol::{ClientMessage, Input, LedgerState};
use crate::scheduler::TaskState;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, FromWorker, KeptName, ToWorker};

/// One worker with one thread, and this many clients.
fn with_clients(count: u32) -> Env {
    let mut env = Env::with(&[1], |_| {});
    (1..count).for_each(|client| join(&mut env, client));
    env
}

fn join(env: &mut Env, client: u32) {
    env.input(Input::ClientJoined { client: ClientId(client) });
    env.client(client, FromClient::OpenJob { name: "other".into(), token: 0 });
    env.take();
}

fn submit(env: &mut Env, client: u32, indices: Range<u32>, priority: i32) {
    let job = JobId(client);
    let mut tasks: Vec<_> =
        indices.map(|index| TaskSpec { task: TaskId::new(job, index), ..spec(index, &[]) }).collect();
    tasks.iter_mut().for_each(|spec| spec.options.priority = priority);
    env.client(client, FromClient::Submit { job, token: 0, kinds: vec![], tasks });
}

fn set_weight(env: &mut Env, client: u32, job: u32, weight: u32) {
    env.client(client, ClientMessage::SetWeight { job: JobId(job), weight: weight.try_into().unwrap() });
}

fn weights(env: &Env) -> Vec<u32> {
    env.scheduler.cluster.shares().iter().map(|share| share.weight.get()).collect()
}

/// Lets the worker run tasks in the order in which it gets them, and returns their jobs.
fn run(env: &mut Env, count: usize, run_us: u64) -> Vec<u32> {
    let (mut messages, mut jobs) = (VecDeque::new(), Vec::new());
    while jobs.len() < count {
        messages.extend(env.take_to_workers());
        let ToWorker::Compute(next) = messages.pop_front().unwrap() else { continue };
        env.now_us += run_us;
        env.worker(1, FromWorker::Finished { task: next.task, attempt: next.attempt, nbytes: 1, run_us, inline: None });
        jobs.push(next.task.job.0);
    }
    jobs
}

#[test]
fn a_full_worker_gets_the_first_task_of_one_idle_job_for_each_thread() {
    let mut env = with_clients(3);
    env.discarding_effects(|env| submit(env, 0, 0..10, 0));
    submit(&mut env, 1, 0..5, 0);
    env.expect(&["w1 < compute 1.0#1", "c1 < accepted"]);
    submit(&mut env, 2, 0..5, 0);
    env.expect(&["c2 < accepted"]);
}

#[test]
fn jobs_share_a_thread_by_their_weights() {
    let mut env = with_clients(2);
    set_weight(&mut env, 1, 1, 3);
    (0..2).for_each(|client| submit(&mut env, client, 0..100, 0));
    let second_job_tasks: u32 = run(&mut env, 100, 20_000).iter().sum();
    assert!((73..=77).contains(&second_job_tasks), "{second_job_tasks}");
    assert_eq!(env.scheduler.cluster.shares()[1].run_us, u64::from(second_job_tasks) * 20_000);
}

#[test]
fn priority_takes_precedence_over_weight() {
    let mut env = with_clients(3);
    set_weight(&mut env, 1, 1, 1_000);
    [(0, 0), (1, -1), (2, 1)].into_iter().for_each(|(client, priority)| submit(&mut env, client, 0..4, priority));
    assert_eq!(run(&mut env, 12, 20_000), [0, 0, 2, 2, 2, 2, 0, 0, 1, 1, 1, 1]);
}

#[test]
fn more_jobs_than_a_sample_all_get_turns() {
    for run_us in [20_000, 60_000_000] {
        let mut env = with_clients(50);
        (0..50).for_each(|client| submit(&mut env, client, 0..10, 0));
        let jobs = run(&mut env, 150, run_us);
        let turns: Vec<usize> = (0..50).map(|job| jobs.iter().filter(|ran| **ran == job).count()).collect();
        // The first job has had two turns before the others came.
        assert!(turns.iter().all(|turns| (2..=6).contains(turns)), "{turns:?}");
    }
}

#[test]
fn a_record_of_protocol_7_runs_in_the_order_of_submission() {
    let mut env = with_clients(2);
    env.input(Input::OfProtocol(7));
    [(0, 0..4), (1, 0..3), (0, 4..6)].into_iter().for_each(|(client, indices)| submit(&mut env, client, indices, 0));
    assert_eq!(run(&mut env, 9, 20_000), [0, 0, 0, 0, 1, 1, 1, 0, 0]);
}

#[test]
fn a_client_sets_only_the_weights_of_its_own_jobs() {
    let mut env = with_clients(2);
    (0..3).for_each(|job| set_weight(&mut env, 1, job, 7));
    assert_eq!(weights(&env), [1, 7]);
}

#[test]
fn the_ledger_keeps_a_weight_unless_the_client_brings_another() {
    let (mut env, mut ledger) = (with_clients(1), LedgerState::default());
    set_weight(&mut env, 0, 0, 300);
    submit(&mut env, 0, 0..1, 0);
    env.client(0, FromClient::Keep { token: 5, name: KeptName::Job(JobId(0)), job: JobId(0), wanted: vec![0] });
    while let Some(entry) = env.take_to_log().pop() {
        ledger.apply(entry.clone());
        env.input(Input::Logged(entry));
    }
    for client_weight in [None, Some(2)] {
        let mut env = Env::recovering(Term(1), |_| {});
        ledger.restored().into_iter().for_each(|input| env.input(input));
        if let Some(weight) = client_weight {
            env.resume(0);
            set_weight(&mut env, 0, 0, weight);
        }
        env.input(Input::Recovered);
        assert_eq!(weights(&env), [client_weight.unwrap_or(300)]);
    }
}

#[test]
fn any_client_cancels_a_job_with_its_backlog() {
    let mut env = Env::with(&[1], |config| config.tasks_max = 3);
    join(&mut env, 1);
    submit(&mut env, 0, 0..3, 0);
    submit(&mut env, 0, 3..5, 0);
    env.client(1, ClientMessage::CancelAnyJob { token: 9, job: JobId(0) });
    assert_eq!(env.take().last().unwrap(), "c1 < done: 5 moved");
    assert_eq!(env.scheduler.counts().get(TaskState::Erred), 5);
}

#[test]
fn a_scheduler_at_its_limit_admits_the_tasks_that_a_client_needs_for_its_share() {
    for (protocol, expected) in [(7, 0..=0), (10, 8..=11)] {
        let mut env = Env::with(&[1], |config| config.tasks_max = 30);
        env.input(Input::OfProtocol(protocol));
        join(&mut env, 1);
        [0..30, 30..60].into_iter().for_each(|indices| submit(&mut env, 0, indices, 0));
        (0..10).for_each(|batch| submit(&mut env, 1, 4 * batch..4 * batch + 4, 0));
        assert_eq!(env.scheduler.counts().total(), if protocol == 7 { 30 } else { 34 });
        let second_job_tasks: u32 = run(&mut env, 20, 20_000).iter().sum();
        assert!(expected.contains(&second_job_tasks), "{second_job_tasks} in protocol {protocol}");
        assert_eq!(env.state(30), TaskState::Forgotten);
    }
}

#[test]
fn cancelling_a_job_keeps_backlog_cancellations_of_other_jobs() {
    for (protocol, expected) in [(7, TaskState::Processing), (10, TaskState::Erred)] {
        let mut env = Env::with(&[1], |config| config.tasks_max = 3);
        env.input(Input::OfProtocol(protocol));
        env.client(0, FromClient::OpenJob { name: "second".into(), token: 0 });
        submit(&mut env, 0, 0..3, 0);
        let other = TaskId::new(JobId(1), 0);
        let tasks = vec![TaskSpec { task: other, ..spec(0, &[]) }];
        env.client(0, FromClient::Submit { job: JobId(1), token: 0, kinds: vec![], tasks });
        env.client(0, FromClient::Cancel { tasks: vec![other] });
        env.client(0, ClientMessage::CancelAnyJob { token: 9, job: JobId(0) });
        assert_eq!(env.scheduler.state(other), expected, "in protocol {protocol}");
    }
}

#[test]
fn a_cancellation_waits_for_the_recovery_and_is_always_answered() {
    let mut env = Env::recovering(Term(1), |_| {});
    env.resume(0);
    join(&mut env, 1);
    [0, 5].into_iter().for_each(|job| env.client(1, ClientMessage::CancelAnyJob { token: 9, job: JobId(job) }));
    env.expect(&[]);
    env.input(Input::Recovered);
    let answers = env.take();
    assert!(
        answers[0].ends_with("is reconnecting: try again") && answers[1].ends_with("there is no job 5"),
        "{answers:?}"
    );
}
