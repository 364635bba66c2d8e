//! Reduces a stage's plan to one of its partitions.
//!
//! A task cannot just execute one partition of the whole plan, because operators share state between partitions: scans
//! steal files from each other, and joins wait for all partitions. Client and worker use the same [`route`]: the client
//! to find a task's inputs, the worker to run it.

use std::sync::Arc;

use datafusion::datasource::memory::{DataSourceExec, MemorySourceConfig};
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::source::DataSource;
use datafusion::error::{DataFusionError, Result};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_expr::projection::project_orderings;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use super::exchange::ExchangeSourceExec;
use crate::read::csv::CsvScanExec;

/// The inputs that one output partition of a node needs.
enum PartitionRoute {
    /// This partition of a leaf.
    Leaf,
    /// For each child the partition that is needed, or `None` for the whole child.
    Children(Vec<Option<usize>>),
    /// One partition of a single child.
    Only { child: usize, partition: usize },
}

fn route(plan: &Arc<dyn ExecutionPlan>, partition: usize) -> Result<PartitionRoute> {
    let children = plan.children();
    let partitions = plan.output_partitioning().partition_count();
    if partition >= partitions {
        let what = format!("partition {partition} of {}, which has {partitions}", plan.name());
        return Err(DataFusionError::Internal(what));
    }
    if children.is_empty() {
        return Ok(PartitionRoute::Leaf);
    }
    if plan.is::<UnionExec>() {
        let mut partition = partition;
        for (child, plan) in children.iter().enumerate() {
            let child_partitions = plan.output_partitioning().partition_count();
            if partition < child_partitions {
                return Ok(PartitionRoute::Only { child, partition });
            }
            partition -= child_partitions;
        }
        return Err(DataFusionError::Internal("a union has fewer partitions than it reports".to_owned()));
    }
    let routes = children.iter().map(|child| match child.output_partitioning().partition_count() {
        child_partitions if child_partitions == partitions && partitions > 1 => Ok(Some(partition)),
        // Every partition of a join reads this side whole, or this node gathers it.
        1 => Ok(None),
        _ if partitions == 1 => Ok(None),
        child_partitions => {
            let what = format!("{} has {partitions} partitions and an input of {child_partitions}", plan.name());
            Err(DataFusionError::NotImplemented(what))
        }
    });
    routes.collect::<Result<_>>().map(PartitionRoute::Children)
}

/// Receives a leaf, and the partition that is needed of it.
type LeafVisitor<'a> = dyn FnMut(&Arc<dyn ExecutionPlan>, Option<usize>) -> Result<()> + 'a;

/// Calls `visit` with the leaves that a partition of the plan needs, and the partition of each; `None` stands for all
/// partitions.
pub(crate) fn for_each_leaf(
    plan: &Arc<dyn ExecutionPlan>,
    partition: Option<usize>,
    visit: &mut LeafVisitor<'_>,
) -> Result<()> {
    let children = plan.children();
    let Some(partition) = partition else {
        if children.is_empty() {
            return visit(plan, None);
        }
        return children.into_iter().try_for_each(|child| for_each_leaf(child, None, visit));
    };
    match route(plan, partition)? {
        PartitionRoute::Leaf => visit(plan, Some(partition)),
        PartitionRoute::Only { child, partition } => for_each_leaf(children[child], Some(partition), visit),
        PartitionRoute::Children(routes) => {
            children.into_iter().zip(routes).try_for_each(|(child, partition)| for_each_leaf(child, partition, visit))
        }
    }
}

/// A plan that is reduced to one partition.
pub(crate) struct PlanSlice {
    pub(crate) plan: Arc<dyn ExecutionPlan>,
    /// For each node of `plan` in pre-order its index in the pre-order of the whole plan.
    pub(crate) origins: Vec<u32>,
}

/// Reduces `plan` to one partition.
pub(crate) fn slice(plan: &Arc<dyn ExecutionPlan>, partition: usize) -> Result<PlanSlice> {
    let mut origins = Vec::new();
    let mut next_index = 0;
    let plan = slice_node(plan, Some(partition), &mut next_index, Some(&mut origins))?;
    Ok(PlanSlice { plan, origins })
}

/// `next_index` is the pre-order index of `plan` in the whole plan. On return it is the first index after the subtree.
fn slice_node(
    plan: &Arc<dyn ExecutionPlan>,
    partition: Option<usize>,
    next_index: &mut u32,
    mut origins: Option<&mut Vec<u32>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let node_index = *next_index;
    *next_index += 1;
    let route = partition.map(|partition| route(plan, partition)).transpose()?;
    if let (Some(origins), false) = (origins.as_deref_mut(), matches!(route, Some(PartitionRoute::Only { .. }))) {
        origins.push(node_index);
    }
    let children = plan.children();
    match route {
        Some(PartitionRoute::Leaf) => slice_leaf(plan, partition.unwrap_or_default()),
        Some(PartitionRoute::Only { child: only, partition }) => {
            let mut only_child = None;
            for (number, child) in children.into_iter().enumerate() {
                let is_only = number == only;
                let origins = origins.as_deref_mut().filter(|_| is_only);
                let sliced = slice_node(child, is_only.then_some(partition), next_index, origins)?;
                if is_only {
                    only_child = Some(sliced);
                }
            }
            only_child.ok_or_else(|| DataFusionError::Internal("a union lacks the input of a partition".to_owned()))
        }
        None => {
            for child in children {
                slice_node(child, None, next_index, origins.as_deref_mut())?;
            }
            Ok(Arc::clone(plan))
        }
        Some(PartitionRoute::Children(routes)) => {
            let mut sliced = Vec::with_capacity(routes.len());
            for (child, partition) in children.into_iter().zip(routes) {
                sliced.push(slice_node(child, partition, next_index, origins.as_deref_mut())?);
            }
            replace_children_if_necessary(Arc::clone(plan), sliced)
        }
    }
}

/// Reduces a leaf to one partition.
pub(crate) fn slice_leaf(plan: &Arc<dyn ExecutionPlan>, partition: usize) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(source) = plan.downcast_ref::<ExchangeSourceExec>() {
        return Ok(Arc::new(source.slice()));
    }
    if let Some(scan) = plan.downcast_ref::<CsvScanExec>() {
        return Ok(scan.slice(partition)?);
    }
    if plan.output_partitioning().partition_count() == 1 {
        return Ok(Arc::clone(plan));
    }
    if let Some(empty) = plan.downcast_ref::<EmptyExec>() {
        return Ok(Arc::new(EmptyExec::new(empty.schema())));
    }
    if let Some(row) = plan.downcast_ref::<PlaceholderRowExec>() {
        return Ok(Arc::new(PlaceholderRowExec::new(row.schema())));
    }
    if let Some(source) = plan.downcast_ref::<DataSourceExec>() {
        return slice_source(source, partition);
    }
    Err(DataFusionError::NotImplemented(format!("{} cannot be reduced to one partition", plan.name())))
}

/// The sort orders of an in-memory table, in terms of its full schema. The table reports them in terms of the
/// projected schema.
pub(crate) fn unprojected_orderings(memory: &MemorySourceConfig) -> Vec<LexOrdering> {
    project_orderings(memory.sort_information(), &memory.original_schema())
}

fn slice_source(source: &DataSourceExec, partition: usize) -> Result<Arc<dyn ExecutionPlan>> {
    let config = source.data_source();
    if let Some(scan) = config.downcast_ref::<FileScanConfig>() {
        let group = scan.file_groups.get(partition).cloned().unwrap_or_else(|| FileGroup::new(Vec::new()));
        let scan = FileScanConfigBuilder::from(scan.clone()).with_file_groups(vec![group]);
        let scan = scan.with_output_partitioning(None).build();
        return Ok(DataSourceExec::from_data_source(scan));
    }
    if let Some(memory) = config.downcast_ref::<MemorySourceConfig>() {
        let batches = memory.partitions().get(partition).cloned().unwrap_or_default();
        let sliced = MemorySourceConfig::try_new(&[batches], memory.original_schema(), memory.projection().clone())?;
        let sliced = sliced.with_limit(memory.fetch()).try_with_sort_information(unprojected_orderings(memory))?;
        return Ok(DataSourceExec::from_data_source(sliced));
    }
    Err(DataFusionError::NotImplemented(
        "a data source that is neither files nor memory cannot be reduced to one partition".to_owned(),
    ))
}
