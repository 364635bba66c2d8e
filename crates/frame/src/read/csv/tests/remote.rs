//! Tests tables in an object store.

use std::io::Write;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::datasource::object_store::ObjectStoreUrl;
use object_store::memory::InMemory;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt};

use super::*;
use crate::FrameExt;
use starling_bag::stackexchange::{GenerateOptions, generate};
use starling_files::input::Compression;

/// Registers a store with the client's session, and with the contexts that read.
async fn store(fixture: &Fixture, readers: &[&SessionContext]) -> Arc<InMemory> {
    let store = Arc::new(InMemory::new());
    let url = ObjectStoreUrl::parse("mem://bucket").unwrap();
    let shared = Arc::clone(&store) as Arc<dyn ObjectStore>;
    fixture.cluster.frames().context().register_object_store(url.as_ref(), Arc::clone(&shared));
    for reader in readers {
        reader.register_object_store(url.as_ref(), Arc::clone(&shared));
    }
    store
}

async fn put(store: &InMemory, path: &str, bytes: impl Into<bytes::Bytes>) {
    store.put(&ObjectPath::from(path), bytes.into().into()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_cut_and_read_as_files_are() {
    let fixture = Fixture::new().await;
    let context = context(5);
    let store = store(&fixture, &[&context]).await;
    let mut bytes = Vec::new();
    generate(&GenerateOptions { size: 1_000_000, ..GenerateOptions::default() }, &mut bytes).unwrap();
    put(&store, "posts/a.csv", bytes.clone()).await;
    let local = fixture.write("a.csv", &bytes);
    let expected = read_with_arrow_schema(&local).await;
    let options = CsvReadOptions { schema_infer_max_rec: 1_000_000, ..finest_splits() };
    for url in ["mem://bucket/posts/a.csv", "mem://bucket/posts/*.csv", "mem://bucket/posts/"] {
        let table = fixture.open(url, options.clone()).await;
        assert_eq!(table.paths(), ["mem://bucket/posts/a.csv"]);
        let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
        assert_eq!(plan.properties().partitioning.partition_count(), 5);
        let decoded = CsvScanExec::decode(&scan_of(&plan).encode().unwrap(), &context.task_ctx()).unwrap();
        assert_same(&rows(&context, decoded).await.unwrap(), &expected, url);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_in_an_object_have_their_line() {
    let fixture = Fixture::new().await;
    let context = context(3);
    let store = store(&fixture, &[&context]).await;
    let row = "1,\"a\n\"\"b\"\"\"\n";
    put(&store, "bad.csv", format!("id,body\n{}2\n{}", row.repeat(500), row.repeat(500))).await;
    let table = fixture.open("mem://bucket/bad.csv", finest_splits()).await;
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    assert_eq!(plan.properties().partitioning.partition_count(), 3);
    let error = rows(&context, plan).await.unwrap_err();
    assert!(error.contains("mem://bucket/bad.csv, line 1002: the record has 1 fields"), "{error}");

    put(&store, "stray.csv", format!("id,body\n{}2,a\"b\n", row.repeat(500))).await;
    let table = fixture.open("mem://bucket/stray.csv", finest_splits()).await;
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    assert_eq!(plan.properties().partitioning.partition_count(), 1);
    assert_eq!(rows(&context, plan).await.unwrap().num_rows(), 501);
    assert_eq!(table.warnings().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_changes_after_planning_is_an_error() {
    let fixture = Fixture::new().await;
    let context = context(3);
    let store = store(&fixture, &[&context]).await;
    put(&store, "a.csv", "id,body\n1,x\n").await;
    let table = fixture.open("mem://bucket/a.csv", finest_splits()).await;
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    put(&store, "a.csv", "id,body\n2,x\n").await;
    let error = rows(&context, plan).await.unwrap_err();
    assert!(error.contains("mem://bucket/a.csv is not the file that was found"), "{error}");
    let error = fixture.open_error(&["mem://bucket/b.csv"], finest_splits()).await;
    assert!(error.contains("mem://bucket/b.csv"), "{error}");
    let error = fixture.open_error(&["other://bucket/b.csv"], finest_splits()).await;
    assert!(error.contains("other://bucket/b.csv"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_objects_are_streamed_with_all_of_their_parts() {
    let fixture = Fixture::new().await;
    let context = context(3);
    let store = store(&fixture, &[&context]).await;
    let compress = |compression: Compression, text: &str| {
        let mut encoder = compression.pack().unwrap();
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    for compression in [Compression::Gzip, Compression::Zstd, Compression::Bzip2, Compression::Xz] {
        let part = compress(compression, &"1,\"x\n\"\n".repeat(2000));
        let mut bytes = [compress(compression, "a,b\n"), part.clone(), part].concat();
        if compression == Compression::Gzip {
            bytes.extend([0; 5000]);
        }
        let name = format!("a.csv{}", compression.extension());
        let url = format!("mem://bucket/{name}");
        put(&store, &name, bytes.clone()).await;
        let table = fixture.open(&url, finest_splits()).await;
        let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
        assert_eq!(rows(&context, plan).await.unwrap().num_rows(), 4000, "{name}");
        // The same file is read from a disk.
        let table = fixture.open(&fixture.write(&name, &bytes), finest_splits()).await;
        let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
        assert_eq!(rows(&context, plan).await.unwrap().num_rows(), 4000, "{name}");

        let truncated =
            compress(compression, &format!("a,b\n{}", (0..9000).map(|n| format!("{n},x\n")).collect::<String>()));
        let truncated = &truncated[..truncated.len() - 20];
        put(&store, &name, truncated.to_vec()).await;
        for path in [url, fixture.write(&name, truncated)] {
            // The error comes when the table is opened, if the sample reaches the broken part.
            let error = match CsvTable::open(&fixture.cluster, vec![path], finest_splits()).await {
                Ok(table) => fixture.read(&table, 1).await.unwrap_err(),
                Err(error) => error_chain(&error),
            };
            assert!(error.contains(&format!("{name} is not a complete {} file", compression.name())), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_that_begins_without_values_gets_its_type_from_later_records_of_an_object() {
    let fixture = Fixture::new().await;
    let store = store(&fixture, &[]).await;
    put(&store, "a.csv", format!("id,x\n{}2,9\n3,100\n", "1,\n".repeat(1500))).await;
    let table = fixture.open("mem://bucket/a.csv", finest_splits()).await;
    assert_eq!(table.schema().field(1).data_type(), &DataType::Int64);
}
