//! Task labels: a prefix of the query text, the stage number, and the stage's main operations.
//!
//! ```text
//! SELECT type, count(*) FROM posts GROUP BY 1 ORDER BY 1 :: 0 scan posts
//! SELECT type, count(*) FROM posts GROUP BY 1 ORDER BY 1 :: 1 group by type, sort
//! ```
//!
//! Sorting by label keeps a query's stages together and in order. Where space is short, the dashboard shows only the
//! part after the last `::`, as for function paths.

use std::sync::Arc;

use datafusion::datasource::memory::DataSourceExec;
use datafusion::physical_expr_common::physical_expr::fmt_sql;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, JoinOnRef, NestedLoopJoinExec, PiecewiseMergeJoinExec, SortMergeJoinExec,
};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::prelude::DataFrame;

use super::key_filters::{KeyFilterExec, KeySetExec};
use super::statement::QueryStage;
use crate::codec::file_scan::file_scan_config;
use crate::exec::exchange::ExchangeSourceExec;
use crate::python::PartitionFilesExec;
use crate::read::csv::CsvScanExec;
use crate::write::WriteFilesExec;

/// The maximum length in bytes of the query text in a label. The rest is left for the stage's operations.
const QUERY_BYTES_MAX: usize = 80;

/// A prefix of the query text, stored as a session extension of the frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QueryTitle(String);

impl QueryTitle {
    /// The first non-empty line of a query, truncated.
    fn of(query: &str) -> QueryTitle {
        let query = query.trim();
        let line = query.lines().next().unwrap_or_default().trim_end();
        let end = line.floor_char_boundary(QUERY_BYTES_MAX);
        let ellipsis = if end < query.len() { "…" } else { "" };
        QueryTitle(format!("{}{ellipsis}", line.split_at(end).0))
    }
}

/// Attaches the query text to a frame, for the labels of its tasks.
pub(crate) fn with_query_title(frame: DataFrame, query: &str) -> DataFrame {
    let (mut state, plan) = frame.into_parts();
    state.config_mut().set_extension(Arc::new(QueryTitle::of(query)));
    DataFrame::new(state, plan)
}

/// The label of the tasks of a stage. `last` is the largest number of a stage in the plan.
pub(crate) fn stage_label(query: Option<&QueryTitle>, stage: &QueryStage, last: u32) -> Arc<str> {
    // Zero-padded, so that labels sort in stage order.
    let digits = last.to_string().len();
    let (number, steps) = (stage.number, describe_plan(stage.body()));
    match query {
        Some(QueryTitle(query)) => format!("{query} :: {number:0digits$} {steps}").into(),
        None => format!("{number:0digits$} {steps}").into(),
    }
}

/// The main operations of a plan, in execution order.
fn describe_plan(plan: &Arc<dyn ExecutionPlan>) -> String {
    let mut steps = Vec::new();
    add_steps(plan, &mut steps);
    steps.dedup();
    if steps.is_empty() {
        let only = if plan.is::<ExchangeSourceExec>() { "gather" } else { "compute" };
        return only.to_owned();
    }
    steps.join(", ")
}

fn add_steps(plan: &Arc<dyn ExecutionPlan>, steps: &mut Vec<String>) {
    if let Some(filter) = plan.downcast_ref::<KeyFilterExec>() {
        return add_steps(filter.input(), steps);
    }
    plan.children().into_iter().for_each(|input| add_steps(input, steps));
    steps.extend(describe_operator(plan));
}

fn describe_operator(plan: &Arc<dyn ExecutionPlan>) -> Option<String> {
    if let Some(scan) = plan.downcast_ref::<CsvScanExec>() {
        let partitions = 0..scan.properties().partitioning.partition_count();
        return Some(format!("scan {}", name_of_files(partitions.flat_map(|partition| scan.paths(partition)))));
    }
    if let Some(scan) = file_scan_config(plan) {
        let files = scan.file_groups.iter().flat_map(|group| group.files());
        return Some(format!("scan {}", name_of_files(files.map(|file| file.object_meta.location.to_string()))));
    }
    if let Some(set) = plan.downcast_ref::<KeySetExec>() {
        return Some(format!("collect {}", set.key()));
    }
    if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        return Some(join_on(join.on()));
    }
    if let Some(join) = plan.downcast_ref::<SortMergeJoinExec>() {
        return Some(join_on(join.on()));
    }
    if plan.is::<CrossJoinExec>() || plan.is::<NestedLoopJoinExec>() || plan.is::<PiecewiseMergeJoinExec>() {
        return Some("join".to_owned());
    }
    if let Some(groups) = plan.downcast_ref::<AggregateExec>() {
        // A partial aggregate only shrinks the shuffle, and is not named.
        let is_final = !matches!(groups.mode(), AggregateMode::Partial | AggregateMode::PartialReduce);
        let names: Vec<&str> = groups.group_expr().expr().iter().map(|(_, name)| name.as_str()).collect();
        let text = if names.is_empty() { "aggregate".to_owned() } else { format!("group by {}", names.join(", ")) };
        return is_final.then_some(text);
    }
    let named_operators = [
        (plan.is::<DataSourceExec>(), "scan a table"),
        (plan.is::<SortExec>(), "sort"),
        (plan.is::<WindowAggExec>() || plan.is::<BoundedWindowAggExec>(), "window"),
        (plan.is::<WriteFilesExec>() || plan.is::<PartitionFilesExec>(), "write"),
    ];
    named_operators.into_iter().find(|(is_match, _)| *is_match).map(|(_, name)| name.to_owned())
}

fn join_on(keys: JoinOnRef<'_>) -> String {
    let keys = keys.iter().map(|(left, right)| {
        let (left, right) = (fmt_sql(left.as_ref()).to_string(), fmt_sql(right.as_ref()).to_string());
        if left == right { left } else { format!("{left} = {right}") }
    });
    format!("join on {}", keys.collect::<Vec<_>>().join(", "))
}

/// A short name for a set of files: the stem of a single file, or else the common prefix of the paths.
fn name_of_files(mut paths: impl Iterator<Item = String>) -> String {
    let Some(first) = paths.next() else { return "no files".to_owned() };
    let mut prefix_len = first.len();
    for path in paths.filter(|path| *path != first) {
        let common_len = first.bytes().zip(path.bytes()).take_while(|(left, right)| left == right).count();
        // A path that extends the first one is a different file too.
        prefix_len = prefix_len.min(common_len).min(first.len().saturating_sub(1));
    }
    if prefix_len == first.len() {
        let name = first.rsplit('/').next().unwrap_or_default();
        return name.split('.').find(|part| !part.is_empty()).unwrap_or(name).to_owned();
    }
    let prefix_len = first.split_at(first.floor_char_boundary(prefix_len)).0;
    let name_start = prefix_len.rmatch_indices('/').nth(1).map_or(0, |(index, _)| index + 1);
    format!("{}*", prefix_len.split_at(name_start).1)
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::SessionContext;
    use starling_client::{Cluster, Scope};

    use super::*;
    use crate::{FrameExt, TableSource};

    fn files(paths: &[&str]) -> String {
        name_of_files(paths.iter().map(|path| (*path).to_owned()))
    }

    #[test]
    fn one_file_is_named_by_its_stem() {
        assert_eq!(files(&["/data/posts.csv.gz", "/data/posts.csv.gz"]), "posts");
    }

    #[test]
    fn several_files_are_named_by_their_common_prefix() {
        assert_eq!(files(&["/data/posts-2020.csv", "/data/posts-2021.csv"]), "data/posts-202*");
    }

    #[test]
    fn a_short_query_is_its_own_title() {
        assert_eq!(QueryTitle::of(" SELECT 1\n"), QueryTitle("SELECT 1".to_owned()));
    }

    #[test]
    fn the_first_line_is_the_title() {
        assert_eq!(QueryTitle::of("\nSELECT 1\nFROM posts"), QueryTitle("SELECT 1…".to_owned()));
    }

    #[test]
    fn a_long_query_is_cut() {
        let title = QueryTitle::of(&"x".repeat(1_000));
        assert_eq!(title, QueryTitle(format!("{}…", "x".repeat(QUERY_BYTES_MAX))));
    }

    /// The steps of a whole plan of DataFusion's, with the tables `a` and `b`.
    async fn steps(query: &str) -> String {
        let context = SessionContext::new();
        for table in ["a", "b"] {
            context.sql(&format!("CREATE TABLE {table} AS VALUES (1, 2), (3, 4)")).await.unwrap();
        }
        describe_plan(&context.sql(query).await.unwrap().create_physical_plan().await.unwrap())
    }

    #[tokio::test]
    async fn a_join_names_its_columns() {
        let steps = steps("SELECT * FROM a JOIN b ON a.column1 = b.column1").await;
        assert_eq!(steps, "scan a table, join on column1");
    }

    #[tokio::test]
    async fn steps_are_in_execution_order() {
        let steps = steps("SELECT column1, count(*) FROM a GROUP BY column1 ORDER BY 2").await;
        assert_eq!(steps, "scan a table, group by column1, sort");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn progress_names_the_stages_of_a_query_in_order() {
        let temp_dir = tempfile::tempdir().unwrap();
        let file = temp_dir.path().join("posts.csv");
        std::fs::write(&file, "kind,score\n1,5\n2,7\n1,9\n").unwrap();
        let cluster = Cluster::local(1).await.unwrap();
        let frames = cluster.frames();
        frames.register("posts", TableSource::new(file.to_str().unwrap())).await.unwrap();
        // Two scans have two partitions, so that the groups need a stage of their own.
        let query =
            "SELECT kind, count(*) FROM (SELECT * FROM posts UNION ALL SELECT * FROM posts)\nGROUP BY 1 ORDER BY 1";
        Box::pin(frames.sql(query).await.unwrap().collect()).await.unwrap();
        let functions = cluster.progress(Scope::All).await.unwrap();
        let stages: Vec<&str> =
            functions.iter().filter_map(|function| Some(function.name.split_once(" :: ")?.1)).collect();
        assert_eq!(stages, ["0 scan posts", "1 group by kind, sort"]);
    }
}
