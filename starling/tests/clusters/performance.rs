//! Task streams and the performance report, on a real cluster inside this process.

use starling::{Cluster, TaskOutcome};

#[starling::task]
fn work(number: u64) -> Result<u64, String> {
    if number == 7 { Err("number <7> is refused".to_owned()) } else { Ok(number) }
}

#[starling::task]
fn total(values: &[u64]) -> u64 {
    values.iter().sum()
}

#[starling::task]
fn numbers() -> Vec<u64> {
    vec![u64::MAX; 100_000]
}

#[starling::task]
fn count(values: &[u64]) -> usize {
    values.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_includes_transfers_and_memory() {
    let cluster = Cluster::local(2).await.unwrap();
    let transfer = || async {
        let produced = cluster.submit(numbers::task().workers(["worker-0"]));
        cluster.submit(count::task(&produced).workers(["worker-1"])).result().await.unwrap();
        produced
    };
    drop(transfer().await);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("report.html");
    let _produced = cluster.performance_report(&path, transfer()).await.unwrap();

    let report = std::fs::read_to_string(&path).unwrap();
    let (_, data) = report.split_once("type=\"application/json\">").unwrap();
    let data: serde_json::Value = serde_json::from_str(data.split_once("</script>").unwrap().0).unwrap();
    let transfer = &data["overview"]["transfers"][0];
    assert_eq!([&transfer["from"], &transfer["to"]], ["worker-0", "worker-1"]);
    // Each number is encoded in 10 bytes. The transfer before the recording does not count.
    assert!((800_000..1_100_000).contains(&transfer["nbytes"].as_u64().unwrap()), "{transfer}");
    let last = data["overview"]["history"].as_array().unwrap().last().unwrap();
    assert!(last["memory"].as_u64().unwrap() >= 800_000, "{last}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recording_and_its_report_list_the_tasks_that_ran() {
    let cluster = Cluster::local(2).await.unwrap();
    cluster.gather(&cluster.map((100..110).map(work::task))).await.unwrap();

    let recording = cluster.record_tasks();
    let parts = cluster.map((0..5_000).filter(|number| *number != 7).map(work::task));
    cluster.submit(total::task(parts)).result().await.unwrap();
    cluster.submit(work::task(7_u64)).result().await.unwrap_err();
    let stream = recording.finish().await.unwrap();
    // The stream has more than one page, and no task from before the recording.
    assert_eq!((stream.records.len(), stream.forgotten, stream.is_partial), (5_001, 0, false));
    let count_named = |end: &str| stream.records.iter().filter(|record| stream.name(record).ends_with(end)).count();
    assert_eq!((count_named("::work"), count_named("::total")), (5_000, 1));
    let failed: Vec<_> = stream.records.iter().filter(|record| record.outcome == TaskOutcome::Failed).collect();
    assert_eq!(failed.len(), 1);
    assert!(stream.failures[0].message.contains("number <7> is refused"), "{:?}", stream.failures);
    assert!(stream.records.iter().all(|record| (stream.began_us..=stream.ended_us).contains(&record.ended.0)));
    let names: Vec<&str> = stream.workers.values().map(|worker| worker.name.as_str()).collect();
    assert_eq!(names, ["worker-0", "worker-1"]);

    // These tasks run without a recording, so only the last few thousand are remembered.
    cluster.gather(&cluster.map((0..10).map(|number| work::task(number % 5)))).await.unwrap();
    let page = cluster.task_stream(0).await.unwrap();
    assert_eq!((page.end - page.first, page.records.len()), (4_096, 4_096));
    cluster.submit(work::task(1_u64)).result().await.unwrap();
    assert_eq!(cluster.task_stream(page.end).await.unwrap().records.len(), 1);

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("report.html");
    let all = async { cluster.gather(&cluster.map((0..5).chain(8..100).map(work::task))).await };
    let results = cluster.performance_report(&path, all).await.unwrap().unwrap();
    assert_eq!(results.len(), 97);
    let report = std::fs::read_to_string(&path).unwrap();
    assert!(report.contains("performance::work\"") && report.contains("\"finished\":97"));
    let missing_directory = cluster.performance_report(directory.path().join("absent/report.html"), async {}).await;
    assert!(missing_directory.unwrap_err().to_string().contains("absent"));
    cluster.shutdown().await;
}
