//! Adds the column name to errors of casts from a Parquet file's types to the table's. DataFusion's error has only the
//! offending value.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::FileScanConfigBuilder;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::physical_expr::expressions::{CastExpr, Column, DynamicFilterPhysicalExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};
use datafusion::physical_plan::ExecutionPlan;

use crate::codec::file_scan::file_scan_config;

/// Makes errors of casts in a plan's Parquet scans name the column.
pub(crate) fn with_named_casts(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_down(|node| {
        let scan = file_scan_config(&node).filter(|scan| scan.file_source.file_type() == "parquet");
        let Some(scan) = scan.filter(|scan| scan.expr_adapter_factory.is_none()).cloned() else {
            return Ok(Transformed::no(node));
        };
        let scan = FileScanConfigBuilder::from(scan).with_expr_adapter(Some(Arc::new(NamedCasts))).build();
        Ok(Transformed::yes(DataSourceExec::from_data_source(scan)))
    });
    rewritten.data()
}

/// An expression that converts `input` to `field` with a closure. It is not serializable.
pub(crate) fn map_array(
    name: &str,
    input: Arc<dyn PhysicalExpr>,
    field: FieldRef,
    function: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> Arc<dyn PhysicalExpr> {
    let call = move |args: &[ColumnarValue]| Ok(function(&ColumnarValue::values_to_arrays(args)?[0])?.into());
    let function = create_udf(name, Vec::new(), field.data_type().clone(), Volatility::Immutable, Arc::new(call));
    Arc::new(ScalarFunctionExpr::new(name, Arc::new(function), vec![input], field, Arc::default()))
}

/// Wraps DataFusion's casts for a file in [`NamedCast`]s.
#[derive(Debug)]
pub(crate) struct NamedCasts;

impl PhysicalExprAdapterFactory for NamedCasts {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        let casts = DefaultPhysicalExprAdapterFactory.create(table, Arc::clone(&file))?;
        Ok(Arc::new(NamedCastAdapter { casts, file }))
    }
}

#[derive(Debug)]
struct NamedCastAdapter {
    casts: Arc<dyn PhysicalExprAdapter>,
    file: SchemaRef,
}

impl PhysicalExprAdapter for NamedCastAdapter {
    fn rewrite(&self, expression: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let cast = self.casts.rewrite(expression)?;
        // Leave filters unwrapped: DataFusion must recognize their casts to prune row groups.
        let is_filter = cast.data_type(&self.file).is_ok_and(|data_type| data_type == DataType::Boolean);
        if is_filter && !may_truncate_times(&cast, &self.file)? {
            return Ok(cast);
        }
        cast.transform_up(wrap_cast).data()
    }
}

/// True if the filter casts a timestamp to a finer unit, and may compare it with a time that the file's unit cannot
/// hold. If DataFusion knew that cast, it would truncate the time instead.
fn may_truncate_times(filter: &Arc<dyn PhysicalExpr>, file: &Schema) -> Result<bool> {
    filter.exists(|part| {
        let Some(cast) = part.downcast_ref::<CastExpr>() else { return Ok(false) };
        let (file_type, target) = (cast.expr().data_type(file)?, cast.cast_type());
        if !matches!((&file_type, target), (DataType::Timestamp(from, _), DataType::Timestamp(to, _)) if from < to) {
            return Ok(false);
        }
        filter.exists(|other| {
            let time = other.downcast_ref::<Literal>().map(Literal::value).filter(|time| time.data_type() == *target);
            let is_lost = time.is_some_and(|time| {
                !time
                    .cast_to(&file_type)
                    .and_then(|coarse| coarse.cast_to(target))
                    .is_ok_and(|round_trip| round_trip == *time)
            });
            Ok(is_lost || other.is::<DynamicFilterPhysicalExpr>())
        })
    })
}

fn wrap_cast(expression: Arc<dyn PhysicalExpr>) -> Result<Transformed<Arc<dyn PhysicalExpr>>> {
    let cast = expression.downcast_ref::<CastExpr>();
    let column = cast.and_then(|cast| cast.expr().downcast_ref::<Column>()).map(|column| column.name().to_owned());
    Ok(match column {
        Some(column) => Transformed::yes(Arc::new(NamedCast { column, cast: expression })),
        None => Transformed::no(expression),
    })
}

/// A cast of a column, whose error names the column.
#[derive(Debug)]
struct NamedCast {
    column: String,
    cast: Arc<dyn PhysicalExpr>,
}

impl NamedCast {
    fn add_column_name(&self, error: DataFusionError) -> DataFusionError {
        let with_column = |text: String| format!("{text} in column {}", self.column);
        let (source, backtrace) = match error {
            DataFusionError::ArrowError(source, backtrace) => (*source, backtrace),
            other => return other.context(format!("column {}", self.column)),
        };
        let source = match source {
            ArrowError::CastError(text) => ArrowError::CastError(with_column(text)),
            ArrowError::ParseError(text) => ArrowError::ParseError(with_column(text)),
            ArrowError::InvalidArgumentError(text) => ArrowError::InvalidArgumentError(with_column(text)),
            other => other,
        };
        DataFusionError::ArrowError(Box::new(source), backtrace)
    }
}

impl PartialEq for NamedCast {
    fn eq(&self, other: &NamedCast) -> bool {
        self.column == other.column && self.cast.eq(&other.cast)
    }
}

impl Eq for NamedCast {}

impl Hash for NamedCast {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.column.hash(state);
        self.cast.hash(state);
    }
}

impl fmt::Display for NamedCast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.cast, f)
    }
}

impl PhysicalExpr for NamedCast {
    fn return_field(&self, input: &Schema) -> Result<FieldRef> {
        self.cast.return_field(input)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.cast.evaluate(batch).map_err(|error| self.add_column_name(error))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.cast]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let no_child = || DataFusionError::Internal("a named cast needs one child expression".to_owned());
        let cast = children.pop().ok_or_else(no_child)?;
        Ok(Arc::new(NamedCast { column: self.column.clone(), cast }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cast.fmt_sql(f)
    }
}
