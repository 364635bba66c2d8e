//! Tests stores against servers that are slow, unreliable, throttling, or without range support.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutOptions, PutPayload};

use super::connection::IDLE_TIMEOUT;
use super::factory::http;
use super::ranges::{RANGE_BYTES, RangedStore};
use super::server::{KEY, Server, ServerBehavior, Tags, Verdict, made};
use super::{CreateStoreError, StopSignal, open};

const MIB: u64 = 1 << 20;

fn environment(server: &Server) -> Vec<(String, String)> {
    [
        ("AWS_ENDPOINT_URL", server.url.as_str()),
        ("AWS_REGION", "here"),
        ("AWS_ACCESS_KEY_ID", KEY),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ALLOW_HTTP", "true"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into()
}

fn bucket(server: &Server) -> Arc<RangedStore> {
    open("s3", "bucket", &environment(server)).unwrap().store
}

fn web(server: &Server) -> Arc<RangedStore> {
    http(&server.url).unwrap().store
}

async fn read(store: &RangedStore, path: &str, range: Option<GetRange>) -> object_store::Result<Bytes> {
    store.get_opts(&Path::from(path), GetOptions { range, ..GetOptions::default() }).await?.bytes().await
}

/// The end of the last requested range.
fn requested_end(server: &Server) -> u64 {
    let last = |line: String| line.rsplit_once('-')?.1.parse::<u64>().ok();
    server.log().into_iter().filter_map(last).max().map_or(0, |last| last + 1)
}

#[tokio::test]
async fn a_read_that_stalls_is_sent_again_before_it_times_out() {
    let server = Server::s3();
    server.put("/bucket/a", "text");
    let store = bucket(&server);
    read(&store, "a", None).await.unwrap();
    server.stall();
    let second = tokio::time::timeout(IDLE_TIMEOUT, read(&store, "a", None)).await;
    assert_eq!(second.unwrap().unwrap(), "text");
}

#[tokio::test]
async fn a_server_without_batch_deletes_gets_one_request_for_each_object() {
    let server = Server::s3();
    let names = ["a", "day=1/b c", "kept"];
    for name in names {
        server.put(&format!("/bucket/{name}"), "text");
    }
    server.intercept(|request| if request.method == "POST" { Verdict::Refuse } else { Verdict::Serve });
    let store = bucket(&server);
    let locations = futures::stream::iter([Path::from(names[0]), Path::from(names[1])]).map(Ok).boxed();
    assert_eq!(store.delete_stream(locations).try_collect::<Vec<_>>().await.unwrap().len(), 2);
    assert_eq!(server.paths(), ["/bucket/kept"]);

    server.intercept(|_| Verdict::Refuse);
    let error = store.delete(&Path::from("kept")).await.unwrap_err().to_string();
    assert!(error.contains("Refused"), "{error}");
}

#[tokio::test]
async fn a_customers_key_is_used_or_refused() {
    let server = Server::s3();
    let open_with = |variables: &[(&str, &str)]| {
        let mut environment = environment(&server);
        environment.extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        open("s3", "bucket", &environment).map_err(|error| error.to_string())
    };
    let key = ("AWS_SSE_CUSTOMER_KEY_BASE64", "c2VjcmV0");
    server.intercept(move |request| match request.header("x-amz-server-side-encryption-customer-key") {
        Some(sent) if sent == key.1 => Verdict::Serve,
        _ => Verdict::Refuse,
    });
    open_with(&[key]).unwrap().store.put(&Path::from("a"), "text".into()).await.unwrap();

    let error = open_with(&[key, ("AWS_SERVER_SIDE_ENCRYPTION", "AES256")]).unwrap_err();
    assert!(error.contains("uses no such key"), "{error}");
    let error = open_with(&[("FSSPEC_S3", r#"{"s3_additional_kwargs": {"SSECustomerKey": "secret"}}"#)]).unwrap_err();
    assert!(error.contains("SSECustomerKey") && !error.contains("secret"), "{error}");
}

#[test]
fn creating_a_store_sends_no_request() {
    for (scheme, host, name, remedy) in [
        ("http", "files.example:8080", "HTTP", "http://files.example:8080 must answer"),
        ("https", "files.example", "HTTP", "https://files.example must answer"),
        ("s3", "bucket", "S3", "s3://bucket is accessed with"),
        ("s3a", "bucket", "S3", "s3://bucket is accessed with"),
        ("hdfs", "namenode.example:8020", "HDFS", "hdfs://namenode.example:8020 and its data nodes"),
        ("hdfs", "namenode.example", "HDFS", "hdfs://namenode.example:8020 and its data nodes"),
        ("hdfs", "service", "HDFS", "name service needs HADOOP_CONF_DIR"),
    ] {
        let remote = open(scheme, host, &[]).unwrap();
        assert_eq!(remote.name, name, "{scheme}://{host}");
        assert!(remote.remedy.contains(remedy), "{}", remote.remedy);
    }
    for scheme in ["http", "s3"] {
        let error = open(scheme, "", &[]).unwrap_err().to_string();
        assert!(error.starts_with(&format!("write it as {scheme}://")), "{error}");
    }
    assert!(matches!(open("ftp", "files.example", &[]), Err(CreateStoreError::UnknownScheme)));
}

#[tokio::test]
async fn read_ahead_is_at_most_two_ranges() {
    let server = Server::s3();
    let nbytes = 5 * RANGE_BYTES + 12_345;
    server.put_generated("/bucket/large", nbytes);
    let response = bucket(&server).get(&Path::from("large")).await.unwrap();
    assert_eq!(response.meta.size, nbytes);
    let mut stream = response.into_stream();
    let mut consumed = 0;
    while let Some(chunk) = stream.try_next().await.unwrap() {
        let head = &chunk[..chunk.len().min(100)];
        assert_eq!(head, made(consumed, consumed + head.len() as u64));
        consumed += chunk.len() as u64;
        assert!(
            requested_end(&server) <= consumed + 2 * RANGE_BYTES,
            "{consumed} consumed, {} requested",
            requested_end(&server)
        );
    }
    assert_eq!(consumed, nbytes);
    assert!(server.log().iter().all(|line| line.contains("bytes=")), "{:?}", server.log());
}

#[tokio::test]
async fn server_without_ranges_gets_backpressure() {
    let server = Server::http();
    server.set_behavior(ServerBehavior { is_whole: true, ..ServerBehavior::default() });
    server.put_generated("/large", 4096 * MIB);
    let store = web(&server);
    assert!(!store.has_ranges(&Path::from("large")).await.unwrap());
    let mut stream = store.get(&Path::from("large")).await.unwrap().into_stream();
    assert_eq!(stream.next().await.unwrap().unwrap()[..16], made(0, 16));
    server.wait_until_blocked();
    // Unconsumed data is bounded by two ranges and the socket buffers.
    assert!(server.sent() < 512 * MIB, "{} MiB were sent", server.sent() / MIB);
}

#[tokio::test]
async fn every_kind_of_range_is_read_from_every_kind_of_server() {
    let nbytes = 2 * MIB + 777;
    let ranges = [
        None,
        Some(GetRange::Bounded(5..MIB + 99)),
        Some(GetRange::Bounded(2 * MIB..9 * MIB)),
        Some(GetRange::Offset(MIB - 1)),
        Some(GetRange::Suffix(MIB + 5)),
    ];
    for tags in [Tags::Strong, Tags::Weak, Tags::None] {
        for (is_whole, is_endless) in [(false, false), (true, false), (true, true)] {
            let server = Server::http();
            server.set_behavior(ServerBehavior { is_whole, is_endless, tags, ..ServerBehavior::default() });
            server.put_generated("/file", nbytes);
            server.put("/empty", "");
            let store = web(&server);
            let found = store.head(&Path::from("file")).await.unwrap();
            assert_eq!(found.size, nbytes);
            for range in ranges.clone() {
                let expected_range = range.as_ref().map_or(0..nbytes, |range| range.as_range(nbytes).unwrap());
                // Readers send the tag that was found.
                let options = GetOptions { range, if_match: found.e_tag.clone(), ..GetOptions::default() };
                let response = store.get_opts(&Path::from("file"), options).await.unwrap();
                assert_eq!((response.meta.size, response.range.clone()), (nbytes, expected_range.clone()));
                assert!(
                    response.bytes().await.unwrap() == made(expected_range.start, expected_range.end),
                    "{expected_range:?}"
                );
            }
            assert_eq!(store.head(&Path::from("empty")).await.unwrap().size, 0);
            assert!(read(&store, "empty", None).await.unwrap().is_empty());
            let outcome = store.get(&Path::from("absent")).await;
            assert!(matches!(outcome, Err(Error::NotFound { .. })), "{outcome:?}");
        }
    }
}

#[tokio::test]
async fn broken_connection_resumes_the_range() {
    let server = Server::s3();
    let nbytes = 2 * MIB;
    server.put_generated("/bucket/file", nbytes);
    for tags in [Tags::Strong, Tags::Weak, Tags::None] {
        server.set_behavior(ServerBehavior { breaks_after: Some(400_000), tags, ..ServerBehavior::default() });
        assert!(read(&bucket(&server), "file", None).await.unwrap() == made(0, nbytes));
    }
    // Without ranges the server starts from the beginning each time, so the reader makes no progress.
    server.set_behavior(ServerBehavior { breaks_after: Some(400_000), is_whole: true, ..ServerBehavior::default() });
    let error = read(&bucket(&server), "file", None).await.unwrap_err();
    assert!(matches!(error, Error::Generic { .. }), "{error}");
    let response = read(&bucket(&server), "file", Some(GetRange::Bounded(10..300_000))).await.unwrap();
    assert!(response == made(10, 300_000));
}

#[tokio::test]
async fn throttled_requests_back_off() {
    let server = Server::s3();
    server.put("/bucket/file", "text");
    server.refuse(3, "503 Slow Down", &[], "<Error><Code>SlowDown</Code></Error>");
    assert_eq!(read(&bucket(&server), "file", None).await.unwrap(), "text");

    let server = Server::http();
    server.put("/file", "text");
    for status in ["429 Too Many Requests", "503 Service Unavailable"] {
        server.refuse(1, status, &[("retry-after", "1")], "");
        let begin = Instant::now();
        assert_eq!(read(&web(&server), "file", None).await.unwrap(), "text");
        assert!(begin.elapsed() >= Duration::from_secs(1), "{status}: {:?}", begin.elapsed());
    }
}

#[tokio::test]
async fn a_file_that_changes_while_it_is_read_is_an_error() {
    for tags in [Tags::Strong, Tags::Weak, Tags::None] {
        let server = Server::http();
        server.set_behavior(ServerBehavior { tags, ..ServerBehavior::default() });
        server.put_generated("/file", 4 * RANGE_BYTES);
        let store = web(&server);
        let tag = store.head(&Path::from("file")).await.unwrap().e_tag;
        let mut stream = store.get(&Path::from("file")).await.unwrap().into_stream();
        stream.next().await.unwrap().unwrap();
        server.put_newer("/file", made(0, 4 * RANGE_BYTES));
        let error = loop {
            match stream.next().await.expect("the change was not detected") {
                Ok(_) => {}
                Err(error) => break error,
            }
        };
        assert!(matches!(error, Error::Precondition { .. }), "{error}");
        let options = GetOptions { if_match: tag.clone(), ..GetOptions::default() };
        let outcome = store.get_opts(&Path::from("file"), options).await;
        assert!(tag.is_none() || matches!(outcome, Err(Error::Precondition { .. })), "{outcome:?}");
    }
}

#[tokio::test]
async fn growing_file_without_length_is_not_truncated() {
    let server = Server::http();
    server.set_behavior(ServerBehavior { is_whole: true, is_endless: true, ..ServerBehavior::default() });
    server.put("/file", "another text");
    // The first request is for a range, and the second counts the bytes.
    server.refuse(2, "200 OK", &[], "a text");
    let outcome = read(&web(&server), "file", None).await;
    assert!(matches!(outcome, Err(Error::Precondition { .. })), "{outcome:?}");
}

#[tokio::test]
async fn failed_multipart_upload_leaves_no_parts() {
    let server = Server::s3();
    let store = bucket(&server);
    let bytes = made(0, 40 * MIB);
    // The pieces do not match the parts.
    let payload = || PutPayload::from_iter(bytes.chunks(7_000_001).map(Bytes::copy_from_slice));
    store.put(&Path::from("large"), payload()).await.unwrap();
    assert!(server.bytes("/bucket/large") == bytes);
    assert!(server.log().len() > 5 && server.uploads() == 0, "{:?}", server.log());

    server.set_behavior(ServerBehavior { refused_part: Some(3), ..ServerBehavior::default() });
    let error = store.put(&Path::from("other"), payload()).await.unwrap_err();
    assert!(error.to_string().contains("EntityTooLarge"), "{error}");
    assert_eq!((server.uploads(), server.paths()), (0, vec!["/bucket/large".to_owned()]));

    // The upload is dropped, as by a cancelled query.
    let mut upload = store.put_multipart(&Path::from("other")).await.unwrap();
    upload.put_part(payload()).await.unwrap();
    assert_eq!(server.uploads(), 1);
    drop(upload);
    let deadline = Instant::now() + Duration::from_secs(30);
    while server.uploads() > 0 {
        assert!(Instant::now() < deadline, "the upload is still there");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_throttled_completion_is_not_repeated_after_the_stop_signal() {
    let server = Server::s3();
    let was_throttled = Arc::new(AtomicBool::new(false));
    let is_stopped = Arc::clone(&was_throttled);
    server.intercept(move |request| {
        if request.completes_object() && !was_throttled.swap(true, Ordering::Relaxed) {
            return Verdict::Throttle;
        }
        Verdict::Serve
    });
    let mut options = PutOptions::default();
    options.extensions.insert(StopSignal::new(move || is_stopped.load(Ordering::Relaxed)));
    let payload = PutPayload::from(made(0, 17 * MIB));
    bucket(&server).put_opts(&Path::from("large"), payload, options).await.unwrap_err();
    assert!(server.uploads() == 0 && server.paths().is_empty(), "{:?}", server.log());
}

#[tokio::test]
async fn upload_may_have_more_chunks_than_the_part_limit() {
    let server = Server::s3();
    server.set_behavior(ServerBehavior { refused_part: Some(10_001), ..ServerBehavior::default() });
    let bytes = made(0, 16 * 12_000);
    let upload = bucket(&server).put_multipart(&Path::from("long")).await.unwrap();
    let mut writer = object_store::WriteMultipart::new_with_chunk_size(upload, 16);
    for chunk in bytes.chunks(16) {
        writer.wait_for_capacity(8).await.unwrap();
        writer.write(chunk);
    }
    writer.finish().await.unwrap();
    assert!(server.bytes("/bucket/long") == bytes);
}

#[tokio::test]
async fn azure_emulates_suffix_ranges() {
    let server = Server::http();
    server.put("/data/file", "some text");
    let environment = [("AZURE_ENDPOINT", &*server.url), ("AZURE_ALLOW_HTTP", "true"), ("AZURE_STORAGE_KEY", "a2V5")];
    let store = open("az", "data@firm", &environment.map(|(name, value)| (name.into(), value.into()))).unwrap().store;
    assert_eq!(read(&store, "file", Some(GetRange::Suffix(4))).await.unwrap(), "text");
    assert_eq!(read(&store, "file", Some(GetRange::Suffix(99))).await.unwrap(), "some text");
}

#[tokio::test]
async fn configured_private_ca_is_trusted() {
    let (server, certificate) = Server::s3_with_tls();
    server.put_generated("/bucket/file", 3 * MIB);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), certificate).unwrap();
    let mut environment = environment(&server);
    environment.push(("AWS_CA_BUNDLE".into(), file.path().to_str().unwrap().into()));
    let store = open("s3", "bucket", &environment).unwrap().store;
    assert!(read(&store, "file", None).await.unwrap() == made(0, 3 * MIB));

    environment.pop();
    environment.push(("AWS_CA_BUNDLE".into(), "/none.pem".into()));
    let error = open("s3", "bucket", &environment).unwrap_err().to_string();
    assert!(error.contains("AWS_CA_BUNDLE is /none.pem, which cannot be read"), "{error}");
}

#[tokio::test]
async fn inaccessible_bucket_error_has_advice() {
    let server = Server::s3();
    for (bucket, expected) in [
        ("elsewhere", "the bucket is in region far-away, but does not serve it there"),
        ("nowhere", "there is no such bucket: correct its name"),
    ] {
        let store = open("s3", bucket, &environment(&server)).unwrap().store;
        let file = Path::from("file");
        let listed = store.list(None).next().await.unwrap().map(drop);
        let put = store.put(&file, "text".into()).await.map(drop);
        for outcome in [store.head(&file).await.map(drop), store.get(&file).await.map(drop), listed, put] {
            let error = outcome.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
