//! Corrections for the cases in which DataFusion's results depart from the SQL standard.
//!
//! ```text
//!  statement      ignored_clauses, using_joins, shared_ctes, unique_keys, overflow     only in `plan_statement`
//!  relations      table_sample, shared_ctes
//!  analyzer       aggregates, correlation, correlated_columns, timestamp_range, guarded_case, overflow,
//!                 set_operations, shared_ctes, single_row, signed_zeros, orderings; before coercion: untyped_columns
//!  optimizer      subqueries, unique_keys; around DataFusion's rules: simplifier, casts, signed_zeros, guarded_case,
//!                 in_lists, negation, filter_pushdown, joins, single_row, row_index
//!  physical plan  nan_statistics, orderings, limits, guarded_case, overflow
//!  functions      aggregates, array_has
//! ```
//!
//! Each rule leaves alone the plans that DataFusion already gets right. `python/tests/sql/sql_differential.py` compares the
//! results of random queries with DuckDB's.

mod aggregates;
mod array_has;
mod casts;
mod correlated_columns;
mod correlation;
mod filter_pushdown;
mod guarded_case;
mod ignored_clauses;
mod in_lists;
mod joins;
mod limits;
mod nan_statistics;
mod negation;
mod null_context;
mod opaque;
mod optimizer;
mod orderings;
mod overflow;
mod row_index;
mod set_operations;
mod shared_ctes;
mod signed_zeros;
mod simplifier;
mod single_row;
mod subqueries;
mod table_sample;
#[cfg(test)]
mod tests;
mod timestamp_range;
mod unique_keys;
mod untyped_columns;
mod using_joins;

use std::sync::Arc;

use datafusion::common::DFSchema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{DdlStatement, Expr, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;

use crate::read::tables::QuotedPaths;
use crate::settings::SessionSettings;
use crate::sql::syntax_tree::visit;
pub(crate) use aggregates::{corrected_aggregate, register_aggregates};
pub(crate) use array_has::array_has_function;
pub(crate) use guarded_case::CaseSafeProjectionPushdown;
pub(crate) use limits::{SingleWindowLimitPushdown, SoundTopK};
pub(crate) use nan_statistics::{InexactFloatBounds, NanSafePruning};
pub(crate) use opaque::{OpaqueExec, opaque_function};
pub(crate) use orderings::SoundOrderings;
pub(crate) use overflow::{CheckedOperator, GuardedArithmetic, with_checked_operators};
pub(crate) use shared_ctes::compute_shared_ctes;
pub(crate) use untyped_columns::check_untyped_columns;

/// Adds the rules for logical plans to a session.
pub(crate) fn with_rules(mut session: SessionStateBuilder) -> SessionStateBuilder {
    optimizer::correct_rules(&mut session.optimizer().get_or_insert_default().rules);
    session.analyzer().get_or_insert_default().rules.insert(0, Arc::new(untyped_columns::UntypedColumnCheck));
    session
        .with_relation_planners(vec![Arc::new(table_sample::TableSamples), Arc::new(shared_ctes::SharedUses)])
        .with_analyzer_rule(Arc::new(StandardSemantics))
}

/// [`SessionState::statement_to_plan`] with the rules that need the statement.
pub(crate) async fn plan_statement(state: &SessionState, mut statement: Statement) -> Result<LogicalPlan> {
    visit(&mut statement, &mut ignored_clauses::IgnoredClauses)?;
    overflow::check_constant_arguments(&mut statement, state)?;
    let mut paths = QuotedPaths::new(&statement);
    visit(&mut statement, &mut paths)?;
    let with_files = paths.open(state).await?;
    let state = with_files.as_deref().unwrap_or(state);
    // The definition of a view must not show the marks that the rules put into the statement.
    let is_view = matches!(&statement, Statement::Statement(inner) if matches!(**inner, ast::Statement::CreateView(_)));
    let view_definition = is_view.then(|| statement.to_string());
    visit(&mut statement, &mut unique_keys::DefaultFrames)?;
    shared_ctes::mark_uses(&mut statement, state.config_options())?;
    let mut plan = using_joins::plan_with_keys(state, statement).await?;
    if let LogicalPlan::Ddl(DdlStatement::CreateView(view)) = &mut plan {
        view.definition = view_definition;
    }
    Ok(plan)
}

/// The rules that run once, after the coercion of types.
#[derive(Debug)]
struct StandardSemantics;

impl AnalyzerRule for StandardSemantics {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let wraps = SessionSettings::of(options).wrap_integer_overflow;
        let rewritten = rewrite_bottom_up(plan, |node| {
            correlation::check_subquery(&node)?;
            aggregates::replace_builtins(node)?
                .transform_data(aggregates::cast_blank_arguments)?
                .transform_data(correlated_columns::name_operands)?
                .transform_data(single_row::lift_aggregate_rows)?
                .transform_data(|node| if wraps { Ok(Transformed::no(node)) } else { overflow::check_operators(node) })?
                .transform_data(timestamp_range::compare_in_microseconds)?
                .transform_data(guarded_case::guard_filtered_arguments)?
                .transform_data(signed_zeros::normalize_keys)?
                .transform_data(single_row::allow_missing_rows)?
                .transform_data(set_operations::count_duplicates)?
                .transform_data(shared_ctes::scan_shared)?
                .transform_data(orderings::hide_running_aggregates)
        });
        rewritten.data()
    }

    fn name(&self) -> &str {
        "standard_semantics"
    }
}

/// Rewrites each node of a plan and of its subqueries. If a column becomes nullable or a unique key is removed, the
/// schemas of the nodes above are recomputed.
fn rewrite_bottom_up(
    plan: LogicalPlan,
    mut rewrite: impl FnMut(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    let mut is_stale = false;
    plan.transform_up_with_subqueries(|node| {
        let node = if is_stale { refresh_schema(node)? } else { node };
        let before = Arc::clone(node.schema());
        let rewritten = rewrite(node)?;
        let after = rewritten.data.schema();
        let mut fields = before.fields().iter().zip(after.fields());
        is_stale |= rewritten.transformed
            && (fields.any(|(old, new)| new.is_nullable() && !old.is_nullable())
                || after.functional_dependencies().len() < before.functional_dependencies().len());
        Ok(rewritten)
    })
}

/// [`LogicalPlan::recompute_schema`], which by itself leaves a union as it is.
fn refresh_schema(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Union(mut union) = node else { return node.recompute_schema() };
    let fields = union.schema.iter().enumerate().map(|(index, (table, field))| {
        let is_nullable = union.inputs.iter().any(|input| input.schema().field(index).is_nullable());
        (table.cloned(), Arc::new(field.as_ref().clone().with_nullable(is_nullable)))
    });
    union.schema = Arc::new(DFSchema::new_with_metadata(fields.collect(), union.schema.metadata().clone())?);
    Ok(LogicalPlan::Union(union))
}

/// Rewrites the node's own expressions. Its columns keep their names.
fn rewrite_exprs(
    node: LogicalPlan,
    rewrite: impl Fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&node);
    let rewrite_named = |expr: Expr| {
        let name = names.save(&expr);
        let expr = rewrite(expr)?;
        Ok(if expr.transformed { expr.update_data(|expr| name.restore(expr)) } else { expr })
    };
    let rewritten = node.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(rewrite_named),
        expr => rewrite_named(expr),
    })?;
    if rewritten.transformed { rewritten.map_data(LogicalPlan::recompute_schema) } else { Ok(rewritten) }
}

/// True if `predicate` is true for a part of one of the node's own expressions.
fn has_expr(node: &LogicalPlan, predicate: impl Fn(&Expr) -> bool) -> Result<bool> {
    let mut is_found = false;
    node.apply_expressions(|expr| {
        is_found = is_found || expr.exists(|part| Ok(predicate(part)))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

/// The columns that the node's own expressions may read.
fn input_schema(node: &LogicalPlan) -> Result<DFSchema> {
    match node {
        LogicalPlan::TableScan(scan) => {
            DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())
        }
        node => Ok(merge_schema(&node.inputs())),
    }
}

/// The output columns of a plan, for a projection.
fn output_columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}
