//! Tests JSON files with broken records, and the warnings that the client logs.

use std::fmt;
use std::fs;
use std::sync::{Arc, Mutex, OnceLock};

use starling_client::Cluster;
use tempfile::TempDir;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::{FrameError, Frames, TableSource};

struct Fixture {
    temp_dir: TempDir,
    frames: Frames,
}

impl Fixture {
    async fn new() -> Fixture {
        let cluster = Cluster::local(2).await.unwrap();
        Fixture { temp_dir: tempfile::tempdir().unwrap(), frames: Frames::of(&cluster) }
    }

    fn file(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        let path = self.temp_dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Ten times the sum of the numbers `n` in a file, plus the number of records.
    async fn sum(&self, source: TableSource) -> Result<u64, FrameError> {
        self.frames.register("t", source).await?;
        let table = self.frames.sql("SELECT sum(n) * 10 + count(*) AS n FROM t").await?.to_string().await?;
        let digits = table.chars().filter(char::is_ascii_digit);
        Ok(digits.collect::<String>().parse().unwrap())
    }

    /// The same sum without the broken records.
    async fn sum_skipping_bad_rows(&self, path: &str) -> Result<u64, FrameError> {
        self.sum(TableSource::new(path).option("on_bad_row", "skip")).await
    }
}

/// Collects the warnings of the clients in this process.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    fn installed() -> &'static Warnings {
        static WARNINGS: OnceLock<Warnings> = OnceLock::new();
        WARNINGS.get_or_init(|| {
            let warnings = Warnings::default();
            tracing::subscriber::set_global_default(warnings.clone()).unwrap();
            warnings
        })
    }

    /// The warnings that name a file.
    fn of(&self, path: &str) -> Vec<String> {
        self.0.lock().unwrap().iter().filter(|warning| warning.contains(path)).cloned().collect()
    }
}

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Only the client's log counts, since a worker may run on another machine.
        *metadata.level() <= Level::WARN && metadata.target().starts_with("starling_frame")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut message = Message::default();
        event.record(&mut message);
        self.0.lock().unwrap().push(message.0);
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[derive(Default)]
struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_logs_the_records_that_workers_skip() {
    let warnings = Warnings::installed();
    let fixture = Fixture::new().await;
    let lines = fixture.file("log.jsonl", "{\"n\": 1}\n{\"n\": 2,}\n{\"n\": 4}\nrestarted\n");
    assert_eq!(fixture.sum_skipping_bad_rows(&lines).await.unwrap(), 52);
    let logged = warnings.of(&lines);
    let expected =
        format!("records left out of {lines}: 2; the first is in line 2: Not valid JSON: key must be a string");
    assert!(logged.len() == 1 && logged[0].starts_with(&expected), "{logged:?}");

    let valid = fixture.file("whole.jsonl", "{\"n\": 1}\n{\"n\": 4}\n");
    assert_eq!(fixture.sum_skipping_bad_rows(&valid).await.unwrap(), 52);
    assert!(warnings.of(&valid).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn files_without_records_give_a_warning_with_advice() {
    let warnings = Warnings::installed();
    let fixture = Fixture::new().await;
    for (name, text) in [("empty.jsonl", ""), ("blank.jsonl", " \n"), ("array.json", "[]")] {
        let path = fixture.file(name, text);
        fixture.frames.register("t", TableSource::new(&path)).await.unwrap();
        let logged = warnings.of(&path);
        let expected = format!("{path}, so the table has no columns: provide a schema");
        assert!(matches!(&logged[..], [one] if one.ends_with(&expected)), "{logged:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_broken_element_of_an_array_is_skipped() {
    let warnings = Warnings::installed();
    let fixture = Fixture::new().await;
    let path = fixture.file("array.json", "[\n  {\"n\": 1},\n  {bro ken},\n  {\"n\": 4}\n]\n");
    let error = fixture.sum(TableSource::new(&path)).await.unwrap_err().to_string();
    assert!(error.contains("array.json, line 3: Not valid JSON: key must be a string"), "{error}");
    assert!(error.contains("or leave such records out"), "{error}");
    assert_eq!(fixture.sum_skipping_bad_rows(&path).await.unwrap(), 52);
    let logged = warnings.of(&path);
    assert!(logged.len() == 1 && logged[0].contains(": 1; the first is in line 3: Not valid JSON"), "{logged:?}");

    let unbalanced = fixture.file("lost.json", "[{\"n\": 1},\n{\"n\": 2, {\"n\": 4}]\n");
    let error = fixture.sum_skipping_bad_rows(&unbalanced).await.unwrap_err().to_string();
    assert!(error.contains("lost.json, line 2: Not valid JSON: key must be a string"), "{error}");
    assert!(error.contains("the array's next item cannot be found, since its brackets do not match"), "{error}");
}
