//! Multiset semantics for `EXCEPT ALL` and `INTERSECT ALL`.
//!
//! DataFusion plans them as anti and semi joins, which keep all copies of a row or none. Here both sides number the
//! copies of each row, and the number is one more key: the third copy on the left matches only a third on the right.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{NullEquality, ScalarValue};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt, ExprSchemable, Join, JoinType, LogicalPlan, LogicalPlanBuilder, col, lit,
};

use super::output_columns;

const LEFT_COPY: &str = "__left_copy";
const RIGHT_COPY: &str = "__right_copy";

/// Rewrites the node if it is the join of `EXCEPT ALL` or `INTERSECT ALL`.
pub(super) fn count_duplicates(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut join = match node {
        LogicalPlan::Join(join) if is_multiset_operation(&join) => join,
        node => return Ok(Transformed::no(node)),
    };
    let columns = output_columns(&join.left);
    let (left_keys, right_keys) = join.on.iter().cloned().unzip();
    join.left = number_copies(join.left, left_keys, LEFT_COPY)?;
    join.right = number_copies(join.right, right_keys, RIGHT_COPY)?;
    join.on.push((col(LEFT_COPY), col(RIGHT_COPY)));
    let joined = LogicalPlan::Join(join).recompute_schema()?;
    LogicalPlanBuilder::from(joined).project(columns)?.build().map(Transformed::yes)
}

fn is_multiset_operation(join: &Join) -> bool {
    // A plan that was optimized before has the same join for `EXISTS (... WHERE a IS NOT DISTINCT FROM b)`.
    let mut right_tables = join.right.schema().iter().filter_map(|(table, _)| table);
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && join.filter.is_none()
        && [&join.left, &join.right].iter().all(|side| side.schema().fields().len() == join.on.len())
        && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
        && !join.left.schema().has_column_with_unqualified_name(LEFT_COPY)
        && !right_tables.any(|table| table.table().starts_with("__correlated_sq"))
}

fn number_copies(side: Arc<LogicalPlan>, keys: Vec<Expr>, name: &str) -> Result<Arc<LogicalPlan>> {
    let (mut columns, mut partition) = (output_columns(&side), Vec::new());
    for (index, key) in keys.into_iter().enumerate() {
        // The join treats -0.0 as 0.0. Window partitions do so only after adding zero.
        let data_type = key.get_type(side.schema())?;
        let key = if data_type.is_floating() { key + lit(ScalarValue::new_zero(&data_type)?) } else { key };
        if matches!(key, Expr::Column(_)) {
            partition.push(key);
        } else {
            // A window can fail to see that its input is sorted by an expression.
            let key_name = format!("{name}_key_{index}");
            partition.push(col(&key_name));
            columns.push(key.alias(key_name));
        }
    }
    let number = row_number().partition_by(partition).build()?.alias(name);
    LogicalPlanBuilder::from(side).project(columns)?.window([number])?.build().map(Arc::new)
}
