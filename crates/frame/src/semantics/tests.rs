//! Tests the rules through the `DataFrame` API. `python/tests/sql/test_sql_semantics.py` tests them through SQL.

use datafusion::functions_aggregate::expr_fn::sum;
use datafusion::prelude::{DataFrame, col, lit, not_in_subquery, when};
use starling_client::Cluster;

use super::*;
use crate::{FrameExt, Frames};

async fn column(frames: &Frames, name: &str, rows: &str) -> DataFrame {
    frames.sql(&format!("SELECT column1 AS {name} FROM (VALUES {rows})")).await.unwrap()
}

async fn count(frame: Result<DataFrame>) -> usize {
    Box::pin(frame.unwrap().count()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_of_frames_have_the_answers_of_sql() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = cluster.frames();
    let left = column(&frames, "x", "(0), (0), (0), (5), (NULL), (NULL)").await;
    let right = column(&frames, "y", "(0), (NULL)").await;

    assert_eq!(count(left.clone().except(right.clone())).await, 4);
    assert_eq!(count(left.clone().intersect(right.clone())).await, 2);
    let is_missing = not_in_subquery(col("x"), Arc::new(right.into_unoptimized_plan()));
    assert_eq!(count(left.clone().filter(is_missing.or(col("x").eq(lit(0))))).await, 3);
    let guarded = when(col("x").not_eq(lit(0)), (lit(10) / col("x")).gt(lit(1))).otherwise(lit(false)).unwrap();
    assert_eq!(count(column(&frames, "x", "(0), (1), (2)").await.filter(guarded)).await, 2);

    let large = column(&frames, "n", "(9000000000000000000), (9000000000000000000)").await;
    let error = Box::pin(large.aggregate(vec![], vec![sum(col("n"))]).unwrap().collect()).await.unwrap_err();
    assert!(error.to_string().contains("overflows 64 bits"), "{error}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_that_is_optimized_twice_keeps_its_answer() {
    let cluster = Cluster::local(1).await.unwrap();
    let frames = cluster.frames();
    for (query, rows) in [
        ("SELECT x FROM a EXCEPT ALL SELECT y FROM b", 2),
        ("SELECT x FROM a WHERE EXISTS (SELECT 1 FROM b WHERE x IS NOT DISTINCT FROM y)", 3),
    ] {
        let query = format!("WITH a(x) AS (VALUES (1), (1), (1)), b(y) AS (VALUES (1), (NULL)) {query}");
        let plan = frames.sql(&query).await.unwrap().into_optimized_plan().unwrap();
        assert_eq!(count(frames.context().execute_logical_plan(plan).await).await, rows, "{query}");
    }
    cluster.shutdown().await;
}
