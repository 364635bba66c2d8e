//! Tests what a Rust program learns of skipped files and rows. The Python package's tests cover each format.

use std::fs;
use std::io::Write;
use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::Int64Type;
use flate2::write::GzEncoder;
use object_store::memory::InMemory;
use object_store::{ObjectStoreExt, PutPayload};
use starling_client::Cluster;
use url::Url;

use super::*;
use crate::{Frames, Skipped, TableSource, track_skipped};

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

/// A whole file with a malformed second line, and a file without its last bytes.
fn files() -> [(&'static str, Vec<u8>); 2] {
    let mut cut = gzip(&"{\"n\": 100}\n".repeat(1_000));
    cut.truncate(cut.len() - 10);
    [("a.json.gz", gzip("{\"n\": 1}\noops\n{\"n\": 2}\n")), ("b.json.gz", cut)]
}

async fn sum_and_skipped(frames: &Frames, location: &str) -> (i64, Skipped) {
    let source = TableSource::new(location).option("on_bad_file", "skip").option("on_bad_row", "skip");
    frames.register("t", source).await.unwrap();
    let frame = frames.sql("SELECT sum(n) FROM t").await.unwrap();
    let (batches, skipped) = track_skipped(frame.collect()).await.unwrap();
    (batches[0].column(0).as_primitive::<Int64Type>().value(0), skipped)
}

fn assert_lists_both(skipped: &Skipped) {
    assert_eq!((skipped.file_count, skipped.row_count), (1, 1), "{skipped:?}");
    assert!(skipped.files[0].file.ends_with("/b.json.gz"), "{skipped:?}");
    assert!(skipped.files[0].reason.starts_with("it is not a complete gzip file"), "{skipped:?}");
    assert!(skipped.rows[0].file.ends_with("/a.json.gz"), "{skipped:?}");
    assert_eq!(skipped.rows[0].line, Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_gets_the_skipped_files_and_rows() {
    let (cluster, folder) = (Cluster::local(2).await.unwrap(), tempfile::tempdir().unwrap());
    for (name, bytes) in files() {
        fs::write(folder.path().join(name), bytes).unwrap();
    }
    let (sum, skipped) = sum_and_skipped(&Frames::of(&cluster), folder.path().to_str().unwrap()).await;
    assert_eq!(sum, 3);
    assert_lists_both(&skipped);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_checks_the_files_of_a_store_that_only_it_has() {
    let (cluster, store) = (Cluster::local(1).await.unwrap(), Arc::new(InMemory::new()));
    let frames = Frames::of(&cluster);
    let mut checks = Vec::new();
    for (name, bytes) in files() {
        let (location, size, compression) = (name.to_owned(), bytes.len() as u64, "GZIP".to_owned());
        let content = FileContent::Json;
        checks.push(FileCheck { store: "memory://own/".to_owned(), location, size, compression, content });
        store.put(&Path::from(name), PutPayload::from(bytes)).await.unwrap();
    }
    frames.context().register_object_store(&Url::parse("memory://own").unwrap(), store);
    let faults = find_faults(&frames.context().task_ctx(), checks).await.unwrap();
    assert!(matches!(&faults[..], [None, Some(fault)] if fault.contains("gzip")), "{faults:?}");
}

#[tokio::test]
async fn an_error_of_the_store_is_no_fault_of_a_file() {
    let runtime = RuntimeEnv::default();
    runtime.register_object_store(&Url::parse("memory://empty").unwrap(), Arc::new(InMemory::new()));
    for content in [FileContent::Parquet, FileContent::Arrow, FileContent::Avro, FileContent::Json] {
        let (store, location, compression) = ("memory://empty/".to_owned(), "gone".to_owned(), "GZIP".to_owned());
        let error = FileCheck { store, location, size: 100, compression, content }.find_fault(&runtime).boxed().await;
        assert!(matches!(error, Err(DataFusionError::ObjectStore(_))), "{error:?}");
    }
}
