//! Parallel merge of sorted outputs by range partitioning. The split points come from a sample of the sort keys.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::{concat_batches, lexsort_to_indices};
use datafusion::common::SplitPoint;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::utils::get_row_at_idx;
use datafusion::error::Result;
use datafusion::physical_expr::{LexOrdering, Partitioning, RangePartitioning};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use starling_frame_common::batches::Batches;
use starling_macros::task;
use starling_runtime::parts::Parts;

use super::execute::StoredResult;
use super::stability::is_stable;
use crate::exec::exchange::batches_of;
use crate::exec::failure::from_client_error;
use crate::exec::stored::StoredExec;
use crate::plan::low_memory::compact::compact_batch;
use crate::plan::movable::is_movable;

const SAMPLES_PER_RANGE: u64 = 32;

/// A plan for the sorted result in up to `count` consecutive partitions. `None` if one task has to gather the result.
pub(super) async fn merge_by_ranges(result: &StoredResult, count: usize) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(merge) = splittable_merge(&result.gather).filter(|_| count > 1) else { return Ok(None) };
    let (schema, ordering) = (merge.schema(), merge.expr());
    let stable_keys = ordering.iter().take_while(|key| is_stable(&key.expr, &result.stability.columns)).cloned();
    let Some(keys) = LexOrdering::new(stable_keys) else { return Ok(None) };
    let total = result.sizes.iter().sum::<u64>().max(1);
    let mut tasks = Vec::new();
    for (output, nbytes) in result.outputs.iter().zip(&result.sizes) {
        let rows = (SAMPLES_PER_RANGE * count as u64).saturating_mul(*nbytes).div_ceil(total);
        tasks.push(result.cluster.submit(sample_output::task(output, rows)));
    }
    let samples = result.cluster.gather(&tasks).await.map_err(from_client_error)?;
    let samples = samples.iter().flat_map(Batches::iter).collect::<Result<Vec<_>, _>>()?;
    let points = split_points(&concat_batches(&schema, &samples)?, &keys, count)?;
    if points.is_empty() {
        return Ok(None);
    }
    let ranges = Partitioning::Range(RangePartitioning::try_new(keys, points)?);
    let sorted = Arc::new(StoredExec::new(schema, Arc::clone(&result.outputs), Some(ordering.clone())));
    let merged: Arc<dyn ExecutionPlan> = Arc::new(RepartitionExec::try_new(sorted, ranges)?.with_preserve_order());
    let replaced = Arc::clone(&result.gather).transform_up(|node| {
        let is_merge = node.is::<SortPreservingMergeExec>();
        Ok(if is_merge { Transformed::yes(Arc::clone(&merged)) } else { Transformed::no(node) })
    });
    replaced.data().map(Some)
}

/// The merge below the plan's projections, if it has no limit and its keys can be compared with constants.
fn splittable_merge(plan: &Arc<dyn ExecutionPlan>) -> Option<&SortPreservingMergeExec> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return splittable_merge(projection.input());
    }
    let merge = plan.downcast_ref::<SortPreservingMergeExec>()?;
    let has_plain_keys = merge.expr().iter().all(|key| {
        is_movable(&key.expr) && key.expr.data_type(&plan.schema()).is_ok_and(|data_type| !data_type.is_nested())
    });
    (has_plain_keys && plan.fetch().is_none() && merge.input().is::<StoredExec>()).then_some(merge)
}

/// The distinct keys that divide the sample into `count` equal ranges.
fn split_points(sample: &RecordBatch, ordering: &LexOrdering, count: usize) -> Result<Vec<SplitPoint>> {
    let keys = ordering.iter().map(|key| key.evaluate_to_sort_column(sample)).collect::<Result<Vec<_>>>()?;
    let order = lexsort_to_indices(&keys, None)?;
    let columns: Vec<_> = keys.into_iter().map(|key| key.values).collect();
    let rows = (1..count).filter_map(|range| order.values().get(range * order.len() / count));
    let mut points = rows.map(|row| get_row_at_idx(&columns, *row as usize)).collect::<Result<Vec<_>>>()?;
    points.dedup();
    Ok(points.into_iter().map(SplitPoint::new).collect())
}

/// Samples about `rows` evenly spaced rows of an output.
#[task(crate = starling_runtime, json = false)]
fn sample_output(output: &Parts, rows: u64) -> Result<Batches> {
    let batches = batches_of(output, 0)?;
    let step = (batches.rows() / rows.max(1)).max(1) as usize;
    // A random start, or else outputs with the same distribution would all yield the same few keys.
    let (mut next, mut sample) = (rand::random_range(0..step), Vec::new());
    for batch in batches.iter() {
        let batch = batch?;
        while next < batch.num_rows() {
            sample.push(compact_batch(batch.slice(next, 1))?);
            next += step;
        }
        next -= batch.num_rows();
    }
    Ok(Batches::new(sample))
}
