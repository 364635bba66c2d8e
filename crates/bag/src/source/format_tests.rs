//! Tests reading Avro and Parquet, and writing files.

use std::fs;

use serde::{Deserialize, Serialize};
use starling_actors::{Cluster, ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole};
use starling_runtime::mesh::parse_addr;
use tempfile::TempDir;

use crate::{Bag, Json, JsonOptions, WriteOptions};
use starling_files::input::Compression;

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

async fn cluster() -> Cluster {
    Cluster::local(2).await.unwrap()
}

fn path_in(temp_dir: &TempDir, name: &str) -> String {
    temp_dir.path().join(name).display().to_string()
}

/// The sorted names of all files in a directory, including hidden ones.
fn names(temp_dir: &str) -> Vec<String> {
    let names = fs::read_dir(temp_dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    number: u64,
    name: Option<String>,
    ratio: f64,
    tags: Vec<String>,
}

fn item(number: u64) -> Item {
    let name = (!number.is_multiple_of(3)).then(|| format!("name {number}"));
    Item { number, name, ratio: number as f64 / 4.0, tags: vec!["a".to_owned(); number as usize % 3] }
}

fn items(count: u64) -> Vec<Item> {
    (0..count).map(item).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn text_round_trips_with_one_file_per_partition() {
    let cluster = cluster().await;
    let temp_dir = tempfile::tempdir().unwrap();
    let lines: Vec<String> = (0..1000).map(|n| format!("line {n}")).collect();
    let bag = Bag::from_sequence(&cluster, lines.clone(), 4).unwrap();
    let out = path_in(&temp_dir, "new/out");
    let files = bag.to_text_files(&out, WriteOptions::default()).await.unwrap();
    assert_eq!(names(&out), ["00000.txt", "00001.txt", "00002.txt", "00003.txt"]);
    assert_eq!(files.iter().map(|file| file.items).collect::<Vec<_>>(), [250; 4]);
    assert_eq!(files[1].path, format!("{out}/00001.txt"));
    assert_eq!(files[1].nbytes, fs::metadata(&files[1].path).unwrap().len());
    assert_eq!(Bag::read_text(&cluster, format!("{out}/*")).collect().await.unwrap(), lines);
    // Both runs write compressed files through a closure. The second replaces the files of the first.
    for _ in 0..2 {
        let path = path_in(&temp_dir, "packed/part-*.txt.gz");
        let upper = bag.clone().map(task!(|line: String| line.to_uppercase()));
        upper.to_text_files(&path, WriteOptions::default()).await.unwrap();
        assert_eq!(names(&path_in(&temp_dir, "packed"))[3], "part-00003.txt.gz");
        let first = Bag::read_text(&cluster, &path).take(2).await.unwrap();
        assert_eq!(first, ["LINE 0", "LINE 1"]);
    }
    let options = WriteOptions { compression: Compression::Gzip };
    bag.to_text_files(&path_in(&temp_dir, "g"), options).await.unwrap();
    assert_eq!(names(&path_in(&temp_dir, "g"))[0], "00000.txt.gz");
    let error = bag.to_text_files(&path_in(&temp_dir, "*/a*"), WriteOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("one * in its last part"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_lines_are_written_from_closures_and_strings() {
    let cluster = cluster().await;
    let temp_dir = tempfile::tempdir().unwrap();
    let bag = Bag::from_sequence(&cluster, items(100), 3).unwrap();
    let path = path_in(&temp_dir, "j/*.jsonl");
    let error = bag.to_json_lines(&path, WriteOptions::default()).await.unwrap_err().reason();
    assert!(error.contains("put a map(task!"), "{error}");
    let typed = bag.map(task!(|item: Item| item));
    let files = typed.to_json_lines(&path, WriteOptions::default()).await.unwrap();
    assert_eq!(files.iter().map(|file| file.items).sum::<u64>(), 100);
    let read = Bag::<Item>::read_json_lines(&cluster, &path, JsonOptions::default());
    assert_eq!(read.collect().await.unwrap(), items(100));
    // JSON lines can be written as JSON without a closure.
    let copy = path_in(&temp_dir, "copy");
    Bag::<Json>::read_json_lines(&cluster, &path, JsonOptions::default())
        .to_json_lines(&copy, WriteOptions::default())
        .await
        .unwrap();
    let read = Bag::<Item>::read_json_lines(&cluster, format!("{copy}/*.jsonl"), JsonOptions::default());
    assert_eq!(read.collect().await.unwrap(), items(100));
    let words = Bag::from_sequence(&cluster, ["a", "b", "a"].map(str::to_owned).to_vec(), 2).unwrap();
    let counts = path_in(&temp_dir, "counts");
    words.frequencies().to_json_lines(&counts, WriteOptions::default()).await.unwrap();
    let mut read =
        fs::read_to_string(format!("{counts}/00000.jsonl")).unwrap().lines().map(str::to_owned).collect::<Vec<_>>();
    read.sort_unstable();
    assert_eq!(read, [r#"["a",2]"#, r#"["b",1]"#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_output_is_rejected_or_replaced() {
    let cluster = cluster().await;
    let temp_dir = tempfile::tempdir().unwrap();
    let numbers = |partitions| Bag::range(&cluster, 0..80, partitions);
    let options = WriteOptions::default;
    for path in [path_in(&temp_dir, "pattern/*.jsonl"), path_in(&temp_dir, "directory")] {
        let out = path.trim_end_matches("/*.jsonl");
        let sum = async || -> u64 {
            let read = Bag::<u64>::read_json_lines(&cluster, format!("{out}/*.jsonl"), JsonOptions::default());
            read.collect().await.unwrap().iter().sum()
        };
        let json = |partitions| numbers(partitions).map(task!(|n: u64| n));
        json(8).to_json_lines(&path, options()).await.unwrap();
        // The bag is not computed, since it would fail with another error.
        let failing = json(4).try_map(task!(|n: u64| if n < 80 { Err("computed".to_owned()) } else { Ok(n) }));
        let error = failing.to_json_lines(&path, options()).await.unwrap_err().to_string();
        assert!(error.contains("00004.jsonl and 3 more would stay there from an earlier run"), "{error}");
        assert!(error.contains("replace_files() before this step"), "{error}");
        assert_eq!((names(out).len(), sum().await), (8, 79 * 40));
        failing.clone().replace_files().to_json_lines(&path, options()).await.unwrap_err();
        assert_eq!((names(out).len(), sum().await), (8, 79 * 40), "a run that fails has replaced nothing");

        fs::write(format!("{out}/README"), "ours").unwrap();
        json(4).replace_files().to_json_lines(&path, options()).await.unwrap();
        assert_eq!(names(out), ["00000.jsonl", "00001.jsonl", "00002.jsonl", "00003.jsonl", "README"]);
        assert_eq!(sum().await, 79 * 40);
        // A run with at least as many files replaces all earlier ones.
        json(4).to_json_lines(&path, options()).await.unwrap();
        json(6).to_json_lines(&path, options()).await.unwrap();
        assert_eq!((names(out).len(), sum().await), (7, 79 * 40));
    }
    let pattern = path_in(&temp_dir, "pattern/*.jsonl");
    fs::write(path_in(&temp_dir, "pattern/notes.jsonl"), "1\n").unwrap();
    let bag = numbers(6).map(task!(|n: u64| n)).replace_files();
    let error = bag.to_json_lines(&pattern, options()).await.unwrap_err().to_string();
    assert!(error.contains("notes.jsonl exists, which would be read with the new files"), "{error}");
    assert_eq!(names(&path_in(&temp_dir, "pattern")).len(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_output_is_found_before_the_client_knows_any_worker() {
    let temp_dir = tempfile::tempdir().unwrap();
    let out = path_in(&temp_dir, "out");
    fs::create_dir(&out).unwrap();
    fs::write(format!("{out}/00007.txt"), "old\n").unwrap();
    let node = |role| {
        let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
        NodeConfig { listen, nthreads: 1, ..NodeConfig::new(role) }
    };
    let scheduler = Node::start_with(node(NodeRole::Scheduler), MeshOptions::default().insecure()).await.unwrap();
    let join = scheduler.listen_addrs();
    let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
    let cluster = Cluster::connect_any(&join, options).await.unwrap();
    let bag = Bag::from_sequence(&cluster, vec!["new".to_owned()], 1).unwrap();
    let worker = Node::start_with(NodeConfig { join, ..node(NodeRole::Worker) }, MeshOptions::default().insecure());
    let (written, worker) = futures::join!(bag.to_text_files(&out, WriteOptions::default()), worker);
    worker.unwrap();
    let error = written.unwrap_err().to_string();
    assert!(error.contains("00007.txt would stay there from an earlier run"), "{error}");
    assert_eq!(names(&out), ["00007.txt"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_write_leaves_no_partial_files() {
    let cluster = cluster().await;
    let temp_dir = tempfile::tempdir().unwrap();
    let numbers = Bag::from_sequence(&cluster, (0..100_u64).collect(), 2).unwrap();
    let out = path_in(&temp_dir, "out");
    fs::create_dir(&out).unwrap();
    let failing =
        numbers.clone().try_map(task!(|n: u64| if n == 99 { Err("no".to_owned()) } else { Ok(n.to_string()) }));
    failing.to_text_files(&out, WriteOptions::default()).await.unwrap_err();
    assert!(names(&out).iter().all(|name| name == "00000.txt"), "{:?}", names(&out));
    // A directory occupies a file's path.
    let occupied = path_in(&temp_dir, "there");
    fs::create_dir_all(format!("{occupied}/00001.txt")).unwrap();
    let lines = numbers.map(task!(|n: u64| n.to_string()));
    let error = lines.to_text_files(&occupied, WriteOptions::default()).await.unwrap_err().reason();
    assert!(error.contains("00001.txt cannot be written"), "{error}");
    assert!(names(&occupied).iter().all(|name| !name.starts_with('.')), "{:?}", names(&occupied));
}

#[cfg(feature = "avro")]
#[tokio::test(flavor = "multi_thread")]
async fn avro_records_are_written_and_read_again() {
    let cluster = cluster().await;
    let temp_dir = tempfile::tempdir().unwrap();
    let schema = r#"{"type": "record", "name": "item", "fields": [
        {"name": "number", "type": "long"}, {"name": "name", "type": ["null", "string"]},
        {"name": "ratio", "type": "double"}, {"name": "tags", "type": {"type": "array", "items": "string"}}]}"#;
    let bag = Bag::from_sequence(&cluster, items(10_000), 2).unwrap().map(task!(|item: Item| item));
    for (number, compression) in [Compression::ByName, Compression::Gzip, Compression::Zstd].into_iter().enumerate() {
        let out = path_in(&temp_dir, &format!("a{number}"));
        let files = bag.to_avro(&out, schema, WriteOptions { compression }).await.unwrap();
        assert_eq!(files.iter().map(|file| file.items).sum::<u64>(), 10_000);
        let pattern = format!("{out}/*.avro");
        let read = Bag::<Item>::read_avro(&cluster, &pattern);
        assert!(read.collect().await.unwrap() == items(10_000));
        assert_eq!(read.count().await.unwrap(), 10_000);
        let names = Bag::<Item>::read_avro(&cluster, &pattern).map(task!(|item: Item| item.name.is_some() as u64));
        let named = names.fold(0, task!(|a: u64, b: u64| a + b), task!(|a: u64, b: u64| a + b)).await.unwrap();
        assert_eq!(named, items(10_000).iter().filter(|item| item.name.is_some()).count() as u64);
    }
    // A partition without records gives a file, too.
    let empty = Bag::from_sequence(&cluster, items(3), 1).unwrap().filter(task!(|item: &Item| item.number > 5));
    empty.to_avro(&path_in(&temp_dir, "none"), schema, WriteOptions::default()).await.unwrap();
    let read = Bag::<Item>::read_avro(&cluster, path_in(&temp_dir, "none/*"));
    assert_eq!(read.count().await.unwrap(), 0);
    let error = bag.to_avro(&path_in(&temp_dir, "x"), "{}", WriteOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains("the schema is invalid"), "{error}");
    fs::write(path_in(&temp_dir, "no.avro"), "no avro").unwrap();
    let error = Bag::<Item>::read_avro(&cluster, path_in(&temp_dir, "no.avro")).count().await.unwrap_err().reason();
    assert!(error.contains("no.avro cannot be read as Avro"), "{error}");
    let mismatched = Bag::<MismatchedRow>::read_avro(&cluster, path_in(&temp_dir, "a0/*"))
        .map(task!(|mismatched: MismatchedRow| mismatched.name));
    let error = mismatched.collect().await.unwrap_err().reason();
    // Either partition may fail first.
    assert!(error.contains("a0/0000") && error.contains(".avro, row 1: field name: "), "{error}");
}

#[cfg(any(feature = "avro", feature = "parquet"))]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct MismatchedRow {
    name: u32,
}

#[cfg(feature = "parquet")]
mod parquet_files {
    use std::sync::Arc;

    use parquet::basic::Compression;
    use parquet::data_type::{ByteArray, ByteArrayType, DoubleType, Int64Type};
    use parquet::file::properties::WriterProperties;
    use parquet::file::writer::SerializedFileWriter;
    use parquet::schema::parser::parse_message_type;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Row {
        number: u64,
        name: Option<String>,
        ratio: f32,
    }

    fn row(number: u64) -> Row {
        Row { number, name: item(number).name, ratio: number as f32 / 4.0 }
    }

    /// Writes row groups of these lengths. Rows are numbered from `number`, and one column is not projected.
    fn write(path: &str, groups: &[u64], mut number: u64) {
        let schema = "message rows { required int64 number; required binary unwanted (UTF8); optional binary name (UTF8); \
                      required double ratio; }";
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
        let schema = Arc::new(parse_message_type(schema).unwrap());
        let mut writer =
            SerializedFileWriter::new(fs::File::create(path).unwrap(), schema, Arc::new(properties)).unwrap();
        for group in groups {
            let rows: Vec<Row> = (number..number + group).map(row).collect();
            number += group;
            let mut group = writer.next_row_group().unwrap();
            let mut column = group.next_column().unwrap().unwrap();
            let numbers: Vec<i64> = rows.iter().map(|row| row.number as i64).collect();
            column.typed::<Int64Type>().write_batch(&numbers, None, None).unwrap();
            column.close().unwrap();
            let mut column = group.next_column().unwrap().unwrap();
            column.typed::<ByteArrayType>().write_batch(&vec![ByteArray::from("x"); rows.len()], None, None).unwrap();
            column.close().unwrap();
            let mut column = group.next_column().unwrap().unwrap();
            let names: Vec<ByteArray> =
                rows.iter().filter_map(|row| row.name.as_deref()).map(ByteArray::from).collect();
            let definition_levels: Vec<i16> = rows.iter().map(|row| i16::from(row.name.is_some())).collect();
            column.typed::<ByteArrayType>().write_batch(&names, Some(&definition_levels), None).unwrap();
            column.close().unwrap();
            let mut column = group.next_column().unwrap().unwrap();
            let ratios: Vec<f64> = rows.iter().map(|row| row.ratio.into()).collect();
            column.typed::<DoubleType>().write_batch(&ratios, None, None).unwrap();
            column.close().unwrap();
            group.close().unwrap();
        }
        writer.close().unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn parquet_has_one_partition_per_row_group() {
        let cluster = cluster().await;
        let temp_dir = tempfile::tempdir().unwrap();
        write(&path_in(&temp_dir, "a.parquet"), &[1000, 500], 0);
        write(&path_in(&temp_dir, "b.parquet"), &[100], 1500);
        let rows = Bag::<Row>::read_parquet(&cluster, path_in(&temp_dir, "*.parquet"));
        assert!(rows.collect().await.unwrap() == (0..1600).map(row).collect::<Vec<_>>());
        assert_eq!(rows.count().await.unwrap(), 1600);
        let sum = rows.map(task!(|row: Row| row.number));
        let sum = sum.fold(0, task!(|a: u64, b: u64| a + b), task!(|a: u64, b: u64| a + b)).await.unwrap();
        assert_eq!(sum, (0..1600).sum::<u64>());
        let values = Bag::<Json>::read_parquet(&cluster, path_in(&temp_dir, "b.parquet"));
        let expected = serde_json::json!({"number": 1500, "unwanted": "x", "name": null, "ratio": 375.0});
        assert_eq!(values.take(1).await.unwrap()[0].0, expected);

        let mismatched = Bag::<MismatchedRow>::read_parquet(&cluster, path_in(&temp_dir, "b.parquet"))
            .filter(task!(|_: &MismatchedRow| true));
        let error = mismatched.collect().await.unwrap_err().reason();
        assert!(error.contains("b.parquet, row 1: field name: invalid type"), "{error}");
        let missing =
            Bag::<Item>::read_parquet(&cluster, path_in(&temp_dir, "b.parquet")).map(task!(|item: Item| item));
        let error = missing.collect().await.unwrap_err().reason();
        assert!(error.contains("b.parquet, row 1: missing field `tags`"), "{error}");
        fs::write(path_in(&temp_dir, "no.parquet"), "no parquet").unwrap();
        let error =
            Bag::<Row>::read_parquet(&cluster, path_in(&temp_dir, "no.parquet")).count().await.unwrap_err().reason();
        assert!(error.contains("no.parquet cannot be read as Parquet"), "{error}");
    }
}
