//! Repartitions a query's outputs into sizes that suit pandas.
//!
//! A large output is split only by a criterion that is [stable](super::stability) under recomputation: position, hash,
//! or [ranges](super::ranges) if it is sorted. Otherwise it is not split. A query can also assign partitions
//! explicitly.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::{ScalarValue, SplitPoint, assert_eq_or_internal_err, plan_err};
use datafusion::error::Result;
use datafusion::physical_expr::expressions::{Column, cast};
use datafusion::physical_expr::{LexOrdering, Partitioning, PhysicalExpr, PhysicalSortExpr, RangePartitioning};
use datafusion::physical_plan::repartition::RepartitionExec;
use starling_bag::partition_size::partition_bytes_max;
use starling_client::{Cluster, CurrentNode, PartitionLayout};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;
use starling_runtime::value::{Buffer, Value};

use super::convert::export_call;
use super::execute::{StoredResult, wait_for_sizes};
use super::ranges::merge_by_ranges;
use super::request::read_schema;
use crate::exec::exchange::batches_of;
use crate::exec::fingerprint::{ShuffleFingerprint, attach_fingerprint};
use crate::exec::memory::OutputBudget;
use crate::exec::sink::OutputSink;
use crate::exec::stored::StoredExec;
use crate::persist::compute_and_store;

/// Larger outputs are split. Workers with little memory get smaller partitions.
const PARTITION_BYTES_MAX: u64 = 128 << 20;
/// Adjacent outputs are coalesced up to this size.
const PARTITION_BYTES_MIN: u64 = 1 << 20;
/// The minimum size of a range that justifies another merge task.
const RANGE_BYTES_MIN: u64 = 16 << 20;
const BATCH_ROWS: usize = 8192;

/// Submits the tasks that make the partitions, of which there is at least one.
pub(super) async fn export_partitions(result: &StoredResult, layout: PartitionLayout) -> Result<Vec<Future<Value>>> {
    if let Some(column) = &result.partition_column {
        return export_by_partition_column(result, column, layout.count.unwrap_or(1)).await;
    }
    let StoredResult { cluster, state, gather, stability, .. } = result;
    let schema = gather.schema();
    let keys = layout.by.iter().map(|name| schema.index_of(name)).collect::<Result<Vec<_>, _>>()?;
    if layout.count.is_some_and(|count| count == 0 || count > 1 && keys.is_empty()) {
        return plan_err!("count must be 1, or a larger number with columns in `by`");
    }
    let bytes_max = partition_bytes_max(cluster).unwrap_or(u64::MAX).clamp(PARTITION_BYTES_MIN, PARTITION_BYTES_MAX);
    let exporter = Exporter { cluster, schema: Buffer(result.schema.clone()), bytes_max };
    let nbytes: u64 = result.sizes.iter().sum();
    let count_for = |bytes_min: u64| {
        let parallelism = (nbytes / bytes_min).min(result.outputs.len() as u64);
        layout.count.unwrap_or(nbytes.div_ceil(bytes_max).max(parallelism).max(1) as usize)
    };
    let has_explicit_layout = layout.count.is_some() || !keys.is_empty();
    if gather.is::<StoredExec>() {
        result.find_null_columns(&result.outputs).await?;
        if has_explicit_layout {
            return Ok(exporter.export(&result.outputs, &keys, count_for(PARTITION_BYTES_MIN)));
        }
        let is_key = |index: &usize| stability.columns[*index] && !schema.field(*index).data_type().is_nested();
        let hash_keys: Vec<usize> = (0..schema.fields().len()).filter(is_key).collect();
        return Ok(if stability.keeps_order {
            exporter.export_by_size(&result.outputs, &result.sizes, &[])
        } else if stability.may_be_sorted || hash_keys.is_empty() {
            exporter.without_splitting().export_by_size(&result.outputs, &result.sizes, &[])
        } else {
            exporter.export_by_size(&result.outputs, &result.sizes, &hash_keys)
        });
    }
    let range_plan = merge_by_ranges(result, count_for(RANGE_BYTES_MIN)).await?;
    let (outputs, _) = compute_and_store(range_plan.unwrap_or_else(|| Arc::clone(gather)), state).await?;
    let sizes = wait_for_sizes(cluster, &outputs).await?;
    result.find_null_columns(&outputs).await?;
    if has_explicit_layout {
        return Ok(exporter.export(&outputs, &keys, count_for(PARTITION_BYTES_MIN)));
    }
    let exporter = if stability.keeps_order { exporter } else { exporter.without_splitting() };
    Ok(exporter.export_by_size(&outputs, &sizes, &[]))
}

/// Exports `count` partitions. An `Int64` column holds each row's partition number.
async fn export_by_partition_column(result: &StoredResult, column: &str, count: usize) -> Result<Vec<Future<Value>>> {
    let key = PhysicalSortExpr::new_default(Arc::new(Column::new_with_schema(column, &result.gather.schema())?));
    let points = (1..count as i64).map(|number| SplitPoint::new(vec![ScalarValue::from(number)])).collect();
    let ranges = Partitioning::Range(RangePartitioning::try_new(LexOrdering::from([key]), points)?);
    let plan = RepartitionExec::try_new(Arc::clone(&result.gather), ranges)?;
    let (outputs, _) = compute_and_store(Arc::new(plan), &result.state).await?;
    assert_eq_or_internal_err!(outputs.len(), count, "each partition must be one output");
    let schema = Buffer(result.schema.clone());
    Ok(outputs.chunks(1).map(|output| result.cluster.submit(export_call(&schema, output, 0, 1))).collect())
}

struct Exporter<'a> {
    cluster: &'a Cluster,
    schema: Buffer,
    bytes_max: u64,
}

impl Exporter<'_> {
    fn without_splitting(self) -> Self {
        Exporter { bytes_max: u64::MAX, ..self }
    }

    /// Coalesces small outputs, and splits large ones.
    fn export_by_size(&self, outputs: &[Future<Parts>], sizes: &[u64], keys: &[usize]) -> Vec<Future<Value>> {
        let (mut partitions, mut start, mut nbytes) = (Vec::new(), 0, 0);
        let mut export = |group: &[Future<Parts>], nbytes: u64| {
            let mut count = nbytes.div_ceil(self.bytes_max).max(1) as usize;
            // The outputs may be partitioned by the same hash. With a common divisor some parts would stay empty.
            let is_common =
                |divisor, count: usize| count.is_multiple_of(divisor) && outputs.len().is_multiple_of(divisor);
            while !keys.is_empty() && (2..=count).any(|divisor| is_common(divisor, count)) {
                count += 1;
            }
            partitions.extend(self.export(group, keys, count));
        };
        for (index, size) in sizes.iter().enumerate() {
            if index > start && nbytes + size > PARTITION_BYTES_MIN {
                export(&outputs[start..index], nbytes);
                (start, nbytes) = (index, 0);
            }
            nbytes += size;
        }
        export(&outputs[start..], nbytes);
        partitions
    }

    /// Makes `count` partitions of all these outputs, as [`split_output`] divides them.
    fn export(&self, outputs: &[Future<Parts>], keys: &[usize], count: usize) -> Vec<Future<Value>> {
        let split = |output: &Future<Parts>| match count {
            1 => output.clone(),
            _ => self.cluster.submit(split_output::task(self.schema.clone(), keys.to_vec(), count, output)),
        };
        let outputs: Vec<_> = outputs.iter().map(split).collect();
        (0..count).map(|part| self.cluster.submit(export_call(&self.schema, &outputs, part, count))).collect()
    }
}

/// Splits an output into `count` parts by the hash of the columns `keys`, or without any by position.
#[task(crate = starling_runtime, json = false)]
fn split_output(schema: &Buffer, keys: &[usize], count: usize, output: &Parts) -> Result<Parts> {
    let batches = batches_of(output, 0)?;
    let schema = read_schema(schema)?;
    if keys.is_empty() {
        let parts = batches.split(count)?;
        let mut fingerprint = ShuffleFingerprint::new(&schema, &Partitioning::RoundRobinBatch(parts.len()), false);
        for batch in parts.iter().take(1).flat_map(|part| part.iter()) {
            fingerprint.add(0, &batch?)?;
        }
        return Ok(Parts::live(parts).with_fingerprint(fingerprint.finish()));
    }
    let keys = keys.iter().map(|index| hash_key(&schema, *index)).collect::<Result<_>>()?;
    let budget = CurrentNode::get().and_then(|node| OutputBudget::of(node.memory(), node.store()));
    let partitioning = Partitioning::Hash(keys, count);
    let sink = OutputSink::new(&schema, Some(&partitioning), BATCH_ROWS, 0, 1, budget)?;
    let mut sink = sink.with_fingerprint(Some(&partitioning), false);
    batches.iter().try_for_each(|batch| sink.push(batch?))?;
    let fingerprint = sink.fingerprint();
    Ok(attach_fingerprint(Parts::live(sink.finish()?), fingerprint))
}

/// Rounds doubles to floats: a key may be a sum, whose last digits depend on the order of its terms.
fn hash_key(schema: &Schema, index: usize) -> Result<Arc<dyn PhysicalExpr>> {
    let field = schema.field(index);
    let column: Arc<dyn PhysicalExpr> = Arc::new(Column::new(field.name(), index));
    if *field.data_type() == DataType::Float64 { cast(column, schema, DataType::Float32) } else { Ok(column) }
}
