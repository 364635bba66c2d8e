//! Nested tasks: tasks that submit tasks.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use starling::inspect::{Amount, Resources, Why};
use starling::{ClientError, Cluster, ClusterError, FailureCause, LocalOptions, block_on, task};
use starling_integration_tests::tasks;

/// Creates a file, waits for another file, and then waits for a nested task.
#[task]
fn waits_inside(begun: PathBuf, gate: PathBuf) -> anyhow::Result<i64> {
    std::fs::write(begun, "")?;
    let deadline = Instant::now() + Duration::from_secs(60);
    while !gate.try_exists()? {
        anyhow::ensure!(Instant::now() < deadline, "the gate file {} was not created", gate.display());
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(block_on(Cluster::current()?.submit(tasks::add::task(1, 2)).result())?)
}

/// Starts a cluster whose workers have one thread each.
async fn cluster(workers: usize) -> Cluster {
    Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(workers) }).await.unwrap()
}

/// Fails a test that would hang forever, for example because a waiting task keeps its slot.
async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("the test timed out")
}

fn cause_of(error: ClientError) -> FailureCause {
    match error {
        ClientError::Failed(failure) => failure.cause,
        other => panic!("unexpected error: {other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recursion_deeper_than_the_thread_count_finishes_because_waiting_tasks_release_their_slots() {
    let cluster = cluster(1).await;
    assert_eq!(with_timeout(cluster.submit(tasks::fibonacci::task(10_u64)).result()).await.unwrap(), 55);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recursion_on_several_workers() {
    let cluster = cluster(3).await;
    let numbers = cluster.map((0..10_u64).map(tasks::fibonacci::task));
    assert_eq!(with_timeout(cluster.gather(&numbers)).await.unwrap(), [0, 1, 1, 2, 3, 5, 8, 13, 21, 34]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_async_task_submits_and_awaits() {
    let cluster = cluster(1).await;
    let sums = cluster.map([10, 100].map(tasks::sum_of_squares::task));
    assert_eq!(with_timeout(cluster.gather(&sums)).await.unwrap(), [285, 328_350]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_failure_is_the_parents_error_with_its_sources() {
    let cluster = cluster(1).await;
    let failed = with_timeout(cluster.submit(tasks::submits_a_failure::task(17_u64)).result()).await;
    let FailureCause::Error { message, .. } = cause_of(failed.unwrap_err()) else { panic!("unexpected cause") };
    assert!(message.starts_with("task starling_integration_tests::tasks::fail ("), "{message}");
    assert!(message.ends_with("failed: record 17 is bad: the disk said no"), "{message}");
    // The node's client and mesh still work.
    assert_eq!(with_timeout(cluster.submit(tasks::fibonacci::task(5_u64)).result()).await.unwrap(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_come_from_local_and_remote_stores() {
    let cluster = cluster(2).await;
    let sums = cluster.map((1..=4_u64).map(|n| tasks::sums_large::task(n * 100_000)));
    let expected: Vec<u64> = (1..=4).map(|n| n * 100_000 * (1 + 3)).collect();
    assert_eq!(with_timeout(cluster.gather(&sums)).await.unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_tasks_run_before_queued_siblings_of_their_parent() {
    let cluster = cluster(1).await;
    let parent = cluster.submit(tasks::sum_of_squares::task(20).priority(3));
    // Together these take longer than the test waits.
    let siblings = cluster.map((0..5_000).map(|value| tasks::slow::task(20_u64, value).priority(3)));
    assert_eq!(with_timeout(parent.result()).await.unwrap(), 2470);
    let last = cluster.explain(&siblings[4_999]).await.unwrap();
    assert!(!matches!(last.why, Why::Memory { .. }), "the siblings ran before the nested tasks: {last}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_that_need_a_resource_run_in_turn_and_also_release_their_slots() {
    let resources = Resources::from([("gpu".to_owned(), Amount::whole(1))]);
    let options = LocalOptions { nthreads: 2, resources, ..LocalOptions::new(1) };
    let cluster = Cluster::local_with(options).await.unwrap();
    let numbers = cluster.map((5..8_u64).map(|n| tasks::fibonacci::task(n).resource("gpu", 1.0)));
    assert_eq!(with_timeout(cluster.gather(&numbers)).await.unwrap(), [5, 8, 13]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_waiting_task_releases_its_resource_even_if_the_scheduler_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let (started_file, gate) = (dir.path().join("begun"), dir.path().join("gate"));
    let resources = Resources::from([("gpu".to_owned(), Amount::whole(1))]);
    let options = LocalOptions { nthreads: 2, resources, tasks_max: 2, ..LocalOptions::new(1) };
    let cluster = Cluster::local_with(options).await.unwrap();
    let first = cluster.submit(waits_inside::task(started_file.clone(), gate.clone()).resource("gpu", 1.0));
    let second = cluster.submit(tasks::add::task(3, 4).resource("gpu", 1.0));
    with_timeout(async {
        while !started_file.exists() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    first.cancel();
    assert_eq!(cause_of(with_timeout(first.result()).await.unwrap_err()), FailureCause::Cancelled);
    std::fs::write(gate, "").unwrap();
    assert_eq!(with_timeout(second.result()).await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn outside_of_a_task_there_is_no_current_cluster() {
    let Err(error) = Cluster::current() else { panic!("a cluster") };
    assert!(matches!(error, ClusterError::NotInTask));
    assert!(error.to_string().contains("inside a task"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_nested_tasks_are_released_when_their_parent_returns() {
    let cluster = cluster(1).await;
    with_timeout(cluster.submit(tasks::forgets_what_it_submits::task(50_i64)).result()).await.unwrap();
    assert_eq!(with_timeout(cluster.submit(tasks::add::task(1, 1)).result()).await.unwrap(), 2);
}
