//! NaN-safe use of Parquet statistics.
//!
//! Writers exclude NaN from a column's minimum and maximum, and do not record whether there is any. In comparisons NaN
//! lies beyond all numbers. So float bounds are only estimates, and only predicates that no NaN satisfies may prune.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{ScalarValue, Statistics};
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::{
    FileGroup, FileScanConfig, FileScanConfigBuilder, FileSource, ParquetSource,
};
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CastExpr, Column, DynamicFilterPhysicalExpr, InListExpr, IsNotNullExpr, IsNullExpr, Literal, lit,
};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, conjunction, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

use super::signed_zeros::is_float_zero;
use crate::recursion;

/// Marks float bounds as inexact. The optimizer would use exact ones to answer `max`, and to replace a column with a
/// constant. This rule runs first.
#[derive(Debug)]
pub(crate) struct InexactFloatBounds;

impl PhysicalOptimizerRule for InexactFloatBounds {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        rewrite_float_scans(plan, |config, _| {
            let schema = config.file_schema();
            let groups = config.file_groups.iter().map(|group| group_with_inexact_bounds(group, schema)).collect();
            let scan = FileScanConfigBuilder::from(config.clone()).with_file_groups(groups);
            Some(scan.with_statistics(with_inexact_bounds(&config.statistics(), schema)))
        })
    }

    fn name(&self) -> &str {
        "inexact_float_bounds"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn group_with_inexact_bounds(group: &FileGroup, schema: &Schema) -> FileGroup {
    let mut files = group.files().to_vec();
    for statistics in files.iter_mut().filter_map(|file| file.statistics.as_mut()) {
        *statistics = Arc::new(with_inexact_bounds(statistics, schema));
    }
    match group.file_statistics(None) {
        Some(statistics) => FileGroup::new(files).with_statistics(Arc::new(with_inexact_bounds(statistics, schema))),
        None => FileGroup::new(files),
    }
}

fn with_inexact_bounds(statistics: &Statistics, schema: &Schema) -> Statistics {
    let mut statistics = statistics.clone();
    for (column, field) in statistics.column_statistics.iter_mut().zip(schema.fields()) {
        if is_float(field.data_type()) {
            column.min_value = column.min_value.clone().to_inexact();
            column.max_value = column.max_value.clone().to_inexact();
        }
    }
    statistics
}

/// Excludes the predicates that a NaN may satisfy from pruning. This rule runs after filter pushdown.
#[derive(Debug)]
pub(crate) struct NanSafePruning;

impl PhysicalOptimizerRule for NanSafePruning {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        rewrite_float_scans(plan, |config, source| {
            let filters_rows = source.table_parquet_options().global.pushdown_filters;
            let predicate = safe_predicate(&source.filter()?, config.file_schema(), filters_rows)?;
            Some(FileScanConfigBuilder::from(config.clone()).with_source(Arc::new(source.with_predicate(predicate))))
        })
    }

    fn name(&self) -> &str {
        "nan_safe_pruning"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// `None` if the predicate reads no float. With `filters_rows` no filter above the scan repeats the predicate.
fn safe_predicate(
    predicate: &Arc<dyn PhysicalExpr>,
    schema: &Schema,
    filters_rows: bool,
) -> Option<Arc<dyn PhysicalExpr>> {
    if !reads_float(predicate, schema) {
        return None;
    }
    let terms = split_conjunction(predicate);
    // Which of the two bounds of a range excludes a NaN depends on its sign.
    let mut bounds = vec![(false, false); schema.fields().len()];
    for (column, op) in terms.iter().filter_map(|term| number_comparison(term)) {
        if let Some((has_lower, has_upper)) = bounds.get_mut(column) {
            *has_lower |= matches!(op, Operator::Gt | Operator::GtEq);
            *has_upper |= matches!(op, Operator::Lt | Operator::LtEq);
        }
    }
    let mut safe = Vec::new();
    for term in terms {
        let is_in_range = number_comparison(term).is_some_and(|(column, _)| bounds.get(column) == Some(&(true, true)));
        if (is_in_range || may_prune(term, schema)) && (filters_rows || !tests_for_zero(term)) {
            safe.push(Arc::clone(term));
        }
        // Pruning cannot interpret this form, so it marks no row group as fully matching or not matching.
        if filters_rows && !term.is::<DynamicFilterPhysicalExpr>() && reads_float(term, schema) {
            safe.push(Arc::new(BinaryExpr::new(Arc::clone(term), Operator::IsNotDistinctFrom, lit(true))));
        }
    }
    Some(conjunction(safe))
}

fn may_prune(term: &Arc<dyn PhysicalExpr>, schema: &Schema) -> bool {
    if let Some(binary) = term.downcast_ref::<BinaryExpr>().filter(|binary| binary.op().is_logic_operator()) {
        return recursion::grow_stack(|| may_prune(binary.left(), schema) && may_prune(binary.right(), schema));
    }
    term.is::<IsNullExpr>()
        || term.is::<IsNotNullExpr>()
        || term.downcast_ref::<InListExpr>().is_some_and(|test| !test.negated() && test.list().iter().all(is_number))
        || matches!(number_comparison(term), Some((_, Operator::Eq)))
        || !reads_float(term, schema)
}

/// True if the term has `x = 0`, for which a Bloom filter would skip a row group whose zeros are all `-0.0`.
fn tests_for_zero(term: &Arc<dyn PhysicalExpr>) -> bool {
    let is_test = |part: &Arc<dyn PhysicalExpr>| {
        let equality = part.downcast_ref::<BinaryExpr>().filter(|binary| *binary.op() == Operator::Eq);
        equality
            .and_then(|binary| binary.right().downcast_ref::<Literal>())
            .is_some_and(|zero| is_float_zero(zero.value()))
    };
    matches!(term.exists(|part| Ok(is_test(part))), Ok(true))
}

/// The column's index and the operator of `column op number`.
fn number_comparison(term: &Arc<dyn PhysicalExpr>) -> Option<(usize, Operator)> {
    let comparison = term.downcast_ref::<BinaryExpr>().filter(|comparison| is_number(comparison.right()))?;
    let column = comparison.left().downcast_ref::<CastExpr>().map_or(comparison.left(), CastExpr::expr);
    Some((column.downcast_ref::<Column>()?.index(), *comparison.op()))
}

fn is_number(expr: &Arc<dyn PhysicalExpr>) -> bool {
    match expr.downcast_ref::<Literal>().map(Literal::value) {
        Some(ScalarValue::Float32(Some(number))) => !number.is_nan(),
        Some(ScalarValue::Float64(Some(number))) => !number.is_nan(),
        _ => false,
    }
}

fn reads_float(expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> bool {
    let mut fields = collect_columns(expr).into_iter().filter_map(|column| schema.fields().get(column.index()));
    fields.any(|field| is_float(field.data_type()))
}

fn is_float(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => values.is_floating(),
        other => other.is_floating(),
    }
}

/// Replaces the scans of Parquet files with floats for which `rewrite` returns another.
fn rewrite_float_scans(
    plan: Arc<dyn ExecutionPlan>,
    rewrite: impl Fn(&FileScanConfig, &ParquetSource) -> Option<FileScanConfigBuilder>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_up(|node| {
        let scan =
            node.downcast_ref::<DataSourceExec>().and_then(|scan| scan.downcast_to_file_source::<ParquetSource>());
        let scan =
            scan.filter(|(config, _)| config.file_schema().fields().iter().any(|field| is_float(field.data_type())));
        Ok(match scan.and_then(|(config, source)| rewrite(config, source)) {
            Some(scan) => Transformed::yes(DataSourceExec::from_data_source(scan.build()) as _),
            None => Transformed::no(node),
        })
    });
    rewritten.data()
}
