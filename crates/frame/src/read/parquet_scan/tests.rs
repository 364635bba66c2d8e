//! Compares the filtered scan with DataFusion's operators, on files of many kinds.

use std::fs::File;

use datafusion::arrow::array::{ArrayRef, BooleanArray, Decimal128Array, Int64Array, RecordBatch, StringArray};
use datafusion::arrow::compute::{cast, concat_batches, nullif};
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::basic::{Compression, Encoding};
use datafusion::parquet::file::properties::{WriterProperties, WriterPropertiesBuilder, WriterVersion};
use datafusion::physical_plan::collect;
use datafusion::prelude::{SessionConfig, SessionContext};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::*;

const ROWS: i64 = 3_000;

const TERMS: [&str; 14] = [
    "id > 1700",
    "id BETWEEN 700 AND 705",
    "id % 3 = 0",
    "small < 0",
    "byte IS NULL",
    "byte IS NOT NULL",
    "day < '1970-01-05'",
    "price > wide",
    "cents IN (0.05, -0.07)",
    "flag",
    "word = 'ä3' OR word IS NULL",
    "text LIKE '%7%'",
    "coalesce(real, 0) < 10",
    "nothing IS NULL",
];

/// Columns of every type that the filtered scan reads. This share of the cells is NULL.
fn rows(random: &mut ChaCha8Rng, nulls: f64) -> RecordBatch {
    let numbers: Vec<i64> =
        (0..ROWS).map(|row| if row / 200 % 3 == 0 { 5 } else { random.random_range(-99..99) }).collect();
    let cast_to = |data_type: DataType| cast(&Int64Array::from(numbers.clone()), &data_type).unwrap();
    let decimals = |factor: i128, digits: u8| {
        let units = Decimal128Array::from_iter_values(numbers.iter().map(|number| i128::from(*number) * factor));
        Arc::new(units.with_precision_and_scale(digits, 2).unwrap()) as ArrayRef
    };
    let words = StringArray::from_iter_values(numbers.iter().map(|number| format!("ä{}", number % 5)));
    let texts = StringArray::from_iter_values((0..ROWS).map(|row| format!("{row}€").repeat(row as usize % 23)));
    let columns = [
        ("small", cast_to(DataType::Int16)),
        ("byte", cast_to(DataType::UInt8)),
        ("day", cast_to(DataType::Date32)),
        ("time", cast_to(DataType::Timestamp(TimeUnit::Microsecond, Some("+01:00".into())))),
        ("real", cast_to(DataType::Float32)),
        ("cents", decimals(1, 5)),
        ("price", decimals(1 << 33, 15)),
        ("wide", decimals(-1 << 70, 30)),
        ("flag", cast_to(DataType::Boolean)),
        ("word", Arc::new(words)),
        ("bytes", cast(&texts, &DataType::Binary).unwrap()),
        ("text", Arc::new(texts)),
    ];
    let columns = columns.map(|(name, values)| {
        let is_null: BooleanArray = (0..ROWS).map(|_| Some(random.random_bool(nulls))).collect();
        (name, nullif(&values, &is_null).unwrap())
    });
    let id = ("id", Arc::new(Int64Array::from_iter_values(0..ROWS)) as ArrayRef);
    let nothing = ("nothing", Arc::new(Int64Array::new_null(ROWS as usize)) as ArrayRef);
    RecordBatch::try_from_iter(columns.into_iter().chain([id, nothing])).unwrap()
}

/// A session with the table `t`, which is read in windows of 256 rows.
struct Table {
    context: SessionContext,
    temp_dir: TempDir,
}

impl Table {
    async fn of(files: &[RecordBatch], properties: WriterPropertiesBuilder) -> Table {
        let (temp_dir, properties) = (tempfile::tempdir().unwrap(), properties.build());
        for (number, rows) in files.iter().enumerate() {
            let file = File::create(temp_dir.path().join(format!("{number}.parquet"))).unwrap();
            let mut writer = ArrowWriter::try_new(file, rows.schema(), Some(properties.clone())).unwrap();
            writer.write(rows).unwrap();
            writer.close().unwrap();
        }
        let context =
            SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1).with_batch_size(256));
        context.register_parquet("t", temp_dir.path().to_str().unwrap(), Default::default()).await.unwrap();
        Table { context, temp_dir }
    }

    async fn plan(&self, query: &str) -> Arc<dyn ExecutionPlan> {
        self.context.sql(query).await.unwrap().create_physical_plan().await.unwrap()
    }

    async fn rows(&self, plan: &Arc<dyn ExecutionPlan>) -> Result<RecordBatch> {
        Ok(concat_batches(&plan.schema(), &collect(Arc::clone(plan), self.context.task_ctx()).await?)?)
    }

    /// Asserts that a filtered scan gives DataFusion's answer, and returns the metrics of its scan.
    async fn compare(&self, query: &str) -> MetricsSet {
        let filtered = with_filtered_scans(self.plan(query).await).unwrap();
        assert_eq!(self.rows(&filtered).await.unwrap(), self.rows(&self.plan(query).await).await.unwrap(), "{query}");
        let mut plan = &filtered;
        while !plan.is::<FilteredScanExec>() {
            plan = plan.children().pop().unwrap_or_else(|| panic!("no filtered scan reads {query}"));
        }
        plan.downcast_ref::<FilteredScanExec>().unwrap().spec.source.metrics().clone_inner()
    }
}

fn metric_value(metrics: &MetricsSet, name: &str) -> usize {
    metrics.sum_by_name(name).map_or(0, |value| value.as_usize())
}

#[tokio::test]
async fn files_of_every_layout_give_the_rows_that_datafusion_reads() {
    for seed in 0..24 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_writer_version(if seed % 2 == 0 { WriterVersion::PARQUET_1_0 } else { WriterVersion::PARQUET_2_0 })
            .set_encoding(Encoding::PLAIN)
            .set_dictionary_enabled(seed % 4 != 3)
            .set_dictionary_page_size_limit(random.random_range(100..20_000))
            .set_write_batch_size(random.random_range(10..100))
            .set_data_page_row_count_limit(random.random_range(30..900))
            .set_max_row_group_row_count(Some(random.random_range(500..4_000)));
        let table = Table::of(&[rows(&mut random, [0.0, 0.02, 0.6][seed as usize % 3])], properties).await;
        let mut queries = vec!["SELECT * FROM t".to_owned()];
        for columns in ["*", "text, price + 1", "count(*)"] {
            let count = random.random_range(1..4);
            let terms: Vec<&str> = TERMS.sample(&mut random, count).copied().collect();
            queries.push(format!("SELECT {columns} FROM t WHERE ({})", terms.join(") AND (")));
        }
        for query in queries {
            assert_eq!(metric_value(&table.compare(&query).await, FALLBACK_METRIC), 0, "seed {seed}: {query}");
        }
    }
}

fn default_rows() -> RecordBatch {
    rows(&mut ChaCha8Rng::seed_from_u64(0), 0.1)
}

fn small_pages() -> WriterPropertiesBuilder {
    WriterProperties::builder().set_write_batch_size(100).set_data_page_row_count_limit(100)
}

#[tokio::test]
async fn the_scan_falls_back_at_the_first_page_in_another_encoding() {
    // When the dictionary is full, this writer falls back to delta encoding.
    let properties = small_pages().set_writer_version(WriterVersion::PARQUET_2_0).set_dictionary_page_size_limit(8_000);
    let table = Table::of(&[default_rows()], properties.set_max_row_group_row_count(Some(2_000))).await;
    assert_eq!(metric_value(&table.compare("SELECT id FROM t WHERE small > 0").await, FALLBACK_METRIC), 1);
}

#[tokio::test]
async fn datafusion_reads_a_file_that_lacks_a_column() {
    let table = Table::of(&[default_rows(), default_rows().project(&[0, 12]).unwrap()], small_pages()).await;
    assert_eq!(metric_value(&table.compare("SELECT id, word FROM t WHERE small > 0").await, FALLBACK_METRIC), 1);
}

#[tokio::test]
async fn a_term_that_fails_has_the_error_of_datafusion() {
    let table = Table::of(&[default_rows()], small_pages()).await;
    let filtered = with_filtered_scans(table.plan("SELECT id FROM t WHERE 5 / (id - 2000) > 1").await).unwrap();
    assert!(table.rows(&filtered).await.unwrap_err().to_string().contains("Divide by zero"));
}

#[tokio::test]
async fn a_scan_that_filters_alone_keeps_its_terms() {
    let table = Table::of(&[default_rows()], small_pages()).await;
    table.context.sql("SET datafusion.execution.parquet.pushdown_filters = true").await.unwrap();
    table.compare("SELECT id FROM t WHERE word = 'ä3'").await;
}

#[tokio::test]
async fn pages_without_a_wanted_row_are_not_read() {
    let table = Table::of(&[default_rows()], small_pages().set_dictionary_enabled(false)).await;
    let read =
        async |term| metric_value(&table.compare(&format!("SELECT text FROM t WHERE {term}")).await, "bytes_scanned");
    assert!(read("id % 3000 = 2000").await * 3 < read("id % 30 = 20").await);
}

#[tokio::test]
async fn row_groups_are_dropped_by_their_statistics_and_by_the_filter_of_a_sort() {
    let table = Table::of(&[default_rows()], small_pages().set_max_row_group_row_count(Some(500))).await;
    for query in ["SELECT text FROM t WHERE id = 1700", "SELECT text FROM t ORDER BY id LIMIT 3"] {
        assert_eq!(table.compare(query).await.output_rows(), Some(500), "{query}");
    }
}

#[tokio::test]
async fn corrupt_pages_give_the_same_result_as_datafusion() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let table = Table::of(&[default_rows().project(&[9, 11]).unwrap()], small_pages()).await;
    let path = table.temp_dir.path().join("0.parquet");
    let original = std::fs::read(&path).unwrap();
    for _ in 0..40 {
        let (mut bytes, offset) = (original.clone(), random.random_range(4..4_000));
        bytes[offset] = random.random();
        std::fs::write(&path, bytes).unwrap();
        let filtered = table.rows(&with_filtered_scans(table.plan("SELECT * FROM t").await).unwrap()).await;
        if let Ok(reference) = table.rows(&table.plan("SELECT * FROM t").await).await {
            assert_eq!(filtered.unwrap(), reference, "byte {offset}");
        }
    }
}
