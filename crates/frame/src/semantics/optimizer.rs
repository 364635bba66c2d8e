//! Wraps DataFusion's logical optimizer rules with corrections.
//!
//! The corrections run in every pass, because filter pushdown and projection merging create new expressions.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

use super::subqueries::ThreeValuedSubqueries;
use super::unique_keys::{KEY_DEPENDENT_RULES, SoundUniqueKeys};
use super::{
    filter_pushdown, guarded_case, in_lists, joins, negation, row_index, signed_zeros, simplifier, single_row,
};

pub(super) fn correct_rules(rules: &mut Vec<Arc<dyn OptimizerRule + Send + Sync>>) {
    rules.insert(0, Arc::new(ThreeValuedSubqueries));
    for rule in std::mem::take(rules) {
        if KEY_DEPENDENT_RULES.contains(&rule.name()) {
            rules.push(Arc::new(CorrectedRule(Arc::new(SoundUniqueKeys))));
        }
        rules.push(Arc::new(CorrectedRule(rule)));
    }
}

#[derive(Debug)]
struct CorrectedRule(Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for CorrectedRule {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, node: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let apply_rule = |node| self.0.rewrite(node, config);
        match self.name() {
            _ if is_preparing(config) => Ok(Transformed::no(node)),
            "simplify_expressions" => in_lists::keep_nulls(node)?
                .transform_data(guarded_case::keep_guards)?
                .transform_data(negation::subtract_from_zero)?
                .transform_data(|node| simplifier::guard_exprs(node, config))?
                .transform_data(apply_rule)?
                .transform_data(signed_zeros::normalize_lists),
            "single_distinct_aggregation_to_group_by" => {
                apply_rule(node)?.transform_data(signed_zeros::normalize_distinct)
            }
            "push_down_filter" => filter_pushdown::push_down_safely(node, apply_rule),
            "common_sub_expression_eliminate" => row_index::eliminate_safely(node, apply_rule),
            // The simplifier may have folded a subquery's select list to a constant.
            "scalar_subquery_to_join" | "decorrelate_lateral_join" => {
                single_row::lift_aggregate_rows(node)?.transform_data(apply_rule)
            }
            "eliminate_cross_join" => joins::isolate_special_keys(node)?.transform_data(apply_rule),
            "extract_equijoin_predicate" => joins::separate_null_equality(node).transform_data(apply_rule),
            "eliminate_join" if joins::is_volatile_above_join(&node)? => Ok(Transformed::no(node)),
            _ => apply_rule(node),
        }
    }
}

/// True for `PREPARE`, which calls the optimizer without the analyzer, and so without its corrections and coerced
/// types. `EXECUTE` runs both anyway.
fn is_preparing(config: &dyn OptimizerConfig) -> bool {
    config.query_execution_start_time().is_none() && config.function_registry().is_none()
}
