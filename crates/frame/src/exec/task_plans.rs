//! A plan for each task of a stage that scans many files.
//!
//! A stage's plan lists the files of all partitions. If every task decoded it, the cost would be files times tasks. So
//! each task gets a plan with the same operators and partitions, in which the partitions of other tasks have no files.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

use super::slice::for_each_leaf;
use crate::codec;
use crate::codec::file_scan::file_scan_config;
use crate::plan::stages::stage_body;
use crate::plan::statement::QueryStage;
use crate::read::csv::CsvScanExec;

/// Up to this size, decoding a whole plan in each task is cheaper than encoding a plan for each.
const SHARED_PLAN_BYTES_MAX: usize = 64 << 10;

/// The plans of tasks are used only if the files make a stage's plan at least this many times larger.
const SIZE_RATIO_MIN: usize = 4;

type Plan = Arc<dyn ExecutionPlan>;

pub(super) struct TaskPlans {
    /// The stage's plan without the files of its partitioned scans.
    template: Plan,
    /// Each of these scans in the template, and in the stage's plan.
    scans: Vec<(Plan, Plan)>,
}

impl TaskPlans {
    /// `None` if the tasks should share the stage's plan.
    pub(super) fn of(stage: &QueryStage) -> Result<Option<TaskPlans>> {
        if stage.tasks == 1 || stage.encoded.len() <= SHARED_PLAN_BYTES_MAX {
            return Ok(None);
        }
        let mut scans = Vec::new();
        let template = Arc::clone(&stage.plan).transform_up(|node| {
            let is_partitioned = node.output_partitioning().partition_count() > 1;
            let empty = if is_partitioned { with_files(&node, &node, &BTreeSet::new())? } else { None };
            let Some(empty) = empty else { return Ok(Transformed::no(node)) };
            scans.push((Arc::clone(&empty), node));
            Ok(Transformed::yes(empty))
        });
        let template = template.data()?;
        let is_smaller = !scans.is_empty() && codec::encode(&template)?.len() * SIZE_RATIO_MIN <= stage.encoded.len();
        Ok(is_smaller.then_some(TaskPlans { template, scans }))
    }

    /// The stage's plan with only the files that this task reads.
    pub(super) fn plan(&self, task: usize) -> Result<Plan> {
        let index_of = |node: &Plan| self.scans.iter().position(|(empty, _)| Arc::ptr_eq(empty, node));
        let mut partitions = vec![BTreeSet::new(); self.scans.len()];
        for_each_leaf(stage_body(&self.template), Some(task), &mut |leaf, partition| {
            if let Some(index) = index_of(leaf) {
                let all = 0..leaf.output_partitioning().partition_count();
                partitions[index].extend(partition.map_or(all, |partition| partition..partition + 1));
            }
            Ok(())
        })?;
        let plan = Arc::clone(&self.template).transform_up(|node| {
            let scan = match index_of(&node).filter(|index| !partitions[*index].is_empty()) {
                Some(index) => with_files(&node, &self.scans[index].1, &partitions[index])?,
                None => None,
            };
            Ok(scan.map_or_else(|| Transformed::no(node), Transformed::yes))
        });
        plan.data()
    }
}

/// `scan` with the files that `source` has in these partitions, and no others; `None` if it is not a scan of files.
fn with_files(scan: &Plan, source: &Plan, partitions: &BTreeSet<usize>) -> Result<Option<Plan>> {
    if let Some(csv) = source.downcast_ref::<CsvScanExec>() {
        return Ok(Some(Arc::new(csv.with_files_of(partitions)?)));
    }
    let Some((scan, source)) = file_scan_config(scan).zip(file_scan_config(source)) else { return Ok(None) };
    let groups =
        source.file_groups.iter().enumerate().map(|(partition, group)| match partitions.contains(&partition) {
            true => group.clone(),
            false => FileGroup::new(Vec::new()),
        });
    let scan = FileScanConfigBuilder::from(scan.clone()).with_file_groups(groups.collect()).build();
    Ok(Some(DataSourceExec::from_data_source(scan)))
}
