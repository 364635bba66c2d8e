//! The client API beyond submit and gather: waiting, retrying, locating data, and detached outputs as arguments.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::StreamExt;
use starling::{
    Buffer, ClientError, Cluster, ConnectOptions, FailureCause, Future, FutureStatus, LocalOptions, MeshOptions, Node,
    NodeConfig, NodeRole, ScatterOptions, Scope, as_completed, mesh, task, wait,
};
use starling_integration_tests::processes::eventually;
use starling_integration_tests::tasks;

/// Returns the value once the file exists.
#[task]
fn gated(gate: PathBuf, value: i64) -> anyhow::Result<i64> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !gate.try_exists()? {
        anyhow::ensure!(Instant::now() < deadline, "the gate file {} was not created", gate.display());
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(value)
}

/// Writes `file` once `gate` exists.
#[task]
fn writes_once(gate: PathBuf, file: PathBuf) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !gate.try_exists()? {
        anyhow::ensure!(Instant::now() < deadline, "the gate file {} was not created", gate.display());
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(std::fs::write(file, "done")?)
}

/// Doubles a number.
#[task]
fn doubled(number: u64) -> u64 {
    2 * number
}

/// Adds up the lengths of the buffers.
#[task]
fn lengths(parts: &[Buffer]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// Uses the client's functions inside a task.
#[task]
async fn uses_the_client() -> anyhow::Result<i64> {
    let cluster = Cluster::current()?;
    let squares = cluster.map((0..10_i64).map(tasks::square::task));
    let mut sum = 0;
    let mut completed = as_completed(squares);
    while let Some(square) = completed.next().await {
        sum += square.result().await?;
    }
    let batches = cluster.map_batched((0..10_i64).map(tasks::square::task), 4);
    sum += cluster.gather(&batches).await?.into_iter().flatten().sum::<i64>();
    let failed = cluster.submit(tasks::fail::task(1_u64));
    anyhow::ensure!(wait([&failed]).first_failure().await.done.len() == 1, "it has not failed");
    anyhow::ensure!(cluster.gather_ok([&failed]).await.is_empty(), "it did not fail");
    let values = cluster.scatter_many([1_i64, 2, 3]).await?;
    sum += cluster.submit(tasks::total::task(values.clone())).result().await?;
    let stored_count: usize = cluster.has_what(Scope::Own).await?.values().map(Vec::len).sum();
    anyhow::ensure!(stored_count >= values.len(), "it holds {stored_count}");
    Ok(sum)
}

async fn cluster(workers: usize) -> Cluster {
    Cluster::local_with(LocalOptions { nthreads: 2, ..LocalOptions::new(workers) }).await.unwrap()
}

async fn with_timeout<T>(what: impl std::future::Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("the test timed out")
}

fn open_gate(gate: &Path) {
    std::fs::write(gate, "").unwrap();
}

fn stored_count(cluster: &Cluster) -> usize {
    cluster.nodes().iter().map(|node| node.store().len()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn as_completed_yields_in_completion_order_and_accepts_more_futures() {
    let dir = tempfile::tempdir().unwrap();
    let gates = [dir.path().join("0"), dir.path().join("1")];
    let cluster = cluster(1).await;
    let futures = [0, 1].map(|index| cluster.submit(gated::task(gates[index].clone(), index as i64)));
    let mut completed = as_completed(futures.clone());
    assert!(futures.iter().all(|future| future.status() == FutureStatus::Pending && !future.is_done()));
    open_gate(&gates[1]);
    assert_eq!(with_timeout(completed.next()).await.unwrap().task(), futures[1].task());
    let (added, failed) = (cluster.submit(tasks::add::task(1, 1)), cluster.submit(tasks::fail::task(7_u64)));
    completed.add(added.clone());
    assert_eq!(with_timeout(completed.next()).await.unwrap().task(), added.task());
    assert_eq!((completed.len(), completed.is_empty()), (1, false));
    open_gate(&gates[0]);
    assert_eq!(with_timeout(completed.next()).await.unwrap().result().await.unwrap(), 0);
    assert!(completed.next().await.is_none());
    completed.add(added.clone());
    let mut results = completed.with_results();
    assert_eq!(with_timeout(results.next()).await.unwrap().1.unwrap(), 2);
    assert!(with_timeout(failed.wait()).await.is_err());
    assert_eq!([added.status(), futures[0].status()], [FutureStatus::Finished; 2]);
    assert_eq!(failed.status(), FutureStatus::Error);
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_returns_on_all_first_completed_first_failure_or_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let gate = dir.path().join("gate");
    let cluster = cluster(1).await;
    let pending_future = cluster.submit(gated::task(gate.clone(), 1));
    let timed_out = wait([&pending_future]).timeout(Duration::ZERO).await;
    assert_eq!((timed_out.done.len(), timed_out.not_done.len(), timed_out.timed_out), (0, 1, true));
    let finished_future = cluster.submit(tasks::add::task(1, 1));
    let first = with_timeout(wait([&pending_future, &finished_future]).first_completed().into_future()).await;
    assert_eq!((first.done[0].task(), first.not_done[0].task()), (finished_future.task(), pending_future.task()));
    let failed = cluster.submit(tasks::sleep_then::task(60_000_u64, 1));
    failed.cancel();
    let first = with_timeout(wait([&pending_future, &finished_future, &failed]).first_failure().into_future()).await;
    assert_eq!((first.done.len(), first.not_done[0].task(), first.timed_out), (2, pending_future.task(), false));
    assert_eq!(failed.status(), FutureStatus::Cancelled);
    open_gate(&gate);
    let all = with_timeout(wait([&pending_future, &finished_future]).first_failure().into_future()).await;
    assert_eq!((all.done.len(), all.not_done.len()), (2, 0));
    assert_eq!(with_timeout(wait([&pending_future, &finished_future, &failed]).into_future()).await.done.len(), 3);
    assert!(wait(&Vec::<Future<i64>>::new()).await.done.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn gather_keeps_or_skips_failures_and_batches_large_results() {
    let cluster = cluster(3).await;
    // The results are too large for the completion message.
    let parts: Vec<Future<Buffer>> =
        cluster.map((0..300_u64).map(|number| tasks::bytes::task(20_000_u64, number as u8)));
    let with_duplicates = parts.iter().chain(&parts[..10]);
    let values = with_timeout(cluster.gather(with_duplicates)).await.unwrap();
    assert_eq!(values.len(), 310);
    assert!(values.iter().enumerate().all(|(index, bytes)| bytes.len() == 20_000 && bytes[0] == (index % 300) as u8));

    let mixed = [cluster.submit(tasks::fail::task(1_u64)), cluster.submit(doubled::task(4_u64))];
    let [failed, done] = &with_timeout(cluster.gather_all(&mixed)).await[..] else { panic!("expected two results") };
    assert!(matches!(failed, Err(ClientError::Failed(_))));
    assert_eq!(done, &Ok(8));
    assert_eq!(with_timeout(cluster.gather_ok(&mixed)).await, [8]);
    assert!(with_timeout(cluster.gather(&mixed)).await.is_err());
    assert_eq!(with_timeout(cluster.compute((0..5_u64).map(doubled::task))).await.unwrap(), [0, 2, 4, 6, 8]);
    let persisted = with_timeout(cluster.persist((0..5_u64).map(doubled::task))).await;
    assert_eq!(with_timeout(cluster.submit(doubled::task(&persisted[4])).result()).await.unwrap(), 16);
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_reruns_failed_tasks_and_their_dependencies_under_the_same_futures() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(2).await;
    let other = Cluster::local(1).await.unwrap();
    let first = cluster.submit(tasks::fail_at_first::task(dir.path().join("tries"), 2_u64));
    let second = cluster.submit(doubled::task(&first));
    assert!(with_timeout(second.result()).await.is_err());
    assert_eq!(other.retry([&second]).unwrap_err(), ClientError::ForeignFuture(second.task()));
    cluster.retry([&second]).unwrap();
    // The task fails a second time; the file counts its attempts.
    assert!(with_timeout(second.result()).await.is_err());
    assert_eq!(second.status(), FutureStatus::Error);
    cluster.retry([&second]).unwrap();
    assert_eq!(with_timeout(second.result()).await.unwrap(), 6);
    // The retry of `second` included its input, which now has its result, too.
    assert_eq!(with_timeout(first.result()).await.unwrap(), 3);
    // A retry changes neither finished tasks nor refused calls.
    let unsent = cluster.submit(doubled::task(1_u64).timeout(Duration::ZERO));
    cluster.retry([&second, &unsent]).unwrap();
    assert_eq!((second.status(), unsent.status()), (FutureStatus::Finished, FutureStatus::Error));
}

#[tokio::test(flavor = "multi_thread")]
async fn fire_and_forget_tasks_finish_and_are_released() {
    let dir = tempfile::tempdir().unwrap();
    let (gate, file, other) = (dir.path().join("gate"), dir.path().join("file"), dir.path().join("other"));
    let cluster = cluster(1).await;
    let fired = cluster.submit(writes_once::task(gate.clone(), file.clone()));
    let dropped = cluster.submit(writes_once::task(gate.clone(), other.clone()).priority(-1).workers(["nowhere"]));
    cluster.fire_and_forget(fired).unwrap();
    let failing = cluster.submit(tasks::fail::task(1_u64));
    cluster.fire_and_forget(failing).unwrap();
    drop(dropped);
    open_gate(&gate);
    eventually("the file", || file.exists()).await;
    eventually("an empty store", || stored_count(&cluster) == 0).await;
    assert!(!other.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn scatter_is_round_robin_targeted_or_broadcast() {
    let cluster = cluster(3).await;
    let holders = async |futures: &[Future<Buffer>]| -> Vec<BTreeSet<_>> {
        let locations = cluster.who_has(futures).await.unwrap();
        locations.into_iter().map(|(_, nodes, _)| nodes.into_iter().collect()).collect()
    };
    let value = |byte: u8| Buffer::from(vec![byte; 1_000]);
    let many = with_timeout(cluster.scatter_many((0..30).map(value))).await.unwrap();
    let placements = holders(&many).await;
    assert!(placements.iter().all(|nodes| nodes.len() == 1));
    for node in &cluster.nodes()[1..] {
        assert_eq!(placements.iter().filter(|nodes| nodes.contains(&node.id())).count(), 10);
    }
    assert_eq!(with_timeout(cluster.submit(lengths::task(many.clone())).result()).await.unwrap(), 30_000);
    assert_eq!(with_timeout(cluster.gather(&many)).await.unwrap()[29], value(29));

    let everywhere = with_timeout(cluster.scatter_with(value(1), ScatterOptions::new().broadcast())).await.unwrap();
    assert_eq!(holders(&[everywhere]).await[0].len(), 3);
    let two = with_timeout(cluster.scatter_with(value(1), ScatterOptions::new().copies(2))).await.unwrap();
    assert_eq!(holders(&[two]).await[0].len(), 2);
    let names = ScatterOptions::new().workers(["worker-0", "worker-2"]);
    let named = with_timeout(cluster.scatter_many_with((0..4).map(value), names.clone())).await.unwrap();
    let (zero, two) = (cluster.nodes()[1].id(), cluster.nodes()[3].id());
    let placements = holders(&named).await;
    assert!(
        placements.iter().all(|nodes| nodes.len() == 1)
            && placements.iter().flatten().all(|node| [zero, two].contains(node))
    );
    let both = with_timeout(cluster.scatter_with(value(1), names.broadcast())).await.unwrap();
    assert_eq!(holders(&[both]).await[0], [zero, two].into());
    let nowhere = cluster.scatter_with(value(1), ScatterOptions::new().workers(["nowhere"])).await;
    assert!(matches!(nowhere, Err(ClientError::NoSuchWorker { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn small_calls_are_batched_into_few_tasks_whose_results_are_arguments() {
    let cluster = cluster(2).await;
    let batches = cluster.map_batched((0..1_000_i64).map(tasks::square::task), 300);
    assert_eq!(batches.len(), 4);
    let lists = with_timeout(cluster.gather(&batches)).await.unwrap();
    assert!(lists.iter().flatten().copied().eq((0..1_000_i64).map(|x| x * x)));
    assert_eq!(
        with_timeout(cluster.submit(tasks::total::task(&batches[0])).result()).await.unwrap(),
        lists[0].iter().sum::<i64>()
    );
    // Calls take futures, and results may contain buffers.
    let one = cluster.submit(tasks::add::task(1, 0));
    let sums = cluster.map_batched((0..10_i64).map(|x| tasks::add::task(&one, x)), 5);
    assert_eq!(with_timeout(sums[1].result()).await.unwrap(), [6, 7, 8, 9, 10]);
    let buffers = cluster.map_batched((1..4_u8).map(|byte| tasks::bytes::task(u64::from(byte), byte)), 3);
    let buffers = with_timeout(buffers[0].result()).await.unwrap();
    assert_eq!(buffers, [vec![1], vec![2, 2], vec![3, 3, 3]].map(Buffer::from));
    let failed = cluster.map_batched((0..3_u64).map(tasks::fail::task), 2);
    let message = with_timeout(failed[0].result()).await.unwrap_err().to_string();
    assert!(message.contains("call 1 of 2, of ") && message.contains("record 0 is bad"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_locations_and_running_tasks_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let gate = dir.path().join("gate");
    let cluster = cluster(2).await;
    let parts = cluster.map((0..4_u8).map(|byte| tasks::bytes::task(1_000_u64, byte)));
    with_timeout(cluster.gather(&parts)).await.unwrap();
    let locations = cluster.has_what(Scope::Own).await.unwrap();
    assert_eq!((locations.len(), locations.values().map(Vec::len).sum::<usize>()), (2, 4));
    assert_eq!(locations, cluster.has_what(Scope::All).await.unwrap());
    let sizes = cluster.nbytes(Scope::Own).await.unwrap();
    assert!(sizes.len() == 1 && sizes[0].name.ends_with("tasks::bytes") && sizes[0].outputs == 4, "{sizes:?}");
    assert!(sizes[0].nbytes >= 4_000);
    assert!(cluster.ncores().values().eq(&[2, 2]));

    let running = cluster.submit(gated::task(gate.clone(), 1));
    eventually("a task that is processed", || {
        futures::executor::block_on(cluster.processing(Scope::Own)).unwrap().values().any(|tasks| !tasks.is_empty())
    })
    .await;
    let processing = cluster.processing(Scope::All).await.unwrap();
    let tasks: Vec<_> = processing.values().flatten().collect();
    assert!(tasks.len() == 1 && tasks[0].0 == running.task() && tasks[0].1.ends_with("gated"), "{tasks:?}");
    let info = cluster.scheduler_info().await.unwrap();
    assert_eq!(info.workers.iter().map(|worker| worker.processing).sum::<u64>(), 1);
    assert_eq!(info.workers.iter().map(|worker| worker.outputs).sum::<u64>(), 4);
    assert!(info.jobs.iter().any(|job| job.job == cluster.job() && job.memory == 4));
    open_gate(&gate);
    assert_eq!(with_timeout(running.result()).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_runs_once_on_every_worker_or_on_the_named_ones() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(3).await;
    let file = dir.path().join("runs");
    let everywhere = with_timeout(cluster.run(tasks::noted::task(file.clone(), 0_u64, 5_i64))).await.unwrap();
    assert!(everywhere.keys().copied().collect::<BTreeSet<_>>() == cluster.nodes()[1..].iter().map(Node::id).collect());
    assert!(everywhere.values().all(|result| result == &Ok(5)));
    assert_eq!(tasks::runs(&file).unwrap()[&5], 3);
    let one = with_timeout(cluster.run_on(tasks::fail::task(1_u64), ["worker-1"])).await.unwrap();
    assert!(one.len() == 1 && matches!(one[&cluster.nodes()[2].id()], Err(ClientError::Failed(_))));
    let nowhere = cluster.run_on(tasks::fail::task(1_u64), ["nowhere"]).await;
    assert!(matches!(nowhere, Err(ClientError::NoSuchWorker { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_releases_all_client_state_and_keeps_the_cluster_usable() {
    let dir = tempfile::tempdir().unwrap();
    let gate = dir.path().join("gate");
    let cluster = cluster(1).await;
    let done = cluster.map((0..4_u8).map(|byte| tasks::bytes::task(20_000_u64, byte)));
    with_timeout(cluster.gather(&done)).await.unwrap();
    let scattered = with_timeout(cluster.scatter(1_i64)).await.unwrap();
    let running = cluster.submit(gated::task(gate.clone(), 1));
    with_timeout(cluster.restart()).await.unwrap();
    assert!(done.iter().all(|future| future.status() == FutureStatus::Cancelled));
    let cancelled =
        |error: ClientError| matches!(error, ClientError::Failed(failure) if failure.cause == FailureCause::Cancelled);
    assert!(cancelled(with_timeout(running.result()).await.unwrap_err()));
    assert!(cancelled(with_timeout(cluster.submit(tasks::add::task(&scattered, 1)).result()).await.unwrap_err()));
    open_gate(&gate);
    eventually("an empty store", || stored_count(&cluster) == 0).await;
    cluster.retry([&running]).unwrap();
    assert_eq!(running.status(), FutureStatus::Cancelled);
    drop((done, scattered, running));
    assert_eq!(with_timeout(cluster.submit(tasks::add::task(2, 2)).result()).await.unwrap(), 4);
}

/// A scheduler and two workers, without a secret.
async fn start_insecure_nodes() -> Vec<Node> {
    let loopback = vec![mesh::parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
    let config = |role| NodeConfig { listen: loopback.clone(), nthreads: 1, ..NodeConfig::new(role) };
    let mut nodes =
        vec![Node::start_with(config(NodeRole::Scheduler), MeshOptions::default().insecure()).await.unwrap()];
    let join = nodes[0].listen_addrs();
    for _ in 0..2 {
        nodes.push(
            Node::start_with(
                NodeConfig { join: join.clone(), ..config(NodeRole::Worker) },
                MeshOptions::default().insecure(),
            )
            .await
            .unwrap(),
        );
    }
    nodes
}

async fn connect(nodes: &[Node]) -> Cluster {
    let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
    let cluster = Cluster::connect_any(&nodes[0].listen_addrs(), options).await.unwrap();
    cluster.wait_for_workers(nodes.len() - 1).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn client_state_is_released_when_the_last_handle_or_the_runtime_is_dropped() {
    let nodes = start_insecure_nodes().await;
    let observer = connect(&nodes).await;
    for is_dropped in [true, false] {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let addrs = nodes[0].listen_addrs();
        let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
        let departing = runtime.spawn(async move { Cluster::connect_any(&addrs, options).await });
        let departing = with_timeout(departing).await.unwrap().unwrap();
        let done = departing.map((0..4_u8).map(|byte| tasks::bytes::task(20_000_u64, byte)));
        with_timeout(departing.gather(&done)).await.unwrap();
        let queued = departing.map((0..1_000).map(|value| tasks::slow::task(50_u64, value)));
        let _ = with_timeout(queued[999].clone().into_future()).await.unwrap();
        let (job, node) = (departing.job(), departing.mesh().node());
        let mut handles = Some((departing, done, queued));
        if is_dropped {
            handles = None;
        }
        // The runtime ends as at the end of `main`.
        runtime.shutdown_background();
        // The client is not merely silent, which would give it a grace period. `detached.rs` compares the two cases.
        eventually("the end of the client", || nodes[0].mesh().has_ended(node)).await;
        with_timeout(async {
            while observer.jobs().await.unwrap().iter().any(|listed| listed.job == job) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
        // The next client waits neither for the queued tasks nor for memory.
        assert_eq!(with_timeout(observer.submit(tasks::add::task(1, 1)).result()).await.unwrap(), 2);
        eventually("empty stores", || nodes.iter().all(|node| node.store().is_empty())).await;
        drop(handles);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outputs_of_data_sets_and_detached_jobs_are_arguments_of_another_clients_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let gate = dir.path().join("gate");
    let nodes = start_insecure_nodes().await;
    let first = connect(&nodes).await;
    // A published output is copied into another job on its holder, so the gated task must not occupy that worker.
    let worker = |index: usize| [nodes[index].mesh().node().hex()];
    let parts = first.map((0..4_u8).map(|byte| tasks::bytes::task(20_000_u64, byte).workers(worker(1))));
    with_timeout(first.publish("parts", &parts)).await.unwrap();
    let job = with_timeout(first.submit_detached(gated::task(gate.clone(), 7).workers(worker(2)))).await.unwrap().job();
    first.shutdown().await;

    let second = connect(&nodes).await;
    let set: Vec<Future<Buffer>> = second.data_set("parts").await.unwrap();
    let total = second.submit(lengths::task(set.clone()));
    assert_eq!(with_timeout(total.result()).await.unwrap(), 80_000);
    let pair = second.submit(tasks::sum_bytes::task(&set[1], &set[3]));
    assert_eq!(with_timeout(pair.result()).await.unwrap(), 80_000);
    assert_eq!(with_timeout(second.gather(&set)).await.unwrap()[2], Buffer::from(vec![2; 20_000]));
    // The detached job has not finished, and its waiting dependents occupy no slot.
    let detached: Vec<Future<i64>> = second.detached(job).await.unwrap();
    let sums = second.map((0..3).map(|x| tasks::add::task(&detached[0], x)));
    open_gate(&gate);
    assert_eq!(with_timeout(second.gather(&sums)).await.unwrap(), [7, 8, 9]);

    // Another client's futures and released results are both rejected as arguments.
    let third = connect(&nodes).await;
    let foreign = third.submit(tasks::add::task(&detached[0], 1));
    assert_eq!(with_timeout(foreign.result()).await.unwrap_err(), ClientError::ForeignFuture(detached[0].task()));
    let unpublished: Vec<Future<Buffer>> = third.data_set("parts").await.unwrap();
    with_timeout(second.unpublish("parts")).await.unwrap();
    let message = with_timeout(third.submit(lengths::task(unpublished)).result()).await.unwrap_err().to_string();
    assert!(message.contains("cannot be fetched"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_api_works_inside_a_task() {
    let cluster = cluster(2).await;
    let sum = cluster.submit(uses_the_client::task());
    assert_eq!(with_timeout(sum.result()).await.unwrap(), 2 * 285 + 6);
}
