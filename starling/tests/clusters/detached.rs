//! Detached jobs and published data sets, on in-process nodes: use by another client, and across leader failover.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use starling::{ClientError, Cluster, FailureCause, Graph, JobSummary, Node, NodeRole, key};

use crate::common::{connect, eventually, node, with_timeout};

/// The numbers of the open gates.
static OPEN_GATES: (Mutex<BTreeSet<u64>>, Condvar) = (Mutex::new(BTreeSet::new()), Condvar::new());

fn open_gate(gate: u64) {
    OPEN_GATES.0.lock().unwrap().insert(gate);
    OPEN_GATES.1.notify_all();
}

/// Returns the value once the gate is open.
#[starling::task]
fn behind(gate: u64, value: u64) -> u64 {
    let open = OPEN_GATES.0.lock().unwrap();
    drop(OPEN_GATES.1.wait_while(open, |open| !open.contains(&gate)).unwrap());
    value
}

#[starling::task]
fn plus(a: u64, b: u64) -> u64 {
    a + b
}

#[starling::task]
fn many(count: usize) -> Vec<u64> {
    (0..count as u64).collect()
}

#[starling::task]
fn broken() -> Result<u64, String> {
    Err("broken".to_owned())
}

/// Starts a scheduler and a worker.
async fn start_scheduler_and_worker() -> (Node, Node) {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let worker = node(NodeRole::Worker, "worker", &scheduler.listen_addrs()).await;
    (scheduler, worker)
}

/// Starts three nodes that can be elected, and waits until all are voters. The leader comes first in the result.
async fn start_three_voters() -> Vec<Node> {
    let first = node(NodeRole::Auto, "a", &[]).await;
    let join = first.listen_addrs();
    let mut nodes = vec![first, node(NodeRole::Auto, "b", &join).await, node(NodeRole::Auto, "c", &join).await];
    eventually(async || {
        let all_vote = |node: &Node| node.status().quorum.is_some_and(|quorum| quorum.voters.len() == 3);
        nodes.iter().all(all_vote).then_some(())
    })
    .await;
    let leader = eventually(async || nodes[0].status().leader).await;
    nodes.sort_by_key(|node| node.id() != leader);
    nodes
}

async fn job(cluster: &Cluster, job: starling::JobId) -> Option<JobSummary> {
    cluster.jobs().await.unwrap().into_iter().find(|summary| summary.job == job)
}

/// A chain of more tasks than fit into one message.
fn chain() -> Graph {
    let mut graph = Graph::new();
    graph.add("0", plus::task(0, 0)).unwrap();
    for number in 1..5_000_u64 {
        graph.add(number.to_string(), plus::task(key((number - 1).to_string()), 1)).unwrap();
    }
    graph
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_job_outlives_its_client_and_another_client_gets_the_results() {
    let (scheduler, _worker) = start_scheduler_and_worker().await;
    let first = connect(&scheduler).await;
    let calls = [behind::task(1, 20).priority(3), plus::task(1, 2).retries(1)];
    let detached = with_timeout(first.submit_all_detached(calls)).await.unwrap();
    let client_job = first.job();
    assert_ne!(detached.job(), client_job);
    with_timeout(first.shutdown()).await;

    let second = connect(&scheduler).await;
    let summary = eventually(async || job(&second, detached.job()).await.filter(|job| !job.has_client)).await;
    assert_eq!((summary.name.as_str(), summary.is_detached), ("tests", true));
    assert!(job(&second, client_job).await.is_none());
    let results = second.detached::<u64>(detached.job()).await.unwrap();
    assert_eq!(with_timeout(results[1].result()).await, Ok(3));
    open_gate(1);
    assert_eq!(with_timeout(second.gather(&results)).await, Ok(vec![20, 3]));
    // Detached results can be arguments. Dropping or cancelling their futures does not release the job.
    assert_eq!(with_timeout(second.submit(plus::task(&results[0], 1)).result()).await, Ok(21));
    results.iter().for_each(starling::Future::cancel);
    drop(results);
    let again = second.detached::<u64>(detached.job()).await.unwrap();
    assert_eq!(with_timeout(again[0].result()).await, Ok(20));

    with_timeout(second.forget(detached.job())).await.unwrap();
    let missing = ClientError::NoSuchJob(detached.job());
    assert_eq!(second.forget(detached.job()).await, Err(missing.clone()));
    assert_eq!(second.detached::<u64>(detached.job()).await.err(), Some(missing));
    assert!(job(&second, detached.job()).await.is_none());
    with_timeout(second.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_detached_graph_returns_large_results_and_reports_failures() {
    let (scheduler, _worker) = start_scheduler_and_worker().await;
    let cluster = connect(&scheduler).await;
    let detached = with_timeout(cluster.submit_graph_detached::<u64>(chain(), ["4999", "7", "4999"])).await.unwrap();
    let results = cluster.detached::<u64>(detached.job()).await.unwrap();
    assert_eq!(with_timeout(cluster.gather(&results)).await, Ok(vec![4_999, 7, 4_999]));
    // The same graph as an ordinary job.
    let results = cluster.submit_graph::<u64>(chain(), ["4999"]).unwrap();
    assert_eq!(with_timeout(results[0].result()).await, Ok(4_999));

    let large = with_timeout(cluster.submit_detached(many::task(100_000))).await.unwrap();
    let results = cluster.detached::<Vec<u64>>(large.job()).await.unwrap();
    assert_eq!(with_timeout(results[0].result()).await.unwrap().len(), 100_000);

    let broken = with_timeout(cluster.submit_detached(broken::task())).await.unwrap();
    let results = cluster.detached::<u64>(broken.job()).await.unwrap();
    let error = with_timeout(results[0].result()).await.unwrap_err();
    let ClientError::Failed(failure) = error else { panic!("not the task's failure: {error}") };
    assert!(matches!(failure.cause, FailureCause::Error { message, .. } if message == "broken"));
    assert!(failure.name.ends_with("broken"));
    with_timeout(cluster.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_set_is_visible_to_every_client_until_unpublished() {
    let (scheduler, _worker) = start_scheduler_and_worker().await;
    let first = connect(&scheduler).await;
    let parts = first.map([plus::task(1, 2), plus::task(3, 4)]);
    let sum = first.submit(plus::task(&parts[0], &parts[1]));
    with_timeout(first.publish("sums", [&sum, &parts[0]])).await.unwrap();
    let scattered = with_timeout(first.scatter(9_u64)).await.unwrap();
    with_timeout(first.publish("scattered", [&scattered])).await.unwrap();
    let duplicate = with_timeout(first.publish("sums", [&sum])).await;
    assert!(
        matches!(&duplicate, Err(ClientError::NotKept(problem)) if problem.contains("kept already")),
        "{duplicate:?}"
    );
    with_timeout(first.shutdown()).await;

    let second = connect(&scheduler).await;
    assert_eq!(second.data_sets().await.unwrap(), ["scattered", "sums"]);
    let sums = second.data_set::<u64>("sums").await.unwrap();
    assert_eq!(with_timeout(second.gather(&sums)).await, Ok(vec![10, 3]));
    let values = second.data_set::<u64>("scattered").await.unwrap();
    assert_eq!(with_timeout(values[0].result()).await, Ok(9));
    with_timeout(second.unpublish("sums")).await.unwrap();
    let missing = ClientError::NoSuchDataSet("sums".to_owned());
    assert_eq!(second.unpublish("sums").await, Err(missing.clone()));
    assert_eq!(second.data_set::<u64>("sums").await.err(), Some(missing));
    assert_eq!(second.data_sets().await.unwrap(), ["scattered"]);
    with_timeout(second.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detached_jobs_and_data_sets_survive_leader_loss() {
    let mut nodes = start_three_voters().await;
    let first = connect(&nodes[1]).await;
    with_timeout(first.wait_for_workers(3)).await.unwrap();
    let calls = [behind::task(2, 20), plus::task(1, 2)];
    let detached = with_timeout(first.submit_all_detached(calls)).await.unwrap().job();
    let published = first.submit(plus::task(40, 2));
    with_timeout(first.publish("answer", [&published])).await.unwrap();
    drop(published);
    with_timeout(first.shutdown()).await;

    with_timeout(nodes.remove(0).shutdown()).await;
    let second = connect(&nodes[1]).await;
    let results = with_timeout(second.detached::<u64>(detached)).await.unwrap();
    assert_eq!(with_timeout(results[1].result()).await, Ok(3));
    open_gate(2);
    assert_eq!(with_timeout(results[0].result()).await, Ok(20));
    let answer = with_timeout(second.data_set::<u64>("answer")).await.unwrap();
    assert_eq!(with_timeout(answer[0].result()).await, Ok(42));
    let summary = job(&second, detached).await.unwrap();
    assert_eq!((summary.name.as_str(), summary.is_detached, summary.has_client), ("tests", true, false));
    with_timeout(second.forget(detached)).await.unwrap();
    assert!(job(&second, detached).await.is_none());
    with_timeout(second.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_waiting_for_detached_results_gets_them_after_failover() {
    let mut nodes = start_three_voters().await;
    let cluster = connect(&nodes[1]).await;
    with_timeout(cluster.wait_for_workers(3)).await.unwrap();
    let attached = cluster.submit(behind::task(3, 1));
    let detached = with_timeout(cluster.submit_detached(behind::task(3, 2))).await.unwrap().job();
    let detached_results = cluster.detached::<u64>(detached).await.unwrap();
    let waiting = tokio::spawn({
        let detached_results = detached_results[0].clone();
        async move { detached_results.result().await }
    });
    with_timeout(nodes.remove(0).shutdown()).await;
    // The request waits for the next scheduler.
    let second = with_timeout(cluster.submit_detached(plus::task(1, 2))).await.unwrap().job();
    open_gate(3);
    assert_eq!(with_timeout(waiting).await.unwrap(), Ok(2));
    assert_eq!(with_timeout(attached.result()).await, Ok(1));
    let results = with_timeout(cluster.detached::<u64>(second)).await.unwrap();
    assert_eq!(with_timeout(results[0].result()).await, Ok(3));
    let detached_jobs: Vec<_> =
        cluster.jobs().await.unwrap().iter().filter(|job| job.is_detached).map(|job| job.job).collect();
    assert_eq!(BTreeSet::from_iter(detached_jobs), [detached, second].into());
    with_timeout(cluster.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_detached_during_failover_are_stored_exactly_once() {
    const JOBS: u64 = 40;
    let mut nodes = start_three_voters().await;
    let cluster = connect(&nodes[1]).await;
    let requests: Vec<_> = (0..JOBS)
        .map(|number| {
            let cluster = cluster.clone();
            // The requests spread over several milliseconds, so that some are lost at each step.
            let delay = Duration::from_millis(number / 2);
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                cluster.submit_all_detached([plus::task(number, 1), plus::task(number, 2)]).await
            })
        })
        .collect();
    with_timeout(nodes.remove(0).shutdown()).await;
    let mut jobs = BTreeSet::new();
    for (number, detached) in (0..JOBS).zip(requests) {
        let job = with_timeout(detached).await.unwrap().unwrap().job();
        let results = with_timeout(cluster.detached::<u64>(job)).await.unwrap();
        assert_eq!(with_timeout(cluster.gather(&results)).await, Ok(vec![number + 1, number + 2]));
        jobs.insert(job);
    }
    let listed = cluster.jobs().await.unwrap();
    let detached: BTreeSet<_> = listed.iter().filter(|job| job.is_detached).map(|job| job.job).collect();
    assert_eq!((detached.len() as u64, detached), (JOBS, jobs));
    with_timeout(cluster.shutdown()).await;
}
