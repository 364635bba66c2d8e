//! Selectivity estimation for predicates. It assumes uniformly distributed values and independent terms.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, InListExpr, IsNotNullExpr, LikeExpr, Literal, NotExpr};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};

use super::{ColumnEstimate, column_index, scalar_to_f64};
use crate::recursion;

/// The selectivity of a term about which nothing is known.
pub(crate) const DEFAULT_SELECTIVITY: f64 = 0.3;

/// The selectivity of an equality or pattern match without statistics.
const MATCH_SELECTIVITY: f64 = 0.1;

/// The fraction of rows for which the predicate holds.
pub(super) fn estimate_selectivity(predicate: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> f64 {
    // The two bounds of a range are not independent. Track the fractions excluded at each end of a column.
    let mut exclusions = BTreeMap::<usize, (f64, f64)>::new();
    let mut selectivity = 1.0;
    for term in split_conjunction(predicate) {
        match range_exclusion(term, columns) {
            Some((column, below, above)) => {
                let excluded = exclusions.entry(column).or_default();
                *excluded = (excluded.0.max(below), excluded.1.max(above));
            }
            None => selectivity *= recursion::grow_stack(|| term_selectivity(term, columns)),
        }
    }
    let ranges =
        exclusions.iter().map(|(index, (below, above))| (1.0 - below - above).max(1.0 / columns[*index].domain));
    selectivity * ranges.product::<f64>()
}

/// For a range comparison with a literal: the column, and the fractions excluded at its low and high ends.
fn range_exclusion(term: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> Option<(usize, f64, f64)> {
    let comparison = term.downcast_ref::<BinaryExpr>()?;
    let column = column_index(comparison.left())?;
    let (low, high) = columns.get(column)?.bounds.filter(|(low, high)| low < high)?;
    let position = (scalar_to_f64(comparison.right().downcast_ref::<Literal>()?.value())? - low) / (high - low);
    match comparison.op() {
        Operator::Gt | Operator::GtEq => Some((column, position.clamp(0.0, 1.0), 0.0)),
        Operator::Lt | Operator::LtEq => Some((column, 0.0, 1.0 - position.clamp(0.0, 1.0))),
        _ => None,
    }
}

fn term_selectivity(term: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> f64 {
    let negate_if = |is_negated: bool, selectivity: f64| if is_negated { 1.0 - selectivity } else { selectivity };
    if let Some(binary) = term.downcast_ref::<BinaryExpr>() {
        return match binary.op() {
            Operator::Or => {
                1.0 - (1.0 - estimate_selectivity(binary.left(), columns))
                    * (1.0 - estimate_selectivity(binary.right(), columns))
            }
            Operator::Eq | Operator::NotEq => {
                negate_if(*binary.op() == Operator::NotEq, equality_selectivity(binary.left(), columns))
            }
            // A comparison of a computed value, such as a sum, with a threshold usually selects outliers.
            _ if binary.right().is::<Literal>() => MATCH_SELECTIVITY,
            _ => DEFAULT_SELECTIVITY,
        };
    }
    if let Some(list) = term.downcast_ref::<InListExpr>() {
        return negate_if(
            list.negated(),
            1.0 - (1.0 - equality_selectivity(list.expr(), columns)).powf(list.len() as f64),
        );
    }
    if let Some(like) = term.downcast_ref::<LikeExpr>() {
        return negate_if(like.negated(), MATCH_SELECTIVITY);
    }
    if let Some(not) = term.downcast_ref::<NotExpr>() {
        return 1.0 - estimate_selectivity(not.arg(), columns);
    }
    negate_if(term.is::<IsNotNullExpr>(), MATCH_SELECTIVITY)
}

/// The selectivity of comparing `expr` for equality with one value.
fn equality_selectivity(expr: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> f64 {
    match column_index(expr).and_then(|index| columns.get(index)) {
        Some(column) if column.bounds.is_some() => 1.0 / column.domain,
        Some(column) => MATCH_SELECTIVITY.max(1.0 / column.domain),
        None => MATCH_SELECTIVITY,
    }
}
