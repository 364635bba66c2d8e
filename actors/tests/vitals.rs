//! Tests of worker metrics.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::sync::Barrier;
use std::time::Duration;

use starling_actors::{Cluster, LocalOptions, WorkerVitals};
use starling_runtime::value::Buffer;

/// The time after which a test fails.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the output that goes from one worker to the other. It is too large to go through the scheduler.
const NBYTES: u64 = 100_000;

/// Synchronizes a test with its task: once when the task starts, and once before it finishes.
static RENDEZVOUS: Barrier = Barrier::new(2);

#[starling_macros::task(crate = starling_runtime)]
fn zeros(nbytes: u64) -> Buffer {
    vec![0_u8; nbytes as usize].into()
}

#[starling_macros::task(crate = starling_runtime)]
fn length(bytes: &Buffer) -> u64 {
    bytes.len() as u64
}

#[starling_macros::task(crate = starling_runtime)]
fn fails() -> u64 {
    panic!("on purpose")
}

#[starling_macros::task(crate = starling_runtime)]
fn meets_twice() -> u64 {
    RENDEZVOUS.wait();
    RENDEZVOUS.wait();
    2
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.expect("the operation timed out")
}

async fn rendezvous() {
    with_timeout(tokio::task::spawn_blocking(|| RENDEZVOUS.wait())).await.unwrap();
}

/// The metrics of two workers, after the second has fetched an output from the first.
async fn after_a_transfer() -> [WorkerVitals; 2] {
    let cluster = Cluster::local(2).await.unwrap();
    let output = cluster.submit(zeros::task(NBYTES).workers(["worker-0"]));
    let measured = cluster.submit(length::task(&output).workers(["worker-1"]));
    with_timeout(measured.result()).await.unwrap();
    with_timeout(cluster.vitals()).await.unwrap().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_reports_bytes_fetched_by_source_node() {
    let [first, second] = after_a_transfer().await;
    let fetched = second.received.iter().find(|(node, _)| *node == first.node);
    assert!(fetched.is_some_and(|(_, nbytes)| *nbytes >= NBYTES), "{second:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_reports_bytes_served() {
    let [first, _] = after_a_transfer().await;
    assert!(first.sent >= NBYTES, "{first:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_counts_the_tasks_that_have_finished_and_failed() {
    let cluster = Cluster::local(1).await.unwrap();
    for nbytes in [1, 2] {
        with_timeout(cluster.submit(zeros::task(nbytes)).result()).await.unwrap();
    }
    with_timeout(cluster.submit(fails::task()).result()).await.unwrap_err();
    let [worker] = with_timeout(cluster.vitals()).await.unwrap().try_into().unwrap();
    assert_eq!((worker.finished, worker.failed), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_without_a_free_thread_answers() {
    let cluster = Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(1) }).await.unwrap();
    let running = cluster.submit(meets_twice::task());
    rendezvous().await;
    let reports = with_timeout(cluster.vitals()).await;
    rendezvous().await;
    with_timeout(running.result()).await.unwrap();
    assert_eq!(reports.unwrap().len(), 1);
}
