//! `COPY` and `INSERT`, which Rust's frames use too. Tasks write Parquet, CSV and JSON, and the client writes Arrow.

use std::sync::Arc;

use futures::FutureExt;
use rand::RngExt;
use serde_json::json;
use starling::Cluster;
use starling::frame::datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch};
use starling::frame::datafusion::datasource::MemTable;
use starling::frame::datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use starling::frame::{Frames, datafusion};
use starling_files::paths::without_references;
use starling_files::stores::ClientEnvironment;
use starling_files::stores::server::{KEY, ReceivedRequest, Verdict};

use crate::faults::{
    Bucket, Fault, Files, Gate, Outcome, Versions, Write, assert_counted, cluster, files_on_disk, seeded_rng,
};

const FORMATS: [&str; 4] = ["parquet", "csv", "json", "arrow"];
const ROWS: i64 = 1200;
const OLD_ROWS: &str = "SELECT -n - 1 AS n, n % 2 AS k FROM one_part WHERE n < 10";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Statement {
    CopyToFile,
    ReplaceDirectory,
    ReplacePartitions,
    Insert,
}

const STATEMENTS: [Statement; 4] =
    [Statement::CopyToFile, Statement::ReplaceDirectory, Statement::ReplacePartitions, Statement::Insert];

/// Holds back the function `gated`. Only one test uses it.
static ROW_GATE: std::sync::LazyLock<Gate> = std::sync::LazyLock::new(Gate::default);

// `gated(n)` returns `n`. The batch with the last row waits for the gate.
starling::functions!(|registry| {
    let integer = || datafusion::arrow::datatypes::DataType::Int64;
    let gated = |arguments: &[ColumnarValue]| {
        let numbers = ColumnarValue::values_to_arrays(arguments)?.remove(0);
        if datafusion::common::cast::as_int64_array(&numbers)?.values().contains(&(ROWS - 1)) {
            ROW_GATE.hold_first();
        }
        Ok(ColumnarValue::Array(numbers))
    };
    registry.register_udf(Arc::new(create_udf(
        "gated",
        vec![integer()],
        integer(),
        Volatility::Volatile,
        Arc::new(gated),
    )))?;
    Ok(())
});

struct Session {
    cluster: Cluster,
    frames: Frames,
    bucket: Bucket,
}

impl Session {
    /// The tables `one_part` and `three_parts` have the numbers `n` below [`ROWS`].
    async fn new() -> Session {
        let cluster = cluster().await;
        let frames = Frames::of(&cluster);
        let batch = |first: i64| {
            let numbers = Arc::new(Int64Array::from_iter_values(first..first + 100)) as ArrayRef;
            RecordBatch::try_from_iter([("n", numbers)]).unwrap()
        };
        let batches: Vec<RecordBatch> = (0..ROWS).step_by(100).map(batch).collect();
        for (name, parts) in [("one_part", 1), ("three_parts", 3)] {
            let partitions = batches.chunks(batches.len() / parts).map(<[_]>::to_vec).collect();
            let table = MemTable::try_new(batches[0].schema(), partitions).unwrap();
            frames.context().register_table(name, Arc::new(table)).unwrap();
        }
        let session = Session { cluster, frames, bucket: Bucket::new() };
        // Without further partitions, the rows of each file are the same in every run.
        session.run("SET datafusion.optimizer.enable_round_robin_repartition = false").await.unwrap();
        session
    }

    async fn run(&self, sql: &str) -> Result<(), String> {
        let frame = self.frames.sql(sql).await.map_err(|error| error.to_string());
        let outcome = async { frame?.collect().await.map(drop).map_err(|error| error.to_string()) };
        outcome.await.map_err(|error| without_references(&error))
    }

    /// A file of at least this size is uploaded in parts.
    async fn set_part_bytes(&self, nbytes: usize) {
        self.run(&format!("SET datafusion.execution.objectstore_writer_buffer_size = {nbytes}")).await.unwrap();
    }

    /// Adds the settings of the bucket to a URL.
    fn locate(&self, location: &str) -> String {
        let options = json!({ "key": KEY, "secret": "very-secret", "endpoint_url": self.bucket.server.url });
        ClientEnvironment::default().attach(&self.cluster, location, &serde_json::from_value(options).unwrap()).unwrap()
    }

    /// Writes the rows of a query with the columns `n` and `k`.
    fn write(&self, statement: Statement, format: &str, rows: &str, directory: &str) -> Write<'_> {
        let directory = self.locate(directory);
        let replace = "OPTIONS (existing_files replace)";
        let statements = match statement {
            Statement::CopyToFile => vec![format!("COPY ({rows} ORDER BY n) TO '{directory}/out.{format}'")],
            Statement::ReplaceDirectory => {
                vec![format!("COPY ({rows}) TO '{directory}/' STORED AS {format} {replace}")]
            }
            Statement::ReplacePartitions => {
                // Arrow's partitions cover the writes that add to existing files.
                let options = if format == "arrow" { "OPTIONS (existing_files append)" } else { replace };
                vec![format!("COPY ({rows}) TO '{directory}/' STORED AS {format} PARTITIONED BY (k) {options}")]
            }
            Statement::Insert => vec![
                format!(
                    "CREATE OR REPLACE EXTERNAL TABLE t (n BIGINT, k BIGINT) STORED AS {format} LOCATION '{directory}/'"
                ),
                format!("INSERT INTO t {rows}"),
            ],
        };
        Box::pin(async move {
            for statement in statements {
                self.run(&statement).boxed().await?;
            }
            Ok(())
        })
    }

    /// The files of an earlier run of the statement.
    async fn old_files(&self, statement: Statement, format: &str) -> Files {
        let directory = self.bucket.directory_with(&Files::new());
        let statement = if statement == Statement::Insert { Statement::ReplaceDirectory } else { statement };
        self.write(statement, format, OLD_ROWS, &directory).await.unwrap();
        self.bucket.files(&directory)
    }
}

/// The client distributes the batches of several partitions in the order of their arrival, so it gets only one.
fn new_rows(format: &str, key: &str) -> String {
    format!("SELECT n, {key} AS k FROM {}", if format == "arrow" { "one_part" } else { "three_parts" })
}

async fn fail_at_each_step(format: &str) {
    let (session, mut rng) = (Session::new().await, seeded_rng());
    let (bucket, rows) = (&session.bucket, new_rows(format, "n % 2"));
    for statement in STATEMENTS {
        let old = session.old_files(statement, format).await;
        let directory = bucket.directory_with(&old);
        session.set_part_bytes(10 << 20).await;
        session.write(statement, format, &rows, &directory).await.unwrap();
        let versions = Versions { new: bucket.files(&directory), old };
        // The largest file has two parts.
        let part_bytes = versions.new.values().map(Vec::len).max().unwrap() * 2 / 3;
        for part_bytes in [10 << 20, part_bytes] {
            session.set_part_bytes(part_bytes).await;
            let steps = bucket
                .count_steps(session.write(statement, format, &rows, &bucket.directory_with(&versions.old)))
                .await;
            for step in 0..steps {
                let (fault, directory) = (Fault::choose(&mut rng), bucket.directory_with(&versions.old));
                let write = session.write(statement, format, &rows, &directory);
                let outcome = bucket.inject(&session.cluster, &directory, step, fault, write).await;
                let case = format!("{statement:?} in parts of {part_bytes}, {fault:?} at {step}: {outcome:?}");
                let left = bucket.files(&directory);
                let new = versions.check(&left, &outcome, &case);
                if statement == Statement::CopyToFile || new.is_empty() {
                    continue;
                }
                let is_complete = new.len() == versions.changed(&versions.new).len();
                match &outcome {
                    Outcome::Succeeded | Outcome::Cancelled => assert!(is_complete, "{case}"),
                    Outcome::Failed(error) if error.contains("all new files are in place") => {
                        assert!(is_complete, "{case}")
                    }
                    Outcome::Failed(error) if error.contains("cannot be listed") => {
                        assert_eq!(fault, Fault::Outage, "{case}")
                    }
                    Outcome::Failed(error) => {
                        assert_eq!(fault, Fault::Outage, "{case}");
                        assert_counted(error, &directory, &new);
                    }
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn parquet_fails_at_each_step() {
    fail_at_each_step("parquet").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn csv_fails_at_each_step() {
    fail_at_each_step("csv").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_fails_at_each_step() {
    fail_at_each_step("json").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn arrow_fails_at_each_step() {
    fail_at_each_step("arrow").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_row_changes_no_file_on_a_disk_or_in_a_store() {
    let (session, mut rng) = (Session::new().await, seeded_rng());
    for format in FORMATS {
        for statement in STATEMENTS {
            let old = session.old_files(statement, format).await;
            let (bad_row, part_bytes) = (rng.random_range(0..ROWS), [1000, 10 << 20][rng.random_range(0..2)]);
            let rows = new_rows(format, &format!("n % 2 + 1 / (n - {bad_row}) / 2"));
            let case = format!("{statement:?} of {format} in parts of {part_bytes}, with the bad row {bad_row}");
            session.set_part_bytes(part_bytes).await;

            let directory = session.bucket.directory_with(&old);
            let error = session.write(statement, format, &rows, &directory).await.unwrap_err();
            assert!(error.contains("Divide by zero"), "{case}: {error}");
            assert!(session.bucket.files(&directory) == old, "{case}, in a store");

            let disk = tempfile::tempdir().unwrap();
            let path = disk.path().to_str().unwrap();
            let first = if statement == Statement::Insert { Statement::ReplaceDirectory } else { statement };
            session.write(first, format, OLD_ROWS, path).await.unwrap();
            let old = files_on_disk(disk.path());
            let error = session.write(statement, format, &rows, path).await.unwrap_err();
            assert!(error.contains("Divide by zero"), "{case}: {error}");
            assert!(files_on_disk(disk.path()) == old, "{case}, on a disk");
        }
    }
    // The uploads of cancelled tasks are aborted in the background.
    while session.bucket.server.uploads() > 0 {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_file_stays_without_the_right_to_delete() {
    let session = Session::new().await;
    session.bucket.refuse(ReceivedRequest::deletes_objects);
    let late_error = format!("SELECT n, 1 / (n - {}) AS k FROM one_part", ROWS - 1);
    // The input of these ends well, but the writer fails.
    let unwritable =
        [("csv", "SELECT n, [n] AS k FROM one_part"), ("parquet", "SELECT n, INTERVAL '1 month' AS k FROM one_part")];
    for (format, rows) in FORMATS.map(|format| (format, &*late_error)).into_iter().chain(unwritable) {
        let old = session.old_files(Statement::CopyToFile, format).await;
        let directory = session.bucket.directory_with(&old);
        let copy = format!("COPY ({rows}) TO '{}/out.{format}'", session.locate(&directory));
        let error = session.run(&copy).await.unwrap_err();
        assert!(session.bucket.files(&directory) == old, "{copy}: {error}");
        assert_counted(&error, &directory, &[]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_files_that_cannot_be_deleted_are_counted() {
    let session = Session::new().await;
    for format in ["csv", "arrow"] {
        // The third file is refused each time, since the store's client may repeat a request.
        let uploads = parking_lot::Mutex::new(Vec::new());
        session.bucket.refuse(move |request| {
            let mut uploads = uploads.lock();
            if request.completes_object() {
                uploads.push(request.path.clone());
            }
            let is_third = request.completes_object() && uploads.get(2) == Some(&request.path);
            is_third || request.deletes_objects()
        });
        let directory = session.bucket.directory_with(&Files::new());
        let write = session.write(Statement::ReplacePartitions, format, &new_rows(format, "n % 3"), &directory);
        let error = write.await.unwrap_err();
        let left = session.bucket.files(&directory);
        assert!(left.len() >= 2, "{error}");
        assert_counted(&error, &directory, &Vec::from_iter(left.keys()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_insert_waits_for_its_upload_and_adds_no_rows() {
    let session = Session::new().await;
    let old = session.old_files(Statement::Insert, "parquet").await;
    let directory = session.bucket.directory_with(&old);
    let upload = session.bucket.hold_upload();
    let rows = new_rows("parquet", &format!("1 / (gated(n) - {})", ROWS - 1));
    let mut insert = session.write(Statement::Insert, "parquet", &rows, &directory);
    upload.run_until_reached(&mut insert).await;
    ROW_GATE.open();
    let error = upload.open_for(insert).await.unwrap_err();
    assert!(error.contains("Divide by zero"), "{error}");
    assert!(session.bucket.files(&directory) == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upload_of_a_cancelled_copy_does_not_undo_the_next_one() {
    let session = Session::new().await;
    for format in ["csv", "arrow"] {
        for statement in [Statement::CopyToFile, Statement::ReplaceDirectory] {
            let expected = session.old_files(statement, format).await;
            let directory = session.bucket.directory_with(&Files::new());
            let upload = session.bucket.hold_upload();
            upload.run_until_reached(&mut session.write(statement, format, &new_rows(format, "n"), &directory)).await;
            upload.open_for(session.write(statement, format, OLD_ROWS, &directory)).await.unwrap();
            assert!(session.bucket.files(&directory).values().eq(expected.values()), "{statement:?} of {format}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_copy_gives_up_a_throttled_upload() {
    let session = Session::new().await;
    let old = session.old_files(Statement::CopyToFile, "csv").await;
    let directory = session.bucket.directory_with(&old);
    let throttled = Arc::new(Gate::default());
    throttled.open();
    let server_gate = Arc::clone(&throttled);
    session.bucket.server.intercept(move |_| {
        server_gate.hold_first();
        Verdict::Throttle
    });
    throttled
        .run_until_reached(&mut session.write(Statement::CopyToFile, "csv", &new_rows("csv", "n"), &directory))
        .await;
    session.bucket.heal();
    starling_files::output_commit::wait_for_dropped_writes(&session.cluster, &directory).await;
    assert!(session.bucket.files(&directory) == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_a_store_is_replaced_by_a_query_of_itself() {
    let session = Session::new().await;
    let old = session.old_files(Statement::CopyToFile, "parquet").await;
    let directory = session.bucket.directory_with(&old);
    let file = format!("{}/out.parquet", session.locate(&directory));
    session.run(&format!("CREATE EXTERNAL TABLE u STORED AS parquet LOCATION '{file}'")).await.unwrap();
    session.run(&format!("COPY (SELECT n + 1 AS n FROM u) TO '{file}'")).await.unwrap();
    assert!(session.bucket.files(&directory) != old);
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_taken_back_from_a_disk_if_one_cannot_be_put_in_place() {
    let session = Session::new().await;
    for format in FORMATS {
        let disk = tempfile::tempdir().unwrap();
        std::fs::write(disk.path().join("k=1"), "not a directory").unwrap();
        let old = files_on_disk(disk.path());
        let rows = new_rows(format, "n % 3");
        let write = session.write(Statement::ReplacePartitions, format, &rows, disk.path().to_str().unwrap());
        let error = write.await.unwrap_err();
        assert!(error.contains("k=1") && files_on_disk(disk.path()) == old, "{format}: {error}");
    }
}
