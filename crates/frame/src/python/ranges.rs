//! Parallel merge of sorted outputs by range partitioning. The split points come from a sample of the sort keys.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::{concat_batches, lexsort_to_indices};
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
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
use crate::exec::inspection::encode_item;
use crate::exec::inspection::outputs::{Measure, measure_outputs};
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
    let samples = Box::pin(sample_result(result, SAMPLES_PER_RANGE * count as u64)).await?;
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

/// About `rows` rows, of each output in proportion to its size.
async fn sample_result(result: &StoredResult, rows: u64) -> Result<Vec<RecordBatch>> {
    let total = result.sizes.iter().sum::<u64>().max(1);
    let measure = Measure::Sample { bytes_per_row: total / rows };
    let streams = measure_outputs::<Vec<u8>>(&result.cluster, &result.outputs, measure).await?;
    if let Some(samples) = streams.and_then(|streams| decode_samples(&streams).ok()) {
        return Ok(samples);
    }
    let mut tasks = Vec::new();
    for (output, nbytes) in result.outputs.iter().zip(&result.sizes) {
        tasks.push(result.cluster.submit(sample_output::task(output, rows.saturating_mul(*nbytes).div_ceil(total))));
    }
    let samples = result.cluster.gather(&tasks).await.map_err(from_client_error)?;
    Ok(samples.iter().flat_map(Batches::iter).collect::<Result<Vec<_>, _>>()?)
}

/// The item of [`Measure::Sample`], which is empty if there are no rows.
pub(crate) fn encode_sample(output: &Parts, bytes_per_row: u64) -> Result<Vec<u8>> {
    let rows = batches_of(output, 0)?.size().div_ceil(bytes_per_row.max(1));
    let sample = sample_output(output, rows)?.iter().collect::<Result<Vec<_>, _>>()?;
    let Some(first) = sample.first() else { return encode_item(&Vec::<u8>::new()) };
    let mut writer = StreamWriter::try_new(Vec::<u8>::new(), &first.schema())?;
    for batch in &sample {
        writer.write(batch)?;
    }
    encode_item(&writer.into_inner()?)
}

fn decode_samples(streams: &[Vec<u8>]) -> Result<Vec<RecordBatch>> {
    let mut samples = Vec::new();
    for stream in streams.iter().filter(|stream| !stream.is_empty()) {
        for batch in StreamReader::try_new(&stream[..], None)? {
            samples.push(batch?);
        }
    }
    Ok(samples)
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
