//! Hive-partitioned writes.
//!
//! A task sorts its rows by the partition columns, spilling if necessary, and writes one file at a time. So its memory
//! does not grow with the number of directories. Writes that run in the client are partitioned by DataFusion.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, RecordBatch, StringArray, UInt64Array};
use datafusion::arrow::compute::partition;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{ScalarValue, exec_err, plan_err};
use datafusion::datasource::physical_plan::FileSinkConfig;
use datafusion::datasource::sink::DataSinkExec;
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_expr::expressions::{Column, cast};
use datafusion::physical_expr::{LexOrdering, PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Mutex;

use super::file_sink_config;
use crate::read::hive::{NULL_NAME, directory_name, format_value};
use crate::read::named_casts::map_array;
use crate::read::tables::FileTable;

/// Sorts rows by their partition columns. An appended row number column makes the sort stable.
fn sort_by_directory(
    rows: SendableRecordBatchStream,
    keys: &[(String, usize)],
    context: Arc<TaskContext>,
) -> Result<SendableRecordBatchStream> {
    let number = Arc::new(Field::new("row_number", DataType::UInt64, false));
    let schema = Arc::new(Schema::new([&rows.schema().fields()[..], &[number]].concat()));
    let mut order = Vec::new();
    for index in keys.iter().map(|(_, index)| *index).chain([schema.fields().len() - 1]) {
        let field = schema.field(index);
        // Values that share a directory must be adjacent, but NaNs sort at both ends of the floats.
        let sorted_as = match field.data_type() {
            data_type if data_type.is_floating() => DataType::Utf8,
            DataType::Date64 => DataType::Date32,
            data_type => data_type.clone(),
        };
        order.push(PhysicalSortExpr::new_default(cast(
            Arc::new(Column::new(field.name(), index)),
            &schema,
            sorted_as,
        )?));
    }
    let Some(order) = LexOrdering::new(order) else { return Ok(rows) };
    let numbered = Arc::new(NumberedRows { schema: Arc::clone(&schema), rows: parking_lot::Mutex::new(Some(rows)) });
    let input = StreamingTableExec::try_new(schema, vec![numbered], None, None, false, None)?;
    SortExec::new(order, Arc::new(input)).execute(0, context)
}

/// The input of that sort, which reads it once.
struct NumberedRows {
    schema: SchemaRef,
    rows: parking_lot::Mutex<Option<SendableRecordBatchStream>>,
}

impl fmt::Debug for NumberedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NumberedRows")
    }
}

impl PartitionStream for NumberedRows {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = self.rows.lock().take();
        let (schema, mut next) = (Arc::clone(&self.schema), 0);
        let numbered = stream::iter(rows).flatten().map(move |batch| {
            let (_, mut columns, count) = batch?.into_parts();
            columns.push(Arc::new(UInt64Array::from_iter_values(next..next + count as u64)));
            next += count as u64;
            Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), numbered))
    }
}

/// The rows of a task, as one stream for each directory.
pub(crate) struct DirectoryStreams {
    /// The columns of the files.
    schema: SchemaRef,
    runs: Arc<Mutex<DirectoryRuns>>,
}

struct DirectoryRuns {
    input: SendableRecordBatchStream,
    /// The names and indices of the partition columns.
    keys: Vec<(String, usize)>,
    /// The indices of the columns of the files.
    file_columns: Vec<usize>,
    /// The rest of the last batch, split by directory.
    pending: VecDeque<(String, RecordBatch)>,
    is_exhausted: bool,
}

impl DirectoryStreams {
    pub(crate) fn new(
        input: SendableRecordBatchStream,
        config: &FileSinkConfig,
        context: Arc<TaskContext>,
    ) -> Result<DirectoryStreams> {
        let output_schema = config.output_schema();
        let keys =
            config.table_partition_cols.iter().map(|(name, _)| Ok((name.clone(), output_schema.index_of(name)?)));
        let keys: Vec<(String, usize)> = keys.collect::<Result<_>>()?;
        let is_file_column =
            |index: &usize| config.keep_partition_by_columns || keys.iter().all(|(_, key)| key != index);
        let file_columns: Vec<usize> = (0..output_schema.fields().len()).filter(is_file_column).collect();
        if file_columns.is_empty() {
            return plan_err!("all columns are in PARTITIONED BY, so the files would have none: leave one out");
        }
        let schema = Arc::new(output_schema.project(&file_columns)?);
        let input = sort_by_directory(input, &keys, context)?;
        let runs = DirectoryRuns { input, keys, file_columns, pending: VecDeque::new(), is_exhausted: false };
        Ok(DirectoryStreams { schema, runs: Arc::new(Mutex::new(runs)) })
    }

    /// The next directory, with a slash at its end, and its rows. They must be read to their end before the next call.
    pub(crate) async fn next(&self) -> Result<Option<(String, SendableRecordBatchStream)>> {
        let Some(directory) = self.runs.lock().await.peek().await?.cloned() else { return Ok(None) };
        let rows = stream::try_unfold((Arc::clone(&self.runs), directory.clone()), |(shared, directory)| async move {
            let mut runs = shared.lock().await;
            let next = if runs.peek().await? == Some(&directory) { runs.pending.pop_front() } else { None };
            Ok(next.map(|(_, batch)| (batch, (Arc::clone(&shared), directory))))
        });
        Ok(Some((directory, Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), rows)))))
    }
}

impl DirectoryRuns {
    /// The directory of the next row.
    async fn peek(&mut self) -> Result<Option<&String>> {
        while self.pending.is_empty() && !self.is_exhausted {
            match self.input.try_next().await? {
                Some(batch) => self.split(&batch)?,
                None => self.is_exhausted = true,
            }
        }
        Ok(self.pending.front().map(|(directory, _)| directory))
    }

    fn split(&mut self, batch: &RecordBatch) -> Result<()> {
        let keys: Vec<ArrayRef> = self.keys.iter().map(|(_, index)| Arc::clone(batch.column(*index))).collect();
        let file_columns = batch.project(&self.file_columns)?;
        for run in partition(&keys)?.ranges() {
            let names = self.keys.iter().zip(&keys).map(|((name, _), values)| {
                Ok(directory_name(name, format_value(&ScalarValue::try_from_array(values, run.start)?)?.as_deref())
                    + "/")
            });
            self.pending.push_back((names.collect::<Result<_>>()?, file_columns.slice(run.start, run.len())));
        }
        Ok(())
    }
}

/// Gives the client's sinks the partition values as strings. DataFusion would write NULL as `0` or an empty string.
pub(crate) fn stringify_partition_values(
    plan: Arc<dyn ExecutionPlan>,
    logical: &LogicalPlan,
    session: &dyn Session,
) -> Result<Arc<dyn ExecutionPlan>> {
    // The Arrow sink does not expose its configuration, so the logical plan is consulted too.
    let mut keep_columns = session.config_options().execution.keep_partition_by_columns;
    let statement_columns = match logical {
        LogicalPlan::Analyze(analyze) => return stringify_partition_values(plan, &analyze.input, session),
        LogicalPlan::Copy(copy) => {
            keep_columns = copy
                .options
                .get("execution.keep_partition_by_columns")
                .map_or(keep_columns, |text| text.trim() == "true");
            copy.partition_by.clone()
        }
        LogicalPlan::Dml(insert) => {
            let table = source_as_provider(&insert.target)?;
            let columns = table.downcast_ref::<FileTable>().map(FileTable::partition_columns).unwrap_or_default();
            columns.iter().map(|column| column.name().clone()).collect()
        }
        _ => return Ok(plan),
    };
    let rewritten = plan.transform_up(|node| {
        let Some(sink) = node.downcast_ref::<DataSinkExec>() else { return Ok(Transformed::no(node)) };
        let keys: Vec<&String> = match file_sink_config(sink.sink()) {
            Some(config) => config.table_partition_cols.iter().map(|(name, _)| name).collect(),
            None => statement_columns.iter().collect(),
        };
        if keys.is_empty() {
            return Ok(Transformed::no(node));
        }
        let schema = sink.input().schema();
        let columns = schema.fields().iter().enumerate().map(|(index, field)| {
            let column = Arc::new(Column::new(field.name(), index));
            (
                if keys.contains(&field.name()) { partition_value_expr(column, field, keep_columns) } else { column },
                field.name().clone(),
            )
        });
        let input = Arc::new(ProjectionExec::try_new(columns, Arc::clone(sink.input()))?);
        Ok(Transformed::yes(replace_children_if_necessary(node, vec![input])?))
    });
    rewritten.data()
}

/// A column that is kept in the files cannot become strings, so there NULL is an error.
fn partition_value_expr(column: Arc<dyn PhysicalExpr>, field: &Field, keep_columns: bool) -> Arc<dyn PhysicalExpr> {
    let name = field.name().clone();
    if keep_columns {
        return map_array("not_null", column, Arc::new(field.clone()), move |values| {
            match values.logical_null_count() {
                0 => Ok(Arc::clone(values)),
                _ => exec_err!(
                    "the client cannot keep the partition column {name} with its NULLs: turn off keep_partition_by_columns"
                ),
            }
        });
    }
    map_array("partition_name", column, Arc::new(Field::new(name, DataType::Utf8, false)), |values| {
        let names = (0..values.len()).map(|row| {
            Ok(format_value(&ScalarValue::try_from_array(values, row)?)?.or_else(|| Some(NULL_NAME.to_owned())))
        });
        Ok(Arc::new(names.collect::<Result<StringArray>>()?))
    })
}
