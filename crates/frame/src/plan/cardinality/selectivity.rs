//! Selectivity estimation for predicates. It assumes uniformly distributed values and independent terms.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, InListExpr, IsNotNullExpr, LikeExpr, Literal, NotExpr};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};

use super::{ColumnEstimate, index_of, number};
use crate::recursion;

/// The selectivity of a term about which nothing is known.
pub(crate) const UNKNOWN_SHARE: f64 = 0.3;

/// The selectivity of an equality or pattern match without statistics.
const MATCH_SHARE: f64 = 0.1;

/// The fraction of rows for which the predicate holds.
pub(super) fn of(predicate: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> f64 {
    // The two bounds of a range are not independent. Track the fractions excluded at each end of a column.
    let mut cuts = BTreeMap::<usize, (f64, f64)>::new();
    let mut share = 1.0;
    for term in split_conjunction(predicate) {
        match cut_of(term, columns) {
            Some((column, below, above)) => {
                let cut = cuts.entry(column).or_default();
                *cut = (cut.0.max(below), cut.1.max(above));
            }
            None => share *= recursion::step(|| of_term(term, columns)),
        }
    }
    let ranges = cuts.iter().map(|(at, (below, above))| (1.0 - below - above).max(1.0 / columns[*at].domain));
    share * ranges.product::<f64>()
}

/// For a range comparison with a literal: the column, and the fractions excluded at its low and high ends.
fn cut_of(term: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> Option<(usize, f64, f64)> {
    let comparison = term.downcast_ref::<BinaryExpr>()?;
    let column = index_of(comparison.left())?;
    let (least, largest) = columns.get(column)?.bounds.filter(|(least, largest)| least < largest)?;
    let place = (number(comparison.right().downcast_ref::<Literal>()?.value())? - least) / (largest - least);
    match comparison.op() {
        Operator::Gt | Operator::GtEq => Some((column, place.clamp(0.0, 1.0), 0.0)),
        Operator::Lt | Operator::LtEq => Some((column, 0.0, 1.0 - place.clamp(0.0, 1.0))),
        _ => None,
    }
}

fn of_term(term: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> f64 {
    let unless = |is_negated: bool, share: f64| if is_negated { 1.0 - share } else { share };
    if let Some(both) = term.downcast_ref::<BinaryExpr>() {
        return match both.op() {
            Operator::Or => 1.0 - (1.0 - of(both.left(), columns)) * (1.0 - of(both.right(), columns)),
            Operator::Eq | Operator::NotEq => unless(*both.op() == Operator::NotEq, of_value(both.left(), columns)),
            // A comparison of a computed value, such as a sum, with a threshold usually selects outliers.
            _ if both.right().is::<Literal>() => MATCH_SHARE,
            _ => UNKNOWN_SHARE,
        };
    }
    if let Some(list) = term.downcast_ref::<InListExpr>() {
        return unless(list.negated(), 1.0 - (1.0 - of_value(list.expr(), columns)).powf(list.len() as f64));
    }
    if let Some(like) = term.downcast_ref::<LikeExpr>() {
        return unless(like.negated(), MATCH_SHARE);
    }
    if let Some(not) = term.downcast_ref::<NotExpr>() {
        return 1.0 - of(not.arg(), columns);
    }
    unless(term.is::<IsNotNullExpr>(), MATCH_SHARE)
}

/// The selectivity of comparing `expr` for equality with one value.
fn of_value(expr: &Arc<dyn PhysicalExpr>, columns: &[ColumnEstimate]) -> f64 {
    match index_of(expr).and_then(|at| columns.get(at)) {
        Some(column) if column.bounds.is_some() => 1.0 / column.domain,
        Some(column) => MATCH_SHARE.max(1.0 / column.domain),
        None => MATCH_SHARE,
    }
}
