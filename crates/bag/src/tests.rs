//! Tests bags on an embedded cluster against the equivalent iterator code.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use starling_client::{Cluster, LocalOptions};
use starling_runtime::task::items::Buckets;

use super::plan::{Program, StageEnd, StageSource};
use super::run::{BagRun, PROGRAM_BYTES_MAX};
use super::stage::stage_call;
use super::{Bag, BagError, WriteOptions};
use crate::csv_files::{CsvFiles, CsvOptions};

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

async fn cluster() -> Cluster {
    Cluster::local(2).await.unwrap()
}

fn words() -> Vec<String> {
    "the quick brown fox jumps over the lazy dog and the cat".split(' ').map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_fuse_and_keep_the_order() {
    let cluster = cluster().await;
    for partitions in [1, 3, 5, 100] {
        let bag = Bag::from_sequence(&cluster, words(), partitions).unwrap();
        let out = bag
            .filter(task!(|word: &str| word != "the"))
            .flat_map(task!(|word: String| word.chars().map(|c| c.to_string()).collect::<Vec<_>>()))
            .map(task!([tail: String = "!".to_owned()] |letter: String| letter + &tail));
        let expected: Vec<String> = words()
            .iter()
            .filter(|word| *word != "the")
            .flat_map(|word| word.chars().map(|c| format!("{c}!")).collect::<Vec<_>>())
            .collect();
        assert_eq!(out.count().await.unwrap(), expected.len() as u64);
        assert_eq!(out.take(7).await.unwrap(), expected[..7]);
        assert_eq!(out.take(1000).await.unwrap(), expected);
        assert_eq!(out.collect().await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn terminal_methods_handle_an_empty_bag() {
    let cluster = cluster().await;
    let bag = Bag::<u64>::from_sequence(&cluster, Vec::new(), 4).unwrap();
    assert_eq!(bag.count().await.unwrap(), 0);
    assert!(bag.collect().await.unwrap().is_empty());
    let add = task!(|a: u64, b: u64| a + b);
    assert_eq!(bag.fold(7, add.clone(), add).await.unwrap(), 7);
    assert_eq!(bag.clone().frequencies().collect().await.unwrap(), []);
    assert!(bag.topk(2, task!(|n: &u64| *n)).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn fold_is_an_ordered_tree() {
    let cluster = cluster().await;
    let bag = Bag::from_sequence(&cluster, (0..1000_u32).collect(), 77).unwrap();
    let text = bag
        .fold(String::new(), task!(|text: String, n: u32| text + &n.to_string()), task!(|a: String, b: &str| a + b))
        .await
        .unwrap();
    assert_eq!(text, (0..1000).map(|n| n.to_string()).collect::<String>());
    assert_eq!(bag.topk(3, task!(|n: &u32| n % 500)).await.unwrap(), [499, 999, 498]);
    let smallest = bag.topk(2, task!(|n: &u32| std::cmp::Reverse(*n))).await.unwrap();
    assert_eq!(smallest, [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn groupings_are_the_same_in_one_part_and_in_many() {
    let cluster = cluster().await;
    let bag = Bag::from_sequence(&cluster, (0..500_u64).collect(), 9).unwrap();
    for parts in [1, 4] {
        let bag = bag.clone().parts(parts);
        let by_remainder = bag.clone().foldby(
            task!(|n: &u64| n % 7),
            0_u64,
            task!(|sum: u64, n: u64| sum + n),
            task!(|a: u64, b: u64| a + b),
        );
        let found: BTreeMap<u64, u64> = by_remainder.collect().await.unwrap().into_iter().collect();
        let mut expected = BTreeMap::new();
        (0..500_u64).for_each(|n| *expected.entry(n % 7).or_default() += n);
        assert_eq!(found, expected);

        let remainders = bag.map(task!(|n: u64| n % 3)).parts(parts);
        let mut counts = remainders.clone().frequencies().collect().await.unwrap();
        counts.sort_unstable();
        assert_eq!(counts, [(0, 167), (1, 167), (2, 166)]);
        let mut distinct = remainders.distinct().map(task!(|n: u64| n * 10)).collect().await.unwrap();
        distinct.sort_unstable();
        assert_eq!(distinct, [0, 10, 20]);
        // A grouping can be processed further, as any other bag.
        let sums = by_remainder.map(task!(|pair: &(u64, u64)| pair.1)).collect().await.unwrap();
        assert_eq!(sums.iter().sum::<u64>(), 499 * 500 / 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_pairs_equal_keys() {
    let cluster = cluster().await;
    let left = Bag::from_sequence(&cluster, (0..60_u32).collect(), 4).unwrap();
    let right = Bag::from_sequence(&cluster, words(), 3).unwrap();
    for parts in [1, 3] {
        let joined = left.clone().parts(parts).join(
            right.clone(),
            task!(|n: &u32| u64::from(n % 10)),
            task!(|w: &str| w.len() as u64),
        );
        let mut found = joined.collect().await.unwrap();
        found.sort();
        let mut expected = Vec::new();
        for n in 0..60_u32 {
            expected.extend(words().into_iter().filter(|w| w.len() as u32 == n % 10).map(|w| (n, w)));
        }
        expected.sort();
        assert_eq!(found, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_are_read_exactly_whatever_the_block_size() {
    let cluster = cluster().await;
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a.txt"), "one\ntwo\r\n\nfour é").unwrap();
    fs::write(directory.path().join("b.txt"), "five\n").unwrap();
    fs::write(directory.path().join("c.txt"), "").unwrap();
    let pattern = directory.path().join("*.txt").display().to_string();
    for block_bytes in 1..25 {
        let lines = Bag::read_text_in_blocks(&cluster, &pattern, block_bytes);
        assert_eq!(lines.collect().await.unwrap(), ["one", "two", "", "four é", "five"], "blocks of {block_bytes}");
        assert_eq!(lines.count().await.unwrap(), 5);
        let lens = lines.map(task!(|line: &str| line.len() as u64));
        assert_eq!(lens.take(4).await.unwrap(), [3, 3, 0, 7]);
    }
    fs::write(directory.path().join("d.txt"), b"fine\n\xff\n").unwrap();
    let error = Bag::read_text(&cluster, &pattern).collect().await.unwrap_err();
    assert!(error.reason().contains("d.txt, line 2, byte 5: the text is not UTF-8"), "{error}");
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Row {
    id: u32,
    text: String,
}

fn csv_file(content: &str) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rows.csv");
    fs::write(&path, content).unwrap();
    let path = path.display().to_string();
    (directory, path)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_deserialize_into_the_requested_type() {
    let cluster = cluster().await;
    let (_directory, path) = csv_file("\u{feff}id,other,text\n1,x,\"a\nb\"\n2,,\"\"\"c\"\"\"\n");
    let files = CsvFiles::new(&cluster, &path, CsvOptions::default());
    let rows = files.records::<Row>();
    let expected = [Row { id: 1, text: "a\nb".into() }, Row { id: 2, text: "\"c\"".into() }];
    assert_eq!(rows.collect().await.unwrap(), expected);
    assert_eq!(rows.take(1).await.unwrap(), expected[..1]);
    assert_eq!(rows.count().await.unwrap(), 2);
    let texts = rows.map(task!(|row: Row| row.text)).collect().await.unwrap();
    assert_eq!(texts, ["a\nb", "\"c\""]);
    let maps = files.records::<BTreeMap<String, String>>().collect().await.unwrap();
    assert_eq!(maps[1]["text"], "\"c\"");
    assert_eq!(maps[0].len(), 3);
}

async fn read_error<T: starling_runtime::value::Data>(cluster: &Cluster, path: &str) -> String {
    let options = CsvOptions { block_bytes: 1 << 10, ..CsvOptions::default() };
    let error = Bag::<T>::read_csv(cluster, path, options).collect().await.err().expect("an error");
    let reason = error.reason();
    assert!(!reason.contains('\n'), "{reason}");
    reason.replace(path, "FILE")
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_files_give_one_line_errors_with_location() {
    let cluster = cluster().await;
    let padding = "7,some text\n".repeat(1000);
    for (content, expected) in [
        ("", "FILE is empty: a CSV file begins with a line of column names"),
        (
            "id,txt\n1,a\n",
            "FILE has no column text; its columns are id, txt: correct the name, or set CsvOptions::missing_columns if it may \
             be absent or is an alias",
        ),
        (
            &format!("id,text\n{padding}1,\"b\n{padding}"),
            "FILE, line 1002: the quote that opens this field is never closed; close it, or double it if it is text",
        ),
        (
            &format!("id,text\n{padding}1,a,b\n{padding}"),
            "FILE, line 1002: the record has 3 fields, but the header has 2; quote fields that hold commas",
        ),
        (
            &format!("id,text\n{padding}x,a\n{padding}"),
            "FILE, in the record at byte 12008: column id: invalid digit found in string",
        ),
    ] {
        let (_directory, path) = csv_file(content);
        assert_eq!(read_error::<Row>(&cluster, &path).await, expected);
    }
    let (_directory, path) = csv_file(&format!("id,text\n{padding}x,a\n{padding}"));
    let rows = Bag::<Row>::read_csv(&cluster, &path, CsvOptions::default());
    let error = rows.map(task!(|row: Row| row.id)).count().await.unwrap_err();
    assert_eq!(error.reason().replace(&path, "FILE"), "FILE, line 1002: column id: invalid digit found in string");
    let missing = read_error::<Row>(&cluster, "/nowhere/posts.csv").await;
    assert_eq!(
        missing,
        "there is no file FILE; correct the path, and make sure that every worker has the file under it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_other_columns_are_not_read_together() {
    let cluster = cluster().await;
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a.csv"), "id,text\n1,a\n").unwrap();
    fs::write(directory.path().join("b.csv"), "id,text\n2,b\n").unwrap();
    let pattern = directory.path().join("?.csv").display().to_string();
    let both = Bag::<Row>::read_csv(&cluster, &pattern, CsvOptions::default());
    assert_eq!(both.map(task!(|row: &Row| row.id)).collect().await.unwrap(), [1, 2]);
    fs::write(directory.path().join("c.csv"), "id,body\n2,b\n").unwrap();
    let error = Bag::<Row>::read_csv(&cluster, &pattern, CsvOptions::default()).count().await.unwrap_err();
    assert!(error.reason().contains("c.csv has other columns than"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_between_the_passes_is_an_error() {
    let cluster = cluster().await;
    let (_directory, path) = csv_file("id,text\n1,a\n");
    let files = CsvFiles::new(&cluster, &path, CsvOptions::default());
    files.scan().await.unwrap();
    fs::write(&path, "id,text\n1,a\n2,b\n").unwrap();
    let error = files.records::<Row>().count().await.unwrap_err();
    assert!(
        error
            .reason()
            .contains("rows.csv is not the file that was found: it has changed, or this worker has another copy"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn untyped_records_cannot_be_compared_and_say_what_to_do() {
    let cluster = cluster().await;
    let (_directory, path) = csv_file("id,text\n1,a\n1,a\n");
    let rows = Bag::<Row>::read_csv(&cluster, &path, CsvOptions::default());
    let error = rows.clone().frequencies().collect().await.unwrap_err();
    assert!(error.reason().contains("put a map(task!(|row: Row| ...)) before this step"), "{error}");
    assert!(matches!(rows.persist().await, Err(BagError::Untyped)));
    let typed = rows.map(task!(|row: Row| row)).frequencies().collect().await.unwrap();
    assert_eq!(typed, [(Row { id: 1, text: "a".into() }, 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writing_persisted_items_as_json_without_a_closure_fails_early() {
    let cluster = cluster().await;
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("out");
    let path = out.display().to_string();
    let persisted = Bag::from_sequence(&cluster, words(), 3).unwrap().map(task!(|word: String| word.len() as u64));
    let persisted = persisted.persist().await.unwrap();
    for bag in [persisted.clone(), persisted.clone().chain(persisted.clone()), persisted.clone().random_sample(1.0, 1)]
    {
        let error = bag.to_json_lines(&path, WriteOptions::default()).await.unwrap_err();
        assert!(matches!(error, BagError::Untyped), "{error}");
    }
    assert!(!out.exists());
    let typed = persisted.clone().chain(persisted).map(task!(|length: u64| length));
    let files = typed.to_json_lines(&path, WriteOptions::default()).await.unwrap();
    assert_eq!(files.iter().map(|file| file.items).sum::<u64>(), 2 * words().len() as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_closure_fails_the_bag_with_its_message() {
    let cluster = cluster().await;
    let bag = Bag::from_sequence(&cluster, words(), 3).unwrap();
    let error = bag.clone().try_map(task!(|word: String| word.parse::<u32>())).count().await.unwrap_err();
    assert_eq!(error.reason(), "invalid digit found in string");
    let results = bag.clone().map(task!(|word: String| word.parse::<u32>().map_err(|error| error.to_string())));
    assert_eq!(results.take(1).await.unwrap(), [Err("invalid digit found in string".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn persisted_bag_is_computed_once_and_progress_completes() {
    let cluster = cluster().await;
    let bag = Bag::from_sequence(&cluster, words(), 3).unwrap().map(task!(|word: String| word.len() as u64));
    let persisted = bag.persist().await.unwrap();
    assert_eq!(persisted.count().await.unwrap(), words().len() as u64);
    let seen = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let hook = seen.clone();
    let lens = persisted.on_progress(move |done, total| hook.lock().unwrap().push((done, total)));
    assert_eq!(lens.collect().await.unwrap(), words().iter().map(|word| word.len() as u64).collect::<Vec<_>>());
    assert_eq!(lens.map(task!(|n: u64| n + 1)).count().await.unwrap(), 12);
    let seen = seen.lock().unwrap();
    assert_eq!(seen.last(), Some(&(3, 3)));
    assert!(seen.is_sorted_by(|one, next| one.1 != next.1 || one.0 <= next.0), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_quotes_are_literal_and_disable_splitting() {
    let cluster = cluster().await;
    let padding = "7,\"some\ntext\"\n".repeat(1000);
    let options = CsvOptions { block_bytes: 1 << 10, ..CsvOptions::default() };
    // With the second stray quote the number of quotes is even.
    for (stray, texts) in [("1,a\"b\n", vec!["a\"b"]), ("1,a\"b\n2,\"c\"d\n", vec!["a\"b", "cd"])] {
        let (_directory, path) = csv_file(&format!("id,text\n{padding}{stray}{padding}"));
        let files = CsvFiles::new(&cluster, &path, options.clone());
        assert_eq!(files.scan().await.unwrap().files[0].1.ranges.len(), 1);
        let rows = files.records::<Row>().collect().await.unwrap();
        assert_eq!(rows.len(), 2000 + texts.len());
        let found: Vec<&str> = rows.iter().filter(|row| row.id != 7).map(|row| row.text.as_str()).collect();
        assert_eq!(found, texts);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_side_decode_error_names_its_file() {
    let cluster = cluster().await;
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a.csv"), format!("id,text\n{}", "1,a\n".repeat(1000))).unwrap();
    fs::write(directory.path().join("b.csv"), "id,text\n2,b\nx,c\n").unwrap();
    let pattern = directory.path().join("?.csv").display().to_string();
    let options = CsvOptions { block_bytes: 1 << 10, ..CsvOptions::default() };
    let rows = Bag::<Row>::read_csv(&cluster, &pattern, options);
    for error in [rows.collect().await.unwrap_err(), rows.take(2000).await.unwrap_err()] {
        let expected = "b.csv, in the record at byte 12: column id: invalid digit found in string";
        assert!(error.reason().ends_with(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_file_that_is_cut_short_after_it_was_found_is_an_error() {
    let cluster = cluster().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("lines.txt");
    fs::write(&path, "one\ntwo\nthree\n").unwrap();
    static TO_TRUNCATE: Mutex<Option<std::path::PathBuf>> = Mutex::new(None);
    *TO_TRUNCATE.lock().unwrap() = Some(path.clone());
    let lines = Bag::read_text(&cluster, path.display().to_string());
    // The task truncates the file while reading it.
    let shortened = lines.map(task!(|line: String| {
        if let Some(path) = TO_TRUNCATE.lock().unwrap().take() {
            fs::write(path, "one\ntwo\n").unwrap();
        }
        line
    }));
    let error = shortened.collect().await.unwrap_err();
    assert!(error.reason().contains("lines.txt is not the file that was found"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_excludes_bucket_selection_tasks() {
    let cluster = cluster().await;
    let bag = Bag::from_sequence(&cluster, (0..90_u32).collect(), 9).unwrap().parts(4);
    let seen = Arc::new(Mutex::new((0, 0)));
    let hook = seen.clone();
    let bag = bag.on_progress(move |done, total| *hook.lock().unwrap() = (done, total));
    assert_eq!(bag.distinct().collect().await.unwrap().len(), 90);
    // Nine partitions, and a tree of nine outputs for each of four parts.
    assert_eq!(*seen.lock().unwrap(), (9 + 4 * 3, 9 + 4 * 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn taking_from_a_grouping_groups_once() {
    static KEY_CALLS: AtomicUsize = AtomicUsize::new(0);
    let cluster = cluster().await;
    let bag = Bag::from_sequence(&cluster, (0..100_u32).collect(), 3).unwrap();
    let seen = bag.map(task!(|n: u32| {
        KEY_CALLS.fetch_add(1, Ordering::Relaxed);
        n
    }));
    let distinct = seen.parts(8).distinct().map(task!(|n: u32| n + 1));
    let mut all = distinct.take(1000).await.unwrap();
    all.sort_unstable();
    assert_eq!(all, (1..=100).collect::<Vec<_>>());
    assert_eq!(KEY_CALLS.load(Ordering::Relaxed), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_captures_reach_every_stage_and_travel_once() {
    let cluster = cluster().await;
    let table: Vec<u32> = (0..20_000).rev().collect();
    let bag = Bag::from_sequence(&cluster, (0..40_u32).collect(), 20).unwrap();
    let mapped = bag.map(task!([table: Vec<u32>] |n: u32| table[n as usize]));
    assert_eq!(mapped.collect().await.unwrap(), (0..40).map(|n| 19_999 - n).collect::<Vec<u32>>());
    let sum = mapped.fold(0, task!(|a: u64, n: u32| a + u64::from(n)), task!(|a: u64, b: u64| a + b)).await.unwrap();
    assert_eq!(sum, (0..40).map(|n| 19_999 - n).sum::<u64>());

    let program = Program { steps: mapped.plan.steps.clone(), end: StageEnd::Count };
    assert!(program.nbytes() > PROGRAM_BYTES_MAX);
    let shared = BagRun::new(&cluster, None).program(&mapped.plan.steps, &StageEnd::Count);
    let parts = stage_call(StageSource::Inputs, &shared, Vec::<Arc<Buckets>>::new()).into_parts().unwrap();
    assert!(parts.payload.len() < 100, "{} bytes a stage", parts.payload.len());
}

/// Blocks until `gate` is open, but not longer than a deadline.
fn wait_for(gate: &AtomicBool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !gate.load(Ordering::Acquire) && Instant::now() < deadline {
        std::thread::yield_now();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sequence_survives_the_loss_of_a_worker_that_holds_part_of_it() {
    static RELEASED: AtomicBool = AtomicBool::new(false);
    let cluster = Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(2) }).await.unwrap();
    // These blocks are too large to travel in the tasks, so each worker gets one.
    let bag = Bag::from_sequence(&cluster, (0..40_000_u32).collect(), 2).unwrap();
    let slow = bag.map(task!(|n: u32| {
        wait_for(&RELEASED);
        n
    }));
    let sum = {
        let cluster = cluster.clone();
        let with_progress = slow.on_progress({
            let lost = AtomicBool::new(false);
            move |_, _| {
                // Progress begins only once both blocks are on workers.
                if !lost.swap(true, Ordering::Relaxed) {
                    let cluster = cluster.clone();
                    tokio::spawn(async move {
                        cluster.nodes()[2].mesh().shutdown().await;
                        RELEASED.store(true, Ordering::Release);
                    });
                }
            }
        });
        let add = task!(|a: u64, b: u64| a + b);
        with_progress.fold(0, task!(|a: u64, n: u32| a + u64::from(n)), add).await.unwrap()
    };
    assert_eq!(sum, (0..40_000_u64).sum::<u64>());
}
