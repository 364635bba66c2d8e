//! Client control requests (explain, cancel, retire, replicate), submission backpressure, and client loss.

use std::time::Duration;

use starling::inspect::{ObstacleKind, TaskId, Why};
use starling::{
    ClientError, Cluster, ConnectOptions, FailureCause, Future, LocalOptions, MeshOptions, Node, NodeConfig, NodeRole,
    Stopped, mesh,
};
use starling_integration_tests::tasks;

/// Starts a cluster whose workers have one thread each.
async fn cluster(workers: usize) -> Cluster {
    Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(workers) }).await.unwrap()
}

async fn with_timeout<T>(what: impl std::future::Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("the test timed out")
}

async fn is_cancelled<T: starling::Data>(future: &Future<T>) -> bool {
    match with_timeout(future.result()).await {
        Err(ClientError::Failed(failure)) => failure.cause == FailureCause::Cancelled,
        _ => false,
    }
}

/// Waits until the explanation of a task is as expected.
async fn eventually_explained(cluster: &Cluster, task: TaskId, condition: impl Fn(&Why) -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        let explanation = cluster.explain_task(task).await.unwrap();
        if condition(&explanation.why) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "the explanation did not change: {explanation}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unschedulable_task_is_explained_by_what_each_worker_lacks() {
    let cluster = cluster(1).await;
    let future = cluster.submit(tasks::add::task(1, 2).resource("gpu", 1.0));
    let explanation = cluster.explain(&future).await.unwrap();
    let Why::NoWorker { obstacles, more: 0 } = &explanation.why else { panic!("unexpected reason: {explanation}") };
    assert!(
        matches!(&obstacles[0].what, ObstacleKind::Lacks { resource, needed: 1000, total: 0 } if resource == "gpu")
    );
    let text = explanation.to_string();
    assert!(text.contains("tasks::add") && text.contains("resource gpu"), "{text}");
    // Another request has the same answer, and finished tasks are explained, too.
    assert_eq!(cluster.explain_task(future.task()).await.unwrap(), explanation);
    let done = cluster.submit(tasks::add::task(1, 2));
    done.wait().await.unwrap();
    assert!(
        matches!(cluster.explain(&done).await.unwrap().why, Why::Memory { workers, .. } if workers == ["worker-0"])
    );
    let restricted = cluster.submit(tasks::add::task(1, 2).workers(["nowhere"]));
    let explanation = cluster.explain(&restricted).await.unwrap();
    assert!(explanation.to_string().contains("not one of the workers that the task is restricted to"), "{explanation}");
    let elsewhere = tasks::add::task(1, 2).workers(["nowhere"]).allow_other_workers();
    assert_eq!(with_timeout(cluster.submit(elsewhere).result()).await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn out_of_range_options_fail_only_their_future() {
    let cluster = cluster(1).await;
    let bad = cluster.submit(tasks::add::task(1, 2).timeout(Duration::ZERO));
    assert!(matches!(bad.result().await, Err(ClientError::BadOptions { .. })));
    assert!(matches!(cluster.explain(&bad).await, Err(ClientError::BadOptions { .. })));
    let dependent = cluster.submit(tasks::add::task(&bad, 2));
    assert!(matches!(dependent.result().await, Err(ClientError::BadOptions { .. })));
    assert_eq!(with_timeout(cluster.submit(tasks::add::task(2, 2)).result()).await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancellation_reaches_dependents_and_spares_other_tasks() {
    let cluster = cluster(1).await;
    // Only the first five finish without being cancelled.
    let millis = |value: i64| if value < 5 { 50_u64 } else { 600_000 };
    let slow = cluster.map((0..20_i64).map(|value| tasks::sleep_then::task(millis(value), value)));
    let dependent = cluster.submit(tasks::add::task(&slow[19], 1));
    let sum = cluster.submit(tasks::total::task(slow[..5].to_vec()));
    cluster.cancel(&slow[10..19]);
    slow[19].cancel();
    for cancelled in &slow[10..] {
        assert!(is_cancelled(cancelled).await, "{cancelled:?}");
    }
    assert!(is_cancelled(&dependent).await);
    assert_eq!(with_timeout(sum.result()).await.unwrap(), 10);

    cluster.cancel_all();
    // Finished tasks keep their results; the others are cancelled.
    assert_eq!(with_timeout(sum.result()).await.unwrap(), 10);
    assert!(is_cancelled(&slow[9]).await);
    assert_eq!(with_timeout(cluster.submit(tasks::add::task(2, 2)).result()).await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_future_is_not_explained_or_replicated_and_is_cancelled_on_its_own_cluster() {
    let (ours, theirs) = (cluster(1).await, cluster(1).await);
    let foreign = theirs.submit(tasks::slow::task(50_u64, 0).resource("gpu", 1.0));
    assert_eq!(ours.explain(&foreign).await.unwrap_err(), ClientError::ForeignFuture(foreign.task()));
    assert_eq!(ours.replicate([&foreign], 2).await.unwrap_err(), ClientError::ForeignFuture(foreign.task()));
    ours.cancel([&foreign]);
    assert!(is_cancelled(&foreign).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_worker_stops_once_its_data_has_moved() {
    let cluster = cluster(2).await;
    let make_part = |value: u8| tasks::bytes::task(100_000_u64, value).workers([format!("worker-{}", value % 2)]);
    let parts = cluster.map((1..=6_u8).map(make_part));
    for part in &parts {
        part.wait().await.unwrap();
    }
    let unknown_worker = cluster.retire_workers(["worker-7"]).await.unwrap_err();
    assert!(
        unknown_worker.to_string().contains("worker-0 (") && unknown_worker.to_string().contains("worker-1 ("),
        "{unknown_worker}"
    );
    let node = cluster.nodes()[1].id();
    let locations = cluster.who_has(&parts).await.unwrap();
    let stored_on_node = locations.iter().filter(|(_, nodes, _)| nodes.contains(&node)).count() as u64;
    assert!(stored_on_node > 0, "the test needs data on both workers");

    assert_eq!(with_timeout(cluster.retire_workers(["worker-0"])).await.unwrap(), stored_on_node);
    assert_eq!(with_timeout(cluster.nodes()[1].stopped()).await, Stopped::Retired);
    let values = with_timeout(cluster.gather(&parts)).await.unwrap();
    assert!(
        values.iter().zip(1..).all(|(bytes, value)| bytes.len() == 100_000 && bytes.iter().all(|&byte| byte == value))
    );
    let last = with_timeout(cluster.retire_workers([cluster.nodes()[2].id().hex()])).await.unwrap_err();
    assert!(matches!(&last, ClientError::NotDone { moved: 0, .. }), "{last}");
    assert_eq!(with_timeout(cluster.submit(tasks::add::task(2, 2)).result()).await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_is_capped_at_the_number_of_workers() {
    let cluster = cluster(3).await;
    let parts = cluster.map((1..=4_u8).map(|value| tasks::bytes::task(100_000_u64, value)));
    assert_eq!(with_timeout(cluster.replicate(&parts, 2)).await.unwrap(), 4);
    let holders =
        |locations: Vec<(TaskId, Vec<_>, u64)>| locations.iter().map(|(_, nodes, _)| nodes.len()).collect::<Vec<_>>();
    assert_eq!(holders(cluster.who_has(&parts).await.unwrap()), [2; 4]);
    with_timeout(cluster.replicate(&parts[..1], 100)).await.unwrap();
    assert_eq!(holders(cluster.who_has(&parts[..1]).await.unwrap()), [3]);
    with_timeout(cluster.rebalance()).await.unwrap();
    let failed = cluster.submit(tasks::fail::task(1_u64));
    assert!(matches!(with_timeout(cluster.replicate([&failed], 2)).await, Err(ClientError::Failed(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn submission_of_many_tasks_follows_backpressure() {
    let cluster = cluster(1).await;
    // The tasks wait for a worker with a GPU, which does not exist, so the test measures only their submission.
    let calls = (0..100_000).map(|x| tasks::add::task(x, 1).resource("gpu", 1.0));
    let futures = with_timeout(cluster.submit_all(calls)).await;
    assert_eq!(futures.len(), 100_000);
    assert!(matches!(cluster.explain(&futures[99_999]).await.unwrap().why, Why::NoWorker { .. }));
    cluster.cancel_all();
    assert!(is_cancelled(&futures[99_999]).await);
}

/// A scheduler and a worker with one thread, without a secret.
async fn start_insecure_nodes() -> (Node, Node) {
    let loopback = vec![mesh::parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
    let config = |role| NodeConfig { listen: loopback.clone(), nthreads: 1, ..NodeConfig::new(role) };
    let scheduler = Node::start_with(config(NodeRole::Scheduler), MeshOptions::default().insecure()).await.unwrap();
    let join = scheduler.listen_addrs();
    let worker = Node::start_with(NodeConfig { join, ..config(NodeRole::Worker) }, MeshOptions::default().insecure())
        .await
        .unwrap();
    (scheduler, worker)
}

async fn connect(scheduler: &Node) -> Cluster {
    // Shorter than the test timeout: a client may miss the scheduler's shutdown notice.
    let patience = Some(Duration::from_secs(20));
    let options = ConnectOptions { insecure: true, patience, ..ConnectOptions::default() };
    let cluster = Cluster::connect_any(&scheduler.listen_addrs(), options).await.unwrap();
    cluster.wait_for_workers(1).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_lost_during_submission_is_cleaned_up() {
    let (scheduler, worker) = start_insecure_nodes().await;
    let other = connect(&scheduler).await;
    let lost_client = connect(&scheduler).await;
    let submitted = lost_client.map((0..150_000).map(|value| tasks::slow::task(1_u64, value)));
    let (first, last) = (submitted[0].task(), submitted[149_999].task());
    let first_future = submitted[0].clone().await.unwrap();
    eventually_explained(&other, first, |why| !matches!(why, Why::Forgotten)).await;

    // The client disconnects without notice, as if its machine had lost power.
    lost_client.mesh().close();
    eventually_explained(&other, first, |why| matches!(why, Why::Forgotten)).await;
    assert!(matches!(other.explain_task(last).await.unwrap().why, Why::Forgotten));
    assert!(matches!(with_timeout(submitted[149_999].result()).await, Err(ClientError::SchedulerLost(_))));
    drop(first_future);
    let sums = other.map((0..100_i64).map(|x| tasks::add::task(x, 1)));
    assert_eq!(with_timeout(other.gather(&sums)).await.unwrap(), (1..=100).collect::<Vec<i64>>());
    drop((submitted, worker));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_a_lost_scheduler_fail_instead_of_hanging() {
    let (scheduler, worker) = start_insecure_nodes().await;
    let cluster = connect(&scheduler).await;
    let future = cluster.submit(tasks::add::task(1, 2));
    future.wait().await.unwrap();
    // The scheduler shuts down, and no other node can take over.
    scheduler.shutdown().await;
    let explained = with_timeout(async {
        // The requests succeed until the client notices the loss.
        while cluster.explain(&future).await.is_ok() {}
        cluster.explain(&future).await
    });
    assert!(matches!(explained.await, Err(ClientError::SchedulerLost(_))));
    assert!(matches!(with_timeout(cluster.rebalance()).await, Err(ClientError::SchedulerLost(_))));
    assert!(matches!(
        with_timeout(cluster.retire_workers(Vec::<String>::new())).await,
        Err(ClientError::SchedulerLost(_))
    ));
    let futures = with_timeout(cluster.submit_all((0..100_000).map(|x| tasks::add::task(x, 1)))).await;
    assert!(matches!(with_timeout(futures[99_999].result()).await, Err(ClientError::SchedulerLost(_))));
    drop(worker);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_scheduler_accepts_the_remaining_tasks_as_capacity_frees_up() {
    const BATCH: i64 = 100;
    let options = LocalOptions { nthreads: 2, tasks_max: 150, ..LocalOptions::new(1) };
    let cluster = Cluster::local_with(options).await.unwrap();
    // An idle scheduler waives its limit, so one task runs until the end.
    let folder = tempfile::tempdir().unwrap();
    let gate = folder.path().join("gate");
    let blocker = cluster.submit(tasks::touch_and_wait::task(folder.path().join("begun"), gate.clone()));
    let mut futures = Vec::new();
    for batch in 0..3 {
        futures.extend(cluster.map((0..BATCH).map(|x| tasks::add::task(x, batch * BATCH))));
        // The request also ends the submission, so that the batches are admitted one by one.
        let why = with_timeout(cluster.explain(futures.last().unwrap())).await.unwrap().why;
        assert_eq!(why == Why::Kept { tasks_max: 150 }, batch > 0, "{why:?}");
    }
    // Each task is released once its result is seen.
    for (expected, future) in (0..).zip(futures) {
        assert_eq!(with_timeout(future.result()).await.unwrap(), expected);
    }
    std::fs::write(gate, "").unwrap();
    with_timeout(blocker.result()).await.unwrap();
}
