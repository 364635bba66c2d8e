//! SQL queries on an embedded cluster, whose results must equal those of single-process DataFusion.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::{ArrayRef, AsArray, Float64Array, Int64Array, StringArray};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::arrow::util::pretty::pretty_format_batches;
use datafusion::dataframe::DataFrameWriteOptions;
use datafusion::datasource::MemTable;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::physical_plan::displayable;
use datafusion::prelude::{ParquetReadOptions, SessionContext};
use starling::frame::{FrameError, Frames, Persist, TableSource};
use starling::{Cluster, LocalOptions, MemoryConfig};
use starling_integration_tests::processes::ProcessCluster;
use tempfile::TempDir;
use tpchgen::generators::{
    CustomerGenerator, LineItemGenerator, NationGenerator, OrderGenerator, PartGenerator, PartSuppGenerator,
    RegionGenerator, SupplierGenerator,
};
use tpchgen_arrow::{
    CustomerArrow, LineItemArrow, NationArrow, OrderArrow, PartArrow, PartSuppArrow, RegionArrow, SupplierArrow,
};

use super::posts::{KnownPosts, known_posts};

const SCALE: f64 = 0.01;
const TABLES: [&str; 8] = ["customer", "lineitem", "nation", "orders", "part", "partsupp", "region", "supplier"];

fn table(name: &str) -> Box<dyn Iterator<Item = Result<RecordBatch, ArrowError>>> {
    match name {
        "customer" => Box::new(CustomerArrow::new(CustomerGenerator::new(SCALE, 1, 1))),
        "lineitem" => Box::new(LineItemArrow::new(LineItemGenerator::new(SCALE, 1, 1))),
        "nation" => Box::new(NationArrow::new(NationGenerator::new(SCALE, 1, 1))),
        "orders" => Box::new(OrderArrow::new(OrderGenerator::new(SCALE, 1, 1))),
        "part" => Box::new(PartArrow::new(PartGenerator::new(SCALE, 1, 1))),
        "partsupp" => Box::new(PartSuppArrow::new(PartSuppGenerator::new(SCALE, 1, 1))),
        "region" => Box::new(RegionArrow::new(RegionGenerator::new(SCALE, 1, 1))),
        "supplier" => Box::new(SupplierArrow::new(SupplierGenerator::new(SCALE, 1, 1))),
        other => panic!("no table {other}"),
    }
}

/// Writes the tables of TPC-H, one Parquet file each.
async fn tpch() -> TempDir {
    let directory = TempDir::new().unwrap();
    let plain = SessionContext::new();
    for name in TABLES {
        let batches = table(name).collect::<Result<Vec<_>, _>>().unwrap();
        let path = directory.path().join(format!("{name}.parquet"));
        let frame = plain.read_batches(batches).unwrap();
        let options = DataFrameWriteOptions::new().with_single_file_output(true);
        frame.write_parquet(path.to_str().unwrap(), options, None).await.unwrap();
    }
    directory
}

async fn register(context: &SessionContext, directory: &Path) {
    for name in TABLES {
        let path = directory.join(format!("{name}.parquet"));
        context.register_parquet(name, path.to_str().unwrap(), ParquetReadOptions::default()).await.unwrap();
    }
    // Even small files are then split into several partitions.
    context.sql("SET datafusion.optimizer.repartition_file_min_size = 1000").await.unwrap();
}

/// The rows of the result as strings, sorted unless the query orders them.
pub(super) async fn answer(context: &SessionContext, query: &str) -> Vec<String> {
    let batches = context.sql(query).await.unwrap().collect().await.unwrap();
    let text = pretty_format_batches(&batches).unwrap().to_string();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    // An ORDER BY inside parentheses does not order the result.
    if !query.to_lowercase().rsplit(')').next().unwrap_or_default().contains("order by") {
        lines.sort_unstable();
    }
    lines
}

fn query(number: usize) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../bench/src/tpch/queries/q{number:02}.sql"));
    // A fraction in query 11 depends on the scale.
    std::fs::read_to_string(path).unwrap().replace("{fraction}", &(0.0001 / SCALE).to_string())
}

/// Two sessions with the same tables: one in single-process DataFusion, one on the cluster.
struct SessionPair {
    plain: SessionContext,
    frames: Frames,
}

impl SessionPair {
    /// Creates the in-memory tables `a`, `b` and `nested`. They have several partitions, NULLs, and keys with zero, one
    /// or many matches.
    async fn with_small_tables(cluster: &Cluster) -> SessionPair {
        let sessions = SessionPair { plain: SessionContext::new(), frames: Frames::fresh(cluster) };
        for context in [&sessions.plain, sessions.frames.context()] {
            for (name, from) in [("a", 0), ("b", 40)] {
                let partitions = (0..3).map(|part| vec![small_batch(from + part * 20)]).collect();
                let table = MemTable::try_new(small_batch(0).schema(), partitions).unwrap();
                context.register_table(name, Arc::new(table)).unwrap();
            }
            let nested = "CREATE TABLE nested AS SELECT k, [k, NULL, k + 1] AS list, {'x': k, 'y': s} AS pair FROM a";
            context.sql(nested).await.unwrap().collect().await.unwrap();
        }
        sessions
    }

    async fn assert_same_result(&self, query: &str) {
        let expected = answer(&self.plain, query).await;
        let plan = self.frames.sql(query).await.unwrap().create_physical_plan().await.unwrap();
        let plan = displayable(&*plan).indent(false).to_string();
        assert!(plan.contains("MeshExec"), "{query} does not run on the cluster:\n{plan}");
        assert_eq!(answer(self.frames.context(), query).await, expected, "{query}\n{plan}");
    }
}

/// Rows with the keys from `from` to `from + 19`. Some keys occur twice, and some are NULL.
fn small_batch(from: i64) -> RecordBatch {
    let keys = (from..from + 20).flat_map(|key| vec![(key % 7 != 3).then_some(key); 1 + (key % 3 == 0) as usize]);
    let keys: Vec<Option<i64>> = keys.collect();
    let texts = keys.iter().map(|key| key.filter(|key| key % 5 != 1).map(|key| format!("text {}", key % 11)));
    let texts: StringArray = texts.collect();
    let numbers: Float64Array = keys.iter().enumerate().map(|(row, _)| Some(row as f64 / 4.0)).collect();
    RecordBatch::try_from_iter([
        ("k", Arc::new(Int64Array::from(keys)) as ArrayRef),
        ("s", Arc::new(texts)),
        ("x", Arc::new(numbers)),
    ])
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_query_matches_datafusion() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    let kinds = [
        "JOIN",
        "LEFT JOIN",
        "RIGHT JOIN",
        "FULL JOIN",
        "LEFT SEMI JOIN",
        "RIGHT SEMI JOIN",
        "LEFT ANTI JOIN",
        "RIGHT ANTI JOIN",
    ];
    for kind in kinds {
        for on in ["a.k = b.k", "a.k = b.k AND a.x < b.x", "a.k < b.k - 30", "a.x = b.x AND a.s <> b.s"] {
            sessions.assert_same_result(&format!("SELECT * FROM a {kind} b ON {on}")).await;
        }
    }
    for query in [
        "SELECT a.k, b.k FROM a CROSS JOIN b WHERE a.x + b.x > 12",
        "SELECT count(*), count(k), sum(k), avg(x), min(s), max(s), count(DISTINCT s) FROM a",
        "SELECT s, count(*), sum(x), round(stddev(x), 9), array_agg(k ORDER BY k) FROM a GROUP BY s",
        "SELECT k % 3, s, sum(x) FROM a GROUP BY ROLLUP (k % 3, s)",
        "SELECT DISTINCT s FROM a",
        "SELECT * FROM a ORDER BY k NULLS FIRST, x LIMIT 7 OFFSET 3",
        "SELECT * FROM a ORDER BY s DESC, k, x",
        "SELECT k, x, sum(x) OVER (PARTITION BY s ORDER BY k, x), row_number() OVER (ORDER BY k, x), lag(x) OVER (ORDER BY k, x) FROM a",
        "SELECT k FROM a UNION ALL SELECT k FROM b",
        "SELECT k, s FROM a UNION SELECT k, s FROM b",
        "SELECT k FROM a INTERSECT SELECT k FROM b",
        "SELECT k FROM a EXCEPT SELECT k FROM b",
        "SELECT * FROM a WHERE k IN (SELECT k FROM b WHERE x > 2)",
        "SELECT * FROM a WHERE k NOT IN (SELECT k FROM b WHERE k IS NOT NULL)",
        "SELECT * FROM a WHERE k NOT IN (SELECT k FROM b)",
        "SELECT * FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.x > 1)",
        "SELECT * FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.k = a.k)",
        "SELECT k, (SELECT max(x) FROM b WHERE b.k = a.k) FROM a",
        "SELECT * FROM a WHERE x > (SELECT avg(x) FROM b)",
        "WITH big AS (SELECT s, sum(x) AS total FROM a GROUP BY s) SELECT * FROM big JOIN big AS other ON big.total < other.total",
        "SELECT k, unnest(list) FROM nested",
        "SELECT pair['x'], count(*) FROM nested GROUP BY 1",
        "SELECT CASE WHEN k > 20 THEN 'high' WHEN k IS NULL THEN 'none' ELSE 'low' END AS c, count(*) FROM a GROUP BY c",
        "SELECT date_bin(INTERVAL '1 day', to_timestamp(k * 10000)) AS day, count(*) FROM a GROUP BY day",
        "SELECT approx_distinct(k), median(x), first_value(k ORDER BY k, x) FROM a",
        "SELECT x, row_number() OVER (PARTITION BY k ORDER BY x) FROM a WHERE k = 5",
        "SELECT x, sum(x) OVER (PARTITION BY k, s ORDER BY x ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) FROM a WHERE k = 5",
        "SELECT value, row_number() OVER (PARTITION BY value % 3 ORDER BY value) FROM generate_series(1, 9)",
        "SELECT count(*) FROM a CROSS JOIN b WHERE a.k > (SELECT min(k) FROM b) - 30",
        "SELECT s, k FROM a WHERE s LIKE '%1%' OR regexp_like(s, '[5-7]$')",
    ] {
        sessions.assert_same_result(query).await;
    }
    cluster.shutdown().await;
}

/// The insert is rejected, as without a cluster, and writes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn nulls_are_not_inserted_into_non_nullable_columns() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::local(2).await.unwrap();
    let frames = Frames::of(&cluster);
    let create = "CREATE EXTERNAL TABLE t (a BIGINT NOT NULL, b BIGINT) STORED AS PARQUET LOCATION";
    frames.sql(&format!("{create} '{}/'", dir.path().display())).await.unwrap();
    let insert = async |values: &str| {
        frames.sql(&format!("INSERT INTO t {values}")).await?.collect().await.map_err(FrameError::from)
    };
    insert("VALUES (1, 2)").await.unwrap();
    assert!(insert("VALUES (NULL, 3)").await.is_err());
    assert!(insert("(b) VALUES (4)").await.is_err());
    let rows = answer(frames.context(), "SELECT a, b FROM t").await;
    assert!(rows.contains(&"| 1 | 2 |".to_owned()) && rows.len() == 5, "{rows:?}");
    cluster.shutdown().await;
}

/// The query sets no date or time format options.
#[tokio::test(flavor = "multi_thread")]
async fn times_are_written_to_csv_files_by_the_workers() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::local(2).await.unwrap();
    let frames = Frames::of(&cluster);
    let path = dir.path().join("times.csv").display().to_string();
    let rows = "SELECT value AS n, to_timestamp(value) AS t, CAST(to_timestamp(value) AS DATE) AS d FROM generate_series(1, 2)";
    frames.sql(&format!("COPY ({rows} ORDER BY n) TO '{path}'")).await.unwrap().collect().await.unwrap();
    let written = std::fs::read_to_string(path).unwrap();
    assert_eq!(written, "n,t,d\n1,1970-01-01T00:00:01,1970-01-01\n2,1970-01-01T00:00:02,1970-01-01\n");
    cluster.shutdown().await;
}

/// The client runs plans that cannot be sent, over tables of every kind.
#[tokio::test(flavor = "multi_thread")]
async fn unserializable_plans_run_on_the_client() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    sessions.frames.sql("SELECT * FROM a").await.unwrap().persist("kept").await.unwrap();
    sessions.plain.sql("CREATE VIEW kept AS SELECT * FROM a").await.unwrap().collect().await.unwrap();
    for query in [
        "WITH RECURSIVE r AS (SELECT k FROM kept WHERE k < 4 UNION ALL SELECT k + 1 FROM r WHERE k < 9) SELECT k, count(*) FROM r GROUP BY k",
        "SELECT count(*) FROM generate_series(1, 9)",
        "SELECT count(k) FROM (SELECT k FROM kept LIMIT 4294967296)",
        "SELECT k, count(*) FILTER (WHERE k > 9) OVER (PARTITION BY s), sum(x) FILTER (WHERE k > 9) OVER (ORDER BY k, x) FROM a",
        "SELECT count(*), sum(x) FROM a GROUP BY GROUPING SETS (())",
        "SELECT 40 + 2",
    ] {
        assert_eq!(answer(sessions.frames.context(), query).await, answer(&sessions.plain, query).await, "{query}");
    }
    cluster.shutdown().await;
}

/// DataFusion's own plan serialization omits or changes these properties.
#[tokio::test(flavor = "multi_thread")]
async fn properties_dropped_by_plan_serialization_reach_the_workers() {
    const ALL: &str = "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING";
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    for query in [
        format!("SELECT x, first_value(s) IGNORE NULLS OVER (ORDER BY x, k {ALL}) FROM a").as_str(),
        &format!("SELECT x, last_value(k) IGNORE NULLS OVER (PARTITION BY s ORDER BY x, k {ALL}) FROM a"),
        "SELECT x, k, nth_value(k, 3) IGNORE NULLS OVER (ORDER BY x, k), lag(s) IGNORE NULLS OVER (ORDER BY x, k) FROM a",
        // A reversed scan of the first order gives the second.
        &format!(
            "SELECT x, nth_value(k, 2) OVER (ORDER BY x, k {ALL}), nth_value(k, 2) OVER (ORDER BY x DESC, k DESC {ALL}),
             lead(k, 2) OVER (ORDER BY x DESC, k DESC), first_value(k) IGNORE NULLS OVER (ORDER BY x DESC, k DESC {ALL}) FROM a"
        ),
        "SELECT arrow_cast(x, 'Float16') + arrow_cast(1.5, 'Float16') AS h, k + arrow_cast(2, 'Float16') FROM a",
        "SELECT k FROM a WHERE arrow_cast(x, 'Float16') IN (arrow_cast(0.25, 'Float16'), arrow_cast(2, 'Float16'))",
        "SELECT arrow_metadata(with_metadata(k, 'unit', 'm'), 'unit'), count(*) FROM a GROUP BY 1",
    ] {
        sessions.assert_same_result(query).await;
    }
    for context in [&sessions.plain, sessions.frames.context()] {
        context.sql("SET TIME ZONE = '+05:00'").await.unwrap();
    }
    sessions.assert_same_result("SELECT to_timestamp(k), arrow_typeof(to_timestamp(k)) FROM a").await;
    cluster.shutdown().await;
}

/// The client detects plans that would change on a worker and runs them itself, as well as functions that only its
/// session knows.
#[tokio::test(flavor = "multi_thread")]
async fn plans_that_do_not_round_trip_are_not_sent() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    for context in [&sessions.plain, sessions.frames.context()] {
        let identity = Arc::new(|args: &[ColumnarValue]| Ok(args[0].clone()));
        context.register_udf(create_udf(
            "mine",
            vec![DataType::Int64],
            DataType::Int64,
            Volatility::Immutable,
            identity,
        ));
    }
    for query in [
        "SELECT k, x, sum(x) FILTER (WHERE k > 9) OVER (ORDER BY x, k) FROM a",
        "SELECT mine(k) FROM a WHERE mine(k) > 3",
    ] {
        let plan = sessions.frames.sql(query).await.unwrap().create_physical_plan().await.unwrap();
        let plan = displayable(&*plan).indent(false).to_string();
        assert!(!plan.contains("MeshExec"), "{query} runs on the cluster:\n{plan}");
        assert_eq!(answer(sessions.frames.context(), query).await, answer(&sessions.plain, query).await, "{query}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scalar_subqueries_have_one_value_in_every_position() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    for query in [
        "SELECT sum(x + (SELECT max(k) FROM b)), (SELECT min(k) FROM b WHERE k > (SELECT avg(k) FROM a)) FROM a",
        "SELECT k, x FROM a ORDER BY x * (SELECT -count(*) FROM b), k",
        "SELECT a.k, b.x FROM a JOIN b ON a.k = b.k + (SELECT min(k) FROM a)",
        "SELECT x, lag(k + (SELECT max(k) FROM b)) OVER (ORDER BY x, k), sum(k + (SELECT min(k) FROM b)) OVER (ORDER BY x, k) FROM a",
        "SELECT s, count(*) FROM a GROUP BY s HAVING count(*) > (SELECT count(*) / 20 FROM b)",
        "SELECT k FROM a WHERE s = (SELECT s FROM b WHERE false) OR k = (SELECT max(k) FROM a)",
    ] {
        sessions.assert_same_result(query).await;
    }
    let several = "SELECT k, (SELECT x FROM b) FROM a";
    for context in [&sessions.plain, sessions.frames.context()] {
        let error = context.sql(several).await.unwrap().collect().await.unwrap_err().to_string();
        assert!(error.contains("Scalar subquery returned more than one row"), "{error}");
    }
    let above = sessions.frames.sql("SELECT k FROM a WHERE x > (SELECT avg(x) FROM a)").await.unwrap();
    above.persist("above").await.unwrap();
    sessions.plain.sql("CREATE VIEW above AS SELECT k FROM a WHERE x > (SELECT avg(x) FROM a)").await.unwrap();
    sessions.assert_same_result("SELECT count(*), sum(k) FROM above").await;
    cluster.shutdown().await;
}

/// Identical stages run once for all their consumers.
#[tokio::test(flavor = "multi_thread")]
async fn common_subplans_give_the_same_rows_to_both_consumers() {
    const TOTALS: &str = "WITH v AS (SELECT s, sum(x) AS total FROM a GROUP BY s)";
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    sessions.frames.sql("SELECT * FROM a").await.unwrap().persist("kept").await.unwrap();
    sessions.plain.sql("CREATE VIEW kept AS SELECT * FROM a").await.unwrap().collect().await.unwrap();
    // Both sides of a join then cross an exchange, however small they are.
    for limit in ["hash_join_single_partition_threshold", "hash_join_single_partition_threshold_rows"] {
        sessions.frames.context().sql(&format!("SET datafusion.optimizer.{limit} = 0")).await.unwrap();
    }
    for query in [
        format!("{TOTALS} SELECT * FROM v WHERE total = (SELECT max(total) FROM v)").as_str(),
        &format!("{TOTALS} SELECT k, (SELECT max(total) FROM v), (SELECT max(total) FROM v) + 1 FROM b"),
        &format!("{TOTALS} SELECT k, (SELECT max(total) FROM v), (SELECT min(total) FROM v) FROM b"),
        &format!("{TOTALS} SELECT * FROM v UNION ALL SELECT * FROM v"),
        &format!("{TOTALS} SELECT * FROM v JOIN v AS w ON v.s = w.s"),
        &format!("{TOTALS} SELECT * FROM v JOIN v AS w ON v.total = w.total + 1 OR v.s = w.s"),
        &format!("{TOTALS} SELECT * FROM v LEFT JOIN v AS w ON v.s = upper(w.s)"),
        "SELECT * FROM a JOIN a AS c ON a.k = c.k",
        "SELECT * FROM a JOIN a AS c ON a.k = c.k + 1",
        "SELECT k, s FROM a INTERSECT SELECT k, s FROM a",
        "SELECT k, count(*) FROM (SELECT k FROM a UNION ALL SELECT k FROM a) GROUP BY k",
        "SELECT * FROM kept JOIN kept AS c ON kept.k = c.k",
        "SELECT kept.k, c.k FROM kept CROSS JOIN kept AS c",
        "SELECT * FROM kept UNION ALL SELECT * FROM kept",
    ] {
        sessions.assert_same_result(query).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stages_shared_with_a_subquery_are_released_with_the_query() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    let totals = "WITH v AS (SELECT s, sum(x) AS total FROM a GROUP BY s)";
    sessions.assert_same_result(&format!("{totals} SELECT * FROM v WHERE total = (SELECT max(total) FROM v)")).await;
    eventually("the release of what was shared", || stored_count(&cluster) == 0).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_know_their_files_and_positions() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair { plain: SessionContext::new(), frames: Frames::fresh(&cluster) };
    for format in ["parquet", "csv"] {
        let table_dir = dir.path().join(format);
        for (name, from) in [("one", 0), ("two", 100)] {
            let rows = format!("SELECT value AS n FROM generate_series({from}, {})", from + 9);
            let copy = format!("COPY ({rows}) TO '{}/{name}.{format}'", table_dir.display());
            sessions.plain.sql(&copy).await.unwrap().collect().await.unwrap();
        }
        for context in [&sessions.plain, sessions.frames.context()] {
            let create = format!(
                "CREATE EXTERNAL TABLE {format} STORED AS {} LOCATION '{}/'",
                format.to_uppercase(),
                table_dir.display()
            );
            context.sql(&create).await.unwrap();
        }
        sessions
            .assert_same_result(&format!("SELECT n, input_file_name(), upper(input_file_name()) FROM {format}"))
            .await;
        sessions
            .assert_same_result(&format!("SELECT n FROM {format} WHERE input_file_name() LIKE '%/two.%' AND n > 103"))
            .await;
        sessions.assert_same_result(&format!("SELECT input_file_name(), sum(n) FROM {format} GROUP BY 1")).await;
    }
    sessions.assert_same_result("SELECT n, file_row_index(), file_row_index() + 1 FROM parquet").await;
    sessions.assert_same_result("SELECT n FROM parquet WHERE file_row_index() > 6").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deeply_nested_expressions_reach_the_workers() {
    let cluster = Cluster::local(1).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    // The alternating operators make each term one level deeper.
    sessions.assert_same_result(&format!("SELECT k{} AS n FROM a", " + 2 - k".repeat(35))).await;
    sessions.assert_same_result(&format!("SELECT {}k{} AS n FROM a", "k - (".repeat(12), ")".repeat(12))).await;
    cluster.shutdown().await;
}

/// Generated queries contain such expressions. A stack overflow would abort the process.
#[test]
fn an_expression_too_deep_for_the_threads_stack_is_refused_with_the_limit() {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let cluster = Cluster::local(1).await.unwrap();
            let frames = Frames::of(&cluster);
            let casts = "::BIGINT".repeat(999);
            let error =
                frames.sql(&format!("SELECT value{casts} FROM generate_series(1, 3)")).await.unwrap_err().to_string();
            assert!(error.contains("1000 levels") && error.contains("allows only"), "{error}");
            cluster.shutdown().await;
        });
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(run).unwrap().join().unwrap();
}

/// The plan of the stage that scans a table in memory contains its rows.
#[tokio::test(flavor = "multi_thread")]
async fn plans_of_any_size_reach_the_workers() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair { plain: SessionContext::new(), frames: Frames::fresh(&cluster) };
    for (name, rows) in [("small", 1_000), ("large", 300_000), ("huge", 2_000_000)] {
        for context in [&sessions.plain, sessions.frames.context()] {
            let numbers: Int64Array = (0..rows).map(|n| Some(n * 7919 % 1_000_003)).collect();
            let batch = RecordBatch::try_from_iter([("n", Arc::new(numbers) as ArrayRef)]).unwrap();
            let table = MemTable::try_new(batch.schema(), vec![vec![batch]]).unwrap();
            context.register_table(name, Arc::new(table)).unwrap();
        }
        sessions.assert_same_result(&format!("SELECT n % 10 AS d, count(*), sum(n) FROM {name} GROUP BY d")).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_shows_stages_and_their_metrics() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    let query = "SELECT s, count(*) FROM a GROUP BY s ORDER BY s";
    let text = answer(sessions.frames.context(), &format!("EXPLAIN {query}")).await.join("\n");
    assert!(text.contains("MeshExec: stages=") && text.contains("ExchangeSourceExec: stage="), "{text}");
    let text = answer(sessions.frames.context(), &format!("EXPLAIN ANALYZE {query}")).await.join("\n");
    let stage = text.lines().find(|line| line.contains("StageExec: stage=0")).unwrap();
    assert!(stage.contains("output_rows=") && !stage.contains("output_rows=0"), "{text}");
    let scan = text.lines().find(|line| line.contains("DataSourceExec")).unwrap();
    let total_rows = small_batch(0).num_rows() + small_batch(20).num_rows() + small_batch(40).num_rows();
    assert!(stage.contains("tasks=3"), "{text}");
    assert!(text.contains(&format!("output_rows={total_rows}")) || scan.contains("metrics=[]"), "{text}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_persisted_frame_stays_in_the_cluster_until_it_is_dropped() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    let persisted = sessions.frames.sql("SELECT s, k, x * 2 AS double FROM a WHERE k > 5").await.unwrap();
    let persisted = persisted.persist("kept").await.unwrap();
    assert_eq!(persisted.schema().fields().len(), 3);
    sessions.plain.sql("CREATE VIEW kept AS SELECT s, k, x * 2 AS double FROM a WHERE k > 5").await.unwrap();
    for query in [
        "SELECT * FROM kept",
        "SELECT s, sum(double) FROM kept GROUP BY s",
        "SELECT kept.k FROM kept JOIN b ON kept.k = b.k",
    ] {
        sessions.assert_same_result(query).await;
    }
    assert!(stored_count(&cluster) > 0);
    drop(persisted);
    sessions.frames.context().deregister_table("kept").unwrap();
    eventually("the release of what was persisted", || stored_count(&cluster) == 0).await;
    cluster.shutdown().await;
}

fn stored_count(cluster: &Cluster) -> usize {
    cluster.nodes().iter().map(|node| node.store().len()).sum()
}

/// Polls until a condition holds.
async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

starling::functions!(|registry| {
    let thrice = Arc::new(|args: &[ColumnarValue]| {
        let values = ColumnarValue::values_to_arrays(args)?;
        let values = values[0].as_primitive::<Int64Type>();
        Ok(ColumnarValue::Array(Arc::new(values.unary::<_, Int64Type>(|value| value * 3))))
    });
    let thrice = create_udf("thrice", vec![DataType::Int64], DataType::Int64, Volatility::Immutable, thrice);
    registry.register_udf(Arc::new(thrice))?;
    Ok(())
});

#[tokio::test(flavor = "multi_thread")]
async fn functions_of_the_binary_run_on_the_workers() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    let lines = answer(sessions.frames.context(), "SELECT sum(thrice(k)) AS n FROM a").await;
    assert_eq!(lines, answer(&sessions.plain, "SELECT sum(k * 3) AS n FROM a").await);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_query_reports_the_cause_and_releases_its_data() {
    let cluster = Cluster::local(2).await.unwrap();
    let sessions = SessionPair::with_small_tables(&cluster).await;
    let frame = sessions.frames.sql("SELECT s, sum(10 / (k - k)) FROM a WHERE k > 3 GROUP BY s").await.unwrap();
    let error = frame.collect().await.unwrap_err();
    assert!(matches!(error.find_root(), DataFusionError::ArrowError(..)), "{error:?}");
    // The message is DataFusion's, followed by the task and node.
    let error = error.to_string();
    assert!(error.starts_with("Arrow error: Divide by zero error (task ") && error.contains(" on node "), "{error}");
    eventually("the release of everything", || stored_count(&cluster) == 0).await;
    // The session still works.
    sessions.assert_same_result("SELECT sum(x) FROM a").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_larger_than_memory_spills_and_finishes() {
    let dir = TempDir::new().unwrap();
    let memory = MemoryConfig { spill_directory: Some(dir.path().to_owned()), ..MemoryConfig::limited(32 << 20) };
    let cluster = Cluster::local_with(LocalOptions { memory, ..LocalOptions::new(2) }).await.unwrap();
    let frames = Frames::of(&cluster);
    // About 90 MB of rows cross an exchange and are sorted.
    let rows = "SELECT value AS n, value % 1000 AS g, repeat('x', 100) AS t FROM generate_series(1, 800000)";
    let query = format!(
        "WITH r AS ({rows}), w AS (SELECT n, t, row_number() OVER (PARTITION BY g ORDER BY n DESC) AS p FROM r) \
         SELECT count(*), sum(p), sum(length(t)) FROM w"
    );
    let mut peak_spilled = 0;
    let running_query = answer(frames.context(), &query);
    let sampler = async {
        loop {
            for node in cluster.nodes() {
                peak_spilled = peak_spilled.max(node.store().disk_bytes());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let lines = tokio::select! {
        lines = running_query => lines,
        () = sampler => unreachable!("the sampler never returns"),
    };
    assert_eq!(lines, answer(&SessionContext::new(), &query).await);
    assert!(peak_spilled > 0, "nothing was spilled");
    cluster.shutdown().await;
}

/// Real processes allow a kill in the middle of each query.
#[tokio::test(flavor = "multi_thread")]
async fn queries_survive_a_killed_worker() {
    let data = tpch().await;
    let plain = SessionContext::new();
    register(&plain, data.path()).await;
    let mut processes = ProcessCluster::start(env!("CARGO_BIN_EXE_test-node"), 3).unwrap();
    let cluster = processes.connect().await.unwrap();
    let frames = Frames::of(&cluster);
    register(frames.context(), data.path()).await;
    for number in [1, 3, 5, 15, 18, 21] {
        let query = query(number);
        let expected = answer(&plain, &query).await;
        let progress = frames.progress();
        let running_query = tokio::spawn({
            let (context, query) = (frames.context().clone(), query.clone());
            async move { answer(&context, &query).await }
        });
        // At least one task has finished, but the query has not.
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        while progress.borrow().tasks().0 == 0 && !running_query.is_finished() && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut worker = processes.workers.remove(0);
        worker.kill().unwrap();
        assert_eq!(running_query.await.unwrap(), expected, "query {number}");
        processes.start_worker(&[]).unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn known_posts_are_counted_exactly_by_sql() {
    let cluster = Cluster::local(2).await.unwrap();
    let frames = Frames::of(&cluster);
    for KnownPosts { path, expected } in known_posts() {
        frames.register("posts", TableSource::new(&path)).await.unwrap();
        let query = "SELECT \"PostTypeId\", count(*) FROM posts GROUP BY 1";
        let actual: BTreeMap<String, u64> =
            frames.sql(query).await.unwrap().collect().await.unwrap().iter().flat_map(pairs).collect();
        let expected: BTreeMap<String, u64> = serde_json::from_value(expected["by_post_type"].clone()).unwrap();
        assert_eq!(actual, expected, "{path}");
    }
    cluster.shutdown().await;
}

/// The rows of a batch with a number and a count.
fn pairs(batch: &RecordBatch) -> Vec<(String, u64)> {
    let numbers = batch.column(0).as_primitive::<Int64Type>();
    let counts = batch.column(1).as_primitive::<Int64Type>();
    numbers.values().iter().zip(counts.values()).map(|(number, count)| (number.to_string(), *count as u64)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn tpch_matches_datafusion_on_one_worker() {
    assert_tpch_matches(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tpch_matches_datafusion_on_three_workers() {
    assert_tpch_matches(3).await;
}

/// Query 15 reads its view in a subquery, too.
#[tokio::test(flavor = "multi_thread")]
async fn the_view_of_tpch_q15_is_computed_once() {
    let data = tpch().await;
    let cluster = Cluster::local(1).await.unwrap();
    let frames = Frames::of(&cluster);
    register(frames.context(), data.path()).await;
    let plan = frames.sql(&query(15)).await.unwrap().create_physical_plan().await.unwrap();
    let plan = displayable(&*plan).indent(false).to_string();
    assert_eq!(plan.lines().filter(|line| line.contains("lineitem.parquet")).count(), 1, "{plan}");
    cluster.shutdown().await;
}

async fn assert_tpch_matches(workers: usize) {
    let data = tpch().await;
    let plain = SessionContext::new();
    register(&plain, data.path()).await;
    let cluster = Cluster::local(workers).await.unwrap();
    let frames = Frames::of(&cluster);
    register(frames.context(), data.path()).await;
    for number in 1..=22 {
        let query = query(number);
        let expected = answer(&plain, &query).await;
        assert_eq!(answer(frames.context(), &query).await, expected, "query {number}");
    }
    cluster.shutdown().await;
}
