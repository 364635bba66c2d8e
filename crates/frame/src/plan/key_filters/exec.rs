//! The operators that build a key set and filter rows by it.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray, BinaryArray, BooleanArray, RecordBatch};
use datafusion::arrow::compute::{cast, filter_record_batch};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema};
use datafusion::common::internal_err;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, Partitioning, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
    ReplaceChildrenOptions,
};
use futures::{StreamExt, TryStreamExt, future, stream};

use super::set::{KEYS_MAX, KeySet};
use crate::plan::node_macros::unary_node_methods;

/// The keys of a set may take the operators' memory divided by this.
const MEMORY_DIVISOR: usize = 4;

/// Outputs one row with the [`KeySet`] of a column, over all input partitions.
#[derive(Debug)]
pub(crate) struct KeySetExec {
    input: Arc<dyn ExecutionPlan>,
    column: usize,
    properties: Arc<PlanProperties>,
}

impl KeySetExec {
    pub(crate) fn try_new(input: Arc<dyn ExecutionPlan>, column: usize) -> Result<KeySetExec> {
        input.schema().project(&[column])?;
        let schema = Arc::new(Schema::new(vec![Field::new("keys", DataType::Binary, false)]));
        let (row, single) = (EquivalenceProperties::new(schema), Partitioning::UnknownPartitioning(1));
        let properties = Arc::new(PlanProperties::new(row, single, EmissionType::Final, Boundedness::Bounded));
        Ok(KeySetExec { input, column, properties })
    }

    pub(crate) fn column(&self) -> usize {
        self.column
    }

    /// The name of the column.
    pub(crate) fn key(&self) -> String {
        self.input.schema().field(self.column).name().clone()
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(KeySetExec::try_new(input, self.column)?))
    }
}

/// Collects a column's values into a set. Falls back to the match-all set if they are too many.
///
/// The limit does not depend on the memory that is free: a recomputed set would pass other rows, which would change the
/// fingerprints of the shuffles behind its filters.
async fn collect_key_set(input: &Arc<dyn ExecutionPlan>, column: usize, context: &Arc<TaskContext>) -> Result<KeySet> {
    let reservation = MemoryConsumer::new("KeySetExec").register(context.memory_pool());
    let keys_max = match context.memory_pool().memory_limit() {
        MemoryLimit::Finite(nbytes) => KEYS_MAX.min(nbytes / MEMORY_DIVISOR / size_of::<i64>()),
        _ => KEYS_MAX,
    };
    let mut keys = Vec::new();
    for partition in 0..input.output_partitioning().partition_count() {
        let mut batches = input.execute(partition, Arc::clone(context))?;
        while let Some(batch) = batches.try_next().await? {
            if keys.len() + batch.num_rows() > keys_max {
                return Ok(KeySet::full());
            }
            // Keys that do not fit in a full pool are not counted, so that they make no other operator fail.
            let _ = reservation.try_grow(batch.num_rows() * size_of::<i64>());
            let values = cast(batch.column(column), &DataType::Int64)?;
            match values.as_primitive::<Int64Type>() {
                numbers if values.null_count() == 0 => keys.extend_from_slice(numbers.values()),
                numbers => keys.extend(numbers.iter().flatten()),
            }
        }
    }
    Ok(KeySet::of(&keys))
}

impl DisplayAs for KeySetExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeySetExec: key={}@{}", self.key(), self.column)
    }
}

impl ExecutionPlan for KeySetExec {
    fn name(&self) -> &'static str {
        "KeySetExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    unary_node_methods!();

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (input, column, schema) = (Arc::clone(&self.input), self.column, self.schema());
        let row = stream::once(async move {
            let set = BinaryArray::from_iter_values([collect_key_set(&input, column, &context).await?.encode()]);
            Ok(RecordBatch::try_new(schema, vec![Arc::new(set)])?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), row)))
    }
}

/// Drops the rows of `input` whose key is not in the set that `keys` produces.
#[derive(Debug)]
pub(crate) struct KeyFilterExec {
    keys: Arc<dyn ExecutionPlan>,
    input: Arc<dyn ExecutionPlan>,
    column: usize,
    metrics: ExecutionPlanMetricsSet,
}

impl KeyFilterExec {
    pub(crate) fn try_new(
        keys: Arc<dyn ExecutionPlan>,
        input: Arc<dyn ExecutionPlan>,
        column: usize,
    ) -> Result<KeyFilterExec> {
        input.schema().project(&[column])?;
        Ok(KeyFilterExec { keys, input, column, metrics: ExecutionPlanMetricsSet::new() })
    }

    pub(crate) fn keys(&self) -> &Arc<dyn ExecutionPlan> {
        &self.keys
    }

    pub(crate) fn input(&self) -> &Arc<dyn ExecutionPlan> {
        &self.input
    }

    pub(crate) fn column(&self) -> usize {
        self.column
    }
}

impl DisplayAs for KeyFilterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyFilterExec: key={}@{}", self.schema().field(self.column).name(), self.column)
    }
}

impl ExecutionPlan for KeyFilterExec {
    fn name(&self) -> &'static str {
        "KeyFilterExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.keys, &self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Ok([keys, input]) = <[_; 2]>::try_from(children) else { return internal_err!("a filter needs two inputs") };
        Ok(Arc::new(KeyFilterExec::try_new(keys, input, self.column)?))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        self.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (keys, column) = (Arc::clone(&self.keys), self.column);
        let input = self.input.execute(partition, Arc::clone(&context))?;
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let batches = stream::once(async move {
            let keys = KeySet::read(&keys, &context).await?;
            Result::<_>::Ok(input.map(move |batch| {
                let (batch, _timer) = (batch?, metrics.elapsed_compute().timer());
                let filtered =
                    filter_record_batch(&batch, &BooleanArray::new(keys.contains_each(batch.column(column))?, None))?;
                metrics.record_output(filtered.num_rows());
                Ok(filtered)
            }))
        });
        let batches = batches.try_flatten().try_filter(|batch| future::ready(batch.num_rows() > 0));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
