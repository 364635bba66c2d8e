//! Checks the uses of CSV columns that are text only because no other type could be inferred.
//!
//! As text, `9,500` is greater than `10,000`, and `01/15/2024` is less than `2024-01-01`. So a column of numbers or
//! dates in such formats must not be sorted or compared by order. Any conversion of it may be, even a cast to text.
//! `sum` and `avg` accept text only from a column without values (`aggregates::blank_columns`).
//!
//! The rule runs before the coercion of types, whose casts would look like the user's. A statement is also checked when
//! it is planned, since a view is stored with those casts.

mod lineage;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::expr::Sort;
use datafusion::logical_expr::{Distinct, Expr, ExprSchemable, LogicalPlan, Operator};
use datafusion::optimizer::AnalyzerRule;

use self::lineage::Lineage;
use super::aggregates::{is_string, summed_argument};
use super::input_schema;
use crate::read::csv::UntypedColumn;
use crate::recursion::grow_stack;

#[derive(Debug)]
pub(super) struct UntypedColumnCheck;

impl AnalyzerRule for UntypedColumnCheck {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        check_untyped_columns(&plan)?;
        Ok(plan)
    }

    fn name(&self) -> &str {
        "untyped_columns"
    }
}

/// Fails if a plan misuses an untyped column.
pub(crate) fn check_untyped_columns(plan: &LogicalPlan) -> Result<()> {
    check_plan(plan, &Lineage::default()).map(drop)
}

/// Checks a plan and its subqueries. `outer` has the columns of the enclosing queries. Returns the plan's own.
fn check_plan(plan: &LogicalPlan, outer: &Lineage) -> Result<Lineage> {
    let mut inputs: Vec<Lineage> = Vec::new();
    let mut scope = outer.clone();
    for input in plan.inputs() {
        // The right side of a lateral join may refer to the left one.
        let is_lateral = matches!(plan, LogicalPlan::Join(_));
        let lineage = grow_stack(|| check_plan(input, if is_lateral { &scope } else { outer }))?;
        scope.add_input(input.schema(), &lineage);
        inputs.push(lineage);
    }
    plan.apply_subqueries(|node| {
        if let LogicalPlan::Subquery(subquery) = node {
            let lineage = grow_stack(|| check_plan(&subquery.subquery, &scope))?;
            scope.add_subquery(subquery, &lineage);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
        let schema = input_schema(plan)?;
        for_each_expr(plan, |expr| check_sum(expr, &schema, &scope))?;
    }
    if !scope.is_empty() {
        for key in sort_keys(plan) {
            check_ordered(&key.expr, &scope)?;
        }
        for_each_expr(plan, |expr| {
            ordered_operands(expr).into_iter().try_for_each(|operand| check_ordered(operand, &scope))
        })?;
    }
    Lineage::of_output(plan, &inputs, &scope)
}

/// Visits all parts of the node's own expressions.
fn for_each_expr(node: &LogicalPlan, visit: impl Fn(&Expr) -> Result<()>) -> Result<()> {
    node.apply_expressions(|expr| expr.apply(|part| visit(part).map(|()| TreeNodeRecursion::Continue))).map(drop)
}

fn sort_keys(node: &LogicalPlan) -> &[Sort] {
    match node {
        LogicalPlan::Sort(sort) => &sort.expr,
        LogicalPlan::Distinct(Distinct::On(distinct)) => distinct.sort_expr.as_deref().unwrap_or_default(),
        _ => &[],
    }
}

/// The operands whose order decides the value of an expression.
fn ordered_operands(expr: &Expr) -> Vec<&Expr> {
    let is_range = |op: Operator| matches!(op, Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq);
    let (name, args, order_by): (&str, &[Expr], &[Sort]) = match expr {
        Expr::BinaryExpr(binary) if is_range(binary.op) => return vec![&*binary.left, &*binary.right],
        Expr::Between(between) => return vec![&*between.expr, &*between.low, &*between.high],
        // Its subquery is no expression, so `check_ordered` takes this one apart.
        Expr::SetComparison(comparison) if is_range(comparison.op) => return vec![expr],
        Expr::ScalarFunction(call) => (call.name(), &call.args, &[]),
        Expr::AggregateFunction(call) => (call.func.name(), &call.params.args, &call.params.order_by),
        Expr::WindowFunction(call) => (call.fun.name(), &call.params.args, &call.params.order_by),
        _ => return Vec::new(),
    };
    let mut operands: Vec<&Expr> = order_by.iter().map(|key| &key.expr).collect();
    if matches!(name, "min" | "max" | "least" | "greatest") {
        operands.extend(args);
    }
    operands
}

fn check_ordered(operand: &Expr, scope: &Lineage) -> Result<()> {
    let origin = match operand {
        Expr::SetComparison(comparison) => scope.origin(&comparison.expr).or(scope.of_subquery(&comparison.subquery)),
        _ => scope.origin(operand),
    };
    match origin {
        None | Some((_, UntypedColumn::Blank)) => Ok(()),
        Some((name, UntypedColumn::Unsampled)) => plan_err!(
            "sorting or comparing {name} as text might give a wrong result: the sampled records have no value in it, \
             so it may hold numbers or dates; give it a type, such as option types={name} double, or types={name} text"
        ),
        Some((name, UntypedColumn::Values { cause })) => plan_err!(
            "sorting or comparing {name} as text would give a wrong result: {cause}; if it is meant to be text, say \
             so: option types={name} text"
        ),
    }
}

/// Fails for a `sum` or `avg` of text, unless that comes from a column without values.
fn check_sum(expr: &Expr, schema: &DFSchema, scope: &Lineage) -> Result<()> {
    let Some((function, argument)) = summed_argument(expr) else { return Ok(()) };
    if !argument.get_type(schema).is_ok_and(|data_type| is_string(&data_type)) {
        return Ok(());
    }
    match scope.origin(argument) {
        Some((_, UntypedColumn::Blank | UntypedColumn::Unsampled)) => Ok(()),
        Some((_, UntypedColumn::Values { cause })) => plan_err!("{function} needs numbers, but {cause}"),
        None => {
            let name = argument.human_display();
            plan_err!("{function} needs numbers, but {name} is text; convert it, such as with CAST(... AS double)")
        }
    }
}
