//! Tests of detached jobs and data sets.

use smallvec::SmallVec;
use starling_core::protocol::ClientMessage::Base;
use starling_core::spec::TaskSpec;
use starling_core::wire::{JobSummary, KeptName, ResultAt, SubmitError};
use starling_runtime::value::Encoded;
use tokio::task::JoinHandle;

use super::*;
use crate::cluster::Cluster;

const DETACHED: JobId = JobId(70);
const PERSISTED: TaskId = TaskId::new(JobId(80), 3);

/// Makes a call in the background.
fn spawn_call<T, F>(client: &Arc<JobClient>, call: impl FnOnce(Cluster) -> F) -> JoinHandle<Result<T, ClientError>>
where
    T: Send + 'static,
    F: StdFuture<Output = Result<T, ClientError>> + Send + 'static,
{
    tokio::spawn(call(Cluster::of(Arc::clone(client))))
}

/// Waits until messages are queued, and returns all of them.
async fn next_messages(client: &JobClient) -> Vec<FromClient> {
    loop {
        let messages = queued_messages(client);
        if !messages.is_empty() {
            return messages;
        }
        tokio::task::yield_now().await;
    }
}

/// Takes the released tasks from the queue.
pub(super) fn released(client: &JobClient) -> Vec<TaskId> {
    let mut released = Vec::new();
    client.lock().queue.retain(|queued| match queued {
        Queued::Release(task) => {
            released.push(*task);
            false
        }
        _ => true,
    });
    released
}

fn detach(client: &Arc<JobClient>, calls: usize) -> JoinHandle<Result<JobId, ClientError>> {
    spawn_call(client, move |cluster| async move {
        cluster.submit_all_detached((0..calls).map(|_| call())).await.map(|detached| detached.job())
    })
}

async fn acknowledge_open(client: &JobClient) -> u64 {
    let message = next_message(client).await;
    let FromClient::OpenJob { name, token } = message else { panic!("not opened: {message:?}") };
    assert_eq!(name, "client");
    client.handle(vec![ToClient::JobOpened { token, job: DETACHED, term: Default::default() }]);
    token
}

fn indices(tasks: &[TaskSpec]) -> Vec<u32> {
    assert!(tasks.iter().all(|spec| spec.task.job == DETACHED && spec.options.wanted && spec.kind == DEF.kind()));
    tasks.iter().map(|spec| spec.task.index).collect()
}

/// The batches in which a detached job was sent: their tokens and task counts.
fn batches_of(messages: &[FromClient]) -> Vec<(u64, usize)> {
    let batch = |message: &FromClient| match message {
        FromClient::Submit { job: DETACHED, token, tasks, .. }
        | FromClient::Restore { job: DETACHED, token, tasks, .. } => (*token, indices(tasks).len()),
        other => panic!("{other:?}"),
    };
    messages.iter().map(batch).collect()
}

fn accept(client: &JobClient, tokens: impl IntoIterator<Item = u64>) {
    client.handle(tokens.into_iter().map(|token| ToClient::Accepted { token }).collect());
}

fn reply_done(client: &JobClient, token: u64, problem: &str) {
    client.handle(vec![ToClient::Done { token, moved: 0, problem: problem.to_owned() }]);
}

fn keep_token(messages: &[FromClient], wanted_len: usize) -> u64 {
    let [FromClient::Keep { token, name: KeptName::Job(DETACHED), job: DETACHED, wanted }] = messages else {
        panic!("not kept: {messages:?}")
    };
    assert_eq!(wanted.len(), wanted_len);
    *token
}

#[tokio::test]
async fn a_detached_job_is_opened_sent_in_batches_kept_and_then_released() {
    let client = client().await;
    let detaching = detach(&client, 3_000);
    acknowledge_open(&client).await;
    let submitted = queued_messages(&client);
    let [(first, 2048), (second, 952)] = batches_of(&submitted)[..] else { panic!("{:?}", batches_of(&submitted)) };
    accept(&client, [second]);
    assert_eq!(queued_messages(&client), []);
    accept(&client, [first, first]);
    let token = keep_token(&queued_messages(&client), 3_000);
    // The client ignores replies to other requests, and outcomes of tasks that it is not waiting for.
    reply_done(&client, token + 1, "no");
    let task = TaskId::new(DETACHED, 5);
    client.handle(vec![ToClient::Finished {
        task,
        nbytes: 1,
        result: ResultAt::Workers(SmallVec::from([WorkerId(1)])),
    }]);
    assert!(!detaching.is_finished());
    reply_done(&client, token, "");
    assert_eq!(detaching.await.unwrap(), Ok(DETACHED));
    assert_eq!(released(&client).len(), 3_000);
    assert_eq!(queued_messages(&client), []);
    assert!(client.lock().detaching.is_empty());
}

#[tokio::test]
async fn a_detached_graph_is_numbered_from_0_and_its_outputs_are_kept_in_the_order_of_their_names() {
    let client = client().await;
    let _own = submit(&client, call());
    let mut graph = Graph::new();
    graph.add("b", call().arg::<u64>(key::<u64>("a")).priority(4)).unwrap();
    graph.add("a", call()).unwrap();
    let detaching = spawn_call(&client, |cluster| async move {
        cluster.submit_graph_detached::<u64>(graph, ["b", "a", "b"]).await.map(|detached| detached.job())
    });
    // `queued_messages` leaves out the client's own task.
    acknowledge_open(&client).await;
    let messages = queued_messages(&client);
    let [FromClient::Submit { token, tasks, .. }] = &messages[..] else { panic!("{messages:?}") };
    assert_eq!(indices(tasks), [0, 1]);
    assert_eq!(tasks.iter().map(|spec| spec.options.priority).collect::<Vec<_>>(), [0, 4]);
    accept(&client, [*token]);
    let messages = queued_messages(&client);
    let [FromClient::Keep { token, wanted, .. }] = &messages[..] else { panic!("{messages:?}") };
    assert_eq!(wanted, &[1, 0, 1]);
    reply_done(&client, *token, "");
    assert_eq!(detaching.await.unwrap(), Ok(DETACHED));
}

#[tokio::test]
async fn an_invalid_detached_job_is_rejected_before_anything_is_sent() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let future = cluster.submit(call());
    client.lock().queue.clear();
    let error = cluster.submit_detached(call().arg::<u64>(&future)).await.unwrap_err();
    assert_eq!(error, ClientError::FutureInDetached(future.task()));
    let error = cluster.submit_detached(call().arg::<u64>(key::<u64>("a"))).await.unwrap_err();
    assert_eq!(error, ClientError::KeyOutsideGraph("a".to_owned()));
    let error = cluster.submit_graph_detached::<u64>(Graph::new(), ["a"]).await.unwrap_err();
    assert_eq!(error, ClientError::NoSuchKey("a".to_owned()));
    assert!(matches!(
        cluster.submit_detached(call().timeout(std::time::Duration::ZERO)).await,
        Err(ClientError::BadOptions { .. })
    ));
    assert!(client.lock().queue.is_empty() && client.lock().detaching.is_empty());
}

#[tokio::test]
async fn a_refused_call_may_hold_the_last_future_of_a_task() {
    let client = client().await;
    let cluster = Cluster::of(Arc::clone(&client));
    let future = cluster.submit(call());
    let task = future.task();
    let refused = run_with_timeout(move || {
        let detaching = cluster.submit_detached(call().arg::<u64>(future));
        futures::FutureExt::now_or_never(detaching).unwrap().map(|detached| detached.job())
    });
    assert_eq!(refused, Err(ClientError::FutureInDetached(task)));
    assert_eq!(released(&client), [task]);
}

#[tokio::test]
async fn a_job_that_cannot_be_kept_is_aborted_with_the_reason() {
    let client = client().await;
    let detaching = detach(&client, 1);
    acknowledge_open(&client).await;
    let [(token, 1)] = batches_of(&queued_messages(&client))[..] else { panic!("unexpected batches") };
    accept(&client, [token]);
    let token = keep_token(&queued_messages(&client), 1);
    reply_done(&client, token, "no quorum");
    assert_eq!(detaching.await.unwrap(), Err(ClientError::NotKept("no quorum".to_owned())));
    assert_eq!(released(&client), [TaskId::new(DETACHED, 0)]);
    assert_eq!(queued_messages(&client), [FromClient::CancelJob { job: DETACHED }]);
}

#[tokio::test]
async fn a_rejected_batch_fails_the_detached_job_but_not_the_client() {
    let client = client().await;
    let detaching = detach(&client, 3_000);
    acknowledge_open(&client).await;
    let [(first, _), (second, _)] = batches_of(&queued_messages(&client))[..] else { panic!("unexpected batches") };
    let error = SubmitError::TooManyTasks { tasks_max: 9 };
    client.handle(vec![
        ToClient::Rejected { token: first, error: error.clone() },
        ToClient::Rejected { token: second, error: SubmitError::UnknownJob(DETACHED) },
    ]);
    assert_eq!(detaching.await.unwrap(), Err(ClientError::Rejected(error)));
    assert!(client.is_usable() && client.lock().rejected_tokens.is_empty());
    // The refusal of an unknown submission is a fault of the scheduler, and ends the client.
    client.handle(vec![ToClient::Rejected { token: 999, error: SubmitError::UnknownJob(JOB) }]);
    assert!(client.is_lost());
}

#[tokio::test]
async fn a_pending_detached_job_resumes_from_its_stage_after_a_reconnect() {
    let client = client().await;
    let detaching = detach(&client, 3_000);
    let FromClient::OpenJob { token: opening, .. } = next_message(&client).await else { panic!("not opened") };
    // The job is not open yet, so the next scheduler opens it, once.
    client.lock().queue.push_back(Queued::Message(Base(FromClient::OpenJob { name: "client".into(), token: opening })));
    let count_own_restores = |messages: &[FromClient]| {
        messages.iter().filter(|message| matches!(message, FromClient::Restore { job: JOB, .. })).count()
    };
    let first = super::resume(&client, Vec::new());
    assert_eq!((count_own_restores(&first), first.len()), (1, 1));
    assert_eq!(acknowledge_open(&client).await, opening);

    // The job was submitted in part. The rest of it in the queue is not sent twice.
    assert_eq!(client.lock().queue.len(), 2);
    client.lock().queue.pop_front();
    let resent = super::resume(&client, Vec::new());
    assert!(client.lock().queue.is_empty());
    let of_detached: Vec<FromClient> =
        resent.into_iter().filter(|message| !matches!(message, FromClient::Restore { job: JOB, .. })).collect();
    assert!(matches!(&of_detached[0], FromClient::Resume { job: DETACHED, name, .. } if name == "client"));
    let batches = batches_of(&of_detached[1..]);
    assert_eq!(batches.iter().map(|batch| batch.1).collect::<Vec<_>>(), [2048, 952, 0]);
    assert!(matches!(of_detached.last(), Some(FromClient::Restore { end: Some(3_000), .. })));
    accept(&client, batches.iter().map(|batch| batch.0));
    keep_token(&queued_messages(&client), 3_000);

    // The request to persist the job was sent. The job and the request are sent again.
    let resent_again = super::resume(&client, Vec::new());
    let batches = batches_of(&resent_again[2..]);
    assert_eq!(queued_messages(&client), []);
    accept(&client, batches.iter().map(|batch| batch.0));
    reply_done(&client, keep_token(&queued_messages(&client), 3_000), "");
    assert_eq!(detaching.await.unwrap(), Ok(DETACHED));
    assert_eq!(super::resume(&client, Vec::new()).len(), 1);
}

#[tokio::test]
async fn all_pending_operations_fail_when_the_scheduler_is_lost() {
    let client = client().await;
    let detaching = detach(&client, 1);
    let jobs = spawn_call(&client, |cluster| async move { cluster.jobs().await });
    let kept = watched(&client, PERSISTED).await;
    tokio::task::yield_now().await;
    client.fail_all("gone");
    assert!(is_lost(detaching.await.unwrap()));
    assert!(is_lost(jobs.await.unwrap()));
    assert!(is_lost(kept.result().await));
    let cluster = Cluster::of(Arc::clone(&client));
    assert!(is_lost(cluster.submit_detached(call()).await));
    assert!(is_lost(cluster.forget(DETACHED).await));
    assert!(is_lost(cluster.data_set::<u64>("x").await));
}

/// Creates a future of a persisted task.
pub(super) async fn watched(client: &Arc<JobClient>, task: TaskId) -> Future<u64> {
    let pending = spawn_call(client, move |cluster| async move { cluster.detached::<u64>(task.job).await });
    let message = next_message(client).await;
    let FromClient::Kept { token, name } = message else { panic!("{message:?}") };
    assert_eq!(name, KeptName::Job(task.job));
    client.handle(vec![ToClient::Kept { token, tasks: Some(vec![task]) }]);
    let future = pending.await.unwrap().unwrap().pop().unwrap();
    assert_eq!(queued_messages(client), [FromClient::Watch { tasks: vec![task] }]);
    future
}

pub(super) fn inline(task: TaskId, value: u64) -> ToClient {
    let encoded = postcard::to_stdvec(&Encoded::of(&value).unwrap()).unwrap();
    ToClient::Finished { task, nbytes: 1, result: ResultAt::Inline(encoded.into()) }
}

pub(super) fn failure(task: TaskId, cause: FailureCause) -> TaskFailure {
    TaskFailure { task, name: String::new(), node: None, cause }
}

#[tokio::test]
async fn kept_tasks_are_distinct_from_own_tasks_with_the_same_index() {
    let client = client().await;
    let own_future: Vec<Future<u64>> = (0..4).map(|_| submit(&client, call())).collect();
    client.lock().queue.clear();
    let kept = watched(&client, PERSISTED).await;
    client.handle(vec![inline(PERSISTED, 80), inline(TaskId::new(JOB, 3), 7), inline(TaskId::new(DETACHED, 3), 1)]);
    assert_eq!((kept.result().await, own_future[3].result().await), (Ok(80), Ok(7)));
    client.handle(vec![ToClient::Recomputing { task: PERSISTED }]);
    assert_eq!(futures::FutureExt::now_or_never(kept.wait()), None);
    assert_eq!(own_future[3].result().await, Ok(7));
    client.handle(vec![ToClient::Failed { task: PERSISTED, failure: failure(PERSISTED, FailureCause::Cancelled) }]);
    assert!(matches!(kept.result().await, Err(ClientError::Failed(_))));

    // These calls neither cancel nor release the persisted task.
    kept.cancel();
    let cluster = Cluster::of(Arc::clone(&client));
    cluster.cancel([&kept]);
    assert_eq!(cluster.publish("x", [&kept]).await, Err(ClientError::ForeignFuture(PERSISTED)));
    drop(kept);
    assert!(client.lock().queue.is_empty() && client.lock().watched.is_empty());
}

#[tokio::test]
async fn a_kept_task_is_watched_until_its_last_future_is_dropped() {
    let client = client().await;
    let [one, other] = [watched(&client, PERSISTED).await, watched(&client, PERSISTED).await];
    let clone = one.clone();
    drop(one);
    drop(other);
    client.handle(vec![inline(PERSISTED, 80)]);
    assert_eq!(clone.result().await, Ok(80));
    drop(clone);
    assert!(client.lock().watched.is_empty());
}

#[tokio::test]
async fn kept_tasks_are_watched_again_after_a_reconnect_unless_failed() {
    let client = client().await;
    let [finished, failed, pending] = [0, 1, 2].map(|index| TaskId::new(JobId(80), index));
    let _held = [watched(&client, finished).await, watched(&client, failed).await, watched(&client, pending).await];
    let location = ResultAt::Workers(SmallVec::from([WorkerId(4)]));
    client.handle(vec![
        ToClient::Finished { task: finished, nbytes: 9, result: location },
        ToClient::Failed { task: failed, failure: failure(failed, FailureCause::Cancelled) },
    ]);
    client.lock().queue.push_back(Queued::Message(Base(FromClient::Watch { tasks: vec![pending] })));
    let first_messages = super::resume(&client, Vec::new());
    let resent: Vec<TaskId> = first_messages
        .iter()
        .flat_map(|message| match message {
            FromClient::Watch { tasks } => tasks.clone(),
            _ => Vec::new(),
        })
        .collect();
    assert_eq!(std::collections::BTreeSet::from_iter(resent.iter().copied()), [finished, pending].into());
    assert_eq!((resent.len(), queued_messages(&client)), (2, vec![]));
}

#[tokio::test]
async fn a_kept_result_with_a_stale_location_is_requested_and_watched_again() {
    let client = client().await;
    let kept = watched(&client, PERSISTED).await;
    let gone = ResultAt::Workers(SmallVec::from([WorkerId(4)]));
    client.handle(vec![ToClient::Finished { task: PERSISTED, nbytes: 9, result: gone }]);
    let fetching = tokio::spawn(async move { kept.result().await });
    let expected = [
        FromClient::Unreachable { task: PERSISTED, holders: vec![WorkerId(4)] },
        FromClient::Watch { tasks: vec![PERSISTED] },
    ];
    assert_eq!(next_messages(&client).await, expected);
    // The task was forgotten in the meantime.
    let lost = failure(PERSISTED, FailureCause::DataLost { input: PERSISTED });
    client.handle(vec![ToClient::Failed { task: PERSISTED, failure: lost.clone() }]);
    assert_eq!(fetching.await.unwrap(), Err(ClientError::Failed(lost)));
}

#[tokio::test]
async fn a_function_that_only_this_program_has_is_named_in_the_failure() {
    let client = client().await;
    let kept = watched(&client, PERSISTED).await;
    for (id, name) in [(PERSISTED_OUTPUT.kind().0, PERSISTED_OUTPUT.name), (0x63, "kind 0000000000000063")] {
        let unnamed = TaskFailure { name: format!("kind {id:016x}"), ..failure(PERSISTED, FailureCause::UnknownKind) };
        client.handle(vec![ToClient::Failed { task: PERSISTED, failure: unnamed.clone() }]);
        let expected = TaskFailure { name: name.to_owned(), ..unnamed };
        assert_eq!(kept.result().await, Err(ClientError::Failed(expected)));
    }
}

#[tokio::test]
async fn unpublishing_a_data_set_does_not_fail_the_clients_own_tasks() {
    let client = client().await;
    let own_future = submit(&client, call());
    client.lock().queue.clear();
    let kept = watched(&client, own_future.task()).await;
    let lost = ToClient::Failed {
        task: own_future.task(),
        failure: failure(own_future.task(), FailureCause::DataLost { input: own_future.task() }),
    };
    client.handle(vec![lost.clone()]);
    assert!(kept.result().await.is_err());
    client.handle(vec![inline(own_future.task(), 5)]);
    assert_eq!(own_future.result().await, Ok(5));
    // The loss of a value of the client's own is reported as such.
    client.handle(vec![lost]);
    assert!(own_future.result().await.is_err());
}

#[tokio::test]
async fn publishing_waits_for_acceptance_and_preserves_task_order() {
    let client = client().await;
    let futures = [submit(&client, call()), submit(&client, call())];
    let never_sent = Future::<u64>::new(client.fail(ClientError::NotPlaced("x".into())), client.clone());
    let cluster = Cluster::of(Arc::clone(&client));
    assert_eq!(cluster.publish("x", [&never_sent]).await, Err(ClientError::NotPlaced("x".into())));
    let publishing = spawn_call(&client, {
        let futures = [futures[1].clone(), futures[0].clone()];
        |cluster| async move { cluster.publish("x", &futures).await }
    });
    while client.lock().accept_waiters.is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(queued_messages(&client), []);
    client.lock().submissions.insert(50, 2);
    accept(&client, [50]);
    let message = next_message(&client).await;
    let FromClient::Keep { token, ref name, job: JOB, ref wanted } = message else { panic!("{message:?}") };
    assert_eq!((name, wanted), (&KeptName::DataSet("x".to_owned()), &vec![1, 0]));
    // The request has no answer, so it is sent once more after a reconnect.
    client.lock().queue.push_back(Queued::Message(message.clone().into()));
    super::resume(&client, Vec::new());
    assert_eq!(queued_messages(&client), [message]);
    reply_done(&client, token, "dataset x is kept already: forget it first");
    let error = publishing.await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "it is not kept: dataset x is kept already: forget it first");
}

#[tokio::test]
async fn data_sets_are_listed_by_name_and_a_missing_one_is_an_error() {
    let client = client().await;
    let listing = spawn_call(&client, |cluster| async move { cluster.data_sets().await });
    let FromClient::Jobs { token } = next_message(&client).await else { panic!("unexpected request") };
    let job_with = |names: &[&str]| JobSummary {
        data_sets: names.iter().map(|&name| name.to_owned()).collect(),
        ..JobSummary::default()
    };
    client.handle(vec![ToClient::Jobs { token, jobs: vec![job_with(&["c", "a"]), job_with(&[]), job_with(&["b"])] }]);
    assert_eq!(listing.await.unwrap().unwrap(), ["a", "b", "c"]);

    let pending = spawn_call(&client, |cluster| async move { cluster.data_set::<u64>("d").await.map(|all| all.len()) });
    let FromClient::Kept { token, name } = next_message(&client).await else { panic!("unexpected request") };
    assert_eq!(name, KeptName::DataSet("d".to_owned()));
    client.handle(vec![ToClient::Kept { token, tasks: None }]);
    assert_eq!(pending.await.unwrap(), Err(ClientError::NoSuchDataSet("d".to_owned())));
}

#[tokio::test]
async fn forgetting_an_already_forgotten_job_succeeds() {
    let client = client().await;
    for (exists_before, problem, exists_after, expected) in [
        (false, "", false, Err(ClientError::NoSuchJob(DETACHED))),
        (true, "", false, Ok(())),
        (true, "there is no job 70", false, Ok(())),
        (true, "no quorum", true, Err(ClientError::NotForgotten("no quorum".to_owned()))),
    ] {
        let pending = spawn_call(&client, |cluster| async move { cluster.forget(DETACHED).await });
        let answer_kept = async |exists: bool| {
            let message = next_message(&client).await;
            let FromClient::Kept { token, .. } = message else { panic!("{message:?}") };
            client.handle(vec![ToClient::Kept { token, tasks: exists.then(Vec::new) }]);
        };
        answer_kept(exists_before).await;
        if exists_before {
            let message = next_message(&client).await;
            let FromClient::Forget { token, name: KeptName::Job(DETACHED) } = message else { panic!("{message:?}") };
            reply_done(&client, token, problem);
            if !problem.is_empty() {
                answer_kept(exists_after).await;
            }
        }
        assert_eq!(pending.await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_cancellation_can_be_retried_after_a_ledger_failure() {
    let client = client().await;
    // The test plays a scheduler with a detached job of three tasks, whose ledger fails once.
    let (mut unfinished, mut is_kept) = (3, true);
    for problem in ["no quorum", ""] {
        let mut cancelling = spawn_call(&client, |cluster| async move { cluster.cancel_job(DETACHED).await });
        let outcome = loop {
            let message = tokio::select! {
                outcome = &mut cancelling => break outcome.unwrap(),
                message = next_envelope(&client) => message,
            };
            client.handle(vec![match message {
                ClientMessage::CancelAnyJob { token, .. } => {
                    let problem = if is_kept { "" } else { "there is no job 70" }.to_owned();
                    ToClient::Done { token, moved: std::mem::take(&mut unfinished), problem }
                }
                Base(FromClient::Jobs { token }) => {
                    let job = JobSummary { job: DETACHED, is_detached: true, queued: unfinished, ..Default::default() };
                    ToClient::Jobs { token, jobs: is_kept.then_some(job).into_iter().collect() }
                }
                Base(FromClient::Kept { token, .. }) => ToClient::Kept { token, tasks: is_kept.then(Vec::new) },
                Base(FromClient::Forget { token, .. }) => {
                    is_kept = !problem.is_empty();
                    unfinished *= u64::from(is_kept);
                    ToClient::Done { token, moved: 0, problem: problem.to_owned() }
                }
                other => panic!("{other:?}"),
            }]);
        };
        let expected =
            if problem.is_empty() { Ok(Some(3)) } else { Err(ClientError::NotForgotten(problem.to_owned())) };
        assert_eq!(outcome, expected);
    }
    assert!(!is_kept, "the next scheduler would run the job again");
}
