//! Preserves the NULL semantics of `IN` lists.
//!
//! DataFusion merges two lists for the same value as if they were sets of constants. For example,
//! `k NOT IN (1, 2) OR k NOT IN (3, 4)` becomes true even if `k` is NULL, and NULLs or columns in a list are assumed to
//! differ from all other elements. `k = 1 OR k = 2` counts as a list too. Lists in `CASE` or `IS TRUE` are not merged.

use std::collections::HashMap;

use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, case, lit};

use super::null_context::NullContext;
use super::{has_expr, input_schema, rewrite_exprs};
use crate::recursion;

/// Makes the node's lists opaque to the simplifier if merging them would change the result.
pub(super) fn keep_nulls(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| InListTest::of(expr).is_some())? {
        return Ok(Transformed::no(node));
    }
    let is_condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_) | LogicalPlan::TableScan(_));
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| {
        let mut lists = HashMap::new();
        expr.apply(|part| {
            let Some(test) = InListTest::of(part) else { return Ok(TreeNodeRecursion::Continue) };
            *lists.entry(test.value.clone()).or_default() += 1;
            Ok(if matches!(part, Expr::InList(_)) { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Jump })
        })?;
        rewrite(expr, if is_condition { NullContext::Conjunct } else { NullContext::Value }, &lists, &schema)
    })
}

/// `lists` has the number of lists for each value.
fn rewrite(
    expr: Expr,
    null_context: NullContext,
    lists: &HashMap<Expr, usize>,
    schema: &DFSchema,
) -> Result<Transformed<Expr>> {
    if let Some(test) = InListTest::of(&expr) {
        let is_null_observable =
            null_context == NullContext::Value || (null_context == NullContext::Monotone && test.is_negated);
        if (is_null_observable || !test.has_only_literals) && lists.get(test.value) > Some(&1) {
            return make_opaque(expr, schema).map(Transformed::yes);
        }
        if !matches!(expr, Expr::InList(_)) {
            return Ok(Transformed::no(expr));
        }
    }
    let operand_context = null_context.for_operands(&expr);
    let hides_operands = matches!(expr, Expr::Case(_) | Expr::IsTrue(_));
    expr.map_children(|child| {
        if hides_operands && InListTest::of(&child).is_some() {
            return Ok(Transformed::no(child));
        }
        recursion::grow_stack(|| rewrite(child, operand_context, lists, schema))
    })
}

/// Wraps the test in an equivalent expression with the same nullability, which the simplifier does not merge.
fn make_opaque(test: Expr, schema: &DFSchema) -> Result<Expr> {
    if matches!(test.nullable(schema), Ok(false)) {
        return Ok(test.is_true());
    }
    case(test).when(lit(true), lit(true)).when(lit(false), lit(false)).end()
}

/// `IN` with a list, or an `OR` that DataFusion turns into that.
struct InListTest<'a> {
    value: &'a Expr,
    is_negated: bool,
    /// True if all elements are literals other than NULL.
    has_only_literals: bool,
}

impl<'a> InListTest<'a> {
    fn of(expr: &'a Expr) -> Option<InListTest<'a>> {
        match expr {
            Expr::InList(test) => {
                let has_only_literals =
                    |element| without_casts(element).as_literal().is_some_and(|value| !value.is_null());
                let has_only_literals = test.list.iter().all(has_only_literals);
                Some(InListTest { value: without_casts(&test.expr), is_negated: test.negated, has_only_literals })
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                let (right, left) = (InListTest::of_term(right)?, InListTest::of_term(left)?);
                (left.value == right.value).then_some(InListTest {
                    has_only_literals: left.has_only_literals && right.has_only_literals,
                    ..left
                })
            }
            _ => None,
        }
    }

    fn of_term(term: &'a Expr) -> Option<InListTest<'a>> {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = term else {
            return recursion::grow_stack(|| InListTest::of(term)).filter(|test| !test.is_negated);
        };
        match (without_casts(left), without_casts(right)) {
            (value @ Expr::Column(_), other) | (other, value @ Expr::Column(_)) if !other.any_column_refs() => {
                Some(InListTest { value, is_negated: false, has_only_literals: true })
            }
            _ => None,
        }
    }
}

fn without_casts(mut expr: &Expr) -> &Expr {
    while let Expr::Cast(cast) = expr {
        expr = &cast.expr;
    }
    expr
}
