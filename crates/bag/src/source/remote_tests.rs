//! Tests bags on HTTP servers and S3.

use std::io::Write;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_client::{Cluster, LocalOptions};

use crate::csv_files::CsvOptions;
use crate::{Bag, JsonOptions, TextOptions, WriteOptions};
use starling_files::input::{Compression, set_environment};
use starling_files::stores::server::{KEY, Server, ServerBehavior, Tags};

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

async fn cluster() -> Cluster {
    Cluster::local(2).await.unwrap()
}

/// Each test has its own bucket, since all tests of a process share the stores.
fn s3(bucket: &str) -> Server {
    let server = Server::s3();
    set_environment(
        bucket,
        &[
            ("AWS_ENDPOINT_URL", &server.url),
            ("AWS_REGION", "here"),
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", "very-secret"),
            ("AWS_ALLOW_HTTP", "true"),
        ],
    );
    server
}

fn lines(count: u64) -> Vec<String> {
    (0..count).map(|n| format!("line {n} é {}", "x".repeat(n as usize % 50))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_a_web_server_are_read_by_ranges() {
    let cluster = cluster().await;
    let server = Server::http();
    let lines = lines(500);
    server.put("/a/t.txt", lines.join("\n"));
    let url = format!("{}/a/t.txt", server.url);
    for block_bytes in [1000, 4321, 1 << 20] {
        let bag = Bag::read_text_in_blocks(&cluster, &url, block_bytes);
        assert!(bag.collect().await.unwrap() == lines, "blocks of {block_bytes}");
    }
    assert!(server.log().iter().any(|request| request.starts_with("GET /a/t.txt bytes=999-")), "{:?}", server.log());
    let error = Bag::read_text(&cluster, format!("{}/none.txt", server.url)).count().await.unwrap_err().reason();
    assert!(error.contains("there is no file http://"), "{error}");
    for (url, expected) in [
        (format!("{url}?signature=hidden"), "signed URLs cannot be read"),
        (format!("{}/a/*.txt", server.url), "name each file"),
        (url.replace("http://", "http://somebody:hidden@"), "it contains a user name"),
        (url.replace("http://", "ftp://"), "http://, https://, s3://"),
    ] {
        let error = Bag::read_text(&cluster, url).count().await.unwrap_err().reason();
        assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Account {
    id: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn json_lines_of_s3_are_read_by_pattern_and_written() {
    let cluster = cluster().await;
    let server = s3("accounts");
    let mut id = 0;
    for name in ["2026/b.jsonl", "2026/a.jsonl", "2026/deep/c.jsonl", "2026/d.txt", "2027/e.jsonl", "2026/f.jsonl"] {
        let lines: String = (0..50).map(|n| format!("{{\"id\": {}}}\n", id + n)).collect();
        id += 50;
        server.put(&format!("/accounts/{name}"), lines);
    }
    let options = JsonOptions { block_bytes: 100, ..JsonOptions::default() };
    let read = |url: &str| Bag::<Account>::read_json_lines(&cluster, url, options.clone());
    let found = read("s3://accounts/2026/*.jsonl").collect().await.unwrap();
    let ids: Vec<u64> = found.iter().map(|account| account.id).collect();
    assert_eq!(ids, (50..100).chain(0..50).chain(250..300).collect::<Vec<_>>());
    assert_eq!(read("s3://accounts/**/*.jsonl").count().await.unwrap(), 250);
    let error = read("s3://accounts/2028/*").count().await.unwrap_err().reason();
    assert!(error.contains("there is no file s3://accounts/2028/*"), "{error}");

    let texts = read("s3://accounts/2026/a.jsonl").map(task!(|account: Account| account.id.to_string()));
    let files = texts.to_text_files("s3://accounts/out/*.txt.gz", WriteOptions::default()).await.unwrap();
    assert!(server.paths().contains(&"/accounts/out/00000.txt.gz".to_owned()));
    assert_eq!(files.iter().map(|file| file.items).sum::<u64>(), 50);
    let read = Bag::read_text(&cluster, "s3://accounts/out/*.gz").collect().await.unwrap();
    assert_eq!(read, (50..100).map(|id| id.to_string()).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_changes_after_it_was_found_is_an_error() {
    let cluster = cluster().await;
    let server = s3("changing");
    server.put("/changing/t.txt", "one\ntwo\n");
    let bag = Bag::read_text(&cluster, "s3://changing/t.txt");
    assert_eq!(bag.count().await.unwrap(), 2);
    server.put("/changing/t.txt", "1\n2\n3\n4\n");
    let error = bag.count().await.unwrap_err().reason();
    assert!(error.contains("s3://changing/t.txt is not the file that was found"), "{error}");
    assert_eq!(Bag::read_text(&cluster, "s3://changing/t.txt").count().await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_objects_are_removed_even_if_output_is_empty() {
    let cluster = cluster().await;
    let server = s3("counts");
    for (text, expected) in
        [("a\nb\n", vec!["/counts/in.txt", "/counts/out/00000.jsonl"]), ("", vec!["/counts/in.txt"])]
    {
        server.put("/counts/in.txt", text);
        let counts = Bag::read_text(&cluster, "s3://counts/in.txt").frequencies();
        counts.to_json_lines("s3://counts/out", WriteOptions::default()).await.unwrap();
        assert_eq!(server.paths(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_succeeds_without_list_permission() {
    let cluster = cluster().await;
    let server = s3("unlisted");
    server.set_behavior(ServerBehavior { refuses_lists: true, ..ServerBehavior::default() });
    server.put("/unlisted/in.txt", "one\n");
    let lines = Bag::read_text(&cluster, "s3://unlisted/in.txt");
    lines.to_text_files("s3://unlisted/out", WriteOptions::default()).await.unwrap();
    assert_eq!(server.paths(), ["/unlisted/in.txt", "/unlisted/out/00000.txt"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn weak_etag_matches_its_strong_form() {
    let cluster = cluster().await;
    let server = Server::http();
    // Apache gives weak tags while a file is new.
    server.set_behavior(ServerBehavior { tags: Tags::Weak, ..ServerBehavior::default() });
    server.put("/t.txt", "one\ntwo\n");
    let bag = Bag::read_text(&cluster, format!("{}/t.txt", server.url));
    assert_eq!(bag.npartitions().await.unwrap(), 1);
    server.set_behavior(ServerBehavior::default());
    assert_eq!(bag.count().await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn store_access_errors_hide_secrets() {
    let cluster = cluster().await;
    let server = s3("forbidden");
    server.put("/forbidden/t.txt", "one\n");
    set_environment(
        "forbidden",
        &[
            ("AWS_ENDPOINT_URL", &server.url),
            ("AWS_REGION", "here"),
            ("AWS_ACCESS_KEY_ID", "somebody"),
            ("AWS_SECRET_ACCESS_KEY", "very-secret"),
            ("AWS_ALLOW_HTTP", "true"),
        ],
    );
    let error = Bag::read_text(&cluster, "s3://forbidden/t.txt").count().await.unwrap_err().reason();
    assert!(error.contains("AWS_ACCESS_KEY_ID is set") && error.contains("s3://forbidden"), "{error}");
    assert!(!error.contains("very-secret") && !error.contains("somebody"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_without_range_requests_is_streamed() {
    let cluster = cluster().await;
    let lines = lines(50_000);
    let server = Server::http();
    server.set_behavior(ServerBehavior { is_whole: true, ..ServerBehavior::default() });
    server.put("/t.txt", lines.join("\n"));
    let options = TextOptions { block_bytes: 1000, ..TextOptions::default() };
    let bag = Bag::read_text_with(&cluster, format!("{}/t.txt", server.url), options);
    assert!(bag.collect().await.unwrap() == lines);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_read_does_not_wait_for_the_server() {
    let cluster = Cluster::local_with(LocalOptions { nthreads: 1, ..LocalOptions::new(1) }).await.unwrap();
    let server = Server::http();
    server.put("/t.txt", "one\n");
    server.refuse(1, "503 Service Unavailable", &[("retry-after", "250")], "");
    let bag = Bag::read_text(&cluster, format!("{}/t.txt", server.url));
    let request_received = async {
        while server.log().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        count = bag.count() => panic!("the throttled read returned {count:?}"),
        () = request_received => {}
    }
    // This needs the only thread, which must be free again.
    let other = Bag::range(&cluster, 0..10, 1);
    let count = tokio::time::timeout(Duration::from_secs(60), other.count()).await;
    assert_eq!(count.expect("the thread still waits").unwrap(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn csv_files_are_read_from_urls_with_and_without_tls() {
    let cluster = cluster().await;
    let text: String =
        std::iter::once("id,name\n".to_owned()).chain((0..5000).map(|id| format!("{id},\"name\n{id}\"\n"))).collect();
    let mut compressor = Compression::Gzip.pack().unwrap();
    compressor.write_all(text.as_bytes()).unwrap();
    let compressed = compressor.finish().unwrap();

    let (secure, certificate) = Server::s3_with_tls();
    let ca_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(ca_file.path(), certificate).unwrap();
    set_environment(
        "secure",
        &[
            ("AWS_ENDPOINT_URL", &secure.url),
            ("AWS_REGION", "here"),
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", "very-secret"),
            ("AWS_CA_BUNDLE", ca_file.path().to_str().unwrap()),
        ],
    );
    let web = Server::http();
    for (server, root, url) in [(&secure, "/secure", "s3://secure".to_owned()), (&web, "", web.url.clone())] {
        server.put(&format!("{root}/t.csv"), text.clone());
        server.put(&format!("{root}/t.csv.gz"), compressed.clone());
        for name in ["t.csv", "t.csv.gz"] {
            let accounts = Bag::<Account>::read_csv(&cluster, &format!("{url}/{name}"), CsvOptions::default());
            let ids: Vec<u64> = accounts.collect().await.unwrap().iter().map(|account| account.id).collect();
            assert_eq!(ids, (0..5000).collect::<Vec<_>>(), "{url}/{name}");
        }
    }
    // No known authority has signed this certificate.
    let error = Bag::read_text(&cluster, format!("{}/t.csv", secure.url)).count().await.unwrap_err().reason();
    assert!(error.contains("certificate") && error.contains("SSL_CERT_FILE"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_object_is_read_in_ranges_that_fit_memory() {
    let cluster = cluster().await;
    let server = s3("large");
    const LINES: u64 = 2_000_000;
    server.put_generated("/large/lines.txt", LINES * 16);
    server.set_behavior(ServerBehavior { breaks_after: Some(5_000_000), ..ServerBehavior::default() });
    // One partition, which is larger than a single range request.
    let bag = Bag::read_text_in_blocks(&cluster, "s3://large/lines.txt", LINES * 16);
    let last = bag.clone().max().await.unwrap();
    assert_eq!(last, Some(format!("{:015}", LINES - 1)));
    assert_eq!(bag.count().await.unwrap(), LINES);
    let range = |line: &String| {
        let (start, end) = line.rsplit_once("bytes=")?.1.split_once('-')?;
        Some(end.parse::<u64>().ok()? + 1 - start.parse::<u64>().ok()?)
    };
    let ranges: Vec<u64> = server.log().iter().filter_map(range).collect();
    assert!(ranges.len() > 5 && ranges.iter().all(|nbytes| *nbytes <= 8 << 20), "{ranges:?}");
}
