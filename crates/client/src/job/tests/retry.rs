//! Tests of retries, of tasks without futures, of restarts, and of persisted outputs as inputs.

use smallvec::SmallVec;
use starling_core::protocol::ClientMessage::{self, Base};
use starling_core::spec::TaskSpec;
use starling_core::wire::ResultAt;
use starling_runtime::task::FutureStatus;

use super::persisted_tasks::{failure, inline, released, watched};
use super::*;
use crate::cluster::Cluster;

const PERSISTED: TaskId = TaskId::new(JobId(80), 3);

fn failed(future: &Future<u64>) -> ToClient {
    ToClient::Failed { task: future.task(), failure: failure(future.task(), FailureCause::UnknownKind) }
}

/// Takes the queue, and returns its tasks.
fn queued_tasks(client: &JobClient) -> Vec<TaskSpec> {
    let queue = std::mem::take(&mut client.lock().queue);
    let tasks = queue.into_iter().filter_map(|queued| match queued {
        Queued::Task(spec) => Some(spec),
        _ => None,
    });
    tasks.collect()
}

#[tokio::test]
async fn failures_are_stale_until_a_retry_is_acknowledged() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let futures = [submit(&client, call()), submit(&client, call())];
    client.handle(vec![failed(&futures[0]), inline(futures[1].task(), 5)]);
    client.lock().queue.clear();
    cluster.retry(&futures).unwrap();
    // Only the failed task is in the request.
    let messages = queued_messages(&client);
    let [FromClient::Retry { token, tasks }] = &messages[..] else { panic!("{messages:?}") };
    assert_eq!((&tasks[..], futures[0].status()), (&[futures[0].task()][..], FutureStatus::Pending));

    // After a reconnect the scheduler repeats the old failure, and the client repeats its request.
    let resent = super::resume(&client, vec![failed(&futures[0])]);
    assert!(resent.iter().all(|message| !matches!(message, FromClient::Restore { failed, .. } if !failed.is_empty())));
    assert_eq!(queued_messages(&client), messages);
    assert_eq!(futures[0].status(), FutureStatus::Pending);
    client.handle(vec![ToClient::Done { token: *token, moved: 1, problem: String::new() }]);
    assert_eq!(futures[0].status(), FutureStatus::Pending);
    client.handle(vec![failed(&futures[0])]);
    assert_eq!(futures[0].status(), FutureStatus::Error);
    let state = client.lock();
    assert!(state.retrying.is_empty() && state.pending_requests.is_empty());
}

#[tokio::test]
async fn a_fire_and_forget_task_is_released_when_it_finishes() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let [succeeds, fails, held, finished] = std::array::from_fn(|_| submit(&client, call()));
    client.lock().queue.clear();
    client.handle(vec![inline(finished.task(), 5)]);
    let tasks = [succeeds.task(), fails.task(), held.task(), finished.task()];
    let still_held = held.clone();
    for future in [succeeds, fails.clone(), held, finished] {
        cluster.fire_and_forget(future).unwrap();
    }
    let fails_now = failed(&fails);
    drop(fails);
    // This task had ended before, so it is released at once.
    assert_eq!(released(&client), [tasks[3]]);
    client.handle(vec![inline(tasks[0], 5), fails_now, inline(tasks[2], 5)]);
    assert_eq!(released(&client), tasks[..2]);
    assert_eq!(still_held.result().await, Ok(5));
    drop(still_held);
    assert_eq!(released(&client), [tasks[2]]);
    let state = client.lock();
    assert!(state.fire_and_forget_tasks.is_empty() && state.tasks.is_empty());
}

#[tokio::test]
async fn fire_and_forget_tasks_are_resent_to_each_scheduler() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let futures = [submit(&client, call()), submit(&client, call())];
    let fire_and_forget_tasks =
        ClientMessage::FireAndForget { tasks: futures.iter().map(|future| future.task()).collect() };
    futures.into_iter().for_each(|future| cluster.fire_and_forget(future).unwrap());
    assert!(matches!(client.lock().queue.back(), Some(Queued::Message(last)) if *last == fire_and_forget_tasks));
    assert!(client.resume(Vec::new()).contains(&fire_and_forget_tasks));
}

#[tokio::test]
#[ignore = "run in a process of its own by the next test"]
async fn fires_what_fails() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let future = submit(&client, call());
    let failed = failed(&future);
    cluster.fire_and_forget(future).unwrap();
    client.handle(vec![failed]);
}

#[test]
fn a_fire_and_forget_failure_goes_to_stderr_without_a_log_subscriber() {
    let test_binary = std::env::current_exe().unwrap();
    let mut child = std::process::Command::new(test_binary);
    // The harness leaves out the crate's name.
    let (_, name) = concat!(module_path!(), "::fires_what_fails").split_once("::").unwrap();
    let output = child.args(["--exact", name, "--ignored"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("a fire-and-forget task has failed: "), "{stderr}");
}

#[tokio::test]
async fn tasks_dropped_by_a_restart_are_not_replayed_or_usable_as_arguments() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let futures: Vec<Future<u64>> = (0..2).map(|_| submit(&client, call())).collect();
    client.handle(vec![inline(futures[0].task(), 5)]);
    client.lock().queue.clear();
    let restarting = tokio::spawn({
        let cluster = cluster.clone();
        async move { cluster.restart().await }
    });
    let find_request_token = || {
        client.lock().queue.iter().find_map(|queued| match queued {
            Queued::Message(Base(FromClient::WhoHas { token, .. })) => Some(*token),
            _ => None,
        })
    };
    let token = loop {
        match find_request_token() {
            Some(token) => break token,
            None => tokio::task::yield_now().await,
        }
    };
    let first = client.lock().queue.pop_front();
    assert!(matches!(first, Some(Queued::Message(Base(FromClient::CancelJob { job: JOB })))));
    assert_eq!(released(&client), [futures[0].task(), futures[1].task()]);
    client.handle(vec![ToClient::WhoHas { token, holders: Vec::new() }, inline(futures[1].task(), 9)]);
    restarting.await.unwrap().unwrap();
    client.lock().queue.clear();
    assert!(futures.iter().all(|future| future.status() == FutureStatus::Cancelled));
    let refused = cluster.submit(call().arg::<u64>(&futures[0]));
    assert_eq!(refused.status(), FutureStatus::Cancelled);
    let resent = super::resume(&client, Vec::new());
    let is_empty = |message: &FromClient| match message {
        FromClient::Restore { tasks, failed, .. } => tasks.is_empty() && failed.is_empty(),
        _ => true,
    };
    assert!(resent.iter().all(is_empty), "{resent:?}");
    drop((futures, refused));
    assert!(client.lock().queue.is_empty() && client.lock().forgotten.is_empty());
}

#[tokio::test]
async fn one_copy_task_serves_all_dependents_of_a_kept_output() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let kept = watched(&client, PERSISTED).await;
    client.handle(vec![
        ToClient::Worker { worker: WorkerId(4), info: worker_named("one") },
        ToClient::Finished { task: PERSISTED, nbytes: 9, result: ResultAt::Workers(SmallVec::from([WorkerId(4)])) },
    ]);
    let dependents =
        [cluster.submit(call().arg::<u64>(&kept)), cluster.submit(call().arg::<u64>(&kept).arg::<u64>(&kept))];
    let tasks = queued_tasks(&client);
    let [copy_task, one, other] = &tasks[..] else { panic!("{tasks:?}") };
    assert_eq!((copy_task.kind, copy_task.inputs.len()), (PERSISTED_OUTPUT.kind(), 0));
    let requirements = copy_task.options.requirements.as_ref().unwrap();
    assert_eq!(
        (&requirements.workers[..], requirements.allow_other_workers),
        (&[worker_named("one").node.hex()][..], true)
    );
    let index = copy_task.task.index;
    assert_eq!((&one.inputs[..], &other.inputs[..]), (&[index][..], &[index, index][..]));

    // A copying task that has failed is replaced by another one.
    let lost = failure(copy_task.task, FailureCause::UnknownKind);
    client.handle(vec![ToClient::Failed { task: copy_task.task, failure: lost }]);
    let third = cluster.submit(call().arg::<u64>(&kept));
    assert_eq!(released(&client), [copy_task.task]);
    let tasks = queued_tasks(&client);
    assert_eq!((tasks.len(), &tasks[1].inputs[..]), (2, &[tasks[0].task.index][..]));
    drop(kept);
    assert_eq!(released(&client), [tasks[0].task]);
    drop((dependents, third));
    assert!(client.lock().watched.is_empty() && client.lock().tasks.is_empty());
}
