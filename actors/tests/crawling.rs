//! Tests of a crawler: tasks that submit fire-and-forget tasks, a shared set of visited pages, and a client that waits
//! for all the tasks.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use starling_actors::Cluster;
use starling_actors::coordination::{CoordinationError, Refused};
use starling_runtime::executor::block_on;

/// The time after which a test fails.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of pages. Each links to others.
const PAGES: u64 = 60;

type Failed = Box<dyn std::error::Error + Send + Sync>;

#[starling_macros::task(crate = starling_runtime)]
async fn visit(page: u64) -> Result<(), Failed> {
    let cluster = Cluster::current()?;
    cluster.queue("visited", 0).put(&page).await?;
    let found = cluster.shared_set::<u64>("found");
    for link in [page * 2, page * 2 + 1, page + 1] {
        if link <= PAGES && found.insert(&link).await? {
            cluster.fire_and_forget(cluster.submit(visit::task(link)))?;
        }
    }
    Ok(())
}

#[starling_macros::task(crate = starling_runtime)]
fn waits_for_itself() -> Result<(), Failed> {
    Ok(block_on(Cluster::current()?.wait_for_nested())?)
}

async fn with_timeout<T>(operation: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, operation).await.expect("the operation timed out")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_waits_for_all_subtasks_and_each_page_is_visited_once() {
    let cluster = Cluster::local(2).await.unwrap();
    let found = cluster.shared_set::<u64>("found");
    assert!(with_timeout(found.insert(&1)).await.unwrap());
    with_timeout(cluster.submit(visit::task(1)).wait()).await.unwrap();
    with_timeout(cluster.wait_for_nested()).await.unwrap();
    let all: BTreeSet<u64> = (1..=PAGES).collect();
    assert_eq!(with_timeout(found.values()).await.unwrap().into_iter().collect::<BTreeSet<_>>(), all);
    let visited = cluster.queue::<u64>("visited", 0);
    assert_eq!(with_timeout(visited.len()).await.unwrap(), PAGES);

    let error = with_timeout(cluster.submit(waits_for_itself::task()).result()).await.unwrap_err();
    assert!(error.to_string().contains("it would wait for itself"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_concurrent_insert_reports_a_new_value() {
    let cluster = Cluster::local(1).await.unwrap();
    let set = cluster.shared_set::<String>("names.of \"all\"");
    let [short, long] = ["a.b".to_owned(), "ü€".repeat(1_000)];
    for value in [&short, &long] {
        let results = with_timeout(join_all((0..10).map(|_| set.insert(value)))).await;
        assert_eq!(results.into_iter().filter(|results| *results.as_ref().unwrap()).count(), 1);
        assert!(set.contains(value).await.unwrap());
    }
    assert_eq!(set.values().await.unwrap(), [short.clone(), long.clone()]);
    assert!(set.remove(&short).await.unwrap() && !set.remove(&short).await.unwrap());
    assert!(!set.contains(&short).await.unwrap() && set.insert(&short).await.unwrap());
    assert_eq!(set.len().await.unwrap(), 2);
    assert!(set.clear().await.unwrap() && set.is_empty().await.unwrap());

    let error = set.insert(&"x".repeat(10_000)).await.unwrap_err();
    assert!(matches!(error, CoordinationError::Refused(Refused::TooLarge { nbytes: 10_002, .. })), "{error}");
}
