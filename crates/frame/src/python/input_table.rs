//! A table whose partitions are the outputs of Python tasks.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use datafusion::arrow::array::AsArray;
use datafusion::arrow::compute::{cast, max, min};
use datafusion::arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::stats::Precision;
use datafusion::common::{ScalarValue, Statistics, project_schema};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_client::{Cluster, WeakCluster};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;
use starling_runtime::value::Value;

use super::convert::{import_call, schema_stream};
use crate::async_methods::forward;
use crate::exec::exchange::batches_of;
use crate::exec::failure::from_client_error;
use crate::exec::inspection::encode_item;
use crate::exec::inspection::outputs::{Measure, measure_outputs};
use crate::exec::stored::StoredExec;
use crate::persist::no_cluster_error;

type Outputs = Vec<Future<Parts>>;

/// A session extension that makes scans collect statistics. It is set once the query has waited for its inputs.
#[derive(Debug)]
pub(super) struct MeasureInputs;

#[derive(Debug)]
pub(super) struct InputTable {
    /// A view of the client's session may own the table, which then must not keep the client alive.
    cluster: WeakCluster,
    schema: SchemaRef,
    inputs: Vec<Future<Value>>,
    /// The imported partitions that plans still use, by projected schema, so that equal scans yield equal stages.
    imported: Mutex<HashMap<SchemaRef, Weak<Outputs>>>,
}

impl InputTable {
    pub(super) fn new(cluster: &Cluster, schema: SchemaRef, inputs: Vec<Future<Value>>) -> InputTable {
        InputTable { cluster: cluster.downgrade(), schema, inputs, imported: Mutex::default() }
    }

    /// Submits the tasks that take these columns from each input.
    fn import(&self, cluster: &Cluster, columns: &SchemaRef) -> Result<Arc<Outputs>> {
        let mut imported = self.imported.lock();
        if let Some(outputs) = imported.get(columns).and_then(Weak::upgrade) {
            return Ok(outputs);
        }
        let schema = schema_stream(columns)?;
        let outputs: Arc<Outputs> =
            Arc::new(self.inputs.iter().map(|input| cluster.submit(import_call(&schema, input))).collect());
        imported.retain(|_, outputs| outputs.strong_count() > 0);
        imported.insert(Arc::clone(columns), Arc::downgrade(&outputs));
        Ok(outputs)
    }

    async fn plan_read(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let schema = project_schema(&self.schema, projection)?;
        if self.inputs.is_empty() {
            return Ok(Arc::new(EmptyExec::new(schema)));
        }
        let cluster = self.cluster.upgrade().ok_or_else(no_cluster_error)?;
        let scan = StoredExec::new(Arc::clone(&schema), self.import(&cluster, &schema)?, None);
        if state.config().get_extension::<MeasureInputs>().is_none() {
            return Ok(Arc::new(scan));
        }
        let partitions = measure_partitions(&cluster, &scan.outputs).await?;
        Ok(Arc::new(scan.with_statistics(statistics_of(&schema, &partitions))))
    }
}

impl TableProvider for InputTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    forward!(scan => InputTable::plan_read);
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PartitionStatistics {
    rows: usize,
    nbytes: usize,
    /// The minimum and maximum of each integer, date or timestamp column.
    bounds: Vec<Option<(i64, i64)>>,
}

async fn measure_partitions(cluster: &Cluster, outputs: &[Future<Parts>]) -> Result<Vec<PartitionStatistics>> {
    if let Some(partitions) = Box::pin(measure_outputs(cluster, outputs, Measure::Statistics)).await? {
        return Ok(partitions);
    }
    let tasks: Vec<_> = outputs.iter().map(|output| cluster.submit(measure_partition::task(output))).collect();
    cluster.gather(&tasks).await.map_err(from_client_error)
}

/// The item of [`Measure::Statistics`].
pub(crate) fn encode_statistics(output: &Parts) -> Result<Vec<u8>> {
    encode_item(&measure_partition(output)?)
}

#[task(crate = starling_runtime, json = false)]
fn measure_partition(output: &Parts) -> Result<PartitionStatistics> {
    let batches = batches_of(output, 0)?;
    let mut bounds: Vec<Option<(i64, i64)>> = Vec::new();
    for batch in batches.iter() {
        let batch = batch?;
        bounds.resize(batch.num_columns(), None);
        for (column, bounds) in batch.columns().iter().zip(&mut bounds) {
            let data_type = column.data_type();
            if data_type.is_integer() || matches!(data_type, DataType::Date32 | DataType::Timestamp(..)) {
                let numbers = cast(column, &DataType::Int64)?;
                let numbers = numbers.as_primitive::<Int64Type>();
                *bounds = bounds.iter().copied().chain(min(numbers).zip(max(numbers))).reduce(merge_bounds);
            }
        }
    }
    Ok(PartitionStatistics { rows: batches.rows() as usize, nbytes: batches.size() as usize, bounds })
}

fn merge_bounds(left: (i64, i64), right: (i64, i64)) -> (i64, i64) {
    (left.0.min(right.0), left.1.max(right.1))
}

/// Nothing is exact, since a Python task that runs again may return other rows.
fn statistics_of(schema: &Schema, partitions: &[PartitionStatistics]) -> Statistics {
    let mut statistics = Statistics::new_unknown(schema);
    statistics.num_rows = Precision::Inexact(partitions.iter().map(|partition| partition.rows).sum());
    statistics.total_byte_size = Precision::Inexact(partitions.iter().map(|partition| partition.nbytes).sum());
    for (index, (field, column)) in schema.fields().iter().zip(&mut statistics.column_statistics).enumerate() {
        let bound = |number: i64| {
            ScalarValue::from(number).cast_to(field.data_type()).map_or(Precision::Absent, Precision::Inexact)
        };
        let bounds = partitions.iter().filter_map(|partition| *partition.bounds.get(index)?);
        if let Some((minimum, maximum)) = bounds.reduce(merge_bounds) {
            (column.min_value, column.max_value) = (bound(minimum), bound(maximum));
        }
    }
    statistics
}
