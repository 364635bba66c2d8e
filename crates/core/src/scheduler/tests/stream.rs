//! Tests of the task stream.

use super::env::{Env, spec, task};
use crate::ids::{Attempt, ClientId, KindId, Time, WorkerId};
use crate::protocol::{Input, Outputs};
use crate::scheduler::stream::HISTORY_RECORDS;
use crate::scheduler::{PAGE_RECORDS_MAX, RECORDS_MAX};
use crate::task_stream::{StreamFailure, StreamPage, TaskOutcome, TaskRecord};
use crate::wire::{FromClient, FromWorker};

fn summarize(page: &StreamPage) -> Vec<(u32, u32, TaskOutcome)> {
    page.records.iter().map(|record| (record.task.index, record.worker.0, record.outcome)).collect()
}

#[test]
fn stream_reports_completions_with_names_and_errors() {
    let mut env = Env::new(&[2, 1]);
    let mut retried = spec(1, &[]);
    retried.options.retries = 1;
    env.submit(vec![spec(0, &[]), retried, spec(2, &[]), spec(3, &[])]);
    env.finish(1, 0, 1);
    let empty_page = env.stream(u64::MAX);
    assert_eq!((empty_page.first, empty_page.end, empty_page.forgotten, empty_page.records.len()), (1, 1, 0, 0));
    env.now_us = 5_000;
    let worker_of = |env: &Env, index| env.scheduler.processing_on(task(index)).unwrap().0.0;
    let (worker_of_1, worker_of_2, worker_of_3) = (worker_of(&env, 1), worker_of(&env, 2), worker_of(&env, 3));
    env.fail(worker_of_1, 1, 1);
    env.finish_with(worker_of_2, 2, 1, 77, 1_234);
    env.fail(worker_of_3, 3, 1);
    // Late and repeated reports, and those of unknown workers, are not recorded.
    env.finish(worker_of_2, 2, 1);
    env.finish(1, 99, 1);
    let page = env.stream(1);
    use TaskOutcome::{Failed, Finished, Retried};
    assert_eq!(summarize(&page), [(1, worker_of_1, Retried), (2, worker_of_2, Finished), (3, worker_of_3, Failed)]);
    let record = TaskRecord {
        task: task(2),
        kind: KindId(1),
        worker: WorkerId(worker_of_2),
        attempt: Attempt(1),
        ended: Time(5_000),
        run_us: 1_234,
        nbytes: 77,
        outcome: Finished,
    };
    assert_eq!((page.records[1], page.now, page.end), (record, Time(5_000), 4));
    assert_eq!(page.kinds, [(KindId(1), "work".to_owned())]);
    let workers: Vec<_> = page.workers.iter().map(|worker| (worker.name.as_str(), worker.nthreads)).collect();
    assert_eq!(workers, [("worker 1", 2), ("worker 2", 1)]);
    let [StreamFailure { number: 3, message }] = &page.failures[..] else { panic!("{:?}", page.failures) };
    assert!(message.contains("it broke"), "{message}");
    assert_eq!(summarize(&env.stream(3)), [(3, worker_of_3, Failed)]);
}

#[test]
fn a_worker_that_is_gone_keeps_its_name() {
    let mut env = Env::new(&[1, 1]);
    env.stream(0);
    env.submit(vec![spec(0, &[])]);
    let worker = env.scheduler.processing_on(task(0)).unwrap().0.0;
    env.finish(worker, 0, 1);
    env.lose(worker);
    let page = env.stream(0);
    assert!(page.workers.iter().any(|entry| entry.worker.0 == worker && entry.name == format!("worker {worker}")));
    assert_eq!(page.workers.len(), 2);
}

/// Runs tasks on worker 1. This bypasses `Env`, which would check the invariants after every event.
fn run_tasks(env: &mut Env, count: u32) {
    env.discarding_effects(|env| env.submit((0..count).map(|index| spec(index, &[])).collect()));
    for index in 0..count {
        let (task, attempt) = (task(index), Attempt(1));
        let message = FromWorker::Finished { task, attempt, nbytes: 1, run_us: 1, inline: None };
        let event = Input::FromWorker { worker: WorkerId(1), message: message.into() };
        env.scheduler.apply(Time(1), event, &mut Outputs::default());
    }
}

#[test]
fn history_is_kept_without_subscribers() {
    let mut env = Env::new(&[1]);
    run_tasks(&mut env, HISTORY_RECORDS as u32 + 10);
    let page = env.stream(0);
    assert_eq!((page.forgotten, page.records.len(), page.records[0].task), (10, HISTORY_RECORDS, task(10)));
}

#[test]
fn buffer_shrinks_after_the_last_subscriber() {
    let mut env = Env::new(&[1]);
    env.input(Input::ClientJoined { client: ClientId(1) });
    env.stream(0);
    env.client(1, FromClient::TaskStream { token: 1, since: 0 });
    run_tasks(&mut env, HISTORY_RECORDS as u32 + 10);
    env.client(0, FromClient::EndTaskStream);
    assert_eq!(env.stream(0).first, 0);
    env.client(0, FromClient::EndTaskStream);
    env.input(Input::ClientLost { client: ClientId(1) });
    let page = env.stream(0);
    assert_eq!((page.first, page.records[0].task), (10, task(10)));
}

#[test]
fn dropped_records_are_counted_and_pages_are_bounded() {
    let mut env = Env::new(&[1]);
    env.stream(0);
    let count = RECORDS_MAX as u32 + 10;
    run_tasks(&mut env, count);
    let page = env.stream(3);
    assert_eq!((page.first, page.end, page.forgotten), (10, u64::from(count), 7));
    assert_eq!((page.records.len(), page.records[0].task), (PAGE_RECORDS_MAX, task(10)));
    let last = env.stream(u64::from(count) - 1);
    assert_eq!(summarize(&last), [(count - 1, 1, TaskOutcome::Finished)]);
}
