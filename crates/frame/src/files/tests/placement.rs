//! Tests plans whose files are on different nodes. The nodes of an embedded cluster share a disk, so the tests feed
//! listings with differences to [`MeshFiles`]. The integration tests have nodes with disks of their own.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use datafusion::error::DataFusionError;
use datafusion::physical_plan::{ExecutionPlan, collect, displayable};
use datafusion::prelude::{SessionConfig, SessionContext};
use starling_client::Cluster;
use starling_core::ids::NodeId;

use super::stores::{numbers, session};
use crate::files::check::{for_each_scan, metas_of};
use crate::files::error::StoreError;
use crate::files::mesh::MeshFiles;
use crate::files::registry::runtime_env;
use starling_files::{FileEntry, Found, Listing};

/// Remembers a listing in which nodes 1 and 2 have these files of a folder.
fn remember_listing(files: &MeshFiles, temp_dir: &Path, holders: &[(&str, &[u8])]) {
    let names: BTreeMap<NodeId, String> = [1, 2].map(|node| (NodeId([node; 32]), format!("node-{node}"))).into();
    let found = |node: u8| {
        let on_node = holders.iter().filter(|(_, nodes)| nodes.contains(&node));
        let entry = |name: &str| FileEntry { path: temp_dir.join(name).display().to_string(), size: 4, modified: 0 };
        Found::Files(on_node.map(|(name, _)| entry(name)).collect())
    };
    let responses = [1, 2].map(|node| (NodeId([node; 32]), found(node))).into();
    files.cache_listing(&Listing::merge(temp_dir.to_str().unwrap(), &names, responses));
}

/// The names of the files in each group of a plan's only scan.
fn groups(plan: &Arc<dyn ExecutionPlan>) -> Vec<Vec<String>> {
    let mut groups = Vec::new();
    for_each_scan(plan, |scan| {
        assert_eq!(metas_of(scan).count(), scan.file_groups.iter().map(|group| group.len()).sum::<usize>());
        for group in &scan.file_groups {
            groups
                .push(group.files().iter().map(|file| file.object_meta.location.filename().unwrap().into()).collect());
        }
        Ok(())
    })
    .unwrap();
    groups
}

fn explain(plan: &Arc<dyn ExecutionPlan>) -> String {
    displayable(plan.as_ref()).indent(false).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_on_different_nodes_are_read_in_separate_groups() {
    let cluster = Cluster::local(1).await.unwrap();
    let files = MeshFiles::new(&cluster);
    let temp_dir = tempfile::tempdir().unwrap();
    for (name, value) in [("a.csv", 1), ("b.csv", 2), ("c.csv", 3), ("d.csv", 4)] {
        fs::write(temp_dir.path().join(name), format!("n\n{value}\n")).unwrap();
    }
    let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
    context.register_csv("t", temp_dir.path().to_str().unwrap(), Default::default()).await.unwrap();
    let plan = context.sql("SELECT n FROM t").await.unwrap().create_physical_plan().await.unwrap();

    // Without a listing any node can read the files.
    assert_eq!(files.placement_of(&plan).unwrap(), None);
    let unchanged = files.regroup(Arc::clone(&plan)).unwrap();
    assert_eq!(explain(&unchanged), explain(&plan));

    remember_listing(&files, temp_dir.path(), &[("a.csv", &[1]), ("b.csv", &[2]), ("c.csv", &[1, 2]), ("d.csv", &[2])]);
    let Err(DataFusionError::External(error)) = files.placement_of(&plan) else { panic!("expected a placement error") };
    assert!(matches!(*error.downcast::<StoreError>().unwrap(), StoreError::Apart { .. }));
    let regrouped = files.regroup(plan).unwrap();
    assert_eq!(groups(&regrouped), [vec!["a.csv", "c.csv"], vec!["b.csv", "d.csv"]]);
    assert!(explain(&regrouped).starts_with("CoalescePartitionsExec"), "{}", explain(&regrouped));
    let rows = collect(regrouped, context.task_ctx()).await.unwrap();
    assert_eq!(rows.iter().map(|batch| batch.num_rows()).sum::<usize>(), 4);

    let limited = context.sql("SELECT n FROM t LIMIT 1").await.unwrap().create_physical_plan().await.unwrap();
    let rows = collect(files.regroup(limited).unwrap(), context.task_ctx()).await.unwrap();
    assert_eq!(rows.iter().map(|batch| batch.num_rows()).sum::<usize>(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_order_of_files_on_different_nodes_is_kept() {
    let cluster = Cluster::local(1).await.unwrap();
    let files = MeshFiles::new(&cluster);
    let temp_dir = tempfile::tempdir().unwrap();
    let root = temp_dir.path().display();
    let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
    for (name, first) in [("a", 1), ("b", 11), ("c", 21)] {
        let values = format!("SELECT value AS n FROM generate_series({first}, {first} + 9)");
        let copy = format!("COPY ({values}) TO '{root}/{name}.parquet'");
        context.sql(&copy).await.unwrap().collect().await.unwrap();
    }
    let create = format!("CREATE EXTERNAL TABLE t STORED AS parquet WITH ORDER (n ASC) LOCATION '{root}/'");
    context.sql(&create).await.unwrap();
    let plan = context.sql("SELECT n FROM t ORDER BY n").await.unwrap().create_physical_plan().await.unwrap();
    assert!(!explain(&plan).contains("SortExec"), "{}", explain(&plan));
    remember_listing(&files, temp_dir.path(), &[("a.parquet", &[1]), ("b.parquet", &[2]), ("c.parquet", &[1])]);
    let regrouped = files.regroup(plan).unwrap();
    assert_eq!(groups(&regrouped), [vec!["a.parquet", "c.parquet"], vec!["b.parquet"]]);
    assert!(explain(&regrouped).starts_with("SortPreservingMergeExec"), "{}", explain(&regrouped));
    let rows = collect(regrouped, context.task_ctx()).await.unwrap();
    let column = |batch: &datafusion::arrow::array::RecordBatch| {
        use datafusion::arrow::array::AsArray;
        batch.column(0).as_primitive::<datafusion::arrow::datatypes::Int64Type>().values().to_vec()
    };
    assert_eq!(rows.iter().flat_map(column).collect::<Vec<_>>(), (1..=30).collect::<Vec<i64>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_fragment_is_placed_on_the_nodes_with_its_files() {
    let cluster = Cluster::local(1).await.unwrap();
    let files = MeshFiles::new(&cluster);
    let temp_dir = tempfile::tempdir().unwrap();
    for name in ["a.csv", "b.csv"] {
        fs::write(temp_dir.path().join(name), "n\n1\n").unwrap();
    }
    remember_listing(&files, temp_dir.path(), &[("a.csv", &[2]), ("b.csv", &[1, 2])]);
    let context = session(&[]);
    let plan = async |name: &str| {
        let frame = context.read_csv(temp_dir.path().join(name).to_str().unwrap(), Default::default()).await.unwrap();
        frame.create_physical_plan().await.unwrap()
    };
    assert_eq!(files.placement_of(&plan("a.csv").await).unwrap(), Some(vec![NodeId([2; 32])]));
    assert_eq!(files.placement_of(&plan("b.csv").await).unwrap(), None);
    assert_eq!(files.placement(temp_dir.path().join("a.csv").to_str().unwrap()), Some(vec![NodeId([2; 32])]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_sees_the_workers_files() {
    let cluster = Cluster::local(2).await.unwrap();
    let files = MeshFiles::new(&cluster);
    files.require_everywhere(true);
    let runtime = runtime_env(files.registry()).build_arc().unwrap();
    let context = SessionContext::new_with_config_rt(SessionConfig::new(), runtime);
    let temp_dir = tempfile::tempdir().unwrap();
    let root = temp_dir.path().to_str().unwrap();
    fs::create_dir(temp_dir.path().join("k=7")).unwrap();
    fs::write(temp_dir.path().join("k=7/a.csv"), "n\n1\n").unwrap();
    let create = format!(
        "CREATE EXTERNAL TABLE t STORED AS csv PARTITIONED BY (k) LOCATION '{root}/' OPTIONS ('format.has_header' 'true')"
    );
    context.sql(&create).await.unwrap();
    let query = "SELECT count(*), sum(n), sum(CAST(k AS BIGINT)) FROM t";
    assert_eq!(numbers(&context, query).await, [1, 1, 7]);
    assert_eq!(files.placement(&format!("{root}/k=7/a.csv")), None);
    // The next query sees a new file.
    fs::write(temp_dir.path().join("k=7/b.csv"), "n\n20\n").unwrap();
    assert_eq!(numbers(&context, query).await, [2, 21, 14]);

    let pattern = context.read_csv(format!("{root}/k=7/*.csv"), Default::default()).await.unwrap();
    assert_eq!(pattern.count().await.unwrap(), 2);
    for absent in ["none.csv", "none/", "none/*.csv"] {
        let error = context.read_csv(format!("{root}/{absent}"), Default::default()).await.unwrap_err().to_string();
        let is_file = absent.ends_with("none.csv");
        assert_eq!(error.contains("no worker has"), is_file, "{absent}: {error}");
        let error = files.look_up(&format!("{root}/{absent}")).await.unwrap_err().to_string();
        assert!(error.contains("no worker has") && error.contains("(asked: worker-"), "{absent}: {error}");
    }
    // Writes go to the client's disk, as without a cluster.
    let copy = format!("COPY (SELECT n FROM t) TO '{root}/out.parquet'");
    context.sql(&copy).await.unwrap().collect().await.unwrap();
    let written = context.read_parquet(format!("{root}/out.parquet"), Default::default()).await.unwrap();
    assert_eq!(written.count().await.unwrap(), 2);
    cluster.shutdown().await;
    let error = context.sql(query).await.unwrap().collect().await.unwrap_err().to_string();
    assert!(error.contains("the scheduler is gone") || error.contains("is closed"), "{error}");
}
