//! A cluster whose workers are processes of this test program. Each of them runs this file, so it has only one test.

#![allow(missing_docs, clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;

use starling::Cluster;

#[starling::task]
fn own_process() -> u32 {
    std::process::id()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_worker_is_a_separate_process_and_exits_with_the_cluster() {
    let cluster = Cluster::local_processes(2).await.unwrap();
    let results = cluster.run(own_process::task()).await.unwrap();
    let processes: BTreeSet<u32> = results.into_values().map(Result::unwrap).collect();
    assert!(processes.len() == 2 && !processes.contains(&std::process::id()), "{processes:?}");
    cluster.shutdown().await;
    assert!(processes.iter().all(|process| !Path::new(&format!("/proc/{process}")).exists()));
}
