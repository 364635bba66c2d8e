//! Flattens a long `UNION` into one operator. The AST has only binary unions, so there it becomes a balanced tree.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::logical_expr::{Distinct, LogicalPlan};
use datafusion::sql::sqlparser::ast::{SetExpr, SetOperator, SetQuantifier, Table};

use super::{SHORT_TERMS_MAX, balanced_tree};

pub(super) fn balance_union(body: &mut SetExpr) -> bool {
    let SetExpr::SetOperation {
        set_quantifier: quantifier @ (SetQuantifier::All | SetQuantifier::Distinct | SetQuantifier::None),
        ..
    } = *body
    else {
        return false;
    };
    let left_spine = std::iter::successors(Some(&*body), |body| match body {
        SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, left, .. } if *set_quantifier == quantifier => {
            Some(&**left)
        }
        _ => None,
    });
    if left_spine.count() <= SHORT_TERMS_MAX {
        return false;
    }
    let mut rest = std::mem::replace(body, SetExpr::Table(Box::new(Table { table_name: None, schema_name: None })));
    let mut terms = Vec::new();
    loop {
        match rest {
            SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, left, right }
                if set_quantifier == quantifier =>
            {
                terms.push(*right);
                rest = *left;
            }
            first => {
                terms.push(first);
                break;
            }
        }
    }
    terms.reverse();
    let union = |left, right| SetExpr::SetOperation { op: SetOperator::Union, set_quantifier: quantifier, left, right };
    if let Some(tree) = balanced_tree(terms, union) {
        *body = tree;
    }
    true
}

/// Merges the trees of long unions in a plan. In a tree, each pair would first be coerced to its own common type: 1
/// next to 2.5 would become '1.0' in a string column.
pub(crate) fn merge_unions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let merged = plan.transform_down_with_subqueries(|node| {
        let (top, is_distinct) = match &node {
            LogicalPlan::Distinct(Distinct::All(input)) => (&**input, true),
            node => (node, false),
        };
        let LogicalPlan::Union(union) = top else { return Ok(Transformed::no(node)) };
        let mut merged = union.clone();
        merged.inputs = leaves(&union.inputs, is_distinct);
        if merged.inputs.len() <= SHORT_TERMS_MAX.max(union.inputs.len()) {
            return Ok(Transformed::no(node));
        }
        let merged = LogicalPlan::Union(merged);
        Ok(Transformed::yes(if is_distinct { LogicalPlan::Distinct(Distinct::All(Arc::new(merged))) } else { merged }))
    });
    merged.data()
}

fn leaves(inputs: &[Arc<LogicalPlan>], is_distinct: bool) -> Vec<Arc<LogicalPlan>> {
    let (mut pending, mut leaves) = (inputs.iter().rev().collect::<Vec<_>>(), Vec::new());
    while let Some(plan) = pending.pop() {
        match &**plan {
            LogicalPlan::Union(union) => pending.extend(union.inputs.iter().rev()),
            LogicalPlan::Distinct(Distinct::All(input)) if is_distinct => pending.push(input),
            _ => leaves.push(Arc::clone(plan)),
        }
    }
    leaves
}
