//! Out-of-core execution: a worker process whose memory holds a quarter of the data. Queries and groupbys must finish
//! with correct results.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, StringArray};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::arrow::ipc::writer::FileWriter;
use datafusion::arrow::record_batch::RecordBatch;
use futures::StreamExt;
use starling::frame::{Frames, TableSource};
use starling::{Cluster, MemoryConfig};
use starling_integration_tests::processes::{ProcessCluster, TEST_TIMEOUT};
use starling_integration_tests::tasks;
use tempfile::TempDir;

use super::{MIB, NODE};

/// The size of a row in bytes, most of it text.
const ROW_BYTES: u64 = 1024;

/// The number of files with rows.
const FILES: u64 = 64;

/// An odd factor, which permutes the numbers below a power of two.
const SHUFFLE_FACTOR: u64 = 0x9e37_79b1;

#[tokio::test(flavor = "multi_thread")]
async fn four_times_the_data_is_queried_in_64_mib() {
    queries_finish_within(64 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 1 GiB of rows, and spills more: `./test --all` runs it"]
async fn four_times_the_data_is_queried_in_256_mib() {
    queries_finish_within(256 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 4 GiB of rows, and spills more: `./test --all` runs it"]
async fn four_times_the_data_is_queried_in_1_gib() {
    queries_finish_within(1024 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn four_times_the_data_is_grouped_in_64_mib() {
    groupby_finishes_within(64 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "spills about 1 GiB: `./test --all` runs it"]
async fn four_times_the_data_is_grouped_in_256_mib() {
    groupby_finishes_within(256 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "spills about 4 GiB: `./test --all` runs it"]
async fn four_times_the_data_is_grouped_in_1_gib() {
    groupby_finishes_within(1024 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_may_not_spill_writes_nothing_and_its_error_names_the_option() {
    let (cluster, directory) =
        super::cluster(1, MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(32 * MIB) }).await;
    let sorted = "SELECT sum(place) FROM (SELECT row_number() OVER (ORDER BY t) AS place FROM
                  (SELECT repeat('x', 200) || value AS t FROM generate_series(1, 200000)))";
    let error = Frames::of(&cluster).sql(sorted).await.unwrap().collect().await.unwrap_err().to_string();
    assert!(error.contains("raise --spill-limit from 0") && error.contains("--memory-limit"), "{error}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

/// A cluster of one worker process with little memory.
struct LimitedWorker {
    processes: ProcessCluster,
    cluster: Cluster,
    directory: TempDir,
}

impl LimitedWorker {
    async fn start(limit: u64) -> LimitedWorker {
        // The system's temporary directory may be in memory, and would keep the files of a test that is killed.
        let parent = env!("CARGO_TARGET_TMPDIR");
        fs::create_dir_all(parent).unwrap();
        let directory = TempDir::new_in(parent).unwrap();
        let spill_dir = directory.path().join("spilled");
        let mut processes = ProcessCluster::start(NODE, 0).unwrap();
        let args = ["--memory-limit", &limit.to_string(), "--spill-directory", spill_dir.to_str().unwrap()];
        processes.start_worker(&args).unwrap();
        let cluster = processes.connect().await.unwrap();
        LimitedWorker { processes, cluster, directory }
    }

    fn peak(&self) -> PeakMemory {
        PeakMemory::watch(self.processes.workers[0].id())
    }

    async fn assert_no_spill_files(&self) {
        assert!(
            wait_until_no_spill_files(&self.cluster, &self.directory.path().join("spilled")).await,
            "files are left"
        );
    }
}

async fn queries_finish_within(limit: u64) {
    let worker = LimitedWorker::start(limit).await;
    let rows = 4 * limit / ROW_BYTES;
    let data = worker.directory.path().join("data");
    write_rows(&data, rows);
    let frames = Frames::of(&worker.cluster);
    frames.register("d", TableSource::new(data.to_str().unwrap())).await.unwrap();

    let peak = worker.peak();
    let count = rows as i64;
    let text_bytes = count * (ROW_BYTES as i64 - 16);
    let cases = [
        ("two distinct counts", "SELECT count(DISTINCT t), count(DISTINCT n % 1000) FROM d", [count, 1000]),
        (
            "a group-by",
            "SELECT count(*), sum(length) FROM (SELECT t, max(length(t)) AS length FROM d GROUP BY t)",
            [count, text_bytes],
        ),
        ("a hash join", "SELECT count(*), sum(length(a.t)) FROM d a JOIN d b ON a.t = b.t", [count, text_bytes]),
    ];
    for (name, query, expected) in cases {
        let start_time = Instant::now();
        let batches =
            frames.sql(query).await.unwrap().collect().await.unwrap_or_else(|error| panic!("{name}: {error}"));
        let answer = [0, 1].map(|column| batches[0].column(column).as_primitive::<Int64Type>().value(0));
        assert_eq!(answer, expected, "{name}");
        peak.print_peak(name, start_time);
    }

    let start_time = Instant::now();
    assert_eq!(count_sorted_rows(&frames).await, rows);
    peak.print_peak("a sort", start_time);
    worker.assert_no_spill_files().await;
}

async fn groupby_finishes_within(limit: u64) {
    let worker = LimitedWorker::start(limit).await;
    let (rows, peak, start_time) = (4 * limit / ROW_BYTES, worker.peak(), Instant::now());
    let groups = tasks::group_texts(&worker.cluster, rows, FILES as usize, ROW_BYTES).await.unwrap();
    assert_eq!(groups.len() as u64, tasks::GROUPS);
    assert!(groups.iter().all(|group| *group == (group.0, rows / tasks::GROUPS, rows / tasks::GROUPS * ROW_BYTES)));
    peak.print_peak("a bag's groupby", start_time);
    worker.assert_no_spill_files().await;
}

/// Reads all rows in the order of their strings. Returns their number.
async fn count_sorted_rows(frames: &Frames) -> u64 {
    let frame = frames.sql("SELECT t FROM d ORDER BY t").await.unwrap();
    let mut batches = frame.execute_stream().await.unwrap();
    let (mut last, mut count) = (String::new(), 0);
    while let Some(batch) = batches.next().await {
        let batch = batch.unwrap();
        let texts = datafusion::arrow::compute::cast(batch.column(0), &datafusion::arrow::datatypes::DataType::Utf8);
        for text in texts.unwrap().as_string::<i32>().iter().flatten() {
            assert!(*last < *text, "{last} comes before {text}");
            text.clone_into(&mut last);
            count += 1;
        }
    }
    count
}

/// Writes rows of a number and a string. The strings sort in a different order than the numbers.
fn write_rows(directory: &Path, rows: u64) {
    fs::create_dir(directory).unwrap();
    let padding = "x".repeat(ROW_BYTES as usize - 32);
    for file in 0..FILES {
        let numbers = (file * rows / FILES)..((file + 1) * rows / FILES);
        let texts = numbers.clone().map(|n| format!("{:016}{padding}", n * SHUFFLE_FACTOR % rows));
        let texts = StringArray::from_iter_values(texts);
        let numbers: Int64Array = numbers.map(|n| Some(n as i64)).collect();
        let batch = RecordBatch::try_from_iter([("n", Arc::new(numbers) as ArrayRef), ("t", Arc::new(texts))]).unwrap();
        let path = directory.join(format!("{file:02}.arrow"));
        let mut writer = FileWriter::try_new(File::create(path).unwrap(), &batch.schema()).unwrap();
        for from in (0..batch.num_rows()).step_by(1024) {
            writer.write(&batch.slice(from, 1024.min(batch.num_rows() - from))).unwrap();
        }
        writer.finish().unwrap();
    }
}

/// Returns true once no spilled file is left.
async fn wait_until_no_spill_files(cluster: &Cluster, spill_dir: &Path) -> bool {
    let deadline = Instant::now() + TEST_TIMEOUT;
    // The worker removes files when a task ends.
    while !super::spilled_files(spill_dir).is_empty() {
        if Instant::now() > deadline {
            return false;
        }
        cluster.submit(tasks::add::task(1, 1)).result().await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    true
}

/// The peak memory of a process, without the files that it reads.
struct PeakMemory {
    bytes: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
}

impl PeakMemory {
    fn watch(process: u32) -> PeakMemory {
        let peak = PeakMemory { bytes: Arc::default(), should_stop: Arc::default() };
        let (bytes, should_stop) = (Arc::clone(&peak.bytes), Arc::clone(&peak.should_stop));
        std::thread::spawn(move || {
            while !should_stop.load(Ordering::Relaxed)
                && let Ok(status) = fs::read_to_string(format!("/proc/{process}/status"))
            {
                let anonymous =
                    status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"));
                bytes.fetch_max(1024 * anonymous.map_or(0, |kib| kib.parse().unwrap()), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        peak
    }

    /// Prints the peak since the last call.
    fn print_peak(&self, what: &str, start_time: Instant) {
        let peak = self.bytes.swap(0, Ordering::Relaxed);
        eprintln!("{what}: {:.1} s, at most {} MiB", start_time.elapsed().as_secs_f64(), peak / MIB);
    }
}

impl Drop for PeakMemory {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
    }
}
