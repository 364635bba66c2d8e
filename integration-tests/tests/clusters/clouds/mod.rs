//! Bags, arrays and tables in emulators of Azure and Google Cloud Storage.
//!
//! Stores take their settings from the environment. So each test starts an emulator, and runs itself again in a process
//! that has only the variables for it.

mod emulators;

use std::process::Command;

use starling::array::AnyArray;
use starling::array::files::ZarrOptions;
use starling::bag::WriteOptions;
use starling::frame::datafusion::arrow::array::AsArray;
use starling::frame::datafusion::arrow::datatypes::Int64Type;
use starling::frame::datafusion::dataframe::DataFrameWriteOptions;
use starling::frame::{ExistingFiles, FrameExt, RowsExt, TableSource, WriteExt};
use starling::prelude::*;

use self::emulators::{Emulator, run, serve_tokens};

/// The variable that marks the second process.
const CHILD_MARKER: &str = "TEST_HAS_EMULATOR";

fn with_emulator(start: impl AsyncFnOnce() -> Option<Emulator>, test: impl AsyncFnOnce(&Cluster)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    if std::env::var_os(CHILD_MARKER).is_some() {
        return runtime.block_on(async { test(&Cluster::local(2).await.unwrap()).await });
    }
    let Some(emulator) = runtime.block_on(start()) else { return };
    let address = serve_tokens();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]);
    command.env_clear().env(CHILD_MARKER, "1").envs(emulator.variables.clone());
    command.env("GCE_METADATA_HOST", &address).env("GCE_METADATA_IP", &address);
    command.env("AZURE_MSI_ENDPOINT", format!("http://{address}"));
    assert!(run(&mut command).contains("1 passed"));
}

/// The numbers below `count` as a bag, an array, and tables in each format.
struct Numbers<'a> {
    cluster: &'a Cluster,
    root: &'a str,
    count: i64,
}

impl Numbers<'_> {
    /// Replaces earlier files.
    async fn write(&self) {
        let Numbers { cluster, root, count } = *self;
        let sql = format!("SELECT value AS n, CAST(value AS text) AS line FROM range({count})");
        let frame = cluster.frames().sql(&sql).await.unwrap();
        let (rows, options) = (|| frame.clone().existing_files(ExistingFiles::Replace), DataFrameWriteOptions::new);
        rows().write_parquet(&format!("{root}/parquet/"), options(), None).await.unwrap();
        rows().write_csv(&format!("{root}/csv/"), options(), None).await.unwrap();
        rows().write_json(&format!("{root}/json/"), options(), None).await.unwrap();

        let lines = frame.column::<String>("line").await.unwrap().replace_files();
        lines.to_text_files(&format!("{root}/a bag/*.txt"), WriteOptions::default()).await.unwrap();

        let array = Array::<i64>::arange(cluster, 0, count, 1, Blocks::Auto);
        let options = ZarrOptions { chunks: Some(vec![40]), overwrite: true, ..ZarrOptions::default() };
        array.to_zarr(&format!("{root}/t.zarr/n"), options).await.unwrap();
    }

    async fn check(&self) {
        let Numbers { cluster, root, count } = *self;
        let sum: i64 = (0..count).sum();
        for format in ["parquet", "csv", "json"] {
            assert_eq!(sum_of_table(cluster, &format!("{root}/{format}/")).await, sum, "{root}/{format}");
        }
        let lines = Bag::read_text(cluster, format!("{root}/a bag/*.txt")).collect().await.unwrap();
        assert_eq!(lines.iter().map(|line| line.parse::<i64>().unwrap()).sum::<i64>(), sum);
        let array = AnyArray::from_zarr(cluster, &format!("{root}/t.zarr/n")).await.unwrap();
        let elements = array.compute_chunk().await.unwrap();
        assert_eq!(elements.elements::<i64>().unwrap().to_vec(), Vec::from_iter(0..count));
    }
}

async fn sum_of_table(cluster: &Cluster, url: &str) -> i64 {
    let frames = cluster.frames();
    frames.register("t", TableSource::new(url)).await.unwrap();
    let rows = frames.sql("SELECT sum(n) FROM t").await.unwrap().collect().await.unwrap();
    frames.context().deregister_table("t").unwrap();
    rows[0].column(0).as_primitive::<Int64Type>().value(0)
}

/// Writes, replaces and reads the same paths in two buckets, whose URLs are `url` with a name for `NAME`.
async fn write_and_read(cluster: &Cluster, url: &str) {
    let [one, two, absent] = ["one", "two", "absent"].map(|name| url.replace("NAME", name));
    let data_sets = [(&one, 200), (&one, 100), (&two, 50)].map(|(root, count)| Numbers { cluster, root, count });
    for numbers in &data_sets {
        numbers.write().await;
    }
    for numbers in &data_sets[1..] {
        numbers.check().await;
    }

    // This file is uploaded in parts, and read in ranges.
    let large = format!("COPY (SELECT value AS n, repeat('x', 1000) AS x FROM range(12000)) TO '{one}/large.csv'");
    cluster.frames().sql(&large).await.unwrap().collect().await.unwrap();
    assert_eq!(sum_of_table(cluster, &format!("{one}/large.csv")).await, (0..12_000).sum::<i64>());

    let error = AnyArray::from_zarr(cluster, &format!("{absent}/t.zarr")).await.unwrap_err().to_string();
    assert!(error.contains("there is no such"), "{error}");
}

#[test]
fn azure_is_written_and_read() {
    with_emulator(
        async || Emulator::azurite(),
        async |cluster| {
            write_and_read(cluster, "abfss://NAME@firm.dfs.core.windows.net").await;
            Numbers { cluster, root: "az://two", count: 70 }.write().await;
            Numbers { cluster, root: "abfs://two@firm", count: 70 }.check().await;
            Numbers { cluster, root: "az://one", count: 100 }.check().await;
        },
    );
}

#[test]
fn gcs_is_read() {
    let data = tempfile::tempdir().unwrap();
    let start = async || {
        let cluster = &Cluster::local(2).await.unwrap();
        Numbers { cluster, root: data.path().join("one").to_str().unwrap(), count: 100 }.write().await;
        Emulator::fake_gcs(data.path())
    };
    with_emulator(start, async |cluster| Numbers { cluster, root: "gs://one", count: 100 }.check().await);
}

#[test]
fn gcs_is_written_by_its_xml_api() {
    with_emulator(async || Emulator::moto(), async |cluster| write_and_read(cluster, "gs://NAME").await);
}
