//! Unit tests of the client, in which the test acts as the scheduler.

mod listeners;
mod persisted_tasks;
mod registry_lookup;
mod retry;
mod versions;

use std::future::Future as StdFuture;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use starling_core::explain::{Explanation, Why};
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::protocol::ClientMessage::Base;
use starling_core::protocol::{ClientMessage, ClientReply, StateReason, TaskExplanation};
use starling_core::wire::{FromClient, ToClient};
use starling_runtime::mesh::{MemberInfo, Mesh, MeshConfig, MeshLimits, Role};
use starling_runtime::task::{Call, ClientError, Entries, Future, Graph, ResultSource, TaskDef, key};

use super::cross_job_inputs::PERSISTED_OUTPUT;
use super::writer::{DRAIN_MAX, NextToSend, Queued, UNACKNOWLEDGED_MAX};
use super::{FIRST_UNSENT_INDEX, IDS_MAX, JobClient};
use starling_link::NoOutputs;
use starling_link::remote_actors;

const JOB: JobId = JobId(7);

static DEF: TaskDef = TaskDef {
    name: "crate::work",
    signature: "() -> u64",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(|_| Err(FailureCause::UnknownKind)), items: None },
};

fn call() -> Call<u64> {
    Call::new(&DEF)
}

async fn client() -> Arc<JobClient> {
    let member = MemberInfo { name: "client".into(), role: Role::Client, room: 0, keeps: false };
    let config = MeshConfig { keypair: None, listen: Vec::new(), secret: None, member, limits: MeshLimits::default() };
    let (mesh, _) = Mesh::start(config, Arc::new(NoOutputs)).await.unwrap();
    let kinds = [DEF.kind(), PERSISTED_OUTPUT.kind()].into();
    JobClient::new(JOB, mesh.clone(), remote_actors(&mesh).unwrap(), kinds, true)
}

fn submit(client: &Arc<JobClient>, call: Call<u64>) -> Future<u64> {
    Future::new(client.submit(call.into_parts().unwrap(), 5), Arc::clone(client) as Arc<dyn ResultSource>)
}

fn base_message(message: ClientMessage) -> Option<FromClient> {
    let ClientMessage::Base(message) = message else { return None };
    Some(message)
}

/// Takes the queue, and returns its base messages without the tasks.
fn queued_messages(client: &JobClient) -> Vec<FromClient> {
    let queue = std::mem::take(&mut client.lock().queue);
    let messages = queue.into_iter().filter_map(|queued| match queued {
        Queued::Message(message) => base_message(message),
        _ => None,
    });
    messages.collect()
}

/// Resumes the job, and returns the base messages that the new link begins with.
fn resume(client: &JobClient, early: Vec<ToClient>) -> Vec<FromClient> {
    client.resume(early.into_iter().map(Into::into).collect()).into_iter().filter_map(base_message).collect()
}

/// Waits until a base message is queued, and returns it.
async fn next_message(client: &JobClient) -> FromClient {
    loop {
        if let Some(message) = base_message(next_envelope(client).await) {
            return message;
        }
    }
}

/// Waits until a message is queued, and returns the last one.
async fn next_envelope(client: &JobClient) -> ClientMessage {
    loop {
        let queue = std::mem::take(&mut client.lock().queue);
        if let Some(Queued::Message(message)) = queue.into_iter().rfind(|queued| matches!(queued, Queued::Message(_))) {
            return message;
        }
        tokio::task::yield_now().await;
    }
}

/// Runs `run` on another thread, and fails if it does not end in time.
fn run_with_timeout<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(run()));
    receiver.recv_timeout(Duration::from_secs(20)).expect("the call deadlocked")
}

fn is_lost<T: std::fmt::Debug>(outcome: Result<T, ClientError>) -> bool {
    matches!(outcome, Err(ClientError::SchedulerLost(reason)) if reason == "gone")
}

#[tokio::test]
async fn a_reply_is_matched_to_its_request_by_token() {
    let client = client().await;
    let task = TaskId::new(JobId(1), 2);
    let pending = tokio::spawn({
        let client = Arc::clone(&client);
        async move { client.explain(task).await }
    });
    let FromClient::Explain { token, task: requested } = next_message(&client).await else {
        panic!("unexpected request")
    };
    assert_eq!(requested, task);
    let explanation = |name: &str| TaskExplanation { task, name: name.into(), why: StateReason::Base(Why::Forgotten) };
    client.handle(vec![
        ClientReply::Explained { token: token + 1, explanation: explanation("wrong") },
        ClientReply::Explained { token, explanation: explanation("right") },
        ClientReply::Explained { token, explanation: explanation("duplicate") },
    ]);
    assert_eq!(pending.await.unwrap(), Ok(Explanation::from(explanation("right"))));
    assert!(client.lock().pending_requests.is_empty());
}

/// A future whose executor is gone. Waking it drops the future.
struct Orphan(Mutex<Option<futures::future::BoxFuture<'static, Result<(), ClientError>>>>);

impl Wake for Orphan {
    fn wake(self: Arc<Self>) {
        let waiting = self.0.lock().unwrap().take();
        drop(waiting);
    }
}

#[tokio::test]
async fn waking_a_waiter_may_drop_the_last_future() {
    let client = client().await;
    let future = submit(&client, call());
    let task = future.task();
    let orphan = Arc::new(Orphan(Mutex::new(Some(Box::pin(async move { future.wait().await })))));
    let waker = Waker::from(Arc::clone(&orphan));
    let mut context = Context::from_waker(&waker);
    assert!(orphan.0.lock().unwrap().as_mut().unwrap().as_mut().poll(&mut context).is_pending());
    let shared_client = Arc::clone(&client);
    run_with_timeout(move || {
        let result = starling_core::wire::ResultAt::Workers(smallvec::SmallVec::from([WorkerId(1)]));
        shared_client.handle(vec![ToClient::Finished { task, nbytes: 1, result }]);
    });
    assert_eq!(persisted_tasks::released(&client), [task]);
}

#[tokio::test]
async fn a_reply_of_the_wrong_type_is_an_error() {
    let client = client().await;
    let pending = tokio::spawn({
        let client = Arc::clone(&client);
        async move { client.rebalance().await }
    });
    let FromClient::Rebalance { token } = next_message(&client).await else { panic!("unexpected request") };
    client.handle(vec![ToClient::WhoHas { token, holders: Vec::new() }]);
    assert!(matches!(pending.await.unwrap(), Err(ClientError::SchedulerLost(_))));
}

#[tokio::test]
async fn an_abandoned_request_is_unregistered() {
    let client = client().await;
    let request = client.explain(TaskId::new(JOB, 0));
    assert!(futures::FutureExt::now_or_never(request).is_none());
    assert!(client.lock().pending_requests.is_empty());
    assert_eq!(queued_messages(&client).len(), 1);
}

#[tokio::test]
async fn requests_fail_when_the_scheduler_is_lost() {
    let client = client().await;
    let pending = tokio::spawn({
        let client = Arc::clone(&client);
        async move { client.replicate(&[TaskId::new(JOB, 0)], 2).await }
    });
    next_message(&client).await;
    client.fail_all("gone");
    assert!(is_lost(pending.await.unwrap()));
    assert!(is_lost(client.explain(TaskId::new(JOB, 0)).await));
    client.cancel_job();
    assert_eq!(queued_messages(&client), []);
}

#[tokio::test]
async fn a_split_request_sums_its_replies_and_reports_the_first_error() {
    let client = client().await;
    let replicating = tokio::spawn({
        let client = Arc::clone(&client);
        let tasks: Vec<TaskId> = (0..IDS_MAX as u32 + 1).map(|index| TaskId::new(JOB, index)).collect();
        async move { client.replicate(&tasks, 3).await }
    });
    for (tasks_len, moved, problem) in [(IDS_MAX, 10, "no room"), (1, 1, "no more room")] {
        let FromClient::Replicate { token, tasks, copies: 3 } = next_message(&client).await else {
            panic!("unexpected request")
        };
        assert_eq!(tasks.len(), tasks_len);
        client.handle(vec![ToClient::Done { token, moved, problem: problem.into() }]);
    }
    assert_eq!(replicating.await.unwrap(), Err(ClientError::NotDone { moved: 11, problem: "no room".into() }));
}

#[tokio::test]
async fn retiring_an_unknown_worker_sends_nothing() {
    let client = client().await;
    let refused = client.retire(&["one".to_owned()]).await.unwrap_err();
    assert_eq!(refused.to_string(), "there is no worker one: the cluster has none");
    assert_eq!(queued_messages(&client), []);

    client.handle(vec![ToClient::Worker { worker: WorkerId(4), info: worker_named("one") }]);
    let pending = tokio::spawn({
        let client = Arc::clone(&client);
        async move { client.retire(&["one".to_owned()]).await }
    });
    let FromClient::Retire { token, workers } = next_message(&client).await else { panic!("unexpected request") };
    assert_eq!(workers, [WorkerId(4)]);
    client.handle(vec![ToClient::Done { token, moved: 2, problem: String::new() }]);
    assert_eq!(pending.await.unwrap(), Ok(2));
}

fn worker_named(name: &str) -> starling_core::wire::WorkerInfo {
    starling_core::wire::WorkerInfo { name: name.into(), ..Default::default() }
}

#[tokio::test]
async fn cancellation_is_sent_in_bounded_messages_and_shows_in_the_result() {
    let client = client().await;
    let future = submit(&client, call());
    let never_sent = TaskId::new(JOB, FIRST_UNSENT_INDEX);
    let foreign = TaskId::new(JobId(8), 0);
    client.cancel_tasks([never_sent, foreign]);
    assert_eq!(queued_messages(&client), []);

    future.cancel();
    client.cancel_tasks((0..IDS_MAX as u32 + 1).map(|index| TaskId::new(JOB, index)));
    client.cancel_job();
    let sent = queued_messages(&client);
    let lengths = sent.iter().map(|message| match message {
        FromClient::Cancel { tasks } => tasks.len(),
        FromClient::CancelJob { job: JOB } => 0,
        other => panic!("{other:?}"),
    });
    assert_eq!(lengths.collect::<Vec<_>>(), [1, IDS_MAX, 1, 0]);
    assert_eq!(sent[0], FromClient::Cancel { tasks: vec![future.task()] });

    let failure =
        TaskFailure { task: future.task(), name: DEF.name.into(), node: None, cause: FailureCause::Cancelled };
    client.handle(vec![ToClient::Failed { task: future.task(), failure: failure.clone() }]);
    assert_eq!(future.result().await, Err(ClientError::Failed(failure)));
}

#[tokio::test]
async fn calls_without_a_priority_get_the_clients_default() {
    let client = client().await;
    let _held = [submit(&client, call()), submit(&client, call().priority(0))];
    let mut graph = Graph::new();
    graph.add("a", call()).unwrap();
    graph.add("b", call().priority(-3)).unwrap();
    client.submit_graph(graph, &["b".to_owned()], 6).unwrap();
    let state = client.lock();
    let priorities = state.queue.iter().filter_map(|queued| match queued {
        Queued::Task(spec) => Some(spec.options.priority),
        _ => None,
    });
    assert_eq!(priorities.collect::<Vec<_>>(), [5, 0, 6, -3]);
}

#[tokio::test]
async fn intermediate_tasks_are_released_after_the_whole_graph_is_sent() {
    let client = client().await;
    let mut graph = Graph::new();
    graph.add("b", call().arg::<u64>(key::<u64>("a"))).unwrap();
    graph.add("a", call()).unwrap();
    client.submit_graph(graph, &["b".to_owned()], 0).unwrap();
    let state = client.lock();
    let sent = state.queue.iter().map(|queued| match queued {
        Queued::Task(spec) => (spec.task.index, spec.options.wanted),
        Queued::Release(task) => (task.index, false),
        _ => panic!("nothing else was queued"),
    });
    assert_eq!(sent.collect::<Vec<_>>(), [(0, true), (1, true), (0, false)]);
}

#[tokio::test]
async fn a_call_beyond_the_limits_fails_its_future_and_is_not_sent() {
    let client = client().await;
    let error = call().timeout(std::time::Duration::ZERO).into_parts().err().unwrap();
    let task = client.fail(error.clone());
    let future: Future<u64> = Future::new(task, Arc::clone(&client) as Arc<dyn ResultSource>);
    assert_eq!(future.result().await, Err(error.clone()));
    assert_eq!(future.clone().await.unwrap_err(), error);
    assert_eq!(client.explain(task).await, Err(error));
    assert!(client.lock().queue.is_empty());
}

#[tokio::test]
async fn submitting_very_many_waits_for_the_scheduler() {
    use crate::cluster::{Cluster, UNACCEPTED_MAX, UNACCEPTED_STEP};
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let count = UNACCEPTED_MAX as u32 + 5 * UNACCEPTED_STEP as u32;
    let submitting = tokio::spawn(async move { cluster.submit_all((0..count).map(|_| call())).await });
    let mut steps = 0;
    while !submitting.is_finished() {
        tokio::task::yield_now().await;
        let mut state = client.lock();
        assert!(state.next - state.accepted <= (UNACCEPTED_MAX + UNACCEPTED_STEP) as u32);
        let waits_for = state.accept_waiters.iter().map(|(index, _)| *index).max();
        if let Some(index) = waits_for {
            steps += 1;
            // Act as the writer, and as a scheduler that accepts only the awaited tasks.
            state.queue.clear();
            state.submissions.insert(steps, index + 1);
            state.accept(steps);
        }
    }
    assert_eq!(submitting.await.unwrap().len(), count as usize);
    assert_eq!(steps, 5);
}

/// The number of tasks and the messages that the writer would send now. `None` if it would wait.
fn take_sendable(client: &JobClient) -> Option<(usize, Vec<FromClient>)> {
    let NextToSend::Send(queue) = client.next_to_send() else { return None };
    let mut tasks = 0;
    let mut messages = Vec::new();
    for queued in queue {
        match queued {
            Queued::Task(spec) => {
                tasks += 1;
                client.lock().sent = spec.task.index + 1;
            }
            Queued::Message(message) => messages.extend(base_message(message)),
            Queued::Release(_) | Queued::Scatter { .. } => panic!("nothing else was queued"),
        }
    }
    Some((tasks, messages))
}

#[tokio::test]
async fn backpressure_stalls_the_queue_but_not_cancellation() {
    let client = client().await;
    let held: Vec<_> = (0..DRAIN_MAX + 10).map(|_| submit(&client, call())).collect();
    assert_eq!(take_sendable(&client), Some((DRAIN_MAX, vec![])));
    // This pretends that many more tasks were sent.
    client.lock().sent = UNACKNOWLEDGED_MAX;
    assert_eq!(take_sendable(&client), None);
    let cancel = FromClient::CancelJob { job: JOB };
    client.cancel_job();
    assert_eq!(take_sendable(&client), Some((0, vec![cancel.clone()])));
    assert_eq!(take_sendable(&client), None);

    // Takes all notifications that the writer has not received yet.
    let is_notified = || futures::FutureExt::now_or_never(client.queued.notified()).is_some();
    while is_notified() {}
    client.lock().submissions.insert(1, 5);
    client.handle(vec![ToClient::Accepted { token: 1 }]);
    assert!(is_notified());
    assert_eq!(take_sendable(&client), Some((10, vec![cancel.clone()])));
    // If nothing waits, the message is sent once, in its turn.
    client.cancel_job();
    assert_eq!(take_sendable(&client), Some((0, vec![cancel])));
    assert_eq!(take_sendable(&client), None);
    client.fail_all("gone");
    assert!(matches!(client.next_to_send(), NextToSend::End));
    drop(held);
}

#[tokio::test]
async fn a_label_goes_before_its_task() {
    let client = client().await;
    let _future = submit(&client, call().label("load"));
    let NextToSend::Send(sent) = client.next_to_send() else { panic!("nothing to send") };
    assert!(matches!(&sent[..], [Queued::Message(Base(FromClient::Labels { .. })), Queued::Task(_)]));
}

#[tokio::test]
async fn a_resumed_job_begins_with_its_labels() {
    let client = client().await;
    let _future = submit(&client, call().label("load"));
    client.next_to_send();
    assert!(matches!(resume(&client, Vec::new())[0], FromClient::Labels { .. }));
}
