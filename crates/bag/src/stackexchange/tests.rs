//! Compares reports with known facts, and tests the generator of posts files.

use starling_client::Cluster;

use super::time::{Moment, Month};
use super::*;
use crate::csv_files::{CsvFiles, CsvOptions, KnownPosts, known_posts};

fn generate_bytes(options: &GenerateOptions) -> (Vec<u8>, Facts) {
    let mut bytes = Vec::new();
    let facts = generate(options, &mut bytes).unwrap();
    (bytes, facts)
}

#[test]
fn moments_are_read_and_written() {
    for text in
        ["2014-03-13T20:32:04.033", "1970-01-01T00:00:00.000", "2000-02-29T23:59:59.999", "1969-12-31T23:59:59.001"]
    {
        let moment = Moment::parse(text).unwrap();
        let mut written = Vec::new();
        moment.write(&mut written);
        assert_eq!(written, text.as_bytes());
    }
    assert_eq!(Moment::parse("1970-01-02T00:00:01").unwrap().0, 86_401_000);
    assert_eq!(Moment::parse("2014-03-13T20:32:04.5").unwrap().month(), Month { year: 2014, month: 3 });
    for bad in [
        "",
        "2014-03-13",
        "2014-13-13T20:32:04",
        "2014-03-13 20:32:04",
        "2014-03-13T20:32:04.1234",
        "2014-03-13T20:32:éé",
    ] {
        assert_eq!(Moment::parse(bad), None, "{bad}");
    }
}

#[test]
fn tags_are_taken_from_either_form() {
    assert_eq!(tags("<a><b-2>").collect::<Vec<_>>(), ["a", "b-2"]);
    assert_eq!(tags("|a|b|").collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(tags("").count(), 0);
}

#[test]
fn the_same_seed_makes_the_same_file_and_another_seed_another() {
    let options = GenerateOptions { size: 1_000_000, ..GenerateOptions::default() };
    let (bytes, facts) = generate_bytes(&options);
    assert_eq!(generate_bytes(&options), (bytes.clone(), facts));
    assert_ne!(generate_bytes(&GenerateOptions { seed: 2, ..options }).0, bytes);
    assert!(bytes.len() >= 1_000_000);
    // The file holds everything that makes such files hard to read.
    let text = String::from_utf8(bytes).unwrap();
    assert!(text.contains("\n\n") && text.contains("\"\"") && text.contains(", "));
}

#[test]
fn a_clean_file_has_a_line_for_every_record() {
    let options = GenerateOptions { size: 1_000_000, clean: true, ..GenerateOptions::default() };
    let (bytes, facts) = generate_bytes(&options);
    assert_eq!(memchr::memchr_iter(b'\n', &bytes).count() as u64, facts.records + 1);
}

#[test]
fn a_cached_file_is_made_once_and_nothing_is_left_beside_it() {
    let directory = tempfile::tempdir().unwrap();
    let options = GenerateOptions { size: 100_000, ..GenerateOptions::default() };
    let (path, was_generated) = cached_posts(directory.path(), &options).unwrap();
    assert!(was_generated);
    assert_eq!(std::fs::read(&path).unwrap(), generate_bytes(&options).0);
    assert_eq!(cached_posts(directory.path(), &options).unwrap(), (path, false));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn report_matches_the_generated_facts() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    for clean in [false, true] {
        let options = GenerateOptions { size: 8_000_000, clean, ..GenerateOptions::default() };
        let (path, _) = cached_posts(directory.path(), &options).unwrap();
        let expected = generate_bytes(&options).1;
        for block_bytes in [100_000, 1 << 20, 16 << 20] {
            let options = ReportOptions { block_bytes, ..ReportOptions::new(path.display().to_string()) };
            let report = report(&cluster, &options).await.unwrap();
            assert_eq!(report.facts, expected, "blocks of {block_bytes}, clean {clean}");
            assert_eq!(report.input_bytes, std::fs::metadata(&path).unwrap().len());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn report_matches_known_counts() {
    let cluster = Cluster::local(2).await.unwrap();
    for KnownPosts { path, truths } in known_posts() {
        let facts = report(&cluster, &ReportOptions::new(&path)).await.unwrap().facts;
        let facts = serde_json::to_value(facts).unwrap();
        for (key, expected) in truths.as_object().unwrap() {
            assert_eq!(facts[key], *expected, "{key} of {path}");
        }
        let first = csv::Reader::from_path(&path).unwrap().deserialize::<Post>().next().unwrap().unwrap();
        let posts = CsvFiles::new(&cluster, &path, CsvOptions::default()).records::<Post>();
        assert_eq!(posts.take(1).await.unwrap(), [first], "{path}");
    }
}
