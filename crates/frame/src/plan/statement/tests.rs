//! Tests that identical stages of a statement are computed once.

use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::datasource::MemTable;
use datafusion::physical_plan::{collect, displayable, execute_stream};
use futures::{FutureExt, StreamExt};
use starling_client::{Cluster, Scope};

use super::*;
use crate::exec::mesh_exec::MeshExec;
use crate::{Frames, Persist};

const VIEW: &str = "WITH v AS (SELECT k, sum(x) AS s FROM t GROUP BY k)";

/// A session with the table `t` in two partitions. It has the numbers from 0 to 99 as `x`, and their last digits as
/// `k`.
async fn session(cluster: &Cluster) -> Frames {
    let frames = Frames::fresh(cluster);
    let rows = |from: i64| {
        let column = |value: fn(i64) -> i64| -> ArrayRef {
            Arc::new(Int64Array::from_iter_values((from..from + 50).map(value)))
        };
        RecordBatch::try_from_iter([("k", column(|x| x % 10)), ("x", column(|x| x))]).unwrap()
    };
    let table = MemTable::try_new(rows(0).schema(), vec![vec![rows(0)], vec![rows(50)]]).unwrap();
    frames.context().register_table("t", Arc::new(table)).unwrap();
    // Both sides of a join then cross an exchange, however small they are.
    for limit in ["hash_join_single_partition_threshold", "hash_join_single_partition_threshold_rows"] {
        frames.context().sql(&format!("SET datafusion.optimizer.{limit} = 0")).await.unwrap();
    }
    frames
}

async fn query_rows(frames: &Frames, query: &str) -> Vec<RecordBatch> {
    Box::pin(frames.sql(query).await.unwrap().collect()).await.unwrap()
}

/// The first value of a query whose answer is a number.
fn number(query_rows: &[RecordBatch]) -> i64 {
    let batch = query_rows.iter().find(|batch| batch.num_rows() > 0).unwrap();
    batch.column(0).as_primitive::<Int64Type>().value(0)
}

/// The number of tasks that have scanned the table. One scan takes two tasks.
async fn scans(cluster: &Cluster) -> u64 {
    let functions = cluster.progress(Scope::All).await.unwrap();
    let scans = functions.iter().filter(|function| function.name.contains("scan a table"));
    scans.map(|scan| scan.forgotten + scan.states.iter().map(|(_, tasks)| tasks).sum::<u64>()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_is_computed_once_for_a_query_and_its_subquery() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = session(&cluster).await;
    query_rows(&frames, &format!("{VIEW} SELECT k FROM v WHERE s = (SELECT max(s) FROM v)")).await;
    assert_eq!(scans(&cluster).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_is_computed_once_for_a_join_with_itself() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = session(&cluster).await;
    query_rows(&frames, &format!("{VIEW} SELECT count(*) FROM v a JOIN v b ON a.k = b.k + 1")).await;
    assert_eq!(scans(&cluster).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_is_computed_once_for_a_frame_that_is_persisted() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = session(&cluster).await;
    let largest = frames.sql(&format!("{VIEW} SELECT k FROM v WHERE s = (SELECT max(s) FROM v)")).await.unwrap();
    let largest = Box::pin(largest.persist("largest")).await.unwrap();
    Box::pin(largest.collect()).await.unwrap();
    assert_eq!(scans(&cluster).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn volatile_stages_are_not_shared() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = session(&cluster).await;
    let numbers = "(SELECT k, random() AS n FROM t)";
    let same =
        query_rows(&frames, &format!("SELECT count(*) FROM {numbers} a JOIN {numbers} b ON a.k = b.k AND a.n = b.n"))
            .await;
    assert_eq!(number(&same), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_is_dropped_leaves_the_shared_rows_to_the_other() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = session(&cluster).await;
    let query = format!("{VIEW} SELECT (SELECT max(s) FROM v), (SELECT min(s) FROM v)");
    let plan = frames.sql(&query).await.unwrap().create_physical_plan().await.unwrap();
    let mut subqueries = Vec::new();
    plan.apply(|node| {
        subqueries.extend(node.is::<MeshExec>().then(|| Arc::clone(node)));
        Ok(TreeNodeRecursion::Continue)
    })
    .unwrap();
    let [largest, smallest] = <[_; 2]>::try_from(subqueries).unwrap();
    let context = frames.context().task_ctx();
    // The first poll submits all tasks.
    let mut dropped = execute_stream(largest, Arc::clone(&context)).unwrap();
    assert!(dropped.next().now_or_never().is_none(), "the answer is there before its tasks");
    drop(dropped);
    assert_eq!(number(&collect(smallest, context).await.unwrap()), 450);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_stage_is_explained_once_with_its_readers() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = session(&cluster).await;
    let query = format!("{VIEW} SELECT k FROM v WHERE s = (SELECT max(s) FROM v)");
    let plan = frames.sql(&query).await.unwrap().create_physical_plan().await.unwrap();
    let text = displayable(&*plan).indent(false).to_string();
    let shown: Vec<_> = text.lines().filter(|line| line.contains("StageExec: stage=0,")).collect();
    assert!(matches!(shown[..], [line] if line.ends_with(", readers=[1, 3]")), "{text}");
}
