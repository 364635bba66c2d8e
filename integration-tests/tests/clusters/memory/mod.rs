//! Workers with low memory limits: they spill, and fail tasks whose results fit neither in memory nor on disk.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use starling::{Buffer, ClientError, Cluster, FailureCause, LocalOptions, MemoryConfig};
use starling_integration_tests::processes::{ProcessCluster, TEST_TIMEOUT, eventually};
use starling_integration_tests::tasks;
use tempfile::TempDir;

#[cfg(feature = "frame")]
mod larger_than_memory;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");
const MIB: u64 = 1 << 20;

/// Starts a cluster of workers with one thread each, which spill into a directory of the test.
async fn cluster(workers: usize, memory: MemoryConfig) -> (Cluster, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let memory = MemoryConfig { spill_directory: Some(dir.path().to_owned()), ..memory };
    let options = LocalOptions { memory, nthreads: 1, ..LocalOptions::new(workers) };
    (Cluster::local_with(options).await.unwrap(), dir)
}

/// The sums over all stores: bytes in memory, bytes only on disk, bytes of files.
fn stored_bytes(cluster: &Cluster) -> (u64, u64, u64) {
    let stores = cluster.nodes().iter().map(starling::Node::store);
    stores.fold((0, 0, 0), |(memory, spilled, disk), store| {
        (memory + store.nbytes(), spilled + store.spilled_bytes(), disk + store.disk_bytes())
    })
}

/// The files of spilled values below `dir`.
fn spilled_files(dir: &Path) -> Vec<PathBuf> {
    let directories = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = directories.flat_map(|directory| fs::read_dir(directory).unwrap()).map(|entry| entry.unwrap().path());
    files.filter(|path| path.file_name().is_some_and(|name| name != "lock")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_with_four_times_the_memory_in_intermediate_data_finishes() {
    const CHUNKS: u64 = 128;
    let limit = 16 * MIB;
    let (cluster, dir) = cluster(2, MemoryConfig::limited(limit)).await;
    let chunks = cluster.map((0..CHUNKS).map(|n| tasks::bytes::task(MIB, n as u8)));
    for chunk in &chunks {
        chunk.wait().await.unwrap();
    }
    let (memory, spilled, disk) = stored_bytes(&cluster);
    assert!(memory <= 2 * limit && spilled >= CHUNKS * MIB - 2 * limit, "{memory} in memory, {spilled} on disk");
    assert!(disk >= spilled);

    // Each sum takes a chunk from the first half and one from the second, on either worker, in memory or on disk.
    let sums =
        cluster.map((0..chunks.len()).map(|n| tasks::sum_bytes::task(&chunks[n], &chunks[chunks.len() - 1 - n])));
    let results = cluster.gather(&sums).await.unwrap();
    assert!(results.iter().all(|&sum| sum == (CHUNKS - 1) * MIB), "{results:?}");
    assert!(cluster.nodes().iter().all(|node| node.store().nbytes() <= limit));
    // The client can fetch spilled values, too.
    for (n, chunk) in chunks.iter().enumerate() {
        let bytes = chunk.result().await.unwrap();
        assert!(bytes.len() as u64 == MIB && bytes.iter().all(|&byte| byte == n as u8), "chunk {n} is wrong");
    }

    drop((chunks, sums));
    eventually("empty stores", || stored_bytes(&cluster) == (0, 0, 0)).await;
    eventually("the removal of all files", || spilled_files(dir.path()).is_empty()).await;
    cluster.shutdown().await;
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_larger_than_the_limit_is_spilled() {
    let (cluster, dir) = cluster(1, MemoryConfig::limited(MIB)).await;
    let large = cluster.submit(tasks::bytes::task(8 * MIB, 7_u8));
    assert_eq!(large.result().await.unwrap(), Buffer::from(vec![7; 8 << 20]));
    assert_eq!(stored_bytes(&cluster).0, 0);
    assert_eq!(spilled_files(dir.path()).len(), 1);
    let sum = cluster.submit(tasks::sum_bytes::task(&large, &large)).result().await.unwrap();
    assert_eq!(sum, 2 * 7 * 8 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_larger_than_the_store_fails_its_task_with_a_hint() {
    let (cluster, _directory) = cluster(1, MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(MIB) }).await;
    let failed = cluster.submit(tasks::bytes::task(8 * MIB, 7_u8)).result().await.unwrap_err();
    assert!(failed.to_string().contains("--memory-limit"), "{failed}");
    let ClientError::Failed(failure) = failed else { panic!("unexpected error: {failed}") };
    assert!(matches!(failure.cause, FailureCause::Store { .. }), "{failure}");
    assert_eq!(cluster.submit(tasks::add::task(1, 1)).result().await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_fails_only_the_tasks_whose_results_do_not_fit() {
    let memory = MemoryConfig { spill_limit: Some(2 * MIB), ..MemoryConfig::limited(4 * MIB) };
    let (cluster, dir) = cluster(1, memory).await;
    let parts = cluster.map((0..10).map(|n| tasks::bytes::task(MIB, n)));
    let (mut stored, mut rejected) = (Vec::new(), 0);
    for (n, part) in parts.iter().enumerate() {
        match part.wait().await {
            Ok(()) => stored.push((n as u8, part)),
            Err(ClientError::Failed(failure)) => {
                let text = failure.to_string();
                assert!(matches!(failure.cause, FailureCause::Store { .. }), "{text}");
                assert!(text.contains("--spill-directory") && text.contains("--spill-limit"), "{text}");
                rejected += 1;
            }
            Err(error) => panic!("unexpected error: {error}"),
        }
    }
    assert!(rejected >= 5 && stored.len() >= 4, "{} stored, {rejected} rejected", stored.len());
    for (n, part) in stored {
        assert_eq!(part.result().await.unwrap(), Buffer::from(vec![n; 1 << 20]));
    }
    assert!(spilled_files(dir.path()).len() <= 1, "a partial file is left");
    drop(parts);
    eventually("empty stores", || stored_bytes(&cluster) == (0, 0, 0)).await;
    let again = cluster.submit(tasks::bytes::task(MIB, 1_u8));
    assert_eq!(again.result().await.unwrap().len(), 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_pauses_under_memory_pressure_and_resumes() {
    let (cluster, _directory) = cluster(1, MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(MIB) }).await;
    let mut tries = 0;
    let mut large = cluster.submit(tasks::bytes::task(900_000_u64, 1_u8));
    let deadline = Instant::now() + TEST_TIMEOUT;
    let waiting = loop {
        let task = cluster.submit(tasks::add::task(1, 1));
        if cluster.explain(&task).await.unwrap().to_string().contains("is paused") {
            break task;
        }
        assert!(Instant::now() < deadline, "the worker does not pause");
        tokio::time::sleep(Duration::from_millis(20)).await;
        tries += 1;
        if tries % 100 == 0 {
            // The worker abandons a pause that frees no memory, possibly before the test observes it.
            drop(large);
            large = cluster.submit(tasks::bytes::task(900_000_u64, 1_u8));
        }
    };
    drop(large);
    assert_eq!(waiting.result().await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_output_with_a_corrupt_spill_file_is_recomputed_on_fetch() {
    let (cluster, dir) = cluster(1, MemoryConfig::limited(MIB)).await;
    let part = cluster.submit(tasks::bytes::task(4 * MIB, 3_u8));
    part.wait().await.unwrap();
    let files = spilled_files(dir.path());
    let file = fs::OpenOptions::new().write(true).open(&files[0]).unwrap();
    file.write_all_at(b"damage", 2_000_000).unwrap();
    assert_eq!(part.result().await.unwrap(), Buffer::from(vec![3; 4 << 20]));
    assert_ne!(spilled_files(dir.path()), files);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_input_with_a_corrupt_spill_file_is_recomputed() {
    let (cluster, dir) = cluster(1, MemoryConfig::limited(MIB)).await;
    let part = cluster.submit(tasks::bytes::task(4 * MIB, 3_u8));
    part.wait().await.unwrap();
    let file = fs::OpenOptions::new().write(true).open(&spilled_files(dir.path())[0]).unwrap();
    file.write_all_at(b"damage", 2_000_000).unwrap();
    assert_eq!(cluster.submit(tasks::sum_bytes::task(&part, &part)).result().await.unwrap(), 2 * 3 * 4 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unserializable_result_stays_in_memory_and_fails_on_fetch() {
    let (cluster, dir) = cluster(1, MemoryConfig::limited(MIB)).await;
    let numbers = cluster.submit(tasks::late_numbers::task(100_000_u32));
    // A task on the same worker takes the value without encoding.
    assert_eq!(cluster.submit(tasks::count_late::task(&numbers)).result().await.unwrap(), 100_000);
    // Over the memory target the worker spills other values instead.
    let parts = cluster.map((0..4).map(|n| tasks::bytes::task(400_000_u64, n)));
    for part in &parts {
        part.wait().await.unwrap();
    }
    eventually("spilled files", || !spilled_files(dir.path()).is_empty()).await;
    assert_eq!(cluster.submit(tasks::count_late::task(&numbers)).result().await.unwrap(), 100_000);
    // The result is too large for memory and cannot be spilled either.
    let failed = cluster.submit(tasks::late_numbers::task(1_000_000_u32)).wait().await.unwrap_err();
    assert!(failed.to_string().contains("99 is no number") || failed.to_string().contains("encoded"), "{failed}");
    assert_eq!(cluster.submit(tasks::add::task(1, 1)).result().await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_follow_their_spill_options_and_clean_up_after_a_killed_worker() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().to_str().unwrap().to_owned();
    let args = ["--memory-limit", "256MiB", "--memory-target", "0.02", "--spill-directory", &directory];
    let mut processes = ProcessCluster::start(NODE, 0).unwrap();
    processes.start_worker(&args).unwrap();
    let cluster = processes.connect().await.unwrap();
    let parts = cluster.map((0..20).map(|n| tasks::bytes::task(MIB, n)));
    for (n, part) in parts.iter().enumerate() {
        assert_eq!(part.result().await.unwrap(), Buffer::from(vec![n as u8; 1 << 20]));
    }
    eventually("spilled files", || spilled_files(dir.path()).len() >= 14).await;

    processes.workers[0].kill().unwrap();
    processes.workers.clear();
    assert!(spilled_files(dir.path()).len() >= 14, "the killed worker's spill files remain");
    processes.start_worker(&args).unwrap();
    let directories = fs::read_dir(dir.path()).unwrap().count();
    assert_eq!(directories, 1, "only the new worker's directory remains");
    // The new worker computes and spills everything again.
    for (n, part) in parts.iter().enumerate() {
        assert_eq!(part.result().await.unwrap(), Buffer::from(vec![n as u8; 1 << 20]));
    }

    let worker = nix::unistd::Pid::from_raw(processes.workers[0].id() as i32);
    nix::sys::signal::kill(worker, nix::sys::signal::Signal::SIGTERM).unwrap();
    processes.workers[0].wait().unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "a graceful shutdown removes all files");
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_with_little_memory_finish_a_job_with_four_times_as_much_data() {
    const CHUNKS: u64 = 512;
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().to_str().unwrap().to_owned();
    let args = ["--memory-limit", "64MiB", "--spill-directory", &directory];
    let mut processes = ProcessCluster::start(NODE, 0).unwrap();
    // The process itself also uses memory, perhaps up to the limit, which must not stop it.
    processes.start_worker(&args).unwrap();
    processes.start_worker(&args).unwrap();
    let cluster = processes.connect().await.unwrap();
    let chunks = cluster.map((0..CHUNKS).map(|n| tasks::bytes::task(MIB, n as u8)));
    for chunk in &chunks {
        chunk.wait().await.unwrap();
    }
    let last = chunks.len() - 1;
    let sums = cluster.map((0..chunks.len() / 2).map(|n| tasks::sum_bytes::task(&chunks[n], &chunks[last - n])));
    let results = cluster.gather(&sums).await.unwrap();
    assert!(results.iter().all(|&sum| sum == 255 * MIB), "{results:?}");
}
