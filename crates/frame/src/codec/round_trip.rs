//! Round-trip verification of stage plans. Before a plan is sent, it is decoded as on a worker, and every operator,
//! expression, aggregate and window function is compared with the original.
//!
//! A plan with many files or large in-memory tables is first reduced to one file per scan and empty tables.

use std::fmt::{self, Debug, Write};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};

use datafusion::arrow::datatypes::Schema;
use datafusion::common::ScalarValue;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::datasource::memory::{DataSourceExec, MemorySourceConfig};
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::source::DataSource;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::functions::core::nullif;
use datafusion::logical_expr::AggregateUDF;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{DynamicFilterPhysicalExpr, Literal};
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr};
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, ScalarFunctionExpr};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::{DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, WindowExpr};

use super::converter::{WindowFlags, window_exprs, window_function_of};
use super::{EncodedPlan, encode};
use crate::exec::slice::unprojected_orderings;
use crate::read::csv::CsvScanExec;

/// The largest encoding that is compared in full. Larger ones are mostly file lists or table data.
const FULL_CHECK_BYTES_MAX: usize = 64 << 10;

/// Checks that a plan survives encoding and decoding. `context` must match a worker's.
///
/// # Errors
/// [`DataFusionError::NotImplemented`] names the operator and the part of it that would be lost.
pub(crate) fn check_round_trip(
    plan: &Arc<dyn ExecutionPlan>,
    encoded: &EncodedPlan,
    context: &TaskContext,
) -> Result<()> {
    if encoded.len() <= FULL_CHECK_BYTES_MAX {
        return compare(plan, &encoded.decode(context)?);
    }
    let sample = Arc::clone(plan).transform_up(shrink_scan).data()?;
    compare(&sample, &encode(&sample)?.decode(context)?)
}

/// Reduces a scan to one file, or to an empty table.
fn shrink_scan(plan: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    if let Some(scan) = plan.downcast_ref::<CsvScanExec>() {
        return Ok(Transformed::yes(scan.slice(0)?));
    }
    let Some(source) = plan.downcast_ref::<DataSourceExec>() else { return Ok(Transformed::no(plan)) };
    if let Some(scan) = source.data_source().downcast_ref::<FileScanConfig>() {
        let first = scan.file_groups.iter().find_map(|group| group.files().first()).cloned();
        let mut groups = vec![FileGroup::new(Vec::new()); scan.file_groups.len()];
        if let (Some(group), Some(file)) = (groups.first_mut(), first) {
            *group = FileGroup::new(vec![file]);
        }
        let scan = FileScanConfigBuilder::from(scan.clone()).with_file_groups(groups).build();
        return Ok(Transformed::yes(DataSourceExec::from_data_source(scan)));
    }
    if let Some(table) = source.data_source().downcast_ref::<MemorySourceConfig>() {
        let partitions = vec![Vec::new(); table.partitions().len()];
        let empty = MemorySourceConfig::try_new(&partitions, table.original_schema(), table.projection().clone())?;
        let empty = empty.with_limit(table.fetch()).try_with_sort_information(unprojected_orderings(table))?;
        return Ok(Transformed::yes(DataSourceExec::from_data_source(empty)));
    }
    Ok(Transformed::no(plan))
}

fn compare(original: &Arc<dyn ExecutionPlan>, decoded: &Arc<dyn ExecutionPlan>) -> Result<()> {
    let mut pairs = vec![(original, decoded)];
    while let Some((original, decoded)) = pairs.pop() {
        if let Some(difference) = first_difference(original, decoded)? {
            let what =
                format!("{difference} of {} would be lost when the plan is encoded for workers", original.name());
            return Err(DataFusionError::NotImplemented(what));
        }
        pairs.extend(original.children().into_iter().zip(decoded.children()));
    }
    Ok(())
}

/// The first part of an operator that differs, apart from its inputs.
fn first_difference(
    original: &Arc<dyn ExecutionPlan>,
    decoded: &Arc<dyn ExecutionPlan>,
) -> Result<Option<&'static str>> {
    if original.name() != decoded.name() || original.children().len() != decoded.children().len() {
        return Ok(Some("the kind"));
    }
    if original.schema() != decoded.schema() {
        return Ok(Some("the columns' types"));
    }
    if original.output_partitioning().partition_count() != decoded.output_partitioning().partition_count() {
        return Ok(Some("the partitions"));
    }
    if original.fetch() != decoded.fetch() {
        return Ok(Some("the limit"));
    }
    if !exprs_equal(&exprs(original)?, &exprs(decoded)?)? {
        return Ok(Some("an expression"));
    }
    for (original, decoded) in window_exprs(original).iter().zip(window_exprs(decoded)) {
        if !is_same_window(original, decoded)? {
            return Ok(Some("a window function"));
        }
    }
    if let (Some(original), Some(decoded)) =
        (original.downcast_ref::<AggregateExec>(), decoded.downcast_ref::<AggregateExec>())
    {
        for (original, decoded) in original.aggr_expr().iter().zip(decoded.aggr_expr()) {
            if !is_same_aggregate(original, decoded)? {
                return Ok(Some("an aggregate function"));
            }
        }
        if debug_hash(original.group_expr()) != debug_hash(decoded.group_expr()) {
            return Ok(Some("a grouping"));
        }
    }
    // The text of a scan depends on its files, and its expressions were compared above.
    let is_same = original.is::<DataSourceExec>() || explain_hash(original) == explain_hash(decoded);
    Ok((!is_same).then_some("an option"))
}

fn exprs(plan: &Arc<dyn ExecutionPlan>) -> Result<Vec<Arc<dyn PhysicalExpr>>> {
    let mut exprs = Vec::new();
    plan.apply_expressions(&mut |expr| {
        exprs.push(Arc::clone(expr));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(exprs)
}

/// Compares lists of expressions. Lists of different lengths differ.
fn exprs_equal(original: &[Arc<dyn PhysicalExpr>], decoded: &[Arc<dyn PhysicalExpr>]) -> Result<bool> {
    if original.len() != decoded.len() {
        return Ok(false);
    }
    for (original, decoded) in original.iter().zip(decoded) {
        if normalize_expr(original)? != normalize_expr(decoded)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// An expression, and a [`debug_hash`] of each function that it calls.
type NormalizedExpr = (Arc<dyn PhysicalExpr>, Vec<(u64, u64)>);

/// Normalizes an expression for comparison. A dynamic filter, which never equals another, becomes a literal, and
/// functions lose the session's settings, which are slow to compare. Decoded functions are different objects, so they
/// are compared by their `Debug` output.
fn normalize_expr(expr: &Arc<dyn PhysicalExpr>) -> Result<NormalizedExpr> {
    static SETTINGS: OnceLock<Arc<ConfigOptions>> = OnceLock::new();
    let mut functions = Vec::new();
    let replaced = Arc::clone(expr).transform_up(|expr| {
        if expr.is::<DynamicFilterPhysicalExpr>() {
            return Ok(Transformed::yes(Arc::new(Literal::new(ScalarValue::Boolean(Some(true)))) as _));
        }
        let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() else { return Ok(Transformed::no(expr)) };
        functions.push(debug_hash(function.fun().inner()));
        let function = ScalarFunctionExpr::new(
            function.name(),
            nullif(),
            function.args().to_vec(),
            function.return_field(&Schema::empty())?,
            Arc::clone(SETTINGS.get_or_init(Arc::default)),
        );
        Ok(Transformed::yes(Arc::new(function) as _))
    });
    Ok((replaced.data()?, functions))
}

fn is_same_aggregate(original: &AggregateFunctionExpr, decoded: &AggregateFunctionExpr) -> Result<bool> {
    let flags = |expr: &AggregateFunctionExpr| (expr.is_distinct(), expr.ignore_nulls(), expr.is_reversed());
    Ok(original.name() == decoded.name()
        && flags(original) == flags(decoded)
        && original.field().data_type() == decoded.field().data_type()
        && aggregate_hash(original.fun()) == aggregate_hash(decoded.fun())
        && is_same_order(original.order_bys(), decoded.order_bys())?
        && exprs_equal(&original.expressions(), &decoded.expressions())?)
}

/// Hashes an aggregate function's `Debug` output, without its input order, which the worker derives again.
fn aggregate_hash(function: &AggregateUDF) -> (u64, u64) {
    let unordered = function.clone().with_beneficial_ordering(false).ok().flatten();
    debug_hash(unordered.as_ref().unwrap_or(function).inner())
}

fn is_same_window(original: &Arc<dyn WindowExpr>, decoded: &Arc<dyn WindowExpr>) -> Result<bool> {
    if original.name() != decoded.name()
        || original.get_window_frame() != decoded.get_window_frame()
        || !is_same_order(original.order_by(), decoded.order_by())?
    {
        return Ok(false);
    }
    if let (Some(original_aggregate), Some(decoded_aggregate)) = (aggregate_of(original), aggregate_of(decoded)) {
        return Ok(
            has_filter(original) == has_filter(decoded) && is_same_aggregate(original_aggregate, decoded_aggregate)?
        );
    }
    let (Some(original), Some(decoded)) = (window_function_of(original), window_function_of(decoded)) else {
        return Ok(false);
    };
    Ok(debug_hash(original.fun().inner()) == debug_hash(decoded.fun().inner())
        && WindowFlags::of(original) == WindowFlags::of(decoded)
        && exprs_equal(original.args(), decoded.args())?)
}

fn is_same_order(original: &[PhysicalSortExpr], decoded: &[PhysicalSortExpr]) -> Result<bool> {
    let exprs = |order: &[PhysicalSortExpr]| order.iter().map(|key| Arc::clone(&key.expr)).collect::<Vec<_>>();
    let is_same = original.iter().map(|key| key.options).eq(decoded.iter().map(|key| key.options));
    Ok(is_same && exprs_equal(&exprs(original), &exprs(decoded))?)
}

pub(crate) fn aggregate_of(expr: &Arc<dyn WindowExpr>) -> Option<&AggregateFunctionExpr> {
    let expr = expr.as_any();
    let plain = expr.downcast_ref::<PlainAggregateWindowExpr>().map(PlainAggregateWindowExpr::get_aggregate_expr);
    plain.or_else(|| expr.downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr))
}

/// True if a window aggregate has a `FILTER`. Only its `Debug` output exposes this.
fn has_filter(expr: &Arc<dyn WindowExpr>) -> bool {
    !format!("{expr:?}").ends_with("filter: None }")
}

/// Hashes an operator's `EXPLAIN` line, without its input order, which the worker derives again.
fn explain_hash(plan: &Arc<dyn ExecutionPlan>) -> (u64, u64) {
    const DERIVED_FIELDS: [&str; 2] = [", maintains_sort_order=", ", sort_prefix="];
    let text = format!("{:?}", OperatorText(plan));
    let end = DERIVED_FIELDS.into_iter().filter_map(|found| text.find(found)).min();
    debug_hash(&text[..end.unwrap_or(text.len())])
}

struct OperatorText<'a>(&'a Arc<dyn ExecutionPlan>);

impl Debug for OperatorText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_as(DisplayFormatType::Default, f)
    }
}

/// The sum of the hashes of the tokens in a value's `Debug` output, and their count. The hash ignores token order,
/// because metadata is stored in hash maps.
fn debug_hash<T: Debug + ?Sized>(value: &T) -> (u64, u64) {
    static HASHER: OnceLock<RandomState> = OnceLock::new();
    let mut hasher =
        TokenHasher { hasher: HASHER.get_or_init(RandomState::new), token: String::new(), sum: 0, count: 0 };
    // Writing to a `TokenHasher` never fails.
    let _ = write!(hasher, "{value:?}");
    hasher.end();
    (hasher.sum, hasher.count)
}

struct TokenHasher<'a> {
    hasher: &'a RandomState,
    token: String,
    sum: u64,
    count: u64,
}

impl TokenHasher<'_> {
    fn end(&mut self) {
        self.sum = self.sum.wrapping_add(self.hasher.hash_one(&self.token));
        self.count += 1;
        self.token.clear();
    }
}

impl Write for TokenHasher<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (number, part) in text.split([',', '{', '}', '(', ')', '[', ']']).enumerate() {
            if number > 0 {
                self.end();
            }
            self.token.push_str(part);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use datafusion::datasource::MemTable;
    use datafusion::prelude::{SessionContext, col};

    use super::*;
    use crate::exec::slice::slice;

    #[tokio::test]
    async fn a_large_table_in_order_can_be_sent_like_a_small_one() {
        let context = SessionContext::new();
        let numbers = || Arc::new(Int64Array::from_iter_values(0..10_000)) as ArrayRef;
        let batch = RecordBatch::try_from_iter([("a", numbers()), ("b", numbers())]).unwrap();
        let table = MemTable::try_new(batch.schema(), vec![vec![batch.clone()], vec![batch]]).unwrap();
        let table = table.with_sort_order(vec![vec![col("b").sort(true, false)]]);
        context.register_table("t", Arc::new(table)).unwrap();
        let plan = context.sql("SELECT b FROM t").await.unwrap().create_physical_plan().await.unwrap();
        let encoded = encode(&plan).unwrap();
        assert!(encoded.len() > FULL_CHECK_BYTES_MAX);
        check_round_trip(&plan, &encoded, &context.task_ctx()).unwrap();
        slice(&plan, 1).unwrap();
    }
}
