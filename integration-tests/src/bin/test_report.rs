//! Runs the Stack Overflow report as a client of a running cluster: `test-report ADDRESS WORKERS FOLDER`.
//!
//! It generates posts in the directory and fails unless the report agrees with them and every worker has run tasks.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use starling::Cluster;
use starling::stackexchange::{GenerateOptions, ReportOptions, cached_posts, generate, report};
use starling_integration_tests::tasks;

#[tokio::main]
async fn main() -> Result<()> {
    starling_integration_tests::link();
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [addr, workers, directory] = args.as_slice() else {
        anyhow::bail!("usage: test-report ADDRESS WORKERS FOLDER")
    };
    let workers: usize = workers.parse().context("WORKERS must be a number")?;
    let cluster = Cluster::connect(addr).await?;
    cluster.wait_for_workers(workers).await?;

    let options = GenerateOptions { size: 3_000_000, ..GenerateOptions::default() };
    let expected_facts = generate(&options, &mut std::io::sink())?;
    let (posts, _) = cached_posts(Path::new(directory), &options)?;
    let input = posts.to_str().context("the directory's name is not UTF-8")?;
    let options = ReportOptions { block_bytes: 64 * 1024, ..ReportOptions::new(input) };
    let actual = report(&cluster, &options).await?;
    ensure!(actual.facts == expected_facts, "the facts are {:?} instead of {expected_facts:?}", actual.facts);

    // Large values from every worker, added up in pairs, so that each worker must fetch from the others.
    let parts = cluster.map((1..=12_u8).map(|value| tasks::bytes::task(300_000_u64, value)));
    let sums = cluster.map((0..12).map(|index| tasks::sum_bytes::task(&parts[index], &parts[(index + 5) % 12])));
    let sums = cluster.gather(&sums).await?;
    let expected = (0..12_u64).map(|index| 300_000 * (index + 1 + (index + 5) % 12 + 1));
    ensure!(expected.eq(sums.iter().copied()), "sums {sums:?}");
    let holders = cluster.who_has(&parts).await?;
    let nodes: BTreeSet<_> = holders.iter().flat_map(|(_, nodes, _)| nodes).collect();
    ensure!(nodes.len() == workers, "only {} of {workers} workers hold parts", nodes.len());
    Ok(())
}
