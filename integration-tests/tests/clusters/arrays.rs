//! Arrays on clusters that lose processes or have little memory, and arrays inside tasks.

use std::ffi::OsStr;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling::ndarray::{Array2, ArrayD};
use starling::prelude::{All, Array, Blocks, s};
use starling::{Cluster, LocalOptions, MemoryConfig, block_on, task};
use starling_integration_tests::processes::{AutoCluster, ChildProcess, ProcessCluster, TEST_TIMEOUT};
use tempfile::TempDir;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");
const MIB: u64 = 1 << 20;

/// The number of rows and columns of the matrices on clusters of processes.
const SIDE: usize = 512;

/// A matrix in blocks of 32 full rows. Each element equals its row-major index.
fn index_matrix(cluster: &Cluster, side: usize) -> Array<i64> {
    let indices = Array::arange(cluster, 0, side as i64, 1, Blocks::Auto);
    (indices.expand_dims(-1) * side as i64 + &indices).rechunk([32, 0])
}

/// The elements of [`index_matrix`].
fn expected() -> ArrayD<i64> {
    Array2::from_shape_fn((SIDE, SIDE), |(row, column)| (row * SIDE + column) as i64).into_dyn()
}

/// Persists an array on the workers, and waits for it.
async fn persist_and_wait(array: &Array<i64>) -> Array<i64> {
    let array = array.persist().await.unwrap();
    tokio::time::timeout(TEST_TIMEOUT, array.wait().unwrap()).await.unwrap();
    array
}

async fn compute_array(array: &Array<i64>) -> ArrayD<i64> {
    tokio::time::timeout(TEST_TIMEOUT, array.compute()).await.unwrap().unwrap()
}

fn signal(process: &ChildProcess, signal: Signal) {
    kill(Pid::from_raw(process.id() as i32), signal).unwrap();
}

/// Adds two workers to a cluster of one, and starts a rechunk from rows to columns. Every column needs rows held only
/// by the first worker, which is suspended, so the tasks are submitted but no column can finish.
async fn start_blocked_rechunk(processes: &mut ProcessCluster, cluster: &Cluster) -> Array<i64> {
    let x = index_matrix(cluster, SIDE);
    let top = persist_and_wait(&x.slice(s![..SIDE / 2, ..])).await;
    processes.start_worker(&[]).unwrap();
    processes.start_worker(&[]).unwrap();
    cluster.wait_for_workers(3).await.unwrap();
    let bottom = persist_and_wait(&x.slice(s![SIDE / 2.., ..])).await;
    signal(&processes.workers[0], Signal::SIGSTOP);
    let columns = top.concat([&bottom], 0).rechunk([0, 32]).persist().await.unwrap();
    let blocks = columns.to_futures().await.unwrap();
    cluster.explain(blocks.last().unwrap()).await.unwrap();
    columns
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rechunk_survives_a_killed_worker() {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    let cluster = processes.connect().await.unwrap();
    let columns = start_blocked_rechunk(&mut processes, &cluster).await;
    processes.workers[0].kill().unwrap();
    assert_eq!(compute_array(&columns).await, expected());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rechunk_resumes_after_a_scheduler_restart() {
    let directory = TempDir::new().unwrap();
    let args = [OsStr::new("--data-dir"), directory.path().as_os_str()];
    let mut processes = ProcessCluster::start_with(NODE, 1, &args).unwrap();
    let cluster = processes.connect().await.unwrap();
    let columns = start_blocked_rechunk(&mut processes, &cluster).await;
    processes.scheduler.kill().unwrap();
    signal(&processes.workers[0], Signal::SIGCONT);
    processes.restart_scheduler(&args).unwrap();
    assert_eq!(compute_array(&columns).await, expected());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_persisted_array_is_recomputed_when_its_only_worker_is_killed() {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    let cluster = processes.connect().await.unwrap();
    // The rows are released once the columns exist, so both must be recomputed.
    let columns = persist_and_wait(&persist_and_wait(&index_matrix(&cluster, SIDE)).await.rechunk([0, 32])).await;
    processes.workers[0].kill().unwrap();
    processes.start_worker(&[]).unwrap();
    assert_eq!(compute_array(&columns).await, expected());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_published_array_outlives_its_client_and_its_worker() {
    let mut processes = ProcessCluster::start(NODE, 1).unwrap();
    let first = processes.connect().await.unwrap();
    persist_and_wait(&index_matrix(&first, SIDE)).await.publish("numbers").await.unwrap();
    first.shutdown().await;
    processes.workers.remove(0).kill().unwrap();
    processes.start_worker(&[]).unwrap();

    let second = processes.connect().await.unwrap();
    let opened = Array::<i64>::open(&second, "numbers").await.unwrap();
    assert_eq!(compute_array(&opened.t()).await, expected().t());
}

#[tokio::test(flavor = "multi_thread")]
async fn persisted_and_published_arrays_outlive_the_elected_leader() {
    let mut auto = AutoCluster::start(NODE, 3).unwrap();
    let status =
        auto.wait_for_status(2, |status| status.quorum.as_ref().is_some_and(|quorum| quorum.voters.len() == 3));
    status.await.unwrap();
    let leader = auto.leader(2).await.unwrap();
    let cluster = auto.connect().await.unwrap();
    let rows = persist_and_wait(&index_matrix(&cluster, SIDE)).await;
    (&rows * 2).publish("doubled").await.unwrap();
    let columns = rows.rechunk([0, 32]).persist().await.unwrap();
    auto.kill(leader).unwrap();

    assert_eq!(compute_array(&columns).await, expected());
    let opened = Array::<i64>::open(&cluster, "doubled").await.unwrap();
    assert_eq!(compute_array(&opened).await, expected() * 2);
}

/// The sum of the products of a matrix and its transpose, computed from inside a task.
#[task]
fn sum_of_products(side: usize) -> anyhow::Result<i64> {
    let x = index_matrix(&Cluster::current()?, side);
    Ok(block_on((&x * x.t()).sum(All).value())?)
}

/// The largest element of a published array.
#[task]
async fn largest_of(name: String) -> anyhow::Result<i64> {
    Ok(Array::<i64>::open(&Cluster::current()?, name).await?.max(All).value().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_compute_arrays_while_holding_the_only_thread() {
    let cluster = Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(1) }).await.unwrap();
    index_matrix(&cluster, 100).publish("numbers").await.unwrap();
    let futures = [cluster.submit(sum_of_products::task(SIDE)), cluster.submit(largest_of::task("numbers".to_owned()))];
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&futures)).await.unwrap().unwrap();
    assert_eq!(results, [(&expected() * &expected().t()).sum(), 9999]);
}

/// Starts two workers with 4 MiB each, which spill into a directory of the test.
async fn small_cluster(spill_limit: Option<u64>) -> (Cluster, TempDir) {
    let directory = TempDir::new().unwrap();
    let spill_directory = Some(directory.path().to_owned());
    let memory = MemoryConfig { spill_directory, spill_limit, ..MemoryConfig::limited(4 * MIB) };
    (Cluster::local_with(LocalOptions { memory, nthreads: 1, ..LocalOptions::new(2) }).await.unwrap(), directory)
}

/// The side length of a matrix four times as large as the memory of a [`small_cluster`].
const LARGE_SIDE: usize = 2048;

#[tokio::test(flavor = "multi_thread")]
async fn a_rechunk_of_four_times_the_memory_spills() {
    let (cluster, _directory) = small_cluster(None).await;
    let x = index_matrix(&cluster, LARGE_SIDE);
    let columns = persist_and_wait(&persist_and_wait(&x).await.rechunk([0, 64])).await;
    let stores = || cluster.nodes().iter().map(starling::Node::store);
    assert!(stores().all(|store| store.nbytes() <= 4 * MIB));
    assert!(stores().map(|store| store.spilled_bytes()).sum::<u64>() >= 24 * MIB);
    assert!(columns.equal(&x).all(All).value().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_four_times_the_memory_is_centred_without_spilling() {
    let (cluster, directory) = small_cluster(Some(0)).await;
    let path = directory.path().join("numbers.npy").display().to_string();
    let writer = Cluster::local(1).await.unwrap();
    index_matrix(&writer, LARGE_SIDE).astype::<f64>().to_npy(&path).await.unwrap();

    let x = Array::<f64>::from_npy(&cluster, &path).await.unwrap();
    let largest = (&x - x.mean(0)).abs().max(0).compute().await.unwrap();
    let half_of_a_column = (LARGE_SIDE * (LARGE_SIDE - 1) / 2) as f64;
    assert_eq!(largest, ArrayD::from_elem(vec![LARGE_SIDE], half_of_a_column));
}
