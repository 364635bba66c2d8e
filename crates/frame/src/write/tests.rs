//! Tests that writes are complete or leave nothing, with one file for each partition, also when workers are lost.

use std::collections::HashMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::{Condvar, LazyLock, Mutex};

use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array};
use datafusion::arrow::datatypes::{Int64Type, UInt64Type};
use datafusion::dataframe::DataFrameWriteOptions;
use datafusion::datasource::MemTable;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionImplementation, Volatility, create_udf};
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use starling_client::{Cluster, LocalOptions};
use starling_core::ids::NodeId;
use starling_macros::task;
use starling_runtime::executor::Cancellation;
use tempfile::TempDir;

use super::*;
use crate::exec::node;
use crate::{ExistingFiles, Frames, TableSource, WriteExt};

/// The gates of the function `gate` by their numbers. A task stops at a closed gate.
static GATES: Mutex<Option<HashMap<i64, Gate>>> = Mutex::new(None);
static GATES_CHANGED: Condvar = Condvar::new();

#[derive(Clone, Copy, Default)]
struct Gate {
    /// The node whose task waits at the gate.
    node: Option<NodeId>,
    is_open: bool,
}

fn with_gate<T>(number: i64, change: impl FnOnce(&mut Gate) -> T) -> T {
    let mut gates = GATES.lock().unwrap();
    let changed = change(gates.get_or_insert_default().entry(number).or_default());
    GATES_CHANGED.notify_all();
    changed
}

/// Waits until a gate has the wanted state.
fn wait_at_gate(number: i64, is_reached: impl Fn(&Gate) -> bool) -> Gate {
    let mut gates = GATES.lock().unwrap();
    loop {
        let gate = *gates.get_or_insert_default().entry(number).or_default();
        if is_reached(&gate) {
            return gate;
        }
        gates = GATES_CHANGED.wait(gates).unwrap();
    }
}

/// Returns the first argument, the column `n`. Calls `wait` with the second argument if `n` contains that number.
fn stop_at(args: &[ColumnarValue], wait: impl FnOnce(i64)) -> Result<ColumnarValue> {
    let arrays = ColumnarValue::values_to_arrays(args)?;
    let rows = arrays[0].as_primitive::<Int64Type>();
    let number = arrays[1].as_primitive::<Int64Type>().value(0);
    if rows.values().contains(&number) {
        let node = CurrentNode::get().unwrap().node();
        with_gate(number, |gate| gate.node = Some(node));
        wait(number);
    }
    Ok(ColumnarValue::Array(Arc::clone(&arrays[0])))
}

/// `gate(n, number)` returns `n`, and stops at the gate when `n` is `number`.
fn pass_gate(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    stop_at(args, |number| {
        wait_at_gate(number, |gate| gate.is_open);
    })
}

/// `held(n, number)` returns `n`, and stops when `n` is `number` until the task is cancelled.
fn wait_until_cancelled(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    stop_at(args, |_| {
        let cancellation = Cancellation::current();
        while !cancellation.is_cancelled() {
            std::thread::yield_now();
        }
    })
}

crate::functions!(|registry| {
    let functions: [(&str, ScalarFunctionImplementation); 2] =
        [("gate", Arc::new(pass_gate)), ("held", Arc::new(wait_until_cancelled))];
    for (name, function) in functions {
        let arguments = vec![DataType::Int64, DataType::Int64];
        let function = create_udf(name, arguments, DataType::Int64, Volatility::Volatile, function);
        registry.register_udf(Arc::new(function))?;
    }
    Ok(())
});

struct Fixture {
    temp_dir: TempDir,
    cluster: Cluster,
    frames: Frames,
}

impl Fixture {
    /// Starts two workers, with a table `t` of the numbers `n` up to 4000, in order, in four partitions.
    async fn new() -> Fixture {
        let options = LocalOptions { nthreads: 4, ..LocalOptions::new(2) };
        let cluster = Cluster::local_with(options).await.unwrap();
        let frames = Frames::of(&cluster);
        let partitions = (0..4).map(|part| (0..10).map(|batch| numbers((part * 10 + batch) * 100, 100)).collect());
        let partitions: Vec<Vec<RecordBatch>> = partitions.collect();
        let table = MemTable::try_new(partitions[0][0].schema(), partitions).unwrap();
        frames.context().register_table("t", Arc::new(table)).unwrap();
        Fixture { temp_dir: tempfile::tempdir().unwrap(), cluster, frames }
    }

    fn path(&self, name: &str) -> String {
        self.temp_dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Runs a statement, and returns the number of rows that it wrote.
    async fn count(&self, statement: &str) -> u64 {
        let batches = self.frames.sql(statement).await.unwrap().collect().await.unwrap();
        assert_eq!(batches.iter().map(RecordBatch::num_rows).sum::<usize>(), 1);
        assert_eq!(batches[0].schema().field(0).name(), "count");
        batches[0].column(0).as_primitive::<UInt64Type>().value(0)
    }

    /// The sorted names of all files in a directory, with hidden ones.
    fn names(&self, directory: &str) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.temp_dir.path().join(directory)) else { return Vec::new() };
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    /// Waits until this many files are complete and have no final names yet.
    async fn wait_for_temp_files(&self, directory: &str, count: usize) {
        while self.names(directory).iter().filter(|name| name.ends_with(".tmp")).count() < count {
            tokio::task::yield_now().await;
        }
        let names = self.names(directory);
        assert!(names.iter().all(|name| name.starts_with(".part-")), "{names:?}");
    }
}

fn numbers(first: i64, count: i64) -> RecordBatch {
    let column = |column: Int64Array| Arc::new(column) as ArrayRef;
    let n = column((first..first + count).collect());
    RecordBatch::try_from_iter([("n", n)]).unwrap()
}

/// Reads the numbers in a file with plain DataFusion, in the file's order.
async fn read(path: &Path) -> Vec<i64> {
    let context = SessionContext::new();
    let query = format!("SELECT n FROM '{}'", path.display());
    let context = context.enable_url_table();
    let batches = context.sql(&query).await.unwrap().collect().await.unwrap();
    batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec()).collect()
}

fn assert_parts(names: &[String], extension: &str, count: usize) {
    assert_eq!(names.len(), count, "{names:?}");
    for (number, name) in names.iter().enumerate() {
        let is_part = name.starts_with(&format!("part-{number:05}-")) && name.ends_with(&format!(".{extension}"));
        assert!(is_part, "{names:?}");
    }
}

async fn assert_partitions(fixture: &Fixture, directory: &str, extension: &str) {
    let names = fixture.names(directory);
    assert_parts(&names, extension, 4);
    for (number, name) in (0_i64..).zip(&names) {
        let expected: Range<i64> = number * 1000..(number + 1) * 1000;
        let found = read(&fixture.temp_dir.path().join(directory).join(name)).await;
        assert_eq!(found, expected.collect::<Vec<_>>(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_partition_becomes_one_file_in_the_order_of_their_names() {
    let fixture = Fixture::new().await;
    for format in ["parquet", "csv", "json"] {
        let directory = fixture.path(format);
        assert_eq!(fixture.count(&format!("COPY t TO '{directory}/' STORED AS {format}")).await, 4000);
        assert_partitions(&fixture, format, format).await;
    }
    let frame = || async { fixture.frames.context().table("t").await.unwrap() };
    let options = DataFrameWriteOptions::new;
    frame().await.write_parquet(&fixture.path("a/parquet/"), options(), None).await.unwrap();
    frame().await.write_csv(&fixture.path("a/csv/"), options(), None).await.unwrap();
    frame().await.write_json(&fixture.path("a/json/"), options(), None).await.unwrap();
    for format in ["parquet", "csv", "json"] {
        assert_partitions(&fixture, &format!("a/{format}"), format).await;
    }
    let copied = format!("COPY t TO '{}/' STORED AS parquet", fixture.path("explained"));
    let plan = fixture.frames.sql(&format!("EXPLAIN {copied}")).await.unwrap().to_string().await.unwrap();
    for node in
        ["WriteExec: file://", "MeshExec: stages=1, tasks=4", "WriteFilesExec: files=one a partition, sink=Parquet"]
    {
        assert!(plan.contains(node), "{plan}");
    }
    assert_eq!(fixture.names("explained"), Vec::<String>::new());
    let analyzed = fixture.frames.sql(&format!("EXPLAIN ANALYZE {copied}")).await.unwrap().to_string().await.unwrap();
    assert!(analyzed.contains("rows_written=4.00 K") || analyzed.contains("rows_written=4000"), "{analyzed}");
    assert_partitions(&fixture, "explained", "parquet").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_is_a_file_is_that_file_and_is_replaced() {
    let fixture = Fixture::new().await;
    for format in ["parquet", "csv", "json"] {
        let file = format!("{format}/all.{format}");
        let path = fixture.path(&file);
        assert_eq!(fixture.count(&format!("COPY (SELECT n FROM t ORDER BY n DESC) TO '{path}'")).await, 4000);
        assert_eq!(read(Path::new(&path)).await, (0..4000).rev().collect::<Vec<_>>());
        assert_eq!(fixture.count(&format!("COPY (SELECT n FROM t WHERE n < 7) TO '{path}'")).await, 7);
        assert_eq!(read(Path::new(&path)).await, (0..7).collect::<Vec<_>>());
        let failing = fixture.frames.sql(&format!("COPY (SELECT 1 / (n - 2500) AS n FROM t) TO '{path}'")).await;
        failing.unwrap().collect().await.unwrap_err();
        assert_eq!(read(Path::new(&path)).await, (0..7).collect::<Vec<_>>());
        assert_eq!(fixture.names(format), [format!("all.{format}")]);
    }
    // A single file keeps the order of its rows. Queries without rows or without a table also write a file.
    assert_eq!(
        fixture
            .count(&format!("COPY (SELECT n FROM t ORDER BY n DESC) TO '{}/' STORED AS csv", fixture.path("o")))
            .await,
        4000
    );
    let ordered = fixture.names("o");
    assert_parts(&ordered, "csv", 1);
    assert_eq!(read(&fixture.temp_dir.path().join("o").join(&ordered[0])).await, (0..4000).rev().collect::<Vec<_>>());
    let path = fixture.path("none.parquet");
    assert_eq!(fixture.count(&format!("COPY (SELECT n FROM t WHERE n < 0) TO '{path}'")).await, 0);
    assert_eq!(read(Path::new(&path)).await, Vec::<i64>::new());
    let path = fixture.path("one.parquet");
    assert_eq!(fixture.count(&format!("COPY (SELECT CAST(5 AS BIGINT) AS n) TO '{path}'")).await, 1);
    assert_eq!(read(Path::new(&path)).await, [5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_fails_in_the_middle_leaves_no_file() {
    let fixture = Fixture::new().await;
    let directory = fixture.path("failed");
    let query = format!("COPY (SELECT 1 / (gate(n, 2500) - 2500) AS n FROM t) TO '{directory}/' STORED AS parquet");
    let failed = tokio::spawn(fixture.frames.sql(&query).await.unwrap().collect());
    fixture.wait_for_temp_files("failed", 3).await;
    with_gate(2500, |gate| gate.is_open = true);
    let error = failed.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("Divide by zero"), "{error}");
    assert_eq!(fixture.names("failed"), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_fails_ends_while_another_partition_is_written() {
    let fixture = Fixture::new().await;
    let query = format!(
        "COPY (SELECT 1 / (gate(held(n, 2150), 50) - 50) AS n FROM t) TO '{}/' STORED AS csv",
        fixture.path("cancelled")
    );
    let failed = tokio::spawn(fixture.frames.sql(&query).await.unwrap().collect());
    // The third partition is blocked in its second batch, before its file is created.
    tokio::task::spawn_blocking(|| wait_at_gate(2150, |gate| gate.node.is_some())).await.unwrap();
    with_gate(50, |gate| gate.is_open = true);
    let error = failed.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("Divide by zero"), "{error}");
    assert_eq!(fixture.names("cancelled"), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_is_dropped_leaves_no_file() {
    let fixture = Fixture::new().await;
    let directory = fixture.path("dropped");
    let query = format!("COPY (SELECT gate(n, 2600) AS n FROM t) TO '{directory}/' STORED AS csv");
    let dropped = tokio::spawn(fixture.frames.sql(&query).await.unwrap().collect());
    fixture.wait_for_temp_files("dropped", 3).await;
    dropped.abort();
    assert!(dropped.await.unwrap_err().is_cancelled());
    with_gate(2600, |gate| gate.is_open = true);
    while !fixture.names("dropped").is_empty() {
        tokio::task::yield_now().await;
    }
}

static STORE: LazyLock<Arc<InMemory>> = LazyLock::new(Arc::default);

/// Registers a store in memory on this node.
#[task(crate = starling_runtime)]
fn add_store(url: &str) -> Result<()> {
    let store = Arc::clone(&*STORE);
    node::node_runtime_env()?.register_object_store(&Url::parse(url).unwrap(), store);
    Ok(())
}

async fn objects() -> Vec<String> {
    let mut objects: Vec<String> =
        STORE.list(None).map_ok(|object| object.location.to_string()).try_collect().await.unwrap();
    objects.sort_unstable();
    objects
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_get_their_final_names_directly_and_a_failed_query_leaves_none() {
    let fixture = Fixture::new().await;
    for node in &fixture.cluster.nodes()[1..] {
        let call = add_store::task("s3://in-memory".to_owned()).workers([node.id().hex()]);
        fixture.cluster.submit(call).result().await.unwrap();
    }
    let query = "COPY (SELECT 1 / (gate(n, 2700) - 2700) AS n FROM t) TO 's3://in-memory/failed/' STORED AS csv";
    let failed = tokio::spawn(fixture.frames.sql(query).await.unwrap().collect());
    while objects().await.len() < 3 {
        assert!(!failed.is_finished(), "{:?}", failed.await);
        tokio::task::yield_now().await;
    }
    with_gate(2700, |gate| gate.is_open = true);
    failed.await.unwrap().unwrap_err();
    assert_eq!(objects().await, Vec::<String>::new());

    assert_eq!(fixture.count("COPY (SELECT n FROM t) TO 's3://in-memory/good/' STORED AS json").await, 4000);
    let names: Vec<String> = objects().await;
    assert_parts(&names.iter().map(|name| name.replace("good/", "")).collect::<Vec<_>>(), "json", 4);
    let third = STORE.get(&ObjectPath::from(names[2].as_str())).await.unwrap().bytes().await.unwrap();
    assert!(third.starts_with(b"{\"n\":2000}\n") && third.ends_with(b"{\"n\":2999}\n"));
    let again = "COPY (SELECT n FROM t LIMIT 5) TO 's3://in-memory/good/' STORED AS json";
    let refused = fixture.frames.sql(again).await.unwrap().collect().await.unwrap_err().to_string();
    assert!(refused.contains("holds json files already (4, such as s3://in-memory/good/part-00000-"), "{refused}");
    assert_eq!(fixture.count(&format!("{again} OPTIONS (existing_files replace)")).await, 5);
    assert_eq!(objects().await.len(), 1);
    assert_eq!(fixture.count("COPY (SELECT n FROM t LIMIT 10) TO 's3://in-memory/one.csv'").await, 10);
    assert_eq!(objects().await.last().map(String::as_str), Some("one.csv"));
    assert_eq!(objects().await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_inserted_as_files_beside_those_that_are_there() {
    let fixture = Fixture::new().await;
    let directory = fixture.path("table");
    fixture.count(&format!("COPY (SELECT n FROM t WHERE n < 10) TO '{directory}/first.parquet'")).await;
    let create = format!("CREATE EXTERNAL TABLE u (n BIGINT) STORED AS PARQUET LOCATION '{directory}/'");
    fixture.frames.sql(&create).await.unwrap();
    assert_eq!(fixture.count("INSERT INTO u SELECT n FROM t").await, 4000);
    assert_eq!(fixture.names("table").len(), 5);
    assert_eq!(fixture.count("INSERT INTO u SELECT n + 10000 FROM u WHERE n < 10").await, 20);
    assert_eq!(fixture.count("INSERT INTO u VALUES (-1), (-2)").await, 2);
    let sums = fixture.frames.sql("SELECT count(*), sum(n) FROM u").await.unwrap().collect().await.unwrap();
    let sum = |column: usize| sums[0].column(column).as_primitive::<Int64Type>().value(0);
    assert_eq!((sum(0), sum(1)), (10 + 4000 + 20 + 2, 45 + 3999 * 2000 + 2 * 45 + 20 * 10000 - 3));
    assert!(fixture.names("table").iter().all(|name| name.ends_with(".parquet")), "{:?}", fixture.names("table"));
    let overwrite = fixture.frames.sql("INSERT OVERWRITE u SELECT n FROM t").await.unwrap().collect().await;
    assert!(overwrite.unwrap_err().to_string().contains("Overwrites are not implemented"));
}

#[tokio::test(flavor = "multi_thread")]
async fn inserted_rows_are_visible_with_any_file_extension() {
    let fixture = Fixture::new().await;
    for (name, text) in [("a.tsv", "n\n-1\n"), ("a.jsonl", "{\"n\": -1}\n")] {
        let directory = fixture.path(&name.replace('.', "-"));
        fs::create_dir(&directory).unwrap();
        fs::write(format!("{directory}/{name}"), text).unwrap();
        fixture.frames.register("u", TableSource::new(format!("{directory}/"))).await.unwrap();
        assert_eq!(fixture.count("INSERT INTO u SELECT n FROM t WHERE n < 10").await, 10);
        let rows = fixture.frames.sql("SELECT count(*), sum(n) FROM u").await.unwrap().collect().await.unwrap();
        let value = |column: usize| rows[0].column(column).as_primitive::<Int64Type>().value(0);
        assert_eq!((value(0), value(1)), (11, 44), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_an_earlier_write_are_refused_or_replaced_and_never_mixed() {
    let fixture = Fixture::new().await;
    let fails = async |statement: &str| {
        let error = fixture.frames.sql(statement).await.unwrap().collect().await.unwrap_err();
        error.to_string()
    };
    for format in ["parquet", "csv", "json"] {
        let directory = fixture.path(format);
        let copy = |what: &str, options: &str| format!("COPY {what} TO '{directory}/' STORED AS {format} {options}");
        fixture.count(&copy("t", "")).await;
        let old = fixture.names(format);
        // The refusal comes first: if the query ran, it would fail with another error.
        let error = fails(&copy("(SELECT 1 / (n - n) AS n FROM t)", "")).await;
        assert!(
            error.contains(&format!("holds {format} files already (4, such as {directory}/{})", old[0])),
            "{error}"
        );
        assert!(error.contains("OPTIONS (existing_files replace)"), "{error}");
        assert_eq!(fixture.names(format), old);

        fs::write(format!("{directory}/README.md"), "ours").unwrap();
        let small_query = "(SELECT n FROM t WHERE n < 10 ORDER BY n)";
        fails(&copy("(SELECT 1 / (n - 5) AS n FROM t)", "OPTIONS (existing_files replace)")).await;
        assert_eq!(fixture.names(format)[1..], old, "a write that fails has replaced nothing");
        assert_eq!(fixture.count(&copy(small_query, "OPTIONS (existing_files replace)")).await, 10);
        let new = fixture.names(format);
        assert_eq!((new.len(), new[0].as_str()), (2, "README.md"), "{new:?}");
        assert_eq!(read(&Path::new(&directory).join(&new[1])).await, (0..10).collect::<Vec<_>>());
        assert_eq!(fixture.count(&copy(small_query, "OPTIONS (existing_files append)")).await, 10);
        assert_eq!(fixture.names(format).len(), 3);

        // A file that no write made is never removed.
        fs::copy(Path::new(&directory).join(&new[1]), format!("{directory}/mine.{format}")).unwrap();
        let error = fails(&copy("t", "OPTIONS (existing_files replace)")).await;
        assert!(error.contains(&format!("{directory}/mine.{format} would be read with the new files")), "{error}");
        assert_eq!(fixture.names(format).len(), 4);
    }
    let explained =
        format!("EXPLAIN COPY t TO '{}/' STORED AS csv OPTIONS (existing_files replace)", fixture.path("csv"));
    fixture.frames.sql(&explained).await.unwrap().collect().await.unwrap();
    let wrong = format!("COPY t TO '{}/' STORED AS csv OPTIONS (existing_files yes)", fixture.path("new"));
    assert!(fails(&wrong).await.contains("it may be refuse, replace, replace_partitions or append"));

    let frame = || async { fixture.frames.context().table("t").await.unwrap() };
    let directory = fixture.path("frame/");
    frame().await.write_csv(&directory, DataFrameWriteOptions::new(), None).await.unwrap();
    let refused = frame().await.write_csv(&directory, DataFrameWriteOptions::new(), None).await.unwrap_err();
    assert!(refused.to_string().contains("existing_files(ExistingFiles::Replace) before write_csv"), "{refused}");
    let replacing = frame().await.existing_files(ExistingFiles::Replace);
    replacing.write_csv(&directory, DataFrameWriteOptions::new(), None).await.unwrap();
    assert_partitions(&fixture, "frame", "csv").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_that_are_split_by_columns_are_replaced_too() {
    let fixture = Fixture::new().await;
    let directory = fixture.path("split");
    let copy = |rows: &str, options: &str| {
        format!("COPY ({rows}) TO '{directory}/' STORED AS parquet PARTITIONED BY (k) {options}")
    };
    fixture.count(&copy("SELECT n, n % 3 AS k FROM t WHERE n >= (SELECT min(n) FROM t)", "")).await;
    let again = copy("SELECT n, 7 AS k FROM t WHERE n < 5", "OPTIONS (existing_files replace)");
    assert_eq!(fixture.count(&again).await, 5);
    let create = format!("CREATE EXTERNAL TABLE split STORED AS PARQUET LOCATION '{directory}/'");
    fixture.frames.sql(&create).await.unwrap();
    let rows =
        fixture.frames.sql("SELECT count(*) AS n, min(k) AS k FROM split").await.unwrap().to_string().await.unwrap();
    assert!(rows.contains("| 5 | 7 |"), "{rows}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_replaces_only_the_partitions_that_get_rows() {
    let fixture = Fixture::new().await;
    let directory = fixture.path("days/");
    for rows in ["SELECT n, n % 2 AS day FROM t", "SELECT n, 1 AS day FROM t WHERE n < 5"] {
        let frame = fixture.frames.sql(rows).await.unwrap().existing_files(ExistingFiles::ReplacePartitions);
        let options = DataFrameWriteOptions::new().with_partition_by(vec!["day".to_owned()]);
        frame.write_parquet(&directory, options, None).await.unwrap();
    }
    let counts = format!("SELECT count(*) FILTER (WHERE day = 0) AS a, count(*) AS b FROM '{directory}'");
    let counts = fixture.frames.sql(&counts).await.unwrap().to_string().await.unwrap();
    assert!(counts.contains("| 2000 | 2005 |"), "{counts}");
}

/// Stops a worker when all files but one are complete. Also deletes its files if `loses_disk` is set.
async fn lose_a_worker(number: i64, loses_disk: bool) {
    let fixture = Fixture::new().await;
    let path = fixture.path("lost");
    let mut progress = fixture.frames.progress();
    let query = format!("COPY (SELECT gate(n, {number}) AS n FROM t) TO '{path}/' STORED AS parquet");
    let written = tokio::spawn(fixture.frames.sql(&query).await.unwrap().collect());
    let gate = tokio::task::spawn_blocking(move || wait_at_gate(number, |gate| gate.node.is_some())).await.unwrap();
    fixture.wait_for_temp_files("lost", 3).await;
    // A task still uses its file for a moment after that has appeared.
    progress.wait_for(|progress| progress.stages.iter().any(|stage| stage.done >= 3)).await.unwrap();
    let other = fixture.cluster.nodes()[1..].iter().find(|node| Some(node.id()) != gate.node).unwrap();
    other.mesh().shutdown().await;
    if loses_disk {
        for name in fixture.names("lost") {
            fs::remove_file(fixture.temp_dir.path().join("lost").join(name)).unwrap();
        }
    }
    with_gate(number, |gate| gate.is_open = true);
    let batches = written.await.unwrap().unwrap();
    assert_eq!(batches[0].column(0).as_primitive::<UInt64Type>().value(0), 4000);
    assert_partitions(&fixture, "lost", "parquet").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_worker_leaves_one_file_per_partition() {
    lose_a_worker(3500, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_lost_before_the_commit_are_written_again() {
    lose_a_worker(3600, true).await;
}
