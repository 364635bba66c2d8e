//! Tests of the accounts that workers give of themselves.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::sync::Barrier;
use std::time::Duration;

use starling_actors::{Cluster, LocalOptions, WorkerVitals};
use starling_runtime::value::Buffer;

/// The time after which a test fails.
const PATIENCE: Duration = Duration::from_secs(60);
/// The size of the output that goes from one worker to the other. It is too large to go through the scheduler.
const NBYTES: u64 = 100_000;

/// The place where a test meets its task, once when the task runs, and once before it ends.
static MEETING: Barrier = Barrier::new(2);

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
    MEETING.wait();
    MEETING.wait();
    2
}

async fn in_time<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, what).await.expect("it ended in time")
}

async fn meet() {
    in_time(tokio::task::spawn_blocking(|| MEETING.wait())).await.unwrap();
}

/// The accounts of two workers, after the second one has fetched an output from the first one.
async fn after_a_transfer() -> [WorkerVitals; 2] {
    let cluster = Cluster::local(2).await.unwrap();
    let made = cluster.submit(zeros::task(NBYTES).workers(["worker-0"]));
    let measured = cluster.submit(length::task(&made).workers(["worker-1"]));
    in_time(measured.result()).await.unwrap();
    in_time(cluster.vitals()).await.unwrap().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_tells_how_much_it_has_fetched_from_which_node() {
    let [first, second] = after_a_transfer().await;
    let fetched = second.received.iter().find(|(node, _)| *node == first.node);
    assert!(fetched.is_some_and(|(_, nbytes)| *nbytes >= NBYTES), "{second:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_tells_how_much_others_have_fetched_from_it() {
    let [first, _] = after_a_transfer().await;
    assert!(first.sent >= NBYTES, "{first:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_counts_the_tasks_that_have_finished_and_failed() {
    let cluster = Cluster::local(1).await.unwrap();
    for nbytes in [1, 2] {
        in_time(cluster.submit(zeros::task(nbytes)).result()).await.unwrap();
    }
    in_time(cluster.submit(fails::task()).result()).await.unwrap_err();
    let [worker] = in_time(cluster.vitals()).await.unwrap().try_into().unwrap();
    assert_eq!((worker.finished, worker.failed), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_without_a_free_thread_answers() {
    let cluster = Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(1) }).await.unwrap();
    let running = cluster.submit(meets_twice::task());
    meet().await;
    let told = in_time(cluster.vitals()).await;
    meet().await;
    in_time(running.result()).await.unwrap();
    assert_eq!(told.unwrap().len(), 1);
}
