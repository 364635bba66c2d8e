//! Tables backed by task outputs in the cluster, such as persisted frames.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Statistics, project_schema};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering, Partitioning, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, StatisticsArgs};
use futures::{TryStreamExt, stream};
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::failure::from_client_error;
use crate::async_methods::forward;
use crate::plan::node_macros::fixed_node_methods;
use starling_frame_common::batches::Batches;

/// A table with one output for each partition. The outputs are released when the last user drops the table.
pub(crate) struct StoredTable {
    schema: SchemaRef,
    outputs: Arc<Vec<Future<Parts>>>,
    ordering: Option<LexOrdering>,
}

impl StoredTable {
    /// `ordering` is the order of the rows within each partition.
    pub(crate) fn new(schema: SchemaRef, outputs: Vec<Future<Parts>>, ordering: Option<LexOrdering>) -> StoredTable {
        StoredTable { schema, outputs: Arc::new(outputs), ordering }
    }

    async fn plan_read(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let stored = StoredExec::new(Arc::clone(&self.schema), Arc::clone(&self.outputs), self.ordering.clone());
        let mut plan: Arc<dyn ExecutionPlan> = Arc::new(stored);
        if let Some(limit) = limit {
            plan = Arc::new(LocalLimitExec::new(plan, limit));
        }
        if let Some(columns) = projection {
            let schema = project_schema(&self.schema, projection)?;
            let exprs = columns.iter().zip(schema.fields()).map(|(column, field)| ProjectionExpr {
                expr: Arc::new(Column::new(field.name(), *column)) as Arc<dyn PhysicalExpr>,
                alias: field.name().clone(),
            });
            plan = Arc::new(ProjectionExec::try_new(exprs.collect::<Vec<_>>(), plan)?);
        }
        Ok(plan)
    }
}

impl fmt::Debug for StoredTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredTable({} partitions)", self.outputs.len())
    }
}

impl TableProvider for StoredTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    forward!(scan => StoredTable::plan_read);
}

/// The leaf that stands for such a table until the plan is cut into stages.
pub(crate) struct StoredExec {
    pub(crate) outputs: Arc<Vec<Future<Parts>>>,
    properties: Arc<PlanProperties>,
    /// The statistics of all partitions together, if they were measured.
    statistics: Option<Arc<Statistics>>,
}

impl StoredExec {
    pub(crate) fn new(
        schema: SchemaRef,
        outputs: Arc<Vec<Future<Parts>>>,
        ordering: Option<LexOrdering>,
    ) -> StoredExec {
        let equivalence = EquivalenceProperties::new_with_orderings(schema, ordering);
        let partitioning = Partitioning::UnknownPartitioning(outputs.len());
        let properties =
            PlanProperties::new(equivalence, partitioning, EmissionType::Incremental, Boundedness::Bounded);
        StoredExec { outputs, properties: Arc::new(properties), statistics: None }
    }

    pub(crate) fn with_statistics(self, statistics: Statistics) -> StoredExec {
        StoredExec { statistics: Some(Arc::new(statistics)), ..self }
    }
}

impl fmt::Debug for StoredExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredExec({} partitions)", self.outputs.len())
    }
}

impl DisplayAs for StoredExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredExec: partitions={}", self.outputs.len())
    }
}

impl ExecutionPlan for StoredExec {
    fn name(&self) -> &'static str {
        "StoredExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fixed_node_methods!();

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let statistics = self.statistics.clone().filter(|_| args.partition().is_none());
        Ok(statistics.unwrap_or_else(|| Arc::new(Statistics::new_unknown(&self.schema()))))
    }

    /// Reads the outputs in the client.
    fn execute(&self, partition: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let missing =
            move || DataFusionError::Internal(format!("partition {partition} of a persisted table is missing"));
        let output = self.outputs.get(partition).cloned().ok_or_else(missing)?;
        let read = async move {
            let parts = output.result().await.map_err(from_client_error)?;
            let batches = parts.get::<Batches>(0).map_err(|error| DataFusionError::External(Box::new(error)))?;
            let batches = batches.ok_or_else(missing)?;
            Ok::<_, DataFusionError>(stream::iter(
                Batches::iter_shared(batches).map(|batch| batch.map_err(DataFusionError::from)),
            ))
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(read).try_flatten())))
    }
}
