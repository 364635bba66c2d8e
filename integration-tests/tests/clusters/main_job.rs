//! The Stack Overflow report on posts with known counts. It must be exact for every block size and number of workers.

use std::fs;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use starling::Cluster;
use starling::stackexchange::{GenerateOptions, ReportOptions, cached_posts, generate, report};
use starling_integration_tests::processes::ProcessCluster;

use super::posts::{KnownPosts, known_posts};

/// Asserts that the report begins with the facts of `counts.json`, in that order.
fn check(report: &str, expected: &Value) -> Result<()> {
    let actual: Value = serde_json::from_str(report)?;
    let expected = expected.as_object().context("the expected facts must be an object")?;
    for (key, value) in expected {
        ensure!(actual[key] == *value, "{key} is {} and not {value}", actual[key]);
    }
    let offset_of = |key: &String| report.find(&format!("\"{key}\":")).with_context(|| format!("no {key}"));
    let mut offsets = expected.keys().map(offset_of).collect::<Result<Vec<_>>>()?;
    offsets.sort_unstable();
    let extra_offset = report.find("\"mean_score_by_post_type\":").context("no means")?;
    ensure!(offsets.last() < Some(&extra_offset), "the expected keys do not come first");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_is_exact_for_every_block_size_and_number_of_workers() -> Result<()> {
    for KnownPosts { path, expected } in known_posts() {
        let nbytes = fs::metadata(&path)?.len();
        let mut facts = None;
        for (workers, small_block_bytes) in [(1, 1 << 16), (2, 4099), (3, 1 << 10)] {
            let cluster = Cluster::local(workers).await?;
            // Small blocks take most of the time, so each cluster gets another size of them.
            for block_bytes in [small_block_bytes, 1_000_003, nbytes, 1 << 30] {
                let options = ReportOptions { block_bytes, ..ReportOptions::new(&path) };
                let report = report(&cluster, &options).await?;
                let describe_case = || format!("{path}, {workers} workers, blocks of {block_bytes}");
                check(&serde_json::to_string(&report)?, &expected).with_context(describe_case)?;
                // Facts that `counts.json` lacks must be the same in every run.
                let first = facts.get_or_insert_with(|| report.facts.clone());
                ensure!(*first == report.facts, "{}: {:?} and not {first:?}", describe_case(), report.facts);
            }
            cluster.shutdown().await;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn files_matched_by_a_pattern_are_reported_on_together() -> Result<()> {
    let cluster = Cluster::local(2).await?;
    for KnownPosts { path, expected } in known_posts() {
        let directory = tempfile::tempdir()?;
        for name in ["a.csv", "b.csv"] {
            fs::copy(&path, directory.path().join(name))?;
        }
        let pattern = directory.path().join("*.csv").display().to_string();
        let report = report(&cluster, &ReportOptions { block_bytes: 1 << 18, ..ReportOptions::new(pattern) }).await?;
        ensure!(Some(report.facts.records) == expected["records"].as_u64().map(|records| 2 * records));
        ensure!(Some(report.facts.body_utf8_bytes) == expected["body_utf8_bytes"].as_u64().map(|nbytes| 2 * nbytes));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_is_exact_although_a_worker_is_killed_in_the_middle() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let options = GenerateOptions { size: 20_000_000, ..GenerateOptions::default() };
    let expected = generate(&options, &mut std::io::sink())?;
    let (posts, _) = cached_posts(directory.path(), &options)?;
    let mut processes = ProcessCluster::start(env!("CARGO_BIN_EXE_test-node"), 3)?;
    let cluster = processes.connect().await?;

    // The worker is killed in the middle of the second-to-last query, a shuffle join.
    let (reached, halfway) = tokio::sync::oneshot::channel();
    let reached = Mutex::new(Some(reached));
    let options = ReportOptions {
        block_bytes: 256 * 1024,
        progress: Some(Arc::new(move |query, done, total| {
            if query == "time to accepted answer" && done * 2 > total {
                let reached = reached.lock().ok().and_then(|mut reached| reached.take());
                reached.map(|reached| reached.send(()));
            }
        })),
        ..ReportOptions::new(posts.display().to_string())
    };
    let report_task = tokio::spawn(async move { report(&cluster, &options).await });
    halfway.await.context("the report ended before the worker was killed")?;
    processes.workers[1].kill()?;
    ensure!(report_task.await??.facts == expected);
    Ok(())
}
