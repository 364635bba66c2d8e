//! Tests of locks, queues and other coordination primitives: between clients, in tasks, after a holder dies, and after
//! a failover.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]
#![allow(clippy::print_stdout, reason = "a holder process tells the test so")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::StreamExt;
use serde_json::json;
use starling_actors::coordination::{CoordinationError, Passed, Refused};
use starling_actors::{Cluster, ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole};
use starling_runtime::executor::block_on;
use starling_runtime::mesh::{Multiaddr, parse_addr};

/// The time after which a test fails.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

type Failed = Box<dyn std::error::Error + Send + Sync>;

/// Takes a value that another task puts into the queue, which needs the same slot.
#[starling_macros::task(crate = starling_runtime)]
fn take(queue: &str) -> Result<u64, Failed> {
    Ok(block_on(Cluster::current()?.queue::<u64>(queue, 0).get())?)
}

#[starling_macros::task(crate = starling_runtime)]
async fn give(queue: String, value: u64) -> Result<(), Failed> {
    Ok(Cluster::current()?.queue(queue, 0).put(&value).await?)
}

/// Increments a variable, which is correct only under the lock.
#[starling_macros::task(crate = starling_runtime)]
fn count_up(lock: &str, times: u64) -> Result<u64, Failed> {
    let cluster = Cluster::current()?;
    let (lock, count) = (cluster.lock(lock), cluster.variable::<u64>("count"));
    let mut token = 0;
    for _ in 0..times {
        token = block_on(async {
            let guard = lock.acquire().await?;
            let before = count.try_get().await?.unwrap_or(0);
            count.set(&(before + 1)).await?;
            assert!(guard.is_held() && guard.token() > token);
            let token = guard.token();
            guard.release().await?;
            Ok::<u64, CoordinationError>(token)
        })?;
    }
    Ok(token)
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.expect("the operation timed out")
}

/// Waits until `find` returns a value.
async fn eventually<T, F: Future<Output = Option<T>>>(mut find: impl FnMut() -> F) -> T {
    with_timeout(async {
        loop {
            if let Some(found) = find().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
}

async fn node(role: NodeRole, name: &str, join: &[Multiaddr]) -> Node {
    let config = NodeConfig {
        name: name.to_owned(),
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
        join: join.to_vec(),
        nthreads: 1,
        ..NodeConfig::new(role)
    };
    with_timeout(Node::start_with(config, MeshOptions::default().insecure())).await.unwrap()
}

async fn connect(addrs: &[Multiaddr]) -> Cluster {
    let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
    with_timeout(Cluster::connect_any(addrs, options)).await.unwrap()
}

/// Three nodes that may lead, once each has a vote. The leader comes first.
async fn three_voters() -> Vec<Node> {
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

#[tokio::test(flavor = "multi_thread")]
async fn two_clients_share_locks_semaphores_and_events() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let [a, b] = [connect(&scheduler.listen_addrs()).await, connect(&scheduler.listen_addrs()).await];

    let acquired = with_timeout(a.lock("l").acquire()).await.unwrap();
    assert!(acquired.is_held() && with_timeout(b.lock("l").is_locked()).await.unwrap());
    assert!(with_timeout(b.lock("l").try_acquire()).await.unwrap().is_none());
    assert!(with_timeout(b.lock("l").acquire_timeout(Duration::from_millis(100))).await.unwrap().is_none());
    let waiting = tokio::spawn({
        let lock = b.lock("l");
        async move { lock.acquire().await }
    });
    let token = acquired.token();
    // Dropping the guard releases the lock.
    drop(acquired);
    let next = with_timeout(waiting).await.unwrap().unwrap();
    assert!(next.token() > token);
    assert!(with_timeout(next.release()).await.unwrap());
    // A cancelled wait does not block others.
    let acquired = with_timeout(a.lock("l").acquire()).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(50), b.lock("l").acquire()).await.is_err());
    with_timeout(acquired.release()).await.unwrap();
    drop(with_timeout(a.lock("l").acquire()).await.unwrap());

    let semaphore = b.semaphore("s", 3);
    let mut acquired = Vec::new();
    for _ in 0..3 {
        acquired.push(with_timeout(a.semaphore("s", 3).acquire()).await.unwrap());
    }
    assert_eq!(with_timeout(semaphore.held()).await.unwrap(), 3);
    assert!(with_timeout(semaphore.try_acquire()).await.unwrap().is_none());
    let mismatch = with_timeout(b.semaphore("s", 2).acquire()).await.unwrap_err();
    assert!(matches!(mismatch, CoordinationError::Refused(Refused::LimitDiffers { limit: 3 })), "{mismatch}");
    acquired.pop();
    drop(with_timeout(semaphore.acquire()).await.unwrap());

    let waiting = tokio::spawn({
        let event = b.event("e");
        async move { event.wait().await }
    });
    assert!(!with_timeout(a.event("e").wait_timeout(Duration::from_millis(50))).await.unwrap());
    with_timeout(a.event("e").set()).await.unwrap();
    with_timeout(waiting).await.unwrap().unwrap();
    assert!(with_timeout(b.event("e").is_set()).await.unwrap());
    with_timeout(b.event("e").clear()).await.unwrap();
    assert!(!with_timeout(a.event("e").is_set()).await.unwrap());

    // A client that leaves releases everything immediately, long before its leases expire.
    let guard = with_timeout(a.lock("left").acquire()).await.unwrap();
    let closed = tokio::spawn(async move {
        guard.lost().await;
        assert!(!guard.is_held());
        guard.release().await
    });
    drop(acquired);
    with_timeout(a.shutdown()).await;
    with_timeout(b.lock("left").acquire()).await.unwrap();
    let error = with_timeout(closed).await.unwrap().unwrap_err();
    assert!(matches!(&error, CoordinationError::LockLost(name) if name == "left"), "{error}");
    with_timeout(b.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_clients_share_queues_variables_barriers_metadata_and_topics() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let [a, b] = [connect(&scheduler.listen_addrs()).await, connect(&scheduler.listen_addrs()).await];

    let [producer, consumer] = [a.queue::<(u64, String)>("q", 2), b.queue("q", 2)];
    for number in 0..2 {
        with_timeout(producer.put(&(number, "x".to_owned()))).await.unwrap();
    }
    assert!(!with_timeout(producer.try_put(&(2, "y".to_owned()))).await.unwrap());
    let waiting = tokio::spawn(async move { producer.put(&(2, "y".to_owned())).await });
    assert_eq!(with_timeout(consumer.get()).await.unwrap(), (0, "x".to_owned()));
    with_timeout(waiting).await.unwrap().unwrap();
    assert_eq!(with_timeout(consumer.len()).await.unwrap(), 2);
    assert_eq!(with_timeout(consumer.try_get()).await.unwrap().map(|(number, _)| number), Some(1));
    assert_eq!(with_timeout(consumer.clear()).await.unwrap(), 1);
    assert_eq!(with_timeout(consumer.get_timeout(Duration::from_millis(50))).await.unwrap(), None);
    let large = a.queue::<Vec<u8>>("large", 0);
    with_timeout(large.put(&vec![7; 1_000_000])).await.unwrap();
    assert_eq!(with_timeout(b.queue::<Vec<u8>>("large", 0).get()).await.unwrap().len(), 1_000_000);
    let refused = with_timeout(large.put(&vec![7; 1_100_000])).await.unwrap_err();
    assert!(matches!(refused, CoordinationError::Refused(Refused::TooLarge { .. })), "{refused}");

    let waiting = tokio::spawn({
        let variable = b.variable::<f64>("v");
        async move { variable.get().await }
    });
    with_timeout(a.variable("v").set(&1.5)).await.unwrap();
    assert_eq!(with_timeout(waiting).await.unwrap().unwrap(), 1.5);
    assert!(with_timeout(b.variable::<f64>("v").delete()).await.unwrap());
    assert_eq!(with_timeout(a.variable::<f64>("v").try_get()).await.unwrap(), None);

    let other = tokio::spawn({
        let barrier = b.barrier("b", 2);
        async move { barrier.wait().await }
    });
    let first_passed: Passed = with_timeout(a.barrier("b", 2).wait()).await.unwrap();
    let second_passed = with_timeout(other).await.unwrap().unwrap();
    assert_eq!(
        (first_passed.generation, BTreeSet::from([first_passed.index, second_passed.index])),
        (second_passed.generation, [0, 1].into())
    );
    assert_eq!(with_timeout(a.barrier("b", 2).wait_timeout(Duration::from_millis(50))).await.unwrap(), None);

    let [metadata_a, metadata_b] = [a.metadata(), b.metadata()];
    with_timeout(metadata_a.set("run", &json!({"rate": 0.5, "files": ["a", "b"], "by": {"name": "x"}}))).await.unwrap();
    with_timeout(metadata_a.set(["run", "by", "host.name"], "h")).await.unwrap();
    assert_eq!(with_timeout(metadata_b.get::<f64>("run.rate")).await.unwrap(), Some(0.5));
    let by = with_timeout(metadata_b.get::<serde_json::Value>("run.by")).await.unwrap();
    assert_eq!(by, Some(json!({"name": "x", "host.name": "h"})));
    assert!(with_timeout(metadata_b.delete("run.by")).await.unwrap());
    let all = with_timeout(metadata_a.get::<serde_json::Value>("")).await.unwrap();
    assert_eq!(all, Some(json!({"run": {"rate": 0.5, "files": ["a", "b"]}})));
    let type_error = with_timeout(metadata_a.get::<u64>("run.files")).await.unwrap_err();
    assert!(matches!(type_error, CoordinationError::Json(_)), "{type_error}");
    assert_eq!(with_timeout(metadata_a.get::<u64>("gone")).await.unwrap(), None);

    with_timeout(a.log_event("steps", &"before")).await.unwrap();
    let mut stream = Box::pin(with_timeout(b.subscribe("steps")).await.unwrap().into_stream());
    let from_start = with_timeout(b.subscribe_after("steps", 0)).await.unwrap();
    for number in 1..=300 {
        with_timeout(a.log_event("steps", &json!({"n": number}))).await.unwrap();
    }
    for number in 1..=300 {
        let event = with_timeout(stream.next()).await.unwrap().unwrap();
        assert_eq!((event.number, &event.value), (number + 1, &json!({"n": number})));
    }
    let mut from_start = from_start;
    assert_eq!(with_timeout(from_start.next()).await.unwrap().value, "before");
    let events = with_timeout(b.events("steps")).await.unwrap();
    assert_eq!((events.len(), events[300].number), (301, 301));
    assert_eq!(with_timeout(b.topics()).await.unwrap(), ["steps"]);
    assert!(with_timeout(b.events("none")).await.unwrap().is_empty());
    with_timeout(a.shutdown()).await;
    with_timeout(b.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_waits_for_another_releases_its_slot() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    // The worker has one slot.
    let _worker = node(NodeRole::Worker, "worker", &scheduler.listen_addrs()).await;
    let cluster = connect(&scheduler.listen_addrs()).await;
    let taken = cluster.submit(take::task("between".to_owned()));
    let given = cluster.submit(give::task("between".to_owned(), 7));
    assert_eq!(with_timeout(taken.result()).await.unwrap(), 7);
    with_timeout(given.result()).await.unwrap();

    let counting = cluster.map((0..4).map(|_| count_up::task("counting".to_owned(), 5)));
    let tokens = with_timeout(cluster.gather(&counting)).await.unwrap();
    assert_eq!(BTreeSet::from_iter(tokens).len(), 4);
    assert_eq!(with_timeout(cluster.variable::<u64>("count").get()).await.unwrap(), 20);
    with_timeout(cluster.shutdown()).await;
}

/// The environment variable with the cluster's address, for the process that holds the lock.
const HOLDER_JOINS: &str = "STARLING_TEST_HOLDER_JOINS";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "another test runs this in a process of its own, and kills it"]
async fn holder_that_is_killed() {
    let addr = std::env::var(HOLDER_JOINS).unwrap();
    let cluster = connect(&[parse_addr(&addr).unwrap()]).await;
    let guard = cluster.lock("l").lease(Duration::from_secs(2)).acquire().await.unwrap();
    println!("\nholds {}", guard.token());
    guard.lost().await;
    panic!("a live holder lost its lease");
}

/// A process that is killed when this value is dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_whose_holder_is_killed_goes_to_the_next_with_a_greater_token() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let cluster = connect(&scheduler.listen_addrs()).await;
    let mut holder = KillOnDrop(
        Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "holder_that_is_killed", "--ignored", "--nocapture"])
            .env(HOLDER_JOINS, scheduler.listen_addrs()[0].to_string())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let lines = BufReader::new(holder.0.stdout.take().unwrap()).lines();
    let token_reader = tokio::task::spawn_blocking(move || {
        lines.map_while(Result::ok).find_map(|line| line.strip_prefix("holds ")?.parse::<u64>().ok())
    });
    let token = with_timeout(token_reader).await.unwrap().expect("the holder prints its token");
    assert!(with_timeout(cluster.lock("l").try_acquire()).await.unwrap().is_none());
    holder.0.kill().unwrap();
    let next = with_timeout(cluster.lock("l").acquire()).await.unwrap();
    assert!(next.token() > token);
    with_timeout(cluster.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordination_state_survives_a_failover() {
    let mut nodes = three_voters().await;
    let [a, b] = [connect(&nodes[1].listen_addrs()).await, connect(&nodes[2].listen_addrs()).await];
    let guard = with_timeout(a.lock("l").acquire()).await.unwrap();
    let lease = with_timeout(a.semaphore("s", 1).acquire()).await.unwrap();
    let queue = a.queue::<u64>("q", 3);
    for number in 0..3 {
        with_timeout(queue.put(&number)).await.unwrap();
    }
    with_timeout(a.variable("v").set(&"kept".to_owned())).await.unwrap();
    with_timeout(a.event("e").set()).await.unwrap();
    with_timeout(a.metadata().set("x.y", &1)).await.unwrap();
    with_timeout(a.log_event("t", &1)).await.unwrap();
    let mut events = with_timeout(b.subscribe("t")).await.unwrap();
    // These calls wait while the scheduler changes.
    let next_holder = tokio::spawn({
        let lock = b.lock("l");
        async move { lock.acquire().await }
    });
    let full = tokio::spawn({
        let queue = queue.clone();
        async move { queue.put(&3).await }
    });
    let next_event = tokio::spawn(async move { events.next().await });
    let at_barrier = tokio::spawn({
        let barrier = b.barrier("b", 2);
        async move { barrier.wait().await }
    });

    with_timeout(nodes.remove(0).shutdown()).await;
    assert_eq!(with_timeout(b.variable::<String>("v").get()).await.unwrap(), "kept");
    assert!(with_timeout(b.event("e").is_set()).await.unwrap());
    assert_eq!(with_timeout(b.metadata().get::<u64>("x.y")).await.unwrap(), Some(1));
    assert_eq!(with_timeout(b.semaphore("s", 1).held()).await.unwrap(), 1);
    assert!(guard.is_held() && lease.is_held() && !next_holder.is_finished() && !full.is_finished());
    let token = guard.token();
    assert!(with_timeout(guard.release()).await.unwrap());
    assert!(with_timeout(next_holder).await.unwrap().unwrap().token() > token);
    for number in 0..4 {
        assert_eq!(with_timeout(b.queue::<u64>("q", 3).get()).await.unwrap(), number);
    }
    with_timeout(full).await.unwrap().unwrap();
    assert_eq!(with_timeout(a.log_event("t", &2)).await.unwrap(), 2);
    assert_eq!(with_timeout(next_event).await.unwrap().unwrap().value, 2);
    with_timeout(a.barrier("b", 2).wait()).await.unwrap();
    with_timeout(at_barrier).await.unwrap().unwrap();
    assert!(with_timeout(lease.release()).await.unwrap());
    with_timeout(a.shutdown()).await;
    with_timeout(b.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_put_during_a_failover_are_received_exactly_once() {
    const VALUES: u64 = 60;
    let mut nodes = three_voters().await;
    let [a, b] = [connect(&nodes[1].listen_addrs()).await, connect(&nodes[2].listen_addrs()).await];
    let puts: Vec<_> = (0..VALUES)
        .map(|number| {
            let queue = a.queue::<u64>("q", 0);
            // The values are put at different times, so that the loss hits some of them at each step.
            let delay = Duration::from_millis(number);
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                queue.put(&number).await
            })
        })
        .collect();
    let gets: Vec<_> = (0..VALUES)
        .map(|_| {
            let queue = b.queue::<u64>("q", 0);
            tokio::spawn(async move { queue.get().await })
        })
        .collect();
    with_timeout(nodes.remove(0).shutdown()).await;
    for put in puts {
        with_timeout(put).await.unwrap().unwrap();
    }
    let mut received = BTreeSet::new();
    for value in gets {
        assert!(received.insert(with_timeout(value).await.unwrap().unwrap()), "a value was received twice");
    }
    assert_eq!(received, (0..VALUES).collect());
    assert!(with_timeout(b.queue::<u64>("q", 0).is_empty()).await.unwrap());
    with_timeout(a.shutdown()).await;
    with_timeout(b.shutdown()).await;
}
