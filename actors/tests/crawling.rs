//! Tests of a crawler: tasks that submit fire-and-forget tasks, a shared set of visited pages, and a client that waits
//! for all the tasks.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use starling_actors::coordination::{CoordinationError, Refused};
use starling_actors::{Cluster, ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole};
use starling_runtime::executor::block_on;
use starling_runtime::mesh::parse_addr;
use starling_runtime::task::ClientError;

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

/// Submits a chain of `depth` further tasks, of which the last fails.
#[starling_macros::task(crate = starling_runtime)]
fn descend(depth: u32) -> Result<(), Failed> {
    let below = depth.checked_sub(1).ok_or("the page is broken")?;
    let cluster = Cluster::current()?;
    Ok(cluster.fire_and_forget(cluster.submit(descend::task(below)))?)
}

static IS_GATE_OPEN: AtomicBool = AtomicBool::new(false);

#[starling_macros::task(crate = starling_runtime)]
fn wait_at_gate() {
    while !IS_GATE_OPEN.load(Ordering::SeqCst) {
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[starling_macros::task(crate = starling_runtime)]
async fn send_to_gate() -> Result<(), Failed> {
    let cluster = Cluster::current()?;
    let waiting = cluster.submit(wait_at_gate::task().workers(["leader"]));
    cluster.fire_and_forget(waiting)?;
    // After a round trip the scheduler knows that the task is fire-and-forget.
    cluster.jobs().await?;
    Ok(())
}

async fn start_node(role: NodeRole, name: &str, join: Option<&Node>) -> Node {
    let config = NodeConfig {
        name: name.to_owned(),
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
        join: join.map(Node::listen_addrs).unwrap_or_default(),
        nthreads: 2,
        ..NodeConfig::new(role)
    };
    with_timeout(Node::start_with(config, MeshOptions::default().insecure())).await.unwrap()
}

async fn connect(node: &Node) -> Cluster {
    let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
    with_timeout(Cluster::connect_any(&node.listen_addrs(), options)).await.unwrap()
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
async fn a_failed_task_is_reported_once_and_only_to_the_client_whose_work_it_is() {
    let node = start_node(NodeRole::Auto, "leader", None).await;
    let (crawler, other) = (connect(&node).await, connect(&node).await);
    for depth in [0_u32, 3] {
        crawler.fire_and_forget(crawler.submit(descend::task(depth))).unwrap();
        with_timeout(other.wait_for_nested()).await.unwrap();
        let error = with_timeout(crawler.wait_for_nested()).await.unwrap_err();
        assert!(matches!(error, ClientError::Failed(_)) && error.to_string().contains("the page is broken"), "{error}");
        with_timeout(crawler.wait_for_nested()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_includes_the_tasks_that_a_departed_node_has_submitted() {
    let leader = start_node(NodeRole::Auto, "leader", None).await;
    let worker = start_node(NodeRole::Worker, "departing", Some(&leader)).await;
    let cluster = connect(&leader).await;
    with_timeout(cluster.submit(send_to_gate::task().workers(["departing"])).result()).await.unwrap();
    with_timeout(worker.shutdown()).await;
    // A later client has never seen that worker, so it does not wait for its return.
    let later = connect(&leader).await;
    with_timeout(later.wait_for_workers(1)).await.unwrap();
    let early = tokio::time::timeout(Duration::from_secs(1), later.wait_for_nested()).await;
    IS_GATE_OPEN.store(true, Ordering::SeqCst);
    assert!(early.is_err(), "{early:?}");
    with_timeout(later.wait_for_nested()).await.unwrap();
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
